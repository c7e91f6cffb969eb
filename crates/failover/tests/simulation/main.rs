//! Heartbeats, elections and verdicts in simulated time.

mod service;
mod world;

use ironpage_failover::{Absence, Cause, Group};
use service::Service;
use std::ops::Range;
use world::{Fault, Planted, Random, STEP, World, id};

fn settled(seed: u64, count: usize, voters: usize) -> World {
    let mut world = World::new(Random(seed), count, voters);
    world.run(4500 + seed % 7 * STEP);
    assert_eq!(world.scheduler(), Some(0), "seed {seed}");
    world
}

fn of_any_size(seed: u64) -> World {
    let (count, voters) = [(3, 3), (3, 3), (3, 3), (4, 3), (6, 5)][seed as usize % 5];
    settled(seed, count, voters)
}

/// Returns for how many milliseconds the service was away.
fn one_failure(seed: u64) -> u64 {
    let mut world = of_any_size(seed);
    let (mut service, fault) = (Service::new(&world), world.random_fault());
    // Returns the last moment without service, and the number of moves so far.
    let mut watch = |world: &mut World, time: u64| {
        let away = (1..=time / STEP).filter(|_| {
            world.step();
            !service.step(world)
        });
        (away.max().unwrap_or(0) * STEP, service.moves)
    };
    watch(&mut world, STEP);
    world.faults.push(fault);
    let (outage, moves) = watch(&mut world, 10_000);
    assert_eq!(watch(&mut world, 8000), (0, moves), "seed {seed}: {fault:?} is not over after 10 s");
    assert_eq!(world.failed().len(), 1, "seed {seed}: {fault:?}");
    let has_deputy = world.scheduler() != Some(0);
    world.heal(fault);
    let (pause, _) = watch(&mut world, if has_deputy { 14_000 } else { 7000 });
    assert!(pause == 0 || has_deputy, "seed {seed}: the end of {fault:?} has disturbed the service");
    assert_eq!(watch(&mut world, 2000), (0, moves), "seed {seed}: placements do not settle after {fault:?}");
    let end = (world.scheduler(), world.failed(), world.tenures.len(), world.violations.first());
    assert_eq!(end, (Some(0), vec![], if has_deputy { 3 } else { 1 }, None), "seed {seed}: {fault:?}");
    outage
}

fn failures(seeds: Range<u64>) {
    let mut outages = Vec::from_iter(seeds.map(one_failure));
    outages.sort_unstable();
    println!(
        "{} runs: service is back after {} ms in the median, and {} ms at most",
        outages.len(),
        outages[outages.len() / 2],
        outages[outages.len() - 1]
    );
}

#[test]
fn service_is_back_within_ten_seconds_of_one_failure() {
    failures(0..200);
}

#[test]
fn ten_thousand_failures_end_in_time() {
    failures(0..10_000);
}

/// Up to three faults at a time, with packets and flushes that take seconds.
fn storm(seed: u64, planted: Option<Planted>) -> World {
    let mut world = of_any_size(seed);
    (world.planted, world.delay_max) = (planted, [200, 1000, 5000][seed as usize % 3]);
    for _ in 0..25 {
        let (fault, slot, time) = (world.random_fault(), world.random.below(3) as usize, world.random.below(6000));
        match world.faults.get(slot) {
            Some(old) => world.heal(*old),
            None => world.faults.push(fault),
        }
        world.run(time);
    }
    world
}

#[test]
fn no_storm_makes_two_schedulers_and_the_host_has_the_lease_afterwards() {
    for seed in 0..100 {
        let mut world = storm(seed, None);
        world.faults.clone().into_iter().for_each(|fault| world.heal(fault));
        world.delay_max = 200;
        world.run(90_000);
        assert_eq!((world.violations.first(), world.scheduler(), world.failed()), (None, Some(0), vec![]), "seed {seed}");
    }
}

#[test]
fn the_loser_of_a_split_vote_makes_a_majority_with_the_winner() {
    let mut world = settled(1, 3, 3);
    for (index, tenure) in [(0, Some(7)), (1, None)] {
        let ballot = serde_json::json!({ "term": 7, "machine": id(index), "tenure": tenure });
        world.machines[index].disk = serde_json::from_value(ballot).unwrap();
        world.heal(Fault::Death(index));
    }
    world.faults.push(Fault::Death(2));
    world.run(10_000);
    assert_eq!((world.violations.first(), world.scheduler()), (None, Some(0)));
}

