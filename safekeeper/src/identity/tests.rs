//! Three whole safekeepers on simulated machines.

use super::*;
use crate::{Config, serve};
use ironpage_daemon::cli::Address;
use ironpage_daemon::frames::{self, FrameError};
use ironpage_io::driver::simulator::{Cluster, Disk, Faults, Machine};
use ironpage_io::futures::{First, race};
use ironpage_io::{IoError, fs};
use ironpage_layout::wire::admin::TimelineDelete;
use ironpage_layout::wire::hello::{Hello, Role};
use ironpage_layout::wire::{ErrorCode, Kind};
use ironpage_layout::{TenantId, Term, TimelineId};
use std::net::SocketAddr;
use std::time::Duration;

const DIR: &str = "/safekeeper";
const FILE: &str = "/safekeeper/identity";
const SECOND: Duration = Duration::from_secs(1);

/// What a test sees of one safekeeper's present process.
#[derive(Default)]
struct Seen {
    is_admitted: Cell<bool>,
    error: RefCell<Option<Error>>,
}

struct World {
    cluster: Cluster,
    machines: [Machine; 3],
    seen: [Rc<Seen>; 3],
    /// Whether a client keeps each safekeeper writing.
    is_busy: Rc<Cell<bool>>,
}

impl World {
    fn new(seed: u64) -> World {
        let mut cluster = Cluster::new(seed);
        let machines = [(); 3].map(|()| cluster.add_machine(Disk::new()));
        World { cluster, machines, seen: Default::default(), is_busy: Rc::new(Cell::new(true)) }
    }

    fn running(seed: u64) -> World {
        let mut world = World::new(seed);
        (0..3).for_each(|index| world.start(index));
        world.cluster.run_for(3 * SECOND);
        world
    }

    fn start(&mut self, index: usize) {
        let node = NodeId(index as u64 + 1);
        let sockets = self.machines.map(|machine| SocketAddr::new(self.cluster.address(machine), 5440));
        let addresses: Addresses = (1..).map(NodeId).zip(sockets).filter(|(peer, _)| *peer != node).collect();
        let (listen, peers) = (Address::from(sockets[index]), addresses.values().copied().map(Address::from).collect());
        let config = Config {
            node,
            listen: listen.clone(),
            http_listen: None,
            dir: DIR.into(),
            peers,
            addresses,
            device_model: None,
            scrub: Default::default(),
            cores: 1 + index,
        };
        self.seen[index] = Rc::default();
        let (seen, is_busy) = (self.seen[index].clone(), self.is_busy.clone());
        let main = async move || {
            let client = async {
                loop {
                    let _ = use_safekeeper(&listen, &seen, is_busy.get()).await;
                    sleep(if seen.is_admitted.get() { SECOND } else { SECOND / 100 }).await;
                }
            };
            let First::Left(ended) =
                race(serve(config, std::future::pending::<std::result::Result<(), IoError>>()), client).await;
            seen.error.replace(ended.err());
        };
        self.cluster.start(self.machines[index], main).unwrap();
    }

    fn restart(&mut self, index: usize) {
        self.cluster.kill(self.machines[index]);
        self.start(index);
    }

    /// Runs a program beside the first safekeeper.
    fn beside<T: 'static>(&mut self, work: impl Future<Output = T> + 'static) -> T {
        let result = Rc::new(RefCell::new(None));
        let place = result.clone();
        self.cluster.start(self.machines[0], async move || *place.borrow_mut() = Some(work.await)).unwrap();
        assert!(self.cluster.run_until(SECOND, || result.borrow().is_some()));
        result.take().unwrap()
    }

    fn identity(&mut self) -> Vec<u8> {
        self.beside(fs::read(FILE)).unwrap()
    }

    fn put_back(&mut self, identity: Vec<u8>) {
        self.beside(async move { fs::write_atomic(FILE, &identity).await }).unwrap();
    }

    fn are_all_admitted(&self) -> bool {
        self.seen.iter().all(|seen| seen.is_admitted.get() && seen.error.borrow().is_none())
    }

    fn error(&self) -> Option<Error> {
        self.seen[0].error.borrow().clone()
    }
}

/// Notes whether the safekeeper takes proposers, and makes it write if `is_busy`.
async fn use_safekeeper(address: &Address, seen: &Seen, is_busy: bool) -> std::result::Result<(), FrameError> {
    let (tenant, timeline) = (TenantId([1; 16]), TimelineId([2; 16]));
    let hello = |role| Hello { role, tenant, timeline, system_id: 0, postgres_version: 0, token: Vec::new() };
    if !seen.is_admitted.get() {
        let answer = frames::connect(address, &hello(Role::Proposer)).await;
        seen.is_admitted.set(matches!(answer, Err(FrameError::Remote { error, .. }) if error.code == ErrorCode::NotFound));
    }
    if is_busy {
        let (mut reader, writer, _) = frames::connect(address, &hello(Role::Admin)).await?;
        let delete = TimelineDelete { tenant: tenant.0, timeline: timeline.0 };
        writer.send(Kind::TimelineDelete, 1, Term(0), |out| delete.encode(out)).await?;
        reader.expect(&[Kind::TimelineDeleted], "TimelineDeleted").await?;
    }
    Ok(())
}

