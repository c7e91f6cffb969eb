//! Files in the data directory belong to the branch: they survive every start, and are there in its branches and at past moments.

use crate::time_travel::beside::kill_supervisor;
use ironpage_tests::stock::{must, postgres_user};
use ironpage_tests::{Cluster, eventually, wait_until};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
/// Where older releases of credcheck keep their password history.
const HISTORY: &str = "global/pg_password_history";
const AUDIT: &str = "log/audit.log";

fn data_dir(cluster: &Cluster, endpoint: &str) -> PathBuf {
    cluster.process("postgres", endpoint).data_dir
}

fn read(cluster: &Cluster, endpoint: &str, path: &str) -> Option<String> {
    fs::read_to_string(data_dir(cluster, endpoint).join(path)).ok()
}

fn append(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    File::options().create(true).append(true).open(path).unwrap().write_all(text.as_bytes()).unwrap();
}

/// Whether Postgres accepts alice without her password.
fn lets_in_without_password(cluster: &Cluster, endpoint: &str) -> bool {
    let mut psql: Command = cluster.client("psql", endpoint);
    psql.args(["-XAtqw", "-U", "alice", "-d", "postgres", "-c", "select 1"]).env_remove("PGPASSWORD");
    psql.output().unwrap().status.success()
}

/// Makes Postgres ask alice for her password, as an administrator would.
fn ask_for_password(cluster: &Cluster) {
    cluster.sql("create role alice login password 'wonderland'");
    let hba = data_dir(cluster, "main").join("pg_hba.conf");
    let rules = fs::read_to_string(&hba).unwrap();
    fs::write(&hba, format!("host all alice all scram-sha-256\n{rules}")).unwrap();
    cluster.sql("select pg_reload_conf()");
    wait_until("a password is asked for", MINUTE, || !lets_in_without_password(cluster, "main"));
}

/// Turns TLS on with a self-signed certificate in the data directory. Returns the path of a copy for clients.
fn install_certificate(cluster: &Cluster) -> PathBuf {
    let dir = data_dir(cluster, "main");
    let mut openssl = Command::new("openssl");
    openssl.args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=endpoint"]);
    if let Some((uid, gid)) = postgres_user() {
        openssl.uid(uid).gid(gid);
    }
    must(openssl.args(["-out", "server.crt", "-keyout", "server.key"]).current_dir(&dir));
    cluster.sql("alter system set ssl = on");
    let copy = cluster.dir.join("trusted.crt");
    fs::copy(dir.join("server.crt"), &copy).unwrap();
    copy
}

/// Checks that a client that trusts only `certificate` can connect over TLS.
fn assert_presents(cluster: &Cluster, endpoint: &str, certificate: &Path) {
    let mut psql = cluster.client("psql", endpoint);
    psql.env("PGSSLMODE", "verify-ca").env("PGSSLROOTCERT", certificate);
    assert_eq!(must(psql.args(["-XAtq", "-c", "select ssl from pg_stat_ssl where pid = pg_backend_pid()"])), "t");
}

#[test]
fn a_password_rule_and_other_files_hold_after_everything_was_killed() {
    let cluster = Cluster::up("branch-files");
    ask_for_password(&cluster);
    let certificate = install_certificate(&cluster);
    append(&data_dir(&cluster, "main").join(HISTORY), "alice: 1");
    append(&data_dir(&cluster, "main").join(AUDIT), "one\n");
    cluster.sql("alter system set work_mem = '7MB'");
    // Kill everything at once: the last change may not have reached the branch yet.
    kill_supervisor(&cluster, "main");
    for kind in ["safekeeper", "pageserver"] {
        let processes = cluster.status().processes.into_iter().filter(|process| process.kind == kind && process.pid.is_some());
        processes.for_each(|process| cluster.kill(&process));
    }
    cluster.start();
    let all_there = |endpoint: &str, audit: &str| {
        assert_presents(&cluster, endpoint, &certificate);
        assert!(!lets_in_without_password(&cluster, endpoint), "any password is accepted on {endpoint}");
        assert_eq!(read(&cluster, endpoint, HISTORY).as_deref(), Some("alice: 1"), "{endpoint}");
        assert_eq!(read(&cluster, endpoint, AUDIT).as_deref(), Some(audit), "{endpoint}");
    };
    all_there("main", "one\n");
    assert_eq!(cluster.sql("show work_mem"), "7MB");

    // As on another machine, there is no old data directory.
    append(&data_dir(&cluster, "main").join(AUDIT), "two\n");
    let stopped = data_dir(&cluster, "main");
    cluster.must(&["endpoint", "stop", "main"]);
    fs::remove_dir_all(stopped).unwrap();
    cluster.must(&["endpoint", "start", "main"]);
    all_there("main", "one\ntwo\n");
    assert_eq!(cluster.sql("show work_mem"), "7MB");

    // A deleted file is gone, but not from the past, and not from branches that were made before.
    let before = cluster.sql("select pg_current_wal_insert_lsn()");
    cluster.must(&["branch", "create", "dev"]);
    let stopped = data_dir(&cluster, "main");
    fs::remove_file(stopped.join(HISTORY)).unwrap();
    cluster.must(&["endpoint", "stop", "main"]);
    fs::remove_dir_all(stopped).unwrap();
    cluster.must(&["endpoint", "start", "main"]);
    assert_eq!(read(&cluster, "main", HISTORY), None);
    cluster.must(&["endpoint", "start", "dev", "--branch", "dev"]);
    all_there("dev", "one\ntwo\n");
    assert_eq!(cluster.sql_on("dev", "show work_mem"), "4MB", "memory is a matter of the machine");
    cluster.must(&["endpoint", "start", "past", "--branch", "main", "--at", &before]);
    all_there("past", "one\ntwo\n");

    cluster.must(&["branch", "restore", "main", "--at", &before]);
    all_there("main", "one\ntwo\n");
    assert_eq!(cluster.sql("show work_mem"), "7MB", "a restore brings back the branch's own settings");
}

