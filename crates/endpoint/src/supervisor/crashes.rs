//! Counts the crashes of Postgres, and says how long to wait before the next attempt.

use std::time::Duration;

/// Longest pause after a crash.
const CRASH_PAUSE_MAX: Duration = Duration::from_secs(10);
/// How long Postgres must have run for its crashes to be counted anew.
const STEADY: Duration = Duration::from_secs(30);

/// Crashes of Postgres under this supervisor.
#[derive(Default)]
pub(super) struct Crashes {
    /// Starts in a row that never became ready.
    pub(super) failed_starts: u32,
    /// Restarts since Postgres last ran for [`STEADY`].
    restarts: u32,
}

impl Crashes {
    /// Counts a crash. Returns how long to wait before the next start: not at all if Postgres ran well until then.
    pub(super) fn count(&mut self, ran: Option<Duration>) -> Duration {
        self.failed_starts = if ran.is_some() { 0 } else { self.failed_starts + 1 };
        if ran.is_some_and(|ran| ran >= STEADY) {
            self.restarts = 0;
        }
        let pause = pause_after(self.restarts.max(self.failed_starts), CRASH_PAUSE_MAX);
        self.restarts += 1;
        pause
    }
}

/// How long to wait after so many failures in a row. Each failure doubles the time.
pub(super) fn pause_after(failures: u32, longest: Duration) -> Duration {
    match failures {
        0 => Duration::ZERO,
        _ => Duration::from_millis(50 << failures.min(11)).min(longest),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crashes_soon_after_a_start_are_followed_by_longer_and_longer_pauses() {
        let (mut crashes, soon) = (Crashes::default(), Some(Duration::from_secs(1)));
        let pauses: Vec<_> = (0..20).map(|_| crashes.count(soon)).collect();
        assert_eq!(pauses[..3], [0, 100, 200].map(Duration::from_millis));
        assert!(pauses.is_sorted() && pauses.last() == Some(&CRASH_PAUSE_MAX), "{pauses:?}");
        assert_eq!(crashes.failed_starts, 0);
        assert_eq!(crashes.count(Some(STEADY)), Duration::ZERO, "it ran well in between");
        assert_eq!(crashes.count(soon), Duration::from_millis(100));
    }

    #[test]
    fn only_starts_in_a_row_that_never_became_ready_are_failed_ones() {
        let mut crashes = Crashes::default();
        let failed = [None, None, Some(Duration::ZERO), None].map(|ran| {
            crashes.count(ran);
            crashes.failed_starts
        });
        assert_eq!(failed, [1, 2, 0, 1]);
    }
}
