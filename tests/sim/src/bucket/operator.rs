//! Creates, starts and deletes branches on a pageserver.

use super::Event;
use super::model::Branch;
use super::pageserver::Process;
use crate::pageserver::TENANT_NAME;
use crate::random::{Random, on_this_core};
use crate::safekeeper;
use ironpage_daemon::info;
use ironpage_io::time::{sleep, timeout};
use ironpage_layout::TimelineId;
use ironpage_layout::members::Members;
use ironpage_pageserver::branches::{Children, CreateBranch, Expiry};
use ironpage_pageserver::metadata::{BranchKind, BranchState};
use ironpage_pageserver::timeline::At;
use std::rc::Rc;
use std::time::Duration;

/// How long a safekeeper may take to create a timeline.
const CREATION_MAX: Duration = Duration::from_secs(3);

/// Runs for ever.
pub async fn run(process: Rc<Process>) {
    let (plan, mut random) = (&process.shared.plan, on_this_core());
    // Each branch that fills a segment costs 16 MiB.
    let branches_max = if plan.fills_segment { 2 } else { 4 };
    loop {
        sleep(plan.pause(200, 2500, &mut random)).await;
        let known = process.site.branches();
        if process.site.is_quiet.get() || known.is_empty() {
            continue;
        }
        let (branch, unstarted) = (random.pick(&known), known.iter().find(|branch| !branch.is_started.get()));
        if process.site.has_deposed(&process.seat) {
            process.delete_too_late(&branch, &mut random).await;
        } else if process.is_serving() {
            match (random.below(10), unstarted, process.stray()) {
                (0..6, Some(branch), _) => process.start(branch).await,
                (_, _, Some(stray)) => drop(process.delete(stray).await),
                (8.., ..) if known.len() > 1 => {
                    // Even a deletion that fails may take effect.
                    process.site.forget(&branch);
                    process.shared.events.count(Event::BranchDeleted, process.delete(branch.timeline).await.into());
                }
                _ if known.len() < branches_max => process.branch_off(&branch, &mut random).await,
                _ => {}
            }
        }
    }
}

impl Process {
    /// A branch whose creation was never acknowledged, or whose deletion was lost.
    fn stray(&self) -> Option<TimelineId> {
        let (state, known) = (self.branches.state(), self.site.branches());
        let in_use = state.branches().filter(|branch| branch.state == BranchState::Active && branch.kind != BranchKind::Archive);
        in_use.map(|branch| branch.timeline).find(|id| known.iter().all(|branch| branch.timeline != *id))
    }

    async fn branch_off(&self, parent: &Rc<Branch>, random: &mut Random) {
        let (name, committed) = (format!("b{:08x}", random.next() as u32), parent.committed());
        let past = parent.start() + random.between(0, committed.since(parent.start()));
        let past = parent.oracle.borrow().committed_record_end(past);
        let at = random.pick(&[At::Head, At::Lsn(past)]);
        let request =
            CreateBranch { name: name.clone(), from: parent.name.clone(), at, expiry: Expiry(None), kind: BranchKind::Branch };
        match self.branches.create(TENANT_NAME, request).await {
            Ok(created) if self.is_serving() => {
                let lsn = created.point.lsn;
                assert!(if at == At::Head { lsn >= committed } else { lsn == past }, "a branch at {at:?} comes off at {lsn}");
                let branch = parent.child(name, created.branch.timeline, lsn);
                branch.is_secured.set(true);
                self.site.branches.borrow_mut().push(branch.clone());
                if random.chance(600) {
                    self.start(&branch).await;
                }
            }
            Ok(_) => {}
            Err(error) => info!("no branch: {error}"),
        }
    }

    /// Does what the first start of an endpoint does.
    pub async fn start(&self, branch: &Branch) {
        let beginning = branch.oracle.borrow().beginning().clone();
        let wanted = self.site.wanted(branch.timeline);
        let members: Members = wanted.iter().map(|(id, _)| *id).collect();
        let is_registered = self.branches.branch(TENANT_NAME, &branch.name).is_ok_and(|record| !record.safekeepers.is_empty());
        branch.given.borrow_mut().push(members);
        for (_, address) in wanted.iter().filter(|_| !is_registered) {
            if !matches!(timeout(CREATION_MAX, safekeeper::create(address, branch.timeline, &beginning)).await, Ok(Ok(()))) {
                return;
            }
        }
        match self.branches.add_safekeepers(TENANT_NAME, &branch.name, &members).await {
            Ok(_) => {
                self.note_memberships();
                branch.is_secured.set(true);
                branch.is_started.set(true);
                self.shared.events.note(Event::BranchStarted);
            }
            Err(error) => info!("no start: {error}"),
        }
    }

    async fn delete(&self, timeline: TimelineId) -> bool {
        let deleted = self.branches.delete(TENANT_NAME, &timeline.to_string(), Children::Keep).await;
        self.site.deleted.borrow_mut().extend(deleted.is_ok().then_some(timeline));
        deleted.inspect_err(|error| info!("no deletion: {error}")).is_ok()
    }

    /// The branch expires on the deposed pageserver, where somebody may have tried to delete it. It must stay whole at the successor.
    async fn delete_too_late(&self, branch: &Branch, random: &mut Random) {
        if self.branches.branch(TENANT_NAME, &branch.name).is_ok() {
            self.seat.deleted_too_late.borrow_mut().insert(branch.timeline);
            // A request makes the pageserver find out that it is deposed. An expiry does not.
            let is_acknowledged = random.chance(500) && self.delete(branch.timeline).await;
            assert!(!is_acknowledged, "a deposed pageserver acknowledges the deletion of '{}'", branch.name);
            let expired = self.branches.begin_delete(TENANT_NAME, &branch.name, Children::Keep, |_| true).await;
            self.shared.events.count(Event::DeposedDeletion, expired.is_ok().into());
        }
    }
}
