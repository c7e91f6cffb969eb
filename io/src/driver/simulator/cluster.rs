//! Several simulated machines on one thread. Their cores take turns.

use std::cell::RefCell;
use std::future::Future;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use super::disk::Disk;
use super::network::{self, Link};
use super::world::{CoreId, Ending, World};
use super::{Faults, Happened, Simulator, Trace, Work};
use crate::error::Error;
use crate::executor::Stepped;
use crate::time::Instant;

/// If this many turns pass without any progress of time, something runs in circles.
const TURNS_MAX: u32 = 1_000_000;

/// How often in a thousand turns a core that is not the first of its program stalls, and for how long at most.
const STALL_PERMILLE: u32 = 30;
const STALL_US_MAX: u64 = 5000;

/// One machine of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Machine(usize);

struct Running {
    machine: Machine,
    id: CoreId,
    /// The first core of its program.
    first: CoreId,
    core: Stepped<()>,
    /// It takes no turn before this.
    stalled_until: Instant,
}

/// The simulated machines. Their programs run only inside [`Cluster::step`] and the methods that call it.
pub struct Cluster {
    world: Rc<RefCell<World>>,
    cores: Vec<Running>,
    turns: u32,
}

impl Cluster {
    pub fn new(seed: u64) -> Self {
        Self::of(Rc::new(RefCell::new(World::new(seed))))
    }

    pub(super) fn of(world: Rc<RefCell<World>>) -> Self {
        Self { world, cores: Vec::new(), turns: 0 }
    }

    /// Adds a machine that is switched on and runs nothing.
    pub fn add_machine(&mut self, disk: Disk) -> Machine {
        Machine(self.world.borrow_mut().add_machine(disk))
    }

    pub fn address(&self, machine: Machine) -> IpAddr {
        network::address_of(machine.0)
    }

    /// Starts a program with one core. A machine may have several. The program runs until its future ends or it is killed.
    pub fn start<F>(&mut self, machine: Machine, main: impl FnOnce() -> F) -> Result<(), Error>
    where
        F: Future<Output = ()> + 'static,
    {
        self.start_core(machine, None, main)
    }

    fn start_core<F>(&mut self, machine: Machine, first: Option<CoreId>, main: impl FnOnce() -> F) -> Result<(), Error>
    where
        F: Future<Output = ()> + 'static,
    {
        let driver = Simulator::on(&self.world, machine.0);
        let id = driver.core;
        let core = Stepped::start(Box::new(driver), main)?;
        self.cores.push(Running { machine, id, first: first.unwrap_or(id), core, stalled_until: self.now() });
        Ok(())
    }

    pub fn is_running(&self, machine: Machine) -> bool {
        self.cores.iter().any(|running| running.machine == machine)
    }

    /// Like kill -9 for all programs on the machine. Their connections end. Writes in flight may or may not still happen, and
    /// completed writes stay.
    pub fn kill(&mut self, machine: Machine) {
        self.end(|running| running.machine == machine, Ending::Kill);
    }

    /// Cuts the machine's power. Its peers are not told, and any part of the unflushed data may be lost, depending on `seed`.
    pub fn cut_power(&mut self, machine: Machine, seed: u64) {
        let disk = {
            let mut world = self.world.borrow_mut();
            world.machines[machine.0].powered = false;
            world.lose_connections(machine.0);
            world.machines[machine.0].disk.clone()
        };
        self.end(|running| running.machine == machine, Ending::PowerCut);
        let lost = disk.crash(seed);
        let happened = &mut self.world.borrow_mut().happened;
        happened.unsynced_lost += u64::from(lost.changes > 0);
        happened.torn_writes += lost.torn;
    }

    /// Switches the machine on again. The caller then starts its programs.
    pub fn power_on(&mut self, machine: Machine) {
        self.world.borrow_mut().machines[machine.0].powered = true;
    }

    fn end(&mut self, is_ended: impl Fn(&Running) -> bool, ending: Ending) {
        let (ended, others) = std::mem::take(&mut self.cores).into_iter().partition(is_ended);
        self.cores = others;
        for running in &ended {
            let running: &Running = running;
            self.world.borrow_mut().set_ending(running.id, ending);
        }
        drop(ended);
    }

    pub fn set_faults(&mut self, machine: Machine, faults: Faults) {
        self.world.borrow_mut().machines[machine.0].faults = faults;
    }

    pub fn faults(&self, machine: Machine) -> Faults {
        self.world.borrow().machines[machine.0].faults
    }

    pub fn set_link(&mut self, from: Machine, to: Machine, link: Link) {
        self.world.borrow_mut().network.links.insert((from.0, to.0), link);
    }

