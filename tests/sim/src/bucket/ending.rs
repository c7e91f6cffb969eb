//! After the last fault: the cluster must catch up by itself, and the bucket alone must then have everything.

use super::faults::register_path;
use super::model::{Branch, Seat};
use super::pageserver::OUTDATED;
use super::plan::{Forgets, Kind, Rot, Scenario};
use super::world::{CLIENT, FIRST_PAGESERVER, NEVER, World};
use super::{Event, computes, reads};
use ironpage_daemon::info;
use ironpage_io::fs;
use ironpage_io::time::sleep;
use std::rc::Rc;
use std::time::Duration;

impl World {
    pub fn end(&mut self) {
        info!("peace");
        self.heal();
        self.expect("the tenant does not get where the map says", |world| world.is_placed());
        self.expect("no pageserver gets a generation", |world| world.follow_advice());
        if self.shared.plan.scenario == Scenario::Scrub {
            self.expect("no branch is started, whose WAL could be damaged", |world| !world.site().started().is_empty());
        }
        self.site().is_quiet.set(true);
        if self.site().roster.borrow().is_some() {
            // No more starts are under way, and one that has failed leaves nothing to move.
            self.site().branches().iter().filter(|branch| !branch.is_started.get()).for_each(|branch| drop(branch.given.take()));
            self.expect("the moves do not end", |world| world.follow_advice() && world.site().is_settled());
        }
        self.finish(CLIENT, "nothing is committed, although nothing fails any more", computes::commit_on_all);
        self.expect("uploads do not catch up", |world| world.follow_advice() && world.is_confirmed());
        self.finish(CLIENT, "not all pages can be read", reads::read_all);
        self.finish(CLIENT, "not all safekeepers have what is committed", reads::wait_for_safekeepers);
        if self.site().roster.borrow().is_some() {
            self.finish(CLIENT, "a member does not give its WAL, or another safekeeper keeps a copy", reads::check_copies);
        }
        if let Some(safekeeper) = self.lost_register {
            self.finish(safekeeper, "a lost register is not replaced", |shared, _| async move {
                while !fs::exists(register_path()).await.unwrap_or_else(|error| panic!("{error}")) {
                    sleep(Duration::from_millis(500)).await;
                }
                shared.events.note(Event::RegisterReplaced);
            });
        }
        if self.shared.plan.scrub_period_ms.is_some() {
            self.expect_no_false_alarm();
        }
        if self.shared.plan.scenario == Scenario::Scrub {
            self.decay();
        }
        self.restore_everything();
    }

    /// Ends all faults. Of two pageservers, the one that did not win stays only if it can never win again.
    fn heal(&mut self) {
        let (now, site, rival) = (self.cluster.now(), self.site(), usize::from(self.owning_seat() == 0));
        site.seats.borrow().iter().flatten().for_each(|seat| seat.map_is_late_until.set(None));
        self.shared.store.borrow_mut().troubles.clear();
        for index in 0..self.rooms[self.rooms.len() - 1].nodes.len() {
            self.node(index).down_until = now;
            self.isolate(index, now);
        }
        if !site.has_map && site.seats.borrow()[rival].as_ref().is_some_and(|seat| !site.has_deposed(seat)) {
            self.kill(FIRST_PAGESERVER + rival, NEVER);
        }
    }

    pub fn seat(&self) -> Rc<Seat> {
        self.site().seats.borrow()[self.owning_seat()].clone().expect("a cluster has a pageserver")
    }

    /// Does what the status asks of an operator after a contest of two claims. Returns whether the pageserver has a generation.
    pub fn follow_advice(&mut self) -> bool {
        let (seat, had_rival) = (self.seat(), self.shared.plan.has_rival());
        if self.site().has_map {
            // These pageservers help themselves.
        } else if seat.has_problem(OUTDATED) {
            assert!(had_rival, "the only pageserver is said to be outdated");
            self.wipe(seat.index);
        } else if seat.has_problem("unfinished claim") || had_rival && seat.has_problem("another pageserver has claimed") {
            self.kill(FIRST_PAGESERVER + seat.index, self.cluster.now());
            seat.status.take();
        }
        let has_generation =
            seat.status.borrow().iter().flat_map(|status| &status.tenants).any(|tenant| tenant.generation.is_some());
        has_generation && self.site().is_served_by(&seat)
    }

    /// Whether the status says that the bucket has all commits and layers.
    pub fn is_confirmed(&self) -> bool {
        let seat = self.seat();
        let status = seat.status.borrow();
        let shown = || status.iter().flat_map(|status| &status.tenants).flat_map(|tenant| &tenant.branches);
        let has_all =
            |branch: &Rc<Branch>| shown().any(|shown| shown.id == branch.timeline && shown.confirmed_lsn >= branch.committed());
        self.site().branches().iter().all(has_all) && shown().all(|shown| shown.pending_layer_bytes == 0)
    }

    /// All machines are lost, and the store loses power too.
    fn restore_everything(&mut self) {
        info!("the last restore");
        let rot = match self.shared.plan.scenario {
            Scenario::Rot => Some(Rot::at_random(Kind::OF_TENANTS, &mut self.random)),
            // A running cluster writes these objects again, so only a restore can miss them.
            Scenario::Wipe => Some(Rot::at_random(Kind::OF_CLUSTERS, &mut self.random)),
            _ => None,
        };
        if rot.is_some() {
            // From then on, a durable inventory or heartbeat tells of every commit.
            self.run_until(self.cluster.now() + 3 * self.shared.plan.grace() + Duration::from_secs(15), |_| false);
        }
        (0..self.rooms.len()).for_each(|room| self.switch_off(room, NEVER));
        let forgets = self.random.pick(&[Forgets::Writes, Forgets::Layers, Forgets::Half]);
        // This power cut is not what the tally is meant to count.
        let counted = self.shared.events.0.borrow().clone();
        self.shared.store.borrow_mut().cut_power(forgets, self.cluster.now());
        self.shared.events.0.replace(counted);
        rot.inspect(|rot| self.shared.store.borrow_mut().rot(*rot, self.cluster.now()));
        let site = self.add_cluster();
        // Without its layers or its metadata, a tenant has nothing that could be read.
        site.accepts_rot.set(rot.is_some_and(|rot| matches!(rot.kind, Kind::Manifest | Kind::Wal)));
        site.is_quiet.set(true);
        self.expect("the last restore does not end", |_| site.serving().is_some());
        self.finish(CLIENT, "not all restored pages can be read", reads::read_all);
        if self.shared.plan.scrub_period_ms.is_some() && !site.accepts_rot.get() {
            self.expect_no_false_alarm();
        }
    }
}
