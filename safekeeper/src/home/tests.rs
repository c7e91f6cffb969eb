//! Safekeepers with several cores, on simulated disks.

use super::*;
use crate::control::{self, Use};
use crate::error::Error;
use crate::limits::PREFIXES_MAX;
use crate::places::{AllPlaces, Places};
use crate::registry::tests::creation;
use crate::{Config, serve, start_cores};
use ironpage_daemon::cli::Address;
use ironpage_daemon::frames::{self, FrameError, FrameReader, FrameWriter};
use ironpage_io::driver::simulator::{Disk, Faults, Simulator};
use ironpage_io::fs::Durability;
use ironpage_io::futures::try_join_all;
use ironpage_io::sync::Notify;
use ironpage_io::time::{sleep, timeout};
use ironpage_io::{IoError, spawn};
use ironpage_layout::Major;
use ironpage_layout::postgres::wal::build::{WalWriter, main_data_payload};
use ironpage_layout::wire::admin::{Status, StatusReply, TimelineCreate};
use ironpage_layout::wire::append::{Append, AppendReply, Elected, VoteReply, VoteRequest};
use ironpage_layout::wire::hello::{Hello, Role};
use ironpage_layout::wire::walstream::WalStart;
use ironpage_layout::wire::{ErrorCode, Kind};
use ironpage_layout::{Lsn, NodeId, TenantId, Term, TimelineId};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const DIR: &str = "/safekeeper";
const MOMENT: Duration = Duration::from_millis(100);

type Connection = std::result::Result<(FrameReader, FrameWriter), FrameError>;

/// The timelines of two tenants.
fn id(number: u8) -> Id {
    (TenantId([1 + number % 2; 16]), TimelineId([number; 16]))
}

fn creation_of((tenant, timeline): Id) -> TimelineCreate {
    TimelineCreate { tenant, timeline, ..creation() }
}

fn address() -> Address {
    "127.0.0.1:5440".parse().unwrap()
}

fn config(cores: usize) -> Config {
    Config {
        http_listen: None,
        node: NodeId(1),
        listen: address(),
        dir: DIR.into(),
        peers: Vec::new(),
        addresses: Default::default(),
        device_model: None,
        scrub: Default::default(),
        cores,
    }
}

/// Runs one process. It is killed when `main` returns.
fn process<T>(seed: u64, disk: &Disk, faults: Faults, main: impl AsyncFnOnce() -> T) -> T {
    ironpage_io::run_on(Box::new(Simulator::new(seed, disk.clone(), faults)), || main()).unwrap()
}

async fn start(cores: usize) {
    spawn(async move { serve(config(cores), std::future::pending::<std::result::Result<(), IoError>>()).await.unwrap() });
    sleep(10 * MOMENT).await;
}

async fn connect(role: Role, (tenant, timeline): Id) -> Connection {
    let hello = Hello { role, tenant, timeline, system_id: 0, postgres_version: 0, token: Vec::new() };
    let (reader, writer, _) = frames::connect(&address(), &hello).await?;
    Ok((reader, writer))
}

async fn create(id: Id) {
    let (mut reader, writer) = connect(Role::Admin, id).await.unwrap();
    writer.send(Kind::TimelineCreate, 1, Term(0), |out| creation_of(id).encode(out)).await.unwrap();
    reader.expect(&[Kind::TimelineCreated], "TimelineCreated").await.unwrap();
}

async fn status() -> StatusReply {
    let (mut reader, writer) = connect(Role::Admin, id(0)).await.unwrap();
    writer.send(Kind::Status, 1, Term(0), |out| Status::ALL.encode(out)).await.unwrap();
    StatusReply::decode(reader.expect(&[Kind::StatusReply], "StatusReply").await.unwrap().payload).unwrap()
}

/// What the safekeeper has promised to the leaders of one timeline.
#[derive(Default)]
struct Promised {
    term: Cell<Term>,
    end: Cell<Lsn>,
    /// The start of each record, by its end.
    records: std::cell::RefCell<BTreeMap<Lsn, Lsn>>,
}

