//! When the pageserver ingested which WAL, by its own clock. The history window goes by these times, because the times of commits
//! come from the clocks of computes, which may be wrong by any amount.

use super::{Inherited, Stamp, Store};
use ironpage_layout::Lsn;
use std::cell::Ref;

/// Stamps lie at most this fraction of their age apart. So history stays up to that much longer than its window, and a week of
/// writes has about a thousand stamps.
const PRECISION: i64 = 64;

impl Store {
    /// Notes that everything up to the last record is ingested at `time_us`, in microseconds since 1970 UTC. The next manifest has
    /// the note.
    pub fn stamp(&self, time_us: i64) {
        let state = &mut *self.inner.state.borrow_mut();
        if state.past.inherited == Inherited::Undated {
            state.past.inherited = Inherited::At(time_us);
        }
        add(&mut state.past.stamps, Stamp { lsn: state.last_record_lsn, time_us }, state.past.retained.cutoff);
    }

    /// In ascending order of both LSN and time. Must not be held across an await.
    pub fn stamps(&self) -> Ref<'_, [Stamp]> {
        Ref::map(self.inner.state.borrow(), |state| &state.past.stamps[..])
    }

    pub fn inherited(&self) -> Inherited {
        self.inner.state.borrow().past.inherited
    }
}

/// Adds a stamp and thins out the older ones. Without its stamp, WAL counts as ingested at the next one, so it only stays longer.
fn add(stamps: &mut Vec<Stamp>, new: Stamp, cutoff: Lsn) {
    // Stamps from a clock that was ahead would block collection until their time comes.
    stamps.iter_mut().rev().take_while(|stamp| stamp.time_us > new.time_us).for_each(|stamp| stamp.time_us = new.time_us);
    if stamps.last().is_some_and(|last| last.lsn >= new.lsn) {
        return;
    }
    stamps.push(new);
    let mut kept: Vec<Stamp> = Vec::with_capacity(stamps.len());
    for &[stamp, next] in stamps.array_windows() {
        let gap_max = new.time_us.saturating_sub(next.time_us) / PRECISION;
        if stamp.lsn >= cutoff && kept.last().is_none_or(|before| next.time_us.saturating_sub(before.time_us) > gap_max) {
            kept.push(stamp);
        }
    }
    kept.push(new);
    *stamps = kept;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_week_of_writes_has_few_stamps_and_no_wide_gap() {
        let (mut stamps, minutes) = (Vec::new(), 7 * 24 * 60);
        (1..=minutes).for_each(|minute| add(&mut stamps, Stamp { lsn: Lsn(minute as u64), time_us: minute }, Lsn(5)));
        assert!(stamps.len() < 1000 && stamps[0].lsn == Lsn(5), "{} stamps from {:?}", stamps.len(), stamps[0]);
        assert!(stamps.array_windows().all(|[a, b]| b.time_us - a.time_us <= ((minutes - b.time_us) / PRECISION).max(1)));
    }

    #[test]
    fn stamps_from_the_future_come_back_to_the_present() {
        let mut stamps = vec![Stamp { lsn: Lsn(1), time_us: 10 }, Stamp { lsn: Lsn(2), time_us: 9000 }];
        add(&mut stamps, Stamp { lsn: Lsn(2), time_us: 20 }, Lsn::INVALID);
        assert_eq!(stamps, [Stamp { lsn: Lsn(1), time_us: 10 }, Stamp { lsn: Lsn(2), time_us: 20 }]);
    }
}
