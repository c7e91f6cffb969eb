//! The scrub of the first of three safekeepers, on simulated disks.

mod caution;
mod world;

use crate::control;
use crate::wal::reader::Reader;
use ironpage_io::driver::simulator::Faults;
use ironpage_io::fs;
use ironpage_layout::Lsn;
use ironpage_layout::lsn::WAL_SEGMENT_SIZE;
use ironpage_layout::postgres::rmgr::xlog;
use ironpage_layout::wire::scrub::ScrubRequest;
use ironpage_storage_api::scrub::Report;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use world::{BORDER, SECOND, START, World, add, dir, path};

const IN_CLOSED: Lsn = Lsn(START.0 + 500);
const IN_OPEN: Lsn = Lsn(BORDER.0 + 60_000);

#[track_caller]
fn assert_repaired(report: &Report, files: u64) {
    assert!(report.findings.is_empty() && report.last.as_ref().unwrap().repaired == files, "{report:#?}");
}

#[track_caller]
fn assert_damaged(report: &Report, words: &str) {
    assert!(report.findings.iter().any(|finding| finding.is_damage && finding.message.contains(words)), "{report:#?}");
}

fn near_the_end(world: &World) -> Lsn {
    Lsn(world.wal.position().0 - 20)
}

#[test]
fn repairs_each_kind_of_damage_and_loads_no_timeline() {
    let kinds: [fn(&mut World); 11] = [
        |world| world.overwrite(0, IN_CLOSED, b"x"),
        |world| world.overwrite(0, START.page_start() + 8192, b"x"),
        |world| world.overwrite(0, Lsn(BORDER.0 - 100), b"x"),
        |world| world.overwrite(0, BORDER + 100, b"x"),
        |world| world.overwrite(0, BORDER + 16, b"xx"),
        |world| world.overwrite(0, BORDER, &[0; 8192]),
        |world| world.overwrite(0, IN_OPEN, b"x"),
        |world| world.overwrite(0, near_the_end(world), b"x"),
        |world| world.cut(path(1), WAL_SEGMENT_SIZE - 4096),
        |world| world.cut(path(1), 0),
        |world| world.remove(1),
    ];
    let mut world = World::new(1);
    for is_loaded in [true, false] {
        for (kind, damage) in kinds.iter().enumerate() {
            damage(&mut world);
            assert_repaired(&world.pass(), 1);
            assert!(world.is_intact(1) && world.is_intact(2) && world.is_loaded() == is_loaded, "kind {kind}");
        }
        world.unload();
    }
}

#[test]
fn a_pass_begins_without_an_order() {
    let mut world = World::new(1);
    world.overwrite(0, IN_CLOSED, b"x");
    world.cluster.run_for(3620 * SECOND);
    assert_repaired(&world.scrub(ScrubRequest::Report), 1);
}

#[test]
fn repairs_both_segments_of_a_record_from_the_peer_that_has_it_intact() {
    let mut world = World::new(2);
    world.unload();
    for (index, at) in [(0, BORDER.0 - 9), (0, BORDER.0 + 99), (1, BORDER.0 - 500), (1, BORDER.0 + 500)] {
        world.overwrite(index, Lsn(at), b"x");
    }
    assert_repaired(&world.pass(), 2);
    assert!(world.is_intact(1) && world.is_intact(2));
}

#[test]
fn without_a_good_copy_reports_the_damage_and_changes_nothing_until_there_is_one() {
    let mut world = World::new(3);
    world.unload();
    for index in 0..3 {
        [IN_CLOSED, IN_OPEN].into_iter().for_each(|at| world.overwrite(index, at + index as u64, b"x"));
    }
    let (before, report) = ([1, 2].map(|number| world.segment(0, number)), world.pass());
    assert_damaged(&report, &format!("{} is damaged at {START}", path(1).display()));
    assert!(report.damaged == 2 && before == [1, 2].map(|number| world.segment(0, number)));
    [IN_CLOSED, IN_OPEN].into_iter().for_each(|at| world.overwrite(2, at + 2, &[0x5a]));
    world.cluster.run_for(30 * SECOND);
    assert!(world.is_intact(1) && world.is_intact(2) && world.status().troubles.is_empty());
}

#[test]
fn the_writer_does_not_bring_back_damage_that_it_has_loaded() {
    let mut world = World::new(4);
    world.unload();
    world.overwrite(0, near_the_end(&world), b"x");
    world.commit(|_| ());
    assert_repaired(&world.pass(), 1);
    world.commit(|wal| add(wal, &[100]));
    assert!(world.is_intact(2));
}

