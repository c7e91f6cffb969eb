//! The scheduler's state machine.

pub(crate) mod shared;

use std::collections::VecDeque;
use std::time::Duration;

use super::baseline::Baseline;
use super::bucket::{Bucket, WHOLE};
use super::learner::{Learner, Verdict};
use super::model::{DeviceModel, PAGE_BYTES};
use super::{Class, Kind};
use crate::time::Instant;
use shared::Others;

/// Length limits for the queue of a foreground class and of a background class.
const FOREGROUND_QUEUED_MAX: usize = 1024;
const BACKGROUND_QUEUED_MAX: usize = 128;
/// How long background operations still leave room for further page reads after the last one.
const BESIDE_READS: Duration = Duration::from_millis(500);
/// The same for WAL. A continuous stream of it writes more often than this, and an occasional manifest should not hold background
/// operations back for long.
const BESIDE_WAL: Duration = Duration::from_millis(50);
/// Page reads tell something about background operations if there were some within this time.
const FELT: Duration = Duration::from_millis(20);
/// While there are page reads, background operations pause for this long now and then: each second, and more often at first. That
/// shows how long reads currently take without them.
const PAUSE: Duration = Duration::from_millis(25);
const PAUSE_EVERY: Duration = Duration::from_millis(1000);
const PAUSE_EVERY_AT_FIRST: Duration = Duration::from_millis(150);
const PAUSES_AT_FIRST: u64 = 20;
/// Only reads from the middle of a pause count. They must begin this long after the last background operation ended, and this
/// long before the next one may begin. A slow read that began later would not be alone until its end.
const SETTLE: Duration = Duration::from_millis(3);
const LAST: Duration = Duration::from_millis(5);
/// The burst of the bucket when there are no other operations, in device time.
const BURST_ALONE: Duration = Duration::from_millis(5);

/// An operation that waits to begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request<T> {
    pub id: T,
    pub class: Class,
    pub kind: Kind,
    pub bytes: u32,
}

/// An operation that has begun. The caller returns the ticket when it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    pub class: Class,
    pub kind: Kind,
    pub bytes: u32,
    pub submitted: Instant,
    /// When the scheduler released the operation.
    pub released: Instant,
    /// When the operation went to the device, perhaps together with others.
    pub begun: Instant,
    /// Number of page reads that were waiting or in flight when this operation arrived, including itself.
    depth: u32,
}

struct Waiting<T> {
    request: Request<T>,
    submitted: Instant,
    depth: u32,
}

struct Queue<T> {
    waiting: VecDeque<Waiting<T>>,
    in_flight: u32,
    bound: usize,
    /// Device time that this class has used, divided by its weight. The background class with the lowest value is next.
    used: u64,
}

/// The last pause of background operations, which shows how long reads take without them.
struct Pause {
    /// Number of pauses so far.
    count: u64,
    begun: Instant,
    until: Instant,
    /// From this time on, no background operation was in flight.
    empty: Option<Instant>,
}

impl Default for Pause {
    fn default() -> Self {
        let never = Instant::from_nanos(0);
        Self { count: 0, begun: never, until: never, empty: None }
    }
}

impl Pause {
    /// Whether a read that was submitted at this time had no background operations beside it.
    fn holds(&self, submitted: Instant) -> bool {
        self.empty.is_some_and(|empty| empty + SETTLE <= submitted && submitted + LAST <= self.until)
    }
}

/// See [`crate::sched`].
pub struct Scheduler<T> {
    model: DeviceModel,
    queues: [Queue<T>; Class::COUNT],
    bucket: Bucket,
    learner: Learner,
    /// How long page reads take without background operations: the time in the scheduler and the device alone, and the total
    /// time, which includes delays in the core.
    alone: Baseline,
    alone_in_all: Baseline,
    pause: Pause,
    background_in_flight: u32,
    background_in_flight_bytes: u64,
    /// When page reads last ended, and how many were waiting or in flight then.
    read_seen: Option<(Instant, u32)>,
    /// When a background operation was last in flight or wanted to begin.
    background_seen: Option<Instant>,
    /// When the bucket last held back a background operation.
    held_back: Option<Instant>,
    /// Until this time, background operations leave room because of recent page reads or WAL.
    beside_until: Instant,
    /// The `used` value of the last background class that began an operation, at that time.
    virtual_time: u64,
    beside: bool,
    /// What the daemon's other cores do with the disk.
    others: Others,
}

