//! Tests of properties that must hold at every step, whatever the load.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::driver::random::SplitMix;
use crate::sched::{Class, DeviceModel, Kind, Request, Scheduler, Ticket};
use crate::time::Instant;

/// Miri takes a thousand times as long, so it runs less.
const SEEDS: u64 = if cfg!(miri) { 1 } else { 100 };
const STEPS: u64 = if cfg!(miri) { 200 } else { 2000 };
/// The same value as in the scheduler.
const BURST_ALONE_NS: u64 = 5_000_000;

/// A scheduler and a clock, with what is known about them from the outside.
struct World {
    scheduler: Scheduler<u64>,
    random: SplitMix,
    now: Instant,
    next_id: u64,
    waiting: BTreeMap<u64, Request<u64>>,
    flying: Vec<(u64, Ticket)>,
    begun: Vec<(Instant, Ticket)>,
}

fn model(random: &mut SplitMix) -> DeviceModel {
    let mut below = |bound: u64| random.next() % bound;
    let mut model = DeviceModel {
        read_iops: 1000 + below(500_000),
        write_iops: 1000 + below(500_000),
        read_bytes_per_s: (10 << 20) + below(4 << 30),
        write_bytes_per_s: (10 << 20) + below(4 << 30),
        ..DeviceModel::default()
    };
    model.caps.page_reads_in_flight = 1 + (random.next() % 64) as u32;
    model.caps.wal_in_flight = 32 + (random.next() % 128) as u32;
    model.caps.background_in_flight = 1 + (random.next() % 64) as u32;
    model.caps.background_piece_bytes = 4096 << (random.next() % 7);
    model.caps.background_in_flight_bytes_beside = u64::from(model.caps.background_piece_bytes) << (random.next() % 3);
    model.caps.background_in_flight_bytes = model.caps.background_in_flight_bytes_beside << (random.next() % 5);
    model
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = SplitMix(seed);
        let scheduler = Scheduler::new(model(&mut random));
        let now = Instant::from_nanos(1_000_000_000);
        Self { scheduler, random, now, next_id: 0, waiting: BTreeMap::new(), flying: Vec::new(), begun: Vec::new() }
    }

    fn submit(&mut self, class: Class, kind: Kind, bytes: u32) -> bool {
        let request = Request { id: self.next_id, class, kind, bytes };
        let room = self.scheduler.has_room(class);
        let taken = self.scheduler.submit(self.now, request);
        assert_eq!(taken.is_ok(), room, "a queue is full when it says so");
        if taken.is_ok() {
            self.waiting.insert(self.next_id, request);
            self.next_id += 1;
        }
        taken.is_ok()
    }

    /// Submits an operation of `class`, no larger than a file would make it.
    fn submit_some(&mut self, class: Class) -> bool {
        let piece = self.scheduler.piece_bytes(class, self.now).min(256 << 10);
        let bytes = (4096 * (1 + self.random.next() % 64) as u32).min(piece);
        let kind = match (class, self.random.next() % 4) {
            (Class::PageRead | Class::Scrub, _) | (Class::Compaction, 0 | 1) => Kind::Read,
            (_, 3) => Kind::Sync,
            _ => Kind::Write,
        };
        self.submit(class, kind, if kind == Kind::Sync { 0 } else { bytes })
    }

    fn waits(&self, class: Class) -> bool {
        self.waiting.values().any(|request| request.class == class)
    }

    fn in_flight(&self, of: impl Fn(&Ticket) -> bool) -> (u32, u64) {
        let flying = self.flying.iter().filter(|(_, ticket)| of(ticket));
        flying.fold((0, 0), |(count, bytes), (_, ticket)| (count + 1, bytes + u64::from(ticket.bytes)))
    }

    /// Begins all operations that may begin, and checks the rules at each step and at the end.
    fn pump(&mut self) {
        loop {
            let caps = self.scheduler.model().caps;
            let could = |class, max| self.waits(class) && self.in_flight(|t| t.class == class).0 < max;
            let wal_could = could(Class::Wal, caps.wal_in_flight);
            let reads_could = could(Class::PageRead, caps.page_reads_in_flight);
            let wakes = self.scheduler.wakes_at(self.now);
            let Some((id, ticket)) = self.scheduler.next(self.now) else {
                assert!(!wal_could, "WAL waits, and there is a place for it");
                assert!(!reads_could, "a page read waits, and there is a place for it");
                break;
            };
            assert!(wakes.is_some_and(|wakes| wakes <= self.now), "a core that sleeps now would not let {} begin", ticket.class);
            assert!(!wal_could || ticket.class == Class::Wal, "{} began before WAL that waited", ticket.class);
            assert!(!reads_could || ticket.class <= Class::PageRead, "{} began before a page read", ticket.class);
            let request = self.waiting.remove(&id).expect("begins once, and only what was submitted");
            assert_eq!((request.class, request.kind, request.bytes), (ticket.class, ticket.kind, ticket.bytes));
            self.flying.push((id, ticket));
            self.begun.push((self.now, ticket));
            self.check_caps(&ticket);
        }
        let wakes = self.scheduler.wakes_at(self.now);
        assert!(wakes.is_none_or(|wakes| wakes > self.now), "woken at once, and for nothing");
        let background_waits = Class::ALL.into_iter().any(|class| class.is_background() && self.waits(class));
        let background_flies = self.in_flight(|t| t.class.is_background()).0 > 0;
        if background_waits && !background_flies {
            // Only a pause or the bucket may hold back background operations now, and both have an end.
            assert!(wakes.is_some(), "background waits for nothing");
        }
    }

    fn check_caps(&self, ticket: &Ticket) {
        let caps = self.scheduler.model().caps;
        assert!(self.in_flight(|t| t.class == Class::PageRead).0 <= caps.page_reads_in_flight);
        assert!(self.in_flight(|t| t.class == Class::Wal).0 <= caps.wal_in_flight);
        if ticket.class.is_background() {
            let (count, bytes) = self.in_flight(|t| t.class.is_background());
            assert!(count <= caps.background_in_flight, "{count} background operations in flight");
            assert!(bytes <= caps.background_in_flight_bytes || count == 1, "{bytes} bytes of background in flight");
            let others = self.in_flight(|t| !t.class.is_background()).0 > 0;
            assert!(!others || bytes <= caps.background_in_flight_bytes_beside || count == 1, "{bytes} bytes beside others");
        }
    }

    fn complete_some(&mut self) {
        if self.flying.is_empty() {
            return;
        }
        let index = self.random.next() as usize % self.flying.len();
        let (_, ticket) = self.flying.swap_remove(index);
        if self.random.next().is_multiple_of(50) {
            self.scheduler.undo(&ticket);
        } else {
            let took = self.now.saturating_duration_since(ticket.begun);
            self.scheduler.complete(self.now, &ticket, took);
        }
    }

    fn advance(&mut self, micros: u64) {
        self.now += Duration::from_micros(micros);
    }

    /// The device time that an operation takes, computed from the documentation of the model.
    fn cost_ns(&self, ticket: &Ticket) -> u64 {
        let model = self.scheduler.model();
        let (iops, bandwidth) = match ticket.kind {
            Kind::Read => (model.read_iops, model.read_bytes_per_s),
            _ => (model.write_iops, model.write_bytes_per_s),
        };
        let transfer = |bytes: u64| bytes * 1_000_000_000 / bandwidth;
        (1_000_000_000 / iops).max(transfer(u64::from(ticket.bytes).min(8192)))
            + transfer(u64::from(ticket.bytes).saturating_sub(8192))
    }

    /// The largest amount by which background operations exceeded `parts` millionths of the time, over all spans of time. Also
    /// returns the cost of the largest operation.
    fn excess_ns(&self, parts: u64) -> (u64, u64) {
        let (mut excess, mut largest, mut operation, mut last) = (0u64, 0, 0, None);
        for (at, ticket) in self.begun.iter().filter(|(_, ticket)| ticket.class.is_background()) {
            let passed = last.map_or(0, |last| at.saturating_duration_since(last).as_nanos() as u64);
            let cost = self.cost_ns(ticket);
            excess = excess.saturating_sub(passed * parts / 1_000_000) + cost;
            (largest, operation, last) = (largest.max(excess), operation.max(cost), Some(*at));
        }
        (largest, operation)
    }
}

