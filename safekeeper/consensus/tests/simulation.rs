//! Runs acceptors and proposers in a world in which messages get lost, late or duplicated, crashes lose unflushed data, the
//! network partitions, and leaders die at any time. In some tests the members change, and disks get lost.
//!
//! Each test runs seeds for `IRONPAGE_SIM_SECONDS` (default 5), and at least `IRONPAGE_SIM_SEEDS` of them.
//! On a failure it prints the seed and the fewest faults that still
//! cause the same failure. `IRONPAGE_SIM_SEED` runs that seed alone again. With the feature `planted-ack-before-flush` or
//! `planted-standing-of-any-term` the first test must fail, with `planted-vote-not-persisted` the second. The feature `planted` adds
//! a test for each bug in a change of members and in the read lease.

mod sim;

use sim::{Faults, Outcome, Plan, Seen, Situation, Story};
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

/// Every situation that is `expected` must come up, if there is time for enough seeds. The real clock only decides when to stop.
#[allow(clippy::disallowed_methods)]
fn run(test: &'static str, expected: impl Fn(Situation) -> bool, faults_of: impl Fn(u64) -> Faults) {
    let number = |name: &str| std::env::var(name).ok().and_then(|value| value.parse::<u64>().ok());
    if let Some(seed) = number("IRONPAGE_SIM_SEED") {
        run_seed(test, seed, faults_of(seed));
        return;
    }
    let time = Duration::from_secs(number("IRONPAGE_SIM_SECONDS").unwrap_or(5));
    let first = Instant::now();
    let base = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map_or(1, |since| since.as_nanos() as u64);
    let (mut seeds, mut terms, mut bytes) = (0u64, 0, 0);
    let mut seen = Seen::default();
    let seeds_min = number("IRONPAGE_SIM_SEEDS").unwrap_or(1);
    while seeds < seeds_min || first.elapsed() < time {
        let seed = base.wrapping_add(seeds);
        let outcome = run_seed(test, seed, faults_of(seed));
        seeds += 1;
        terms += outcome.terms;
        bytes += outcome.committed_bytes;
        seen.add(&outcome.seen);
    }
    let seen: Vec<_> = seen.all().filter(|(what, count)| *count > 0 || expected(*what)).collect();
    eprintln!("{test}: {seeds} seeds from {base} on, {terms} terms won, {bytes} bytes committed, {seen:?}");
    assert!(terms as u64 >= seeds && bytes > seeds * 2000, "the simulation does not do its work");
    for (what, count) in seen.into_iter().filter(|_| seeds > 1000) {
        assert!(count > 0, "{what:?} never came up");
    }
}

/// Long terms with much WAL, and disks that lose power.
#[test]
fn no_acknowledged_byte_is_lost() {
    run(
        "no_acknowledged_byte_is_lost",
        |it| it <= Situation::Settled,
        |seed| Faults {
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
            slow_disk: 50,
            ..Faults::default()
        },
    );
}

/// Many candidates at the same time, and crashes between a vote and its victory.
#[test]
fn a_term_has_one_leader() {
    run(
        "a_term_has_one_leader",
        |it| it <= Situation::Settled,
        |seed| Faults {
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
            slow_disk: 50,
            ..Faults::default()
        },
    );
}

/// The faults of a run with changes. A third of the runs have long terms, and a third have many candidates.
fn changes(seed: u64) -> Faults {
    let choose = |digit: u32, values: [u64; 3]| values[(seed / 3u64.pow(digit) % 3) as usize];
    Faults {
        story: Story::Changes,
        new_leader: choose(0, [10, 50, 200]),
        leader_death: choose(0, [5, 15, 40]),
        loss: choose(1, [0, 3, 30]),
        reorder: choose(2, [0, 5, 50]),
        duplicate: 20,
        node_crash: choose(3, [2, 8, 25]),
        all_crash: choose(3, [0, 2, 5]),
        partition: choose(4, [20, 50, 120]),
        heal: 100,
        worker_restart: 10,
        slow_disk: choose(5, [0, 10, 40]),
        trim: choose(6, [0, 100, 700]),
        change: 60,
        lost_disk: choose(7, [5, 20, 60]),
        driver_crash: 25,
        pause: 0,
        duration_ms: 1500,
    }
}

#[test]
fn members_change_under_all_faults_and_no_commit_is_lost() {
    run("members_change_under_all_faults", |it| it != Situation::Settled && it < Situation::Frozen, changes);
}

/// Every run checks its reads, with clocks that drift. In these, processes are also frozen, and leaders stop cleanly.
fn pauses(seed: u64) -> Faults {
    Faults { pause: [5, 30][(seed % 2) as usize], ..changes(seed) }
}

#[test]
fn no_read_misses_a_commit_that_was_acknowledged_before_it() {
    let expected = [Situation::ReadAfterNextElection, Situation::Frozen, Situation::LeaseReturned, Situation::ChangeCompleted];
    run("no_read_misses_a_commit", |it| expected.contains(&it), pauses);
}

#[test]
fn members_change_under_one_leader_whose_commits_hardly_pause() {
    let expected = [Situation::AddressReused, Situation::GrownToFive, Situation::ShrunkToThree, Situation::CommitWhileJoint];
    run(
        "members_change_under_one_leader",
        |it| expected.contains(&it),
        |seed| Faults { story: Story::CalmChanges, trim: [0, 100, 700][(seed % 3) as usize], ..Faults::default() },
    );
}

/// Each bug must break safety within the number of seeds that docs/internals/mutation-tests.md states.
#[cfg(feature = "planted")]
mod planted {
    use super::*;
    use ironpage_consensus::planted::plant;

    fn find(bug: &'static str, seeds: u64) {
        search(bug, seeds, changes, |what| !what.starts_with(sim::STUCK) && !what.contains("has no copy"));
    }

    fn find_stale_read(bug: &'static str, seeds: u64) {
        search(bug, seeds, pauses, |what| what.starts_with(sim::STALE));
    }

    fn search(bug: &'static str, seeds: u64, faults_of: fn(u64) -> Faults, is_unsafe: fn(&str) -> bool) {
        let plan = |seed| Plan { seed, faults: faults_of(seed), without: BTreeSet::new() };
        plant(Some(bug));
        let found = (1..=seeds).find_map(|seed| Some((seed, sim::run(plan(seed)).err().filter(|it| is_unsafe(&it.what))?)));
        plant(None);
        let (seed, failure) = found.unwrap_or_else(|| panic!("{seeds} seeds do not find {bug}"));
        eprintln!("{bug}: found by seed {seed}: {}", failure.what);
        assert!(sim::run(plan(seed)).is_ok(), "seed {seed} also fails without {bug}");
    }

    #[test]
    fn a_refilled_member_that_votes_as_its_old_self() {
        find("refilled-member-votes", 5000);
    }

    #[test]
    fn a_skipped_joint_step() {
        find("joint-step-skipped", 40);
    }

    #[test]
    fn a_forgotten_floor() {
        find("floor-forgotten", 5000);
    }

    #[test]
    fn a_lease_that_counts_from_the_receipt_of_a_reply() {
        find_stale_read("lease-counts-from-receipt", 200);
    }

    #[test]
    fn a_restarted_voter_that_forgets_a_lease() {
        find_stale_read("restart-forgets-lease", 20000);
    }

    #[test]
    fn new_members_that_know_of_no_lease() {
        find_stale_read("new-members-forget-lease", 20000);
    }
}