impl<T: Copy + PartialEq> Scheduler<T> {
    pub fn new(model: DeviceModel) -> Self {
        let parts = |permille: u32| u64::from(permille) * (WHOLE / 1000);
        let queue = |class: Class| Queue {
            waiting: VecDeque::new(),
            in_flight: 0,
            bound: if class.is_background() { BACKGROUND_QUEUED_MAX } else { FOREGROUND_QUEUED_MAX },
            used: 0,
        };
        Self {
            bucket: Bucket::new(WHOLE, BURST_ALONE.as_nanos() as u64),
            learner: Learner::new(parts(model.caps.background_share_beside), parts(model.caps.background_share_min)),
            alone: Baseline::new(),
            alone_in_all: Baseline::new(),
            pause: Pause::default(),
            read_seen: None,
            queues: Class::ALL.map(queue),
            background_in_flight: 0,
            background_in_flight_bytes: 0,
            background_seen: None,
            held_back: None,
            beside_until: Instant::from_nanos(0),
            virtual_time: 0,
            beside: false,
            others: Others::NONE,
            model,
        }
    }

    pub fn model(&self) -> &DeviceModel {
        &self.model
    }

    /// Whether the queue of this class has room.
    pub fn has_room(&self, class: Class) -> bool {
        let queue = self.queue(class);
        queue.waiting.len() < queue.bound
    }

    /// Number of waiting operations.
    pub fn queued(&self, class: Class) -> usize {
        self.queue(class).waiting.len()
    }

    pub fn in_flight(&self, class: Class) -> u32 {
        self.queue(class).in_flight
    }

    /// Queues an operation. Returns it if the queue of its class is full. Call [`next`](Self::next) afterwards.
    pub fn submit(&mut self, now: Instant, request: Request<T>) -> Result<(), Request<T>> {
        if !self.has_room(request.class) {
            return Err(request);
        }
        self.take_in(now, request);
        Ok(())
    }

    fn take_in(&mut self, now: Instant, request: Request<T>) {
        let depth = self.reads() + self.others.reads + 1;
        match request.class {
            Class::Wal | Class::PageRead => self.leave_room(request.class, now),
            class => {
                // A class that was idle must not save up the time that it did not use.
                if !self.is_active(class) {
                    let virtual_time = self.virtual_time;
                    let queue = self.queue_mut(class);
                    queue.used = queue.used.max(virtual_time);
                }
            }
        }
        self.queue_mut(request.class).waiting.push_back(Waiting { request, submitted: now, depth });
    }

    /// Removes an operation that is still waiting. `None` if it is not.
    pub fn withdraw(&mut self, class: Class, id: T) -> Option<Request<T>> {
        let waiting = &mut self.queue_mut(class).waiting;
        let place = waiting.iter().position(|waiting| waiting.request.id == id)?;
        waiting.remove(place).map(|waiting| waiting.request)
    }

    /// Moves an operation that is still waiting to another class. This works even if the queue there is full, because the
    /// operation has waited for room once already. Call [`next`](Self::next) afterwards.
    pub fn move_to(&mut self, class: Class, now: Instant, from: Class, id: T) {
        if let Some(request) = self.withdraw(from, id) {
            self.take_in(now, Request { class, ..request });
        }
    }

    /// The next operation that may begin. It then counts as in flight. Call this until it returns `None`.
    pub fn next(&mut self, now: Instant) -> Option<(T, Ticket)> {
        self.next_foreground(now).or_else(|| self.next_background(now))
    }

    /// Like [`next`](Self::next), but only for WAL and page reads.
    pub fn next_foreground(&mut self, now: Instant) -> Option<(T, Ticket)> {
        let class = self.first_of_foreground()?;
        self.begin(class, now)
    }

