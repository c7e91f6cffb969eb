//! Orders passes of the pageserver's scrubs, and checks that they raise no false alarm.

use super::Event;
use super::pageserver::Process;
use super::world::World;
use ironpage_io::time::sleep;
use ironpage_layout::NodeId;
use ironpage_storage_api::scrub::{Finding, Report};
use std::rc::Rc;
use std::time::Duration;

const LOOK_PERIOD: Duration = Duration::from_millis(250);

impl Process {
    /// Passes orders on to the scrubs, and their reports to the model, for ever.
    pub async fn watch_scrubs(self: Rc<Self>) {
        loop {
            sleep(LOOK_PERIOD).await;
            let (is_ordered, mut reports) = (self.seat.wants_pass.get(), Vec::new());
            for scrub in self.branches.scrubs().all() {
                if is_ordered {
                    scrub.order().await;
                }
                reports.push(scrub.report(NodeId(9)).await);
            }
            for (old, new) in self.seat.scrubs.borrow().iter().zip(&reports).filter(|_| !self.site.is_quiet.get()) {
                if let Some(pass) = new.last.as_ref().filter(|pass| pass.files > 0 && new.last != old.last) {
                    self.shared.events.note(Event::BackgroundPass);
                    self.shared.events.count(Event::BackgroundRepair, pass.repaired);
                }
            }
            self.seat.scrubs.replace(reports);
            self.seat.wants_pass.update(|wants| wants && !is_ordered);
        }
    }
}

impl World {
    /// Runs one pass of both scrubs, and returns their findings.
    pub fn scrub(&mut self) -> Vec<Finding> {
        let (seat, is_busy) = (self.seat(), |report: &Report| report.running.as_ref().is_some_and(|pass| pass.is_ordered));
        seat.wants_pass.set(true);
        self.expect("a pass of the scrub does not end", |_| !seat.wants_pass.get() && !seat.scrubs.borrow().iter().any(is_busy));
        self.findings()
    }

    pub fn findings(&self) -> Vec<Finding> {
        self.seat().scrubs.borrow().iter().flat_map(|report| report.findings.clone()).collect()
    }

    /// Without faults, a pass must check everything, and may only report objects that have rotted.
    pub fn expect_no_false_alarm(&mut self) {
        for finding in self.scrub() {
            let has_rotted = self
                .shared
                .store
                .borrow()
                .objects
                .copies
                .keys()
                .any(|key| finding.message.contains(super::objects::plain_name(key)));
            assert!(has_rotted, "the scrub has a finding without a cause: {finding:?}");
        }
    }
}
