//! Tests that the scheduler's promises hold for all cores of a daemon together.

use std::time::Duration;

use super::daemon::{Daemon, WAKING, Work};
use super::device::{Background, measured, run};
use super::promise::possible;
use crate::sched::{Class, DeviceModel, Ticket};

const PIECE: u32 = 128 << 10;
const SECOND: Duration = Duration::from_secs(1);
const IDLE: Work = Work { reads: 0, wal: 0, background: None, busy: Duration::ZERO };
const COMPACT: Work = Work { background: Some((Class::Compaction, PIECE)), ..IDLE };
const COMMIT: Work = Work { wal: 1, ..IDLE };

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// The built-in model, in which an operation costs exactly its bytes. The device is faster than this.
fn model() -> DeviceModel {
    DeviceModel { write_iops: 1_000_000, ..DeviceModel::default() }
}

/// The bytes that the model allows in `span`, at a share of `permille`.
fn budget(span: Duration, permille: u64) -> u64 {
    model().write_bytes_per_s * span.as_millis() as u64 / 1000 * permille / 1000
}

/// A daemon that has used up its first burst.
fn running(model: &DeviceModel, work: &[Work]) -> Daemon {
    let mut daemon = Daemon::new(1, model, work);
    daemon.run(ms(100));
    daemon
}

#[track_caller]
fn assert_near(found: u64, wanted: u64, percent: u64) {
    assert!(found.abs_diff(wanted) <= wanted * percent / 100, "{found} is not within {percent} % of {wanted}");
}

fn background_bytes(ticket: &Ticket) -> u32 {
    if ticket.class.is_background() { ticket.bytes } else { 0 }
}

/// With WAL on another core, the share is the model's 30 %, because there are no reads to learn from.
#[test]
fn any_number_of_cores_use_one_budget_in_equal_parts() {
    let caps = model().caps;
    for cores in [1, 2, 7, 64] {
        for (other, permille, bytes_max) in
            [(IDLE, 1000, caps.background_in_flight_bytes), (COMMIT, 300, caps.background_in_flight_bytes_beside)]
        {
            let mut daemon = running(&model(), &[vec![other], vec![COMPACT; cores]].concat());
            daemon.run(4 * SECOND);
            let (total, wanted) = (daemon.bytes().iter().sum::<u64>(), budget(4 * SECOND, permille));
            assert!((wanted * 99 / 100..=wanted + u64::from(PIECE)).contains(&total), "{cores} cores: {total} of {wanted}");
            daemon.bytes()[1..].iter().for_each(|bytes| assert_near(*bytes, total / cores as u64, 5));
            assert!(daemon.most_in_flight(background_bytes) <= bytes_max);
        }
    }
}

/// The model promises ten times what the device can do, so the bucket never holds anything back.
#[test]
fn cores_share_the_limit_for_operations_in_flight_and_keep_the_device_busy() {
    let model = DeviceModel { write_bytes_per_s: 6 << 30, ..model() };
    for piece in [PIECE, u32::MAX] {
        let totals = [1, 2, 7].map(|cores| {
            let mut daemon = running(&model, &vec![Work { background: Some((Class::Flush, piece)), ..IDLE }; cores]);
            daemon.run(2 * SECOND);
            let total = daemon.bytes().iter().sum::<u64>();
            daemon.bytes().iter().for_each(|bytes| assert_near(*bytes, total / cores as u64, 5));
            assert_eq!(daemon.most_in_flight(background_bytes), model.caps.background_in_flight_bytes);
            total
        });
        totals.iter().for_each(|total| assert_near(*total, totals[0], 2));
    }
}

