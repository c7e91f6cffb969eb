//! Primaries that are gone. A branch that is made "now", before anything starts again, has what they acknowledged last.

use super::{Load, check_on, start, stop, with_pgbench};
use crate::amount;
use ironpage_tests::{Cluster, Session, alive, signal, wait_until};
use std::process::Child;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// All processes of endpoint main. The first ones are those that could still tell a safekeeper something.
fn processes_of_main(cluster: &Cluster) -> Vec<i32> {
    let postmaster = cluster.process("postgres", "main").pid.expect("it runs");
    let children = std::fs::read_to_string(format!("/proc/{postmaster}/task/{postmaster}/children")).expect("the kernel tells");
    let mut pids: Vec<i32> = children.split_whitespace().map(|pid| pid.parse().expect("a pid")).collect();
    assert!(pids.len() > 3, "a postmaster without its workers: {children}");
    pids.push(postmaster);
    let stat = std::fs::read_to_string(format!("/proc/{postmaster}/stat")).expect("it runs");
    let parent = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_whitespace().nth(1)).and_then(|pid| pid.parse().ok());
    pids.push(parent.expect("its supervisor"));
    pids
}

fn kill_all(pids: &[i32]) {
    pids.iter().for_each(|pid| signal(*pid, libc::SIGKILL));
}

fn wait_gone(pids: &[i32]) {
    wait_until("all of them are gone", MINUTE, || pids.iter().all(|pid| !alive(*pid)));
}

/// The highest number in a branch that is made now. Endpoint main has not started again.
fn highest_in_a_new_branch(cluster: &Cluster, name: &str) -> u64 {
    cluster.must(&["branch", "create", name]);
    start(cluster, name);
    let shown = cluster.sql_on(name, "select max(number) from acked").parse().expect("a number");
    stop(cluster, name);
    // A stopped endpoint keeps its port, and a test has only a few.
    cluster.must(&["branch", "delete", name]);
    shown
}

fn acknowledge(session: &mut Session, from: u64, count: u64) -> u64 {
    for number in from..from + count {
        session.must(&format!("insert into acked values ({number}, repeat('x', 300))"));
    }
    from + count - 1
}

#[test]
fn a_primary_that_dies_right_after_a_commit_leaves_it_in_a_branch_made_now() {
    let cluster = Cluster::up("branch-gone");
    cluster.sql("create table acked(number bigint primary key, filler text)");
    let mut last = 0;
    for round in 0..amount(5u64, 60) {
        let pids = processes_of_main(&cluster);
        let mut session = cluster.session();
        last = acknowledge(&mut session, last + 1, 1 + round % 3);
        kill_all(&pids);
        wait_gone(&pids);
        assert_eq!(highest_in_a_new_branch(&cluster, &format!("now{round}")), last, "round {round}");
        start(&cluster, "main");
        cluster.wait_ready(MINUTE);
    }
}

/// Together with the primary, one of the safekeepers that acknowledged dies. Perhaps only one of the other two has the commit.
#[test]
fn a_primary_that_dies_together_with_a_safekeeper_leaves_its_commits_in_a_branch_made_now() {
    let cluster = Cluster::up("branch-gone-both");
    cluster.sql("create table acked(number bigint primary key, filler text)");
    let mut last = 0;
    for round in 0..amount(3u64, 30) {
        let safekeeper = cluster.nth("safekeeper", (round % 3) as usize);
        let mut pids = processes_of_main(&cluster);
        pids.insert(0, safekeeper.pid.expect("it runs"));
        let mut session = cluster.session();
        last = acknowledge(&mut session, last + 1, 1 + round % 5);
        kill_all(&pids);
        wait_gone(&pids);
        assert_eq!(highest_in_a_new_branch(&cluster, &format!("both{round}")), last, "round {round}");
        cluster.start();
        cluster.wait_ready(MINUTE);
    }
}

/// Daemons that the test started itself; killed when dropped.
pub struct Daemons(pub Vec<Child>);

impl Drop for Daemons {
    fn drop(&mut self) {
        for child in &mut self.0 {
            // Some may have ended already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// All daemons are killed at once, under load, and start again without the primary. To have its pages, a branch needs no election
/// on its ancestor.
#[test]
fn a_branch_of_a_busy_ancestor_works_after_everything_was_killed() {
    let cluster = with_pgbench("branch-gone-all");
    let load = Load::on_main(&cluster);
    cluster.pgbench(&["-n", "-c", "2", "-t", "300"]);
    cluster.must(&["branch", "create", "dev"]);
    let daemons: Vec<_> = (0..3).map(|number| cluster.nth("safekeeper", number)).chain([cluster.nth("pageserver", 0)]).collect();
    let mut commands: Vec<_> = daemons.iter().map(|daemon| cluster.command_of(daemon)).collect();
    let mut pids = processes_of_main(&cluster);
    pids.extend(daemons.iter().filter_map(|daemon| daemon.pid));
    kill_all(&pids);
    wait_gone(&pids);
    drop(load);

    let again = Daemons(commands.iter_mut().map(|command| command.spawn().expect("starting a daemon")).collect());
    wait_until("the pageserver answers", MINUTE, || cluster.ironpage(&["branch", "list"]).status.success());
    start(&cluster, "dev");
    check_on(&cluster, "dev");
    // A branch that is made now also works, and has everything that was acknowledged.
    cluster.must(&["branch", "create", "now"]);
    start(&cluster, "now");
    check_on(&cluster, "now");
    stop(&cluster, "now");
    stop(&cluster, "dev");
    drop(again);
    cluster.start();
    cluster.wait_ready(MINUTE);
    check_on(&cluster, "main");
}
