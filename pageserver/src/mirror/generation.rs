//! Gets and keeps a tenant's generation, copies its metadata to the safekeepers, and moves its register with them.

use super::problems::Task;
use super::tenant::{Metadata, Mirror, RETRY_MAX, RETRY_MIN};
use super::{MirrorError, PERIOD, RegisterPlace, attachment};
use crate::branches::Branches;
use crate::metadata::{BranchKind, BranchState, may_follow};
use crate::placement::generations;
use crate::planted::planted;
use ironpage_bucket::generation::{self, Claiming, GenerationOwnership, Novelty, Refusal, Value};
use ironpage_daemon::info;
use ironpage_io::backoff::Backoff;
use ironpage_io::time::timeout;
use ironpage_layout::bucket::{Attachment, Claimant, Version};
use ironpage_map::PlacementNumber;
use std::rc::Rc;
use std::time::Duration;

/// Time between two looks at all registers, while all are up to date.
const REPAIR_PERIOD: Duration = Duration::from_secs(10);
/// Each look opens connections, so the pauses grow in proportion once a pageserver has more tenants than this.
const TENANTS_PER_PERIOD: f64 = 100.0;

impl Mirror {
    pub fn register_place(&self) -> RegisterPlace {
        let membership = self.ownership().ok().and_then(|ownership| ownership.membership(self.shared.pool.roster().as_deref()));
        let obstacle = [Task::Generation, Task::Move, Task::Repair].into_iter().find_map(|task| self.problems.of_task(task));
        RegisterPlace { tenant: self.tenant, membership, obstacle }
    }

    /// Claims a generation.
    pub async fn attach(&self, branches: &Branches) -> Result<Rc<GenerationOwnership>, MirrorError> {
        let placement = self.wait_for_placement(branches).await;
        let found = attachment::read(&self.shared.dir, self.tenant).await?;
        self.attachment.set(found.unwrap_or_default());
        let (copied, novelty) = (self.attachment.get().copied, if found.is_none() { Novelty::New } else { Novelty::Old });
        // A tenant without a row stays in its last placement, because a map that this pageserver lacks may have moved it.
        let placement = placement.or(branches.placements().map(|_| PlacementNumber::of(copied.generation)));
        let ((above, at_most), claimant) = (generations(placement), Claimant(ironpage_io::random()));
        let claiming = Claiming { claimant, novelty, above: above.max(copied.generation), at_most, copied: Some(copied) };
        let permit = self.turn_to_ask().await;
        let ownership = generation::claim(&self.registers, claiming).await;
        let ownership = Rc::new(ownership.map_err(|refusal| MirrorError::of_claim(refusal, placement))?);
        drop(permit);
        self.confirm_journal(branches, &ownership).await?;
        self.copy(branches, &ownership).await?;
        info!("tenant {}: this pageserver has generation {}", self.tenant, ownership.claim().generation.0);
        branches.placements().inspect(|placements| placements.note_claim(self.tenant, ownership.claim().generation));
        self.ownership.replace(Some(ownership.clone()));
        self.shared.claimed.notify_all();
        Ok(ownership)
    }

    /// Waits until the tenant is attached, and the map names no other owner.
    async fn wait_for_placement(&self, branches: &Branches) -> Option<PlacementNumber> {
        loop {
            match branches.own_placement(self.tenant) {
                Ok(placement) if !branches.is_in_transit(self.tenant) => return placement,
                _ => drop(timeout(PERIOD, self.wake.notified()).await),
            }
        }
    }

    /// A branch that the journal lacks is deleted from the bucket, but the journal may only have lost it. A branch with data leaves
    /// the journal only after the safekeepers know of its deletion (`forget_wal`), so their copy tells the two cases apart. It
    /// also shows whether the journal has lost a branch's first start or a move, without which its WAL would not be found.
    async fn confirm_journal(&self, branches: &Branches, ownership: &GenerationOwnership) -> Result<(), MirrorError> {
        let (state, copied) = (branches.state(), self.attachment.get().copied);
        let _permit = self.turn_to_ask().await;
        let copy = if state.tenant(self.tenant).is_none() {
            self.registers.fetch(ownership).await?
        } else if ownership.inherited() == copied && copied != Version::default() {
            self.registers.fetch_inherited(ownership).await?
        } else {
            // An older copy proves nothing: a recovery may have given branches up, or the safekeepers with the deletion are abandoned.
            None
        };
        let copy = Metadata { number: 0, records: copy.map(|copy| copy.records).unwrap_or_default() };
        let lost = copy.branches().filter(|it| state.branch(self.tenant, it.timeline).is_none_or(|own| !may_follow(it, own)));
        let mut with_data = lost.filter(|branch| branch.ancestor.is_none() || !branch.safekeepers.is_empty());
        if with_data.any(|branch| branch.state == BranchState::Active && branch.kind != BranchKind::Snapshot) {
            return Err(Refusal::Outdated.into());
        }
        Ok(())
    }

