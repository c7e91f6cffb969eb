//! The state that all machines share: time, randomness and pending events.

use std::collections::BTreeMap;
use std::os::fd::RawFd;
use std::time::Duration;

use super::Faults;
use super::disk::{Disk, Needs};
use super::files::OpenFile;
use super::inode::SECTOR;
use super::network::Network;
use super::{Happened, SplitMix, Trace, Work};
use crate::buf::ALIGNMENT;
use crate::driver::{Completion, NO_OFFSET, Op, Token};
use crate::error::Errno;
use crate::time::Instant;

/// The simulator's descriptors start here, above all descriptors of the kernel.
const FIRST_FD: RawFd = 1 << 24;

/// Identifies one run of a core. Numbers are never reused.
pub(super) type CoreId = usize;

pub(super) type Main = std::pin::Pin<Box<dyn Future<Output = ()>>>;

/// The core and operation that wait for a completion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Waiting {
    pub(super) core: CoreId,
    pub(super) token: Token,
}

/// How a core is ended from outside.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Ending {
    /// The process is killed. Operations that it had submitted to a disk may still happen.
    Kill,
    /// The machine loses power. Nothing more happens.
    PowerCut,
}

pub(super) enum Action {
    Read {
        fd: RawFd,
        buf: *mut u8,
        len: u32,
        offset: u64,
    },
    Write {
        fd: RawFd,
        buf: *const u8,
        len: u32,
        offset: u64,
        synced: bool,
    },
    /// Makes everything durable that had changed when the sync began.
    Sync {
        fd: RawFd,
        changes: u64,
    },
    End(i32),
}

pub(super) enum Event {
    Operation {
        waiting: Waiting,
        part: u8,
        action: Action,
    },
    /// The first piece in transit from one side of a connection arrives at the other.
    Arrival {
        connection: u64,
        from: usize,
    },
    /// A request for a connection arrives.
    Request {
        fd: RawFd,
    },
}

pub(super) struct Core {
    machine: usize,
    random: SplitMix,
    ended: Vec<Completion>,
    /// Operations that only a cancel request ends.
    hanging: Vec<Token>,
    ending: Option<Ending>,
}

pub(super) struct Machine {
    pub(super) disk: Disk,
    pub(super) faults: Faults,
    /// How far the machine's wall clock is ahead of the true time.
    pub(super) clock_ahead: Duration,
    pub(super) powered: bool,
    /// What its disk was asked to do.
    pub(super) work: Work,
    /// Writes to descriptors with O_DSYNC take this many times as long as others.
    dsync_slowness: u32,
}

