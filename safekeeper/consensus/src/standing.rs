//! How acceptors find out without a leader what is committed.
//!
//! When a leader dies, its acceptors may not know yet what it committed. They apply the leader's own rule to each other's logs:
//! WAL is committed if a quorum has it, each member of that quorum has accepted the same term's leader, and it reaches at least
//! the start of that term.
//!
//! `docs/decisions/0012-commits-without-a-leader.md` proves this and explains each condition. The simulation in `tests/` fails if
//! the rule ignores the term.

use ironpage_layout::members::{Membership, Revision};
use ironpage_layout::{Lsn, NodeId, Term};

/// What an acceptor had on disk at some time.
///
/// Never what it is about to write, because a standing still counts towards a quorum after the acceptor has crashed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Standing {
    /// The newest term whose leader the acceptor has accepted; 0 if none. Its log is a prefix of that leader's log.
    pub term: Term,
    /// The start of that term.
    pub term_start: Lsn,
    pub flush_lsn: Lsn,
    /// End of the last whole record at or before `flush_lsn`.
    pub record_end: Lsn,
    /// At most the end of committed WAL.
    pub commit_lsn: Lsn,
    /// The standing counts only under the membership of this revision.
    pub revision: Revision,
}

impl Standing {
    /// Whether both logs are prefixes of the same leader's log, so that they differ only in length.
    pub fn is_of_one_log_with(&self, other: &Standing) -> bool {
        self.term != Term(0) && (self.term, self.term_start) == (other.term, other.term_start)
    }
}

/// The position up to which `ours` is committed, as far as it and its peers show; 0 if they show nothing. This is a record end,
/// and not beyond the end of `ours`. `peers` has each peer once, without the acceptor itself. If its `membership` is not set, `all`
/// is the number of acceptors that may keep the timeline.
pub fn committed(own: (NodeId, Standing), peers: &[(NodeId, Standing)], membership: &Membership, all: usize) -> Lsn {
    let ours = &own.1;
    let counts = |(node, it): &&(NodeId, Standing)| {
        let is_of_any_term = cfg!(feature = "planted-standing-of-any-term") && *node != own.0;
        (is_of_any_term || ours.is_of_one_log_with(it)) && it.revision == membership.revision && ours.term >= membership.floor
    };
    let counted = || peers.iter().chain([&own]).filter(counts);
    let reached = if membership.is_set() {
        membership.reached(|member| counted().find(|(node, _)| *node == member).map(|(_, it)| it.record_end))
    } else {
        let mut ends: Vec<Lsn> = counted().map(|(_, it)| it.record_end).collect();
        ends.sort_unstable_by(|a, b| b.cmp(a));
        // A single acceptor decides nothing: it may just not have been told about its peers.
        ends.get(all / 2).copied().filter(|_| all > 1)
    };
    let reached = reached.unwrap_or_default();
    // Below the start of the term, a count proves nothing (Raft, figure 8): these members may have that WAL from another term,
    // and may lose an election to a member that has less.
    let by_quorum = if reached >= ours.term_start { reached } else { Lsn::INVALID };
    let known = peers.iter().filter(|(_, peer)| ours.is_of_one_log_with(peer)).map(|(_, peer)| peer.commit_lsn).max();
    by_quorum.max(known.unwrap_or_default()).min(ours.record_end)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn standing(term: u64, term_start: u64, record_end: u64, commit_lsn: u64) -> Standing {
        let flush_lsn = Lsn(record_end + 5);
        Standing {
            term: Term(term),
            term_start: Lsn(term_start),
            flush_lsn,
            record_end: Lsn(record_end),
            commit_lsn: Lsn(commit_lsn),
            revision: Revision::NONE,
        }
    }

    /// What safekeeper 1 finds, if its peers have the ids from 2 on.
    fn found(ours: Standing, peers: &[Standing], membership: &Membership, all: usize) -> Lsn {
        committed((NodeId(1), ours), &Vec::from_iter((2..).map(NodeId).zip(peers.iter().copied())), membership, all)
    }

    #[test]
    fn only_members_with_the_same_revision_count_and_no_term_below_the_floor() {
        let membership = Membership::first([1, 2, 4].map(NodeId).into_iter().collect());
        let ours = Standing { revision: membership.revision, ..standing(3, 64, 96, 64) };
        let (other_revision, other_term) = (standing(3, 64, 96, 64), Standing { term: Term(2), ..ours });
        assert_eq!(found(ours, &[ours], &membership, 3), Lsn(96));
        assert_eq!(found(ours, &[other_revision], &membership, 3), Lsn(64));
        assert_eq!(found(ours, &[other_term, ours], &membership, 3), Lsn(64), "safekeeper 3 is no member");
        assert_eq!(found(ours, &[ours], &Membership { floor: Term(4), ..membership }, 3), Lsn(64));
        assert_eq!(found(other_revision, &[ours], &Membership::default(), 3), Lsn(64));
    }

    #[test]
    fn what_a_quorum_has_of_one_leaders_log_is_committed_from_the_start_of_its_term_on() {
        let ours = standing(3, 64, 96, 64);
        let committed = |peers: &[Standing], all| found(ours, peers, &Membership::default(), all).0;
        assert_eq!(committed(&[], 3), 0);
        assert_eq!(committed(&[standing(3, 64, 80, 64)], 3), 80);
        assert_eq!(committed(&[standing(3, 64, 200, 64)], 3), 96, "never beyond what is here");
        assert_eq!(committed(&[standing(3, 64, 80, 64), standing(3, 64, 88, 64)], 3), 88);
        assert_eq!(committed(&[standing(3, 64, 80, 64), standing(3, 64, 88, 64)], 5), 80);
        // This member accepted the leader, but lacks WAL from before the term.
        assert_eq!(committed(&[standing(3, 64, 63, 40)], 3), 40);
        // Members in other terms, older and newer.
        assert_eq!(committed(&[standing(2, 20, 96, 64), standing(4, 96, 96, 96)], 3), 0);
        assert_eq!(committed(&[standing(3, 60, 96, 90)], 3), 0, "two leaders of one term are an error, not evidence");
        // A leader told one member what is committed.
        assert_eq!(committed(&[standing(3, 64, 90, 90)], 5), 90);
    }

    #[test]
    fn nobody_decides_alone_and_nothing_without_a_leader_ever() {
        assert_eq!(
            found(standing(3, 64, 96, 64), &[], &Membership::default(), 1),
            Lsn(0),
            "its peers may not have been named to it"
        );
        let never = standing(0, 0, 16, 16);
        assert_eq!(found(never, &[never, never], &Membership::default(), 3), Lsn(0));
    }
}
