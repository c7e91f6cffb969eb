//! The machines of a run with a bucket, and the supervisor that keeps their programs running.

use super::model::{Branch, Seat, Site};
use super::plan::Fault;
use super::{Scenario, Shared, computes, pageserver, reads};
use crate::log::Beginning;
use crate::plan::SAFEKEEPERS;
use crate::random::Random;
use crate::safekeeper;
use crate::world::{TIMELINE, address_of};
use ironpage_daemon::info;
use ironpage_io::driver::simulator::{Cluster, Disk, Link, Machine};
use ironpage_io::spawn;
use ironpage_io::time::Instant;
use ironpage_layout::bucket::{Epoch, Owner};
use ironpage_layout::lsn::{WAL_PAGE_SIZE, WAL_SEGMENT_SIZE};
use ironpage_layout::{ClusterId, Lsn};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// A cluster's machines are its safekeepers, two for pageservers, and one for computes and readers. A cluster whose
/// roster changes also has spare ones for more safekeepers.
pub const FIRST_PAGESERVER: usize = SAFEKEEPERS;
pub const CLIENT: usize = FIRST_PAGESERVER + 2;
pub const FIRST_SPARE: usize = CLIENT + 1;
pub const SPARES: usize = 4;
pub const NEVER: Instant = Instant::from_nanos(u64::MAX);
/// Time between two looks for programs that should run.
const SUPERVISION: Duration = Duration::from_millis(50);
/// Without faults, everything must be done within this time and four grace periods.
const PATIENCE: Duration = Duration::from_secs(200);

/// The machine of a pageserver's seat. The third takes a spare one.
pub fn node_of(seat: usize) -> usize {
    if seat < 2 { FIRST_PAGESERVER + seat } else { FIRST_SPARE }
}

pub struct Node {
    pub machine: Machine,
    pub disk: Disk,
    pub down_until: Instant,
    pub isolated_until: Option<Instant>,
}

/// A cluster with its machines.
pub struct Room {
    pub site: Rc<Site>,
    pub nodes: Vec<Node>,
}

pub struct World {
    pub shared: Rc<Shared>,
    pub cluster: Cluster,
    /// The newest cluster comes last.
    pub rooms: Vec<Room>,
    pub random: Random,
    /// The safekeeper that has lost its register.
    pub lost_register: Option<usize>,
    /// No safekeeper has ever had a higher id.
    pub highest_id: u64,
}

/// Carries out the plan, and returns the trace. Panics if an invariant does not hold.
pub fn run(shared: Rc<Shared>) -> u64 {
    let plan = &shared.plan;
    let (cluster, random) = (Cluster::new(plan.seed), Random(plan.seed ^ 0x5eed));
    let mut world =
        World { shared: shared.clone(), cluster, rooms: Vec::new(), random, lost_register: None, highest_id: SAFEKEEPERS as u64 };
    world.create();
    let mut begin = world.cluster.now();
    for (at, fault) in &plan.faults {
        world.run_until(begin + Duration::from_millis(*at), |_| false);
        info!("{at} ms: {fault:?}");
        let before = world.cluster.now();
        world.fault(*fault);
        // These wait for the cluster, and the next faults are meant to follow right after them.
        if matches!(fault, Fault::Roster(_) | Fault::JointBegins | Fault::LoseJournal(_)) {
            begin += world.cluster.now() - before;
        }
    }
    world.run_until(begin + Duration::from_millis(plan.duration_ms), |_| false);
    world.end();
    world.cluster.trace().hash()
}

impl World {
    /// Makes the first cluster, and waits until the bucket has its import. Before that, a lost disk would lose the tenant.
    fn create(&mut self) {
        let pages_left = if self.shared.plan.fills_segment { self.random.between(2, 6) } else { 2048 };
        let beginning = Beginning::at(Lsn(2 * WAL_SEGMENT_SIZE - pages_left * WAL_PAGE_SIZE), 78);
        let main = Branch::new("main".into(), TIMELINE, beginning, None);
        let site = self.add_cluster();
        site.branches.borrow_mut().push(main.clone());
        site.is_quiet.set(true);
        self.expect("the import is not confirmed", |_| main.confirmed.get().is_valid());
        site.is_quiet.set(false);
        if site.has_map {
            self.add_pageservers();
        }
    }

    /// Adds a cluster with empty disks. If there is one already, the new one restores from the bucket.
    pub fn add_cluster(&mut self) -> Rc<Site> {
        let (now, number) = (self.cluster.now(), self.rooms.len() as u8 + 1);
        let node =
            |disk: Disk| Node { machine: self.cluster.add_machine(disk.clone()), disk, down_until: now, isolated_until: None };
        let has_map = self.shared.plan.scenario == Scenario::Moves && self.rooms.is_empty();
        let spares = if self.shared.plan.scenario == Scenario::Members { SPARES } else { usize::from(has_map) };
        let nodes: Vec<Node> = std::iter::repeat_with(Disk::new).take(FIRST_SPARE + spares).map(node).collect();
        let safekeepers = nodes[..SAFEKEEPERS].iter().map(|node| address_of(&self.cluster, node.machine)).collect();
        let owner = Owner { epoch: Epoch(number.into()), cluster: ClusterId([number; 16]) };
        let predecessor = self.rooms.last().map(|room| room.site.clone()).inspect(|site| site.is_replaced.set(true));
        let site = Rc::new(Site::new(owner, safekeepers, predecessor, has_map));
        site.roster.replace(self.shared.plan.begins_with_roster.then(|| site.roster()));
        self.rooms.push(Room { site: site.clone(), nodes });
        self.wipe(0);
        site
    }

