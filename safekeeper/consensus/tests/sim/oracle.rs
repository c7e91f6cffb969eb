//! The invariants that must hold whatever happens.

use super::node::Node;
use super::wal::{START, Wal};
use ironpage_consensus::history;
use ironpage_consensus::planted::planted;
use ironpage_layout::members::{Members, Membership, Revision};
use ironpage_layout::{Lsn, Term};
use std::collections::BTreeMap;

/// Checks that `commit` is a record end. The planted bug acknowledges WAL before it knows the record ends. There the simulation
/// must find the lost WAL instead, so this check is off.
fn at_record_end(wal: &Wal, commit: Lsn) {
    if !cfg!(feature = "planted-ack-before-flush") {
        assert_eq!(wal.record_end(commit), commit, "committed up to the middle of a record");
    }
}

pub struct Oracle {
    /// All WAL that was ever reported as committed.
    pub committed: Wal,
    /// The winner of each term, and the start of the term.
    won: BTreeMap<Term, (usize, Lsn)>,
    /// How far the leader of each term has committed.
    by_term: BTreeMap<Term, Lsn>,
    /// The revision under which each term was won.
    won_under: Vec<(Term, Revision)>,
    /// The memberships with which changes were completed.
    completed: Vec<Membership>,
}

impl Oracle {
    pub fn new() -> Oracle {
        Oracle {
            committed: Wal::new(START),
            won: BTreeMap::new(),
            by_term: BTreeMap::new(),
            won_under: Vec::new(),
            completed: Vec::new(),
        }
    }

    pub fn terms_won(&self) -> usize {
        self.won.len()
    }

    pub fn has_winner(&self, term: Term) -> bool {
        self.won.contains_key(&term)
    }

    pub fn won(&mut self, leader: usize, term: Term, start: Lsn, membership: &Membership) {
        let other = self.won.insert(term, (leader, start));
        assert!(other.is_none(), "two leaders of term {term}: {other:?} and {leader}");
        for (older, commit) in self.by_term.range(..term) {
            assert!(*commit <= start, "term {term} starts at {start}, but term {older} committed up to {commit}");
        }
        assert!(term > membership.floor, "term {term} is won under {membership:?}");
        self.won_under.push((term, membership.revision));
        self.check_floors();
    }

    pub fn completed(&mut self, membership: Membership) {
        self.completed.push(membership);
        self.check_floors();
    }

    /// No term above the floor of a change is won under a membership before its joint step. Such a term does harm only in rare
    /// runs, so it is checked for itself. The simulation must find that harm for the planted bug, so there this check is off.
    fn check_floors(&self) {
        for membership in self.completed.iter().filter(|_| !planted("floor-forgotten")) {
            for (term, revision) in self.won_under.iter().filter(|(_, revision)| revision.next() < membership.revision) {
                assert!(*term <= membership.floor, "term {term} is won under revision {revision}, before {membership:?}");
            }
        }
    }

    /// The leader of `term`, whose own WAL is `wal`, reports that a quorum has everything before `commit`.
    pub fn committed(&mut self, term: Term, commit: Lsn, wal: Option<&Wal>, nodes: &[Node]) {
        let start = self.won.get(&term).expect("a leader has won").1;
        for (later, (_, later_start)) in self.won.range(Term(term.0 + 1)..) {
            assert!(commit <= *later_start, "term {term} committed {commit}, term {later} starts at {later_start}");
        }
        self.by_term.entry(term).and_modify(|known| *known = commit.max(*known)).or_insert(commit);
        let before = nodes
            .iter()
            .filter_map(|node| Some((node, node.acceptor.as_ref()?)))
            .find(|(_, acceptor)| acceptor.holds_log_of(term) && acceptor.flush_lsn() >= start)
            .map(|(node, _)| node.wal.range(START, start));
        if let Some(before) = before {
            self.agree(START, before);
        }
        if let Some(wal) = wal.filter(|_| commit > start && self.committed.end() >= start) {
            assert!(commit <= wal.end());
            self.agree(start, wal.range(start, commit));
        }
        if commit <= self.committed.end() {
            at_record_end(&self.committed, commit);
        }
    }

    /// A node that follows `term`'s leader and has the log `wal` learned from its peers that everything before `commit` is
    /// committed.
    pub fn found(&mut self, term: Term, commit: Lsn, wal: &Wal) {
        for (later, (_, later_start)) in self.won.range(Term(term.0 + 1)..) {
            assert!(commit <= *later_start, "nodes of {term} found {commit} committed, term {later} starts at {later_start}");
        }
        self.by_term.entry(term).and_modify(|known| *known = commit.max(*known)).or_insert(commit);
        self.agree(START, wal.range(START, commit));
        at_record_end(wal, commit);
    }

    fn agree(&mut self, from: Lsn, bytes: &[u8]) {
        let known = (self.committed.end().since(from) as usize).min(bytes.len());
        assert!(self.committed.range(from, from + known as u64) == &bytes[..known], "committed bytes changed from {from} on");
        self.committed.extend(&bytes[known..]);
    }

    /// Every majority of the recorded members must include one that has all committed WAL on its disk. A lost disk counts with
    /// what it had, because its node is part of no later majority.
    pub fn check_disks(&self, nodes: &[Node], members: &Members) {
        let end = self.committed.end();
        let tail = Lsn(end.0.saturating_sub(32)).max(START);
        let has_all = |node: &Node| node.durable_end >= end && node.wal.range(tail, end) == self.committed.range(tail, end);
        let is_safe = members.is_majority(|id| nodes.iter().any(|node| node.id == id && has_all(node)));
        assert!(is_safe, "WAL is committed up to {end}, and no majority of {members:?} has it on disk");
    }

    /// Checks all nodes that are up.
    pub fn check(&self, nodes: &[Node]) {
        let up: Vec<_> = nodes.iter().filter_map(|node| Some((node, node.acceptor.as_ref()?))).collect();
        for (node, acceptor) in &up {
            let commit = acceptor.commit_lsn();
            let agreed = commit.min(self.committed.end());
            assert!(node.wal.range(START, agreed) == self.committed.range(START, agreed), "a node's committed bytes differ");
            at_record_end(&node.wal, commit);
        }
        let quiet: Vec<_> = up.iter().filter(|(_, acceptor)| !acceptor.busy()).collect();
        for (index, (one, a)) in quiet.iter().enumerate() {
            for (other, b) in &quiet[..index] {
                let common = history::common_point(a.history(), one.wal.end().min(other.wal.end()), b.history());
                assert!(
                    one.wal.range(START, common) == other.wal.range(START, common),
                    "logs with one history differ before {common}: {:?} {:?}",
                    a.history(),
                    b.history()
                );
            }
        }
    }
}
