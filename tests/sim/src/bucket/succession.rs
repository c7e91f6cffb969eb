//! Checks that a pageserver with a new generation has what its predecessors promised.

use super::model::Site;
use super::pageserver::Process;
use super::{Event, Scenario};
use crate::pageserver::TENANT_NAME;
use ironpage_layout::Lsn;
use ironpage_storage_api::bucket::Status;
use std::rc::Rc;

impl Process {
    /// If the generation is the highest so far, users rely on this pageserver from now on.
    pub fn succeed(&self, generation: u32, status: &Status) {
        let (site, events) = (&self.site, &self.shared.events);
        site.check_placed(&self.seat, generation);
        if site.is_replaced.get() || site.serving.borrow().as_ref().is_some_and(|(highest, _)| *highest >= generation) {
            return;
        }
        assert!(!site.has_deposed(&self.seat), "a pageserver with an outdated disk has got generation {generation}");
        self.seat.has_served.set(true);
        match (site.serving.replace(Some((generation, self.seat.clone()))), &site.predecessor) {
            (None, None) => {}
            (None, Some(old)) => self.check_restore(old, status),
            (Some((_, before)), _) if Rc::ptr_eq(&before, &self.seat) => {
                for branch in site.branches() {
                    assert!(self.has(&branch.name), "branch '{}' is gone after a restart", branch.name);
                }
            }
            (Some(_), _) if self.seat.journal_loss.get().is_some() => {
                for branch in site.branches() {
                    assert!(self.has(&branch.name), "a journal that has lost branch '{}' is accepted", branch.name);
                }
                events.note(Event::JournalAccepted);
            }
            (Some((_, before)), _) => {
                events.note(if before.is_wiped.get() { Event::Recovery } else { Event::Deposition });
                let has_moved = site.roster().staying().ids().any(|id| id.0 > site.safekeepers.len() as u64);
                events.count(Event::RecoveryAfterMove, has_moved.into());
                self.check_recovery(status);
            }
        }
    }

    fn has(&self, name: &str) -> bool {
        self.branches.branch(TENANT_NAME, name).is_ok_and(|record| self.branches.timeline(&record).is_ok())
    }

    /// Their commits are checked by reads.
    fn check_recovery(&self, status: &Status) {
        if !self.site.has_map {
            let losses = &status.recovery.as_ref().expect("a recovery leaves a report").losses;
            assert!(losses.is_empty(), "a recovery has lost something: {losses:?}");
        }
        // An older journal that lacks no started branch is accepted, and brings deleted branches back.
        for timeline in self.site.deleted.borrow().iter().filter(|_| self.shared.plan.scenario != Scenario::Journal) {
            assert!(!self.has(&timeline.to_string()), "deleted branch {timeline} is back after a recovery");
        }
        for branch in self.site.branches() {
            if !self.has(&branch.name) {
                assert!(!branch.is_secured.get(), "branch '{}' is gone after a recovery", branch.name);
                self.site.forget(&branch);
            } else if branch.committed() > branch.start() && !branch.uploaded.get().is_valid() {
                self.shared.events.note(Event::BranchRebuilt);
            }
        }
    }

    /// Gives the new cluster's model the branches that have come back.
    fn check_restore(&self, old: &Site, status: &Status) {
        let (has_lost, events) = (self.shared.store.borrow().objects.has_lost, &self.shared.events);
        let report = status.recovery.as_ref().expect("a restore leaves a report");
        // The restore at the end of each run does not count.
        events.count(Event::Restore, u64::from(!self.site.is_quiet.get()));
        for branch in old.branches() {
            let (name, promised) = (&branch.name, if has_lost { branch.confirmed.get() } else { branch.uploaded.get() });
            let record = self.branches.branch(TENANT_NAME, name).ok().filter(|_| self.has(name));
            let lsn = record.as_ref().map_or(Lsn::INVALID, |record| record.start_lsn);
            let is_given_up =
                self.site.accepts_rot.get() && report.losses.iter().any(|loss| loss.contains(&format!("branch '{name}'")));
            assert!(
                lsn >= promised || is_given_up,
                "branch '{name}' is restored up to {lsn}, but the bucket had {promised}: {:?}",
                report.losses
            );
            let Some(record) = record else { continue };
            assert_ne!(record.timeline, branch.timeline, "a restored branch continues the old cluster's timeline");
            for restored in report.restored.iter().filter(|restored| restored.branch == *name) {
                assert_eq!(restored.lsn, lsn, "the report is wrong about branch '{name}'");
            }
            events.count(Event::RestoreLostCommits, u64::from(lsn < branch.committed()));
            let successor = branch.child(name.clone(), record.timeline, lsn);
            successor.is_secured.set(true);
            self.site.branches.borrow_mut().push(successor);
        }
    }
}
