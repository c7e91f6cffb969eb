//! How far one object can be trusted. Many stores acknowledge a write before it is durable, so an object counts only once it was
//! read back after a grace period.

use crate::Put;
use ironpage_io::time::Instant;
use std::time::Duration;

/// The result of reading an object back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Finding {
    Intact,
    /// It is intact, but the store may still lose the key that it is encrypted with.
    AwaitsKey,
    Missing,
    Damaged,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Trust {
    Missing,
    Damaged,
    Stored,
    /// It was read back within the grace period.
    Seen,
    Confirmed,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Object {
    pub trust: Trust,
    pub length: u64,
    /// When it was stored, or found to be there, missing or damaged. Requests from before then say nothing about it.
    since: Instant,
}

impl Object {
    pub fn missing(length: u64) -> Object {
        Object { trust: Trust::Missing, length, since: Instant::from_nanos(0) }
    }

    pub fn set(&mut self, trust: Trust, now: Instant) {
        (self.trust, self.since) = (trust, now);
    }

    pub fn is_there(&self) -> bool {
        self.trust >= Trust::Stored
    }

    /// How to upload it. `None` if it is there.
    pub fn upload(&self) -> Option<Put> {
        (!self.is_there()).then_some(if self.trust == Trust::Damaged { Put::Replace } else { Put::New })
    }

    /// Whether reading it back now would confirm it.
    pub fn is_due(&self, now: Instant, grace: Duration) -> bool {
        matches!(self.trust, Trust::Stored | Trust::Seen) && self.since + grace <= now
    }

    /// Takes the result of a read that was sent at `sent`. Returns whether the object is lost.
    pub fn read_back(&mut self, finding: Finding, (sent, now): (Instant, Instant), grace: Duration) -> bool {
        if !self.is_there() || sent < self.since {
            return false;
        }
        match finding {
            Finding::Intact if self.is_due(sent, grace) => self.trust = Trust::Confirmed,
            Finding::AwaitsKey if self.is_due(sent, grace) => self.set(Trust::Seen, now),
            Finding::Intact | Finding::AwaitsKey => self.trust = self.trust.max(Trust::Seen),
            Finding::Missing => self.set(Trust::Missing, now),
            Finding::Damaged => self.set(Trust::Damaged, now),
        }
        !self.is_there()
    }

    /// Takes its length in a listing that began at `sent`. Returns whether the object is lost.
    pub fn listed(&mut self, length: Option<u64>, (sent, now): (Instant, Instant)) -> bool {
        let was_there = self.is_there();
        match length {
            _ if sent < self.since => {}
            None => self.set(Trust::Missing, now),
            Some(length) if length != self.length => self.set(Trust::Damaged, now),
            Some(_) if self.trust == Trust::Missing => self.set(Trust::Stored, now),
            Some(_) => {}
        }
        was_there && !self.is_there()
    }
}
