//! Carries out the faults of a plan.

use super::moves::PAGESERVERS;
use super::plan::{Fault, Target, Trouble};
use super::world::{CLIENT, FIRST_SPARE, NEVER, World, node_of};
use super::{Event, computes, reads};
use crate::world::{DIR, TENANT};
use ironpage_io::fs;
use ironpage_io::time::Instant;
use std::time::Duration;

/// The file of the tenant's register at a safekeeper.
pub fn register_path() -> String {
    format!("{DIR}/registers/{TENANT}")
}

impl World {
    pub fn fault(&mut self, fault: Fault) {
        let (shared, now) = (self.shared.clone(), self.cluster.now());
        let after = |ms| now + Duration::from_millis(ms);
        match fault {
            Fault::Store { trouble, only, ms } => {
                let only = only.map(|target| self.node(self.index_of(target)).machine);
                shared.store.borrow_mut().troubles.push((trouble, after(ms), only));
            }
            Fault::StorePowerCut { forgets, down_ms } => {
                shared.store.borrow_mut().cut_power(forgets, now);
                shared.store.borrow_mut().troubles.push((Trouble::Down, after(down_ms), None));
            }
            Fault::Damage { objects } => (0..objects).for_each(|_| shared.store.borrow_mut().damage(now)),
            Fault::Rot(rot) => shared.store.borrow_mut().rot(rot, now),
            Fault::Kill { target, down_ms } => {
                self.kill(self.index_of(target), after(down_ms));
                shared.events.note(Event::Kill);
            }
            Fault::PowerCut { target, down_ms } => {
                self.cut_power(self.rooms.len() - 1, self.index_of(target), after(down_ms));
                shared.events.note(Event::PowerCut);
            }
            Fault::Isolate { target, ms } => {
                self.isolate(self.index_of(target), after(ms));
                shared.events.note(Event::Isolation);
            }
            Fault::LoseRegister { safekeeper } => self.lose_register(safekeeper),
            Fault::Roster(change) => self.change_roster(change),
            Fault::JointBegins => self.wait_for_joint(),
            Fault::Wipe(target) => self.wipe(self.seat_of(target)),
            Fault::Move(how) => self.move_tenant(how),
            Fault::MapLate { target, ms } => {
                self.site().seats.borrow()[self.seat_of(target)]
                    .iter()
                    .for_each(|seat| seat.map_is_late_until.set(Some(after(ms))));
                shared.events.note(Event::MapLate);
            }
            Fault::MapLost => self.lose_map(),
            Fault::CopyJournal => self.copy_journal(),
            Fault::LoseJournal(loss) => self.lose_journal(loss),
            Fault::Restore { takes_over } => {
                if takes_over {
                    shared.events.note(Event::TakeOver);
                } else {
                    self.switch_off(self.rooms.len() - 1, NEVER);
                }
                self.add_cluster();
            }
            // Before the new cluster has the bucket, the old one is its rightful owner, and the start is no mistake.
            Fault::OldClusterStarts => {
                let old = self.rooms[0].site.clone();
                self.expect("the new cluster does not get the bucket", |_| old.has_lost_bucket.get());
                self.switch_off(0, now);
            }
            Fault::HourIsOver => {
                self.finish(CLIENT, "nothing is committed while the store is down", computes::commit_on_all);
                if shared.plan.layer_bytes_max.is_none() {
                    self.finish(CLIENT, "local pages cannot be read while the store is down", reads::read_all);
                }
                let is_down = |(trouble, end, _): &(Trouble, Instant, _)| *trouble == Trouble::Down && *end > self.cluster.now();
                assert!(shared.store.borrow().troubles.iter().any(is_down), "commits or reads have waited for the store");
                shared.events.note(Event::HourWithoutStore);
            }
        }
    }

    fn index_of(&self, target: Target) -> usize {
        match target {
            Target::Safekeeper(index) => index,
            Target::Spare(index) => FIRST_SPARE + index,
            Target::Owner => node_of(self.owning_seat()),
            Target::Rival => node_of(1 - self.owning_seat()),
            Target::Destination => self.destination(),
        }
    }

    fn seat_of(&self, target: Target) -> usize {
        (0..PAGESERVERS).find(|seat| node_of(*seat) == self.index_of(target)).expect("the target is a pageserver")
    }

    pub fn kill(&mut self, index: usize, until: Instant) {
        let node = self.node(index);
        node.down_until = node.down_until.max(until);
        let machine = node.machine;
        self.cluster.kill(machine);
    }

    fn cut_power(&mut self, room: usize, index: usize, until: Instant) {
        let node = &mut self.rooms[room].nodes[index];
        node.down_until = node.down_until.max(until);
        self.cluster.cut_power(node.machine, self.random.next());
    }

    /// Cuts the power of a whole cluster, until then.
    pub fn switch_off(&mut self, room: usize, until: Instant) {
        for index in 0..self.rooms[room].nodes.len() {
            self.cut_power(room, index, until);
            self.rooms[room].nodes[index].down_until = until;
        }
    }

    fn lose_register(&mut self, safekeeper: usize) {
        let (machine, until) = (self.node(safekeeper).machine, self.node(safekeeper).down_until);
        self.kill(safekeeper, NEVER);
        self.cluster.power_on(machine);
        self.finish(safekeeper, "a register cannot be removed", |_, _| async {
            for path in [register_path(), register_path() + ".metadata"] {
                fs::remove_file(path).await.unwrap_or_else(|error| panic!("{error}"));
            }
            fs::sync_dir(format!("{DIR}/registers")).await.unwrap_or_else(|error| panic!("{error}"));
        });
        self.node(safekeeper).down_until = until;
        self.lost_register = Some(safekeeper);
    }
}
