//! Finds out what the bucket really has of a tenant: lists its objects, and reads them back.

use super::contents::Contents;
use super::problems::Task;
use super::publish::{Facts, Inherited};
use super::tenant::Mirror;
use super::{MirrorError, PERIOD, REQUESTS_MAX, in_parallel};
use crate::branches::Branches;
use crate::layers::verify;
use ironpage_bucket::{Bytes, Finding};
use ironpage_daemon::warn;
use ironpage_io::time::{Instant, now};
use ironpage_layout::bucket::{Attachment, Inventory, Item};
use ironpage_layout::layer::manifest::Manifest;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// Time between two listings: after errors, while objects are unconfirmed, and otherwise.
const LISTING_AFTER_ERRORS: Duration = Duration::from_secs(2);
const LISTING_WHILE_BUSY: Duration = Duration::from_secs(20);
const LISTING_WHILE_IDLE: Duration = Duration::from_secs(300);
/// Listings take at most this fraction of the time, as long as there is one every `LISTING_WHILE_IDLE`.
const LISTING_SHARE: u32 = 10;

/// The last listing.
struct Listing {
    begun: Instant,
    took: Duration,
    /// Failed requests and lost objects before it. A store that has lost power causes at least one of them.
    errors: u64,
}

impl Mirror {
    /// Takes over what earlier generations have uploaded and confirmed.
    pub async fn inherit(&self, branches: &Branches) -> Result<Inherited, MirrorError> {
        let (begun, contents) = (now(), self.list().await?);
        let mut inherited = Inherited::new();
        // A deleted tenant needs nothing of them, and its key may be gone.
        for item in contents.inventories().filter(|_| !self.is_deleted(branches)) {
            if let Some(loaded) = contents.load(item).await?.filter(|loaded| loaded.lost_manifests().next().is_none()) {
                let is_complete = loaded.layers().all(|(entry, layer)| contents.has(entry.timeline, layer));
                self.inherited.replace(is_complete.then(|| Rc::new(Facts::inherited(&loaded))));
                inherited = loaded.manifests;
                break;
            }
        }
        self.open_archives(branches, &inherited);
        self.forks.inherit(self.metadata(branches).branches(), &contents, &inherited);
        self.compare(branches, &contents, begun);
        for (id, (entry, manifest)) in &inherited {
            let confirmed = manifest.layers.iter().filter(|layer| layer.sequence < entry.layers_confirmed_below);
            confirmed.for_each(|layer| self.tracker.borrow_mut().trust(Item::layer(*id, layer)));
            self.wal.with(*id, |archive| archive.trust(entry.wal_confirmed));
        }
        Ok(inherited)
    }

    /// Lists, reads back and deletes, in turn. Returns once the tenant is deleted, and only its last inventory says so.
    pub async fn audit(&self, branches: &Branches) {
        let mut last = Listing { begun: now(), took: Duration::ZERO, errors: self.errors() };
        let mut empty_since = None;
        loop {
            self.pause(PERIOD).await;
            self.report_listed_repairs(branches);
            self.shared.ownership.wait().await;
            // The store may also forget deletions.
            empty_since = self.is_purged(branches).then(|| empty_since.unwrap_or_else(now));
            let was_purged = empty_since.is_some_and(|since| since.elapsed() >= self.shared.config.grace);
            let check = async {
                if was_purged || self.is_listing_due(branches, &last) {
                    let (begun, errors) = (now(), self.errors());
                    self.compare(branches, &self.list().await?, begun);
                    last = Listing { begun, took: begun.elapsed(), errors };
                }
                let due = self.tracker.borrow().due(now());
                in_parallel(due, REQUESTS_MAX, async |(item, length)| self.read_back(branches, item, length).await).await?;
                if self.is_purged(branches) {
                    self.bucket().erase_keys(self.tenant, async || self.may_delete().await).await?;
                }
                let is_purged = was_purged && self.is_purged(branches);
                if is_purged {
                    self.note(|attachment| Attachment { is_purged, ..attachment }).await?;
                }
                Ok(is_purged)
            };
            if self.attempt(Task::Audit, check).await == Some(true) && self.is_purged(branches) {
                return;
            }
            self.attempt(Task::Deletion, self.delete_garbage(branches)).await;
        }
    }

