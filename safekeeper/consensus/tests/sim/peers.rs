//! Nodes that talk to each other without a leader: they exchange their standings and the WAL that only some of them have.

use super::{Event, Place, Situation, World};
use ironpage_consensus::Standing;
use ironpage_consensus::acceptor::Recovery;
use ironpage_consensus::history;
use ironpage_layout::{Lsn, NodeId};

impl World<'_> {
    /// A node asks all others, if some of its log is not known to be committed. After the last fault it leaves that to a living
    /// leader.
    pub(super) fn ask(&mut self, id: usize) {
        let is_led = self.faults.is_none() && self.leaders.iter().any(|leader| !leader.dead);
        if !is_led && self.nodes[id].acceptor.as_ref().is_some_and(|acceptor| acceptor.record_end() > acceptor.commit_lsn()) {
            self.question(id);
        }
        self.trim(id);
        let pause = self.random.between(10, 100);
        if !self.nodes[id].is_lost {
            self.after(pause, Event::Ask { node: id });
        }
    }

    /// The nodes that a node talks to: the others of its membership, or all others if it has none.
    fn peers_of(&self, id: usize) -> Vec<usize> {
        let Some(membership) = self.nodes[id].acceptor.as_ref().map(|acceptor| acceptor.membership()) else { return Vec::new() };
        let is_peer = |peer: usize| peer != id && (!membership.is_set() || membership.has(self.nodes[peer].id));
        (0..self.nodes.len()).filter(|peer| is_peer(*peer) && !self.nodes[*peer].is_lost).collect()
    }

    /// A node that lags asks a random peer, and tries again until it has what it needs.
    pub(super) fn pull(&mut self, id: usize) {
        let Some(recovery) = self.nodes[id].acceptor.as_ref().and_then(|acceptor| acceptor.recovery()) else {
            self.nodes[id].is_pulling = false;
            return;
        };
        let peers = self.peers_of(id);
        if let Some(peer) = peers.get(self.random.below(peers.len().max(1))) {
            self.pull_from(id, *peer, recovery);
        }
        self.after(10, Event::Pull { node: id, boot: self.nodes[id].boot });
    }

    /// A node that was ordered to copy takes the history of its source, and then its WAL.
    pub(super) fn follow(&mut self, id: usize, source: NodeId, steps_left: u64) {
        let Some(peer) = self.find(source).filter(|peer| *peer != id) else { return };
        let (Some(ours), Some(theirs)) = (&self.nodes[id].acceptor, &self.nodes[peer].acceptor) else { return };
        if ours.may_adopt(history::last_term(theirs.history())) {
            let history = theirs.history().clone();
            self.send(Place::Node(peer), Place::Node(id), Event::History { node: id, history });
        } else if let Some(wanted) = ours.recovery().or_else(|| ours.behind(&theirs.standing()?)) {
            self.pull_from(id, peer, wanted);
        }
        if steps_left > 0 {
            self.after(6, Event::Follow { node: id, boot: self.nodes[id].boot, source, steps_left: steps_left - 1 });
        }
    }

    fn question(&mut self, id: usize) {
        let Some(standing) = self.nodes[id].acceptor.as_ref().and_then(|acceptor| acceptor.standing()) else {
            return;
        };
        for peer in self.peers_of(id) {
            self.send(Place::Node(id), Place::Node(peer), Event::Asked { node: peer, by: id, standing });
        }
    }

    pub(super) fn asked(&mut self, id: usize, by: usize, theirs: Standing) {
        let Some(acceptor) = self.nodes[id].acceptor.as_ref() else {
            return;
        };
        let is_behind = acceptor.behind(&theirs).is_some();
        if let Some(standing) = acceptor.standing() {
            self.send(Place::Node(id), Place::Node(by), Event::Told { node: by, peer: id, standing });
        }
        // This node has nothing uncommitted itself, but lacks WAL that the other one cannot commit alone.
        if is_behind {
            self.question(id);
        }
    }

    /// A standing may be arbitrarily old: what a node once had on disk counts for ever.
    pub(super) fn told(&mut self, id: usize, peer: usize, standing: Standing) {
        let (from, all) = (self.nodes[peer].id, self.roster.addresses.len());
        let node = &mut self.nodes[id];
        let known = node.peers.entry(from).or_insert(standing);
        if (known.term, known.record_end) <= (standing.term, standing.record_end) || self.random.chance(500) {
            *known = standing;
        }
        let peers: Vec<_> = node.peers.iter().map(|(peer, it)| (*peer, *it)).collect();
        let Some(acceptor) = node.acceptor.as_mut() else {
            return;
        };
        let before = acceptor.commit_lsn();
        acceptor.compare(&peers, all);
        let (commit, behind) = (acceptor.commit_lsn(), acceptor.behind(&standing));
        if commit > before {
            let term = acceptor.standing().expect("it has just compared").term;
            self.seen.count(Situation::CommitFound);
            self.seen.count_if(Situation::CommitFoundFirst, commit > self.oracle.committed.end());
            self.oracle.found(term, commit, &self.nodes[id].wal);
            self.check_disks();
        }
        if let Some(recovery) = behind {
            self.pull_from(id, peer, recovery);
        }
    }

    /// A node asks a peer for WAL that no leader sends. It gets some of what the peer has of it.
    fn pull_from(&mut self, id: usize, peer: usize, Recovery { term, from, until }: Recovery) {
        let Some(theirs) = self.nodes[peer].acceptor.as_ref().filter(|acceptor| acceptor.holds_log_of(term)) else { return };
        let until = until.min(theirs.flush_lsn());
        if from < until && !self.offer_jump(id, peer, Recovery { term, from, until }) {
            let until = if self.random.chance(500) { until } else { Lsn(self.random.between(from.0, until.0)) };
            let (boot, wal) = (self.nodes[id].boot, self.nodes[peer].wal.range(from, until).to_vec());
            self.send(Place::Node(peer), Place::Node(id), Event::Pulled { node: id, boot, term, begin: from, wal });
        }
    }

    /// All nodes are up and connected, and no leader is left. If all nodes follow the same leader, and none has voted in a later
    /// term, then a quorum must agree on one log and know that all of it is committed, whatever that leader managed to tell them.
    pub(super) fn settle(&mut self) {
        self.go_on_until(self.now + 2000, |_| false);
        let standings: Vec<Standing> = self
            .nodes
            .iter()
            .filter_map(|node| {
                let acceptor = node.acceptor.as_ref()?;
                acceptor.standing().filter(|standing| standing.term == acceptor.term())
            })
            .collect();
        let Some(first) = standings.first().filter(|first| first.term.0 > 0) else {
            return;
        };
        if standings.len() < self.nodes.len() || standings.iter().any(|standing| !standing.is_of_one_log_with(first)) {
            return;
        }
        // A third node that has nothing uncommitted does not ask, and may learn of the commit only from the next leader.
        let end = standings.iter().map(|standing| standing.record_end).max().unwrap_or_default();
        let level = standings.iter().filter(|standing| standing.commit_lsn == end).count();
        assert!(level > self.nodes.len() / 2, "nodes of one term do not come to one log: {standings:?}");
        assert!(end >= self.oracle.committed.end(), "a commit is not known to anybody: {standings:?}");
        for standing in &standings {
            assert_eq!(standing.commit_lsn, standing.record_end, "something is open: {standings:?}");
        }
        self.seen.count(Situation::Settled);
    }
}
