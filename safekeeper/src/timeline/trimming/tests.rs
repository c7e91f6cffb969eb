//! Trims and jumps on simulated disks that fill up, fail and lose power.

use super::*;
use crate::context::Context;
use crate::limits::READER_STALL;
use crate::recovery::PeerWal;
use crate::registry::Registry;
use crate::registry::tests::creation;
use crate::server;
use crate::wal::segment;
use ironpage_consensus::Recovery;
use ironpage_daemon::frames::FrameError;
use ironpage_io::driver::simulator::{Disk, Faults, Simulator};
use ironpage_io::fs::{self, Durability};
use ironpage_io::net::Listener;
use ironpage_io::time::{now, sleep, timeout};
use ironpage_layout::Major;
use ironpage_layout::NodeId;
use ironpage_layout::postgres::wal::build::{WalWriter, main_data_payload};
use ironpage_layout::wire::admin::TimelineCreate;
use ironpage_layout::wire::{ErrorCode, Kind};
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

const START: Lsn = Lsn(0x1FF_C000);
const PREV: Lsn = Lsn(0x1FF_B000);
/// Start of the third segment, in which the WAL ends.
const LAST: Lsn = Lsn(0x300_0000);
/// End of the first record. The second one reaches into the last segment.
const FIRST_END: Lsn = Lsn(START.0 + 24 + 104);

static WAL: LazyLock<WalWriter> = LazyLock::new(|| {
    let mut writer = WalWriter::new(Major::OLDEST, START, PREV, creation().system_id);
    for data in [vec![1; 78], vec![2; 16 << 20], vec![3; 100]] {
        writer.append(0, 0x20, 0, &main_data_payload(&data));
    }
    writer
});

fn wal(from: Lsn, to: Lsn) -> &'static [u8] {
    &WAL.bytes()[from.since(START) as usize..to.since(START) as usize]
}

/// One process of a safekeeper, which is killed when `work` returns.
fn process<T>(disk: &Disk, seed: u64, faults: Faults, work: impl AsyncFnOnce(Rc<Registry>) -> T) -> T {
    let run = ironpage_io::run_on(Box::new(Simulator::new(seed, disk.clone(), faults)), || async {
        let context = Rc::new(Context::new(NodeId(1), Default::default(), Durability::Linked));
        work(Rc::new(Registry::new(Path::new("/safekeeper"), context))).await
    });
    run.unwrap()
}

async fn load(registry: &Registry) -> Rc<Timeline> {
    registry.get(creation().tenant, creation().timeline).await.unwrap()
}

async fn trim(registry: &Registry) -> Result<Lsn> {
    registry.trim(creation().tenant, creation().timeline, LAST).await
}

/// A disk whose timeline rests, with committed WAL up to `end`.
fn written(end: Lsn) -> Disk {
    let disk = Disk::new();
    process(&disk, 0, Faults::default(), async |registry| {
        fs::create_durable_dir("/safekeeper").await.unwrap();
        registry.create(&TimelineCreate { start_lsn: START, prev_record_lsn: PREV, ..creation() }, &[]).await.unwrap();
        let (timeline, conn) = (load(&registry).await, registry.context.next_conn());
        timeline.elected(conn, Term(1), &TermHistory(vec![(Term(1), START)]));
        timeline.ready().await.unwrap();
        timeline.append(conn, Term(1), START, end, wal(START, end)).unwrap();
        while timeline.at_work() {
            timeline.moved().await;
        }
        registry.settle().await;
    });
    disk
}

/// Checks the end of each segment that the timeline says it has. Returns where its WAL begins and ends.
async fn check(timeline: &Timeline) -> (Lsn, Lsn) {
    let (begin, end) = (timeline.wal_begin(), timeline.position().commit_lsn);
    for to in [Lsn(0x200_0000), LAST, WAL.position()].map(|to| to.min(end)).into_iter().filter(|to| *to > begin) {
        let from = Lsn(to.0 - 100_000).max(START).max(Lsn(to.0 - 1).segment_start());
        assert!(*timeline.wal_reader().read(from, to.since(from) as usize).await.unwrap() == *wal(from, to), "before {to}");
    }
    (begin, end)
}

