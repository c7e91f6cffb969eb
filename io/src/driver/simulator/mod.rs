//! A driver in memory, for tests: machines with cores and disks, and a network between them, all driven by one seed.
//!
//! Time is virtual. It stands still while tasks run, and jumps to the next event or timer when all cores wait. Operations end
//! after random delays, so in any order, and fail according to [`Faults`] and [`Link`]. The same seed gives the same trace.
//! [`Disk::crash`] decides what a power loss leaves.
//!
//! - [`Simulator`] alone is one program on one machine, for [`run_on`](crate::executor::run_on).
//! - A [`Cluster`] has many machines, and runs their cores in turns on one thread.
//!
//! A program may start more [`cores`](crate::cores). These fall behind now and then, as threads do that lose their CPU.
//!
//! Child processes and signals are not simulated. Those operations end with ENOSYS.

mod cluster;
mod connection;
mod content;
mod directory;
mod disk;
mod files;
mod happened;
mod inode;
mod network;
mod sockets;
mod world;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, SystemTime};

pub use cluster::{Cluster, Machine};
pub use disk::{Disk, Lost};
pub use happened::{Happened, Work};
pub use network::Link;
use world::{CoreId, Main, World};

use super::random::SplitMix;
use super::{Completion, Driver, Full, Names, Op, Sockets, Token, Wait};
use crate::error::Errno;
use crate::time::Instant;

/// Submission queue entries.
const CAPACITY: usize = 64;

/// The faults of a machine. Numbers are per thousand operations.
#[derive(Debug, Clone, Copy, Default)]
pub struct Faults {
    /// Reads that fail with EIO, including those of names.
    pub failed_reads: u32,
    /// Reads that return one wrong bit.
    pub flipped_reads: u32,
    /// Writes that fail with EIO after they changed some of their sectors.
    pub failed_writes: u32,
    /// Writes that report success but went to another place in the file.
    pub misdirected_writes: u32,
    /// Syncs that fail with EIO, including those of directories. As in Linux, the data is then never written, although reads
    /// still return it and the next sync succeeds.
    pub failed_syncs: u32,
    /// Changes of names and lengths (create, truncate, rename, remove) that fail with EIO and are not made. Creating or removing
    /// a whole tree may stop half-way.
    pub failed_names: u32,
    /// Reads and writes that transfer only a part.
    pub short_transfers: u32,
    /// Reads and writes that end with EINTR or EAGAIN and do nothing.
    pub interrupted: u32,
    /// ENOSPC: no file can grow, and half of the attempts to add a name fail.
    pub disk_full: bool,
    /// The same with EDQUOT: the user's quota is exhausted.
    pub quota_exhausted: bool,
    /// If above 1, operations of the disk take this many times as long.
    pub disk_slowness: u32,
}

impl Faults {
    /// What an operation that needs room ends with, if there is none.
    fn no_space(&self) -> Option<Errno> {
        let quota = self.quota_exhausted.then_some(Errno(libc::EDQUOT));
        quota.or(self.disk_full.then_some(Errno(libc::ENOSPC)))
    }
}

/// A hash of all completions so far. Equal seeds give equal hashes.
#[derive(Debug, Clone, Default)]
pub struct Trace(Rc<Cell<u64>>);

impl Trace {
    pub fn hash(&self) -> u64 {
        self.0.get()
    }

    fn add(&self, value: u64) {
        self.0.set(SplitMix(self.0.get() ^ value).next());
    }
}

/// The driver of one core; see the module's documentation.
pub struct Simulator {
    world: Rc<RefCell<World>>,
    core: CoreId,
    machine: usize,
    /// Other cores share the world, so this one must not advance the time. The cluster does that.
    shared: bool,
    queued: usize,
    /// The other cores of a program that has no cluster. They take their turns within those of this one.
    others: Option<Cluster>,
}

impl Simulator {
    /// One core on its own machine, with the address 10.0.0.1. The disk may outlive it.
    pub fn new(seed: u64, disk: Disk, faults: Faults) -> Self {
        let world = Rc::new(RefCell::new(World::new(seed)));
        let machine = world.borrow_mut().add_machine(disk);
        world.borrow_mut().machines[machine].faults = faults;
        let mut it = Self::on(&world, machine);
        it.shared = false;
        it
    }

    fn on(world: &Rc<RefCell<World>>, machine: usize) -> Self {
        let core = world.borrow_mut().add_core(machine);
        Self { world: world.clone(), core, machine, shared: true, queued: 0, others: None }
    }

    pub fn trace(&self) -> Trace {
        self.world.borrow().trace.clone()
    }
}

// SAFETY: a completion is only made after its event, and the pointers in it, are gone; counts are lengths of slices of at most
// the length asked for.
unsafe impl Driver for Simulator {
    unsafe fn submit(&mut self, token: Token, op: &Op) -> Result<(), Full> {
        let parts = usize::from(op.parts());
        if self.queued + parts > CAPACITY {
            return Err(Full);
        }
        self.queued += parts;
        self.world.borrow_mut().submit(self.core, token, op);
        Ok(())
    }

    fn cancel(&mut self, token: Token) -> Result<(), Full> {
        self.world.borrow_mut().cancel(self.core, token);
        Ok(())
    }

    fn turn(&mut self, wait: Wait) -> Result<(), Errno> {
        self.queued = 0;
        // Tasks are still running during a turn that only submits.
        let has_run = wait != Wait::Submit && self.others.as_mut().is_some_and(Cluster::run_one);
        let others_next = self.others.as_ref().and_then(Cluster::next_deadline);
        let mut world = self.world.borrow_mut();
        if world.is_ending(self.core) {
            world.end_all(self.core);
            return Ok(());
        }
        if self.shared {
            return Ok(());
        }
        let next = world.next_event().into_iter().chain(others_next).min();
        let until = match wait {
            _ if has_run || world.has_ended(self.core) => world.now,
            Wait::Submit | Wait::Poll => world.now + Duration::from_micros(1),
            Wait::Until(deadline) => next.map_or(deadline, |next| next.min(deadline)),
            // Nothing is left that could wake the core.
            Wait::Completion => next.ok_or(Errno(libc::EDEADLK))?,
        };
        world.advance(until);
        Ok(())
    }

    fn reap(&mut self, into: &mut Vec<Completion>) {
        self.world.borrow_mut().reap(self.core, into);
    }

    fn capacity(&self) -> usize {
        2 * CAPACITY
    }

    fn now(&self) -> Instant {
        self.world.borrow().now
    }

    fn wall_clock(&self) -> SystemTime {
        let world = self.world.borrow();
        SystemTime::UNIX_EPOCH + Duration::from_nanos(world.now.as_nanos()) + world.machines[self.machine].clock_ahead
    }

    fn random(&mut self) -> u64 {
        self.world.borrow_mut().random_of(self.core)
    }

    fn names(&mut self) -> &mut dyn Names {
        self
    }

    fn sockets(&mut self) -> &mut dyn Sockets {
        self
    }

    fn start_core(&mut self, main: Main) {
        self.world.borrow_mut().starting.push((self.core, main));
        if !self.shared {
            self.others.get_or_insert_with(|| Cluster::of(self.world.clone()));
        }
    }
}

impl Drop for Simulator {
    fn drop(&mut self) {
        self.world.borrow_mut().remove_core(self.core);
    }
}

#[cfg(test)]
mod cluster_tests;
#[cfg(test)]
mod tests;