    /// The most urgent foreground class that has an operation that may begin now.
    fn first_of_foreground(&self) -> Option<Class> {
        let may_begin = |class: Class, in_flight_max: u32| {
            let queue = self.queue(class);
            !queue.waiting.is_empty() && queue.in_flight < in_flight_max
        };
        if may_begin(Class::Wal, self.model.caps.wal_in_flight) {
            return Some(Class::Wal);
        }
        let reads_max = self.model.caps.page_reads_in_flight.min(self.others.reads_allowed);
        may_begin(Class::PageRead, reads_max).then_some(Class::PageRead)
    }

    fn next_background(&mut self, now: Instant) -> Option<(T, Ticket)> {
        let class = self.first_of_background()?;
        self.background_seen = Some(now);
        self.set_pace(now);
        if self.pauses(now) {
            return None;
        }
        if !self.bucket.is_open() {
            self.held_back = Some(now);
            return None;
        }
        if !self.fits(class, self.beside) {
            return None;
        }
        self.virtual_time = self.virtual_time.max(self.queue(class).used);
        let (id, ticket) = self.begin_background(class, 1, now)?;
        self.bucket.take(self.cost_ns(ticket.kind, ticket.bytes));
        Some((id, ticket))
    }

    /// Begins the next operation of `class`, whose weight is divided among this many `cores`.
    pub(crate) fn begin_background(&mut self, class: Class, cores: u64, now: Instant) -> Option<(T, Ticket)> {
        let (id, ticket) = self.begin(class, now)?;
        self.queue_mut(class).used += self.cost_ns(ticket.kind, ticket.bytes) * cores / self.part(class) + 1;
        self.background_in_flight += 1;
        self.background_in_flight_bytes += u64::from(ticket.bytes);
        Some((id, ticket))
    }

    /// The background class whose turn it is.
    fn first_of_background(&self) -> Option<Class> {
        let waiting = |class: &Class| class.is_background() && !self.queue(*class).waiting.is_empty();
        Class::ALL.into_iter().filter(waiting).min_by_key(|class| self.queue(*class).used)
    }

    /// Whether background operations pause now, so that reads can be measured without them. Starts a new pause when one is due.
    fn pauses(&mut self, now: Instant) -> bool {
        if now < self.pause.until {
            return true;
        }
        let Some((seen, depth)) = self.read_seen.max(self.others.read_seen) else { return false };
        let at_first = self.pause.count < PAUSES_AT_FIRST && !self.alone.knows_well(depth);
        let every = if at_first { PAUSE_EVERY_AT_FIRST } else { PAUSE_EVERY };
        let due = now.saturating_duration_since(self.pause.begun) >= every;
        if !due || now.saturating_duration_since(seen) > FELT {
            return false;
        }
        let count = self.pause.count + 1;
        self.pause = Pause { count, begun: now, until: now + PAUSE, empty: (!self.has_background_in_flight()).then_some(now) };
        true
    }

    /// Whether the in-flight limits leave room for the next operation of `class`. An operation that is larger than a limit runs
    /// alone.
    fn fits(&self, class: Class, beside: bool) -> bool {
        let bytes = self.queue(class).waiting.front().map_or(0, |first| u64::from(first.request.bytes));
        let cap = self.background_bytes_max(beside);
        self.background_in_flight == 0
            || (self.background_in_flight < self.model.caps.background_in_flight
                && self.background_in_flight_bytes + bytes <= cap)
    }

    fn background_bytes_max(&self, beside: bool) -> u64 {
        if beside { self.model.caps.background_in_flight_bytes_beside } else { self.model.caps.background_in_flight_bytes }
    }

    fn has_background_in_flight(&self) -> bool {
        self.background_in_flight > 0 || self.others.has_background_in_flight
    }

    fn begin(&mut self, class: Class, now: Instant) -> Option<(T, Ticket)> {
        let queue = self.queue_mut(class);
        let Waiting { request: Request { id, kind, bytes, .. }, submitted, depth } = queue.waiting.pop_front()?;
        queue.in_flight += 1;
        Some((id, Ticket { class, kind, bytes, submitted, released: now, begun: now, depth }))
    }

