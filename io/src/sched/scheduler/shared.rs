//! What a scheduler hears from the schedulers of other cores, and what it tells them. These are plain values; `cores::disk`
//! carries them.

use std::time::Duration;

use super::{Baseline, Class, Instant, Kind, Learner, PAUSE, Pause, Scheduler, Verdict, WHOLE};

/// The part of the other cores' state that the scheduler's own has no place for.
pub(super) struct Others {
    /// Their page reads that wait or are in flight.
    pub(super) reads: u32,
    /// Page reads that they leave this core to have in flight.
    pub(super) reads_allowed: u32,
    pub(super) read_seen: Option<(Instant, u32)>,
    pub(super) beside_until: Instant,
    pub(super) has_background_in_flight: bool,
    /// Verdicts for the common learner. `None` if the scheduler learns alone.
    pub(super) verdicts: Option<Vec<Verdict>>,
}

impl Others {
    pub(super) const NONE: Others = Others {
        reads: 0,
        reads_allowed: u32::MAX,
        read_seen: None,
        beside_until: Instant::from_nanos(0),
        has_background_in_flight: false,
        verdicts: None,
    };
}

/// The page reads and WAL of one core.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Foreground {
    /// Page reads that wait or are in flight.
    pub(crate) reads: u32,
    /// When page reads last ended, and the daemon's depth of reads then.
    pub(crate) read_seen: Option<(Instant, u32)>,
    /// Until this time, background operations must leave room.
    pub(crate) beside_until: Instant,
}

/// The background operations of one core.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Load {
    pub(crate) in_flight: u32,
    pub(crate) in_flight_bytes: u64,
    /// One bit for each class with operations that wait or are in flight.
    pub(crate) classes: u8,
    /// The virtual time of the next waiting operation. Among all cores, the lowest is next.
    pub(crate) next: Option<u64>,
}

/// The background operations of all cores.
pub(crate) struct Background {
    /// Whether other cores have any in flight.
    pub(crate) others_in_flight: bool,
    /// When one last ended.
    pub(crate) ended: Option<Instant>,
    /// Until when one was or will be waiting, for any reason and for the bucket.
    pub(crate) wanted_until: Option<Instant>,
    pub(crate) held_back_until: Option<Instant>,
    pub(crate) pauses: Pauses,
    pub(crate) virtual_time: u64,
}

#[derive(Clone, Copy)]
pub(crate) struct Pauses {
    pub(crate) count: u64,
    /// The end of the last one.
    pub(crate) until: Instant,
}

/// What the next background operation needs from the common budget. Durations are the time that the bucket takes to gain
/// something.
pub(crate) struct Claim {
    pub(crate) class: Class,
    pub(crate) bytes: u64,
    pub(crate) cost: Duration,
    /// The cost of the largest operation at the moment.
    pub(crate) piece: Duration,
    pub(crate) burst: Duration,
    pub(crate) in_flight_max: u32,
    pub(crate) in_flight_bytes_max: u64,
}

impl<T: Copy + PartialEq> Scheduler<T> {
    pub(crate) fn foreground(&self) -> Foreground {
        let is_active = self.is_active(Class::PageRead) || self.is_active(Class::Wal);
        let beside_until = if is_active { Instant::from_nanos(u64::MAX) } else { self.beside_until };
        Foreground { reads: self.reads(), read_seen: self.read_seen, beside_until }
    }

    pub(crate) fn hear_foreground(&mut self, cores: &mut [Foreground]) {
        self.others.reads = cores.iter().map(|core| core.reads).sum();
        self.others.read_seen = cores.iter().filter_map(|core| core.read_seen).max();
        self.others.beside_until = cores.iter().map(|core| core.beside_until).fold(Instant::from_nanos(0), Instant::max);
        // Cores that want less than an equal part of the depth get all they want, and the others divide the rest.
        cores.sort_unstable_by_key(|core| core.reads);
        let (mut depth, mut sharers) = (self.model.caps.page_reads_in_flight, cores.len() as u32 + 1);
        for core in cores {
            if core.reads <= depth / sharers {
                (depth, sharers) = (depth - core.reads, sharers - 1);
            }
        }
        // With one read in flight, a core never depends on another to wake it.
        self.others.reads_allowed = (depth / sharers).max(1);
    }

    pub(crate) fn may_begin_foreground(&self) -> bool {
        self.first_of_foreground().is_some()
    }

    pub(crate) fn load(&self) -> Load {
        let active = Class::ALL.into_iter().filter(|class| class.is_background() && self.is_active(*class));
        Load {
            in_flight: self.background_in_flight,
            in_flight_bytes: self.background_in_flight_bytes,
            classes: active.map(|class| 1 << class.index()).sum(),
            next: self.first_of_background().map(|class| self.queue(class).used),
        }
    }

    pub(crate) fn hear_background(&mut self, now: Instant, all: &Background) {
        self.others.has_background_in_flight = all.others_in_flight;
        self.beside = self.is_beside(now);
        self.background_seen = self.background_seen.max(all.ended).max(all.wanted_until);
        self.held_back = self.held_back.max(all.held_back_until);
        let Pauses { count, until } = all.pauses;
        if until > self.pause.until {
            let begun = Instant::from_nanos(until.as_nanos().saturating_sub(PAUSE.as_nanos() as u64));
            self.pause = Pause { count, begun, until, empty: None };
        }
        if now < self.pause.until {
            let since = all.ended.map_or(self.pause.begun, |ended| ended.max(self.pause.begun));
            self.pause.empty = (!self.has_background_in_flight()).then_some(since);
        }
        // A core that was away must not save up the time that it did not use.
        self.virtual_time = self.virtual_time.max(all.virtual_time);
        for queue in &mut self.queues {
            queue.used = queue.used.max(all.virtual_time);
        }
    }

    /// The claim of the next background operation, or the pause that it must wait for. `None` if none waits. If the claim is
    /// granted, call [`begin_background`](Self::begin_background).
    pub(crate) fn claim(&mut self, now: Instant) -> Option<Result<Claim, Pauses>> {
        let class = self.first_of_background()?;
        let request = self.queue(class).waiting.front()?.request;
        self.beside = self.is_beside(now);
        if self.pauses(now) {
            return Some(Err(Pauses { count: self.pause.count, until: self.pause.until }));
        }
        let to_gain = |cost_ns: u64| Duration::from_nanos(cost_ns.saturating_mul(WHOLE).div_ceil(self.background_share()));
        Some(Ok(Claim {
            class,
            bytes: request.bytes.into(),
            cost: to_gain(self.cost_ns(request.kind, request.bytes)),
            piece: to_gain(self.cost_ns(Kind::Write, self.piece_bytes(class, now))),
            burst: to_gain(self.burst_ns()),
            in_flight_max: self.model.caps.background_in_flight,
            in_flight_bytes_max: self.background_bytes_max(self.beside),
        }))
    }

    /// The learner, and the verdicts that it has not been given. From the first call on, the caller must apply them.
    pub(crate) fn learner(&mut self) -> (&mut Learner, &mut Vec<Verdict>) {
        (&mut self.learner, self.others.verdicts.get_or_insert_default())
    }

    pub(crate) fn baselines(&mut self) -> [&mut Baseline; 2] {
        [&mut self.alone, &mut self.alone_in_all]
    }
}
