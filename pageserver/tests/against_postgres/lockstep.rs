//! Compares ingest and redo with Postgres: the pageserver must make the same pages from real WAL as recovery does.
//!
//! A scratch cluster runs a workload with full_page_writes off. Its initial state is imported and its WAL is ingested, with a
//! flush, a restart and some reads in between. Postgres recovers a cold copy of the initial state from the same WAL. Then every
//! block of every relation and SLRU is compared, bit for bit.

use crate::datadir::DataDir;
use crate::scratch::{Checksums, Scratch, Setup, major, worker};
use crate::wal::Wal;
use crate::wrong::Wrong;
use crate::{oracle, workload};
use ironpage_layout::key::SlruKind;
use ironpage_layout::{BlockNumber, Fork, Key, Lsn, RelTag, TenantId, TimelineId, Value};
use ironpage_pageserver::reconstruct::ForkState;
use ironpage_pageserver::store::{StoreConfig, TimelineRecord};
use ironpage_pageserver::timeline::{Known, Timeline, Timelines, TimelinesConfig};
use ironpage_pageserver::worker::Worker;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;

/// WAL is fed in pieces of this size, which is not a multiple of any unit of WAL.
const CHUNK: usize = 100_003;

#[test]
fn pages_are_those_of_recovery() {
    let setup = Setup { checksums: Checksums::Off, settings: "" };
    let wrong = compare_with_recovery(&Scratch::with("lockstep", &setup, workload::everything)).wrong;
    assert!(wrong.unseen().is_empty(), "wrong values that nothing shows: {:?} of {wrong:?}", wrong.unseen());
}

#[test]
fn pages_are_those_of_recovery_with_checksums_and_compressed_images() {
    let setup =
        Setup { checksums: Checksums::On, settings: "full_page_writes = on\nwal_compression = pglz\nwal_level = logical\n" };
    compare_with_recovery(&Scratch::with("lockstep-images", &setup, workload::everything));
}

/// With wal_log_hints, redo sets the LSN of pages that become all-visible, as on servers with checksums. Everything else is as on
/// servers without checksums.
#[test]
fn pages_are_those_of_recovery_with_hints_in_the_wal() {
    let setup = Setup { checksums: Checksums::Off, settings: "wal_log_hints = on\nwal_compression = lz4\n" };
    compare_with_recovery(&Scratch::with("lockstep-hints", &setup, |scratch| {
        workload::branching(scratch);
        workload::checkpoint_and_change(scratch);
    }));
}

fn compare_with_recovery(scratch: &Scratch) -> Compared {
    let wal = Wal::of(scratch);
    let oracle = oracle::recover(scratch, wal.last_record);
    let dir = scratch.dir.join("pageserver");
    let outcome = ironpage_io::run(ironpage_io::Config::default(), || async {
        let worker = worker(&scratch.dir);
        ingest(&dir, &worker, scratch, &wal).await;
        // Everything that was only in memory is gone, and is ingested again.
        let timelines = Timelines::open(config(&dir), worker.clone(), Known::All).await.unwrap();
        let timeline = timelines.all().pop().expect("the timeline was flushed");
        let from = timeline.store().last_record_lsn();
        assert!(from > wal.start && from < wal.end, "the restart is in the middle of the WAL, at {from}");
        feed(&timeline, &wal, wal.end).await;
        assert_eq!(timeline.store().last_record_lsn(), wal.end);
        let compared = compare(&timeline, &oracle).await;
        let counters = worker.counters();
        worker.stop();
        (compared, counters, timeline.redo_share(), timeline.native_deltas())
    });
    let (compared, counters, share, native_deltas) = outcome.unwrap();
    eprintln!(
        "compared {compared:?}; {native_deltas} native deltas, worker {counters:?}; {share:?}; {} to {}",
        wal.start, wal.end
    );
    assert_eq!(compared.differences, Vec::<String>::new());
    assert!(compared.blocks > 5_000 && compared.maps > 10 && compared.slru_pages >= 3, "{compared:?}");
    assert!(native_deltas > 10_000 && counters.failures == 0 && counters.starts <= 1, "{native_deltas}, {counters:?}");
    compared
}

