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

    /// In ascending order of LSN. Times go back where a clock was wrong. Must not be held across an await.
    pub fn stamps(&self) -> Ref<'_, [Stamp]> {
        Ref::map(self.inner.state.borrow(), |state| &state.past.stamps[..])
    }

    pub fn inherited(&self) -> Inherited {
        self.inner.state.borrow().past.inherited
    }
}

/// Adds a stamp and thins out the older ones. Without its stamp, WAL counts as ingested at the next one, so it only stays longer.
fn add(stamps: &mut Vec<Stamp>, new: Stamp, cutoff: Lsn) {
    if stamps.last().is_some_and(|last| last.lsn >= new.lsn) {
        return;
    }
    stamps.push(new);
    let mut kept: Vec<Stamp> = Vec::with_capacity(stamps.len());
    for &[stamp, next] in stamps.array_windows() {
        let gap_max = new.time_us.saturating_sub(next.time_us) / PRECISION;
        let is_close = |before: &Stamp| {
            (before.time_us..=next.time_us).contains(&stamp.time_us) && next.time_us.saturating_sub(before.time_us) <= gap_max
        };
        if stamp.lsn >= cutoff && !kept.last().is_some_and(is_close) {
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
    fn a_clock_that_went_back_makes_no_stamp_older() {
        let all: Vec<_> = (1..).zip([9000, 9001, 20, 21]).map(|(lsn, time_us)| Stamp { lsn: Lsn(lsn), time_us }).collect();
        let mut stamps = Vec::new();
        all.iter().for_each(|stamp| add(&mut stamps, *stamp, Lsn::INVALID));
        assert_eq!(stamps, all);
    }
}
