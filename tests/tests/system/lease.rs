//! The read lease, on two machines in network namespaces. The first has the primary, and the second all safekeepers.

use crate::bucket::assert_says;
use crate::collection::Load;
use crate::control::machines::proxies::balancer;
use crate::control::machines::{Joined, host, machine, machine_of};
use ironpage_tests::network::Network;
use ironpage_tests::{Cluster, Outcome, Platform, Session, postgres, signal, skip_without_root, wait_until};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

const MINUTE: Duration = Duration::from_secs(60);
const LEASE: Duration = Duration::from_secs(3);
const ADDRESSES: [&str; 2] = ["192.0.2.1", "192.0.2.2"];
const READ: &str = "select count(*) from t";
const WAITS: &str = "an earlier primary may still have its read lease";

struct Host {
    cluster: Cluster,
    network: Network,
    config: PathBuf,
}

struct Machines {
    hosts: [Host; 2],
    safekeepers: [Load; 3],
    files: tempfile::TempDir,
}

impl Host {
    fn up(&self) {
        let ports = self.cluster.port_base.to_string();
        self.must(&["up", "--no-restart", "--config", self.config.to_str().unwrap(), "--port-base", &ports]);
    }

    fn must(&self, arguments: &[&str]) -> String {
        self.network.run(|| self.cluster.must(arguments))
    }

    /// A client on this machine, at the endpoint's unix socket.
    fn session(&self) -> Session {
        let mut psql = Command::new(postgres::program("psql"));
        psql.arg("-h").arg(self.cluster.dir.join("endpoints/main/socket"));
        psql.args(["-U", "postgres", "-p", &self.cluster.port_base.to_string()]);
        let mut session = Session::start(psql);
        session.must("select");
        session
    }

    /// How many starts have waited for a lease.
    fn waits(&self) -> usize {
        fs::read_to_string(self.network.run(|| self.cluster.process("postgres", "main")).log).unwrap().matches(WAITS).count()
    }
}

impl Machines {
    /// Starts the primary on the first host, with one row in table `t`.
    fn up(name: &str) -> Machines {
        let machines = Machines::prepare(name);
        machines.hosts[0].up();
        machines.hosts[0].session().must("create table t as select 1 g");
        machines
    }

    /// Starts only the safekeepers. The calling thread stays on the second machine.
    fn prepare(name: &str) -> Machines {
        let files = tempfile::tempdir_in("/var/tmp").unwrap();
        let at = |name: &str| files.path().join(name);
        let hosts = [1, 2].map(|number| Host {
            network: Network::enter_new(),
            cluster: Cluster::prepare(&format!("{name}-{number}")),
            config: at(&format!("pageserver-{number}.toml")),
        });
        let ([first, second], ca) = (&hosts, at("ca").display().to_string());
        first.network.connect(ADDRESSES[0], &second.network, ADDRESSES[1]);
        first.must(&["certs", "init", "--authority", &ca]);
        let credentials = first.must(&["certs", "issue", "db", "--signer", "--address", ADDRESSES[1], "--authority", &ca]);
        let common = format!("credentials = {:?}\ncores = 1\n", credentials.trim());
        let address = |id| format!("{}:500{id}", ADDRESSES[1]);
        let peers = [1, 2, 3].map(|id| format!("{id}={}", address(id)));
        let safekeepers = [1, 2, 3].map(|id| {
            let file = at(&format!("safekeeper-{id}.toml"));
            fs::write(&file, format!("id = {id}\nlisten = '{}'\npeers = {peers:?}\ndir = 'wal-{id}'\n{common}", address(id)))
                .unwrap();
            let mut daemon = Command::new(Cluster::program("safekeeper"));
            let daemon = Load(daemon.arg("--config").arg(file).stderr(Stdio::null()).spawn().unwrap());
            wait_until("the safekeeper listens", MINUTE, || std::net::TcpStream::connect(address(id)).is_ok());
            daemon
        });
        fs::write(at("roster"), [1, 2, 3].map(|id| format!("safekeeper {id} {}\n", address(id))).concat()).unwrap();
        fs::create_dir(at("bucket")).unwrap();
        for Host { config, .. } in &hosts {
            let text = format!(
                "id = 1\nlisten = '0.0.0.0:5004'\nhttp_listen = '0.0.0.0:5005'\ndir = {:?}\nroster = 'roster'\nbucket = {:?}\n\
                 bucket_owner = '1-{}'\npostgres_bindir = {:?}\n{common}",
                config.with_extension("data"),
                at("bucket"),
                "7".repeat(32),
                postgres::bindir()
            );
            fs::write(config, text).unwrap();
        }
        Machines { hosts, safekeepers, files }
    }
}

