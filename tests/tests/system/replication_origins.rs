//! The progress of replication origins outlives a data directory. A subscriber that forgot it would apply transactions twice.

use ironpage_tests::{Cluster, Outcome, Session, Stock, eventually, signal, skip_before_postgres, wait_until};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// Applies a transaction of another server, as a subscriber does. `lsn` is the transaction's end at that server.
fn apply(cluster: &Cluster, origin: &str, lsn: &str, end: &str) {
    let mut session = cluster.session();
    session.must(&format!("select pg_replication_origin_session_setup('{origin}')"));
    session.must("begin");
    session.must(&format!("select pg_replication_origin_xact_setup('{lsn}', now())"));
    session.must("insert into t values (1)");
    session.must(end);
}

fn progress(cluster: &Cluster, endpoint: &str) -> String {
    cluster.sql_on(
        endpoint,
        "select string_agg(external_id || ' ' || remote_lsn, ', ' order by external_id) from pg_replication_origin_status",
    )
}

#[test]
fn a_start_knows_how_far_replication_origins_have_come() {
    let cluster = Cluster::up("origins");
    cluster.sql("create table t(i int)");
    for origin in ["a", "b", "c"] {
        cluster.sql(&format!("select pg_replication_origin_create('{origin}')"));
    }
    apply(&cluster, "a", "1/2345678", "commit");
    apply(&cluster, "a", "1/2345688", "commit");
    apply(&cluster, "b", "0/AB0", "prepare transaction 'b'");
    apply(&cluster, "c", "0/CD0", "commit");
    cluster.sql("select pg_replication_origin_drop('c')");
    let expected = "a 1/2345688, b 0/AB0";
    assert_eq!(progress(&cluster, "main"), expected);

    cluster.must(&["branch", "create", "dev"]);
    cluster.must(&["endpoint", "start", "dev", "--branch", "dev"]);
    assert_eq!(progress(&cluster, "dev"), expected);
    cluster.kill(&cluster.process("postgres", "main"));
    eventually("endpoint main is back", MINUTE, || cluster.try_sql("select 1").ok());
    assert_eq!(progress(&cluster, "main"), expected);

    // An export can start with more origins than a stock server has places for by default.
    cluster.sql("select pg_replication_origin_create('d' || i), pg_replication_origin_advance('d' || i, '0/10') from generate_series(1, 11) i");
    let dir = Stock::scratch("origins");
    let out = dir.join("out");
    cluster.must(&["export", "main", out.to_str().unwrap()]);
    let exported = Stock::on(&out);
    exported.start();
    let all = "select count(*), max(remote_lsn) from pg_replication_origin_status";
    assert_eq!(exported.sql(all), "13|1/2345688");
    cluster.must(&["import", &exported.url(), "--tenant", "back"]);
    cluster.must(&["endpoint", "start", "back", "--tenant", "back"]);
    assert_eq!(cluster.sql_on("back", all), "13|1/2345688");
    exported.stop();
    std::fs::remove_dir_all(dir).unwrap();
    cluster.sql("select pg_replication_origin_drop('d' || i) from generate_series(1, 11) i");

    // An origin that is dropped now does not come back either.
    cluster.sql("select pg_replication_origin_drop('a')");
    cluster.set_and_restart(&[]);
    assert_eq!(progress(&cluster, "main"), "b 0/AB0");
}

/// A stock publisher and a cluster, both with a table t. The publisher's has one row.
struct Pair {
    cluster: Cluster,
    publisher: Stock,
}

impl Pair {
    fn new(name: &str) -> Pair {
        let publisher = Stock::init(&Stock::scratch(name).join("data"), &[]);
        std::fs::write(publisher.dir.join("postgresql.auto.conf"), "wal_level = logical\n").unwrap();
        publisher.start();
        publisher.sql("create table t(i int primary key); insert into t values (1); create publication p for table t");
        let cluster = Cluster::up(name);
        cluster.set_and_restart(&[("ironpage.fence_after_ms", "600000"), ("wal_retrieve_retry_interval", "500ms")]);
        cluster.sql("create table t(i int primary key)");
        Pair { cluster, publisher }
    }