    /// An operation has ended. The device took `took` for it; that does not include the time in which the core was busy.
    pub fn complete(&mut self, now: Instant, ticket: &Ticket, took: Duration) {
        if ticket.class == Class::PageRead && self.read_seen.is_none_or(|(seen, _)| seen != now) {
            self.read_seen = Some((now, self.reads() + self.others.reads));
        }
        self.end(ticket);
        match ticket.class {
            Class::Wal => self.leave_room(ticket.class, now),
            Class::PageRead => {
                self.leave_room(ticket.class, now);
                self.learn(now, ticket, ticket.released.saturating_duration_since(ticket.submitted) + took);
            }
            _ => {
                self.background_seen = Some(now);
                if !self.has_background_in_flight() && now < self.pause.until {
                    self.pause.empty = self.pause.empty.or(Some(now));
                }
            }
        }
    }

    /// An operation ended before it reached the device.
    pub fn undo(&mut self, ticket: &Ticket) {
        self.end(ticket);
        if ticket.class.is_background() {
            self.bucket.give_back(self.cost_ns(ticket.kind, ticket.bytes));
        }
    }

    fn end(&mut self, ticket: &Ticket) {
        let queue = self.queue_mut(ticket.class);
        debug_assert!(queue.in_flight > 0);
        queue.in_flight = queue.in_flight.saturating_sub(1);
        if ticket.class.is_background() {
            self.background_in_flight = self.background_in_flight.saturating_sub(1);
            self.background_in_flight_bytes = self.background_in_flight_bytes.saturating_sub(u64::from(ticket.bytes));
        }
    }

    /// Adjusts the share of background operations to the duration of a page read, which took `took` since its submission.
    fn learn(&mut self, now: Instant, ticket: &Ticket, took: Duration) {
        let lately = |seen: Option<Instant>| seen.is_some_and(|seen| now.saturating_duration_since(seen) <= FELT);
        if ticket.kind != Kind::Read {
            return;
        }
        // A longer read takes the device the time of several pages.
        let pages = u64::from(ticket.bytes).div_ceil(PAGE_BYTES).max(1);
        // Reads that end at the same time are replaced by as many new ones, and the first of those would seem to be alone. So use
        // the depth from before.
        let depth = self.read_seen.map_or(ticket.depth, |(_, depth)| depth.max(ticket.depth));
        let model_p99 = self.model.read_p99_ns(depth);
        // There may also have been no background operations for a while anyway.
        let idle = !self.has_background_in_flight() && self.background_seen.is_none_or(|seen| seen + FELT <= ticket.submitted);
        if idle || self.pause.holds(ticket.submitted) {
            if pages == 1 {
                let in_all = now.saturating_duration_since(ticket.submitted);
                self.alone_in_all.add(depth, in_all, model_p99);
                if self.alone.add(depth, took, model_p99) {
                    self.judge(Verdict::WrongBaseline);
                }
            }
            return;
        }
        // The limit is twice the time of an undisturbed read, less a margin for noise. Background operations also keep the core
        // busy, so delays in the core count too. But they count only up to a limit: if the core is busy with other things, that
        // is no reason to hold back the device.
        let p99 = self.alone.p99_ns(depth, model_p99);
        let in_all = self.alone_in_all.p99_ns(depth, model_p99).max(p99);
        let bound = in_all + p99 * 19 / 20 + (pages - 1) * self.cost_ns(Kind::Read, PAGE_BYTES as u32);
        let took = took.as_nanos() as u64;
        let added = now.saturating_duration_since(ticket.submitted).as_nanos() as u64;
        if took + added.saturating_sub(took).min(p99 / 8) > bound {
            if self.has_background_in_flight() || lately(self.background_seen) {
                self.judge(Verdict::Slow(depth));
            }
        } else if lately(self.held_back) {
            // The share may only be too small if it was fully used.
            self.judge(Verdict::Quick(depth));
        }
    }

