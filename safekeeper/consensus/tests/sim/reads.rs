//! Clients read from every leader that has a lease, in each millisecond. They also do so after its worker has died or was fenced,
//! because the other processes of Postgres may not have noticed that.

use super::random::Random;
use super::{Event, Faults, Place, Situation, World};
use ironpage_layout::Term;

pub const STALE: &str = "stale read";

/// A clock for leases. It runs 20 times as fast as the simulation's other timers, and up to 5 % too slowly or too fast.
#[derive(Clone, Copy, Default)]
pub struct Clock {
    rate: u64,
}

impl Clock {
    pub(super) fn of(seed: u64, place: Place) -> Clock {
        let number = match place {
            Place::Node(index) => 2 * index,
            Place::Leader(index) => 2 * index + 1,
            Place::Driver => unreachable!("a driver has no lease"),
        };
        Clock { rate: Random(seed ^ (number as u64) << 48).between(19, 21) }
    }

    pub fn after(self, simulated_ms: u64) -> u64 {
        simulated_ms * self.rate
    }
}

/// The state of a Postgres that outlasts its worker. Times are those of its clock.
#[derive(Default)]
pub struct Serving {
    pub clock: Clock,
    pub term: Term,
    pub from_ms: u64,
    pub lease_until_ms: u64,
    pub is_stopping: bool,
}

impl World<'_> {
    pub(super) fn read(&mut self) {
        let (now, leaders) = (self.now, &self.leaders);
        let has_lease = |it: &Serving| !it.is_stopping && (it.from_ms..it.lease_until_ms).contains(&it.clock.after(now));
        self.winners.retain(|id| !leaders[*id].dead || has_lease(&leaders[*id].serving));
        for leader in self.winners.iter().map(|id| &leaders[*id]).filter(|leader| has_lease(&leader.serving)) {
            let (term, (last_term, lsn)) = (leader.serving.term, self.acknowledged);
            assert!(term >= last_term, "{STALE}: at {now} ms, term {term} misses the commit at {lsn} of term {last_term}");
            self.seen.count_if(Situation::ReadAfterNextElection, self.oracle.has_winner(Term(term.0 + 1)));
            // The WAL that the leader has written while it waited is acknowledged now, which is the earliest possible time.
            if leader.proposer.leading().is_some_and(|(_, start)| leader.proposer.commit_lsn() > start) {
                self.acknowledged = (term, leader.proposer.commit_lsn());
            }
        }
    }

    pub(super) fn begin_wait(&mut self, id: usize, term: Term) {
        let (wait_ms, serving) = (self.leaders[id].proposer.wait_ms(), &mut self.leaders[id].serving);
        (serving.term, serving.from_ms) = (term, serving.clock.after(self.now) + wait_ms);
        self.winners.push(id);
    }

    /// Until when the process that gets this event is frozen.
    pub(super) fn frozen_until(&self, event: &Event) -> Option<u64> {
        let place = match event {
            Event::Step { leader } => Place::Leader(*leader),
            Event::FromNode { conn, .. } => Place::Leader(self.connection(*conn)?.leader),
            Event::ToNode { conn, .. } => Place::Node(self.connection(*conn)?.node),
            Event::WorkDone { node, .. } | Event::Order { node, .. } => Place::Node(*node),
            _ => return None,
        };
        self.frozen.get(&place).copied().filter(|until| *until > self.now)
    }

    pub(super) fn mischief_with_leases(&mut self, faults: &Faults, alive: &[usize]) {
        for place in alive.iter().map(|id| Place::Leader(*id)).chain((0..self.nodes.len()).map(Place::Node)) {
            let time = self.random.between(1, 400);
            let chance = if matches!(place, Place::Leader(_)) { faults.pause } else { faults.pause / 4 };
            if self.random.chance(chance) && self.goes_wrong(|| format!("{place:?} is frozen for {time} ms")) {
                self.frozen.insert(place, self.now + time);
                self.seen.count(Situation::Frozen);
            }
        }
        for &id in alive {
            let serves = self.leaders[id].wal.is_some() && !self.leaders[id].dead;
            if serves && self.random.chance(faults.pause) && self.goes_wrong(|| format!("leader {id} returns its lease")) {
                self.leaders[id].return_lease(self.now);
                self.take_actions(id);
                self.leaders[id].dead = true;
                self.seen.count(Situation::LeaseReturned);
            }
        }
    }
}