#[test]
fn a_primary_that_is_cut_off_returns_no_stale_row_after_its_branch_has_started_elsewhere() {
    if skip_without_root() {
        return;
    }
    let machines = Machines::up("lease-cut");
    let [old, new] = &machines.hosts;
    let (mut reader, mut late) = (old.session(), old.session());
    // Not even a superuser can make the lease longer.
    reader.must("alter system set ironpage.fence_after_ms = 600000");
    reader.must("select pg_reload_conf()");
    assert_eq!([reader.must(READ), late.must(READ)], ["1", "1"]);
    let is_committed = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let reading = scope.spawn(|| {
            loop {
                let is_stale = is_committed.load(SeqCst);
                match reader.run(READ, 2 * MINUTE) {
                    Outcome::Success(rows) => assert!(!is_stale, "it returns {rows} rows after the second one was committed"),
                    end => return end,
                }
            }
        });
        old.network.unplug();
        new.up();
        new.session().must("insert into t values (2)");
        is_committed.store(true, SeqCst);
        assert_eq!(late.run(READ, Duration::from_secs(1)), Outcome::Waiting);
        old.network.plug_in();
        for end in [reading.join().unwrap(), late.answer(MINUTE)] {
            assert!(matches!(end, Outcome::Failed(_)), "{end:?}");
        }
    });
    assert_eq!(new.session().must(READ), "2");
}

#[test]
fn status_names_a_primary_that_alone_reaches_no_safekeeper() {
    if skip_without_root() {
        return;
    }
    let network = Network::enter_new();
    let cluster = Cluster::up("lease-alone");
    let first = cluster.port_base + 1;
    network.drop_packets(&format!("meta skuid postgres tcp dport {first}-{}", first + 2));
    wait_until("status names it", MINUTE, || cluster.must(&["status"]).contains("endpoint main: reaches no quorum"));
    network.pass_packets();
    wait_until("the problem is gone", MINUTE, || cluster.json(&["status"])["problems"][0].is_null());
}

#[test]
fn status_names_a_projects_primary_that_reaches_no_safekeeper() {
    if skip_without_root() {
        return;
    }
    let network = Network::enter_new();
    let platform = Platform::up("lease-project", &[]);
    let project = platform.project("shop");
    let _awake = platform.session(&project.uri);
    let pid = platform.cluster.process("postgres", &project.endpoint).pid.unwrap();
    let (user, first) = (fs::metadata(format!("/proc/{pid}")).unwrap().uid(), platform.cluster.port_base + 1);
    network.drop_packets(&format!("meta skuid {user} tcp dport {first}-{}", first + 2));
    wait_until("status names it", MINUTE, || {
        platform.cluster.must(&["status", "--project", "shop"]).contains("reaches no quorum")
    });
    network.pass_packets();
}

#[test]
fn a_successor_waits_for_the_lease_of_a_frozen_walproposer_and_not_after_a_clean_stop() {
    if skip_without_root() {
        return;
    }
    let machines = Machines::up("lease-waits");
    let host = &machines.hosts[0];
    assert_eq!(host.waits(), 0, "no primary comes before a branch's first one");

    // Statements wait without a quorum, and go on with it. This also outlasts the promises that a safekeeper assumes at its start.
    let tell_majority = |what| machines.safekeepers[..2].iter().for_each(|safekeeper| signal(safekeeper.0.id() as _, what));
    let (mut reader, mut impatient) = (host.session(), host.session());
    impatient.must("set statement_timeout = '1s'");
    tell_majority(libc::SIGSTOP);
    wait_until("a read waits", 3 * LEASE, || reader.run(READ, Duration::from_secs(1)) == Outcome::Waiting);
    assert_says(&format!("{:?}", impatient.run(READ, MINUTE)), "statement timeout");
    tell_majority(libc::SIGCONT);
    assert_eq!(reader.answer(MINUTE), Outcome::Success("1".into()));
    host.must(&["endpoint", "stop", "main"]);
    host.must(&["endpoint", "start", "main"]);
    assert_eq!(host.waits(), 0);

    // This start would take far less time than a lease.
    let mut reader = host.session();
    let walproposer = reader.must("select active_pid from pg_replication_slots");
    let frozen_at = Instant::now();
    signal(walproposer.parse().unwrap(), libc::SIGSTOP);
    host.must(&["endpoint", "start", "second", "--branch", "main", "--take-over"]);
    assert!(frozen_at.elapsed() > LEASE - Duration::from_millis(500), "it has started after {:?}", frozen_at.elapsed());
    let read = reader.run(READ, Duration::from_secs(1));
    assert!(!matches!(read, Outcome::Success(_)), "{read:?}");
}

