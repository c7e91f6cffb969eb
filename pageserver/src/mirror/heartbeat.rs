//! Checks that the cluster owns its bucket, and shows there that it is alive.

use super::problems::Task;
use super::{MirrorError, PERIOD, Shared};
use crate::branches::{Branches, now_us};
use crate::placement::Placements;
use crate::planted::planted;
use ironpage_bucket::Failure;
use ironpage_bucket::owner::{FIRST_PAGESERVER, HEARTBEAT_PERIOD, Heartbeat, Published, Tenant, Verdict};
use ironpage_daemon::warn;
use ironpage_io::sync::Notify;
use ironpage_io::time::{Instant, now, sleep_until};
use ironpage_layout::bucket::{Owner, Version};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// Uploads may begin for this long after a check of the owner. A store may be very slow, and uploads harm no other owner.
const CHECK_AGE_MAX: Duration = Duration::from_secs(60);

/// What is known of the bucket's owner.
#[derive(Default)]
pub(super) struct Ownership {
    /// When the bucket was last found to be ours. `None` after a check has failed.
    checked: Cell<Option<Instant>>,
    /// Stays set, even if the store forgets the other cluster.
    pub taken_by: Cell<Option<Owner>>,
    renewed: Notify,
    had_generation: Cell<bool>,
    /// When a spare heartbeat was last tried, if the bucket may have one.
    spare: Cell<Option<Instant>>,
    /// When the heartbeat began that is under way.
    pub beating_since: Cell<Option<Instant>>,
}

impl Ownership {
    pub fn check(&self) -> Result<(), MirrorError> {
        match (self.taken_by.get(), self.checked.get()) {
            (Some(owner), _) => Err(MirrorError::Taken { owner }),
            (None, Some(checked)) if checked.elapsed() < CHECK_AGE_MAX => Ok(()),
            (None, _) => Err(MirrorError::OwnerUnknown),
        }
    }

    pub async fn wait(&self) {
        while self.check().is_err() {
            self.renewed.notified().await;
        }
    }
}

impl Shared {
    /// Runs until another cluster takes the bucket over.
    pub(super) async fn beat(self: Rc<Shared>, branches: Branches) {
        let mut warned = None;
        while self.ownership.taken_by.get().is_none() {
            while !self.has_heartbeat(&branches) {
                self.claimed.notified().await;
            }
            let begun = now();
            self.ownership.beating_since.set(Some(begun));
            let result = match self.check_owner().await {
                // This write could overtake the last one.
                Ok(()) if self.is_stopping.get() => Ok(()),
                Ok(()) => self.put_heartbeat(&branches).await,
                error => error.inspect_err(|_| self.ownership.checked.set(None)),
            };
            self.ownership.beating_since.set(None);
            match &result {
                Ok(()) if self.ownership.taken_by.get().is_some() => {}
                Ok(()) => self.problems.end(Task::Heartbeat),
                Err(error) => self.problems.begin(Task::Heartbeat, error, begun),
            }
            if let Some(warning) = self.config.bucket.warning().filter(|warning| warned.as_ref() != Some(warning)) {
                warn!("{warning}");
                warned = Some(warning);
            }
            sleep_until(if result.is_ok() { begun + HEARTBEAT_PERIOD } else { now() + PERIOD }).await;
        }
    }

    /// Asks the bucket.
    pub(super) async fn check_owner(&self) -> Result<(), MirrorError> {
        if self.ownership.taken_by.get().is_none() {
            match self.config.bucket.own(self.config.owner).await? {
                Verdict::Ours => self.ownership.checked.set(Some(now())),
                Verdict::Taken(_) if planted("owner-not-checked") => self.ownership.checked.set(Some(now())),
                Verdict::Free => return Err(MirrorError::OwnerUnknown),
                Verdict::Taken(owner) => {
                    self.ownership.taken_by.set(Some(owner));
                    self.problems.begin(Task::Heartbeat, &MirrorError::Taken { owner }, now());
                }
            }
        }
        self.ownership.renewed.notify_all();
        self.ownership.check()
    }

    pub(super) async fn last_heartbeat(&self, branches: &Branches) -> Result<(), MirrorError> {
        self.ownership.check()?;
        if self.has_heartbeat(branches) { self.put_heartbeat(branches).await } else { Ok(()) }
    }

    async fn put_heartbeat(&self, branches: &Branches) -> Result<(), MirrorError> {
        let mirrors = branches.mirrors().all();
        let heads = mirrors.iter().flat_map(|mirror| mirror.unconfirmed_heads(branches)).collect();
        let uploaded = mirrors.iter().filter(|mirror| mirror.is_in_bucket(branches)).map(|mirror| mirror.tenant);
        let tenants = uploaded.chain(branches.unrecovered().into_iter().map(|tenant| tenant.id)).map(Tenant).collect();
        let inventories = mirrors.iter().filter_map(|mirror| {
            let Version { generation, sequence, .. } = mirror.tracker.borrow().complete_version()?;
            Some(Published { tenant: mirror.tenant, generation, sequence })
        });
        let (inventories, is_last) = (inventories.collect(), self.is_stopping.get());
        let placements = self.config.placements.as_ref();
        let unheard = placements.iter().flat_map(|placements| placements.other_owners()).map(|node| node.0).collect();
        let has_map = placements.is_some();
        let heartbeat = Heartbeat { time_us: now_us(), is_last, heads, tenants: Some(tenants), inventories, unheard, has_map };
        let (bucket, owner, spare) = (&self.config.bucket, self.config.owner, &self.ownership.spare);
        let result = bucket.put_heartbeat(owner, placements.map_or(FIRST_PAGESERVER, Placements::node), &heartbeat).await;
        match result.as_ref().map_err(|error| &error.failure) {
            // Without any new object, a restore would take an idle cluster for a dead one.
            Err(Failure::Refused(_)) if spare.get().is_none_or(|last| last.elapsed() >= HEARTBEAT_PERIOD) => {
                spare.set(Some(now()));
                let _ = bucket.put_spare_heartbeat(owner, heartbeat.time_us).await;
            }
            Ok(()) if spare.get().is_some() && bucket.delete_spare_heartbeats(owner).await.is_ok() => spare.set(None),
            _ => {}
        }
        Ok(result?)
    }

    /// Without a map, a deposed pageserver would overwrite its successor's heartbeat. With one it has a key of its own, and goes on
    /// after its last tenant has left, so that a restore does not read an old one.
    fn has_heartbeat(&self, branches: &Branches) -> bool {
        let has_generation = branches.mirrors().tenants.borrow().values().any(|mirror| mirror.ownership().is_ok());
        self.ownership.had_generation.update(|had| has_generation || had && self.config.placements.is_some());
        self.ownership.had_generation.get()
    }
}