#[test]
fn a_repair_of_the_last_block_loses_no_commit_that_comes_meanwhile() {
    let mut world = World::new(5);
    for round in 0..400 {
        world.overwrite(0, near_the_end(&world), b"x");
        let pass = world.begin(2, world::pass(world.address(0)));
        world.cluster.run_for(Duration::from_micros(round % 100 * 60));
        let from = world.wal.position();
        world.commit(|wal| add(wal, &[100]));
        world.end(&pass);
        let on_disk = world.on(0, async move { Reader::new(&dir()).read(from, 100).await.unwrap().to_vec() });
        assert!(world.wal.bytes()[from.since(START) as usize..].starts_with(&on_disk), "round {round}");
        // Without the closed segment, a pass comes to the open one at once.
        world.trim(0, BORDER);
    }
    assert!(world.pass().findings.is_empty() && world.is_intact(2));
}

#[test]
fn a_block_with_uncommitted_wal_is_left_alone() {
    let mut world = World::new(6);
    world.append_uncommitted();
    world.overwrite(0, near_the_end(&world), b"x");
    let before = world.segment(0, 2);
    assert_damaged(&world.pass(), "may have uncommitted WAL");
    assert!(before == world.segment(0, 2));
    world.commit(|wal| add(wal, &[100]));
    assert!(world.pass().findings.is_empty() && world.is_intact(2));
}

#[test]
fn a_lost_last_segment_is_reported_and_never_copied() {
    for prepare in [|_: &mut World| (), World::unload] {
        let mut world = World::new(7);
        prepare(&mut world);
        world.remove(2);
        assert_damaged(&world.pass(), "do not use a copy of it");
        assert!(world.segment(0, 2).is_none());
    }
}

#[test]
fn a_cut_last_segment_counts_once() {
    for prepare in [|_: &mut World| (), World::unload] {
        let mut world = World::new(15);
        prepare(&mut world);
        world.cut(path(2), 8192);
        let report = world.pass();
        assert_damaged(&report, "do not use a copy of it");
        assert_eq!(report.damaged, 1, "{report:#?}");
    }
}

#[test]
fn a_sector_that_fails_every_read_is_repaired() {
    let mut world = World::new(16);
    for _ in 0..2 {
        for at in [IN_CLOSED, IN_OPEN] {
            assert!(world.disk.break_sector(&path(at.segment()), at.segment_offset() as usize));
            assert!(world.segment(0, at.segment()).is_none());
            assert_repaired(&world.pass(), 1);
            assert!(world.is_intact(at.segment()));
        }
        world.unload();
    }
}

#[test]
fn a_damaged_control_file_is_written_again_only_while_the_timeline_is_loaded() {
    let mut world = World::new(8);
    world.cut(dir().join(control::FILE_NAME), 110);
    assert_repaired(&world.pass(), 1);
    assert_eq!(world.on(0, async { control::read(&dir()).await }).unwrap().state.history, world.history);
    world.unload();
    world.cut(dir().join(control::FILE_NAME), 110);
    assert_damaged(&world.pass(), "ironpage safekeeper replace");
}

#[test]
fn a_read_or_a_load_that_meets_damage_has_it_repaired_at_once() {
    let mut world = World::new(9);
    for damage in [|world: &mut World| world.cut(path(1), 8192), |world: &mut World| world.remove(1)] {
        world.unload();
        damage(&mut world);
        let read = |world: &mut World| world.on(2, world::read(world.address(0), START, world.wal.position(), Duration::ZERO));
        assert!(read(&mut world).is_err());
        world.cluster.run_for(3 * SECOND);
        assert_eq!(world.status().timelines[0].stopped, "");
        assert!(read(&mut world).unwrap() == world.wal.bytes());
    }
}

#[test]
fn a_reader_goes_on_in_the_new_file() {
    let mut world = World::new(10);
    world.unload();
    world.overwrite(0, IN_CLOSED, b"x");
    let reading = world.begin(2, world::read(world.address(0), START.segment_start(), world.wal.position(), 4 * SECOND));
    world.cluster.run_for(SECOND);
    assert_repaired(&world.pass(), 1);
    assert!(world.end(&reading).unwrap().ends_with(world.wal.bytes()));
}

#[test]
fn blocks_that_cannot_be_read_are_written_again() {
    let mut world = World::new(11);
    world.cluster.set_faults(world.machines[0], Faults { failed_reads: 50, ..Faults::default() });
    assert!((0..20).any(|_| world.pass().last.unwrap().repaired > 0));
    world.cluster.set_faults(world.machines[0], Faults::default());
    assert!(world.pass().findings.is_empty() && world.is_intact(1) && world.is_intact(2));
}

