//! Tests of the commit gate that need more than a psql: the extended protocol, sessions that are ended from outside, commits that
//! stock Postgres flushes even under synchronous_commit = off, and primaries that stand still while another one starts.

use crate::crash::{assert_all_there, commits_during};
use ironpage_tests::{Cluster, Outcome, alive, signal, wait_until};
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const SHORT: Duration = Duration::from_secs(2);
const LONG: Duration = Duration::from_secs(60);

/// A client that speaks Postgres's protocol itself, and sees each message as it comes.
struct Wire {
    stream: TcpStream,
    input: Vec<u8>,
    pid: i32,
}

fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    [&[kind], &(body.len() as u32 + 4).to_be_bytes()[..], body].concat()
}

impl Wire {
    fn connect(cluster: &Cluster) -> Wire {
        let address = cluster.process("postgres", "main").listen.remove(0);
        let mut wire = Wire { stream: TcpStream::connect(address).unwrap(), input: Vec::new(), pid: 0 };
        let startup = message(0, b"\0\x03\0\0user\0postgres\0database\0postgres\0\0");
        wire.stream.write_all(&startup[1..]).unwrap();
        loop {
            match wire.next(LONG) {
                Some((b'K', key)) => wire.pid = i32::from_be_bytes(key[..4].try_into().unwrap()),
                Some((b'Z', _)) => return wire,
                Some((b'E', error)) => panic!("{}", String::from_utf8_lossy(&error)),
                Some(_) => {}
                None => panic!("no connection"),
            }
        }
    }

    /// Sends Parse, Bind, Execute and Sync.
    fn send(&mut self, sql: &str) {
        let parse = message(b'P', format!("\0{sql}\0\0\0").as_bytes());
        let bytes = [parse, message(b'B', &[0; 8]), message(b'E', &[0; 5]), message(b'S', &[])].concat();
        self.stream.write_all(&bytes).unwrap();
    }

