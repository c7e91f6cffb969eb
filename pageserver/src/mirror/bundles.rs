//! Keeps the bundles of a tenant's clean stops in the bucket, so that they move with the tenant.
//!
//! Only the scrub reads a bundle back, and nothing waits for its confirmation: an endpoint verifies it, and has a copy of its own.

use super::MirrorError;
use super::problems::Task;
use super::tenant::Mirror;
use crate::branches::Branches;
use crate::metadata::BranchState;
use ironpage_bucket::bundle::{Bundle, Part};
use ironpage_bucket::{Bytes, Put};
use ironpage_io::sync::Notify;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Bundles {
    /// The lengths of the objects that the bucket has.
    lengths: RefCell<BTreeMap<Part, u64>>,
    /// Number of the changes so far, and how many of them the bucket has.
    changes: Cell<u64>,
    uploaded: Cell<Option<u64>>,
    changed: Notify,
}

impl Bundles {
    /// Call this after a bundle was written or removed.
    pub fn note_change(&self) {
        self.changes.update(|changes| changes + 1);
        self.changed.notify_all();
    }

    /// An upload or a deletion that the listing has missed is only repeated.
    pub fn listed(&self, lengths: &BTreeMap<Part, u64>) {
        if *self.lengths.borrow() != *lengths {
            self.lengths.replace(lengths.clone());
            self.note_change();
        }
    }

    pub fn newest(&self) -> Vec<Bundle> {
        Bundle::newest(&self.lengths.borrow())
    }

    pub fn is_empty(&self) -> bool {
        self.lengths.borrow().is_empty()
    }

    pub fn are_uploaded(&self) -> bool {
        self.uploaded.get() == Some(self.changes.get())
    }
}

impl Mirror {
    /// Runs for ever.
    pub async fn keep_bundles(&self, branches: &Branches) {
        loop {
            let (changed, changes) = (self.bundles.changed.notified(), self.bundles.changes.get());
            let step = async || {
                self.bundles.uploaded.set(None);
                self.mirror_bundles(branches).await?;
                self.bundles.uploaded.set(Some(changes));
                Ok(())
            };
            self.retry(Task::Bundles, step).await;
            changed.await;
        }
    }

    async fn mirror_bundles(&self, branches: &Branches) -> Result<(), MirrorError> {
        let (metadata, mut garbage) = (self.metadata(branches), self.bundles.lengths.borrow().clone());
        // Without a map, tenants do not move.
        let has_map = self.shared.config.placements.is_some();
        for branch in metadata.branches().filter(|it| has_map && it.state == BranchState::Active && !it.safekeepers.is_empty()) {
            let Some(stored) = branches.clean_stops().open(self.tenant, branch.timeline).await? else { continue };
            for part in stored.bundle.parts() {
                let how = match garbage.remove(&part) {
                    Some(length) if length == part.length() => continue,
                    Some(_) => Put::Replace,
                    None => Put::New,
                };
                let _permit = self.shared.segments.take().await;
                let bytes = Bytes::from_owner(stored.read(part.range()).await?.to_vec());
                self.may_write()?;
                self.bucket().put(&part.key(self.tenant), bytes, how).await?;
                self.bundles.lengths.borrow_mut().insert(part, part.length());
            }
        }
        if !garbage.is_empty() {
            self.may_delete().await?;
        }
        for part in garbage.into_keys() {
            self.bucket().delete(&part.key(self.tenant)).await?;
            self.bundles.lengths.borrow_mut().remove(&part);
        }
        Ok(())
    }
}
