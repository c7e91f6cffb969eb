//! The follower's timeline moves to other safekeepers, and its tenant to other pageservers.

use super::{Load, branch, follower, source, wait_level, wait_state};
use crate::moving::exchange;
use crate::pageservers::{move_to, owner};
use ironpage_tests::stock::dump;
use ironpage_tests::{Cluster, signal};

#[test]
fn a_follower_goes_on_across_replacements_of_its_safekeepers_whether_it_runs_or_not() {
    let stock = source("follow-moves", &[]);
    let cluster = Cluster::up("follow-moves");
    let load = Load::with(&stock, &["-c", "2", "-R", "50"]);
    cluster.must(&["follow", &stock.url(), "--tenant", "prod"]);
    let first = wait_state(&cluster, "prod", "streaming");

    cluster.must(&["safekeeper", "replace", "1"]);
    // Now nothing is committed without the new safekeeper.
    cluster.kill(&cluster.process("safekeeper", "safekeeper-2"));
    wait_level(&cluster, &stock, "prod");
    assert_eq!(follower(&cluster, "prod").pid, first.pid);
    let log = std::fs::read_to_string(cluster.dir.join("logs/follow-prod.log")).unwrap();
    assert!(log.contains("the WAL goes to safekeepers 2, 3, 4 (revision") && log.matches(" is won").count() == 1, "{log}");
    cluster.start();

    // The follower is down while all safekeepers that it knows are replaced, and the pageserver is down when it starts again.
    signal(first.pid.unwrap(), libc::SIGKILL);
    wait_state(&cluster, "prod", "stopped");
    exchange(&cluster, &[2, 3, 4]);
    let pageserver = cluster.nth("pageserver", 0);
    let mut command = std::process::Command::new(Cluster::program("ironpage-follow"));
    command.arg("--dir").arg(cluster.dir.join("follow/prod")).arg("--roster").arg(cluster.dir.join("run/roster"));
    command.args(["--pageserver", &pageserver.listen[0], "--http", &format!("127.0.0.1:{}", cluster.port_base + 5)]);
    cluster.kill(&pageserver);
    let by_hand = Load(command.stderr(std::process::Stdio::null()).spawn().unwrap());
    let end = super::number(&stock.sql("select pg_current_wal_flush_lsn()"));
    ironpage_tests::wait_until("the follower has caught up", super::LONG, || {
        let progress = std::fs::read(cluster.dir.join("follow/prod/progress.json")).unwrap();
        let progress: serde_json::Value = serde_json::from_slice(&progress).unwrap();
        super::number(progress["committed_lsn"].as_str().unwrap_or_default()) >= end
    });
    drop((by_hand, load));

    cluster.start();
    wait_state(&cluster, "prod", "streaming");
    wait_level(&cluster, &stock, "prod");
    branch(&cluster, "after", None);
    assert_eq!(dump(cluster.client("pg_dumpall", "after")), dump(stock.client("pg_dumpall")));
}

#[test]
fn a_follower_goes_on_while_its_tenant_moves_between_pageservers() {
    let stock = source("follow-pageservers", &[]);
    let cluster = Cluster::up("follow-pageservers");
    cluster.must(&["pageserver", "add"]);
    let load = Load::with(&stock, &["-c", "2", "-R", "50"]);
    cluster.must(&["follow", &stock.url(), "--tenant", "prod"]);
    let first = wait_state(&cluster, "prod", "streaming");
    assert_eq!(owner(&cluster, "prod"), 2, "the first copy has gone to the other pageserver");
    [1, 2].into_iter().for_each(|to| move_to(&cluster, "prod", to));
    drop(load);
    wait_level(&cluster, &stock, "prod");
    assert_eq!(follower(&cluster, "prod").pid, first.pid);
    let mut verify = Load(cluster.command(&["--tenant", "prod", "verify", "--rate", "1000"]).spawn().unwrap());
    let mut moves = 0;
    while verify.0.try_wait().unwrap().is_none() {
        move_to(&cluster, "prod", moves % 2 + 1);
        moves += 1;
    }
    assert!(verify.0.wait().unwrap().success() && moves > 1, "`verify` has not followed {moves} moves");
    branch(&cluster, "after", None);
    assert_eq!(dump(cluster.client("pg_dumpall", "after")), dump(stock.client("pg_dumpall")));
}