    fn is_purged(&self, branches: &Branches) -> bool {
        let (metadata, tracker) = (self.metadata(branches), self.tracker.borrow());
        let is_known = tracker.confirmed().is_some_and(|facts| facts.metadata.number == metadata.number);
        metadata.records.is_empty()
            && is_known
            && self.copied.borrow().number == metadata.number
            && tracker.is_idle()
            && self.wal.is_empty()
            && self.bundles.is_empty()
    }

    fn errors(&self) -> u64 {
        self.bucket().failed_requests() + self.shared.lost.get()
    }

    fn is_listing_due(&self, branches: &Branches, last: &Listing) -> bool {
        let is_busy = !self.tracker.borrow().is_idle() || !self.unconfirmed_heads(branches).is_empty();
        let period = match (is_busy, self.errors() > last.errors) {
            (true, true) => LISTING_AFTER_ERRORS,
            (true, false) | (false, true) => LISTING_WHILE_BUSY,
            (false, false) => LISTING_WHILE_IDLE,
        };
        last.begun.elapsed() >= last.took + (last.took * LISTING_SHARE).clamp(period, LISTING_WHILE_IDLE)
    }

    async fn list(&self) -> Result<Contents<'_>, MirrorError> {
        let _permit = self.shared.listings.take().await;
        let contents = Contents::list(self.bucket(), self.tenant).await?;
        if contents.newest_version() > self.attachment.get().uploaded {
            // These give the better advice, if they are the cause.
            self.may_delete().await?;
            return Err(MirrorError::Outdated { holder: super::error::BUCKET_HAS });
        }
        Ok(contents)
    }

    fn compare(&self, branches: &Branches, contents: &Contents<'_>, begun: Instant) {
        self.bundles.listed(&contents.bundles);
        let lost_wal = self.compare_wal(branches, contents, begun);
        let lacking = || BTreeSet::from_iter(self.tracker.borrow().uploads().map(|(item, _)| item));
        let before = lacking();
        let lost = lost_wal + self.tracker.borrow_mut().listed(&contents.lengths, (begun, now()));
        self.note_listed_losses(lacking().difference(&before).copied());
        if lost > 0 {
            warn!(
                "tenant {}: the store has lost or cut {lost} objects that it had acknowledged; they are uploaded again if a copy is left",
                self.tenant
            );
            self.note_loss(lost);
        }
    }

    async fn read_back(&self, branches: &Branches, item: Item, length: u64) -> Result<(), MirrorError> {
        let _permit = if let Item::Layer(..) = item { Some(self.shared.layers.take().await) } else { None };
        let (sent, finding) = (now(), self.examine(branches, (item, length), async |bytes| is_intact(item, &bytes).await).await?);
        if self.tracker.borrow_mut().read_back(item, finding, (sent, now())) {
            self.report(item, finding).await;
        }
        Ok(())
    }

    pub async fn examine(
        &self,
        branches: &Branches,
        (item, length): (Item, u64),
        is_intact: impl AsyncFn(Bytes) -> bool,
    ) -> Result<Finding, MirrorError> {
        let check = async |bytes: Bytes| (bytes.len() as u64 == length && is_intact(bytes).await).then_some(()).ok_or(());
        Ok(match self.bucket().get_checked(&item.key(self.tenant), length, check).await? {
            Some(Ok(())) => self.intact(branches).await?,
            Some(Err(())) => Finding::Damaged,
            None => Finding::Missing,
        })
    }

    /// Tells of an object that was not intact when it was read back.
    pub async fn report(&self, item: Item, finding: Finding) {
        // The tenant's next owner may have deleted it.
        let may_have_moved = finding == Finding::Missing && self.shared.config.placements.is_some();
        if may_have_moved && matches!(self.confirm_generation().await, Err(MirrorError::Superseded)) {
            return;
        }
        let what = if finding == Finding::Missing { "lost" } else { "damaged" };
        warn!(
            "the store had acknowledged {}, but has {what} it; it is uploaded again if it is still needed",
            item.key(self.tenant)
        );
        self.note_loss(1);
    }

    pub fn note_loss(&self, objects: usize) {
        self.shared.lost.update(|lost| lost + objects as u64);
        self.wake.notify_all();
    }
}

/// For the objects of the upload tracker.
pub(super) async fn is_intact(item: Item, bytes: &Bytes) -> bool {
    match item {
        Item::Layer(_, name) => verify(bytes, name).await.is_ok(),
        Item::Manifest(id, _) => Manifest::decode(bytes).is_ok_and(|manifest| manifest.timeline.timeline == id),
        _ => Inventory::decode(bytes).is_ok_and(|inventory| Some(inventory.version) == item.version()),
    }
}
