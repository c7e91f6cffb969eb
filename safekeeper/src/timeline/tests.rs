//! Timelines on simulated disks.

use super::Timeline;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::limits::{REST_TICKS, TICK};
use crate::proposer_service::Replies;
use crate::registry::Registry;
use crate::registry::tests::creation;
use ironpage_daemon::cli::Address;
use ironpage_daemon::frames;
use ironpage_io::driver::simulator::{Cluster, Disk, Faults, Work};
use ironpage_io::fs::{self, Durability};
use ironpage_io::{IoError, spawn, time};
use ironpage_layout::Major;
use ironpage_layout::postgres::wal::build::{WalWriter, main_data_payload};
use ironpage_layout::wire::Kind;
use ironpage_layout::wire::admin::TimelineCreate;
use ironpage_layout::wire::hello::{Hello, Role};
use ironpage_layout::wire::walstream::{WalKeepalive, WalStart};
use ironpage_layout::{Lsn, NodeId, Term, TimelineId};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// What the test and the safekeeper on the simulated machine tell each other.
#[derive(Default)]
struct Seen {
    /// Set by the test: how WAL is flushed, and how long nobody writes between two leaders.
    durability: Cell<Durability>,
    pause: Cell<Duration>,
    /// The highest term for which a vote was acknowledged, and the end of the last acknowledged record.
    term: Cell<u64>,
    acknowledged: Cell<Lsn>,
    /// The start of each record, by its end.
    records: RefCell<BTreeMap<Lsn, Lsn>>,
    /// Number of leaders that were elected and could write all of their WAL.
    leaders: Cell<u32>,
    turned_away: Cell<u32>,
    /// Whether the control file says that the timeline rests, or is about to.
    rests: Cell<bool>,
    troubles: RefCell<Vec<String>>,
    stopped: RefCell<String>,
}

/// A timeline that starts shortly before the end of a segment, so that its WAL soon needs room.
fn near_the_end_of_a_segment() -> TimelineCreate {
    TimelineCreate { start_lsn: Lsn(0x01FF_C000), prev_record_lsn: Lsn(0x01FF_B000), ..creation() }
}

/// A safekeeper to which leaders write, each for a while.
async fn run(seen: Rc<Seen>) {
    let (dir, create) = (Path::new("/safekeeper"), near_the_end_of_a_segment());
    fs::create_durable_dir(dir).await.unwrap();
    let registry = Rc::new(Registry::new(dir, Rc::new(Context::new(NodeId(1), Default::default(), seen.durability.get()))));
    registry.create(&create, &[]).await.unwrap();
    let timeline = registry.get(create.tenant, create.timeline).await.unwrap();
    let position = timeline.position();
    assert!(position.flush_lsn >= seen.acknowledged.get(), "{} was acknowledged: {position:?}", seen.acknowledged.get());
    assert!(timeline.term() >= Term(seen.term.get()), "a vote in term {} is forgotten", seen.term.get());
    let (upkeep, watched, watching) = (registry.clone(), timeline.clone(), seen.clone());
    spawn(async move { upkeep.upkeep().await });
    spawn(async move {
        loop {
            let troubles = watched.context.troubles.all();
            *watching.troubles.borrow_mut() = troubles.into_iter().map(|trouble| trouble.what).collect();
            watching.rests.set(watched.control.says_rest());
            *watching.stopped.borrow_mut() = watched.stopped().map(|error| error.to_string()).unwrap_or_default();
            time::sleep(Duration::from_millis(20)).await;
        }
    });
    loop {
        match lead(&timeline, &seen).await {
            Ok(()) => seen.leaders.set(seen.leaders.get() + 1),
            Err(Error::NoRoom { .. }) => seen.turned_away.set(seen.turned_away.get() + 1),
            Err(error) => *seen.stopped.borrow_mut() = error.to_string(),
        }
        time::sleep(Duration::from_millis(30) + seen.pause.get()).await;
    }
}

