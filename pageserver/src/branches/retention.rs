//! Decides how much of its past each branch keeps, and when it leaves its ancestors. These are pure functions; `upkeep` carries
//! them out. The marks of branches and snapshots, and the LSNs of reads under way, stay readable in any case, as pins.

use crate::store::Stamp;
use ironpage_layout::Lsn;
use std::time::Duration;

/// While the disk is low, each step gives up this fraction of the time that the history covers.
const SQUEEZE_SHARE: i64 = 8;
/// A branch that others read shortens its chain of bases at this length.
const BASES_MAX: usize = 4;
/// To shorten a chain, a base is copied if it is smaller than this, or than twice all that is newer. So the length of a chain
/// grows with the logarithm of its bytes, and so does the number of times that a byte is copied.
const COPY_BYTES_FREE: u64 = 16 << 20;

/// What the decision knows of a branch. Times are microseconds since 1970 UTC, by the pageserver's clock.
pub struct Facts<'a> {
    pub stamps: &'a [Stamp],
    pub now_us: i64,
    /// The tenant's history window.
    pub window: Duration,
    /// History up to this time was given up because the disk ran low.
    pub squeezed_us: Option<i64>,
    /// The branch's files have everything up to here. A restart loads its head there.
    pub flushed: Lsn,
    /// Whether the disk has room for what the branch has in memory.
    pub can_flush: bool,
    pub is_deleted: bool,
    /// The highest LSN at which another branch or a read needs this one.
    pub last_pin: Option<Lsn>,
}

/// What a branch keeps beside its pins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retention {
    /// Everything from the last mark at or before this LSN on. `Lsn::MAX` keeps nothing.
    pub from: Lsn,
    /// Whether more could go after a flush.
    pub wants_flush: bool,
}

pub fn retention(facts: &Facts<'_>) -> Retention {
    if facts.is_deleted {
        let has_all = facts.last_pin.is_none_or(|pin| pin <= facts.flushed);
        return Retention { from: if has_all { Lsn::MAX } else { Lsn::INVALID }, wants_flush: true };
    }
    // Without a window, it does not matter whether the clock is right.
    if facts.window.is_zero() {
        return Retention { from: facts.flushed, wants_flush: true };
    }
    // A stamp from the future says nothing. One that is too old waits for the stamps before it.
    let ingested_by = |time_us: i64| {
        let past = facts.stamps.iter().filter(|stamp| stamp.time_us <= facts.now_us);
        past.take_while(|stamp| stamp.time_us <= time_us).last().map_or(Lsn::INVALID, |stamp| stamp.lsn)
    };
    let expired = ingested_by(facts.now_us.saturating_sub(micros(facts.window)));
    let squeezed = facts.squeezed_us.map_or(Lsn::INVALID, ingested_by);
    Retention {
        from: expired.max(squeezed).min(facts.flushed),
        wants_flush: expired > facts.flushed || squeezed > facts.flushed && facts.can_flush,
    }
}

/// The time up to which all tenants give up their history next, if the disk is low. `oldest_us` is the time of the oldest history
/// that can go. `None` if that is later than `newest_us`.
pub fn squeeze(oldest_us: i64, newest_us: i64) -> Option<i64> {
    (oldest_us <= newest_us).then(|| oldest_us + newest_us.saturating_sub(oldest_us) / SQUEEZE_SHARE)
}

/// A store in a chain of bases.
#[derive(Clone, Copy, Debug)]
pub struct Link {
    pub bytes: u64,
    /// Number of stores whose base it is.
    pub readers: usize,
    pub is_deleted: bool,
}

