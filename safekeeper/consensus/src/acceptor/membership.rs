//! The acceptor's part in a change of members. It stores the newest membership that it hears of, and marks every reply and
//! standing with its revision. It refuses nothing because of a revision: the one who counts answers checks their marks.

use super::{Acceptor, Action, ConnId, PersistentState, Phase, Reply};
use crate::error::{Error, Result};
use crate::history;
use crate::planted::planted;
use ironpage_layout::members::{Addresses, Announcement, Membership, Revision};
use ironpage_layout::wire::member::{LogEnd, Report};
use ironpage_layout::{Lsn, NodeId, Term};

impl PersistentState {
    /// The state of a timeline that begins at `start_lsn`, and that nobody has written to.
    pub fn new(start_lsn: Lsn, wal_begin: Lsn) -> PersistentState {
        PersistentState { commit_lsn: start_lsn, start_lsn, wal_begin, ..PersistentState::default() }
    }

    /// Turns the state of a new timeline into that of a copy at `node`, which is to become a member. `left_at` is the revision
    /// under which `node` last deleted a copy, if it ever did.
    ///
    /// The copy knows nothing of earlier votes and acknowledgements. So it must never answer under a revision that counts `node`
    /// and that an earlier copy may have answered under.
    pub fn into_copy(self, node: NodeId, membership: Membership, left_at: Revision) -> Result<PersistentState> {
        if membership.has(node) && !planted("refilled-member-votes") {
            return Err(Error::Refill { node });
        }
        if !membership.is_set() || membership.revision < left_at {
            return Err(Error::OldMembership { theirs: membership.revision, ours: left_at });
        }
        Ok(PersistentState { membership, ..self })
    }
}

impl Acceptor {
    pub fn membership(&self) -> &Membership {
        &self.state.membership
    }

    /// The membership, with the addresses that are known here.
    pub fn announcement(&self) -> Announcement {
        Announcement::new(self.state.membership, &self.addresses)
    }

    /// Notes where safekeepers listen, for proposers that do not know it. Known addresses stay.
    pub fn locate(&mut self, addresses: &Addresses) {
        for (node, address) in addresses {
            self.addresses.entry(*node).or_insert(*address);
        }
    }

    /// Stores a membership if it is newer, and answers with the one that is then durable here. The caller passes
    /// [`ConnId::NOBODY`] if it wants no reply.
    pub fn configure(&mut self, conn: ConnId, theirs: &Announcement, out: &mut Vec<Action>) {
        assert!(!self.busy(), "messages are held back while busy");
        let (ours, membership) = (self.state.membership, theirs.membership);
        if membership.revision == ours.revision && membership != ours {
            return out.push(Action::Close { conn, error: Error::TwoMemberships { revision: ours.revision } });
        }
        self.locate(&theirs.addresses);
        if membership.revision <= ours.revision {
            return self.configured(conn, out);
        }
        self.state.membership = membership;
        // A read lease may rest on earlier members alone. The first membership only names those that the timeline had before.
        if membership.revision > Revision::NONE.next() && !planted("new-members-forget-lease") {
            self.promises.assume_lease();
        }
        self.addresses.retain(|node, _| membership.has(*node));
        // A copy that is no member yet must stay free to follow the log of an earlier term.
        if membership.has(self.node) && self.state.term < membership.floor {
            self.state.term = membership.floor;
            self.depose();
        }
        self.phase = Phase::ConfigureFlush(conn);
        self.advance_phase(out);
    }

    pub(super) fn configured(&self, conn: ConnId, out: &mut Vec<Action>) {
        out.push(self.send(conn, Reply::Configured(self.vote_reply(false))));
        // The leader counts anew under each revision, and this is how it first hears of one.
        out.extend(self.leader.map(|leader| self.append_reply(leader)));
    }

    /// What is durable here; `None` while that is changing.
    pub fn report(&self) -> Option<Report> {
        (!self.busy()).then(|| Report {
            revision: self.state.membership.revision,
            term: self.state.term,
            accepted: history::last_term(&self.state.history),
            end: LogEnd { term: self.last_log_term(), lsn: self.record_end },
            commit_lsn: self.state.commit_lsn,
        })
    }

    /// Whether this copy may be deleted on the word of `membership`. The daemon must then remember the revision, for
    /// [`PersistentState::into_copy`].
    pub fn may_leave(&self, membership: &Membership) -> bool {
        membership.is_set() && !membership.has(self.node) && membership.revision >= self.state.membership.revision
    }

    /// Whether all that is flushed here is part of the log of `term`'s leader. Unlike [`Acceptor::may_serve_uncommitted`], this
    /// stays true after a vote in a later term. So a candidate that died does not keep peers from copying the log.
    pub fn holds_log_of(&self, term: Term) -> bool {
        !self.busy() && term == history::last_term(&self.state.history)
    }
}

#[cfg(test)]
mod tests;
