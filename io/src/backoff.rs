//! Growing pauses between attempts.

use std::time::Duration;

use crate::time::sleep;

/// A pause that doubles after each failed attempt, up to a maximum.
#[derive(Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    pause: Duration,
}

impl Backoff {
    /// The first pause is `min`. Panics unless `0 < min < max`.
    pub fn new(min: Duration, max: Duration) -> Self {
        assert!(!min.is_zero() && min < max, "a pause cannot grow from {min:?} to {max:?}");
        Self { min, max, pause: min }
    }

    /// Sleeps for the current pause, then doubles it.
    pub async fn wait(&mut self) {
        sleep(self.pause).await;
        self.grow();
    }

    /// The current pause, for callers that do the waiting themselves.
    pub fn pause(&self) -> Duration {
        self.pause
    }

    /// Doubles the pause, up to the maximum.
    pub fn grow(&mut self) {
        self.pause = self.pause.saturating_mul(2).min(self.max);
    }

    /// Whether the pause has grown since the start or the last reset. Callers use this to log only the first failure.
    pub fn has_grown(&self) -> bool {
        self.pause > self.min
    }

    /// Goes back to the shortest pause.
    pub fn reset(&mut self) {
        self.pause = self.min;
    }

    /// Changes the maximum, also for the current pause. Panics unless `max` is above the minimum.
    pub fn set_max(&mut self, max: Duration) {
        *self = Self { pause: self.pause.min(max), ..Self::new(self.min, max) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_up_to_the_maximum_until_it_is_reset() {
        let seconds = Duration::from_secs;
        let mut backoff = Backoff::new(seconds(1), seconds(5));
        for expected in [1, 2, 4, 5, 5] {
            assert_eq!((backoff.pause(), backoff.has_grown()), (seconds(expected), expected > 1));
            backoff.grow();
        }
        backoff.set_max(seconds(3));
        assert_eq!(backoff.pause(), seconds(3));
        backoff.reset();
        assert_eq!((backoff.pause(), backoff.has_grown()), (seconds(1), false));
    }
}