/// Checks that the safekeeper has kept its promises, wins the next term, and commits `records` records.
async fn lead(id: Id, promised: &Promised, records: usize) -> std::result::Result<(), FrameError> {
    let (mut reader, writer) = connect(Role::Proposer, id).await?;
    let known = reader.expect(&[Kind::Greeting], "Greeting").await?.header.term;
    assert!(known >= promised.term.get(), "a vote of timeline {} is forgotten", id.1);
    let term = Term(known.0 + 1);
    writer.send(Kind::VoteRequest, 1, term, |out| VoteRequest { flags: 0.into() }.encode(out)).await?;
    let vote = VoteReply::decode(reader.expect(&[Kind::VoteReply], "VoteReply").await?.payload).unwrap();
    assert!(vote.granted && vote.record_end >= promised.end.get(), "timeline {} has lost WAL", id.1);
    promised.term.set(term);
    let (start, mut history) = (vote.record_end, vote.history);
    history.0.push((term, start));
    writer.send(Kind::Elected, 2, term, |out| Elected { history }.encode(out)).await?;
    let prev = promised.records.borrow().get(&start).copied().unwrap_or(creation().prev_record_lsn);
    let mut wal = WalWriter::new(Major::OLDEST, start, prev, creation().system_id);
    for number in 0..=records {
        let begin = wal.position();
        // The last append has no WAL, and only says what is committed.
        if number < records {
            let (record, end) = wal.append(0, 0x20, 0, &main_data_payload(&[id.1.0[0]; 3000]));
            promised.records.borrow_mut().insert(end, record);
        }
        let append = |out: &mut Vec<u8>| {
            Append { begin_lsn: begin.0.into(), commit_lsn: begin.0.into() }.encode(out);
            out.extend_from_slice(&wal.bytes()[begin.since(wal.start()) as usize..]);
        };
        writer.send(Kind::Append, 3, term, append).await?;
        while promised.end.get() < wal.position() {
            let reply = AppendReply::decode(reader.expect(&[Kind::AppendReply], "AppendReply").await?.payload).unwrap();
            promised.end.set(Lsn(reply.record_end.get()));
        }
    }
    sleep(MOMENT).await;
    Ok(())
}

#[test]
fn timelines_spread_evenly_even_if_their_ids_hardly_differ() {
    for count in [2, 3, 7, 16] {
        process(1, &Disk::new(), Faults::default(), async || {
            cores::start(count).await.unwrap();
            for at in 0..32 {
                let mut homes = vec![0; count];
                for number in 0..4096u16 {
                    let mut bytes = [[0; 16]; 2];
                    (bytes[at / 16][at % 16], bytes[1 - at / 16][5]) = (number as u8, (number >> 8) as u8);
                    homes[of((TenantId(bytes[0]), TimelineId(bytes[1]))).index()] += count;
                }
                assert!(homes.iter().all(|share| (3000..5200).contains(share)), "byte {at}: {homes:?}");
            }
        });
    }
}

/// The simulation and the tests with real processes mostly use this one timeline. On the first core, its connections would not move.
#[test]
fn the_timeline_of_other_tests_is_not_on_the_first_core() {
    for count in [2, 3, 7] {
        process(1, &Disk::new(), Faults::default(), async || {
            cores::start(count).await.unwrap();
            assert_ne!(of((TenantId([7; 16]), TimelineId([9; 16]))), CoreId::FIRST);
        });
    }
}

#[test]
fn each_timeline_is_written_by_its_own_core_and_the_status_has_them_all() {
    for count in [1, 2, 3, 7] {
        process(count as u64, &Disk::new(), Faults::default(), async || {
            start(count).await;
            let ids: Vec<Id> = (0..30).map(id).collect::<BTreeSet<_>>().into_iter().collect();
            for id in &ids {
                create(*id).await;
                lead(*id, &Promised::default(), 2).await.unwrap();
            }
            let work = async |registry: Rc<Registry>| {
                let loaded = registry.loaded().into_iter().map(|one| (one.properties.tenant, one.properties.timeline));
                (loaded.collect::<Vec<_>>(), registry.context.counters.appends.get())
            };
            let status = status().await;
            let counters: BTreeMap<_, _> = status.counters.into_iter().collect();
            for (core, (loaded, appends)) in cores::all().zip(visit_all(work).await) {
                assert!(!loaded.is_empty() && loaded.iter().eq(ids.iter().filter(|id| of(**id) == core)), "core {core}");
                assert_eq!(
                    (appends, counters[&format!("core_{core}_timelines")]),
                    (3 * loaded.len() as u64, loaded.len() as u64)
                );
            }
            assert_eq!((counters["cores"], counters["appends"]), (count as u64, 90));
            assert!(status.timelines.iter().map(|status| (status.tenant, status.timeline)).eq(ids));
            assert!(status.timelines.iter().all(|status| status.term == Term(1) && status.commit_lsn > creation().start_lsn));
        });
    }
}