async fn check_only_the_last_segment_stays(registry: &Registry) {
    assert_eq!(trim(registry).await.unwrap(), LAST);
    let timeline = load(registry).await;
    assert_eq!(check(&timeline).await, (LAST, WAL.position()));
    assert_eq!(segment::list(&timeline.dir).await.unwrap(), [LAST.segment()]);
}

#[test]
fn a_trim_that_is_cut_short_leaves_whole_segments_and_can_be_repeated() {
    for seed in 0..12 {
        let (disk, mut reached) = (written(WAL.position()), Lsn(0));
        let faults = Faults { disk_full: seed % 2 == 0, failed_names: 50, ..Faults::default() };
        for round in 0.. {
            let seed = seed * 1000 + round;
            let said =
                process(&disk, seed, faults, async |registry| timeout(Duration::from_micros(round * 40), trim(&registry)).await);
            disk.crash(seed);
            let (begin, end) = process(&disk, seed, Faults::default(), async |registry| check(&*load(&registry).await).await);
            assert!(begin >= reached && end == WAL.position(), "seed {seed}");
            reached = begin;
            if matches!(said, Ok(Ok(_))) {
                assert!(begin == LAST && round > 1, "seed {seed}");
                break;
            }
        }
        assert!(disk.used_bytes() < 17 << 20, "seed {seed}: also on a disk that stays full");
        process(&disk, seed, Faults::default(), async |registry| check_only_the_last_segment_stays(&registry).await);
    }
}

#[test]
fn a_jump_that_is_cut_short_leaves_the_old_log_or_the_new_one() {
    let jump = Jump { term: Term(1), begin: LAST, end: WAL.position() };
    let jump_within = async |registry: &Registry, limit| {
        let (timeline, began) = (load(registry).await, now());
        let _ = timeout(limit, timeline.jump(jump, wal(LAST, jump.end))).await;
        (timeline.position().flush_lsn, began.elapsed())
    };
    let ample = Duration::from_secs(60);
    let (_, whole) = process(&written(FIRST_END), 0, Faults::default(), async |registry| jump_within(&registry, ample).await);
    let mut jumped = 0;
    for step in 0..40u32 {
        let (disk, seed) = (written(FIRST_END), u64::from(step));
        let (said, _) = process(&disk, seed, Faults::default(), async |registry| jump_within(&registry, whole * step / 40).await);
        if step % 4 != 0 {
            disk.crash(seed);
        }
        process(&disk, seed, Faults::default(), async |registry| {
            let found = check(&*load(&registry).await).await;
            assert!(
                found == (LAST, jump.end) || (found, said) == ((START.segment_start(), FIRST_END), FIRST_END),
                "{step}: {found:?}"
            );
            jumped += u32::from(found.0 == LAST);
            jump_within(&registry, ample).await;
            check_only_the_last_segment_stays(&registry).await;
        });
    }
    assert!((2..38).contains(&jumped), "{jumped}");
}

#[test]
fn a_reader_keeps_its_wal_until_it_stalls() {
    process(&written(WAL.position()), 1, Faults::default(), async |registry| {
        let listener = Listener::bind_tcp("127.0.0.1:0").unwrap();
        let address = listener.name().parse().unwrap();
        ironpage_io::cores::set_local(registry.clone());
        let identity = crate::identity::Identity::begin(&registry.dir, registry.context.clone()).await.unwrap();
        let _server = ironpage_io::spawn(server::run(listener, registry.clone(), identity));
        let wanted = Recovery { term: Term(1), from: START, until: WAL.position() };
        let mut reader = PeerWal::open(&*load(&registry).await, &address, wanted).await.unwrap();
        for _ in 0..4 {
            for _ in 0..8 {
                reader.next(&[Kind::WalData]).await.unwrap();
            }
            sleep(READER_STALL / 2).await;
            assert_eq!(trim(&registry).await.unwrap(), Lsn(0x200_0000));
        }
        sleep(READER_STALL).await;
        check_only_the_last_segment_stays(&registry).await;
        let error = loop {
            if let Err(error) = reader.next(&[Kind::WalData]).await {
                break error;
            }
        };
        assert!(
            matches!(&error, Error::Frame(FrameError::Remote { error, .. }) if error.code == ErrorCode::OutOfRange),
            "{error}"
        );
    });
}
