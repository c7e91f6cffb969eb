//! Decides how fast endpoints may write while data waits for the bucket. These are pure functions.

use std::time::Duration;

/// A byte of WAL takes at most about so many bytes of one disk: on three safekeepers, in the endpoint's `pg_wal`, and in layers.
const BYTES_PER_WAL_BYTE: u64 = 8;
/// The room must last at least this long.
const HORIZON_MIN: Duration = Duration::from_secs(15);
/// A longer holdup counts as this long.
const HOLDUP_MAX: Duration = Duration::from_secs(3600);
/// The length of a holdup counts once the backlog is this fraction of the room. An idle tenant may be held up for days.
const BACKLOG_SHARE_MIN: u64 = 64;
/// While uploads work, writers keep this speed. The disk is then full of something else, and waiting would not help.
const WORKING_BYTES_PER_S_MIN: u64 = 1_000_000;
/// Below this speed, writers wait altogether.
const BYTES_PER_S_MIN: u64 = 1000;

/// The data that waits for the bucket.
#[derive(Clone, Copy, Debug)]
pub struct Backlog {
    /// The WAL that the safekeepers cannot trim yet.
    pub wal_bytes: u64,
    /// For how long uploads have been failing or late. `None` while they keep up.
    pub holdup: Option<Duration>,
    /// While uploads keep up, data waits only for this.
    pub grace: Duration,
}

/// The bytes that the backlog may still take of a disk. It leaves the reserve alone. If other files have taken that already, a small
/// backlog may still grow until it is as large as the free space, so a short outage stops no commit.
pub fn room(free_bytes: u64, reserve: u64, backlog: Backlog) -> u64 {
    free_bytes.saturating_sub(reserve.min(backlog.wal_bytes))
}

/// The bytes of WAL per second for all endpoints together. `None` if there is no need for a limit.
///
/// The room must last as long again as the holdup has lasted so far. So writers slow down early and gradually, and commits go on
/// through a long outage.
pub fn bytes_per_s(room: u64, backlog: Backlog) -> Option<u64> {
    let lasting = |time: Duration| room / BYTES_PER_WAL_BYTE / (HORIZON_MIN + time).as_secs();
    match backlog.holdup {
        Some(time) => {
            let speed = lasting(if backlog.wal_bytes < room / BACKLOG_SHARE_MIN { Duration::ZERO } else { time.min(HOLDUP_MAX) });
            Some(if speed < BYTES_PER_S_MIN { 0 } else { speed })
        }
        None if backlog.grace.is_zero() || backlog.wal_bytes <= room / BYTES_PER_WAL_BYTE => None,
        None => Some(lasting(Duration::ZERO).max(WORKING_BYTES_PER_S_MIN)),
    }
}

/// One endpoint's part of the limit: an equal share, or what the other writers leave if that is more.
pub fn share(bytes_per_s: u64, others: usize, speed_of_others: u64) -> u64 {
    bytes_per_s.div_ceil(others as u64 + 1).max(bytes_per_s.saturating_sub(speed_of_others))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GB: u64 = 1_000_000_000;
    const GRACE: Duration = Duration::from_secs(360);

    /// Writers want `wanted` bytes a second, which take five times that of the disk. Returns their last speed, and the free bytes.
    fn outage(seconds: u64, mut free_bytes: u64, wanted: u64) -> (u64, u64) {
        let (mut wal_bytes, mut speed) = (0, 0);
        for second in 0..seconds {
            let backlog = Backlog { wal_bytes, holdup: Some(Duration::from_secs(second)), grace: GRACE };
            speed = bytes_per_s(room(free_bytes, 5 * GB, backlog), backlog).unwrap().min(wanted);
            wal_bytes += speed;
            free_bytes -= 5 * speed;
        }
        (speed, free_bytes)
    }

    #[test]
    fn writers_that_fit_on_the_disk_keep_their_speed_through_an_hour_without_the_store() {
        assert_eq!(outage(3600, 80 * GB, 1_000_000), (1_000_000, 62 * GB));
    }

    #[test]
    fn the_fastest_writers_still_commit_after_an_hour_and_never_take_the_reserve() {
        let (speed, free_bytes) = outage(3600, 80 * GB, u64::MAX);
        assert!(speed > 50_000 && free_bytes > 5 * GB, "{speed} {free_bytes}");
        let (speed, free_bytes) = outage(7 * 86_400, 80 * GB, u64::MAX);
        assert!(speed == 0 && free_bytes > 5 * GB, "{speed} {free_bytes}");
    }

    #[test]
    fn a_disk_that_was_low_before_allows_commits_during_an_outage_and_does_not_fill() {
        assert_eq!(outage(60, 2 * GB, 1_000_000).0, 1_000_000);
        assert!(outage(86_400, 2 * GB, u64::MAX).1 > GB / 4);
    }

    #[test]
    fn a_week_long_holdup_that_piles_up_little_does_not_choke_writers() {
        let week = |wal_bytes| Backlog { wal_bytes, holdup: Some(Duration::from_secs(7 * 86_400)), grace: GRACE };
        assert_eq!([GB, 10 * GB].map(|wal_bytes| bytes_per_s(480 * GB, week(wal_bytes))), [Some(4 * GB), Some(16_597_510)]);
    }

    #[test]
    fn a_working_store_limits_writers_only_if_its_grace_period_would_fill_the_disk() {
        let working = |wal_bytes| Backlog { wal_bytes, holdup: None, grace: GRACE };
        assert_eq!(bytes_per_s(24 * GB, working(3 * GB)), None);
        assert_eq!(bytes_per_s(24 * GB, working(4 * GB)), Some(200_000_000));
        assert_eq!(bytes_per_s(0, working(GB)), Some(WORKING_BYTES_PER_S_MIN));
        assert_eq!(bytes_per_s(0, Backlog { grace: Duration::ZERO, ..working(GB) }), None);
    }

    #[test]
    fn a_writer_gets_what_the_others_leave_but_at_least_an_equal_share() {
        assert_eq!([share(900, 0, 0), share(900, 2, 100), share(900, 2, 5000), share(0, 2, 0)], [900, 800, 300, 0]);
    }
}