    pub fn link(&self, from: Machine, to: Machine) -> Link {
        self.world.borrow().network.link(from.0, to.0)
    }

    /// Sets the machine's wall clock ahead of the true time by this much. Its monotonic clock does not change.
    pub fn set_clock_ahead(&mut self, machine: Machine, ahead: Duration) {
        let mut world = self.world.borrow_mut();
        world.happened.clock_jumps += 1;
        world.machines[machine.0].clock_ahead = ahead;
    }

    pub fn now(&self) -> Instant {
        self.world.borrow().now
    }

    /// Counts of the faults that have occurred so far.
    pub fn happened(&self) -> Happened {
        self.world.borrow().happened
    }

    /// What a machine's disk was asked to do so far.
    pub fn work(&self, machine: Machine) -> Work {
        self.world.borrow().machines[machine.0].work
    }

    pub fn trace(&self) -> Trace {
        self.world.borrow().trace.clone()
    }

    /// Runs one turn of a core that has something to do, or advances time to the next event, but not beyond `until`. Returns
    /// false once `until` is reached.
    ///
    /// # Panics
    /// Panics if a program panics, or if a core keeps taking turns while time stands still.
    pub fn step(&mut self, until: Instant) -> bool {
        if self.run_one() {
            return true;
        }
        let timers = self.next_deadline();
        let mut world = self.world.borrow_mut();
        let next = [world.next_event(), timers].into_iter().flatten().min();
        let reached = next.is_none_or(|next| next > until);
        world.advance(next.unwrap_or(until).min(until));
        !reached
    }

    /// Runs one turn of a core that has something to do. Returns false if there is none.
    pub(super) fn run_one(&mut self) -> bool {
        self.start_wanted_cores();
        let now = self.now();
        let runnable: Vec<usize> = (0..self.cores.len()).filter(|index| self.has_work(*index, now)).collect();
        if runnable.is_empty() {
            self.turns = 0;
            return false;
        }
        self.turns += 1;
        assert!(self.turns < TURNS_MAX, "a core turns and turns, and waits for nothing");
        let index = runnable[self.world.borrow_mut().below(runnable.len() as u64) as usize];
        let running = &mut self.cores[index];
        let output = running.core.turn().unwrap_or_else(|error| panic!("a core failed: {error}"));
        let (id, first) = (running.id, running.first);
        if id != first && self.world.borrow_mut().chance(STALL_PERMILLE) {
            let mut world = self.world.borrow_mut();
            let longest = world.below(STALL_US_MAX);
            running.stalled_until = now + Duration::from_micros(world.below(longest));
        }
        self.start_wanted_cores();
        if output.is_some() {
            self.end(|running| running.first == first, Ending::Kill);
        }
        // Even the fastest turn takes a little time, so that code that polls in a loop sees time pass.
        let now = self.now() + Duration::from_micros(1);
        self.world.borrow_mut().advance(now);
        true
    }

    fn start_wanted_cores(&mut self) {
        let starting = std::mem::take(&mut self.world.borrow_mut().starting);
        for (first, main) in starting {
            let machine = Machine(self.world.borrow().machine_of(first));
            self.start_core(machine, Some(first), || main).unwrap_or_else(|error| panic!("a core did not start: {error}"));
        }
    }

    /// When a core has to act even if no operation ends.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let now = self.now();
        let next = |running: &Running| match running.stalled_until {
            until if until > now => Some(until),
            _ => running.core.next_deadline(),
        };
        self.cores.iter().filter_map(next).min()
    }

    fn has_work(&self, index: usize, now: Instant) -> bool {
        let running = &self.cores[index];
        running.stalled_until <= now
            && (running.core.is_ready()
                || self.world.borrow().has_ended(running.id)
                || running.core.next_deadline().is_some_and(|deadline| deadline <= now))
    }

    /// Runs all machines for this long.
    pub fn run_for(&mut self, time: Duration) {
        let until = self.now() + time;
        while self.step(until) {}
    }

    /// Runs all machines until `done` returns true. Returns false if that does not happen within `time`.
    pub fn run_until(&mut self, time: Duration, mut done: impl FnMut() -> bool) -> bool {
        let until = self.now() + time;
        loop {
            if done() {
                return true;
            }
            if !self.step(until) {
                return done();
            }
        }
    }
}

impl Drop for Cluster {
    /// Runs even while a panic of a core unwinds.
    fn drop(&mut self) {
        for running in &self.cores {
            self.world.borrow_mut().set_ending(running.id, Ending::PowerCut);
        }
        self.cores.clear();
    }
}