pub(super) struct World {
    seed: u64,
    pub(super) now: Instant,
    pub(super) random: SplitMix,
    pub(super) machines: Vec<Machine>,
    cores: BTreeMap<CoreId, Core>,
    next_core: CoreId,
    next_fd: RawFd,
    /// Events by time. The second number is random and shuffles events that are due at the same time; the third makes the key
    /// unique.
    events: BTreeMap<(Instant, u64, u64), Event>,
    next_event: u64,
    pub(super) files: BTreeMap<RawFd, OpenFile>,
    pub(super) network: Network,
    pub(super) trace: Trace,
    pub(super) happened: Happened,
    /// Cores that were asked for and do not run yet: the first core of their program, and their main futures.
    pub(super) starting: Vec<(CoreId, Main)>,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            seed,
            now: Instant::from_nanos(1_000_000_000),
            random: SplitMix(seed),
            machines: Vec::new(),
            cores: BTreeMap::new(),
            next_core: 0,
            next_fd: FIRST_FD,
            events: BTreeMap::new(),
            next_event: 0,
            files: BTreeMap::new(),
            network: Network::default(),
            trace: Trace::default(),
            happened: Happened::default(),
            starting: Vec::new(),
        }
    }

    pub(super) fn add_machine(&mut self, disk: Disk) -> usize {
        let index = self.machines.len();
        // There are two kinds of disk, so that the durability probe can find either: O_DSYNC is clearly faster than a write and
        // its flush, or slower.
        let dsync_slowness = if SplitMix(self.seed ^ (index as u64 + 1) << 32).next().is_multiple_of(2) { 1 } else { 4 };
        let faults = Faults::default();
        self.machines.push(Machine {
            disk,
            faults,
            clock_ahead: Duration::ZERO,
            powered: true,
            work: Work::default(),
            dsync_slowness,
        });
        index
    }

    pub(super) fn add_core(&mut self, machine: usize) -> CoreId {
        let core = self.next_core;
        self.next_core += 1;
        let random = SplitMix(self.random.next());
        self.cores.insert(core, Core { machine, random, ended: Vec::new(), hanging: Vec::new(), ending: None });
        core
    }

    pub(super) fn remove_core(&mut self, core: CoreId) {
        self.cores.remove(&core);
    }

    pub(super) fn next_fd(&mut self) -> RawFd {
        self.next_fd += 1;
        self.next_fd - 1
    }

    // Chance.

    pub(super) fn below(&mut self, end: u64) -> u64 {
        self.random.next() % end.max(1)
    }

    /// Returns true `permille` times in a thousand.
    pub(super) fn chance(&mut self, permille: u32) -> bool {
        permille > 0 && self.below(1000) < u64::from(permille)
    }

    pub(super) fn random_of(&mut self, core: CoreId) -> u64 {
        self.cores.get_mut(&core).map_or(0, |core| core.random.next())
    }

    // Time.

    pub(super) fn at(&mut self, time: Instant, event: Event) {
        self.next_event += 1;
        let key = (time.max(self.now), self.random.next(), self.next_event);
        self.events.insert(key, event);
    }

    pub(super) fn after(&mut self, delay: Duration, event: Event) {
        self.at(self.now + delay, event);
    }

    pub(super) fn next_event(&self) -> Option<Instant> {
        self.events.first_key_value().map(|(key, _)| key.0)
    }

    /// Runs all events that are due until then.
    pub(super) fn advance(&mut self, until: Instant) {
        self.now = self.now.max(until);
        while let Some(entry) = self.events.first_entry() {
            if entry.key().0 > self.now {
                break;
            }
            let event = entry.remove();
            self.happen(event);
        }
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Operation { waiting, part, action } => self.carry_out(waiting, part, action),
            Event::Arrival { connection, from } => self.arrive(connection, from),
            Event::Request { fd } => self.request(fd),
        }
    }

    // Operations.

    pub(super) fn machine_of(&self, core: CoreId) -> usize {
        self.cores.get(&core).map_or(usize::MAX, |core| core.machine)
    }

    pub(super) fn faults(&self, core: CoreId) -> Faults {
        self.machines.get(self.machine_of(core)).map_or(Faults::default(), |machine| machine.faults)
    }

    pub(super) fn submit(&mut self, core: CoreId, token: Token, op: &Op) {
        let waiting = Waiting { core, token };
        let action = match *op {
            Op::Read { offset: NO_OFFSET, .. } => return self.hang(waiting),
            Op::Read { fd, buf, len, offset } => Action::Read { fd, buf, len, offset },
            Op::Write { fd, buf, len, offset } => Action::Write { fd, buf, len, offset, synced: false },
            Op::WriteSync { fd, buf, len, offset } => Action::Write { fd, buf, len, offset, synced: true },
            Op::Sync { fd } => self.sync_action(core, fd),
            Op::Recv { fd, buf, len, .. } => return self.receive(waiting, fd, buf, len as usize),
            Op::Send { fd, buf, len } => return self.send(waiting, fd, buf, len as usize),
            Op::Accept { fd } => return self.accept(waiting, fd),
            Op::Connect { fd, address, len } => return self.connect(waiting, fd, address, len),
            Op::Poll { .. } => Action::End(-libc::ENOSYS),
        };
        self.schedule(waiting, 0, action);
    }

    fn hang(&mut self, waiting: Waiting) {
        if let Some(core) = self.cores.get_mut(&waiting.core) {
            core.hanging.push(waiting.token);
        }
    }

    pub(super) fn cancel(&mut self, core: CoreId, token: Token) {
        let waiting = Waiting { core, token };
        let hanging = self.cores.get_mut(&core).map(|core| &mut core.hanging);
        if let Some(hanging) = hanging
            && let Some(index) = hanging.iter().position(|hanging| *hanging == token)
        {
            hanging.swap_remove(index);
            self.end(waiting, 0, -libc::ECANCELED);
        } else {
            self.cancel_socket(waiting);
        }
    }

    fn schedule(&mut self, waiting: Waiting, part: u8, action: Action) {
        // Between 10 us and 1 ms, with most delays short.
        let us = 10 + self.random.next() % (1 + self.random.next() % 990);
        let dsync = matches!(action, Action::Write { fd, .. } if self.files.get(&fd).is_some_and(|file| file.dsync));
        let machine = self.machines.get(self.machine_of(waiting.core)).filter(|_| dsync);
        let dsync_slowness = machine.map_or(1, |machine| machine.dsync_slowness);
        let disk_slowness = self.faults(waiting.core).disk_slowness.max(1);
        self.happened.slow_operations += u64::from(disk_slowness > 1);
        let slowness = disk_slowness * dsync_slowness;
        self.after(Duration::from_micros(us) * slowness, Event::Operation { waiting, part, action });
    }

    pub(super) fn end(&mut self, Waiting { core, token }: Waiting, part: u8, result: i32) {
        self.trace.add(self.now.as_nanos());
        self.trace.add((core as u64) << 48 | u64::from(token.slot) << 32 | u64::from(part) << 31 | u64::from(result as u32 >> 1));
        if let Some(core) = self.cores.get_mut(&core) {
            core.ended.push(Completion { token, part, result, more_ready: false });
        }
    }

    pub(super) fn has_ended(&self, core: CoreId) -> bool {
        self.cores.get(&core).is_some_and(|core| !core.ended.is_empty())
    }

    pub(super) fn reap(&mut self, core: CoreId, into: &mut Vec<Completion>) {
        if let Some(core) = self.cores.get_mut(&core) {
            into.append(&mut core.ended);
        }
    }

    // The end of a core.

    pub(super) fn set_ending(&mut self, core: CoreId, ending: Ending) {
        if let Some(core) = self.cores.get_mut(&core) {
            core.ending = Some(ending);
        }
    }

    pub(super) fn is_ending(&self, core: CoreId) -> bool {
        self.cores.get(&core).is_some_and(|core| core.ending.is_some())
    }

    /// Ends all disk operations of a core now. After a kill each of them may or may not be carried out, after a power cut none
    /// is.
    pub(super) fn end_all(&mut self, core: CoreId) {
        let of_core = |event: &Event| matches!(event, Event::Operation { waiting, .. } if waiting.core == core);
        let kill = self.cores.get(&core).is_some_and(|core| core.ending == Some(Ending::Kill));
        loop {
            let keys: Vec<_> = self.events.iter().filter(|(_, event)| of_core(event)).map(|(key, _)| *key).collect();
            if keys.is_empty() {
                return;
            }
            for key in keys {
                let Some(Event::Operation { waiting, part, action }) = self.events.remove(&key) else { continue };
                if kill && self.random.next().is_multiple_of(2) {
                    self.carry_out(waiting, part, action);
                    continue;
                }
                self.end(waiting, part, -libc::ECANCELED);
                if matches!(action, Action::Write { synced: true, .. }) {
                    self.end(waiting, 1, -libc::ECANCELED);
                }
            }
        }
    }

    // Files.

    fn carry_out(&mut self, waiting: Waiting, part: u8, action: Action) {
        match action {
            Action::End(result) => self.end(waiting, part, result),
            Action::Read { fd, buf, len, offset } => {
                let result = self.read(waiting.core, fd, buf, len as usize, offset);
                self.end(waiting, part, count(result));
            }
            Action::Write { fd, buf, len, offset, synced } => {
                // SAFETY: the submitter keeps len bytes at buf readable until it has reaped the completion.
                let bytes = unsafe { std::slice::from_raw_parts(buf, len as usize) };
                let result = self.write(waiting.core, fd, bytes, offset);
                self.end(waiting, part, count(result));
                if synced {
                    // The flush begins when the write is done. A failed or short write cancels it.
                    let action = if result == Ok(len as usize) {
                        self.sync_action(waiting.core, fd)
                    } else {
                        Action::End(-libc::ECANCELED)
                    };
                    self.schedule(waiting, 1, action);
                }
            }
            Action::Sync { fd, changes } => match self.sync(waiting.core, fd, changes) {
                Ok(count) => self.end(waiting, part, count as i32),
                // The data is lost before the error is reported, so an overlapping sync may report success first.
                Err(Errno(errno)) => self.schedule(waiting, part, Action::End(-errno)),
            },
        }
    }

    fn sync_action(&self, core: CoreId, fd: RawFd) -> Action {
        Action::Sync { fd, changes: self.machines[self.machine_of(core)].disk.changes() }
    }

    fn work_of(&mut self, core: CoreId) -> &mut Work {
        let machine = self.machine_of(core);
        &mut self.machines[machine].work
    }

    fn transfer_len(&mut self, core: CoreId, file: &OpenFile, len: usize, offset: u64) -> Result<usize, Errno> {
        let faults = self.faults(core);
        if self.chance(faults.interrupted) {
            self.happened.interrupted += 1;
            return Err(Errno(if self.random.next().is_multiple_of(2) { libc::EINTR } else { libc::EAGAIN }));
        }
        if file.direct && !(len.is_multiple_of(ALIGNMENT) && offset.is_multiple_of(ALIGNMENT as u64)) {
            return Err(Errno(libc::EINVAL));
        }
        if len > 1 && self.chance(faults.short_transfers) {
            self.happened.short_transfers += 1;
            let unit = if file.direct { SECTOR } else { 1 };
            return Ok(self.random.next() as usize % len.div_ceil(unit) * unit);
        }
        Ok(len)
    }

    fn read(&mut self, core: CoreId, fd: RawFd, buf: *mut u8, len: usize, offset: u64) -> Result<usize, Errno> {
        let file = self.file(fd)?;
        // A read must not return 0 bytes, because that means the end of the file.
        let len = match self.transfer_len(core, &file, len, offset)? {
            0 => len.min(SECTOR),
            len => len,
        };
        self.work_of(core).read_bytes += len as u64;
        let faults = self.faults(core);
        if self.chance(faults.failed_reads) {
            self.happened.failed_reads += 1;
            return Err(Errno(libc::EIO));
        }
        let count = file.node.read(offset, len, |at, bytes| {
            // SAFETY: the submitter keeps len bytes at buf writable until it has reaped the completion,
            // and read gives pieces within those.
            unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr(), buf.add(at), bytes.len()) }
        })?;
        if count > 0 && self.chance(faults.flipped_reads) {
            self.happened.flipped_reads += 1;
            let (at, bit) = (self.below(count as u64) as usize, 1 << self.below(8));
            // SAFETY: as above; at is within what was read.
            unsafe { *buf.add(at) ^= bit };
        }
        Ok(count)
    }

    fn write(&mut self, core: CoreId, fd: RawFd, bytes: &[u8], offset: u64) -> Result<usize, Errno> {
        let file = self.file(fd)?;
        if !file.writable {
            return Err(Errno(libc::EBADF));
        }
        let len = self.transfer_len(core, &file, bytes.len(), offset)?;
        let disk = self.machines[self.machine_of(core)].disk.clone();
        let (faults, size, space) = (self.faults(core), file.node.size()?, file.node.space()?);
        if let Some(no_space) = faults.no_space().filter(|_| offset + len as u64 > space) {
            self.happened.refused_for_space += 1;
            return Err(no_space);
        }
        if self.chance(faults.failed_writes) {
            self.happened.failed_writes += 1;
            for (index, sector) in bytes.chunks(SECTOR).enumerate() {
                if self.random.next().is_multiple_of(2) {
                    disk.write(&file.node, offset + (index * SECTOR) as u64, sector)?;
                }
            }
            return Err(Errno(libc::EIO));
        }
        let mut place = offset;
        if self.chance(faults.misdirected_writes) {
            place = self.below(size.max(offset) / SECTOR as u64 + 1) * SECTOR as u64;
            self.happened.misdirected_writes += u64::from(place != offset);
        }
        disk.write(&file.node, place, bytes.get(..len).unwrap_or(bytes))?;
        self.work_of(core).written_bytes += len as u64;
        if file.dsync {
            self.work_of(core).flushes += 1;
            let failed = self.chance(faults.failed_syncs);
            let written = place as usize..place as usize + len;
            disk.end_written(&file.node, written, !failed)?;
            if failed {
                self.happened.failed_syncs += 1;
                return Err(Errno(libc::EIO));
            }
        }
        Ok(len)
    }

    // Names.

    /// Whether a change of names or lengths succeeds.
    pub(super) fn may_change(&mut self, core: CoreId, needs: Needs) -> Result<(), Errno> {
        let faults = self.faults(core);
        if self.chance(faults.failed_names) {
            self.happened.failed_names += 1;
            return Err(Errno(libc::EIO));
        }
        // A directory may still have room in the blocks that it has.
        if let Some(no_space) = faults.no_space().filter(|_| needs == Needs::Room)
            && self.chance(500)
        {
            self.happened.names_refused_for_space += 1;
            return Err(no_space);
        }
        Ok(())
    }

    /// Whether reading names succeeds.
    pub(super) fn may_read(&mut self, core: CoreId) -> Result<(), Errno> {
        if self.chance(self.faults(core).failed_reads) {
            self.happened.failed_reads += 1;
            return Err(Errno(libc::EIO));
        }
        Ok(())
    }

    fn sync(&mut self, core: CoreId, fd: RawFd, changes: u64) -> Result<usize, Errno> {
        let file = self.file(fd)?;
        let disk = self.machines[self.machine_of(core)].disk.clone();
        self.work_of(core).flushes += 1;
        if self.chance(self.faults(core).failed_syncs) {
            self.happened.failed_syncs += 1;
            disk.forget(&file.node, changes);
            return Err(Errno(libc::EIO));
        }
        disk.sync(&file.node, changes);
        if file.shares_flushes_of.is_some() {
            for other in self.files.values().filter(|other| other.shares_flushes_of == file.shares_flushes_of) {
                other.node.file()?.borrow_mut().sync_overwrites(changes);
            }
        }
        Ok(0)
    }
}

fn count(result: Result<usize, Errno>) -> i32 {
    match result {
        Ok(count) => i32::try_from(count).unwrap_or(i32::MAX),
        Err(Errno(errno)) => -errno,
    }
}
