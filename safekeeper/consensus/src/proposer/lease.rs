//! The proposer's part in the [read lease](crate::lease). The driver stamps its messages, and may use another clock for that.

use super::{Action, Proposer, Stage};
use crate::lease::{LEASE_MS, PROMISE_MS};
use crate::planted::planted;
use ironpage_layout::Term;
use ironpage_layout::members::Revision;
use ironpage_layout::wire::append::LeaseStamp;

/// The parts of an `AppendReply` that concern the lease.
#[derive(Clone, Copy, Debug)]
pub struct Echo {
    pub term: Term,
    pub revision: Revision,
    /// The stamp of the newest message that the safekeeper had got.
    pub stamp: LeaseStamp,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Lease {
    UntilMs(u64),
    Returned,
}

impl Proposer {
    /// The stamp for a message that is sent at this time or later.
    pub fn stamp(&self, now_ms: u64) -> LeaseStamp {
        match self.lease {
            Lease::UntilMs(_) => LeaseStamp::SentAt(now_ms),
            Lease::Returned => LeaseStamp::Returned,
        }
    }

    /// Call this after each [`Proposer::append_reply`].
    pub fn echo(&mut self, index: usize, echo: Echo, now_ms: u64) {
        let counts = self.leading().is_some() && (echo.term, echo.revision) == (self.term(), self.membership.revision);
        let Some(member) = self.members.get_mut(index).filter(|member| counts && member.stage == Stage::Accepted) else { return };
        member.echoed = member.echoed.max(match echo.stamp {
            LeaseStamp::SentAt(_) if planted("lease-counts-from-receipt") => LeaseStamp::SentAt(now_ms),
            LeaseStamp::SentAt(sent_ms) if sent_ms > now_ms => LeaseStamp::None,
            stamp => stamp,
        });
        if let (Some(LeaseStamp::SentAt(sent_ms)), Lease::UntilMs(until_ms)) = (self.reached(|_, it| Some(it.echoed)), self.lease)
        {
            self.lease = Lease::UntilMs(until_ms.max(sent_ms + LEASE_MS));
        }
    }

    /// No later leader serves clients before this time. 0 without a lease.
    pub fn lease_until_ms(&self) -> u64 {
        match self.lease {
            Lease::UntilMs(until_ms) => until_ms,
            Lease::Returned => 0,
        }
    }

    /// Spares the next leader its wait. The caller must never answer a query in this term again.
    pub fn return_lease(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        if let Lease::UntilMs(_) = std::mem::replace(&mut self.lease, Lease::Returned) {
            // This makes a heartbeat due.
            self.members.iter_mut().for_each(|member| member.sent_at = 0);
            self.pump(now_ms, out);
        }
    }

    /// Whether all safekeepers that follow this leader have heard of that. Any of them may be among the next leader's voters.
    pub fn is_lease_returned(&self) -> bool {
        self.members.iter().all(|member| member.stage != Stage::Accepted || member.echoed == LeaseStamp::Returned)
    }

    /// For so long after [`Action::Won`], an earlier leader may still answer queries. The winner must serve no client meanwhile.
    pub fn wait_ms(&self) -> u64 {
        self.wait_ms
    }

    /// The longest promise of the voters. One of them is in the quorum of each lease, or has assumed that lease.
    pub(super) fn longest_promise_ms(&self) -> u64 {
        let votes = || self.members.iter().filter_map(|member| member.vote.as_ref());
        // Before a leader serves, its term is in the history of a voter of each later election.
        let was_led = votes().any(|vote| !vote.history.0.is_empty());
        votes().map(|vote| vote.promise_ms.unwrap_or(PROMISE_MS)).max().filter(|_| was_led).unwrap_or(0).into()
    }
}