    fn judge(&mut self, verdict: Verdict) {
        match &mut self.others.verdicts {
            Some(for_all_cores) => for_all_cores.push(verdict),
            None => self.learner.apply(verdict),
        }
    }

    /// When to call [`next`](Self::next) if nothing is submitted and nothing ends until then. This is `now` if an operation may
    /// begin already, and `None` if only another event can help.
    pub fn wakes_at(&self, now: Instant) -> Option<Instant> {
        if self.first_of_foreground().is_some() {
            return Some(now);
        }
        let class = self.first_of_background()?;
        if now < self.pause.until {
            return Some(self.pause.until);
        }
        if !self.fits(class, self.is_beside(now)) {
            return None;
        }
        if self.bucket.is_open() {
            return Some(now);
        }
        let opens = self.bucket.opens_at();
        // The bucket fills faster once there are no page reads and no WAL any more.
        Some(if self.beside && self.beside_until > now { opens.min(self.beside_until) } else { opens })
    }

    /// Largest operation of `class` at the moment. Callers must split longer ones.
    pub fn piece_bytes(&self, class: Class, now: Instant) -> u32 {
        match class.is_background() {
            true if self.is_beside(now) => self.model.caps.background_piece_bytes,
            true => u32::try_from(self.model.caps.background_in_flight_bytes).unwrap_or(u32::MAX),
            false => u32::MAX,
        }
    }

    /// Millionths of the device's time that background operations get at the moment.
    pub fn background_share(&self) -> u64 {
        if self.beside { self.learner.share() } else { WHOLE }
    }

    fn is_beside(&self, now: Instant) -> bool {
        now < self.beside_until.max(self.others.beside_until) || self.is_active(Class::PageRead) || self.is_active(Class::Wal)
    }

    /// Number of this core's page reads that wait or are in flight.
    fn reads(&self) -> u32 {
        let reads = self.queue(Class::PageRead);
        reads.in_flight + reads.waiting.len() as u32
    }

    fn leave_room(&mut self, class: Class, now: Instant) {
        let pause = if class == Class::Wal { BESIDE_WAL } else { BESIDE_READS };
        self.beside_until = self.beside_until.max(now + pause);
    }

    fn set_pace(&mut self, now: Instant) {
        self.beside = self.is_beside(now);
        self.bucket.set(now, self.background_share(), self.burst_ns());
    }

    fn burst_ns(&self) -> u64 {
        match self.beside {
            true => self.cost_ns(Kind::Write, self.model.caps.background_piece_bytes),
            false => BURST_ALONE.as_nanos() as u64,
        }
    }

    /// The device time that an operation takes according to the model.
    fn cost_ns(&self, kind: Kind, bytes: u32) -> u64 {
        let (iops, bytes_per_s) = match kind {
            Kind::Read => (self.model.read_iops, self.model.read_bytes_per_s),
            Kind::Write | Kind::Sync => (self.model.write_iops, self.model.write_bytes_per_s),
        };
        const SECOND: u64 = 1_000_000_000;
        let page = SECOND / iops.max(1);
        let bytes = u64::from(bytes);
        // The first page costs what the IOPS say, and everything beyond it what the bandwidth says.
        let beyond = bytes.saturating_sub(PAGE_BYTES);
        page.max(bytes.min(PAGE_BYTES) * SECOND / bytes_per_s.max(1)) + beyond.saturating_mul(SECOND) / bytes_per_s.max(1)
    }

    /// The weight of a background class.
    fn part(&self, class: Class) -> u64 {
        let [flush, compaction, scrub] = self.model.caps.background_parts;
        let part = match class {
            Class::Flush => flush,
            Class::Compaction => compaction,
            _ => scrub,
        };
        part.max(1).into()
    }

    fn is_active(&self, class: Class) -> bool {
        let queue = self.queue(class);
        !queue.waiting.is_empty() || queue.in_flight > 0
    }

    fn queue(&self, class: Class) -> &Queue<T> {
        &self.queues[class.index()]
    }

    fn queue_mut(&mut self, class: Class) -> &mut Queue<T> {
        &mut self.queues[class.index()]
    }
}