    /// Gives each change of the metadata to the safekeepers, for ever. All changes that come during one copy share the next.
    pub async fn copy_metadata(&self, branches: &Branches, ownership: &GenerationOwnership) {
        loop {
            let before = self.copied.borrow().clone();
            if self.metadata(branches).number == before.number {
                branches.tenant_changed(self.tenant).await;
                continue;
            }
            self.retry(Task::Generation, async || self.copy(branches, ownership).await).await;
            // A move of many branches changes their members many times a second. The regular inventories are enough for that.
            if !self.copied.borrow().differs_only_in_members(&before) {
                self.wake.notify_all();
                // A deleted branch needs no bundle.
                if !self.bundles.is_empty() {
                    self.bundles.note_change();
                }
            }
        }
    }

    async fn copy(&self, branches: &Branches, ownership: &GenerationOwnership) -> Result<(), MirrorError> {
        let _permit = self.turn_to_ask().await;
        let (value, metadata) = self.next_value(branches, ownership).await?;
        ownership.store(&self.registers, value).await?;
        self.copied.replace(metadata);
        Ok(())
    }

    /// Makes every safekeeper write its copy anew, which only a new version does. It leaves `copied` to [`Self::copy_metadata`].
    pub async fn renew_copies(&self, branches: &Branches) -> Result<(), MirrorError> {
        let (ownership, _permit) = (self.ownership()?, self.turn_to_ask().await);
        Ok(ownership.store(&self.registers, self.next_value(branches, &ownership).await?.0).await?)
    }

    /// The present metadata under a new version. The caller must send it without an await in between, so versions go out in order.
    async fn next_value(
        &self,
        branches: &Branches,
        ownership: &GenerationOwnership,
    ) -> Result<(Value, Rc<Metadata>), MirrorError> {
        let _turn = self.attaching.take().await;
        let (metadata, version) = (self.metadata(branches), self.next_version(ownership.claim()));
        self.write_attachment(Attachment { copied: version, is_purged: false, ..self.attachment.get() }).await?;
        Ok((Value { version, metadata: metadata.inventory(self.tenant, version).encode().into() }, metadata))
    }

    pub async fn wait_until_copied(&self, branches: &Branches) {
        let number = self.metadata(branches).number;
        self.wait_until(|| self.copied.borrow().number >= number).await;
    }

    /// Moves the register whenever the roster changes, and looks after the registers that were away or are lost, for ever. This is
    /// also how an idle tenant learns of another claim.
    pub async fn tend_registers(&self, branches: &Branches, ownership: &GenerationOwnership) {
        let (pool, registers) = (&self.shared.pool, self.registers.until_roster_changes());
        let fresh = async || Ok::<_, MirrorError>(self.next_value(branches, ownership).await?.0);
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            let permit = self.shared.repairs.take().await;
            let (changed, roster) = (pool.changed(), pool.roster());
            let before = ownership.membership(roster.as_deref());
            let has_moved = self.attempt(Task::Move, ownership.follow(&registers, &fresh)).await.is_some();
            if let Some(after) = ownership.membership(roster.as_deref()).filter(|after| has_moved && Some(*after) != before) {
                info!("tenant {}: its generation record is on {after}", self.tenant);
            }
            let repair = async { Ok(ownership.repair(&registers).await?) };
            let are_fine = pool.roster() == roster && self.attempt(Task::Repair, repair).await == Some(true);
            drop(permit);
            let stretch = (branches.mirrors().tenants.borrow().len() as f64 / TENANTS_PER_PERIOD).max(1.0);
            // A new safekeeper may be in the roster a moment before it listens.
            let pause = match (has_moved, are_fine) {
                (false, _) => backoff.pause(),
                (true, false) => RETRY_MAX.mul_f64(stretch),
                (true, true) => REPAIR_PERIOD.mul_f64(stretch),
            };
            if timeout(pause, changed).await.is_ok() || has_moved { backoff.reset() } else { backoff.grow() }
        }
    }

    pub async fn confirm_generation(&self) -> Result<(), MirrorError> {
        if planted("generation-from-memory") && self.ownership().is_ok() {
            return Ok(());
        }
        let _permit = self.turn_to_ask().await;
        Ok(self.ownership()?.confirm(&self.registers).await?)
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
        self.write_attachment(change(self.attachment.get())).await
    }

    /// The caller must hold the permit `attaching`.
    async fn write_attachment(&self, changed: Attachment) -> Result<(), MirrorError> {
        attachment::write(&self.shared.dir, self.tenant, changed).await?;
        self.attachment.set(changed);
        Ok(())
    }
}
