//! How far somebody is behind this endpoint's WAL, in bytes and in time.

use ironpage_layout::Lsn;
use std::collections::VecDeque;

/// The finest scale has a mark every 10 ms, and each further one is 8 times as coarse. Together they reach back two days, and an
/// age is too high by at most an eighth, or by 10 ms.
const STEP_MS_MIN: u64 = 10;
const SCALES: usize = 7;
const MARKS_PER_SCALE: usize = 64;

/// Mirrors IronpageLag.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Lag {
    pub bytes: u64,
    /// The age of the oldest WAL that is missing.
    pub ms: u64,
}

/// The WAL after `lsn` began to be written at `at_ms`.
#[derive(Clone, Copy)]
struct Mark {
    lsn: Lsn,
    at_ms: u64,
}

/// Remembers when WAL was written, in a fixed amount of memory.
#[derive(Default)]
pub(super) struct WalAges {
    pub end: Lsn,
    scales: [VecDeque<Mark>; SCALES],
}

impl WalAges {
    pub fn note(&mut self, end: Lsn, now_ms: u64) {
        if end <= self.end {
            return;
        }
        for (scale, marks) in self.scales.iter_mut().enumerate() {
            if marks.back().is_none_or(|last| now_ms >= last.at_ms + (STEP_MS_MIN << (3 * scale))) {
                if marks.len() == MARKS_PER_SCALE {
                    marks.pop_front();
                }
                marks.push_back(Mark { lsn: self.end, at_ms: now_ms });
            }
        }
        self.end = end;
    }

    /// The lag of somebody who has the WAL up to `has`, and should have it up to `wanted`.
    pub fn lag(&self, has: Lsn, wanted: Lsn, now_ms: u64) -> Lag {
        if has >= wanted {
            return Lag::default();
        }
        let found = self.scales.iter().find_map(|marks| marks.iter().rev().find(|mark| mark.lsn <= has));
        let mark = found.or(self.scales[SCALES - 1].front());
        Lag { bytes: wanted.since(has), ms: mark.map_or(0, |mark| now_ms.saturating_sub(mark.at_ms)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_before_a_write_is_no_lag() {
        let mut ages = WalAges::default();
        ages.note(Lsn(100), 1000);
        ages.note(Lsn(100), 500_000);
        assert_eq!(ages.lag(Lsn(100), ages.end, 500_000), Lag::default());
        ages.note(Lsn(150), 600_000);
        assert_eq!(ages.lag(Lsn(100), ages.end, 600_020), Lag { bytes: 50, ms: 20 });
        assert_eq!(ages.lag(Lsn(99), ages.end, 600_020), Lag { bytes: 51, ms: 599_020 });
    }

    #[test]
    fn ages_stay_close_to_the_truth_over_a_day_of_writes() {
        let (mut ages, day_ms) = (WalAges::default(), 86_400_000);
        // One byte is written each millisecond.
        (10..=day_ms).step_by(10).for_each(|now_ms| ages.note(Lsn(now_ms), now_ms));
        for behind in [50, 700, 9_000, 123_456, 3_600_000, 80_000_000] {
            let lag = ages.lag(Lsn(day_ms - behind), ages.end, day_ms);
            assert!(lag.bytes == behind && (behind - 10..=behind + behind / 7).contains(&lag.ms), "{behind}: {lag:?}");
        }
        assert!(ages.scales.iter().all(|marks| marks.len() <= MARKS_PER_SCALE));
    }
}