    /// The next message; `None` if none comes within `limit`, or if the connection has ended.
    fn next(&mut self, limit: Duration) -> Option<(u8, Vec<u8>)> {
        self.stream.set_read_timeout(Some(limit)).unwrap();
        loop {
            if let Some(length) = self.input.get(1..5) {
                let end = 1 + u32::from_be_bytes(length.try_into().unwrap()) as usize;
                if self.input.len() >= end {
                    let frame: Vec<u8> = self.input.drain(..end).collect();
                    return Some((frame[0], frame[5..].to_vec()));
                }
            }
            let mut bytes = [0; 4096];
            match self.stream.read(&mut bytes) {
                Ok(0) => return None,
                Ok(count) => self.input.extend_from_slice(&bytes[..count]),
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => return None,
                Err(error) if error.kind() == ErrorKind::ConnectionReset => return None,
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// The kinds of all messages, until none comes for `limit` or the server is ready for the next query.
    fn heard(&mut self, limit: Duration) -> String {
        let mut kinds = String::new();
        while let Some((kind, _)) = self.next(limit) {
            kinds.push(kind as char);
            if kind == b'Z' {
                break;
            }
        }
        kinds
    }
}

fn up(name: &str) -> Cluster {
    let cluster = Cluster::up(name);
    cluster.set_and_restart(&[("ironpage.fence_after_ms", "600000")]);
    cluster
}

fn take_quorum(cluster: &Cluster) {
    for safekeeper in [cluster.nth("safekeeper", 0), cluster.nth("safekeeper", 1)] {
        cluster.kill(&safekeeper);
    }
}

#[test]
fn a_session_that_ends_while_it_commits_has_said_nothing() {
    let cluster = up("gate-extended");
    cluster.sql("create table t(i int)");
    let mut operator = cluster.session();
    let mut patient = Wire::connect(&cluster);
    let mut terminated = Wire::connect(&cluster);
    take_quorum(&cluster);
    patient.send("insert into t values (1)");
    terminated.send("insert into t values (2)");
    assert_eq!((patient.heard(SHORT), terminated.heard(SHORT)), (String::new(), String::new()));
    operator.must(&format!("select pg_terminate_backend({})", terminated.pid));
    assert_eq!(terminated.heard(LONG), "", "told to a session that was terminated");
    cluster.start();
    assert_eq!(patient.heard(LONG), "12CZ");

    take_quorum(&cluster);
    patient.send("insert into t values (3)");
    assert_eq!(patient.heard(SHORT), "");
    let postmaster = cluster.process("postgres", "main").pid.unwrap();
    signal(postmaster, libc::SIGQUIT);
    assert_eq!(patient.heard(LONG), "", "told to a session at an immediate stop, as when fenced");
    cluster.start();
    assert_eq!(cluster.sql("select count(*) from t where i = 1"), "1");
}

#[test]
fn every_kind_of_commit_waits_for_the_quorum() {
    let cluster = up("gate-kinds");
    cluster.sql("create table t(i int)");
    cluster.sql("create procedure p() language plpgsql as 'begin insert into t values (1); commit; end'");
    cluster.sql("create table dropped(i int)");
    // A prepared transaction needs a table of its own: the concurrent index build waits for all who write to its table, and a
    // prepared transaction counts as one until it is finished.
    cluster.sql("create table other(i int)");
    cluster.sql("create database moved");
    cluster.sql("create tablespace space location '/somewhere'");
    let off = "set synchronous_commit = off";
    let kinds: [(&[&str], &str); 14] = [
        (&[], "call p()"),
        (&[], "do 'begin insert into t values (2); commit; end'"),
        (&["begin", "insert into t values (3)"], "commit and chain"),
        (&["begin", "savepoint a", "insert into t values (4)", "release a"], "commit"),
        (&[], "insert into t values (5)\\; insert into t values (6)"),
        (&["begin", off, "insert into t values (7)", "set local synchronous_commit = on"], "commit"),
        (&["set synchronous_commit = local"], "insert into t values (8)"),
        (&["set synchronous_commit = remote_write"], "insert into t values (9)"),
        (&[], "select lo_create(0)"),
        (&[], "notify somebody"),
        (&[], "create index concurrently on t(i)"),
        // Stock Postgres flushes these at once, whatever synchronous_commit is.
        (&[off], "drop table dropped"),
        (&[off], "create database d"),
        (&[off, "begin", "insert into other values (10)"], "prepare transaction 'ten'"),
    ];
    let mut sessions: Vec<_> = kinds
        .iter()
        .map(|(before, _)| {
            let mut session = cluster.session();
            before.iter().for_each(|sql| _ = session.must(sql));
            session
        })
        .collect();
    let mut asynchronous = cluster.session();
    asynchronous.must(off);
    let mut reader = cluster.session();
    let mut moving = cluster.session();
    moving.must(off);
    take_quorum(&cluster);
    // This has to be the first: it waits until all sessions have closed their files, and sessions that are committing do not do
    // that.
    assert_eq!(moving.run("alter database moved set tablespace space", SHORT), Outcome::Waiting);
    for (session, (_, last)) in sessions.iter_mut().zip(&kinds) {
        session.send(last);
    }
    for (session, (_, last)) in sessions.iter_mut().zip(&kinds) {
        assert_eq!(session.answer(Duration::from_millis(200)), Outcome::Waiting, "{last}");
    }
    assert_eq!(asynchronous.run("insert into t values (11)", SHORT), Outcome::Success(String::new()));
    // Others see a row only when a quorum has it. The exception is row 11, because 'off' keeps its stock meaning.
    assert_eq!(reader.must("select string_agg(i::text, ',' order by i) from t"), "11");
    cluster.start();
    for (session, (_, last)) in sessions.iter_mut().zip(&kinds) {
        assert!(matches!(session.answer(LONG), Outcome::Success(_)), "{last}");
    }
    assert_eq!(moving.answer(LONG), Outcome::Success(String::new()));
    assert_eq!(reader.must("select count(*) from t"), "10");
}

/// The child processes of a postmaster whose title contains `title`.
pub fn children(postmaster: i32, title: &str) -> Vec<i32> {
    let list = std::fs::read_to_string(format!("/proc/{postmaster}/task/{postmaster}/children")).unwrap_or_default();
    let pids = list.split_whitespace().filter_map(|pid| pid.parse().ok());
    pids.filter(|pid: &i32| {
        let name = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&name).contains(title)
    })
    .collect()
}

/// libpq reads large objects by function calls, which are no statements.
#[test]
fn without_contact_to_a_quorum_no_function_call_is_answered() {
    let cluster = Cluster::up("gate-functions");
    let mut client = Wire::connect(&cluster);
    // A call of pg_backend_pid(), with a binary result.
    let call = message(b'F', &[&2026u32.to_be_bytes()[..], &[0, 0, 0, 0, 0, 1]].concat());
    let mut answer = || {
        client.stream.write_all(&call).unwrap();
        client.heard(LONG)
    };
    assert_eq!(answer(), "VZ");
    cluster.sql("alter system set ironpage.fence_after_ms = 1000");
    take_quorum(&cluster);
    signal(cluster.process("postgres", "main").pid.unwrap(), libc::SIGHUP);
    wait_until("nothing is served", LONG, || cluster.try_sql("select 1").is_err());
    assert_eq!(answer(), "EZ");
}

#[test]
fn no_setting_leaves_out_a_worker_of_ours() {
    let cluster = Cluster::up("few-workers");
    cluster.set_and_restart(&[("max_worker_processes", "0")]);
    let postmaster = cluster.process("postgres", "main").pid.unwrap();
    for worker in ["ironpage walproposer", "ironpage janitor"] {
        wait_until(worker, Duration::from_secs(10), || !children(postmaster, worker).is_empty());
    }
    cluster.sql("create table t()");
}

#[test]
fn a_primary_whose_walproposer_stood_still_acknowledges_nothing_later() {
    let cluster = Cluster::up("stalled-primary");
    cluster.sql("create table acked(i bigint primary key)");
    let old = cluster.process("postgres", "main").pid.unwrap();
    let walproposer = children(old, "walproposer");
    assert_eq!(walproposer.len(), 1, "{walproposer:?}");
    let told = commits_during(&cluster, 1, || {
        wait_until("some commits", Duration::from_secs(30), || {
            cluster.sql("select count(*) from acked").parse::<u64>().unwrap() > 100
        });
        signal(walproposer[0], libc::SIGSTOP);
        cluster.must(&["endpoint", "start", "second", "--branch", "main"]);
        let mut second = cluster.session_on("second");
        second.must("insert into acked values (1)");
        // WAL that was on its way to the safekeepers, or in the walproposer's memory, comes too late.
        signal(walproposer[0], libc::SIGCONT);
        wait_until("the old postmaster is gone", Duration::from_secs(10), || !alive(old));
        second.must("insert into acked values (2)");
    });
    let mut second = cluster.session_on("second");
    assert_eq!(second.must("select count(*) from acked where i < 10"), "2");
    cluster.must(&["endpoint", "stop", "second"]);
    cluster.must(&["endpoint", "start", "main"]);
    assert_all_there(&cluster, &told);
    assert_eq!(cluster.sql("select count(*) from acked where i < 10"), "2");
}

/// Postgres writes the last WAL page again with each flush (XLogWrite, xlog.c), which would undo damage to it.
const FILL_WAL_PAGE: &str = "select pg_logical_emit_message(true, 'filler', repeat('x', 20000))";

#[test]
fn a_commit_that_the_local_wal_file_has_damaged_is_not_acknowledged() {
    let cluster = Cluster::up("damaged-local-wal");
    cluster.sql("create table t as select 'before'::text");
    let postgres = cluster.process("postgres", "main");
    let segment = postgres.data_dir.join("pg_wal").join(cluster.sql("select pg_walfile_name(pg_current_wal_insert_lsn())"));
    let walproposer = children(postgres.pid.unwrap(), "walproposer")[0];
    let mut session = cluster.session();
    session.must(&format!("begin; insert into t values ('lost'); {FILL_WAL_PAGE}"));
    signal(walproposer, libc::SIGSTOP);
    session.must(&format!("insert into t values (repeat('victim', 2)), (repeat('victim', 2)); {FILL_WAL_PAGE}"));
    std::thread::scope(|scope| {
        let commit = scope.spawn(move || session.run("commit", LONG));
        damage_victim(&segment);
        let status = String::from_utf8(cluster.ironpage(&["status", "--check"]).stdout).unwrap();
        assert!(status.contains(&format!("may hang. Run `kill -CONT {walproposer}`")), "{status}");
        signal(walproposer, libc::SIGCONT);
        assert!(!matches!(commit.join().unwrap(), Outcome::Success(_)));
    });
    wait_until("the endpoint is back", LONG, || cluster.try_sql("insert into t values ('after')").is_ok());
    assert_eq!(cluster.sql("select string_agg(text, ' ') from t"), "before after");
    assert!(std::fs::read_to_string(&postgres.log).unwrap().contains("a file in its pg_wal is damaged"));
}

/// The first safekeeper gets the intact record. The others would make a quorum with a damaged one.
#[test]
fn wal_that_is_damaged_after_its_first_read_reaches_no_safekeeper() {
    let cluster = Cluster::up("damaged-local-wal-later");
    cluster.sql("create table t as select 'before'::text");
    let postgres = cluster.process("postgres", "main");
    let segment = cluster.sql("select pg_walfile_name(pg_current_wal_insert_lsn())");
    let safekeepers = [0, 1, 2].map(|number| cluster.nth("safekeeper", number));
    let has = |safekeeper: usize, text: &str| {
        Command::new("grep").args(["-rqF", text]).arg(&safekeepers[safekeeper].data_dir).status().unwrap().success()
    };
    let (mut session, mut next) = (cluster.session(), cluster.session());
    next.must(&format!("begin; insert into t values ('first'); {FILL_WAL_PAGE}"));
    session.must(&format!("begin; insert into t values (repeat('first', 2)); {FILL_WAL_PAGE}"));
    safekeepers[1..].iter().for_each(|safekeeper| cluster.kill(safekeeper));
    // The second commit takes the first one's place in the walproposer's buffer.
    for (session, word) in [(&mut session, "victim"), (&mut next, "later")] {
        session.send(&format!("insert into t values (repeat('{word}', 2)); {FILL_WAL_PAGE}; commit"));
        wait_until("the first safekeeper has the record", LONG, || has(0, &word.repeat(2)));
    }
    damage_victim(&postgres.data_dir.join("pg_wal").join(segment));
    // Otherwise the others may fetch the intact WAL from the first safekeeper, before the walproposer reaches them.
    signal(safekeepers[0].pid.unwrap(), libc::SIGSTOP);
    // This command may fail, because the endpoint restarts under it.
    let mut up = cluster.command(&["up", "--detach", "--no-restart"]).spawn().unwrap();
    let outcome = session.answer(2 * LONG);
    signal(safekeepers[0].pid.unwrap(), libc::SIGCONT);
    up.wait().unwrap();
    assert!(matches!(outcome, Outcome::Failed(_)), "{outcome:?}");
    wait_until("the endpoint is back", LONG, || cluster.try_sql("insert into t values ('after')").is_ok());
    assert!(std::fs::read_to_string(&postgres.log).unwrap().contains("has changed since it was first read"));
    assert!(!(0..3).any(|safekeeper| has(safekeeper, "Victimvictim")));
    assert_eq!(cluster.sql("select count(*) from t where text in ('before', 'after')"), "2");
}

#[test]
fn a_safekeeper_with_a_damaged_last_commit_makes_no_quorum_with_one_that_lags() {
    let cluster = Cluster::up("damaged-tail");
    let (timeline, postgres) = (cluster.branch("main").id, cluster.process("postgres", "main"));
    let [damaged, intact, lagging] = [0, 1, 2].map(|number| cluster.nth("safekeeper", number));
    let mut session = cluster.session();
    session.must("create table t (word text); insert into t values (repeat('a', 2))");
    let segment = session.must("select pg_walfile_name(pg_current_wal_insert_lsn())");
    let mut dirs = std::fs::read_dir(&damaged.data_dir).unwrap().map(|tenant| tenant.unwrap().path().join(&timeline));
    let dir = dirs.find(|dir| dir.exists()).unwrap();
    [&lagging, &cluster.nth("pageserver", 0)].iter().for_each(|daemon| cluster.kill(daemon));
    let control = std::fs::read(dir.join("control")).unwrap();
    session.must("insert into t values (repeat('victim', 2))");
    signal(intact.pid.unwrap(), libc::SIGSTOP);
    [&damaged, &postgres].iter().for_each(|process| cluster.kill(process));
    // A tick may have persisted the commit's position just before the kill.
    std::fs::write(dir.join("control"), control).unwrap();
    damage_victim(&dir.join(segment));

    let mut up = cluster.command(&["up", "--detach", "--no-restart"]).spawn().unwrap();
    let refusal = "is damaged, and may have been acknowledged";
    wait_until("an election is refused", 2 * LONG, || std::fs::read_to_string(&postgres.log).unwrap().contains(refusal));
    signal(intact.pid.unwrap(), libc::SIGCONT);
    up.wait().unwrap();
    cluster.wait_ready(LONG);
    assert_eq!(cluster.sql("select string_agg(word, ' ') from t"), "aa victimvictim");
    assert!(cluster.must(&["status"]).contains(refusal));
    cluster.must(&["safekeeper", "replace", "1"]);
    wait_until("the status is good again", LONG, || cluster.ironpage(&["status", "--check"]).status.success());
}

/// Waits until the text `victimvictim` is in a WAL file, and changes its first letter.
fn damage_victim(segment: &Path) {
    let find = || std::fs::read(segment).unwrap().windows(12).position(|bytes| bytes == b"victimvictim");
    let at = ironpage_tests::eventually("the record is in the file", LONG, find);
    std::fs::OpenOptions::new().write(true).open(segment).unwrap().write_all_at(b"V", at as u64).unwrap();
}

#[test]
fn a_safekeeper_that_stood_still_through_elections_ends_up_with_the_one_history() {
    let cluster = Cluster::up("stalled-safekeeper");
    cluster.sql("create table acked(i bigint primary key)");
    let mut told = std::collections::BTreeSet::new();
    for round in 1..=crate::amount(3, 12) {
        let stalled = cluster.nth("safekeeper", round as usize % 3);
        signal(stalled.pid.unwrap(), libc::SIGSTOP);
        told.extend(commits_during(&cluster, round, || {
            let before = cluster.sql("select count(*) from acked").parse::<u64>().unwrap();
            wait_until("commits of two safekeepers", Duration::from_secs(30), || {
                cluster.sql("select count(*) from acked").parse::<u64>().unwrap() > before + 200
            });
            cluster.kill(&cluster.process("postgres", "main"));
            // The stalled safekeeper has some WAL of the old term at its end, or none. It misses half of the elections.
            if round % 2 == 0 {
                signal(stalled.pid.unwrap(), libc::SIGCONT);
            }
        }));
        // Start the endpoint, because its supervisor waits longer after many crashes.
        cluster.must(&["endpoint", "start", "main"]);
        assert_all_there(&cluster, &told);
        signal(stalled.pid.unwrap(), libc::SIGCONT);
        cluster.wait_safekeepers_level(LONG);
    }
    // Each pair of safekeepers is a quorum, and must know everything.
    for down in 0..3 {
        let victim = cluster.nth("safekeeper", down);
        cluster.kill(&victim);
        cluster.kill(&cluster.process("postgres", "main"));
        cluster.must(&["endpoint", "start", "main"]);
        assert_all_there(&cluster, &told);
        cluster.start();
        cluster.wait_safekeepers_level(LONG);
    }
}