/// Only one piece may be in flight, so the device is idle until the next core wakes up.
#[test]
fn the_next_core_in_line_is_woken_at_once() {
    let mut model = DeviceModel { write_bytes_per_s: 1 << 30, ..model() };
    model.caps.background_in_flight_bytes = PIECE.into();
    for cores in [2, 7] {
        let mut daemon = running(&model, &vec![Work { background: Some((Class::Scrub, PIECE)), ..IDLE }; cores]);
        daemon.run(SECOND);
        let idle = daemon.begun.windows(2).map(|pair| pair[1].ticket.begun - pair[0].ends).max();
        assert_eq!(idle, Some(WAKING), "{cores} cores");
    }
}

#[test]
fn classes_keep_their_weights_across_cores_whatever_the_size_of_their_operations() {
    let of = |class, bytes| Work { background: Some((class, bytes)), ..IDLE };
    let work = [COMMIT, of(Class::Flush, PIECE), of(Class::Scrub, PIECE), of(Class::Compaction, 8192), COMPACT, COMPACT, COMPACT];
    let mut daemon = running(&model(), &work);
    daemon.run(4 * SECOND);
    for (bytes, thirteenths) in daemon.bytes().into_iter().zip([0, 8, 1, 1, 1, 1, 1]) {
        assert_near(bytes, budget(4 * SECOND, 300) * thirteenths / 13, 5);
    }
}

#[test]
fn the_budget_moves_within_milliseconds_and_idle_cores_sleep() {
    let mut daemon = running(&model(), &[COMPACT, IDLE, IDLE]);
    let mut expect = |work: [Work; 2], permille: [u64; 2]| {
        work.into_iter().enumerate().for_each(|(core, work)| daemon.set_work(core, work));
        daemon.run(ms(3));
        daemon.run(ms(10));
        for (bytes, permille) in daemon.bytes().into_iter().zip(permille) {
            assert!(bytes.abs_diff(budget(ms(10), permille)) <= 2 * u64::from(PIECE), "{:?}", daemon.bytes());
        }
        daemon.run(ms(100));
    };
    expect([COMPACT, COMPACT], [500, 500]);
    expect([IDLE, COMPACT], [0, 1000]);
    expect([COMPACT, IDLE], [1000, 0]);
    expect([COMPACT, COMMIT], [300, 0]);
    expect([IDLE, IDLE], [0, 0]);
    let turns = |daemon: &Daemon| daemon.cores.iter().map(|core| core.turns).collect::<Vec<_>>();
    let before = turns(&daemon);
    daemon.run(10 * SECOND);
    assert_eq!((turns(&daemon), before[2]), (before, 1));
}

#[test]
fn a_stalled_core_neither_holds_up_the_others_nor_saves_up_its_part() {
    let mut daemon = running(&model(), &[COMMIT, COMPACT, COMPACT]);
    daemon.stall(1, ms(203));
    daemon.run(ms(3));
    daemon.run(ms(200));
    assert_near(daemon.bytes()[2], budget(ms(200), 300), 2);
    daemon.run(ms(100));
    assert_near(daemon.bytes()[1], daemon.bytes()[2], 10);
}

#[test]
fn a_core_whose_turns_are_always_long_does_not_starve() {
    for write_bytes_per_s in [model().write_bytes_per_s, 6 << 30] {
        let model = DeviceModel { write_bytes_per_s, ..model() };
        let slow = Work { busy: ms(20), ..COMPACT };
        let mut daemon = running(&model, &[COMMIT, COMPACT, COMPACT, slow, Work { busy: ms(23), ..slow }]);
        daemon.run(2 * SECOND);
        // They take about 90 turns each.
        assert!(daemon.bytes()[3..].iter().all(|bytes| *bytes >= 40 * u64::from(PIECE)), "{:?}", daemon.bytes());
        assert!(daemon.bytes().iter().sum::<u64>() <= write_bytes_per_s * 2 * 3 / 10 + 3 * u64::from(PIECE));
        assert!(daemon.most_in_flight(background_bytes) <= model.caps.background_in_flight_bytes_beside + u64::from(PIECE));
    }
}

