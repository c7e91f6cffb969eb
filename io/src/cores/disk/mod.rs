//! Lets the schedulers of all cores act as one, because they have one disk. Each core has a [`Seat`] at the [`SharedDisk`].
//!
//! - `board`: each core shows its page reads and WAL in a cache line that only it writes. The others look once a millisecond.
//! - `budget`: one token bucket, one count of operations in flight and one pause for all background operations.
//! - `line`: decides which core's background operation is next.
//! - `lessons`: one learner and one baseline, fed in batches.
//!
//! No core ever waits for another one to finish an update, and a core without file operations is never woken. Only the budget
//! must be exact. All other values are estimates that may be a moment old, so their atomics are relaxed.

mod board;
mod budget;
mod lessons;
mod line;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::CoreId;
use crate::sched::shared::{Claim, Foreground, Load};
use crate::sched::{DeviceModel, Scheduler, Ticket};
use crate::time::Instant;
use board::Board;
use budget::{Budget, Limits, Refusal};
use lessons::Lessons;
use line::Line;

/// Time between two looks of a busy core at the board and the lessons.
const LOOK_EVERY: Duration = Duration::from_millis(1);
/// Time between two contributions of a core to the baseline, each of which writes to many shared cache lines.
const POOL_EVERY: Duration = Duration::from_millis(25);
/// A core that waits for other cores tries again after this long. Usually one of them wakes it earlier, but that core may be
/// busy, or may not have seen yet that this one waits.
const RETRY: Duration = Duration::from_millis(1);

pub(crate) struct SharedDisk {
    model: DeviceModel,
    board: Board,
    budget: Budget,
    line: Line,
    lessons: Lessons,
}

impl SharedDisk {
    pub(crate) fn new(cores: usize, model: DeviceModel) -> Arc<SharedDisk> {
        let (board, line) = (Board::new(cores), Line::new(cores));
        Arc::new(SharedDisk { model, board, budget: Budget::default(), line, lessons: Lessons::new() })
    }

    /// The seat of the first core, which must be taken before all others. What its scheduler has learnt so far then applies to
    /// all.
    pub(crate) fn first_seat<T: Copy + PartialEq>(self: &Arc<Self>, scheduler: &mut Scheduler<T>) -> Seat {
        self.lessons.begin_with(scheduler);
        Seat::new(self.clone(), CoreId::FIRST, scheduler)
    }

    /// The seat of a core that has not used the disk yet. Its scheduler gets the model of the first core.
    pub(crate) fn seat<T: Copy + PartialEq>(self: &Arc<Self>, core: CoreId, scheduler: &mut Scheduler<T>) -> Seat {
        *scheduler = Scheduler::new(self.model.clone());
        Seat::new(self.clone(), core, scheduler)
    }
}

/// Connects one core's scheduler to the others. After waking up, a core calls `listen`, completes operations, and calls
/// `tell_background`. Before it sleeps, it calls `listen`, `next` until that returns `None`, `tell` and `wakes_at`.
pub(crate) struct Seat {
    disk: Arc<SharedDisk>,
    core: CoreId,
    /// What the others know of this core.
    foreground: Foreground,
    load: Load,
    /// Background operations have begun, ended or left the line since the last `tell`. So it may be another core's turn.
    has_moved: bool,
    /// When to try the next background operation again.
    retry_at: Instant,
    limits: Limits,
    look_at: Instant,
    pool_at: Instant,
    /// Space for a look at the board.
    others: Vec<Foreground>,
}

impl Seat {
    fn new<T: Copy + PartialEq>(disk: Arc<SharedDisk>, core: CoreId, scheduler: &mut Scheduler<T>) -> Seat {
        let (long_ago, foreground) = (Instant::from_nanos(0), scheduler.foreground());
        disk.board.show(core, foreground);
        Seat {
            disk,
            core,
            foreground,
            load: Load::default(),
            has_moved: false,
            retry_at: long_ago,
            limits: Limits::Strict,
            look_at: long_ago,
            pool_at: long_ago,
            others: Vec::new(),
        }
    }

    /// Tells the scheduler what the other cores do.
    pub(crate) fn listen<T: Copy + PartialEq>(&mut self, scheduler: &mut Scheduler<T>, now: Instant) {
        let background = self.disk.budget.background(&self.load);
        if self.load.next.is_some_and(|next| next < background.virtual_time) {
            // The others did not wait for this core. If its turns are always long, it may never find the budget free.
            self.limits = Limits::OneMore;
        }
        scheduler.hear_background(now, &background);
        if now < self.look_at {
            return;
        }
        self.look_at = now + LOOK_EVERY;
        self.others.clear();
        self.others.extend(self.disk.board.others(self.core));
        scheduler.hear_foreground(&mut self.others);
        if now >= self.pool_at {
            self.pool_at = now + POOL_EVERY;
            self.disk.lessons.pool_samples(scheduler);
        }
        self.disk.lessons.learn(scheduler);
    }

