//! Stops, replaces and drains the mirrors of single tenants, as the cluster map demands.

use super::problems::Task;
use super::publish::Facts;
use super::tenant::Mirror;
use super::{MirrorError, Mirrors};
use crate::branches::Branches;
use crate::placement::step::Claim;
use crate::timeline::Timeline;
use ironpage_bucket::bundle::Bundle;
use ironpage_daemon::warn;
use ironpage_io::futures::race;
use ironpage_layout::{Lsn, TenantId};
use ironpage_map::PlacementNumber;
use std::rc::Rc;

impl Mirrors {
    /// `None` if the tenant has no mirror.
    pub(crate) fn claim_of(&self, tenant: TenantId) -> Option<Claim> {
        let mirror = self.get(tenant)?;
        let won = mirror.ownership().ok().map(|ownership| Claim::Won {
            number: PlacementNumber::of(ownership.claim().generation),
            is_handed_over: mirror.is_handed_over.get(),
        });
        Some(mirror.end.get().or(mirror.is_contested.get().then_some(Claim::Lost)).or(won).unwrap_or(Claim::Pending))
    }

    /// Returns the error for the operator if the safekeepers or the bucket are known to have a later state of the tenant than this disk.
    pub(crate) fn why_outdated(&self, tenant: TenantId) -> Option<String> {
        let holder = match self.claim_of(tenant)? {
            Claim::Outdated => super::error::SAFEKEEPERS_HAVE,
            Claim::Stuck => super::error::BUCKET_HAS,
            _ => return None,
        };
        Some(MirrorError::Outdated { holder }.to_string())
    }

    /// Whether this process has deleted the last object of a deleted tenant.
    pub(crate) fn has_purged(&self, tenant: TenantId) -> bool {
        self.purged.borrow().contains(&tenant)
    }

    /// Whether the objects of a deleted tenant have yet to be deleted.
    pub(crate) fn is_purging(&self, branches: &Branches) -> bool {
        let state = branches.state();
        let is_deleted = |id: TenantId| state.tenant(id).is_none() && !branches.is_elsewhere(id) && !branches.is_in_transit(id);
        self.tenants.borrow().keys().any(|id| is_deleted(*id) && !self.has_purged(*id))
    }

    /// Ends the tasks of a tenant's mirror. The mirror stays, so that no new one claims the tenant.
    pub(crate) async fn give_up(&self, tenant: TenantId) {
        let Some(mirror) = self.get(tenant) else { return };
        // A write that is dropped half-way could still create the attachment after a detach.
        let turn = mirror.attaching.take().await;
        mirror.end.set(Some(Claim::GivenUp));
        mirror.ownership.take();
        mirror.moved.notify_all();
        mirror.is_running.wait_for(|is_running| !is_running).await;
        mirror.problems.clear();
        drop(turn);
    }

    /// Removes the mirror of a tenant that is detached.
    pub(crate) fn forget(&self, tenant: TenantId) {
        self.tenants.borrow_mut().remove(&tenant);
        self.purged.borrow_mut().remove(&tenant);
    }

    /// Replaces a tenant's mirror by one that begins as after a start of the process.
    pub(crate) async fn restart(&self, branches: &Branches, tenant: TenantId) {
        self.give_up(tenant).await;
        self.forget(tenant);
        self.start(branches, tenant);
    }

    /// Waits until the bucket has the tenant's present layers, bundles and keys. Returns false if the generation is lost first.
    pub(crate) async fn hand_over(&self, tenant: TenantId) -> bool {
        let Some(mirror) = self.get(tenant) else { return false };
        if mirror.bucket().encrypts() {
            // If a wrapping key is lost, only this process has the data keys.
            let check = async || Ok(mirror.bucket().scrub_keys(tenant, mirror.shared.config.grace).await.map(drop)?);
            let wait_for_keys = async {
                mirror.shared.ownership.wait().await;
                if mirror.attempt(Task::Keys, check()).await.is_none() {
                    warn!("tenant {tenant} does not move until its keyrings can be unwrapped");
                    mirror.retry(Task::Keys, check).await;
                }
            };
            race(wait_for_keys, mirror.wait_until(|| mirror.is_fenced())).await;
        }
        let before = mirror.ask_for_inventory();
        let has_inventory = || mirror.tracker.borrow().complete().is_some_and(|facts| facts.sequence > before);
        mirror.wait_until(|| mirror.is_fenced() || has_inventory() && mirror.bundles.are_uploaded()).await;
        mirror.is_handed_over.set(true);
        !mirror.is_fenced()
    }

    /// How far the layers in the bucket reach. Before the tenant's first inventory, the local ones count.
    pub(crate) fn uploaded_lsn(&self, timeline: &Timeline) -> Lsn {
        let facts =
            self.get(timeline.tenant()).and_then(|it| it.tracker.borrow().complete().cloned().or(it.inherited.borrow().clone()));
        let flushed = |facts: Rc<Facts>| facts.timelines.get(&timeline.id()).map_or(timeline.record().start_lsn, |it| it.flushed);
        facts.map_or(timeline.store().disk_consistent_lsn(), flushed)
    }

    /// Ends the pause before the tenant's next inventory.
    pub(crate) fn upload_now(&self, tenant: TenantId) {
        self.get(tenant).inspect(|mirror| mirror.wake.notify_all());
    }

    /// Call this while no move of the tenant is planned.
    pub(crate) fn take_back(&self, tenant: TenantId) {
        self.get(tenant).inspect(|mirror| mirror.is_handed_over.set(false));
    }

    /// The timeline's bundle in the bucket. `None` also while that may be an older one than the disk's.
    pub(crate) fn uploaded_bundle(&self, timeline: &Timeline) -> Option<Bundle> {
        let mirror = self.get(timeline.tenant()).filter(|mirror| mirror.bundles.are_uploaded())?;
        mirror.bundles.newest().into_iter().find(|bundle| bundle.timeline == timeline.id())
    }

    /// Call this after one of the tenant's bundles was written or removed.
    pub fn note_bundle(&self, tenant: TenantId) {
        self.get(tenant).inspect(|mirror| mirror.bundles.note_change());
    }
}

impl Mirror {
    /// Notes what an error says about the claim.
    pub fn note_fate(&self, task: Task, error: &MirrorError) {
        self.is_contested.update(|was| was || task != Task::Generation && matches!(error, MirrorError::Contested));
        let end = match error {
            MirrorError::Superseded => Claim::Lost,
            MirrorError::Reassigned(number) => Claim::Reassigned(*number),
            MirrorError::Outdated { holder: super::error::SAFEKEEPERS_HAVE } => Claim::Outdated,
            MirrorError::Outdated { .. } => Claim::Stuck,
            _ => return,
        };
        self.end.set(self.end.get().or(Some(end)));
        self.ownership.take();
    }
}
