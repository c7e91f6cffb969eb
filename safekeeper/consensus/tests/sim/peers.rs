//! Nodes that talk to each other without a leader: they exchange their standings and the WAL that only some of them have.

use super::{Event, NODES, Place, World};
use ironpage_consensus::Standing;
use ironpage_consensus::acceptor::Recovery;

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
        self.after(pause, Event::Ask { node: id });
    }

    fn question(&mut self, id: usize) {
        let Some(standing) = self.nodes[id].acceptor.as_ref().and_then(|acceptor| acceptor.standing()) else {
            return;
        };
        for peer in (0..NODES).filter(|peer| *peer != id) {
            self.send(Place::Node(id), Place::Node(peer), move || Event::Asked { node: peer, by: id, standing });
        }
    }

    pub(super) fn asked(&mut self, id: usize, by: usize, theirs: Standing) {
        let Some(acceptor) = self.nodes[id].acceptor.as_ref() else {
            return;
        };
        let is_behind = acceptor.behind(&theirs).is_some();
        if let Some(standing) = acceptor.standing() {
            self.send(Place::Node(id), Place::Node(by), move || Event::Told { node: by, peer: id, standing });
        }
        // This node has nothing uncommitted itself, but lacks WAL that the other one cannot commit alone.
        if is_behind {
            self.question(id);
        }
    }

    /// A standing may be arbitrarily old: what a node once had on disk counts for ever.
    pub(super) fn told(&mut self, id: usize, peer: usize, standing: Standing) {
        let node = &mut self.nodes[id];
        let known = node.peers.entry(peer).or_insert(standing);
        if (known.term, known.record_end) <= (standing.term, standing.record_end) || self.random.chance(500) {
            *known = standing;
        }
        let peers: Vec<_> = node.peers.iter().map(|(peer, it)| (ironpage_layout::NodeId(*peer as u64 + 1), *it)).collect();
        let Some(acceptor) = node.acceptor.as_mut() else {
            return;
        };
        let before = acceptor.commit_lsn();
        acceptor.compare(&peers, NODES);
        let (commit, behind) = (acceptor.commit_lsn(), acceptor.behind(&standing));
        if commit > before {
            let term = acceptor.standing().expect("it has just compared").term;
            self.seen.found += 1;
            self.seen.found_first += u64::from(commit > self.oracle.committed.end());
            self.oracle.found(term, commit, &self.nodes[id].wal);
        }
        if let Some(recovery) = behind {
            self.pull_from(id, peer, recovery);
        }
    }

    /// A node asks a peer for WAL that no leader sends.
    pub(super) fn pull_from(&mut self, id: usize, peer: usize, recovery: Recovery) {
        let serves = self.nodes[peer]
            .acceptor
            .as_ref()
            .is_some_and(|acceptor| acceptor.may_serve_uncommitted(recovery.term) && acceptor.flush_lsn() >= recovery.until);
        if serves && !self.offer_jump(id, peer, recovery) {
            let until = ironpage_layout::Lsn(self.random.between(recovery.from.0, recovery.until.0));
            let wal = self.nodes[peer].wal.range(recovery.from, until).to_vec();
            let (boot, begin, term) = (self.nodes[id].boot, recovery.from, recovery.term);
            self.send(Place::Node(peer), Place::Node(id), move || Event::Pulled {
                node: id,
                boot,
                term,
                begin,
                wal: wal.clone(),
            });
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
        if standings.len() < NODES || standings.iter().any(|standing| !standing.is_of_one_log_with(first)) {
            return;
        }
        // A third node that has nothing uncommitted does not ask, and may learn of the commit only from the next leader.
        let end = standings.iter().map(|standing| standing.record_end).max().unwrap_or_default();
        let level = standings.iter().filter(|standing| standing.commit_lsn == end).count();
        assert!(level > NODES / 2, "nodes of one term do not come to one log: {standings:?}");
        assert!(end >= self.oracle.committed.end(), "a commit is not known to anybody: {standings:?}");
        for standing in &standings {
            assert_eq!(standing.commit_lsn, standing.record_end, "something is open: {standings:?}");
        }
        self.seen.settled += 1;
    }
}