    /// Replaces [`Scheduler::next`].
    pub(crate) fn next<T: Copy + PartialEq>(&mut self, scheduler: &mut Scheduler<T>, now: Instant) -> Option<(T, Ticket)> {
        if let Some(foreground) = scheduler.next_foreground(now) {
            return Some(foreground);
        }
        let retry_at = match scheduler.claim(now)? {
            Ok(claim) => match self.begin(scheduler, &claim, now) {
                Ok(begun) => return begun,
                Err(retry_at) => retry_at,
            },
            Err(pauses) => self.disk.budget.pause(pauses),
        };
        // Keep an earlier time that is still ahead. Otherwise a busy core would write to shared cache lines in every turn.
        self.retry_at = if self.retry_at > now { self.retry_at.min(retry_at) } else { retry_at };
        self.disk.budget.wanted_until(self.retry_at);
        None
    }

    /// Begins a background operation, or returns when to try again.
    fn begin<T: Copy + PartialEq>(
        &mut self,
        scheduler: &mut Scheduler<T>,
        claim: &Claim,
        now: Instant,
    ) -> Result<Option<(T, Ticket)>, Instant> {
        self.update_load(scheduler.load(), now);
        let own = self.load.next.unwrap_or_default();
        let first = self.disk.line.first_of_others(self.core, now);
        if first.is_some_and(|first| first.is_far_behind(own)) {
            return Err(now + RETRY);
        }
        match self.disk.budget.take(claim, self.limits, now) {
            Ok(()) => {}
            Err(Refusal::Full) => return Err(now + RETRY),
            // Only the first core in line wakes up for each operation.
            Err(Refusal::Until(opens)) if first.is_some_and(|first| first.is_before(own, self.core)) => {
                return Err(opens.max(now + RETRY));
            }
            Err(Refusal::Until(opens)) => return Err(opens),
        }
        self.disk.budget.advance(first.map_or(own, |first| first.next.min(own)));
        let begun = scheduler.begin_background(claim.class, self.disk.line.sharers(self.core, claim.class), now);
        (self.load, self.limits, self.has_moved) = (scheduler.load(), Limits::Strict, true);
        Ok(begun)
    }

    fn update_load(&mut self, load: Load, now: Instant) {
        self.disk.budget.update_in_flight(&self.load, &load, now);
        self.has_moved |= load.in_flight < self.load.in_flight || (self.load.next.is_some() && load.next != self.load.next);
        if load.next.is_none() {
            self.limits = Limits::Strict;
        }
        self.load = load;
    }

    /// Tells the other cores what this one does. Returns a core that must be woken, because it is next.
    pub(crate) fn tell<T: Copy + PartialEq>(&mut self, scheduler: &mut Scheduler<T>, now: Instant) -> Option<CoreId> {
        let foreground = scheduler.foreground();
        if std::mem::replace(&mut self.foreground, foreground) != foreground {
            self.disk.board.show(self.core, foreground);
        }
        self.tell_background(scheduler, now)
    }

    /// Like `tell`, but leaves out the page reads: those that have just ended are likely to be replaced at once.
    pub(crate) fn tell_background<T: Copy + PartialEq>(&mut self, scheduler: &mut Scheduler<T>, now: Instant) -> Option<CoreId> {
        let load = scheduler.load();
        if load.in_flight < self.load.in_flight {
            self.retry_at = self.retry_at.min(now);
        }
        self.update_load(load, now);
        self.disk.line.stand(self.core, &load, self.retry_at);
        if !std::mem::take(&mut self.has_moved) {
            return None;
        }
        let first = self.disk.line.first_of_others(self.core, now)?;
        let is_next = load.next.is_none_or(|own| first.is_before(own, self.core));
        (is_next && first.due > self.disk.budget.closed_until().max(now)).then_some(first.core)
    }

    /// Replaces [`Scheduler::wakes_at`].
    pub(crate) fn wakes_at<T: Copy + PartialEq>(&self, scheduler: &Scheduler<T>, now: Instant) -> Option<Instant> {
        if scheduler.may_begin_foreground() || scheduler.foreground() != self.foreground || scheduler.load() != self.load {
            return Some(now);
        }
        self.load.next.map(|_| self.retry_at.max(now))
    }

    /// Counts the bytes that background operations write. Returns true to one core each time that a flush is due.
    pub(crate) fn is_flush_due(&self, written: u64) -> bool {
        self.disk.budget.is_flush_due(written)
    }
}

/// A time that several cores can read and write. Zero stands for never.
#[derive(Default)]
struct SharedInstant(AtomicU64);

impl SharedInstant {
    fn get(&self) -> Instant {
        Instant::from_nanos(self.0.load(Relaxed))
    }

    fn if_ever(&self) -> Option<Instant> {
        Some(self.get()).filter(|time| time.as_nanos() > 0)
    }

    fn set(&self, time: Instant) {
        set(&self.0, time.as_nanos());
    }

    fn raise(&self, time: Instant) {
        raise(&self.0, time.as_nanos());
    }
}

/// Writes only a new value, because each write takes the cache line away from all readers.
fn set(word: &AtomicU64, value: u64) {
    if word.load(Relaxed) != value {
        word.store(value, Relaxed);
    }
}

fn raise(word: &AtomicU64, value: u64) {
    if word.load(Relaxed) < value {
        word.fetch_max(value, Relaxed);
    }
}
