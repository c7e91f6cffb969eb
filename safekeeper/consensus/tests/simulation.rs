//! Runs acceptors and proposers in a world in which messages get lost, late or duplicated, crashes lose unflushed data, the
//! network partitions, and leaders die at any time.
//!
//! Each test runs seeds for `IRONPAGE_SIM_SECONDS` (default 5). On a failure it prints the seed and the fewest faults that still
//! cause the same failure. `IRONPAGE_SIM_SEED` runs that seed alone again. With the feature `planted-ack-before-flush` or
//! `planted-standing-of-any-term` the first test must fail, with `planted-vote-not-persisted` the second.

mod sim;

use sim::{Faults, Outcome, Plan};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

fn run_seed(test: &str, seed: u64, faults: Faults) -> Outcome {
    sim::run(Plan { seed, faults, without: BTreeSet::new() }).unwrap_or_else(|failure| {
        let whole = failure.to_string();
        let least = sim::shrink(*failure);
        panic!(
            "{whole}the least of it that fails so:\n{least}\
             to see it again: IRONPAGE_SIM_SEED={seed} cargo test -p ironpage-consensus {test}"
        )
    })
}

/// The real clock only decides when to stop.
#[allow(clippy::disallowed_methods)]
fn run(test: &'static str, faults_of: impl Fn(u64) -> Faults) {
    let number = |name: &str| std::env::var(name).ok().and_then(|value| value.parse::<u64>().ok());
    if let Some(seed) = number("IRONPAGE_SIM_SEED") {
        run_seed(test, seed, faults_of(seed));
        return;
    }
    let time = Duration::from_secs(number("IRONPAGE_SIM_SECONDS").unwrap_or(5));
    let first = Instant::now();
    let base = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map_or(1, |since| since.as_nanos() as u64);
    let (mut seeds, mut terms, mut bytes) = (0u64, 0, 0);
    let mut seen = sim::Seen::default().all();
    while seeds == 0 || first.elapsed() < time {
        let seed = base.wrapping_add(seeds);
        let outcome = run_seed(test, seed, faults_of(seed));
        seeds += 1;
        terms += outcome.terms;
        bytes += outcome.committed_bytes;
        seen.iter_mut().zip(outcome.seen.all()).for_each(|(sum, (_, count))| sum.1 += count);
    }
    eprintln!("{test}: {seeds} seeds from {base} on, {terms} terms won, {bytes} bytes committed, {seen:?}");
    assert!(terms as u64 >= seeds && bytes > seeds * 2000, "the simulation does not do its work");
    for (what, count) in seen.into_iter().filter(|_| seeds > 1000) {
        assert!(count > 0, "{what} never came up");
    }
}

/// Long terms with much WAL, and disks that lose power.
#[test]
fn no_acknowledged_byte_is_lost() {
    run("no_acknowledged_byte_is_lost", |seed| Faults {
        loss: [0, 5, 30][(seed % 3) as usize],
        duplicate: 20,
        reorder: [0, 3, 30, 100][(seed % 4) as usize],
        node_crash: 10,
        all_crash: [0, 10][(seed % 2) as usize],
        leader_death: 10,
        new_leader: 20,
        worker_restart: 5,
        partition: 20,
        heal: 60,
        trim: [0, 0, 100, 500, 1000][(seed % 5) as usize],
        duration_ms: 6000,
    });
}

/// Many candidates at the same time, and crashes between a vote and its victory.
#[test]
fn a_term_has_one_leader() {
    run("a_term_has_one_leader", |seed| Faults {
        loss: [0, 10, 50][(seed % 3) as usize],
        duplicate: 50,
        reorder: [0, 20, 100][(seed / 3 % 3) as usize],
        node_crash: 60,
        all_crash: 5,
        leader_death: 60,
        new_leader: 400,
        worker_restart: 10,
        partition: 60,
        heal: 100,
        trim: [0, 0, 100, 500, 1000][(seed % 5) as usize],
        duration_ms: 3000,
    });
}
