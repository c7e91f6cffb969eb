//! Safekeepers are added, removed, replaced and abandoned while the cluster runs.

mod abandon;
mod disks;
mod faults;
mod kills;
mod load;
mod refusals;
mod resize;

use crate::bucket::items;
use ironpage_tests::{Cluster, Process, wait_until};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

fn safekeeper(cluster: &Cluster, id: u64) -> Process {
    cluster.process("safekeeper", &format!("safekeeper-{id}"))
}

fn dir_of(cluster: &Cluster, id: u64) -> PathBuf {
    cluster.dir.join(format!("safekeeper-{id}"))
}

pub fn kill(cluster: &Cluster, id: u64) {
    cluster.kill(&safekeeper(cluster, id));
}

/// Takes a safekeeper's directory away, as the death of its disk does. Its process is left to notice that.
pub fn wipe(cluster: &Cluster, id: u64) {
    let aside = cluster.dir.join("wiped");
    fs::rename(dir_of(cluster, id), &aside).unwrap();
    // The process may still create files through the directories that it has open.
    wait_until("the directory is deleted", MINUTE, || fs::remove_dir_all(&aside).is_ok());
}

/// Runs a command that must succeed. Returns its standard error.
pub fn said(cluster: &Cluster, arguments: &[&str]) -> String {
    cluster.must_fail(0, arguments)
}

/// Replaces a safekeeper, and returns the id of the new one.
pub fn replace(cluster: &Cluster, id: u64) -> u64 {
    let answer = cluster.json(&["safekeeper", "replace", &id.to_string()]);
    assert!(answer["removed"] == serde_json::json!([id]) && answer["changing"] == false, "{answer}");
    answer["added"][0].as_u64().unwrap_or_else(|| panic!("{answer}"))
}

/// The ids that `safekeeper list` shows.
fn ids(cluster: &Cluster) -> Vec<u64> {
    items(&cluster.json(&["safekeeper", "list"])["safekeepers"]).iter().map(|row| row["id"].as_u64().unwrap()).collect()
}

/// Checks that the cluster has exactly these safekeepers and no file of others, and that each written branch has all its copies.
#[track_caller]
pub fn assert_settled(cluster: &Cluster, expected: &[u64], copies: usize) {
    let listing = cluster.json(&["safekeeper", "list"]);
    assert!(ids(cluster) == expected && listing["changing"] == false && listing["copies"] == copies, "{listing}");
    let files = ["", "logs", "run"].into_iter().flat_map(|dir| fs::read_dir(cluster.dir.join(dir)).unwrap().flatten());
    for name in files.map(|file| file.file_name().into_string().unwrap()) {
        let id = name.strip_prefix("safekeeper-").map(|rest| rest.split('.').next().unwrap().parse().unwrap());
        assert!(id.is_none_or(|id| expected.contains(&id)), "{name} is left");
    }
    let written: Vec<_> = cluster.status().branches.into_iter().filter(|branch| !branch.safekeepers.is_empty()).collect();
    assert!(!written.is_empty());
    for branch in written {
        let is_placed = branch.safekeepers.len() == copies && branch.safekeepers.iter().all(|id| expected.contains(id));
        assert!(is_placed && branch.next_safekeepers.is_empty(), "{branch:?}");
        assert_eq!(branch.survives_failures, Some(copies as i64 / 2), "{branch:?}");
    }
}

/// Branches that were written once and have no endpoint. Each has its own number in table `own`.
struct Idle {
    /// How many rows each of them has.
    rows: Vec<u64>,
}

impl Idle {
    fn make(cluster: &Cluster, count: usize) -> Idle {
        // A branch's safekeepers get its first segment from the beginning, so that should be nearly empty.
        cluster.sql("create table own(branch int); select pg_switch_wal()");
        cluster.sql("select pg_logical_emit_message(true, 'test', 'a commit in the next segment')");
        let mut idle = Idle { rows: vec![0; count] };
        (0..count).for_each(|number| _ = cluster.must(&["branch", "create", &format!("idle-{number}")]));
        idle.check(cluster);
        idle
    }

    /// Checks the rows of each branch, and commits one more. That takes an election and a quorum.
    fn check(&mut self, cluster: &Cluster) {
        for (number, rows) in self.rows.iter_mut().enumerate() {
            let connstr = cluster.must(&["endpoint", "start", "visitor", "--branch", &format!("idle-{number}")]);
            let sql = format!("insert into own values ({number}); select count(*), min(branch), max(branch) from own");
            let output = ironpage_tests::stock::tool("psql").args(["-XAtqc", &sql, connstr.trim()]).output().unwrap();
            *rows += 1;
            assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), format!("{rows}|{number}|{number}"), "{output:?}");
            cluster.must(&["endpoint", "stop", "visitor", "--immediate"]);
            cluster.must(&["endpoint", "delete", "visitor"]);
        }
    }
}