#[test]
fn finds_nothing_beside_writes_cuts_switches_trims_a_jump_and_a_deletion() {
    let mut world = World::new(12);
    world.overwrite(0, Lsn(START.0 - 9), b"no WAL");
    let (address, is_done) = (world.address(0), Rc::new(Cell::new(false)));
    let done = is_done.clone();
    let passes = world.begin(2, async move {
        while !done.get() {
            assert_repaired(&world::pass(address.clone()).await, 0);
        }
    });
    world.append_uncommitted();
    world.commit(|wal| _ = wal.append(0, xlog::SWITCH, 0, &[]));
    world.trim(0, BORDER);
    // A record that covers all of segment 4, and a switch that begins in segment 5 and ends in segment 6.
    world.commit(|wal| add(wal, &[100, 33 << 20]));
    world.trim(0, Lsn(4 * WAL_SEGMENT_SIZE));
    world.commit(|wal| {
        while wal.position().0 < 6 * WAL_SEGMENT_SIZE - 8000 {
            add(wal, &[4000]);
        }
        add(wal, &[(6 * WAL_SEGMENT_SIZE - 8 - wal.position().0) as usize - 29]);
        assert_eq!(wal.append(0, xlog::SWITCH, 0, &[]).1, Lsn(7 * WAL_SEGMENT_SIZE));
        add(wal, &[100]);
    });
    for number in 5..8 {
        world.cluster.run_for(SECOND / 5);
        world.trim(0, Lsn(number * WAL_SEGMENT_SIZE));
    }
    world.commit_on(&[1, 2], |wal| add(wal, &[17 << 20, 100]));
    [2, 1, 0].into_iter().for_each(|index| world.trim(index, Lsn(8 * WAL_SEGMENT_SIZE)));
    world.cluster.run_for(SECOND);
    assert!(world.segment(0, 7).is_none() && world.is_intact(8));
    world.delete();
    is_done.set(true);
    world.end(&passes);
}

#[test]
fn a_huge_record_is_not_read_again_for_each_of_its_segments() {
    let mut world = World::new(14);
    world.commit(|wal| add(wal, &[65 << 20, 100]));
    let before = world.cluster.work(world.machines[0]);
    assert_repaired(&world.pass(), 0);
    let read_bytes = world.cluster.work(world.machines[0]).since(before).read_bytes;
    assert!(read_bytes < 4 * (65 << 20), "{read_bytes}");
    world.overwrite(0, Lsn(4 * WAL_SEGMENT_SIZE + 500), b"x");
    assert_repaired(&world.pass(), 1);
    assert!(world.is_intact(4));
}

/// Orders a pass, and returns once the safekeeper has read and written so many bytes.
fn interrupt_pass(world: &mut World, read_bytes: u64, written_bytes: u64) {
    let (before, until) = (world.cluster.work(world.machines[0]), world.cluster.now() + 10 * SECOND);
    world.scrub(ScrubRequest::Begin);
    loop {
        let work = world.cluster.work(world.machines[0]).since(before);
        if work.read_bytes >= read_bytes && work.written_bytes >= written_bytes {
            return;
        }
        assert!(world.cluster.step(until));
    }
}

#[test]
fn brings_back_no_trimmed_segment_and_no_deleted_timeline() {
    for seed in 0..8 {
        let mut world = World::new(seed);
        if seed & 1 == 0 {
            world.unload();
        }
        world.overwrite(0, IN_CLOSED, b"x");
        // While the good copy is compared, or while it is written.
        interrupt_pass(&mut world, 40 << 20, (seed & 2) << 20);
        let gone = if seed & 4 == 0 {
            world.trim(0, BORDER);
            path(1)
        } else {
            world.delete();
            dir()
        };
        assert!(world.pass().findings.is_empty() && !world.on(0, fs::exists(gone)).unwrap(), "seed {seed}");
    }
}

#[test]
fn a_power_loss_during_a_repair_loses_nothing() {
    let mut world = World::new(13);
    world.unload();
    for seed in 0..16 {
        let (at, written_bytes) =
            if seed % 2 == 0 { (IN_CLOSED, (4 + 4 * seed).min(16) << 20) } else { (near_the_end(&world), 4096) };
        world.overwrite(0, at, b"x");
        let damaged = world.segment(0, at.segment());
        interrupt_pass(&mut world, 0, written_bytes);
        world.cluster.run_for(Duration::from_micros(seed.pow(5)));
        world.lose_power(seed);
        let is_undone = world.segment(0, at.segment()) == damaged;
        assert!(is_undone || world.is_intact(at.segment()), "seed {seed}");
        world.start(0);
        world.cluster.run_for(3 * SECOND);
        if is_undone && at != IN_CLOSED {
            // After a crash, only the next flush proves where the WAL ends.
            assert_damaged(&world.scrub(ScrubRequest::Report), "acknowledged WAL after it may be lost");
            world.commit(|wal| add(wal, &[100]));
            world.pass();
        }
        assert!(world.scrub(ScrubRequest::Report).findings.is_empty() && world.is_intact(at.segment()), "seed {seed}");
        world.commit(|wal| add(wal, &[100]));
        world.cluster.run_for(6 * SECOND);
    }
}
