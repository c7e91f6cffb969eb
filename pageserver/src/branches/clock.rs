//! The time of day for the history window. A clock that is wrong for a while must not delete history, so a jump is believed only
//! after an hour (docs/decisions/0019). Until then, new WAL gets no stamp, and collection goes by the earlier of both times.

use super::expiry::DOUBT;
use super::retention::micros;
use ironpage_io::time::Instant;
use std::time::Duration;

/// A smaller step between two readings is a correction by NTP, and is believed at once.
const JUMP_MIN: Duration = Duration::from_secs(5);
/// At a start, a clock that is further ahead of the last ingest than this is doubted.
const DOWNTIME_MAX: Duration = Duration::from_secs(86_400);

/// Compares the time of day, in microseconds since 1970 UTC, with the monotonic clock.
pub struct Clock {
    /// The last reading that was believed.
    believed: (i64, Instant),
    doubted_since: Option<Instant>,
}

/// The present lies between these times.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Now {
    pub earliest_us: i64,
    pub latest_us: i64,
}

impl Now {
    pub fn is_in_doubt(self) -> bool {
        self.earliest_us < self.latest_us
    }
}

impl Clock {
    /// `last_ingest_us` is the latest time that an earlier process noted.
    pub fn new(wall_us: i64, now: Instant, last_ingest_us: Option<i64>) -> Clock {
        let far = last_ingest_us.filter(|last| !(0..=micros(DOWNTIME_MAX)).contains(&wall_us.saturating_sub(*last)));
        Clock { believed: (far.unwrap_or(wall_us), now), doubted_since: None }
    }

    pub fn read(&mut self, wall_us: i64, now: Instant) -> Now {
        let expected_us = self.believed.0.saturating_add(micros(now.duration_since(self.believed.1)));
        let has_jumped = wall_us.abs_diff(expected_us) >= micros(JUMP_MIN).unsigned_abs();
        if has_jumped && now.duration_since(*self.doubted_since.get_or_insert(now)) < DOUBT {
            return Now { earliest_us: wall_us.min(expected_us), latest_us: wall_us.max(expected_us) };
        }
        (self.believed, self.doubted_since) = ((wall_us, now), None);
        Now { earliest_us: wall_us, latest_us: wall_us }
    }

    /// The time of day, or what it would be without the jump that is in doubt.
    pub fn best_guess_us(&mut self, wall_us: i64, now: Instant) -> i64 {
        let Now { earliest_us, latest_us } = self.read(wall_us, now);
        if earliest_us == wall_us { latest_us } else { earliest_us }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR: i64 = 365 * 86_400;

    fn read(clock: &mut Clock, wall: i64, monotonic: u64) -> (i64, i64) {
        let now = clock.read(wall * 1_000_000, Instant::from_nanos(monotonic * 1_000_000_000));
        (now.earliest_us / 1_000_000, now.latest_us / 1_000_000)
    }

    #[test]
    fn believes_a_jump_only_after_an_hour() {
        let mut clock = Clock::new(0, Instant::from_nanos(0), None);
        assert_eq!(read(&mut clock, 11, 10), (11, 11));
        assert_eq!(read(&mut clock, -YEAR, 20), (-YEAR, 21));
        assert_eq!(read(&mut clock, 31, 30), (31, 31));
        assert_eq!(read(&mut clock, YEAR, 40), (41, YEAR));
        assert_eq!(read(&mut clock, YEAR + 3599, 3639), (3640, YEAR + 3599));
        assert_eq!(read(&mut clock, YEAR + 3600, 3640), (YEAR + 3600, YEAR + 3600));
    }

    #[test]
    fn the_best_guess_ignores_a_jump_in_either_direction() {
        let mut clock = Clock::new(0, Instant::from_nanos(0), None);
        let guesses = [(YEAR, 10), (-YEAR, 20), (31, 30)]
            .map(|(wall, monotonic)| clock.best_guess_us(wall * 1_000_000, Instant::from_nanos(monotonic * 1_000_000_000)));
        assert_eq!(guesses, [10_000_000, 20_000_000, 31_000_000]);
    }

    #[test]
    fn doubts_a_clock_that_is_far_from_the_last_ingest_at_a_start() {
        let started = |wall: i64| read(&mut Clock::new(wall * 1_000_000, Instant::from_nanos(0), Some(0)), wall, 0);
        assert_eq!([600, YEAR, -YEAR].map(started), [(600, 600), (0, YEAR), (-YEAR, 0)]);
    }
}