#[test]
fn a_statement_that_waits_for_the_lease_fails_with_the_reason() {
    if skip_without_root() {
        return;
    }
    let machines = Machines::up("lease-fails");
    let mut reader = machines.hosts[0].session();
    reader.must("alter system set ironpage.fence_after_ms = 5000");
    reader.must("select pg_reload_conf()");
    machines.hosts[0].network.unplug();
    let mut outcome = Outcome::Waiting;
    wait_until("a read fails", MINUTE, || {
        outcome = reader.run(READ, MINUTE);
        !matches!(outcome, Outcome::Success(_))
    });
    assert_says(&format!("{outcome:?}"), "no quorum of safekeepers answered for");
}

#[test]
fn an_endpoint_on_a_compute_machine_that_is_cut_off_returns_no_stale_row_after_a_reset() {
    if skip_without_root() {
        return;
    }
    let Machines { hosts: [far, near], safekeepers: _safekeepers, files } = Machines::prepare("lease-m");
    let [ca, token] = ["ca", "token"].map(|name| files.path().join(name).display().to_string());
    near.up();
    let platform = Platform::on(near.cluster, &[]);
    std::os::unix::fs::symlink(&ca, platform.cluster.dir.join("credentials")).unwrap();
    fs::write(&token, platform.cluster.must(&["machine", "invite", "--authority", &ca])).unwrap();
    let address = format!("{}:{}", ADDRESSES[1], platform.cluster.port_base + 7);
    far.must(&["join", &address, "--token-file", &token, "--roles", "compute", "--name", "far"]);
    let (joined, host) = (Joined { name: "far".into(), cluster: far.cluster }, host(&platform));
    machine(&platform, &format!("drain {host}"));
    let main = platform.project("shop");
    platform.sql(&main.uri, "create table t as select 1 g");
    let dev = platform.branch(&main, &serde_json::json!({ "name": "dev" }));
    platform.sql(&dev.uri, "delete from t");
    assert_eq!([&main, &dev].map(|it| machine_of(&platform, it)), ["far"; 2]);
    machine(&platform, &format!("drain {host} --cancel"));

    let readers = [&main, &dev].map(|project| {
        let mut psql = Command::new(postgres::program("psql"));
        psql.args(["-U", "postgres", "-d", "app", "-h"])
            .arg(joined.cluster.dir.join(format!("endpoints/{}/socket", project.endpoint)));
        let mut session = Session::start(psql);
        session.must(READ);
        session
    });
    let has_changed = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        for mut reader in readers {
            scope.spawn(move || {
                while let (is_stale, Outcome::Success(rows)) = (has_changed.load(SeqCst), reader.run(READ, 2 * MINUTE)) {
                    assert!(!is_stale, "it returns {rows} rows after the change");
                }
            });
        }
        // The old primaries still reach the safekeepers at first, so their leases go on.
        near.network.drop_packets("tcp dport 25439");
        let reset = scope.spawn(|| platform.must("POST", &format!("{}/reset", dev.branch_path), &serde_json::Value::Null));
        crate::pageservers::wait_for_problem(&platform.cluster, "machine drain far --force");
        assert!(!reset.is_finished(), "the reset waits for the old primary");
        far.network.unplug();
        machine(&platform, "drain far --force");
        reset.join().unwrap();
        platform.sql(&main.uri, "insert into t values (2)");
        has_changed.store(true, SeqCst);
        near.network.pass_packets();
        far.network.plug_in();
    });
    let mut session = platform.session(&main.uri);
    assert_eq!([session.must(READ), platform.sql(&dev.uri, READ)], ["2", "1"]);
    wait_until("the old primary is gone", MINUTE, || far.network.run(|| joined.pid(&main.endpoint)).is_none());
    crate::pageservers::wait_healthy(&platform.cluster);
    session.must("insert into t values (3)");

    // Now the machine answers, but does not reach the safekeepers.
    machine(&platform, "drain far --cancel");
    machine(&platform, &format!("drain {host}"));
    platform.sql(&main.uri, "insert into t values (4)");
    far.network.drop_packets("tcp dport 5001-5002");
    wait_until("its project hears of it", MINUTE, || {
        platform.get("/v1/outages").to_string().contains("cut off from the storage")
    });
    machine(&platform, &format!("drain {host} --cancel"));
    machine(&platform, "drain far --force");
    assert_eq!(platform.sql(&main.uri, READ), "4");
    assert_says(&platform.get(&main.endpoint_path()).to_string(), "lost with machine far");
}

