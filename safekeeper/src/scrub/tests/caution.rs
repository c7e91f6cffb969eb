//! A repair must not destroy good WAL, hide a loss, or stop a healthy timeline.

use super::world::{TENANT, TIMELINE};
use super::*;
use crate::context::Context;
use crate::registry::Registry;
use crate::wal::repair::{Repair, Repaired};
use crate::wal::{BLOCK_SIZE, block_start};
use ironpage_io::time::sleep;
use ironpage_layout::NodeId;
use ironpage_layout::postgres::wal::build::{WalWriter, main_data_payload};

/// Adds a record that is as long as that of `add(wal, &[100])`, but has other data.
fn add_other(wal: &mut WalWriter) {
    wal.append(0, 0x20, 0, &main_data_payload(&[1; 100]));
}

#[track_caller]
fn assert_refused(world: &mut World, words: &str) {
    let before = world.segment(0, 2);
    assert_damaged(&world.pass(), words);
    assert!(before == world.segment(0, 2));
}

#[test]
fn a_peer_with_a_diverged_history_is_refused() {
    let mut world = World::new(20);
    let shared = world.wal.clone();
    world.commit_on(&[0], |wal| add(wal, &[100]));
    world.wal = shared;
    world.commit_on(&[1, 2], add_other);
    world.overwrite(0, IN_OPEN, b"x");
    assert_refused(&mut world, "term history");
}

#[test]
fn a_copy_that_differs_from_valid_records_is_refused() {
    let mut world = World::new(21);
    let mut other = world.wal.clone();
    add_other(&mut other);
    world.commit(|wal| add(wal, &[100, 100]));
    world.overwrite(0, BORDER, &other.bytes()[BORDER.since(START) as usize..]);
    world.overwrite(0, near_the_end(&world), b"x");
    assert_refused(&mut world, "records that are valid here");
}

#[test]
fn intact_copies_that_disagree_are_not_used() {
    for foreign in [1, 2] {
        let mut world = World::new(40);
        let mut other = world.wal.clone();
        add_other(&mut other);
        world.commit(|wal| add(wal, &[100]));
        // A loaded peer would send its recent WAL from memory.
        world.unload();
        world.overwrite(foreign, BORDER, &other.bytes()[BORDER.since(START) as usize..]);
        world.overwrite(0, IN_OPEN, b"x");
        assert_refused(&mut world, "have different records");
    }
}

#[test]
fn local_bytes_before_the_start_are_kept() {
    let mut world = World::new(22);
    world.overwrite(0, Lsn(START.0 - 9), b"ours");
    world.overwrite(1, Lsn(START.0 - 50_000), b"theirs");
    let before = world.segment(0, 1);
    world.overwrite(0, IN_CLOSED, b"x");
    assert_repaired(&world.pass(), 1);
    assert!(before == world.segment(0, 1));
}

#[test]
fn the_rest_of_a_trimmed_record_is_kept_unless_it_fails_the_check() {
    let mut world = World::new(23);
    world.unload();
    world.trim(0, BORDER);
    world.overwrite(0, BORDER + 8192, &[0; 4096]);
    assert_repaired(&world.pass(), 1);
    world.overwrite(1, BORDER + 500, b"x");
    world.overwrite(0, IN_OPEN, b"x");
    assert_repaired(&world.pass(), 1);
    assert!(world.is_intact(2));
}

#[test]
fn a_copy_whose_zeros_may_hide_acknowledged_wal_does_not_vote() {
    // The zeros begin with the block, with the sector, or where an older version of the sector ended.
    for unit in [BLOCK_SIZE, 512, 8] {
        let mut world = World::new(24);
        world.append_uncommitted();
        world.lose_power(1);
        let end = world.wal.position().0;
        world.overwrite(0, Lsn((end - 1) / unit * unit), &[0; BLOCK_SIZE as usize]);
        let before = world.segment(0, 2);
        for _ in 0..2 {
            world.start(0);
            world.cluster.run_for(SECOND);
            assert!(world.vote().unwrap_err().to_string().contains("takes part in no election"), "{unit}");
            world.cluster.run_for(200 * SECOND);
            let report = world.pass();
            assert_damaged(&report, "acknowledged WAL after it may be lost");
            assert!(report.damaged == 1 && before == world.segment(0, 2) && world.vote().is_err(), "{report:#?}");
            world.lose_power(2);
        }
    }
}

#[test]
fn a_last_record_that_ends_with_zeros_is_no_damage() {
    let mut world = World::new(32);
    world.commit(|wal| _ = wal.append(0, 0x20, 0, &main_data_payload(&[0; 20_000])));
    world.commit(|_| ());
    world.lose_power(1);
    let control = world.on(0, async { control::read(&dir()).await }).unwrap();
    assert_eq!((control.state.commit_lsn, control.in_use), (world.wal.position(), control::Use::Written));
    world.start(0);
    world.cluster.run_for(SECOND);
    world.vote().unwrap();
    assert_repaired(&world.pass(), 0);
}

#[test]
fn a_zeroed_last_block_is_repaired_if_the_control_file_proves_the_end() {
    let mut world = World::new(33);
    for is_loaded in [false, true] {
        world.unload();
        world.overwrite(0, Lsn(block_start(world.wal.position().0)), &[0; BLOCK_SIZE as usize]);
        if is_loaded {
            world.commit(|_| ());
        }
        assert_repaired(&world.pass(), 1);
        assert!(world.is_intact(2));
    }
}