    pub fn site(&self) -> Rc<Site> {
        self.rooms[self.rooms.len() - 1].site.clone()
    }

    /// A machine of the newest cluster.
    pub fn node(&mut self, index: usize) -> &mut Node {
        let newest = self.rooms.len() - 1;
        &mut self.rooms[newest].nodes[index]
    }

    /// The index of the seat whose pageserver last got a generation.
    pub fn owning_seat(&self) -> usize {
        self.site().serving().map_or(0, |seat| seat.index)
    }

    /// Puts a pageserver with an empty disk on this seat.
    pub fn wipe(&mut self, index: usize) {
        let machine = self.node(node_of(index)).machine;
        self.cluster.kill(machine);
        self.node(node_of(index)).disk.replace();
        let seat = Rc::new(Seat::new(index, machine, address_of(&self.cluster, machine)));
        if let Some(old) = self.site().seats.borrow_mut()[index].replace(seat) {
            old.is_wiped.set(true);
        }
    }

    /// Cuts a machine of the newest cluster off from the others until then.
    pub fn isolate(&mut self, index: usize, until: Instant) {
        self.node(index).isolated_until = Some(until);
        self.connect(self.rooms.len() - 1);
    }

    fn connect(&mut self, room: usize) {
        let nodes = &self.rooms[room].nodes;
        for (from, to) in nodes.iter().flat_map(|from| nodes.iter().map(move |to| (from, to))) {
            let cut = from.machine != to.machine && from.isolated_until.or(to.isolated_until).is_some();
            self.cluster.set_link(from.machine, to.machine, Link { cut, ..Link::default() });
        }
    }

    /// Runs all machines until that time, or until `done`. Returns whether it is done.
    pub fn run_until(&mut self, end: Instant, mut done: impl FnMut(&mut World) -> bool) -> bool {
        loop {
            self.supervise();
            if done(self) {
                return true;
            }
            if self.cluster.now() >= end {
                return false;
            }
            self.cluster.run_for(SUPERVISION.min(end - self.cluster.now()));
        }
    }

    /// Panics with `failure` unless `done` becomes true in time.
    pub fn expect(&mut self, failure: &str, done: impl FnMut(&mut World) -> bool) {
        if !self.run_until(self.cluster.now() + PATIENCE + 4 * self.shared.plan.grace(), done) {
            let seat = self.site().seats.borrow()[self.owning_seat()].clone();
            panic!("{failure}: {:?}", seat.map(|seat| (seat.moves.take(), seat.status.take())));
        }
    }

    /// Runs a program on a machine of the newest cluster. Panics with `failure` unless it ends in time.
    pub fn finish<F: Future + 'static>(
        &mut self,
        index: usize,
        failure: &str,
        program: impl FnOnce(Rc<Shared>, Rc<Site>) -> F + 'static,
    ) -> F::Output {
        let (result, shared, site, machine) =
            (Rc::new(RefCell::new(None)), self.shared.clone(), self.site(), self.node(index).machine);
        let output = result.clone();
        let program = async move || {
            output.replace(Some(program(shared, site).await));
        };
        self.cluster.start(machine, program).unwrap_or_else(|error| panic!("{error}"));
        self.expect(failure, |_| result.borrow().is_some());
        result.take().expect("the program has ended")
    }

    fn supervise(&mut self) {
        self.dismiss_leavers();
        self.deliver_late_changes();
        let now = self.cluster.now();
        for room in 0..self.rooms.len() {
            for index in 0..self.rooms[room].nodes.len() {
                let node = &mut self.rooms[room].nodes[index];
                let is_due = node.down_until <= now && !self.cluster.is_running(node.machine);
                if node.isolated_until.take_if(|until| *until <= now).is_some() {
                    self.connect(room);
                }
                if is_due {
                    self.start(room, index);
                }
            }
        }
    }

    fn start(&mut self, room: usize, index: usize) {
        let (shared, site, machine) = (self.shared.clone(), self.rooms[room].site.clone(), self.rooms[room].nodes[index].machine);
        self.cluster.power_on(machine);
        let started = match index {
            0..SAFEKEEPERS | FIRST_SPARE.. if site.roster.borrow().is_some() => {
                let (roster, address) = (site.roster(), address_of(&self.cluster, machine).socket);
                let Some(own) = roster.safekeepers.iter().copied().find(|line| line.address == address) else { return };
                self.cluster.start(machine, move || safekeeper::run_in(roster, own))
            }
            FIRST_SPARE.. if !site.has_map => return,
            0..SAFEKEEPERS => self.cluster.start(machine, || safekeeper::run(index, site.safekeepers.clone(), || false)),
            CLIENT => self.cluster.start(machine, || client(shared, site)),
            _ => {
                let Some(seat) = site.seats.borrow().iter().flatten().find(|it| node_of(it.index) == index).cloned() else {
                    return;
                };
                seat.status.take();
                self.cluster.start(machine, || pageserver::run(shared, site, seat))
            }
        };
        started.unwrap_or_else(|error| panic!("machine {index} does not start: {error}"));
    }
}

async fn client(shared: Rc<Shared>, site: Rc<Site>) {
    if shared.plan.fills_segment {
        for address in &site.safekeepers {
            spawn(reads::watch_trims(shared.clone(), site.clone(), address.clone()));
        }
    }
    spawn(reads::run(shared.clone(), site.clone()));
    computes::run(shared, site).await;
}
