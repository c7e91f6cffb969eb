//! How runs end. Once the faults have stopped, changes must complete and leaders must commit. The message of each such failure
//! begins with [`STUCK`].

use super::wal::START;
use super::{Event, Situation, World};
use ironpage_layout::members::Members;

pub const STUCK: &str = "stuck";

/// Longest time between two commits while the members change without faults. A leader writes every 7 ms, and a disk takes up to
/// 6 ms for each flush.
const PAUSE_MAX_MS: u64 = 100;

impl World<'_> {
    fn stop_faults(&mut self) {
        self.faults = None;
        self.cut.clear();
        self.frozen.clear();
        (0..self.nodes.len()).for_each(|node| self.after(1, Event::Restart { node }));
    }

    fn kill_leaders(&mut self) {
        self.leaders.iter_mut().for_each(|leader| leader.dead = true);
    }

    fn expect(&mut self, what: &str, within_ms: u64, done: impl Fn(&World<'_>) -> bool) {
        self.go_on_until(self.now + within_ms, &done);
        assert!(done(self), "{STUCK}: {what}: not so after {within_ms} ms\n{}", self.describe());
    }

    /// Starts a leader, and returns its number once it has committed.
    fn lead(&mut self, bytes: u64) -> usize {
        self.wants_leader = true;
        self.new_leader();
        self.expect("a new leader is elected", 10_000, |it| it.leaders.last().is_some_and(|leader| leader.wal.is_some()));
        let before = self.oracle.committed.end();
        self.expect("a new leader commits", 10_000, |it| it.oracle.committed.end().since(before) > bytes);
        self.leaders.len() - 1
    }

    /// The leader stops writing, and all members must end up with its log.
    fn expect_one_log(&mut self, leader: usize, members: Members) {
        self.leaders[leader].stop_writing(self.now);
        self.take_actions(leader);
        let end = self.leaders[leader].flushed;
        let nodes: Vec<usize> = members.ids().map(|id| self.find(id).expect("no member is lost")).collect();
        self.expect("all members know the last commit", 10_000, |it| {
            nodes.iter().all(|node| it.nodes[*node].acceptor.as_ref().is_some_and(|acceptor| acceptor.commit_lsn() == end))
        });
        let committed = self.oracle.committed.range(START, end);
        assert!(nodes.iter().all(|node| self.nodes[*node].wal.bytes() == committed), "a node's log differs at the end");
    }

    pub(super) fn end_with_fixed_members(&mut self) {
        self.stop_faults();
        self.kill_leaders();
        // Let the messages that are on their way arrive. There is no leader to answer them.
        self.go_on_until(self.now + 1000, |_| false);
        self.settle();
        let leader = self.lead(2000);
        self.refill(leader);
        self.expect_one_log(leader, self.founders);
    }

    /// Takes a node down until its leader has deleted WAL that the node lacks. Then takes another node down and restarts the
    /// leader's worker. The first node must get that WAL from a peer, so that commits continue.
    fn refill(&mut self, leader: usize) {
        let away = self.random.below(self.nodes.len());
        let gone = (away + 1) % self.nodes.len();
        self.nodes[away].crash(&mut self.random);
        self.expect("the leader deletes WAL", 10_000, |it| it.leaders[leader].begin > it.nodes[away].wal.end());
        self.nodes[gone].crash(&mut self.random);
        self.leaders[leader].resume(&mut self.random, self.now);
        self.take_actions(leader);
        self.after(1, Event::Restart { node: away });
        let before = self.oracle.committed.end();
        self.expect("commits go on with a refilled node", 10_000, |it| it.oracle.committed.end() > before);
        self.after(1, Event::Restart { node: gone });
    }

    /// The change that is under way must complete, and so must one more: without a leader, or with the leaders that are left.
    pub(super) fn end_with_changes(&mut self) {
        self.stop_faults();
        self.stop_deposed_drivers();
        self.replace_lost();
        let is_idle = self.random.chance(500);
        for leader in &mut self.leaders {
            leader.dead |= is_idle || leader.wal.is_none();
            // A real connection breaks if it loses a message, or if its safekeeper crashes.
            (0..leader.links.len()).for_each(|member| leader.disconnect(member));
        }
        if is_idle && self.random.chance(500) {
            self.new_leader();
            let lifetime = self.random.between(3, 20);
            self.go_on_until(self.now + lifetime, |_| false);
            self.kill_leaders();
        }
        self.expect_move();
        self.change_wanted();
        let members = self.record().membership.members;
        let reports = self.nodes.iter().filter(|node| members.has(node.id)).filter_map(|node| node.acceptor.as_ref()?.report());
        let has_voted = reports.into_iter().any(|report| report.term > report.accepted);
        self.seen.count_if(Situation::IdleChange, is_idle);
        self.seen.count_if(Situation::IdleChangeAfterVote, is_idle && has_voted);
        self.expect_move();
        self.expect_survivors_to_commit();
        if self.leaders.iter().all(|leader| leader.dead) {
            self.lead(200);
        }
        let leader = self.leaders.iter().rposition(|leader| !leader.dead).expect("one has committed");
        self.expect_one_log(leader, self.roster.wanted);
    }

    fn expect_move(&mut self) {
        self.note(|it| format!("without faults, the operator wants {:?}", it.roster.wanted));
        self.expect("the change is complete", 10_000, |it| it.is_moved());
        let (record, wanted) = (self.record(), self.roster.wanted);
        let members = if record.membership.is_set() { record.membership.members } else { self.founders };
        assert!(members == wanted && !record.membership.is_joint() && record.untold.is_empty(), "done with {record:?}");
        for node in self.nodes.iter().filter(|node| !node.is_lost) {
            assert!(wanted.has(node.id) || !node.is_recorded, "safekeeper {} still has its copy\n{}", node.id, self.describe());
            assert!(!wanted.has(node.id) || node.has_copy, "member {} has no copy\n{}", node.id, self.describe());
        }
    }

    /// Each leader must commit or be fenced, unless it has missed so much that it knows the address of no member.
    fn expect_survivors_to_commit(&mut self) {
        for id in 0..self.leaders.len() {
            let flushed = self.leaders[id].flushed;
            let has_committed = |it: &World<'_>| it.leaders[id].proposer.commit_lsn() > flushed;
            self.expect("an earlier leader commits or ends", 3000, |it| {
                let mut members = it.nodes.iter().filter(|node| it.roster.wanted.has(node.id) && !node.is_lost);
                let is_stranded = !members.any(|node| it.leaders[id].links.iter().any(|link| link.address == Some(node.address)));
                it.leaders[id].dead || is_stranded || has_committed(it)
            });
            self.leaders[id].dead |= !has_committed(self);
            self.seen.count_if(Situation::LeaderSurvived, !self.leaders[id].dead);
        }
    }

    pub(super) fn check_pause(&self) {
        let pause = self.now - self.committed_at;
        assert!(!self.is_pause_limited || pause <= PAUSE_MAX_MS, "{STUCK}: no commit at {} ms\n{}", self.now, self.describe());
    }

    /// A whole run without faults, except for lost disks. One leader keeps its term through all changes, and hardly pauses.
    pub(super) fn change_calmly(&mut self) {
        self.faults = None;
        let leader = self.lead(200);
        self.new_driver(1);
        self.is_pause_limited = true;
        for _ in 0..4 {
            self.expect_move();
            if self.random.chance(500) {
                let member = self.pick(&{ self.roster.wanted }).expect("there are members");
                self.lose_disk(member);
                let unnoticed = self.random.between(0, 300);
                self.go_on_until(self.now + unnoticed, |_| false);
                self.replace_lost();
            } else {
                self.change_wanted();
            }
        }
        self.expect_move();
        let flushed = self.leaders[leader].flushed;
        self.expect("the first leader commits", PAUSE_MAX_MS, |it| it.leaders[leader].proposer.commit_lsn() > flushed);
        assert!(self.leaders.len() == leader + 1, "a change has ended a term");
        self.is_pause_limited = false;
        self.expect_one_log(leader, self.roster.wanted);
    }

    fn describe(&self) -> String {
        let mut lines = vec![format!("{:?}\n{:?}", self.record(), self.roster)];
        lines.extend(self.drivers.last().map(|driver| format!("the driver decided {:?}", driver.last_decision)));
        lines.extend(self.nodes.iter().map(|node| match &node.acceptor {
            None => format!("safekeeper {}: lost {}, up {}, copy {}", node.id, node.is_lost, node.is_up, node.has_copy),
            Some(it) => format!("safekeeper {}: {:?} {:?} lacks {:?}", node.id, it.report(), it.history(), it.recovery()),
        }));
        let leaders = self.leaders.iter().filter(|leader| !leader.dead);
        lines.extend(leaders.map(|it| format!("{:?} {:?} flushed {}", it.proposer, it.links, it.flushed)));
        lines.join("\n")
    }
}