#[test]
fn a_job_of_pg_cron_reads_nothing_without_the_lease() {
    if skip_without_root() {
        return;
    }
    let machines = Machines::up("lease-cron");
    let (host, mut session) = (&machines.hosts[0], machines.hosts[0].session());
    let restart = || ["stop", "start"].map(|verb| host.must(&["endpoint", verb, "main"]));
    session.must("alter system set shared_preload_libraries = pg_cron");
    restart();
    let mut session = host.session();
    session.must("alter system set cron.use_background_workers = on");
    let job = format!("do $$ begin loop raise log ''job has read %'', ({READ}); perform pg_sleep(0.1); end loop; end $$");
    session.must(&format!("create extension pg_cron; select cron.schedule('@reboot', '{job}')"));
    restart();
    let log = || fs::read_to_string(host.cluster.dir.join("logs/postgres-main.log")).unwrap();
    wait_until("the job reads", MINUTE, || log().contains("job has read 1"));
    host.network.unplug();
    wait_until("the lease ends", MINUTE, || log().contains("the read lease has ended"));
    std::thread::sleep(Duration::from_secs(2));
    assert!(log().rsplit("the read lease has ended").next().unwrap().matches("job has read 1").count() <= 1, "{}", log());
}

#[test]
fn a_cancel_crosses_to_the_proxy_of_another_machine_whose_token_works_only_once() {
    if skip_without_root() {
        return;
    }
    let Machines { hosts: [far, near], safekeepers: _safekeepers, files } = Machines::prepare("lease-p");
    let [ca, token] = ["ca", "token"].map(|name| files.path().join(name).display().to_string());
    near.up();
    let platform = Platform::on(near.cluster, &["--proxy-listen", "0.0.0.0"]);
    std::os::unix::fs::symlink(&ca, platform.cluster.dir.join("credentials")).unwrap();
    fs::write(&token, platform.cluster.must(&["machine", "invite", "--authority", &ca])).unwrap();
    let address = format!("{}:{}", ADDRESSES[1], platform.cluster.port_base + 7);
    let join = |name| ["join", &address, "--token-file", &token, "--roles", "proxy", "--name", name];
    far.must(&join("far"));
    let [_far, other] = [far.cluster, Cluster::prepare("lease-p-3")].map(|cluster| Joined { name: String::new(), cluster });
    let port = format!("{}:5100", ADDRESSES[1]);
    assert_says(&other.cluster.must_fail(1, &[&join("other")[..], &["--listen", &port]].concat()), "has been used");

    let (project, own) = (platform.project("shop"), (ADDRESSES[1], platform.proxy_port()));
    let front = format!(":{}/", balancer(vec![(own, ""), ((ADDRESSES[0], 25441), "")]));
    let mut session = platform.session(&project.pooled_uri.replace(&format!(":{}/", own.1), &front));
    session.send("select pg_sleep(600)");
    wait_until("the query runs", MINUTE, || {
        platform.sql(&project.uri, "select count(*) from pg_stat_activity where wait_event = 'PgSleep'") == "1"
    });
    signal(session.client_pid(), libc::SIGINT);
    assert_says(&format!("{:?}", session.answer(MINUTE)), "canceling statement due to user request");
}