    fn subscribe(&self) {
        self.cluster.sql(&format!("create subscription s connection '{}' publication p", self.publisher.url()));
    }

    fn wait_for(&self, sql: &str, answer: &str) {
        wait_until(&format!("'{sql}' gives {answer}"), MINUTE, || self.cluster.try_sql(sql).as_deref() == Ok(answer));
    }

    fn wait_for_end_of_copy(&self) {
        self.wait_for("select srsubstate from pg_subscription_rel", "r");
    }

    /// Waits until a process of the subscriber has this wait event, and returns its pid.
    fn waiting_in(&self, event: &str) -> i32 {
        let sql = format!("select min(pid) from pg_stat_activity where wait_event = '{event}'");
        eventually(&format!("a process waits in {event}"), MINUTE, || self.cluster.sql(&sql).parse().ok())
    }

    /// Kills all three, because a survivor could hand its unacknowledged WAL to the next start.
    fn kill_safekeepers(&self) {
        (0..3).for_each(|number| self.cluster.kill(&self.cluster.nth("safekeeper", number)));
    }

    /// Subscribes, and holds the first copy between its commit and its catch-up, which the apply worker has to order. Returns the
    /// pid of the apply worker, which goes on at SIGCONT.
    fn subscribe_and_hold_copy(&self) -> i32 {
        let mut session = self.cluster.session();
        session.must("begin");
        session.must("lock table t in share mode");
        self.subscribe();
        self.waiting_in("relation");
        let apply_worker = self.waiting_in("LogicalApplyMain");
        signal(apply_worker, libc::SIGSTOP);
        session.must("rollback");
        self.waiting_in("LogicalSyncStateChange");
        apply_worker
    }

    /// Publishes row 2. Returns a query for the number of slots that would still send it.
    fn publish_second_row(&self) -> String {
        self.publisher.sql("insert into t values (2)");
        let end = self.publisher.sql("select pg_current_wal_flush_lsn()");
        format!("select count(*) from pg_replication_slots where confirmed_flush_lsn < '{end}'")
    }

    /// Loses all WAL that no quorum has. The subscription must then deliver every row, and leave no extra slot.
    fn crash_and_compare(self) {
        self.cluster.kill(&self.cluster.process("postgres", "main"));
        self.publisher.sql("insert into t values (3)");
        self.cluster.start();
        let rows = "select array_agg(i order by i) from t";
        self.wait_for(rows, &self.publisher.sql(rows));
        self.wait_for_end_of_copy();
        assert_eq!(self.publisher.sql("select slot_name from pg_replication_slots"), "s");
        self.cluster.sql("drop subscription s");
        self.publisher.stop_in("immediate");
        std::fs::remove_dir_all(self.publisher.dir.parent().unwrap()).unwrap();
    }
}

/// Nothing is going to happen, so there is no condition to wait for. A worker that reports too early does so within a second.
fn give_workers_time() {
    std::thread::sleep(Duration::from_secs(3));
}

#[test]
fn a_publisher_is_told_of_what_a_quorum_has_and_of_nothing_else() {
    let pair = Pair::new("subscriber");
    pair.subscribe();
    pair.wait_for_end_of_copy();
    pair.kill_safekeepers();
    let keeping = pair.publish_second_row();
    pair.waiting_in("SyncRep");
    // The subscriber reports what it has flushed whenever it has nothing else to do, and perhaps once more when it is ended.
    for end in ["select 1", "select pg_terminate_backend(pid) from pg_stat_subscription where pid is not null"] {
        pair.cluster.sql(end);
        give_workers_time();
        assert_eq!(pair.publisher.sql(&keeping), "1", "the publisher was told of a row that no quorum has");
    }
    pair.crash_and_compare();
}

