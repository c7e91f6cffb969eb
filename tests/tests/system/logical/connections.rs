//! Which replication connections and commands an endpoint accepts.

use super::{MINUTE, Receiver, inserted, slots_on, up};
use crate::bucket::{assert_says, exits};
use ironpage_tests::{Cluster, Outcome, Session, Stock, wait_until};
use std::time::Duration;

const LOGICAL: &str = "dbname=postgres replication=database";
const PHYSICAL: &str = "accept no replication connections for physical streams or base backups";

fn session(cluster: &Cluster) -> Session {
    let mut psql = cluster.client("psql", "main");
    psql.args(["-d", LOGICAL]);
    Session::start(psql)
}

#[test]
fn logical_decoding_is_chosen_for_a_branch_and_stays_while_it_has_slots() {
    let cluster = Cluster::up("wal-level");
    assert_says(&cluster.try_sql_in(LOGICAL, "IDENTIFY_SYSTEM").unwrap_err(), "ALTER SYSTEM SET wal_level = logical");
    assert_says(&cluster.try_sql("alter system set wal_level = minimal").unwrap_err(), "cannot be changed");
    cluster.must(&["branch", "create", "other"]);
    super::prepare(&cluster, &[]);
    cluster.must(&["endpoint", "start", "other"]);
    assert_eq!(cluster.sql_on("other", "show wal_level"), "replica");

    cluster.set_and_restart(&[("wal_level", "replica")]);
    cluster.sql("insert into t values (1)");
    assert_eq!((cluster.sql("show wal_level"), inserted(&cluster)), ("logical".into(), "1".into()));
    cluster.sql("select pg_drop_replication_slot('s')");
    super::crash(&cluster);
    assert_eq!((cluster.sql("show wal_level"), slots_on(&cluster, "main")), ("replica".into(), "".into()));
}

#[test]
fn no_client_gets_a_physical_copy_or_its_checkpoint_or_poses_as_the_walproposer() {
    let cluster = up("no-physical");
    let refused = |database: &str, command: &str, words: &str| {
        assert_says(&cluster.try_sql_in(database, command).expect_err(command), words);
    };
    refused("replication=true", "IDENTIFY_SYSTEM", PHYSICAL);
    let checkpoint = || cluster.sql("select checkpoint_lsn from pg_control_checkpoint()");
    let log = || std::fs::read_to_string(cluster.process("postgres", "main").log).unwrap();
    let (before, mut psql) = (checkpoint(), cluster.client("psql", "main"));
    psql.args(["-XAtq", "-d", LOGICAL]);
    for setting in ["log_min_messages = warning", "log_min_messages = panic", "log_replication_commands = on"] {
        psql.args(["-c", &format!("set {setting}"), "-c", "BASE_BACKUP (CHECKPOINT 'fast')"]);
    }
    psql.args(["-c", "show log_min_messages"]);
    let [out, err] = exits(0, psql);
    assert_eq!((out.trim(), err.matches(PHYSICAL).count()), ("panic", 3), "{err}");
    assert!(!log().contains("received replication command"), "{}", log());
    cluster.try_sql_in(&format!("{LOGICAL} options=-clog_replication_commands=on"), "IDENTIFY_SYSTEM").unwrap();
    wait_until("the log has the command", MINUTE, || log().contains("received replication command: IDENTIFY_SYSTEM"));
    if cluster.sql("select current_setting('server_version_num')::int >= 170000") == "t" {
        refused(LOGICAL, "UPLOAD_MANIFEST", PHYSICAL);
        refused(LOGICAL, "ALTER_REPLICATION_SLOT ironpage (FAILOVER true)", "reserved");
    }
    let target = Stock::scratch("no-physical");
    refused(
        LOGICAL,
        &format!("BASE_BACKUP (CHECKPOINT 'fast', TARGET 'server', TARGET_DETAIL '{}')", target.display()),
        PHYSICAL,
    );
    std::fs::remove_dir(target).unwrap();
    assert_eq!(checkpoint(), before);
    refused(LOGICAL, &format!("START_REPLICATION {}", cluster.sql("select pg_current_wal_flush_lsn()")), PHYSICAL);
    refused(LOGICAL, "CREATE_REPLICATION_SLOT p PHYSICAL", "physical replication slots have no use");
    refused(LOGICAL, "select pg_create_physical_replication_slot('q')", "physical replication slots have no use");
    assert_eq!(cluster.sql("select string_agg(name, ' ' order by name) from pg_ls_dir('pg_replslot') name"), "ironpage s");
    refused(LOGICAL, "START_REPLICATION SLOT ironpage 0/0", PHYSICAL);
    refused(LOGICAL, "START_REPLICATION SLOT ironpage LOGICAL 0/0", "is active");
    refused(LOGICAL, "DROP_REPLICATION_SLOT ironpage", "is active");
    refused(LOGICAL, "DROP_REPLICATION_SLOT ironpage WAIT", "reserved");
    refused(&format!("{LOGICAL} application_name=WalProposer"), "IDENTIFY_SYSTEM", "reserved");
    refused(LOGICAL, "set application_name = walproposer", "reserved");
    cluster.sql("alter role postgres set application_name = walproposer");
    assert_eq!(cluster.try_sql_in(LOGICAL, "reset application_name; show application_name").unwrap(), "psql");

    let senders = "select count(*) from pg_stat_activity where backend_type = 'walsender'";
    wait_until("the refused clients are gone", MINUTE, || cluster.sql(senders) == "0");
    // Postgres would crash if it admitted as many as max_wal_senders, because the walproposer has one of those places.
    let mut sessions = Vec::from_iter((0..32).map(|_| session(&cluster)));
    sessions.iter_mut().for_each(|session| _ = session.must("IDENTIFY_SYSTEM"));
    refused(LOGICAL, "IDENTIFY_SYSTEM", "standby connections exceeds");
    cluster.sql("insert into t values (1)");
    assert_eq!(cluster.sql("select count(*) from pg_stat_get_wal_senders() where sync_priority > 0"), "1");
    cluster.must(&["endpoint", "stop", "main"]);
}

