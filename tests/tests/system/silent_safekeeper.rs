//! A safekeeper whose machine has died refuses no connection. Nothing waits for its timeouts.

use crate::branch_starts::start_again;
use crate::collection::Load;
use ironpage_tests::{Cluster, keeps_within, signal, wait_until};
use std::time::{Duration, Instant};

/// The shortest timeout for a safekeeper is 3 s.
const BOUND: Duration = Duration::from_millis(2900);

#[test]
fn a_silent_safekeeper_delays_no_start_no_change_of_branches_and_no_recovery() {
    let cluster = Cluster::up("silent-safekeeper");
    cluster.sql("create table t(i int)");
    let mut count = 0;
    // Each operation prefers one of the safekeepers, so all take their turn.
    for number in 0..3 {
        let pid = cluster.nth("safekeeper", number).pid.unwrap();
        keeps_within(&format!("the slowest step without safekeeper {}", number + 1), BOUND, || {
            count += 1;
            let (name, mut steps) = (format!("b{count}"), Vec::new());
            let past = cluster.sql("insert into t values (0) returning pg_current_wal_insert_lsn()");
            let (rows, pageserver) = (cluster.sql("select count(*) + 1 from t"), cluster.nth("pageserver", 0));
            // `Cluster::sql` runs `status`, which waits for every process.
            let (mut restart, mut session) = (cluster.command_of(&pageserver), cluster.session());
            signal(pid, libc::SIGSTOP);
            let mut step = |what: &'static str, run: &mut dyn FnMut()| {
                let begun = Instant::now();
                run();
                steps.push((begun.elapsed(), what));
            };
            let must = |arguments: &[&str]| drop(cluster.must(arguments));
            step("commit", &mut || drop(session.must("insert into t values (1)")));
            step("branch at the head", &mut || must(&["branch", "create", &name]));
            step("branch of an unwritten branch", &mut || must(&["branch", "create", "child", "--from", &name]));
            must(&["branch", "delete", "child"]);
            step("first start", &mut || must(&["endpoint", "start", &name]));
            assert_eq!(cluster.sql_on(&name, "select count(*) from t"), rows);
            step("stop", &mut || must(&["endpoint", "stop", &name]));
            step("start", &mut || must(&["endpoint", "start", &name]));
            must(&["endpoint", "stop", &name]);
            must(&["endpoint", "delete", &name]);
            step("deletion", &mut || must(&["branch", "delete", &name]));

            cluster.kill(&pageserver);
            std::fs::remove_dir_all(&pageserver.data_dir).unwrap();
            let mut recovered = None;
            step("recovery", &mut || recovered = Some(Load(start_again(&mut restart, &pageserver))));
            let from_past = format!(r#"{{"name": "past{count}", "from": "main", "at_lsn": "{}"}}"#, past.lines().next().unwrap());
            step("branch in the past", &mut || {
                let answer = cluster.http("POST", "/v1/tenants/main/branches", &from_past);
                assert_eq!(answer.status, 201, "{}", answer.body);
            });

            signal(pid, libc::SIGCONT);
            drop(recovered);
            cluster.start();
            wait_until("the safekeeper is back", Duration::from_secs(60), || {
                cluster.ironpage(&["status", "--check"]).status.success()
            });
            println!("{steps:?}");
            steps.into_iter().max().unwrap().0
        });
    }
}
