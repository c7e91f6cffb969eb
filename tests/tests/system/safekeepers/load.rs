//! Clients notice nothing of a replacement.

use super::{Idle, MINUTE, assert_settled, kill, replace, wipe};
use crate::amount;
use crate::collection::Load;
use ironpage_tests::{Cluster, keeps_within, signal, wait_until};
use std::fs;
use std::time::{Duration, Instant};

fn transactions(cluster: &Cluster) -> u64 {
    cluster.sql("select count(*) from pgbench_history").parse().unwrap()
}

/// Runs pgbench from before `work` until after it, and checks that each of its transactions is there. Returns the longest time
/// between two commits of one client.
fn longest_pause_during(cluster: &Cluster, work: impl FnOnce()) -> Duration {
    let (prefix, before) = (cluster.dir.join("pgbench"), transactions(cluster));
    let mut pgbench =
        Load(cluster.pgbench_start(&["-n", "-c", "2", "-T", "3600", "-l", "--log-prefix", prefix.to_str().unwrap()]));
    let wait_for_commits = || {
        let wanted = transactions(cluster) + 20;
        wait_until("pgbench commits", MINUTE, || transactions(cluster) >= wanted);
    };
    wait_for_commits();
    work();
    wait_for_commits();
    // This tells pgbench that its time is over.
    signal(pgbench.0.id() as i32, libc::SIGALRM);
    assert!(pgbench.0.wait().unwrap().success(), "a client of pgbench has failed");
    let log = prefix.with_extension(pgbench.0.id().to_string());
    let (text, mut last, mut longest) = (fs::read_to_string(&log).unwrap(), [None; 2], Duration::ZERO);
    fs::remove_file(log).unwrap();
    for line in text.lines() {
        // A failed transaction has a word in the place of its latency.
        let fields: Vec<u64> = line.split(' ').map(|field| field.parse().unwrap_or_else(|_| panic!("{line}"))).collect();
        let committed = Duration::from_secs(fields[4]) + Duration::from_micros(fields[5]);
        longest = longest.max(committed - last[fields[0] as usize].replace(committed).unwrap_or(committed));
    }
    assert_eq!(transactions(cluster) - before, text.lines().count() as u64);
    longest
}

#[test]
fn each_safekeeper_in_turn_is_wiped_and_replaced_under_pgbench() {
    let cluster = Cluster::up("replace-load");
    let mut idle = Idle::make(&cluster, amount(12, 500));
    cluster.pgbench(&["-i", "-q"]);
    let mut ids = [1, 2, 3];
    for id in &mut ids {
        keeps_within("the longest pause between commits", Duration::from_secs(1), || {
            let (old, begun) = (*id, Instant::now());
            let pause = longest_pause_during(&cluster, || {
                wipe(&cluster, old);
                assert_eq!(cluster.branch("main").survives_failures, Some(0));
                *id = replace(&cluster, old);
            });
            println!("safekeeper {old} was replaced within {:?}, and the longest pause was {pause:?}", begun.elapsed());
            pause
        });
    }
    assert_settled(&cluster, &ids, 3);
    let committed = transactions(&cluster);
    for id in ids {
        kill(&cluster, id);
        idle.check(&cluster);
        cluster.set_and_restart(&[]);
        assert_eq!(transactions(&cluster), committed);
        assert_eq!(cluster.sql("select sum(delta) = (select sum(abalance) from pgbench_accounts) from pgbench_history"), "t");
        cluster.start();
    }
}