#[test]
fn nothing_leaves_before_a_quorum_has_it() {
    let cluster = up("gate");
    cluster.sql("select pg_create_logical_replication_slot('streamed', 'test_decoding')");
    let receiver = Receiver::of(&cluster, "streamed");
    cluster.sql("insert into t values (1)");
    receiver.wait_for("id[integer]:1");
    let (mut identifying, mut peeking) = (session(&cluster), cluster.session());
    for session in [&mut identifying, &mut peeking] {
        session.must("select count(*) from t");
    }

    (0..3).for_each(|number| cluster.kill(&cluster.nth("safekeeper", number)));
    let before = cluster.sql("select pg_current_wal_insert_lsn()");
    cluster.sql("set synchronous_commit = off; insert into t values (2); select pg_logical_emit_message(false, 'lost', '')");
    let waiting = "select count(*) from pg_stat_activity where wait_event = 'SyncRep' and backend_type = 'walsender'";
    wait_until("the walsender waits", MINUTE, || cluster.sql(waiting) == "1");
    assert_eq!(cluster.sql(&format!("select sent_lsn <= '{before}' from pg_stat_replication where state = 'streaming'")), "t");
    assert_eq!(identifying.run("IDENTIFY_SYSTEM", Duration::from_secs(1)), Outcome::Waiting);
    assert_eq!(
        peeking.run("select * from pg_logical_slot_peek_changes('s', null, null)", Duration::from_secs(1)),
        Outcome::Waiting
    );
    let mut dropping = cluster.session();
    cluster.sql("select pg_cancel_backend(active_pid) from pg_replication_slots where slot_name = 's'");
    assert!(matches!(peeking.answer(MINUTE), Outcome::Failed(_)));
    dropping.must("set statement_timeout = 300");
    assert_eq!(dropping.run("select pg_drop_replication_slot('s')", Duration::from_secs(1)), Outcome::Waiting);

    super::destroy_endpoint(&cluster);
    cluster.start();
    cluster.sql("insert into t values (3)");
    receiver.wait_for("id[integer]:3");
    assert!(!receiver.text().contains("id[integer]:2") && !receiver.text().contains("lost"), "{}", receiver.text());
    assert_eq!(inserted(&cluster), "1 3");
}

#[test]
fn wal2json_gives_changes_as_json() {
    let cluster = up("wal2json");
    cluster.sql("select pg_create_logical_replication_slot('json', 'wal2json')");
    cluster.sql("insert into t values (7)");
    super::crash(&cluster);
    Receiver::of(&cluster, "json").wait_for(r#""table":"t","columnnames":["id"],"columntypes":["integer"],"columnvalues":[7]"#);
}