#[test]
fn a_partly_deleted_data_directory_costs_the_branch_no_settings_or_password_rules() {
    let cluster = Cluster::up("branch-files-deleted");
    ask_for_password(&cluster);
    cluster.sql("alter system set timezone = 'Asia/Tokyo'");
    append(&data_dir(&cluster, "main").join(AUDIT), "one");
    let endpoint = |command: &str| cluster.must(&["endpoint", command, "main"]);
    endpoint("stop");
    endpoint("start");
    for (is_running, essential) in [(true, "pg_hba.conf"), (false, "pg_hba.conf"), (true, "base"), (false, "pg_wal")] {
        let dir = data_dir(&cluster, "main");
        if !is_running {
            kill_supervisor(&cluster, "main");
        }
        must(Command::new("rm").args(["-r", AUDIT, "postgresql.auto.conf", essential]).current_dir(dir));
        if is_running {
            endpoint("stop");
        }
        endpoint("start");
        assert!(!lets_in_without_password(&cluster, "main"));
        assert_eq!(cluster.sql("show timezone"), "Asia/Tokyo");
        assert_eq!(read(&cluster, "main", AUDIT).as_deref(), Some("one"));
    }
    // In an intact directory, a removal is meant.
    let dir = data_dir(&cluster, "main");
    endpoint("stop");
    fs::remove_file(dir.join(AUDIT)).unwrap();
    endpoint("start");
    assert_eq!(read(&cluster, "main", AUDIT), None);
}

#[test]
fn an_empty_include_directory_keeps_no_endpoint_from_starting() {
    let cluster = Cluster::up("branch-files-include");
    let dir = data_dir(&cluster, "main");
    fs::create_dir(dir.join("conf.d")).unwrap();
    append(&dir.join("postgresql.conf"), "include_dir './conf.d/'\n");
    append(
        &dir.join("unused.conf"),
        &format!("include_dir '../outside'\ninclude_dir '{}'\n", dir.with_file_name("outside").display()),
    );
    cluster.must(&["endpoint", "stop", "main"]);
    cluster.must(&["endpoint", "start", "main"]);
    assert!(data_dir(&cluster, "main").join("conf.d").is_dir() && !dir.with_file_name("outside").exists());
    cluster.must(&["endpoint", "start", "past", "--branch", "main", "--at", &cluster.sql("select pg_current_wal_lsn()")]);
}

#[test]
fn a_branch_has_the_settings_it_needs_to_start_and_says_which_one_keeps_it_from_that() {
    let cluster = Cluster::up("branch-settings");
    cluster.set_and_restart(&[("shared_preload_libraries", "pg_stat_statements"), ("log_statement", "ddl")]);
    cluster.must(&["branch", "create", "dev"]);
    cluster.must(&["endpoint", "start", "dev", "--branch", "dev"]);
    assert_eq!(cluster.sql_on("dev", "show shared_preload_libraries"), "ironpage, pg_stat_statements");
    assert_eq!(cluster.sql_on("dev", "show log_statement"), "ddl");

    cluster.sql_on("dev", "alter system set shared_preload_libraries = 'not_there'");
    cluster.must(&["endpoint", "stop", "dev"]);
    let said = cluster.must_fail(1, &["endpoint", "start", "dev"]);
    let way_out = "endpoint start dev --reset-setting shared_preload_libraries";
    assert!(said.contains("not_there") && said.contains(way_out), "{said}");
    cluster.must(&["endpoint", "start", "dev", "--reset-setting", "shared_preload_libraries"]);
    assert_eq!(cluster.sql_on("dev", "show shared_preload_libraries"), "ironpage");
    assert_eq!(cluster.sql_on("dev", "show log_statement"), "ddl");
}

/// Any user may write logical messages. The files of a branch are sent as such messages, too.
#[test]
fn no_user_plants_a_file_in_the_branch() {
    let cluster = Cluster::up("planted-file");
    cluster.sql("create role mallory login");
    // A message "ironpage.file" with a new pg_ident.conf of two bytes.
    let message = "\\x0100".to_string() + "0d00" + "80010000" + "02000000" + "70675f6964656e742e636f6e66" + "00000000" + "2323";
    for body in [message.as_str(), "\\x01", "\\xffff"] {
        let sql =
            format!("set role mallory; select pg_logical_emit_message(false, 'ironpage.file', '{body}'::bytea) is not null");
        assert!(cluster.sql(&sql).ends_with('t'));
    }
    let stopped = data_dir(&cluster, "main");
    let before = fs::read_to_string(stopped.join("pg_ident.conf")).unwrap();
    cluster.must(&["endpoint", "stop", "main"]);
    fs::remove_dir_all(stopped).unwrap();
    cluster.must(&["endpoint", "start", "main"]);
    assert_eq!(read(&cluster, "main", "pg_ident.conf"), Some(before));
    eventually("ingest goes on", MINUTE, || cluster.try_sql("create table t()").ok());
}