/// Wins a term and writes for half a second.
async fn lead(timeline: &Rc<Timeline>, seen: &Seen) -> Result<()> {
    let conn = timeline.context.next_conn();
    timeline.ready().await?;
    let (known, vote) = timeline.connect(conn, Rc::new(Replies::default()))?;
    let (term, start) = (Term(known.0 + 1), vote.record_end);
    timeline.vote_request(conn, term);
    timeline.ready().await?;
    seen.term.set(term.0);
    let mut history = vote.history;
    history.0.push((term, start));
    timeline.elected(conn, term, &history);
    timeline.ready().await?;
    let prev = seen.records.borrow().get(&start).copied().unwrap_or(timeline.properties.prev_record_lsn);
    let mut writer = WalWriter::new(Major::OLDEST, start, prev, timeline.properties.system_id);
    let until = time::now() + Duration::from_millis(500);
    while time::now() < until {
        let begin = writer.position();
        let (record, end) = writer.append(0, 0x20, 0, &main_data_payload(&[7; 3000]));
        seen.records.borrow_mut().insert(end, record);
        let from = begin.since(writer.start()) as usize;
        let commit = timeline.position().flush_lsn;
        timeline.append(conn, term, begin, commit, &writer.bytes()[from..])?;
        time::sleep(Duration::from_millis(2)).await;
        timeline.ready().await?;
        seen.acknowledged.set(timeline.record_end());
    }
    let end = writer.position();
    while timeline.record_end() < end {
        timeline.check_answers()?;
        time::sleep(Duration::from_millis(1)).await;
    }
    timeline.append(conn, term, end, end, &[])?;
    timeline.disconnect(conn);
    Ok(())
}

/// The disk has no room for a while, whatever is being written at that time. The timeline must continue without a restart.
#[test]
fn a_timeline_goes_on_by_itself_once_there_is_room_again() {
    let (mut turned_away, mut told) = (0, 0);
    for seed in 0..40u64 {
        let mut cluster = Cluster::new(seed);
        let disk = Disk::new();
        let machine = cluster.add_machine(disk.clone());
        let seen = Rc::new(Seen::default());
        let program = seen.clone();
        cluster.start(machine, || run(program)).unwrap();
        assert!(cluster.run_until(Duration::from_secs(10), || seen.leaders.get() > 0), "seed {seed}");
        cluster.run_for(Duration::from_millis(seed * 13));
        let is_quota = seed % 2 == 0;
        cluster.set_faults(machine, Faults { disk_full: !is_quota, quota_exhausted: is_quota, ..Faults::default() });
        cluster.run_for(Duration::from_secs(3));
        let words = if is_quota { "disk quota exhausted" } else { "disk full" };
        told += u32::from(seen.troubles.borrow().iter().any(|trouble| trouble == words));
        let (leaders, acknowledged) = (seen.leaders.get(), seen.acknowledged.get());
        cluster.set_faults(machine, Faults::default());
        let goes_on = || seen.leaders.get() > leaders + 2 && seen.acknowledged.get() > acknowledged;
        assert!(cluster.run_until(Duration::from_secs(10), goes_on), "seed {seed}: {}", seen.stopped.borrow());
        assert!(seen.troubles.borrow().is_empty(), "seed {seed}: {:?}", seen.troubles.borrow());
        turned_away += seen.turned_away.get();
        // All acknowledged WAL, from before, during and after the lack of room, survives a power loss.
        cluster.cut_power(machine, seed);
        cluster.power_on(machine);
        let (leaders, program) = (seen.leaders.get(), seen.clone());
        cluster.start(machine, || run(program)).unwrap();
        assert!(cluster.run_until(Duration::from_secs(10), || seen.leaders.get() > leaders), "seed {seed}");
    }
    assert!(turned_away > 10 && told > 30, "{turned_away} proposers turned away, {told} times told why");
}

/// A failed flush is not a lack of room, so the timeline stays stopped even if there is room later.
#[test]
fn a_timeline_whose_disk_fails_stays_stopped_and_says_so() {
    let mut cluster = Cluster::new(1);
    let machine = cluster.add_machine(Disk::new());
    let seen = Rc::new(Seen::default());
    let program = seen.clone();
    cluster.start(machine, || run(program)).unwrap();
    assert!(cluster.run_until(Duration::from_secs(10), || seen.leaders.get() > 0));
    cluster.set_faults(machine, Faults { failed_syncs: 1000, ..Faults::default() });
    cluster.run_for(Duration::from_secs(1));
    cluster.set_faults(machine, Faults::default());
    let acknowledged = seen.acknowledged.get();
    cluster.run_for(Duration::from_secs(10));
    assert_eq!(seen.acknowledged.get(), acknowledged);
    assert!(seen.stopped.borrow().contains("restart this safekeeper"), "{}", seen.stopped.borrow());
    assert!(seen.troubles.borrow()[0].starts_with("disk fails ("), "{:?}", seen.troubles.borrow());
}

const READER: usize = 1;

