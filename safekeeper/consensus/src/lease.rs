//! The read lease: a primary answers queries only while no successor can have committed (docs/decisions/0054).
//!
//! ```text
//! leader      sends at S ──────────── may answer until S + LEASE_MS, once a quorum has repeated S
//! acceptor       receives at R ────────── promises until R + PROMISE_MS, and tells each candidate what is left
//! successor                 wins ──────── waits for the longest promise of its voters
//! ```
//!
//! No clock is compared with another. Each must only run within 5 % of the true rate.

use crate::planted::planted;
use ironpage_layout::Term;
use ironpage_layout::wire::append::LeaseStamp;

pub const LEASE_MS: u64 = 3000;
/// On the fastest clock, this lasts as long as a lease does on the slowest. A few milliseconds are for rounding.
pub const PROMISE_MS: u16 = 3330;
const _: () = assert!(PROMISE_MS as u64 * 95 > (LEASE_MS + 3) * 105);

/// The leases that may rest on an acceptor's replies. They are not stored. Times count from the start of the process.
#[derive(Clone, Debug)]
pub(crate) struct Promises {
    now_ms: u64,
    /// The newest term whose leader has asked for a lease, and the end of that promise.
    newest: (Term, u64),
    /// The end of all other promises. The newest leader cannot return these.
    others_until_ms: u64,
}

impl Promises {
    /// An earlier process may have made a promise just before it ended.
    pub fn after_start() -> Promises {
        let others_until_ms = if planted("restart-forgets-lease") { 0 } else { PROMISE_MS.into() };
        Promises { now_ms: 0, newest: (Term(0), 0), others_until_ms }
    }

    pub fn set_time(&mut self, uptime_ms: u64) {
        assert!(uptime_ms >= self.now_ms, "the clock has gone back");
        self.now_ms = uptime_ms;
    }

    pub fn note(&mut self, term: Term, stamp: LeaseStamp) {
        match stamp {
            LeaseStamp::SentAt(_) if term < self.newest.0 => self.assume_lease(),
            LeaseStamp::SentAt(_) => {
                if term > self.newest.0 {
                    self.others_until_ms = self.others_until_ms.max(self.newest.1);
                }
                self.newest = (term, self.end_of_new());
            }
            LeaseStamp::Returned if term == self.newest.0 => self.newest.1 = 0,
            LeaseStamp::Returned | LeaseStamp::None => {}
        }
    }

    /// Some leader may have got a lease just now.
    pub fn assume_lease(&mut self) {
        self.others_until_ms = self.end_of_new();
    }

    pub fn left_ms(&self) -> u16 {
        let left = self.others_until_ms.max(self.newest.1).saturating_sub(self.now_ms);
        left.try_into().expect("no promise begins in the future")
    }

    fn end_of_new(&self) -> u64 {
        self.now_ms + u64::from(PROMISE_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_returns_only_its_own_lease() {
        let mut promises = Promises::after_start();
        let mut left_after = |now_ms, term, stamp| {
            promises.set_time(now_ms);
            promises.note(Term(term), stamp);
            promises.left_ms()
        };
        assert_eq!(left_after(330, 1, LeaseStamp::Returned), 3000, "the last process may have promised another leader");
        assert_eq!(left_after(9000, 1, LeaseStamp::None), 0);
        assert_eq!(left_after(9000, 1, LeaseStamp::SentAt(7)), PROMISE_MS);
        assert_eq!(left_after(9100, 1, LeaseStamp::Returned), 0);
        assert_eq!(left_after(9200, 2, LeaseStamp::SentAt(7)), PROMISE_MS);
        assert_eq!(left_after(9300, 3, LeaseStamp::SentAt(7)), PROMISE_MS);
        assert_eq!(left_after(9400, 3, LeaseStamp::Returned), PROMISE_MS - 200);
    }
}