/// The copy of a database is a single record, however large it is. Memory must hold only a limited part of it, and after a
/// restart in the middle the copy begins again.
#[test]
fn a_copied_database_takes_no_more_memory_than_anything_else() {
    const LIMIT: usize = 2 << 20;
    let megabytes = if std::env::var_os("IRONPAGE_SOAK").is_some() { 120 } else { 12 };
    let scratch = Scratch::new("copies", |scratch| workload::copies(scratch, megabytes));
    let wal = Wal::of(&scratch);
    let oracle = oracle::recover(&scratch, wal.last_record);
    let dir = scratch.dir.join("pageserver");
    let store = StoreConfig { memory_bytes_max: LIMIT, ..StoreConfig::default() };
    let config = || TimelinesConfig { dir: dir.clone(), store: store.clone() };
    let outcome = ironpage_io::run(ironpage_io::Config::default(), || async {
        let worker = worker(&scratch.dir);
        std::fs::create_dir_all(&dir).unwrap();
        let timelines = Timelines::open(config(), worker.clone(), Known::All).await.unwrap();
        let timeline = import(&timelines, &scratch, &wal).await;
        let most = Rc::new(Cell::new(0));
        let watching = watch_memory(&timeline, &most);
        let ingesting = ironpage_io::spawn({
            let (timeline, bytes, start) = (timeline.clone(), wal.bytes.clone(), wal.start);
            async move {
                let mut stream = timeline.wal_stream();
                stream.feed(start, &bytes).unwrap();
                timeline.ingest(&mut stream).await
            }
        });
        // Ingest is stopped in the middle of a copy, as by a crash. By then, a single record has filled more layers than may wait
        // to be flushed.
        let flushes = || timeline.store().counters().into_iter().find(|counter| counter.0 == "store_flushes").unwrap().1;
        let (mut last, mut before) = (timeline.store().last_record_lsn(), flushes());
        while flushes() < before + 4 {
            assert!(!ingesting.is_finished(), "a copy goes to layer files only when it is done");
            if timeline.store().last_record_lsn() > last {
                (last, before) = (timeline.store().last_record_lsn(), flushes());
            }
            ironpage_io::yield_now().await;
        }
        ingesting.abort();
        watching.abort();
        timeline.store().close().await;
        drop((timeline, timelines));

        let timelines = Timelines::open(config(), worker.clone(), Known::All).await.unwrap();
        let timeline = timelines.all().pop().expect("it was imported");
        assert!(timeline.store().last_record_lsn() <= last);
        let watching = watch_memory(&timeline, &most);
        feed(&timeline, &wal, wal.end).await;
        watching.abort();
        // Each of the three layers may exceed its limit by one record, and by one chunk of memory. The copy alone has 19 MiB.
        assert!(most.get() > LIMIT && most.get() < 3 * LIMIT + (4 << 20), "{} bytes in memory", most.get());
        let compared = compare(&timeline, &oracle).await;
        worker.stop();
        compared
    });
    let compared = outcome.unwrap();
    assert_eq!(compared.differences, Vec::<String>::new());
    assert!(compared.blocks > u64::from(megabytes) * 300, "{compared:?}");
}

/// Keeps track of the most memory that a timeline's layers take, as other tasks see it.
fn watch_memory(timeline: &Rc<Timeline>, most: &Rc<Cell<usize>>) -> ironpage_io::JoinHandle<()> {
    let (timeline, most) = (timeline.clone(), most.clone());
    ironpage_io::spawn(async move {
        loop {
            most.set(most.get().max(timeline.store().memory_bytes()));
            ironpage_io::yield_now().await;
        }
    })
}

fn config(dir: &Path) -> TimelinesConfig {
    // The limit is low, so that most of the WAL ends up in layer files.
    let store = StoreConfig { memory_bytes_max: 12 << 20, ..StoreConfig::default() };
    TimelinesConfig { dir: dir.to_path_buf(), store }
}

/// A new timeline with the initial state.
pub async fn imported(dir: &Path, worker: &Worker, scratch: &Scratch, wal: &Wal) -> Rc<Timeline> {
    std::fs::create_dir_all(dir).unwrap();
    let timelines = Timelines::open(config(dir), worker.clone(), Known::All).await.unwrap();
    import(&timelines, scratch, wal).await
}

