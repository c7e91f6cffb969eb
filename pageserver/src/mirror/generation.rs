//! Gets and keeps a tenant's generation, and copies its metadata to the safekeepers.

use super::problems::Task;
use super::registers::{Claiming, Registers};
use super::tenant::{Mirror, RETRY_MAX};
use super::{MirrorError, RegisterPlace, attachment};
use crate::branches::Branches;
use crate::planted::planted;
use ironpage_daemon::info;
use ironpage_io::time::sleep;
use ironpage_layout::bucket::{Attachment, Claim, Version};
use std::time::Duration;

/// Time between two looks at all registers, while all are up to date.
const REPAIR_PERIOD: Duration = Duration::from_secs(10);

impl Mirror {
    fn registers(&self) -> Registers<'_> {
        Registers { pool: &self.shared.pool, tenant: self.tenant }
    }

    pub fn register_place(&self) -> RegisterPlace {
        RegisterPlace { tenant: self.tenant, membership: None, obstacle: self.problems.of_task(Task::Generation) }
    }

    /// Claims a generation.
    pub async fn attach(&self, branches: &Branches) -> Result<Claim, MirrorError> {
        let found = attachment::read(&self.shared.dir, self.tenant).await?;
        self.attachment.set(found.unwrap_or_default());
        let copied = self.attachment.get().copied;
        let permit = self.shared.questions.take().await;
        let claim = self
            .registers()
            .claim(Claiming { is_first: found.is_none(), above: copied.generation, copied: Some(copied) })
            .await?;
        drop(permit);
        self.copy(branches, claim).await?;
        info!("tenant {}: this pageserver has generation {}", self.tenant, claim.generation.0);
        self.claim.set(Some(claim));
        self.shared.claimed.notify_all();
        Ok(claim)
    }

    /// Gives each change of the metadata to the safekeepers, for ever.
    pub async fn copy_metadata(&self, branches: &Branches, claim: Claim) {
        loop {
            if self.metadata(branches).number == self.copied.borrow().1.number {
                branches.changed().await;
            } else {
                self.retry(Task::Generation, async || self.copy(branches, claim).await).await;
                self.wake.notify_all();
            }
        }
    }

    async fn copy(&self, branches: &Branches, claim: Claim) -> Result<(), MirrorError> {
        let (metadata, version) = (self.metadata(branches), self.next_version(claim));
        self.note(|attachment| Attachment { copied: version, is_purged: false, ..attachment }).await?;
        let _permit = self.shared.questions.take().await;
        self.registers().store(claim, &metadata.inventory(self.tenant, version)).await?;
        self.copied.replace((version, metadata));
        Ok(())
    }

    pub async fn wait_until_copied(&self, branches: &Branches) {
        let number = self.metadata(branches).number;
        self.wait_until(|| self.copied.borrow().1.number >= number).await;
    }

    /// Looks after the registers that were away or are lost, for ever. This is also how an idle tenant learns of another claim.
    pub async fn repair_registers(&self, claim: Claim) {
        loop {
            let permit = self.shared.repairs.take().await;
            let (version, metadata) = self.copied.borrow().clone();
            let are_fine =
                self.attempt(Task::Repair, self.registers().repair(claim, &metadata.inventory(self.tenant, version))).await;
            drop(permit);
            sleep(if are_fine == Some(true) { REPAIR_PERIOD } else { RETRY_MAX }).await;
        }
    }

    pub async fn confirm_generation(&self) -> Result<(), MirrorError> {
        if planted("generation-from-memory") && self.claim.get().is_some() {
            return Ok(());
        }
        let _permit = self.shared.questions.take().await;
        self.registers().confirm(self.claim.get().ok_or(MirrorError::Superseded)?).await
    }

    /// Allows the deletions that were chosen before the call. Never answers from memory.
    pub async fn may_delete(&self) -> Result<(), MirrorError> {
        self.confirm_generation().await?;
        self.shared.check_owner().await
    }

    /// Must be called before an object with this version is uploaded.
    pub async fn note_upload(&self, version: Version) -> Result<(), MirrorError> {
        self.note(|attachment| Attachment { uploaded: attachment.uploaded.max(version), ..attachment }).await
    }

    /// Changes the attachment durably.
    pub async fn note(&self, change: impl FnOnce(Attachment) -> Attachment) -> Result<(), MirrorError> {
        let _turn = self.attaching.take().await;
        let changed = change(self.attachment.get());
        attachment::write(&self.shared.dir, self.tenant, changed).await?;
        self.attachment.set(changed);
        Ok(())
    }
}