/// The disk work of a start with this many timelines that were written a while ago. A pageserver asks for news of each of them.
fn work_of_a_start(timelines: u8) -> Work {
    let mut cluster = Cluster::new(7);
    let machines = [cluster.add_machine(Disk::new()), cluster.add_machine(Disk::new())];
    let machine = machines[0];
    let creates: Vec<_> =
        (1..=timelines).map(|id| TimelineCreate { timeline: TimelineId([id; 16]), ..near_the_end_of_a_segment() }).collect();
    let (seen, all) = (Rc::new(Seen::default()), creates.clone());
    let written = seen.clone();
    let write = async move {
        let dir = Path::new("/safekeeper");
        fs::create_durable_dir(dir).await.unwrap();
        let registry = Rc::new(Registry::new(dir, Rc::new(Context::new(NodeId(1), Default::default(), Durability::Linked))));
        let upkeep = registry.clone();
        spawn(async move { upkeep.upkeep().await });
        for create in &all {
            registry.create(create, &[]).await.unwrap();
            let timeline = registry.get(create.tenant, create.timeline).await.unwrap();
            lead(&timeline, &Seen::default()).await.unwrap();
            let end = timeline.position();
            assert_eq!(end.commit_lsn, end.flush_lsn);
        }
        time::sleep(TICK * (REST_TICKS + 3)).await;
        written.leaders.set(1);
        std::future::pending().await
    };
    cluster.start(machine, || write).unwrap();
    assert!(cluster.run_until(Duration::from_secs(300), || seen.leaders.get() == 1));
    cluster.kill(machine);

    let before = cluster.work(machine);
    let address: Address = format!("{}:5440", cluster.address(machine)).parse().unwrap();
    let (listen, dir) = (address.clone(), "/safekeeper".into());
    let config = crate::Config {
        http_listen: None,
        node: NodeId(1),
        listen,
        dir,
        peers: Vec::new(),
        addresses: Default::default(),
        device_model: None,
        scrub: Default::default(),
        cores: 3,
    };
    let never = std::future::pending::<std::result::Result<(), IoError>>();
    cluster.start(machine, || async { crate::serve(config, never).await.unwrap() }).unwrap();
    cluster.run_for(Duration::from_secs(1));
    let asked = seen.clone();
    let ask = async move {
        for create in &creates {
            let hello = Hello {
                role: Role::WalReader,
                tenant: create.tenant,
                timeline: create.timeline,
                system_id: create.system_id,
                postgres_version: 0,
                token: Vec::new(),
            };
            let (mut reader, writer, _) = frames::connect(&address, &hello).await.unwrap();
            let start = WalStart { from: u64::MAX.into(), until: u64::MAX.into(), uncommitted: 0.into(), reserved: 0.into() };
            writer.send(Kind::WalStart, 1, Term(0), |out| start.encode(out)).await.unwrap();
            let news = WalKeepalive::decode(reader.expect(&[Kind::WalKeepalive], "news").await.unwrap().payload).unwrap();
            assert!(news.commit_lsn.get() > create.start_lsn.0 + 100_000);
        }
        asked.leaders.set(2);
    };
    cluster.start(machines[READER], || ask).unwrap();
    assert!(cluster.run_until(Duration::from_secs(60), || seen.leaders.get() == 2));
    cluster.work(machine).since(before)
}

#[test]
fn a_start_flushes_nothing_and_reads_no_wal_for_timelines_that_nobody_writes() {
    let (few, many) = (work_of_a_start(2), work_of_a_start(42));
    assert_eq!(few.flushes, many.flushes);
    // These are the control file, which is read twice, and the block in which WAL ends.
    let bytes = (many.read_bytes - few.read_bytes) / 40;
    assert!(bytes <= 8192, "{bytes} bytes were read for each timeline");
}

/// Leaders come now and then. The process ends while something is being written: WAL, votes, or that the timeline rests or does
/// not rest any more. In half of the cases, the machine loses power.
#[test]
fn what_was_acknowledged_outlives_rest_and_losses_of_power() {
    let mut at_rest = 0;
    for seed in 0..60u64 {
        let mut cluster = Cluster::new(seed);
        let disk = Disk::new();
        let machine = cluster.add_machine(disk.clone());
        let seen = Rc::new(Seen::default());
        seen.durability.set(if seed % 2 == 0 { Durability::Dsync } else { Durability::Linked });
        for process in 0..6 {
            seen.pause.set(TICK * ((seed as u32 * 7 + process * 5) % 16));
            let program = seen.clone();
            cluster.start(machine, || run(program)).unwrap();
            cluster.run_for(Duration::from_millis((seed * 7919 + u64::from(process) * 104_729) % 90_000));
            let soon = cluster.now() + TICK * 8;
            while !disk.has_unsynced() && cluster.step(soon) {}
            at_rest += u32::from(seen.rests.get());
            match (seed + u64::from(process)) % 2 {
                0 => cluster.kill(machine),
                _ => cluster.cut_power(machine, seed),
            }
            cluster.power_on(machine);
        }
    }
    assert!((30..300).contains(&at_rest), "{at_rest} of 360 processes ended at rest");
}