#[test]
fn a_deputy_that_cannot_work_makes_way_for_one_that_can() {
    let mut world = settled(1, 3, 3);
    world.faults.push(Fault::Death(0));
    world.run(10_000);
    world.machines[0].is_able = false;
    world.heal(Fault::Death(0));
    for unable in [1, 2] {
        assert_eq!(world.scheduler(), Some(unable));
        world.machines[unable].is_able = false;
        world.run(25_000);
    }
    assert_eq!((world.violations.first(), world.scheduler(), world.tenures.len()), (None, Some(2), 3));
}

#[test]
fn finds_the_planted_bugs() {
    for planted in [Planted::LeaseFromReceipt, Planted::ForgottenVote] {
        assert!((0..2000).any(|seed| !storm(seed, Some(planted)).violations.is_empty()), "{planted:?}");
    }
}

#[test]
fn an_outage_of_the_whole_network_or_a_pause_of_all_machines_moves_nothing() {
    for kind in [Fault::Cut, Fault::Freeze] {
        let mut world = settled(1, 3, 3);
        world.faults = Vec::from([0, 1, 2].map(kind));
        world.run(20_000);
        for index in [1, 2, 0] {
            world.heal(kind(index));
            world.run(2000);
        }
        assert_eq!((world.scheduler(), world.failed(), world.tenures.len()), (Some(0), vec![], 1));
    }
}

#[test]
fn a_broken_link_kills_neither_of_its_machines() {
    let mut world = settled(1, 3, 3);
    world.faults.push(Fault::Link(1, 2));
    world.run(60_000);
    let causes = Vec::from_iter(world.machines[0].node.verdicts().iter().map(|(id, verdict)| (*id, verdict.cause.clone())));
    assert_eq!(causes, [(id(2), Cause::CutOffFrom(id(1)))]);
}

#[test]
fn nothing_moves_if_most_machines_seem_dead() {
    for seed in 0..20 {
        let mut world = settled(seed, 7, 3);
        world.faults.extend((3..7).map(Fault::Cut));
        world.run(20_000);
        assert_eq!((world.machines[0].node.verdicts().len(), world.failed()), (4, vec![]));
        (3..6).for_each(|index| world.heal(Fault::Cut(index)));
        world.run(8000);
        assert_eq!(world.failed(), [6]);
    }
}

#[test]
fn nothing_fails_over_while_failover_is_paused() {
    for victim in [0, 1] {
        let mut world = settled(1, 3, 3);
        world.faults.push(Fault::Death(victim));
        for (is_paused, failed) in [(true, vec![]), (false, vec![victim])] {
            world.group.is_paused = is_paused;
            for index in 0..3 {
                let now = world.clock(index);
                world.machines[index].node.regroup(world.group.clone(), now);
            }
            world.run(20_000);
            assert_eq!(world.failed(), failed);
        }
    }
}

#[test]
fn a_deputy_that_has_missed_a_change_of_the_settings_does_not_take_over() {
    for (seed, is_paused) in (0..40).map(|seed| (seed, seed % 2 == 0)) {
        let mut world = settled(seed, 3, 3);
        world.faults.push(Fault::Cut(1));
        world.run(seed * 250);
        let (now, node) = (world.clock(2), &mut world.machines[2].node);
        node.regroup(Group { is_paused, ..world.group.clone() }, now);
        node.edition = 1;
        world.faults = vec![Fault::Death(0)];
        world.run(10_000);
        // Nor does the other one make way for it.
        world.machines[2].is_able = false;
        world.run(30_000);
        assert_eq!((world.scheduler(), world.tenures.len()), if is_paused { (None, 1) } else { (Some(2), 2) }, "seed {seed}");
    }
}

#[test]
fn an_announced_restart_is_no_failure_unless_it_takes_minutes() {
    let mut world = settled(1, 3, 3);
    let now = world.clock(0);
    world.machines[0].node.announce(Absence::Restart, now);
    world.run(500);
    world.faults.push(Fault::Death(0));
    world.run(100_000);
    assert_eq!(world.scheduler(), None);
    world.run(40_000);
    assert_eq!(world.failed(), [0]);
}

#[test]
fn a_machine_that_keeps_failing_stays_out_of_service() {
    let mut world = settled(1, 3, 3);
    let is_back = [(); 4].map(|()| {
        world.faults.push(Fault::Cut(2));
        world.run(5000);
        world.heal(Fault::Cut(2));
        world.run(12_000);
        world.failed().is_empty()
    });
    assert_eq!(is_back, [true, true, false, false]);
}