#[test]
fn cores_divide_the_depth_of_page_reads() {
    let reading = |reads| Work { reads, ..IDLE };
    let mut daemon = running(&model(), &[reading(200), IDLE, IDLE, IDLE, IDLE, IDLE, IDLE]);
    let mut expect = |wanted: [usize; 7], depths: [u64; 7]| {
        wanted.into_iter().enumerate().for_each(|(core, reads)| daemon.set_work(core, reading(reads)));
        // The reads that were queued before take this long.
        daemon.run(ms(30));
        daemon.run(ms(200));
        let total = depths.iter().sum();
        assert_eq!(daemon.most_in_flight(|_| 1), total);
        for (core, depth) in depths.into_iter().enumerate() {
            let reads = daemon.begun.iter().filter(|begun| begun.core == core).count() as u64;
            assert_near(reads, daemon.begun.len() as u64 * depth / total, 15);
        }
    };
    expect([200, 0, 0, 0, 0, 0, 0], [64, 0, 0, 0, 0, 0, 0]);
    expect([200; 7], [9; 7]);
    expect([0, 4, 200, 50, 0, 0, 0], [0, 4, 30, 30, 0, 0, 0]);
    expect([0, 0, 0, 200, 0, 0, 0], [0, 0, 0, 64, 0, 0, 0]);
}

/// The cores begin to compact at different times, so each would have its own rhythm.
#[test]
fn all_cores_pause_together() {
    let mut daemon = running(&measured(1), &[Work { reads: 8, ..IDLE }, IDLE, IDLE, IDLE, IDLE, IDLE, IDLE]);
    for core in 1..7 {
        daemon.set_work(core, COMPACT);
        daemon.run(ms(130));
    }
    daemon.run(5 * SECOND);
    let begun: Vec<_> = daemon.background().map(|begun| begun.ticket.begun).collect();
    let gaps: Vec<_> = begun.windows(2).map(|pair| pair[1] - pair[0]).filter(|gap| *gap > ms(10)).collect();
    assert!(gaps.len() == 5 && gaps.iter().all(|gap| (ms(25)..ms(30)).contains(gap)), "{gaps:?}");
}

/// As in `promise`, but no core that reads does background work. The model is right, or its latencies are five times off.
#[test]
fn reads_stay_quick_while_other_cores_compact() {
    let (warm_up, span) = (4 * SECOND, 8 * SECOND);
    for (reads, compacting) in [(&[1][..], 6), (&[8], 1), (&[3, 2, 1, 1, 1], 2), (&[29, 1, 1, 1], 3)] {
        let (depth, mut alone_us, mut beside_us) = (reads.iter().sum::<usize>() as u32, 0, 0);
        for (seed, off) in [(1, (1, 1)), (2, (1, 5)), (3, (5, 1))] {
            let mut model = measured(seed);
            for at in &mut model.read_latency {
                at.us.p99 = (at.us.p99 * off.0 / off.1).max(at.us.p50 * off.0 / off.1);
            }
            let alone = run(seed, &model, depth, Background::None, Duration::ZERO, span).p99_us;
            let compact = Work { background: Some((Class::Compaction, model.caps.background_piece_bytes)), ..IDLE };
            let work = reads.iter().map(|reads| Work { reads: *reads, ..IDLE }).chain(vec![compact; compacting]);
            let mut daemon = Daemon::new(seed, &model, &work.collect::<Vec<_>>());
            daemon.run(warm_up);
            daemon.run(span);
            let beside = daemon.read_p99_us();
            let reached = daemon.bytes().iter().sum::<u64>() / span.as_secs() * 100 / possible(seed, &model, depth, 2 * alone);
            eprintln!("reads {reads:?}, off by {off:?}: p99 {alone} us alone, {beside} us beside {reached} % of the possible");
            assert!(reached >= 80);
            (alone_us, beside_us) = (alone_us + alone, beside_us + beside);
        }
        assert!(beside_us <= 2 * alone_us, "reads {reads:?}: {beside_us} and {alone_us}");
    }
}
