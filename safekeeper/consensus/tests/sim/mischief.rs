//! The faults that happen while a run lasts.

use super::{Event, Faults, Place, Story, World};

impl World<'_> {
    /// Whether this fault happens now. Records it for the code that shrinks failures.
    pub(super) fn goes_wrong(&mut self, what: impl FnOnce() -> String) -> bool {
        let number = self.mischief_wanted;
        self.mischief_wanted += 1;
        let is_wanted = !self.plan.without.contains(&number);
        if is_wanted {
            self.mischief.borrow_mut().push((Some(number), format!("{:>6} ms  {}", self.now, what())));
        }
        is_wanted
    }

    /// Records an event that is no fault, and helps to understand a failure.
    pub(super) fn note(&self, what: impl FnOnce(&Self) -> String) {
        self.mischief.borrow_mut().push((None, format!("{:>6} ms      {}", self.now, what(self))));
    }

    pub(super) fn mischief(&mut self) {
        let Some(faults) = self.faults else {
            return;
        };
        let all = self.random.chance(faults.all_crash);
        for node in 0..self.nodes.len() {
            let id = self.nodes[node].id;
            if (all || self.random.chance(faults.node_crash))
                && self.nodes[node].is_up
                && self.goes_wrong(|| format!("safekeeper {id} loses power"))
            {
                self.nodes[node].crash(&mut self.random);
                let down = self.random.between(1, 300);
                self.after(down, Event::Restart { node });
            }
            self.nodes[node].persist_commit();
            self.look_at(node);
        }
        let alive: Vec<usize> = (0..self.leaders.len()).filter(|id| !self.leaders[*id].dead).collect();
        for id in &alive {
            if self.random.chance(faults.leader_death) && self.goes_wrong(|| format!("leader {id} dies")) {
                self.leaders[*id].dead = true;
            } else if self.leaders[*id].wal.is_some()
                && self.random.chance(faults.worker_restart)
                && self.goes_wrong(|| format!("the worker of leader {id} starts again"))
            {
                self.leaders[*id].resume(&mut self.random, self.now);
                self.take_actions(*id);
            }
        }
        let another = alive.is_empty() || (alive.len() < 4 && self.random.chance(faults.new_leader));
        let next = self.leaders.len();
        if another && self.goes_wrong(|| format!("leader {next} comes up")) {
            self.new_leader();
        }
        if self.random.chance(faults.heal) && !self.cut.is_empty() && self.goes_wrong(|| "links are whole again".into()) {
            self.cut.clear();
        }
        if self.random.chance(faults.partition) {
            self.partition(&alive);
        }
        if faults.story == Story::Changes {
            self.mischief_with_members(&faults);
        }
        if faults.pause > 0 {
            self.mischief_with_leases(&faults, &alive);
        }
        self.after(20, Event::Mischief);
    }

    fn mischief_with_members(&mut self, faults: &Faults) {
        // Most changes get time to complete.
        let change = if self.is_moved() { 4 * faults.change } else { faults.change / 2 };
        if self.random.chance(change) && self.goes_wrong(|| "the operator wants other members".into()) {
            self.change_wanted();
            self.note(|it| format!("{:?}", it.roster.wanted));
        }
        if self.random.chance(faults.lost_disk) {
            self.remove_early();
        }
        if self.random.chance(faults.lost_disk) {
            let node = self.random.below(self.nodes.len());
            self.lose_disk(self.nodes[node].id);
        }
        if self.random.chance(150) {
            self.replace_lost();
        }
        for id in 0..self.drivers.len() {
            if self.drivers[id].is_alive()
                && self.random.chance(faults.driver_crash)
                && self.goes_wrong(|| format!("driver {id} crashes"))
            {
                self.crash_driver(id);
            }
        }
        if self.random.chance(faults.driver_crash / 3) && self.goes_wrong(|| "the driver is deposed".into()) {
            self.new_driver(1);
        }
    }

    /// Cuts a node off from some of the others, in one direction or both. While members change, the network may also fall into two
    /// halves, of which only the driver reaches both.
    fn partition(&mut self, alive: &[usize]) {
        let mut places: Vec<Place> = (0..self.nodes.len()).map(Place::Node).collect();
        places.extend(alive.iter().map(|id| Place::Leader(*id)));
        let mut cuts = Vec::new();
        if self.plan.faults.story == Story::Changes && self.random.chance(400) {
            let (left, right): (Vec<Place>, Vec<Place>) = places.iter().partition(|_| self.random.chance(500));
            cuts.extend(left.iter().flat_map(|one| right.iter().flat_map(|other| [(*one, *other), (*other, *one)])));
            if self.goes_wrong(|| format!("{left:?} are cut off from {right:?}")) {
                self.cut.extend(cuts);
            }
            return;
        }
        let node = Place::Node(self.random.below(self.nodes.len()));
        for other in places.into_iter().chain([Place::Driver]) {
            if self.random.chance(400) {
                cuts.push((node, other));
            }
            if self.random.chance(400) {
                cuts.push((other, node));
            }
        }
        if self.goes_wrong(|| format!("nothing gets through: {cuts:?}")) {
            self.cut.extend(cuts);
        }
    }
}
