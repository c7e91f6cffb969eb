//! The limits that the background operations of all cores have in common. Page reads only read this state, once or twice a turn.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::time::Duration;

use super::{SharedInstant, raise};
use crate::sched::FLUSH_EVERY;
use crate::sched::shared::{Background, Claim, Load, Pauses};
use crate::time::Instant;

/// The number of operations in flight is stored above this many bits for their bytes.
const BYTES_BITS: u32 = 44;

#[derive(Default)]
#[repr(align(128))]
pub(super) struct Budget {
    /// The token bucket, as the time in nanoseconds at which its level is zero. It is open from then on.
    opens: AtomicU64,
    in_flight: AtomicU64,
    unflushed: AtomicU64,
    // See `Background` for the others.
    ended: SharedInstant,
    wanted_until: SharedInstant,
    held_back_until: SharedInstant,
    pause_until: SharedInstant,
    pauses: AtomicU64,
    virtual_time: AtomicU64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Limits {
    Strict,
    /// The operation may exceed the limits, unless another one does so already. The bucket is still charged for it.
    OneMore,
}

pub(super) enum Refusal {
    /// The bucket is empty.
    Until(Instant),
    /// Too much is in flight.
    Full,
}

fn packed(operations: u32, bytes: u64) -> u64 {
    (u64::from(operations) << BYTES_BITS) + bytes
}

impl Budget {
    /// Charges the bucket for an operation and counts it as in flight, if both have room.
    pub(super) fn take(&self, claim: &Claim, limits: Limits, now: Instant) -> Result<(), Refusal> {
        let credit = if limits == Limits::OneMore { claim.piece } else { Duration::ZERO };
        let full_since = now.as_nanos().saturating_sub(claim.burst.as_nanos() as u64);
        let charge = |opens: u64| {
            (opens <= (now + credit).as_nanos()).then(|| (Instant::from_nanos(opens.max(full_since)) + claim.cost).as_nanos())
        };
        let opens = self.opens.load(Relaxed);
        if charge(opens).is_none() {
            return Err(self.hold_back(opens));
        }
        let own = packed(1, claim.bytes);
        let counted = if limits == Limits::Strict { own } else { 0 };
        let fits = |in_flight: u64| {
            let (operations, bytes) = ((in_flight + counted) >> BYTES_BITS, (in_flight + counted) % (1 << BYTES_BITS));
            // An operation that is larger than the limit runs alone.
            operations <= 1 || (operations <= claim.in_flight_max.into() && bytes <= claim.in_flight_bytes_max)
        };
        self.in_flight.try_update(AcqRel, Relaxed, |all| fits(all).then_some(all + own)).map_err(|_| Refusal::Full)?;
        self.opens.try_update(Relaxed, Relaxed, charge).map(drop).map_err(|opens| {
            // Another core has emptied the bucket meanwhile.
            self.in_flight.fetch_sub(own, Release);
            self.hold_back(opens)
        })
    }

    fn hold_back(&self, opens: u64) -> Refusal {
        self.held_back_until.raise(Instant::from_nanos(opens));
        Refusal::Until(Instant::from_nanos(opens))
    }

    /// Accounts for the operations of one core that ended since `before`, or that began before the core had a seat.
    pub(super) fn update_in_flight(&self, before: &Load, after: &Load, now: Instant) {
        let [before, after] = [before, after].map(|load| packed(load.in_flight, load.in_flight_bytes));
        if before != after {
            // A core that sees nothing in flight must also see since when.
            self.ended.raise(now);
            self.in_flight.fetch_add(after.wrapping_sub(before), Release);
        }
    }

    /// The state of all cores, for the one that has `own` in flight.
    pub(super) fn background(&self, own: &Load) -> Background {
        Background {
            others_in_flight: self.in_flight.load(Acquire) >> BYTES_BITS > own.in_flight.into(),
            ended: self.ended.if_ever(),
            wanted_until: self.wanted_until.if_ever(),
            held_back_until: self.held_back_until.if_ever(),
            pauses: Pauses { count: self.pauses.load(Relaxed), until: self.pause_until.get() },
            virtual_time: self.virtual_time.load(Relaxed),
        }
    }

    /// Makes all cores pause. Returns the end of the pause.
    pub(super) fn pause(&self, pauses: Pauses) -> Instant {
        raise(&self.pauses, pauses.count);
        self.pause_until.raise(pauses.until);
        pauses.until
    }

    /// Before this time, a pause or the bucket holds back all operations.
    pub(super) fn closed_until(&self) -> Instant {
        Instant::from_nanos(self.opens.load(Relaxed)).max(self.pause_until.get())
    }

    pub(super) fn wanted_until(&self, time: Instant) {
        self.wanted_until.raise(time);
    }

    /// Records that no core waits with an operation of an earlier virtual time.
    pub(super) fn advance(&self, virtual_time: u64) {
        raise(&self.virtual_time, virtual_time);
    }

    pub(super) fn is_flush_due(&self, written: u64) -> bool {
        let add = |unflushed: u64| Some(if unflushed + written >= FLUSH_EVERY { 0 } else { unflushed + written });
        self.unflushed.try_update(Relaxed, Relaxed, add).is_ok_and(|before| before + written >= FLUSH_EVERY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sched::Class;

    /// The time stands still, so the bucket has its burst and nothing more.
    #[test]
    fn racing_threads_take_exactly_the_budget() {
        const BURST: u64 = if cfg!(miri) { 50 } else { 200_000 };
        let (budget, in_flight, now) = (Budget::default(), AtomicU64::new(0), Instant::from_nanos(1_000_000_000));
        let (cost, burst) = (Duration::from_nanos(1), Duration::from_nanos(BURST));
        let claim = Claim { class: Class::Flush, bytes: 8, cost, piece: cost, burst, in_flight_max: 9, in_flight_bytes_max: 16 };
        let race = || {
            let mut taken = 0;
            loop {
                match budget.take(&claim, Limits::Strict, now) {
                    Ok(()) => {
                        taken += 1;
                        assert!(in_flight.fetch_add(1, Relaxed) < 2);
                        in_flight.fetch_sub(1, Relaxed);
                        let own = Load { in_flight: 1, in_flight_bytes: claim.bytes, ..Load::default() };
                        budget.update_in_flight(&own, &Load::default(), now);
                    }
                    Err(Refusal::Full) => std::thread::yield_now(),
                    Err(Refusal::Until(_)) => return taken,
                }
            }
        };
        let taken: u64 =
            std::thread::scope(|scope| [(); 4].map(|()| scope.spawn(race)).map(|thread| thread.join().unwrap()).iter().sum());
        assert_eq!((taken, budget.in_flight.into_inner()), (BURST + 1, 0));
    }
}