#[test]
fn the_rules_hold_at_every_step_of_random_histories() {
    let (mut begun, mut full, mut withdrawn) = (0, 0, 0);
    for seed in 0..SEEDS {
        let mut world = World::new(seed);
        // Each phase lasts for a while and has other busy classes.
        let mut busy = 0;
        for step in 0..STEPS {
            if step % 200 == 0 {
                busy = world.random.next();
            }
            let class = Class::ALL[world.random.next() as usize % Class::COUNT];
            // Single requests hardly ever fill a queue, so every fifth history has a burst that does.
            if seed % 5 == 4 && step == STEPS / 2 {
                while world.submit_some(class) {}
            }
            match world.random.next() % 10 {
                0..6 if busy >> class.index() & 1 == 1 => full += u64::from(!world.submit_some(class)),
                6..9 => world.complete_some(),
                9 if world.random.next().is_multiple_of(8) => {
                    let id = world.waiting.keys().nth(world.random.next() as usize % world.waiting.len().max(1)).copied();
                    if let Some(request) = id.and_then(|id| world.waiting.get_mut(&id))
                        && request.class.is_background()
                        && world.random.next().is_multiple_of(2)
                    {
                        let before = std::mem::replace(&mut request.class, Class::Wal);
                        world.scheduler.move_to(Class::Wal, world.now, before, request.id);
                    } else if let Some(request) = id.and_then(|id| world.waiting.remove(&id)) {
                        assert_eq!(world.scheduler.withdraw(request.class, request.id), Some(request));
                        assert_eq!(world.scheduler.withdraw(request.class, request.id), None);
                        withdrawn += 1;
                    }
                }
                _ => {
                    let micros = world.random.next() % 300 * (1 + 100 * u64::from(world.random.next().is_multiple_of(100)));
                    world.advance(micros);
                }
            }
            world.pump();
        }
        // Once nothing new is submitted, everything must finish.
        let mut steps = 0;
        while !(world.waiting.is_empty() && world.flying.is_empty()) {
            steps += 1;
            assert!(steps < 1_000_000, "seed {seed}: {} wait for ever", world.waiting.len());
            if world.flying.is_empty() {
                world.now = world.scheduler.wakes_at(world.now).expect("what waits is woken");
            }
            world.complete_some();
            world.pump();
        }
        let (excess, operation) = world.excess_ns(1_000_000);
        // The tokens of undone operations may be used again.
        let undone = 40 * operation;
        assert!(excess <= BURST_ALONE_NS + 2 * operation + undone, "seed {seed}: {excess} ns over the bucket");
        for class in Class::ALL {
            assert_eq!((world.scheduler.queued(class), world.scheduler.in_flight(class)), (0, 0));
        }
        begun += world.begun.len();
    }
    assert!(cfg!(miri) || begun > 50_000 && full > 10 && withdrawn > 500, "{begun} {full} {withdrawn}");
}