/// How many of its nearest bases a branch should copy and leave.
///
/// A deleted base with several readers stays, with only what they read: a copy for each would take more space than it frees. For
/// the same reason the last base of a long chain stays, which has the bulk of the data, and branches without readers leave it to
/// their base to shorten the chain.
pub fn bases_to_absorb(own: Link, bases: &[Link]) -> usize {
    if own.is_deleted {
        return 0;
    }
    let deleted = bases.iter().take_while(|base| base.is_deleted && base.readers == 1).count();
    if own.readers == 0 || bases.len() < BASES_MAX {
        return deleted;
    }
    let mut newer = own.bytes;
    let cheap = bases[..bases.len() - 1].iter().take_while(|base| {
        let is_cheap = base.bytes <= COPY_BYTES_FREE.max(2 * newer);
        newer += base.bytes;
        is_cheap
    });
    cheap.count().max(deleted)
}

pub fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAMPS: [Stamp; 3] =
        [Stamp { lsn: Lsn(10), time_us: 100 }, Stamp { lsn: Lsn(20), time_us: 200 }, Stamp { lsn: Lsn(30), time_us: 300 }];
    const FACTS: Facts<'_> = Facts {
        stamps: &STAMPS,
        now_us: 350,
        window: Duration::from_micros(200),
        squeezed_us: None,
        flushed: Lsn(25),
        can_flush: false,
        is_deleted: false,
        last_pin: None,
    };

    fn decided(facts: Facts<'_>) -> (u64, bool) {
        let Retention { from, wants_flush } = retention(&facts);
        (from.0, wants_flush)
    }

    #[test]
    fn keeps_the_window_and_what_a_restart_needs() {
        assert_eq!(
            [299, 300, 400, 500].map(|now_us| decided(Facts { now_us, ..FACTS })),
            [(0, false), (10, false), (20, false), (25, true)]
        );
        assert_eq!(decided(Facts { now_us: 0, window: Duration::ZERO, ..FACTS }), (25, true));
    }

    #[test]
    fn stamps_of_a_wrong_clock_neither_block_collection_nor_take_earlier_history_along() {
        let from = |times: [i64; 3]| {
            let stamps: Vec<_> = STAMPS.iter().zip(times).map(|(stamp, time_us)| Stamp { time_us, ..*stamp }).collect();
            decided(Facts { stamps: &stamps, ..FACTS }).0
        };
        assert_eq!((from([9000, 100, 300]), from([200, -9000, 300])), (20, 0));
    }

    #[test]
    fn a_low_disk_takes_the_oldest_history_and_flushes_only_what_fits() {
        assert_eq!(decided(Facts { squeezed_us: Some(300), can_flush: true, ..FACTS }), (25, true));
        assert_eq!((squeeze(100, 900), squeeze(901, 900)), (Some(200), None));
        assert_eq!([200, 300].map(|time| decided(Facts { squeezed_us: Some(time), ..FACTS })), [(20, false), (25, false)]);
    }

    #[test]
    fn a_deleted_branch_keeps_everything_until_its_files_have_what_others_read() {
        let from = |pin| retention(&Facts { is_deleted: true, last_pin: Some(Lsn(pin)), ..FACTS }).from;
        assert_eq!((from(25), from(26)), (Lsn::MAX, Lsn::INVALID));
    }

    #[test]
    fn copies_bases_only_where_that_does_not_multiply_the_data() {
        let live = |mib: u64| Link { bytes: mib << 20, readers: 1, is_deleted: false };
        let (leaf, deleted) = (Link { readers: 0, ..live(1) }, Link { is_deleted: true, ..live(900) });
        assert_eq!(bases_to_absorb(leaf, &[deleted, deleted, live(1)]), 2);
        assert_eq!(bases_to_absorb(leaf, &[Link { readers: 3, ..deleted }]), 0);
        assert_eq!(bases_to_absorb(deleted, &[deleted]), 0);
        assert_eq!((bases_to_absorb(leaf, &[live(1); 4]), bases_to_absorb(live(1), &[live(1); 4])), (0, 3));
        assert_eq!(bases_to_absorb(live(50), &[live(100), live(300), live(901), live(1)]), 2);
    }
}
