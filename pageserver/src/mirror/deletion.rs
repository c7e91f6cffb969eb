//! Deletes the objects of a tenant that nobody needs any more.

use super::tenant::Mirror;
use super::{MirrorError, REQUESTS_MAX, in_parallel};
use crate::branches::Branches;
use crate::planted::planted;
use ironpage_layout::bucket::Item;

/// Number of deletions after one check of the generation and the owner.
const BATCH: usize = 64;
/// Further deletions wait until the objects that are due have been read back.
const DELETIONS_MAX: usize = 64 * BATCH;

impl Mirror {
    pub async fn delete_garbage(&self, branches: &Branches) -> Result<(), MirrorError> {
        self.bucket().delete_old_keyrings(self.tenant, async || self.may_delete().await).await?;
        let Some(confirmed) = self.tracker.borrow().confirmed().cloned() else { return Ok(()) };
        let mut garbage = self.tracker.borrow_mut().garbage();
        garbage.retain(|item| match item {
            Item::Layer(id, name) => {
                branches.timelines().get(self.tenant, *id).is_none_or(|timeline| !timeline.store().is_still_read(*name))
            }
            _ => true,
        });
        garbage.extend(self.wal_garbage(branches, &confirmed));
        garbage.truncate(DELETIONS_MAX);
        for batch in garbage.chunks(BATCH) {
            if !planted("deletion-not-fenced") {
                self.may_delete().await?;
            }
            in_parallel(batch, REQUESTS_MAX, async |item| self.delete(*item).await).await?;
        }
        Ok(())
    }

    async fn delete(&self, item: Item) -> Result<(), MirrorError> {
        self.bucket().delete(&item.key(self.tenant)).await?;
        match item {
            Item::Wal(id, piece) => drop(self.wal.with(id, |archive| archive.deleted(piece))),
            _ => self.tracker.borrow_mut().deleted(item),
        }
        Ok(())
    }
}