/// All classes want more than the device can do. All must make progress, background classes according to their weights.
#[test]
#[cfg_attr(miri, ignore = "takes too long")]
fn no_class_starves() {
    for seed in 0..8 {
        let mut world = World::new(seed);
        let begin = world.now;
        let mut longest = [Duration::ZERO; Class::COUNT];
        let mut counted = 0;
        while world.now.saturating_duration_since(begin) < Duration::from_secs(2) {
            for class in [Class::PageRead, Class::Flush, Class::Compaction, Class::Scrub] {
                while world.scheduler.queued(class) < 40
                    && world.submit(class, if class == Class::PageRead { Kind::Read } else { Kind::Write }, 8192)
                {
                }
            }
            if world.random.next().is_multiple_of(4) {
                world.submit(Class::Wal, Kind::Write, 8192);
            }
            world.pump();
            for (_, ticket) in &world.begun[counted..] {
                let waited = ticket.released.saturating_duration_since(ticket.submitted);
                let place = &mut longest[ticket.class.index()];
                *place = waited.max(*place);
            }
            counted = world.begun.len();
            // A quarter of the operations in flight ends.
            for _ in 0..world.flying.len().div_ceil(4) {
                world.complete_some();
            }
            world.advance(200);
        }
        let count = |class: Class| world.begun.iter().filter(|(_, ticket)| ticket.class == class).count();
        let [wal, reads, flush, compaction, scrub] = Class::ALL.map(count);
        assert!(wal > 100 && reads > 100, "seed {seed}: {wal} {reads}");
        assert_eq!(longest[Class::Wal.index()], Duration::ZERO, "seed {seed}: WAL waited");
        // The ratio must be 8 : 4 : 1, because all these operations cost the same.
        assert!(scrub > 0 && flush > scrub * 6 && flush < scrub * 10 + 10, "seed {seed}: {flush} {compaction} {scrub}");
        assert!(compaction > scrub * 3 && compaction < scrub * 5 + 5, "seed {seed}: {flush} {compaction} {scrub}");
        // 40 scrubs wait, and scrub gets a thirteenth of the background time. That is either a thirteenth of the least share of
        // the device, or of one operation at a time, which ends after some of the steps above.
        let cost = world.cost_ns(&world.begun.iter().find(|(_, t)| t.class == Class::Scrub).unwrap().1);
        let each = (cost * 1000 / u64::from(world.scheduler.model().caps.background_share_min)).max(1_000_000);
        let bound = Duration::from_nanos(42 * 13 * each);
        assert!(longest[Class::Scrub.index()] <= bound, "seed {seed}: {longest:?} {bound:?}");
    }
}