#[test]
fn a_restart_does_not_forget_that_flushed_wal_has_become_zeros() {
    let mut world = World::new(34);
    world.append_uncommitted();
    world.overwrite(0, IN_OPEN, b"x");
    world.overwrite(0, world.wal.position(), &[0; 10_000]);
    assert_refused(&mut world, "is not there any more");
    world.lose_power(1);
    world.start(0);
    world.cluster.run_for(SECOND);
    assert!(world.vote().unwrap_err().to_string().contains("lost-wal"));
}

#[test]
fn the_block_in_which_a_scan_ended_is_repaired_only_after_a_flush() {
    let mut world = World::new(25);
    world.commit(|_| ());
    world.lose_power(1);
    world.overwrite(0, near_the_end(&world), b"x");
    world.start(0);
    world.cluster.run_for(SECOND);
    assert_refused(&mut world, "acknowledged WAL after it may be lost");
    world.commit(|wal| add(wal, &[100]));
    assert!(world.pass().findings.is_empty() && world.is_intact(2));
}

#[test]
fn damage_in_the_open_segment_has_the_uncommitted_wal_checked() {
    let mut world = World::new(26);
    world.append_uncommitted();
    world.overwrite(0, IN_OPEN, b"x");
    world.overwrite(0, world.wal.position() + 5000, b"x");
    assert_refused(&mut world, "is not there any more");
    assert_ne!(world.status().timelines[0].stopped, "");
}

#[test]
fn a_missing_control_file_of_a_loaded_timeline_is_reported() {
    let mut world = World::new(27);
    world.cluster.run_for(20 * SECOND);
    world.on(0, fs::remove_file(dir().join(control::FILE_NAME))).unwrap();
    assert_damaged(&world.pass(), control::FILE_NAME);
}

#[test]
fn a_missing_control_file_of_a_sleeping_timeline_is_reported_until_its_deletion() {
    let mut world = World::new(35);
    world.unload();
    world.on(0, fs::remove_file(dir().join(control::FILE_NAME))).unwrap();
    assert_refused(&mut world, "it is missing, although the directory has WAL");
    world.delete();
    assert_repaired(&world.pass(), 0);
}

#[test]
fn damage_in_a_record_of_two_segments_names_both() {
    let mut world = World::new(28);
    world.unload();
    (0..3).for_each(|index| world.overwrite(index, BORDER + 100, b"x"));
    let report = world.pass();
    assert_damaged(&report, &format!("segments {} to {}", START.segment_file_name(), BORDER.segment_file_name()));
    assert_eq!(report.damaged, 2);
}

/// Ends the first safekeeper, so that a test can use its files. Returns a repair of the block before `end`.
fn stop_with_repair(world: &mut World, end: Lsn) -> Repair {
    world.unload();
    world.lose_power(1);
    let properties = world.on(0, async { control::read(&dir()).await }).unwrap().properties;
    let wal = world.segment(0, end.segment()).unwrap()[..end.segment_offset() as usize].to_vec();
    Repair { properties, number: end.segment(), wal, blocks: vec![block_start(end.segment_offset() - 1)] }
}

fn registry() -> Registry {
    let context = Context::new(NodeId(1), Default::default(), fs::Durability::Linked);
    context.admitted.set(true);
    Registry::new("/safekeeper".as_ref(), Rc::new(context))
}

#[test]
fn a_failed_read_does_not_prove_the_end_of_the_wal() {
    let mut world = World::new(29);
    let end = world.wal.position();
    let repair = stop_with_repair(&mut world, end);
    world.overwrite(0, end, b"later WAL");
    world.cluster.set_faults(world.machines[0], Faults { failed_reads: 100, ..Faults::default() });
    world.on(0, async move {
        let (registry, mut results) = (registry(), Vec::new());
        for _ in 0..300 {
            results.extend(registry.repair(&repair).await);
        }
        assert!(results.len() > 30 && results.iter().all(|result| *result == Repaired::ExceptUnprovenEnd), "{results:?}");
    });
}

#[test]
fn an_error_before_the_first_write_does_not_stop_the_timeline() {
    let mut world = World::new(30);
    let repair = stop_with_repair(&mut world, IN_OPEN);
    let done = world.begin(0, async move {
        let timeline = registry().get(TENANT, TIMELINE).await.unwrap();
        sleep(2 * SECOND).await;
        timeline.repair(&repair).await.is_err() && timeline.stopped().is_none()
    });
    world.cluster.run_for(SECOND);
    world.cluster.set_faults(world.machines[0], Faults { failed_reads: 1000, ..Faults::default() });
    assert!(world.end(&done));
}

#[test]
fn a_segment_that_was_closed_since_a_partial_fetch_is_not_marked_as_lost() {
    let mut world = World::new(31);
    let repair = stop_with_repair(&mut world, IN_CLOSED);
    world.on(0, async move {
        let registry = registry();
        assert_eq!(registry.repair(&repair).await.unwrap(), Repaired::ClosedMeanwhile);
        let timeline = registry.get(TENANT, TIMELINE).await.unwrap();
        fs::remove_file(path(1)).await.unwrap();
        assert_eq!(registry.repair(&repair).await.unwrap(), Repaired::ClosedMeanwhile);
        assert!(timeline.stopped().is_none() && !fs::exists(dir().join("lost-wal")).await.unwrap());
    });
}