/// The apply worker leaves the row to the worker that copies the table, and may confirm it. The slot of the copy must keep it.
#[test]
fn a_first_copy_that_catches_up_without_a_quorum_confirms_no_row() {
    let pair = Pair::new("copy-catches-up");
    let apply_worker = pair.subscribe_and_hold_copy();
    pair.kill_safekeepers();
    let keeping = pair.publish_second_row();
    signal(apply_worker, libc::SIGCONT);
    pair.waiting_in("SyncRep");
    give_workers_time();
    let slots = pair.publisher.sql("select slot_name, confirmed_flush_lsn from pg_replication_slots");
    assert_eq!(pair.publisher.sql(&format!("{keeping} and slot_name <> 's'")), "1", "{slots}");
    pair.crash_and_compare();
}

/// With no row to catch up on, the worker commits nothing before it drops its slot.
#[test]
fn a_first_copy_that_ends_without_a_quorum_keeps_its_slot() {
    let pair = Pair::new("copy-ends");
    let apply_worker = pair.subscribe_and_hold_copy();
    pair.kill_safekeepers();
    signal(apply_worker, libc::SIGCONT);
    pair.waiting_in("SyncRep");
    pair.crash_and_compare();
}

#[test]
fn a_subscription_that_is_dropped_without_a_quorum_keeps_its_slot() {
    let pair = Pair::new("subscription-dropped");
    pair.subscribe();
    pair.wait_for_end_of_copy();
    // A worker that waits in a commit would hold up the command. This commit comes after the worker's last one.
    pair.cluster.sql("create table later()");
    pair.kill_safekeepers();
    let mut session = pair.cluster.session();
    session.send("drop subscription s");
    pair.wait_for("select wait_event from pg_stat_activity where query like 'drop subscription%'", "SyncRep");
    assert_eq!(pair.publisher.sql("select slot_name from pg_replication_slots"), "s");
    pair.crash_and_compare();
}

/// The change needs a disabled subscription. If that commit were lost, the next start would use a slot that no longer fits.
#[test]
fn a_slot_at_the_publisher_is_not_changed_without_a_quorum() {
    if skip_before_postgres(17) {
        return;
    }
    let pair = Pair::new("subscription-altered");
    pair.subscribe();
    pair.wait_for_end_of_copy();
    pair.cluster.sql("alter subscription s disable");
    wait_until("the slot is free", MINUTE, || pair.publisher.sql("select active from pg_replication_slots") == "f");
    pair.kill_safekeepers();
    let mut session = pair.cluster.session();
    session.send("alter subscription s set (failover)");
    pair.wait_for("select wait_event from pg_stat_activity where query like 'alter subscription%'", "SyncRep");
    assert_eq!(pair.publisher.sql("select failover from pg_replication_slots"), "f");
    pair.cluster.start();
    assert_eq!(session.answer(MINUTE), Outcome::Success(String::new()));
    assert_eq!(pair.publisher.sql("select failover from pg_replication_slots"), "t");
}

/// From Postgres 16 on, a second worker can apply and commit a large transaction, while the first one talks to the publisher.
#[test]
fn a_transaction_that_is_applied_in_parallel_without_a_quorum_comes_again() {
    if skip_before_postgres(16) {
        return;
    }
    let pair = Pair::new("subscription-parallel");
    pair.publisher.sql("alter system set debug_logical_replication_streaming = immediate");
    pair.publisher.sql("select pg_reload_conf()");
    let url = pair.publisher.url();
    pair.cluster.sql(&format!("create subscription s connection '{url}' publication p with (streaming = parallel)"));
    pair.wait_for_end_of_copy();
    // On a stock server too, the first transaction after the copy may be applied without a parallel worker.
    pair.publisher.sql("insert into t values (0)");
    pair.wait_for("select count(*) from t", "2");
    let mut writer = Session::start(pair.publisher.client("psql"));
    writer.must("begin; insert into t select generate_series(10, 1000)");
    // The publisher only sends WAL that is flushed.
    pair.publisher.sql("create table other()");
    let applier = "from pg_stat_activity where backend_type = 'logical replication parallel worker'";
    pair.wait_for(&format!("select count(backend_xid) {applier}"), "1");
    pair.kill_safekeepers();
    writer.must("commit");
    wait_until("a worker waits for the quorum", MINUTE, || {
        pair.cluster.sql("select count(*) from pg_stat_activity where wait_event = 'SyncRep'") != "0"
    });
    pair.crash_and_compare();
}
