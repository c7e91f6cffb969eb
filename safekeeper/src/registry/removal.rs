//! Removes timelines: for good because their branch is deleted, or because they have moved to other safekeepers.

use super::{Claim, Entry, Id, Registry};
use crate::error::{Error, Result};
use crate::timeline::Timeline;
use crate::{deletion, tombstone};
use ironpage_consensus::acceptor::{Acceptor, Identity};
use ironpage_daemon::info;
use ironpage_layout::members::{Membership, Revision};
use ironpage_layout::{TenantId, TimelineId};
use std::rc::Rc;

impl Registry {
    /// Deletes a timeline durably: ends its connections, waits for storage work in progress, and removes its files and its
    /// tombstone. It is no error if there is no such timeline. After an error the timeline serves nobody, and another attempt or a
    /// restart continues the deletion.
    pub async fn delete(&self, tenant: TenantId, timeline: TimelineId) -> Result<()> {
        let id = (tenant, timeline);
        let (_claim, loaded) = match self.claim(id).await {
            Ok(claim) => (claim, None),
            Err(loaded) => (self.take_over(id), Some(loaded)),
        };
        let dir = self.timeline_dir(id);
        if self.remove(id, loaded, deletion::delete(&dir)).await? {
            info!("timeline {timeline} of tenant {tenant}: deleted");
        }
        tombstone::remove(&dir).await
    }

    /// Deletes a timeline like [`Registry::delete`], but keeps the revision of `membership` in a tombstone. Does nothing and returns
    /// false if that membership counts this safekeeper, or is outdated. A crash leaves the whole timeline, or its tombstone, or both.
    pub async fn leave(&self, id: Id, membership: &Membership) -> Result<bool> {
        let (_claim, loaded) = match self.claim(id).await {
            // Nothing is awaited between this check and the moment at which the timeline stops.
            Err(loaded) if loaded.may_leave(membership) => (self.take_over(id), Some(loaded)),
            Ok(claim) if self.may_leave_unloaded(id, membership).await? => (claim, None),
            _ => return Ok(false),
        };
        let dir = self.timeline_dir(id);
        let removal = async {
            // A damaged tombstone may be replaced: this revision is at least that of the copy, which had to pass the old one.
            let before = match tombstone::read(&dir).await {
                Err(Error::DamagedControl { .. }) => Revision::NONE,
                before => before?,
            };
            tombstone::write(&dir, before.max(membership.revision)).await?;
            deletion::delete(&dir).await
        };
        if self.remove(id, loaded, removal).await? {
            info!("timeline {} of tenant {}: deleted here, it is now kept by {membership}", id.1, id.0);
        }
        Ok(true)
    }

    /// Whether a removal has failed, so that the timeline is stopped and may still have files.
    pub fn is_half_removed(&self, (tenant, timeline): Id) -> bool {
        self.loaded_one(tenant, timeline).is_some_and(|loaded| loaded.check_there().is_err())
    }

    /// Asks only the control file, because the WAL may be damaged.
    async fn may_leave_unloaded(&self, id: Id, membership: &Membership) -> Result<bool> {
        let state = match self.own_control(id).await {
            Ok(control) => control.state,
            Err(Error::NotFound { .. }) => Default::default(),
            Err(error) => return Err(error),
        };
        let (identity, end) = (Identity { node: self.context.node, system_id: 0 }, state.commit_lsn);
        Ok(Acceptor::new(state, identity, end, end).may_leave(membership))
    }

    /// Claims a timeline that `claim` has just returned as loaded, with no await in between.
    fn take_over(&self, id: Id) -> Claim<'_> {
        let before = self.timelines.borrow_mut().insert(id, Entry::Busy);
        assert!(matches!(before, Some(Entry::Loaded(_))), "nobody can have changed the entry");
        Claim { registry: self, id }
    }

    /// Stops a claimed timeline, and then runs `removal`, which says whether there were any files.
    async fn remove(&self, id: Id, loaded: Option<Rc<Timeline>>, removal: impl Future<Output = Result<bool>>) -> Result<bool> {
        if let Some(loaded) = &loaded {
            loaded.delete().await;
        }
        let removed = removal.await;
        self.failed.borrow_mut().remove(&id);
        if let (Err(_), Some(loaded)) = (&removed, loaded) {
            // The stopped timeline stays here, so that nobody loads it again while the state of its files is unknown.
            self.timelines.borrow_mut().insert(id, Entry::Loaded(loaded));
        }
        removed
    }
}
