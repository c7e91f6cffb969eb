//! Drains and upgrades under load.

use super::{Joined, MINUTE, host, machine, machine_of, with_compute};
use crate::bucket::assert_says;
use crate::pageservers::{wait_for_problem, wait_healthy};
use ironpage_tests::{Outcome, Platform, wait_until};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

/// Runs each step while one session for each URI commits. Fails if a statement fails, a setting is lost, or a row is missing.
pub fn under_load(platform: &Platform, uris: &[&str], steps: &[&dyn Fn()]) {
    platform.sql(uris[0], "create table t(n int8 primary key); create unlogged table u(n int8)");
    let (is_done, commits) = (AtomicBool::new(false), AtomicU64::new(0));
    let write = |uri| {
        let (mut session, mut longest) = (platform.session(uri), Duration::ZERO);
        session.must("set work_mem = '7MB'");
        while !is_done.load(SeqCst) {
            let (number, began) = (commits.fetch_add(1, SeqCst), Instant::now());
            let sql = format!(
                "begin; insert into t values ({number}); insert into u select {number} from pg_sleep(0.02); commit; show work_mem"
            );
            assert_eq!(session.must(&sql), "7MB");
            longest = longest.max(began.elapsed());
        }
        println!("the longest transaction took {longest:.1?}");
    };
    std::thread::scope(|scope| {
        let _stop = Stop(&is_done);
        uris.iter().for_each(|uri| drop(scope.spawn(|| write(uri))));
        for step in steps {
            let before = commits.load(SeqCst);
            wait_until("the clients commit", MINUTE, || commits.load(SeqCst) > before + 20);
            step();
        }
    });
    let count = commits.into_inner();
    assert_eq!(platform.sql(uris[0], "select count(t.n), count(u.n) from t full join u using (n)"), format!("{count}|{count}"));
}

#[test]
fn pooled_clients_only_wait_while_all_machines_are_drained_and_restarted_in_turn() {
    let (platform, a) = with_compute("m-turns");
    let (project, host) = (platform.project("shop"), host(&platform));
    let front = Joined::new(&platform, "front", "proxy");
    let uri = front.through(&platform, &project.pooled_uri);
    let change = |from: &str, to: &str| {
        machine(&platform, &format!("drain {to} --cancel"));
        machine(&platform, &format!("drain {from}"));
        wait_until("it runs again", MINUTE, || machine_of(&platform, &project) == to);
    };
    let restart = |cluster: &ironpage_tests::Cluster| drop(cluster.must(&["restart"]));
    let steps: [&dyn Fn(); 5] =
        [&|| change("a", &host), &|| restart(&a.cluster), &|| change(&host, "a"), &|| restart(&platform.cluster), &|| {}];
    under_load(&platform, &[&uri, &uri, &uri], &steps);
    wait_healthy(&platform.cluster);
}

#[test]
fn a_drain_waits_for_room_and_for_an_open_transaction() {
    let (platform, _a) = with_compute("m-waits");
    let (project, host) = (platform.project("shop"), host(&platform));
    assert_says(&platform.cluster.must_fail(1, &["machine", "drain", "a"]), "no endpoint could wake");
    machine(&platform, &format!("set {host} --memory 300M"));
    machine(&platform, &format!("drain {host} --cancel"));
    let [mut slow, mut other] = [(); 2].map(|()| platform.session(&project.pooled_uri));
    slow.must("begin; create table t as select 1");
    machine(&platform, "drain a --no-wait");
    wait_for_problem(&platform.cluster, "no machine has room");
    other.must("select");
    machine(&platform, &format!("set {host} --memory auto"));
    wait_until("new transactions wait", MINUTE, || other.run("select 2", Duration::from_secs(3)) == Outcome::Waiting);
    slow.must("commit");
    assert_eq!(other.answer(MINUTE), Outcome::Success("2".into()));
    assert_eq!([slow.must("table t"), machine_of(&platform, &project)], ["1", &host]);
}

#[test]
fn an_endpoint_stays_if_its_pageserver_does_not_take_its_unlogged_tables() {
    let (platform, _a) = with_compute("m-stays");
    let (cluster, project, host) = (&platform.cluster, platform.project("shop"), host(&platform));
    cluster.must(&["pageserver", "add"]);
    crate::pageservers::move_to(cluster, project.path.rsplit('/').next().unwrap(), 2);
    platform.sql(&project.uri, "create unlogged table u as select 1");
    machine(&platform, &format!("drain {host} --cancel"));
    cluster.kill(&cluster.nth("pageserver", 1));
    machine(&platform, "drain a --no-wait");
    wait_until("the drain is held up", 3 * MINUTE, || {
        assert_eq!(machine_of(&platform, &project), "a");
        cluster.must(&["machine", "list"]).contains("has not taken its unlogged tables")
    });
    machine(&platform, "drain a --cancel");
    platform.start();
    assert_eq!(platform.sql(&project.uri, "table u"), "1");
}

#[test]
fn a_removal_first_moves_the_unlogged_tables_that_a_sleeping_endpoint_has_left_there() {
    let (platform, a) = with_compute("m-left");
    let (cluster, project, host) = (&platform.cluster, platform.project("shop"), host(&platform));
    platform.sql(&project.uri, "create unlogged table u as select 1");
    cluster.kill(&cluster.nth("pageserver", 0));
    a.cluster.must(&["down"]);
    platform.start();
    machine(&platform, &format!("drain {host} --cancel"));
    assert_says(&cluster.must_fail(1, &["machine", "drain", "a"]), "has the only copy");
    a.cluster.must(&["up"]);
    wait_healthy(cluster);
    machine(&platform, "remove a");
    assert_eq!(platform.sql(&project.uri, "table u"), "1");
}
