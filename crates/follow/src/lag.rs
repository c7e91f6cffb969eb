//! Measures for how long a follower may have lacked WAL of its source.

use ironpage_layout::Lsn;
use std::collections::VecDeque;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

/// Most points that a [`Lag`] remembers. While it is full, it takes no new ones.
const POINTS_MAX: usize = 4096;
/// An idle source answers a ping within this time. During a longer silence, it may have written WAL at any time.
const USUAL_SILENCE: Duration = Duration::from_secs(3);

/// Notes when the source's WAL ended where.
#[derive(Debug)]
pub struct Lag {
    points: VecDeque<(Lsn, Instant)>,
    heard_at: Instant,
}

impl Lag {
    /// `caught_up_at`: the source's WAL from before this time is committed.
    pub fn new(caught_up_at: Instant) -> Lag {
        Lag { points: VecDeque::new(), heard_at: caught_up_at }
    }

    /// Notes that the source's WAL now ends at `end`.
    pub fn seen(&mut self, end: Lsn, now: Instant) {
        if self.points.back().is_none_or(|(last, _)| end > *last) && self.points.len() < POINTS_MAX {
            self.points.push_back((end, self.unseen_since(now)));
        }
        self.heard_at = now;
    }

    /// The age of the oldest WAL that may not be committed.
    pub fn age(&mut self, committed: Lsn, now: Instant) -> Duration {
        while self.points.front().is_some_and(|(end, _)| *end <= committed) {
            self.points.pop_front();
        }
        now.duration_since(self.points.front().map_or(self.unseen_since(now), |(_, at)| *at))
    }

    fn unseen_since(&self, now: Instant) -> Instant {
        if now.duration_since(self.heard_at) > USUAL_SILENCE { self.heard_at } else { now }
    }
}

/// Carries the lag over a restart, as the modification time of an empty file. That can be set on a full disk too.
///
/// Errors are ignored: they must not end the follower, and only make the first lag after a restart inexact.
#[derive(Debug)]
pub struct CaughtUp(PathBuf);

impl CaughtUp {
    pub fn open(dir: &Path) -> CaughtUp {
        let path = dir.join("caught-up");
        let _ = File::create_new(&path);
        CaughtUp(path)
    }

    pub fn get(&self) -> Instant {
        let age = self.0.metadata().and_then(|file| file.modified()).ok().and_then(|time| time.elapsed().ok());
        age.and_then(|age| Instant::now().checked_sub(age)).unwrap_or_else(Instant::now)
    }

    pub fn set(&self, lag: Duration) {
        let _ = File::open(&self.0).and_then(|file| file.set_modified(SystemTime::now() - lag));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_the_age_of_what_is_not_committed() {
        let began = Instant::now();
        let (mut lag, at) = (Lag::new(began), |seconds| began + Duration::from_secs(seconds));
        for (end, second) in [(100, 0), (100, 2), (200, 5), (200, 7), (200, 9)] {
            lag.seen(Lsn(end), at(second));
        }
        assert_eq!([50, 100, 200].map(|committed| lag.age(Lsn(committed), at(10)).as_secs()), [10, 5, 0]);
    }

    #[test]
    fn a_silence_counts_as_lag_until_its_wal_is_committed() {
        let began = Instant::now();
        let (mut lag, at) = (Lag::new(began), |seconds| began + Duration::from_secs(seconds));
        assert_eq!(lag.age(Lsn(100), at(20)).as_secs(), 20);
        lag.seen(Lsn(900), at(60));
        assert_eq!([800, 900].map(|committed| lag.age(Lsn(committed), at(61)).as_secs()), [61, 0]);
    }
}