#[test]
fn the_number_of_cores_can_change_at_a_crash() {
    for seed in 0..12u64 {
        let (disk, promised) = (Disk::new(), [(); 6].map(|()| Promised::default()));
        for round in 0..7 {
            let random = (seed * 7 + round).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
            process(random, &disk, Faults::default(), async || {
                start([1, 2, 3, 7][(seed + round * (1 + seed % 3)) as usize % 4]).await;
                let leaders = (0..).zip(&promised).map(async |(number, promised)| {
                    if promised.term.get() == Term(0) {
                        create(id(number)).await;
                    }
                    lead(id(number), promised, if round == 6 { 1 } else { usize::MAX }).await
                });
                let lifetime = if round == 6 { 100 * MOMENT } else { Duration::from_micros(random % 60_000) };
                assert_eq!(timeout(lifetime, try_join_all(leaders)).await.map(|led| led.unwrap()).is_ok(), round == 6);
            });
            if random % 3 != 0 {
                disk.crash(random);
            }
        }
        assert!(
            promised.iter().all(|promised| promised.term.get() > Term(1) && promised.records.borrow().len() > 1),
            "seed {seed}"
        );
    }
}

#[test]
fn a_stop_brings_the_timelines_of_all_cores_to_rest() {
    process(1, &Disk::new(), Faults::default(), async || {
        let stop = Notify::new();
        let stopped = stop.notified();
        let daemon = spawn(serve(config(3), async move {
            stopped.await;
            Ok(())
        }));
        sleep(10 * MOMENT).await;
        for id in (0..8).map(id) {
            create(id).await;
            lead(id, &Promised::default(), 1).await.unwrap();
        }
        stop.notify_all();
        daemon.await.unwrap().unwrap();
        for (tenant, timeline) in (0..8).map(id) {
            let control = control::read(Path::new(&format!("{DIR}/{tenant}/{timeline}"))).await.unwrap();
            assert!(control.in_use == Use::AtRest && control.state.commit_lsn > creation().start_lsn, "{timeline}");
        }
    });
}

#[test]
fn a_trouble_of_several_cores_is_listed_once() {
    process(1, &Disk::new(), Faults::default(), async || {
        start(3).await;
        let begin = async |registry: Rc<Registry>| {
            sleep(Duration::from_secs(6 - 2 * cores::current().index() as u64)).await;
            let troubles = &registry.context.troubles;
            cores::set_local(Rc::new([troubles.begin("disk full"), troubles.begin(format!("of core {}", cores::current()))]));
        };
        visit_all(begin).await;
        let troubles = status().await.troubles;
        assert!(troubles.iter().map(|trouble| &trouble.what).eq(["disk full", "of core 2", "of core 1", "of core 0"]));
        assert_eq!(troubles[0].since, troubles[1].since);
    });
}

/// Connects as `role`. A reader also requests WAL up to `until`. The connection stays open as long as the result is kept.
async fn open(role: Role, id: Id, until: u64) -> Connection {
    let (mut reader, writer) = connect(role, id).await?;
    if role == Role::WalReader {
        let from = creation().start_lsn.0.into();
        let start = WalStart { from, until: until.into(), uncommitted: 0.into(), reserved: 0.into() };
        writer.send(Kind::WalStart, 1, Term(0), |out| start.encode(out)).await?;
        reader.expect(&[Kind::WalKeepalive], "a keepalive").await?;
    }
    Ok((reader, writer))
}

fn is_refused<T>(result: std::result::Result<T, FrameError>) -> bool {
    matches!(result, Err(FrameError::Remote { error, .. }) if error.code == ErrorCode::Unavailable)
}