/// There is always WAL in flight, but no page read to learn from. So background operations must get exactly their initial share.
#[test]
#[cfg_attr(miri, ignore = "takes too long")]
fn the_bucket_bounds_background_and_gives_all_of_its_share() {
    for seed in 0..20 {
        let mut world = World::new(seed);
        let begin = world.now;
        world.submit(Class::Wal, Kind::Write, 8192);
        world.pump();
        assert_eq!(world.flying.len(), 1);
        let span = Duration::from_secs(3);
        while world.now.saturating_duration_since(begin) < span {
            let piece = world.scheduler.piece_bytes(Class::Flush, world.now);
            while world.scheduler.queued(Class::Flush) < 4 && world.submit(Class::Flush, Kind::Write, piece) {}
            world.pump();
            // The device is fast, so only the bucket limits the operations. The WAL operation at index 0 stays in flight.
            for (_, ticket) in world.flying.drain(1..) {
                world.scheduler.complete(world.now, &ticket, Duration::ZERO);
            }
            world.pump();
            let wakes = world.scheduler.wakes_at(world.now);
            world.now = wakes.filter(|_| world.flying.len() == 1).unwrap_or(world.now + Duration::from_micros(1));
        }
        let (excess, operation) = world.excess_ns(300_000);
        let piece_ns = operation;
        assert!(excess <= 2 * operation + piece_ns, "seed {seed}: {excess} ns over the share, an operation is {operation}");
        let used: u64 = world.begun.iter().skip(1).map(|(_, ticket)| world.cost_ns(ticket)).sum();
        let elapsed = world.now.saturating_duration_since(begin).as_nanos() as u64;
        assert!(used + 2 * operation >= elapsed * 299 / 1000, "seed {seed}: {used} of {elapsed} ns");
    }
}

#[test]
fn background_backs_off_when_reads_come_and_speeds_up_when_they_are_gone() {
    let mut world = World::new(1);
    let caps = world.scheduler.model().caps;
    assert_eq!(world.scheduler.piece_bytes(Class::Flush, world.now), caps.background_in_flight_bytes as u32);
    assert_eq!(world.scheduler.background_share(), 1_000_000);
    world.submit(Class::PageRead, Kind::Read, 8192);
    world.pump();
    assert_eq!(world.scheduler.piece_bytes(Class::Flush, world.now), caps.background_piece_bytes);
    for _ in 0..50 {
        world.submit(Class::Flush, Kind::Write, caps.background_piece_bytes);
    }
    world.pump();
    assert_eq!(world.scheduler.background_share(), 300_000);
    let (_, bytes) = world.in_flight(|ticket| ticket.class == Class::Flush);
    assert!(bytes > 0 && bytes <= caps.background_in_flight_bytes_beside);
    // Slow reads lower the share, but not below its minimum.
    for _ in 0..2000 {
        world.complete_some();
        world.submit(Class::PageRead, Kind::Read, 8192);
        world.submit(Class::Flush, Kind::Write, caps.background_piece_bytes);
        world.pump();
        world.advance(50_000);
    }
    assert_eq!(world.scheduler.background_share(), 100_000);
    // After the last read has ended and some time has passed, background operations have the device to themselves.
    while !world.flying.is_empty() || !world.waiting.is_empty() {
        world.complete_some();
        world.advance(20_000);
        world.pump();
    }
    world.advance(500_000);
    world.submit(Class::Flush, Kind::Write, 4096);
    world.pump();
    assert_eq!(world.scheduler.background_share(), 1_000_000);
    assert_eq!(world.scheduler.piece_bytes(Class::Flush, world.now), caps.background_in_flight_bytes as u32);
}