#[test]
fn no_crash_and_no_failing_disk_makes_a_safekeeper_refuse_itself() {
    let mut lost = 0;
    for seed in 1..=40u64 {
        let (mut world, mut state) = (World::new(seed), seed);
        let mut below = |end: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % end
        };
        (0..3).for_each(|index| world.start(index));
        for _ in 0..40 {
            // Steps and not time are counted, so that crashes come in the middle of the work.
            let mut steps = 0..below(400);
            world.cluster.run_until(5 * SECOND, || steps.next().is_none());
            for error in world.seen.iter().filter_map(|seen| seen.error.take()) {
                assert!(matches!(error, Error::Io(_)), "seed {seed}: {error}");
            }
            let index = below(3) as usize;
            let machine = world.machines[index];
            if below(3) > 0 {
                world.cluster.cut_power(machine, below(1 << 30));
                world.cluster.power_on(machine);
            }
            let faults = match below(4) {
                0 => Faults { failed_syncs: 100, failed_writes: 100, failed_names: 20, failed_reads: 20, ..Faults::default() },
                1 => Faults { disk_full: true, ..Faults::default() },
                _ => Faults { disk_slowness: 20, ..Faults::default() },
            };
            world.cluster.set_faults(machine, faults);
            world.restart(index);
        }
        for index in 0..3 {
            world.cluster.set_faults(world.machines[index], Faults::default());
            world.restart(index);
        }
        world.cluster.run_for(5 * SECOND);
        assert!(world.are_all_admitted(), "seed {seed}: {:?}", world.seen.each_ref().map(|seen| seen.error.take()));
        lost += world.cluster.happened().unsynced_lost;
    }
    assert!(lost > 40, "only {lost} crashes have lost anything");
}

#[test]
fn a_snapshot_of_a_running_safekeeper_is_refused_for_good_and_the_current_disk_is_not() {
    let mut world = World::running(1);
    let snapshot = world.identity();
    world.cluster.run_for(2 * SECOND);
    world.cluster.kill(world.machines[0]);
    let current = world.identity();
    world.put_back(snapshot);
    world.start(0);
    world.cluster.run_for(SECOND);
    assert!(matches!(world.error(), Some(Error::Refused { text }) if text.contains("s longer")), "{:?}", world.error());
    assert!(!world.seen[0].is_admitted.get());

    world.put_back(current);
    world.restart(0);
    world.cluster.run_for(SECOND);
    assert!(matches!(world.error(), Some(Error::Refused { .. })), "the file `refused` is still there");
    world.beside(fs::remove_file(Path::new(DIR).join("refused"))).unwrap();
    world.restart(0);
    world.cluster.run_for(3 * SECOND);
    assert!(world.are_all_admitted(), "{:?}", world.error());
}

#[test]
fn a_safekeeper_ends_if_its_disk_is_rolled_back_while_it_runs() {
    let mut world = World::running(2);
    let snapshot = world.identity();
    world.cluster.run_for(2 * SECOND + SECOND / 2);
    world.put_back(snapshot.clone());
    world.cluster.run_for(SECOND);
    assert!(matches!(world.error(), Some(Error::Vanished { .. })));
    assert_eq!(world.identity(), snapshot, "the next start must find the disk outdated");
}

#[test]
fn an_idle_safekeeper_does_not_write_its_identity() {
    let mut world = World::running(3);
    world.is_busy.set(false);
    world.cluster.run_for(2 * SECOND);
    let before = world.identity();
    world.cluster.run_for(10 * SECOND);
    assert_eq!(world.identity(), before);
}

#[test]
fn a_peer_that_starts_later_ends_the_wait_at_once() {
    let mut world = World::new(4);
    world.start(0);
    world.cluster.run_for(10 * SECOND);
    assert!(!world.seen[0].is_admitted.get() && world.error().is_none());
    world.start(1);
    let seen = world.seen[0].clone();
    assert!(world.cluster.run_until(SECOND / 10, || seen.is_admitted.get()));
}

#[test]
fn safekeepers_start_on_full_disks_with_and_without_the_file() {
    let mut world = World::running(5);
    world.cluster.kill(world.machines[0]);
    let before = world.identity();
    let (full, dir) = (Faults { disk_full: true, ..Faults::default() }, Path::new(DIR));
    for index in 0..3 {
        world.cluster.set_faults(world.machines[index], full);
        world.restart(index);
    }
    world.cluster.run_for(3 * SECOND);
    assert!(world.are_all_admitted() && world.identity() != before);

    // A directory of an earlier release has no such file.
    let mut world = World::new(6);
    world.beside(fs::create_durable_dir(dir)).unwrap();
    world.cluster.set_faults(world.machines[0], full);
    (0..3).for_each(|index| world.start(index));
    world.cluster.run_for(3 * SECOND);
    assert!(world.are_all_admitted() && !world.beside(fs::exists(FILE)).unwrap());
    world.cluster.set_faults(world.machines[0], Faults::default());
    world.cluster.run_for(2 * SECOND);
    assert!(Runs::decode(&world.identity()).is_some());
}
