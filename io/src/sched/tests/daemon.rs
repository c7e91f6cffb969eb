//! The cores of a daemon and their device, on the tests' clock. A core takes a turn only when a real one would.

use std::collections::BTreeMap;
use std::time::Duration;

use super::device::Device;
use crate::cores::{CoreId, Seat, SharedDisk};
use crate::sched::{Class, DeviceModel, Kind, Request, Scheduler, Ticket};
use crate::time::Instant;

/// Time that a core takes to wake up when another one asks it to.
pub(super) const WAKING: Duration = Duration::from_micros(30);

/// What a core does.
#[derive(Clone, Copy, Default)]
pub(super) struct Work {
    /// Page reads that it always has under way.
    pub(super) reads: usize,
    pub(super) wal: usize,
    /// The class in which it always has writes waiting, and their largest size.
    pub(super) background: Option<(Class, u32)>,
    /// Time that its tasks take after each turn.
    pub(super) busy: Duration,
}

pub(super) struct Core {
    scheduler: Scheduler<()>,
    seat: Seat,
    work: Work,
    /// Operations in flight, by their ends and numbers.
    in_flight: BTreeMap<(Instant, usize), Ticket>,
    wakes: Option<Instant>,
    busy_until: Instant,
    pub(super) turns: u64,
}

/// An operation that has begun.
pub(super) struct Begun {
    pub(super) core: usize,
    pub(super) ticket: Ticket,
    pub(super) ends: Instant,
}

pub(super) struct Daemon {
    pub(super) now: Instant,
    pub(super) cores: Vec<Core>,
    pub(super) begun: Vec<Begun>,
    device: Device,
}

impl Daemon {
    pub(super) fn new(seed: u64, model: &DeviceModel, work: &[Work]) -> Daemon {
        let (disk, now) = (SharedDisk::new(work.len(), model.clone()), Instant::from_nanos(1_000_000_000));
        let core = |(number, work): (usize, &Work)| {
            let mut scheduler = Scheduler::new(model.clone());
            let seat = match number {
                0 => disk.first_seat(&mut scheduler),
                _ => disk.seat(CoreId::of_test(number), &mut scheduler),
            };
            Core { scheduler, seat, work: *work, in_flight: BTreeMap::new(), wakes: Some(now), busy_until: now, turns: 0 }
        };
        Daemon { now, cores: work.iter().enumerate().map(core).collect(), begun: Vec::new(), device: Device::new(seed) }
    }

    /// Gives a core other work. Its waiting background operations are withdrawn.
    pub(super) fn set_work(&mut self, core: usize, work: Work) {
        let core = &mut self.cores[core];
        while core.work.background.is_some_and(|(class, _)| core.scheduler.withdraw(class, ()).is_some()) {}
        (core.work, core.wakes) = (work, Some(self.now));
    }

    /// Keeps a core from taking turns.
    pub(super) fn stall(&mut self, core: usize, span: Duration) {
        self.cores[core].busy_until = self.now + span;
    }

    /// Runs for `span`. Afterwards, `begun` has the operations of that time.
    pub(super) fn run(&mut self, span: Duration) {
        let end = self.now + span;
        self.begun.clear();
        let due = |(number, core): (usize, &Core)| {
            let ends = core.in_flight.first_key_value().map(|((ends, _), _)| *ends);
            Some((core.wakes.into_iter().chain(ends).min()?.max(core.busy_until), number))
        };
        while let Some((at, number)) = self.cores.iter().enumerate().filter_map(due).min().filter(|(at, _)| *at < end) {
            self.now = self.now.max(at);
            self.turn(number);
        }
        self.now = end;
    }

    fn turn(&mut self, number: usize) {
        let (now, core) = (self.now, &mut self.cores[number]);
        let Core { scheduler, seat, work, in_flight, .. } = core;
        seat.listen(scheduler, now);
        while let Some(entry) = in_flight.first_entry().filter(|entry| entry.key().0 <= now) {
            let ((ends, _), ticket) = entry.remove_entry();
            scheduler.complete(now, &ticket, ends - ticket.begun);
        }
        let woken = seat.tell_background(scheduler, now);
        for (class, kind, depth) in [(Class::PageRead, Kind::Read, work.reads), (Class::Wal, Kind::Write, work.wal)] {
            while scheduler.queued(class) + (scheduler.in_flight(class) as usize) < depth {
                scheduler.submit(now, Request { id: (), class, kind, bytes: 8192 }).unwrap();
            }
        }
        while let Some((class, bytes)) = work.background.filter(|(class, _)| scheduler.queued(*class) < 40) {
            let bytes = bytes.min(scheduler.piece_bytes(class, now));
            scheduler.submit(now, Request { id: (), class, kind: Kind::Write, bytes }).unwrap();
        }
        seat.listen(scheduler, now);
        while let Some(((), ticket)) = seat.next(scheduler, now) {
            let ends = self.device.serve(now, ticket.kind, ticket.bytes);
            in_flight.insert((ends, self.begun.len()), ticket);
            self.begun.push(Begun { core: number, ticket, ends });
        }
        let woken = [woken, seat.tell(scheduler, now)];
        core.wakes = seat.wakes_at(scheduler, now);
        assert!(core.wakes.is_none_or(|wakes| wakes > now), "core {number} would spin");
        (core.busy_until, core.turns) = (now + core.work.busy, core.turns + 1);
        for other in woken.into_iter().flatten() {
            let wakes = &mut self.cores[other.index()].wakes;
            *wakes = wakes.iter().copied().chain([now + WAKING]).min();
        }
    }

    pub(super) fn background(&self) -> impl Iterator<Item = &Begun> {
        self.begun.iter().filter(|begun| begun.ticket.class.is_background())
    }

    /// The background bytes of each core.
    pub(super) fn bytes(&self) -> Vec<u64> {
        let of = |core| self.background().filter(|begun| begun.core == core).map(|begun| u64::from(begun.ticket.bytes)).sum();
        (0..self.cores.len()).map(of).collect()
    }

    /// The largest sum of `weight` over the operations that were in flight at the same time.
    pub(super) fn most_in_flight(&self, weight: impl Fn(&Ticket) -> u32) -> u64 {
        let changes = self.begun.iter().flat_map(|Begun { ticket, ends, .. }| {
            [(ticket.begun, i64::from(weight(ticket))), (*ends, -i64::from(weight(ticket)))]
        });
        let mut changes: Vec<_> = changes.collect();
        changes.sort_unstable();
        changes.iter().fold((0, 0), |(sum, most), (_, change)| (sum + change, most.max(sum + change))).1 as u64
    }

    pub(super) fn read_p99_us(&self) -> u64 {
        let reads = self.begun.iter().filter(|begun| begun.ticket.class == Class::PageRead);
        let mut took: Vec<_> = reads.map(|read| (read.ends - read.ticket.submitted).as_micros() as u64).collect();
        let place = took.len() * 99 / 100;
        *took.select_nth_unstable(place).1
    }
}
