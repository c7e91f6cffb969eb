//! The bucket takes committed WAL, nodes trim it, and nodes that lack it jump over it.

use super::wal::START;
use super::{Event, Place, Situation, World};
use ironpage_consensus::{Jump, Recovery, history};
use ironpage_layout::Lsn;

impl World<'_> {
    /// Sometimes allows a node to trim all committed WAL. If the node lacks some of it, it asks a peer for its history.
    pub(super) fn trim(&mut self, id: usize) {
        if !self.random.chance(self.plan.faults.trim) {
            return;
        }
        let (archived, peer) = (self.oracle.committed.end(), self.random.below(self.nodes.len()));
        self.nodes[id].trim(archived);
        self.nodes[id].persist_commit();
        self.look_at(id);
        let (Some(ours), Some(theirs)) = (&self.nodes[id].acceptor, &self.nodes[peer].acceptor) else { return };
        if self.faults.is_some() && ours.commit_lsn() < archived && ours.may_adopt(history::last_term(theirs.history())) {
            let history = theirs.history().clone();
            self.seen.count(Situation::HistoryPassedOn);
            self.send(Place::Node(peer), Place::Node(id), Event::History { node: id, history });
        }
    }

    /// If the peer has trimmed the wanted WAL, it sends the beginning of its own instead. Returns whether that is so.
    pub(super) fn offer_jump(&mut self, id: usize, peer: usize, wanted: Recovery) -> bool {
        let (ours, theirs) = (&self.nodes[id], &self.nodes[peer]);
        let acceptor = theirs.acceptor.as_ref().expect("it serves");
        let begin = acceptor.wal_begin();
        if ours.wal.record_end(wanted.from) >= begin {
            return false;
        }
        let end = theirs.wal.record_end(Lsn(self.random.between(begin.0, acceptor.commit_lsn().0)));
        let jump = Jump { term: wanted.term, begin, end: if end > begin { end } else { acceptor.commit_lsn() } };
        let wal = [self.oracle.committed.range(START, begin), theirs.wal.range(begin, jump.end)].concat();
        self.send(Place::Node(peer), Place::Node(id), Event::Jump { node: id, jump, wal });
        true
    }
}
