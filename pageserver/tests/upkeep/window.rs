//! The history window, and the clocks that it depends on.

use crate::world::{BLOCKS, MINUTE, Machine, TABLE_BYTES, postgres_now};
use ironpage_io::driver::simulator::Disk;
use ironpage_io::time::sleep;
use ironpage_pageserver::branches::{Children, Refusal};
use ironpage_pageserver::metadata::BranchKind::{Branch, Snapshot};
use ironpage_pageserver::timeline::At;
use std::time::Duration;

const YEAR: Duration = Duration::from_secs(365 * 86_400);

#[test]
fn keeps_the_window_and_refuses_older_moments_with_the_range_that_exists() {
    let mut machine = Machine::new();
    let moments = machine.run(async |world| {
        world.import("main", 0).await;
        world.keep(25 * MINUTE).await;
        let mut moments = Vec::new();
        for edition in 1..=6 {
            moments.push((world.write("main", 0..BLOCKS, edition).await, postgres_now()));
            sleep(10 * MINUTE).await;
        }
        world.shrinks_to(3).await;
        // A longer window brings nothing back.
        world.keep(YEAR).await;
        moments
    });
    machine.run(async move |world| {
        let (first, last) = (moments[3].0, moments[5].0);
        for (edition, (lsn, time)) in (1..).zip(moments) {
            let (name, read) = (format!("at-{edition}"), world.editions_at("main", lsn).await);
            let made = world.branch(&name, "main", At::Time(time), Branch).await;
            if edition >= 4 {
                made.unwrap();
                assert_eq!((read.unwrap(), world.editions(&name).await), (vec![edition], vec![edition]));
            } else {
                let (read, made) = (read.unwrap_err().to_string(), made.unwrap_err());
                assert!(read.contains(&format!("from {first} to {last}")), "{read}");
                assert!(made.refusal() == Refusal::OutOfRange && made.to_string().contains(&first.to_string()), "{made}");
            }
        }
    });
}

#[test]
fn a_snapshot_keeps_its_moment_and_can_be_branched_long_after_the_window() {
    let mut machine = Machine::new();
    let time = machine.run(async |world| {
        world.import("main", 0).await;
        let time = postgres_now();
        world.commit("main", 0..BLOCKS, 1, time).await;
        world.branch("old", "main", At::Head, Snapshot).await.unwrap();
        time
    });
    machine.run(async move |world| {
        // The commit is ingested again, but the mark that the snapshot put into main's memory is lost.
        world.commit("main", 0..BLOCKS, 1, time).await;
        for edition in 2..6 {
            world.write("main", 0..BLOCKS, edition).await;
        }
        world.keep(Duration::ZERO).await;
    });
    machine.run(async |world| {
        world.shrinks_to(2).await;
        world.branch("kept", "old", At::Head, Branch).await.unwrap();
        for name in ["old", "kept"] {
            sleep(MINUTE).await;
            assert_eq!(world.editions(name).await, [1]);
            world.branches.delete("main", name, Children::Refuse).await.unwrap();
        }
        world.shrinks_to(1).await;
        assert_eq!(world.editions("main").await, [5]);
    });
}

#[test]
fn a_compute_whose_clock_is_a_year_off_loses_no_history_and_blocks_no_collection() {
    for off in [YEAR.as_micros() as i64, -(YEAR.as_micros() as i64)] {
        Machine::new().run(async move |world| {
            world.import("main", 0).await;
            world.keep(30 * MINUTE).await;
            let mut lsns = vec![world.write("main", 0..BLOCKS, 1).await];
            for edition in 2..5 {
                lsns.push(world.commit("main", 0..BLOCKS, edition, postgres_now() + off).await);
            }
            sleep(29 * MINUTE).await;
            for (edition, lsn) in (1..).zip(lsns) {
                assert_eq!(world.editions_at("main", lsn).await.unwrap(), [edition]);
            }
            world.shrinks_to(1).await;
        });
    }
}

#[test]
fn a_pageserver_that_starts_a_year_ahead_waits_an_hour_before_it_collects() {
    let mut machine = Machine::new();
    let lsn = machine.run(async |world| {
        world.import("main", 0).await;
        let lsn = world.write("main", 0..BLOCKS, 1).await;
        world.write("main", 0..BLOCKS, 2).await;
        sleep(MINUTE).await;
        lsn
    });
    machine.set_clock_ahead(YEAR);
    // A restart does not make the clock more believable, even after writes.
    machine.run(async |world| {
        world.write("main", 0..1, 3).await;
        sleep(MINUTE).await;
    });
    machine.run(async move |world| {
        sleep(59 * MINUTE).await;
        assert!(world.branches.notices()[0].contains("If the clock is wrong"));
        assert_eq!(world.editions_at("main", lsn).await.unwrap(), [1]);
        world.shrinks_to(1).await;
    });
}

#[test]
fn a_low_disk_costs_the_oldest_history_and_nothing_that_a_branch_needs() {
    let mut machine = Machine::new();
    machine.config.free_bytes_min = Some(Disk::BYTES - 9 * TABLE_BYTES);
    machine.run(async |world| {
        world.import("main", 0).await;
        world.branch("old", "main", At::Head, Branch).await.unwrap();
        let (mut lsns, mut was_told) = (Vec::new(), false);
        for edition in 1..=16 {
            lsns.push(world.write("main", 0..BLOCKS, edition).await);
            sleep(Duration::from_secs(2)).await;
            was_told |= world.troubles() == ["disk running low"];
            sleep(10 * MINUTE).await;
            assert!(world.disk.used_bytes() < 9 * TABLE_BYTES && world.troubles().is_empty());
        }
        assert!(was_told && world.branches.notices()[0].contains("disk ran low"));
        assert!(world.editions_at("main", lsns[7]).await.is_err());
        assert_eq!((world.editions_at("main", lsns[11]).await.unwrap(), world.editions("old").await), (vec![12], vec![0]));
    });
}

#[test]
fn a_low_disk_also_takes_history_whose_end_is_only_in_memory() {
    let mut machine = Machine::new();
    machine.config.free_bytes_min = Some(Disk::BYTES);
    machine.run(async |world| {
        world.import("main", 0).await;
        let lsn = world.commit("main", 0..BLOCKS, 1, postgres_now()).await;
        world.eventually("the cutoff has moved", || world.timeline("main").store().cutoff() == lsn).await;
        world.shrinks_to(1).await;
    });
}

#[test]
fn an_unused_branch_keeps_no_file_open() {
    Machine::new().run(async |world| {
        let open =
            || world.branches.timelines().caches().counters().into_iter().find(|found| found.0 == "store_open_files").unwrap().1;
        world.import("main", 0).await;
        assert!(world.editions("main").await == [0] && open() > 0);
        sleep(MINUTE).await;
        assert_eq!(open(), 0);
    });
}