#[test]
fn limits_apply_to_all_cores_together_and_many_followers_keep_nobody_else_out() {
    for count in [1, 2, 3, 7] {
        process(1, &Disk::new(), Faults::default(), async || {
            cores::set_local(Rc::new(AllPlaces { readers: Places::new(8), others: Places::new(2), ..AllPlaces::default() }));
            start(count).await;
            for number in 0..12 {
                create(id(number)).await;
                sleep(MOMENT).await;
            }
            assert!(count == 1 || (1..6).any(|number| of(id(number)) != of(id(0))));
            // The second round shows that all places come back, from whichever core.
            for _ in 0..2 {
                let (mut held, until) = (Vec::new(), creation().start_lsn.0);
                for number in 0..6 {
                    held.push(open(Role::WalReader, id(number), 0).await.unwrap());
                }
                for number in 0..12 {
                    assert!(is_refused(open(Role::WalReader, id(number), 0).await), "a reader that stays");
                    sleep(MOMENT).await;
                }
                for (number, role) in (6..).zip([Role::Proposer, Role::Admin, Role::WalReader, Role::WalReader]) {
                    held.push(open(role, id(number), until).await.unwrap());
                }
                for (number, role) in (0..12).flat_map(|n| [Role::Proposer, Role::Admin, Role::WalReader].map(|role| (n, role))) {
                    assert!(is_refused(open(role, id(number), until).await), "{role:?}");
                }
                drop(held);
                sleep(MOMENT).await;
            }
        });
    }
}

#[test]
fn the_limit_on_prefixes_applies_to_all_cores_together() {
    process(1, &Disk::new(), Faults::default(), async || {
        start(7).await;
        let mut held = Vec::new();
        for number in 0..=PREFIXES_MAX as u8 {
            let (mut reader, writer) = connect(Role::Admin, id(number)).await.unwrap();
            let create = TimelineCreate { prefix_length: 8192, ..creation_of(id(number)) };
            writer.send(Kind::TimelineCreate, 1, Term(0), |out| create.encode(out)).await.unwrap();
            let refused = timeout(MOMENT, reader.expect(&[Kind::TimelineCreated], "an answer")).await.is_ok_and(is_refused);
            assert_eq!(refused, usize::from(number) == PREFIXES_MAX);
            held.push((reader, writer));
        }
    });
}

/// The kernel reports a failed flush once. After that, no core may acknowledge a timeline below that directory.
#[test]
fn a_failed_flush_of_a_shared_directory_counts_for_all_cores() {
    let mut refused_elsewhere = 0;
    for seed in 0..40 {
        let disk = Disk::new();
        process(seed, &disk, Faults::default(), async || fs::create_durable_dir(DIR).await.unwrap());
        let created = process(seed, &disk, Faults { failed_syncs: 25, ..Faults::default() }, async || {
            let here = start_cores(&config(3), Durability::Linked).await.unwrap();
            let (mut created, mut failed) = (Vec::new(), BTreeMap::<Rc<Path>, CoreId>::new());
            for id in (0..12).map(id) {
                let dir = Path::new(DIR).join(id.0.to_string());
                let result = visit(&here, id, async move |home| home.create(&creation_of(id), &[]).await).await;
                if let Some((path, core)) = failed.iter().find(|(path, _)| dir.starts_with(path)) {
                    assert!(result.is_err(), "seed {seed}: the flush of {} had failed", path.display());
                    refused_elsewhere += u32::from(*core != of(id));
                }
                match result {
                    Ok(()) => created.push(id),
                    Err(Error::Io(IoError::Path { path, .. })) => drop(failed.insert(Rc::from(&*path), of(id))),
                    Err(_) => {}
                }
            }
            created
        });
        disk.crash(seed);
        process(seed, &disk, Faults::default(), async || {
            let here = start_cores(&config(2), Durability::Linked).await.unwrap();
            for id in created {
                visit(&here, id, async move |home| home.get(id.0, id.1).await.map(drop)).await.unwrap();
            }
        });
    }
    assert!(refused_elsewhere > 10, "{refused_elsewhere}");
}

#[test]
fn interrupted_deletions_are_finished_with_another_number_of_cores() {
    let (disk, dir) = (Disk::new(), |(tenant, timeline): Id| format!("{DIR}/{tenant}/{timeline}"));
    process(1, &disk, Faults::default(), async || {
        start(2).await;
        for id in (0..12).map(id) {
            create(id).await;
            fs::rename(format!("{}/control", dir(id)), format!("{}/deleting", dir(id))).await.unwrap();
        }
    });
    process(2, &disk, Faults::default(), async || {
        start(7).await;
        for id in (0..12).map(id) {
            assert!(!fs::exists(dir(id)).await.unwrap(), "{}", id.1);
        }
    });
}