/// Imports the initial state, and ingests most of the WAL.
async fn ingest(dir: &Path, worker: &Worker, scratch: &Scratch, wal: &Wal) {
    let timeline = imported(dir, worker, scratch, wal).await;
    // Flushes happen when memory is full. This one makes sure that one happens in the middle of the WAL.
    feed(&timeline, wal, wal.start + wal.bytes.len() as u64 / 2).await;
    timeline.store().flush().await.unwrap();
    feed(&timeline, wal, wal.start + wal.bytes.len() as u64 / 10 * 9).await;
}

async fn import(timelines: &Timelines, scratch: &Scratch, wal: &Wal) -> Rc<Timeline> {
    let record = TimelineRecord {
        tenant: TenantId([1; 16]),
        timeline: TimelineId([2; 16]),
        name: "main".into(),
        system_id: wal.system_id,
        postgres_version: major().first_release(),
        start_lsn: wal.start,
        prev_record_lsn: wal.prev,
        readable_lsn: wal.start,
        ancestor: None,
    };
    let mut import = timelines.import(record.clone()).await.unwrap().expect("it is new");
    let mut items = 0;
    for item in scratch.initial.items() {
        items += 1;
        import.item(&item.as_item()).await.unwrap();
    }
    assert!(timelines.all().is_empty(), "nobody sees an import before its end");
    let timeline = import.finish(items, Lsn::INVALID).await.unwrap();
    assert!(timelines.import(record).await.unwrap().is_none(), "a repeat is told apart");
    timeline
}

/// Ingests up to `to`, and reads some pages now and then, because images that reads put back must not change the result.
pub async fn feed(timeline: &Rc<Timeline>, wal: &Wal, to: Lsn) {
    let mut stream = timeline.wal_stream();
    let mut reads = 0u32;
    while stream.position() < to {
        let at = stream.position();
        let from = at.since(wal.start) as usize;
        let chunk = &wal.bytes[from..(from + CHUNK).min(to.since(wal.start) as usize)];
        stream.feed(at, chunk).unwrap();
        timeline.ingest(&mut stream).await.unwrap();
        reads += 1;
        let forks: Vec<_> = timeline.head().unwrap().relation_forks().filter(|fork| fork.2 > 0 && fork.1 == Fork::Main).collect();
        let lsn = timeline.store().last_record_lsn();
        for step in 0..20 {
            let (rel, fork, blocks) = forks[(reads * 37 + step * 101) as usize % forks.len()];
            let block = BlockNumber((reads * 13 + step) % blocks);
            let state = timeline.fork(rel, fork, lsn).await.unwrap();
            timeline.page(&state, block).await.unwrap();
        }
    }
}

#[derive(Default, Debug)]
struct Compared {
    blocks: u64,
    maps: u64,
    slru_pages: u64,
    wrong: Wrong,
    differences: Vec<String>,
}

impl Compared {
    fn check(&mut self, what: impl std::fmt::Display, ours: &[u8], theirs: &[u8]) {
        if let Some(at) = ours.iter().zip(theirs).position(|(one, other)| one != other) {
            let count = ours.iter().zip(theirs).filter(|(one, other)| one != other).count();
            self.differences.push(format!(
                "{what}: {count} bytes differ, the first at {at}: {:02x?} instead of {:02x?}",
                &ours[at..(at + 16).min(ours.len())],
                &theirs[at..(at + 16).min(theirs.len())]
            ));
        } else if ours.len() != theirs.len() {
            self.differences.push(format!("{what}: {} bytes instead of {}", ours.len(), theirs.len()));
        }
    }
}

async fn compare(timeline: &Rc<Timeline>, oracle: &DataDir) -> Compared {
    let mut compared = Compared::default();
    let lsn = timeline.store().last_record_lsn();
    let mut ours: BTreeSet<(RelTag, Fork)> = BTreeSet::new();
    let forks: Vec<_> = timeline.head().unwrap().relation_forks().filter(|fork| fork.1 != Fork::Fsm).collect();
    for (rel, fork, blocks) in forks {
        ours.insert((rel, fork));
        let theirs = oracle.relation(rel, fork);
        if theirs.len() != blocks as usize * 8192 {
            compared.differences.push(format!("{rel} {fork:?}: {blocks} blocks instead of {}", theirs.len() / 8192));
            continue;
        }
        let state = Rc::new(timeline.fork(rel, fork, lsn).await.unwrap());
        let stored = ForkState::read(timeline.store(), rel, fork, lsn).await.unwrap();
        assert_eq!(*state, stored, "the head and the store agree");
        let reads: Vec<_> = (0..blocks)
            .map(|block| {
                let (timeline, state) = (timeline.clone(), state.clone());
                ironpage_io::spawn(async move { timeline.page(&state, BlockNumber(block)).await })
            })
            .collect();
        for (block, (read, page)) in reads.into_iter().zip(theirs.as_chunks::<8192>().0).enumerate() {
            match read.await.unwrap() {
                Ok(ours) => {
                    compared.check(format_args!("block {block} of {rel} {fork:?}"), &ours[..], page);
                    if fork == Fork::Vm {
                        let (key, cut) = (Key::page(rel, fork, BlockNumber(block as u32)), state.cuts.cut_of(block as u32));
                        compared.wrong.page(timeline.store(), key, lsn, cut).await;
                    }
                }
                Err(error) => compared.differences.push(format!("block {block} of {rel} {fork:?}: {error}")),
            }
            compared.blocks += u64::from(fork == Fork::Main);
            compared.maps += u64::from(fork == Fork::Vm);
        }
    }
    for missing in oracle.relations().into_iter().filter(|one| one.1 != Fork::Fsm && !ours.contains(one)) {
        compared.differences.push(format!("{} {:?} is missing", missing.0, missing.1));
    }
    for slru in SlruKind::ALL {
        let theirs = oracle.slru(slru);
        let ours: Vec<u32> = timeline.head().unwrap().slru_pages(slru).iter().copied().collect();
        for (number, page) in &theirs {
            if !ours.contains(number) && page.iter().any(|byte| *byte != 0) {
                compared.differences.push(format!("page {number} of {slru:?} is missing"));
            }
        }
        for number in ours {
            // This must come before the read, which would replace a long chain by an image.
            compared.wrong.page(timeline.store(), Key::slru(slru, number), lsn, Lsn::INVALID).await;
            let page = timeline.slru_page(Key::slru(slru, number), lsn).await.unwrap();
            match (page, theirs.get(&number)) {
                (Some(page), Some(theirs)) => compared.check(format_args!("page {number} of {slru:?}"), &page[..], theirs),
                (page, theirs) => compared.differences.push(format!(
                    "page {number} of {slru:?}: here {}, there {}",
                    page.is_some(),
                    theirs.is_some()
                )),
            }
            compared.slru_pages += 1;
        }
    }
    for (tablespace, database, map) in oracle.rel_maps() {
        let versions = timeline.store().values(Key::rel_map(tablespace, database), lsn, Lsn::INVALID).await.unwrap();
        match versions.first().map(|version| Value::decode(&version.bytes)) {
            Some(Ok(Value::Blob(ours))) => {
                compared.check(format_args!("map of {tablespace}/{database}"), &ours, &map);
                compared.wrong.blob("relation map", &ours, &map);
            }
            other => compared.differences.push(format!("map of {tablespace}/{database}: {other:?}")),
        }
    }
    let prepared: Vec<u32> = timeline.head().unwrap().two_phase_xids().iter().copied().collect();
    assert_eq!(prepared, oracle.two_phase().iter().map(|(xid, _)| *xid).collect::<Vec<_>>());
    for (xid, state) in oracle.two_phase() {
        let versions = timeline.store().values(Key::two_phase(xid), lsn, Lsn::INVALID).await.unwrap();
        match versions.first().map(|version| Value::decode(&version.bytes)) {
            Some(Ok(Value::Blob(ours))) => {
                compared.check(format_args!("prepared transaction {xid}"), &ours, &state);
                compared.wrong.blob("prepared transaction", &ours, &state);
            }
            other => compared.differences.push(format!("prepared transaction {xid}: {other:?}")),
        }
    }
    compared
}
