//! Deletes branches and tenants.
//!
//! For its users, a branch is gone once the journal says that it is being deleted. The rest is removed in the background. Its
//! directory goes first, but not while other branches read it; until then it shrinks to what they read. Then the safekeepers
//! delete its WAL, which can take until the last of them is up again. Finally its record is removed from the journal.

use super::replace::Children;
use super::retry::until_done;
use super::{BranchError, Branches, find_branch, find_tenant, safekeepers};
use crate::fault;
use crate::metadata::{BranchKind, BranchRecord, BranchState, MetadataError, Record, State, TenantRecord, TenantState};
use crate::unanswered::SILENCE;
use ironpage_daemon::{info, warn};
use ironpage_io::fs;
use ironpage_io::futures::{First, race};
use ironpage_io::time::{sleep, timeout};
use ironpage_layout::{Lsn, TenantId};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// How long a request waits for the removal, which then goes on in the background. It does not wait for a silent safekeeper.
const REMOVAL_WAIT: Duration = Duration::from_secs(5);
/// How long the deletion of a branch without WAL waits for a quorum of safekeepers.
const QUORUM_WAIT: Duration = Duration::from_secs(2);
/// How often a removal looks whether other branches still need what it removes.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// How far a deletion is when its request is answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Deletion {
    Done,
    /// The branch is gone for its users, but some of its files or WAL are not removed yet, because other branches need them or
    /// a safekeeper is down.
    GoesOn,
}

/// What is deleted of the branch at the top of a subtree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Going {
    /// The whole branch, so that all branches made from it lose their parent.
    Branch,
    /// Only its present timeline, because another one takes its place. Children that do not read this timeline stay.
    Timeline,
}

/// Lists the branches that are deleted together with `branch`: first the branch itself, then its children, and theirs. Branches that
/// only read one of them stay. For example, the restored branch and its older children read the backup of a restore.
pub(super) fn subtree(
    state: &State,
    branch: &Rc<BranchRecord>,
    going: Going,
    children: Children,
) -> Result<Vec<Rc<BranchRecord>>, BranchError> {
    let mut all = vec![branch.clone()];
    let mut seen = BTreeSet::from([branch.timeline]);
    let mut at = 0;
    while let Some(above) = all.get(at).cloned() {
        let goes_too = |child: &&Rc<BranchRecord>| {
            child.state != BranchState::Deleting
                && child.parent == Some(above.timeline)
                && (at > 0 || going == Going::Branch || child.ancestor == Some(above.timeline))
                && (children != Children::Keep || child.kind == BranchKind::Snapshot)
                && seen.insert(child.timeline)
        };
        all.extend(state.children(above.tenant, above.timeline).filter(goes_too).cloned());
        at += 1;
    }
    let readers = all.iter().flat_map(|above| state.readers(above.tenant, above.timeline));
    if let Some(unfinished) = all.iter().chain(readers).find(|branch| branch.state == BranchState::Creating) {
        return Err(BranchError::not_active(unfinished));
    }
    if children != Children::Include && all.len() > 1 {
        return Err(BranchError::has_children(branch, all.get(1..).unwrap_or_default(), going));
    }
    Ok(all)
}

pub(super) fn deleting(branches: &[Rc<BranchRecord>]) -> Vec<Record> {
    branches.iter().map(|branch| Record::Branch(BranchRecord { state: BranchState::Deleting, ..(**branch).clone() })).collect()
}

/// Takes the parent from the branches that were made from `branch`.
fn orphans(state: &State, branch: &BranchRecord) -> Result<Vec<Record>, BranchError> {
    let children = state.children(branch.tenant, branch.timeline).filter(|child| child.parent == Some(branch.timeline));
    let orphan = |child: &Rc<BranchRecord>| match child.state {
        BranchState::Creating => Err(BranchError::not_active(child)),
        _ => Ok(Record::Branch(BranchRecord { parent: None, ..(**child).clone() })),
    };
    children.map(orphan).collect()
}

/// Removes the record of a branch. Its ancestor becomes that of the branches that came off it.
fn gone(state: &State, branch: &BranchRecord) -> Vec<Record> {
    let Some(BranchRecord { ancestor, mark, .. }) = state.branch(branch.tenant, branch.timeline).map(|now| &**now) else {
        return Vec::new();
    };
    let readers = state.readers(branch.tenant, branch.timeline);
    let readers = readers.map(|reader| Record::Branch(BranchRecord { ancestor: *ancestor, mark: *mark, ..(**reader).clone() }));
    readers.chain([Record::BranchGone(branch.tenant, branch.timeline)]).collect()
}

/// Whether a branch that is not deleted descends from `branch`, through deleted ones only, and all of these fulfil `counts`.
pub(crate) fn has_heir(state: &State, branch: &BranchRecord, counts: impl Fn(&BranchRecord) -> bool) -> bool {
    let mut deleted = vec![branch.timeline];
    while let Some(timeline) = deleted.pop() {
        for reader in state.readers(branch.tenant, timeline).filter(|reader| counts(reader)) {
            if reader.state != BranchState::Deleting {
                return true;
            }
            deleted.push(reader.timeline);
        }
    }
    false
}

impl Branches {
    /// Deletes a branch, and also everything below it if `children` allows that.
    pub async fn delete(&self, tenant: &str, branch: &str, children: Children) -> Result<Deletion, BranchError> {
        let top = self.branch(tenant, branch)?;
        let _visit = self.visit(top.tenant)?;
        if let Ok(all) = subtree(&self.state(), &top, Going::Branch, children) {
            self.before_change(top.tenant, top.kind).await?;
            self.meter_last_wal(&all).await;
        }
        let all = self.begin_delete(tenant, branch, children, |_| true).await?;
        self.after_change(all.first().unwrap_or(&top)).await?;
        if all.first().is_some_and(|top| has_heir(&self.state(), top, |_| true)) {
            return Ok(Deletion::GoesOn);
        }
        Ok(self.wait_for_removal(|state| all.iter().all(|branch| state.branch(branch.tenant, branch.timeline).is_none())).await)
    }

    /// Begins a deletion, provided that `wanted` still returns true at the moment when the journal changes. When this returns,
    /// the branches are gone for their users, and the rest is removed in the background. Returns the branches that are being
    /// deleted.
    pub async fn begin_delete(
        &self,
        tenant: &str,
        branch: &str,
        children: Children,
        wanted: impl FnOnce(&BranchRecord) -> bool,
    ) -> Result<Vec<Rc<BranchRecord>>, BranchError> {
        let make = |state: &State| {
            let branch = find_branch(state, tenant, branch)?;
            if !wanted(&branch) || self.is_in_transit(branch.tenant) {
                return Ok((Vec::new(), Vec::new()));
            }
            if branch.state == BranchState::Deleting {
                return Ok((Vec::new(), vec![branch]));
            }
            let all = subtree(state, &branch, Going::Branch, children)?;
            let kept = if children == Children::Keep { orphans(state, &branch)? } else { Vec::new() };
            Ok::<_, BranchError>(([deleting(&all), kept].concat(), all))
        };
        let (_, all) = self.shared.journal.change(make).await?;
        fault::point("branch-delete-journalled");
        for branch in &all {
            info!("branch '{}' ({}) is being deleted", branch.name, branch.timeline);
        }
        self.remove_deleting();
        Ok(all)
    }

    /// Deletes a tenant, and also its branches if `children` allows that.
    pub async fn delete_tenant(&self, tenant: &str, children: Children) -> Result<Deletion, BranchError> {
        let found = self.tenant(tenant)?.id;
        let _visit = self.visit(found)?;
        self.confirm_owner(found).await?;
        self.meter_last_wal(&self.state().branches_of(found).cloned().collect::<Vec<_>>()).await;
        let make = |state: &State| {
            let tenant = find_tenant(state, tenant)?;
            let all: Vec<_> =
                state.branches_of(tenant.id).filter(|branch| branch.state != BranchState::Deleting).cloned().collect();
            if let Some(unfinished) = all.iter().find(|branch| branch.state == BranchState::Creating) {
                return Err(BranchError::not_active(unfinished));
            }
            if children != Children::Include && !all.is_empty() {
                return Err(BranchError::tenant_has_branches(&tenant, &all));
            }
            let mut records = vec![Record::Tenant(TenantRecord { state: TenantState::Deleting, ..(*tenant).clone() })];
            records.extend(deleting(&all));
            Ok((records, tenant.id))
        };
        let (_, id) = self.shared.journal.change(make).await?;
        fault::point("tenant-delete-journalled");
        self.forget_tenant(id).await?;
        self.remove_deleting();
        self.acknowledge(id).await?;
        Ok(self.wait_for_removal(|state| state.tenant(id).is_none()).await)
    }

    async fn wait_for_removal(&self, is_done: impl Fn(&State) -> bool) -> Deletion {
        let is_held_up = async {
            sleep(SILENCE).await;
            while !self.pool().has_silent() {
                sleep(SILENCE).await;
            }
        };
        match timeout(REMOVAL_WAIT, race(self.wait_until(is_done), is_held_up)).await {
            Ok(First::Left(())) => Deletion::Done,
            _ => Deletion::GoesOn,
        }
    }

    /// Waits until `is_done` returns true, which is checked after each removal of a branch or tenant, and now and then.
    async fn wait_until(&self, is_done: impl Fn(&State) -> bool) {
        loop {
            let removed = self.shared.removed.notified();
            if is_done(&self.state()) {
                return;
            }
            let _ = timeout(LOOK_AGAIN, removed).await;
        }
    }

    /// Begins to remove everything that is journalled as being deleted and is not yet being removed.
    pub(super) fn remove_deleting(&self) {
        let state = self.state();
        for branch in state.branches().filter(|branch| branch.state == BranchState::Deleting) {
            if self.shared.removing.borrow_mut().insert((branch.tenant, branch.timeline)) {
                let (branches, branch) = (self.clone(), branch.clone());
                drop(ironpage_io::spawn(async move {
                    branches.while_attached(branch.tenant, Box::pin(branches.remove(&branch))).await;
                    branches.shared.removing.borrow_mut().remove(&(branch.tenant, branch.timeline));
                    branches.shared.removed.notify_all();
                }));
            }
        }
        for tenant in state.tenants().filter(|tenant| tenant.state == TenantState::Deleting) {
            let (branches, id) = (self.clone(), tenant.id);
            drop(ironpage_io::spawn(self.while_attached(id, async move { branches.forget_tenant_at_last(id).await })));
        }
    }

    /// Removes what is left of a branch, however long that takes.
    async fn remove(&self, branch: &BranchRecord) {
        let (tenant, timeline) = (branch.tenant, branch.timeline);
        self.wait_for_readers(branch).await;
        self.meter_end(branch).await;
        let what = format!("branch '{}' ({})", branch.name, branch.timeline);
        until_done(&what, async || {
            let _permit = self.shared.file_removals.take().await;
            self.shared.timelines.delete(tenant, timeline).await?;
            Ok(self.clean_stops().remove(tenant, timeline).await.map_err(MetadataError::from)?)
        })
        .await;
        self.shared.removed.notify_all();
        fault::point("branch-delete-removed");
        self.wait_until(|state| !self.is_wal_needed(state, branch)).await;
        self.forget_wal(branch).await;
        fault::point("branch-delete-forgotten");
        until_done(&what, async || self.shared.journal.change(|state| Ok((gone(state, branch), ()))).await.map(drop)).await;
        fault::point("branch-delete-gone");
        info!("branch '{}' ({}) is gone", branch.name, branch.timeline);
        self.forget_tenant_at_last(branch.tenant).await;
    }

    /// Waits until no other store reads that of a deleted branch. That may be never, so the branch's WAL and what its
    /// last clean stop kept go meanwhile.
    async fn wait_for_readers(&self, branch: &BranchRecord) {
        let Some(timeline) = self.shared.timelines.get(branch.tenant, branch.timeline) else { return };
        timeline.retire();
        let store = timeline.store();
        let remove_the_rest = async {
            let kept =
                async || Ok(self.clean_stops().remove(branch.tenant, branch.timeline).await.map_err(MetadataError::from)?);
            until_done(&format!("the last clean stop of branch '{}' ({})", branch.name, branch.timeline), kept).await;
            // With this cutoff, the files have everything that others read.
            self.wait_until(|state| store.retained().cutoff == Lsn::MAX && !self.is_wal_needed(state, branch)).await;
            self.forget_wal(branch).await;
            std::future::pending::<()>().await;
        };
        race(self.wait_until(|_| store.readers() == 0), remove_the_rest).await;
    }

    /// Deletes a branch's WAL at the safekeepers, once a recovery from the bucket would not need it or the branch's record.
    async fn forget_wal(&self, branch: &BranchRecord) {
        // Safekeepers never hear of snapshots.
        if branch.kind == BranchKind::Snapshot {
            return;
        }
        race(self.wait_until(|state| !has_heir(state, branch, |_| true)), self.mirrors().wait_until_confirmed(branch.tenant))
            .await;
        let owned = self.mirrors().wait_until_owned(self, branch.tenant);
        if branch.ancestor.is_none() || !branch.safekeepers.is_empty() {
            owned.await;
        } else if timeout(QUORUM_WAIT, owned).await.is_err() {
            // At most an interrupted first start has left something, unless another pageserver has the tenant now.
            return;
        }
        safekeepers::forget(branch, self.pool(), &self.shared.forgettings).await;
    }

    /// The first start of an endpoint on a branch reads the WAL before the branch's start from its ancestors (docs/decisions/0009).
    fn is_wal_needed(&self, state: &State, branch: &BranchRecord) -> bool {
        branch.kind != BranchKind::Archive
            && has_heir(state, branch, |heir| {
                let timeline = self.shared.timelines.get(heir.tenant, heir.timeline);
                heir.safekeepers.is_empty()
                    || timeline.is_some_and(|timeline| timeline.store().last_record_lsn() == heir.start_lsn)
            })
    }

    async fn forget_tenant_at_last(&self, id: TenantId) {
        until_done(&format!("tenant {id}"), async || self.forget_tenant(id).await).await;
    }

    /// Ends the deletion of a tenant that has no branches any more.
    async fn forget_tenant(&self, id: TenantId) -> Result<(), BranchError> {
        let make = |state: &State| match state.tenant(id) {
            Some(tenant) if tenant.state == TenantState::Deleting && state.branches_of(id).next().is_none() => {
                // Changes of the journal run one at a time. So a tenant with the same id was either created before this, or its
                // creation sees the `Leaving` and waits.
                let leaving = Leaving::new(self, id);
                Ok::<_, BranchError>((vec![Record::TenantGone(id)], Some(leaving)))
            }
            _ => Ok((Vec::new(), None)),
        };
        let (_, leaving) = self.shared.journal.change(make).await?;
        if leaving.is_some() {
            fault::point("tenant-delete-gone");
            info!("tenant {id} is gone");
            self.shared.removed.notify_all();
            self.remove_tenant_dir(id).await?;
        }
        Ok(())
    }

    /// Removes the directory of a deleted tenant, which is empty because all branches are gone. The caller makes sure that no
    /// tenant with the same id is created meanwhile: with a [`Leaving`], or because the pageserver does not serve requests yet.
    async fn remove_tenant_dir(&self, id: TenantId) -> Result<(), BranchError> {
        let dir = self.shared.dir.join(id.to_string());
        if fs::exists(&dir).await.map_err(MetadataError::from)?
            && fs::read_dir(&dir).await.is_ok_and(|names| names.is_empty())
            && let Err(error) = fs::remove_dir_all(&dir).await
        {
            warn!("the empty directory of tenant {id} stays: {error}");
        }
        Ok(())
    }

    /// Removes directories that are left over because the last process ended between the deletion of a tenant and that of its
    /// directory. `names` are the entries of the data directory.
    pub(super) async fn remove_dirs_of_gone_tenants(&self, names: &[String]) -> Result<(), BranchError> {
        let state = self.state();
        for name in names {
            if let Some(id) = name.parse().ok()
                && state.tenant(id).is_none()
            {
                self.remove_tenant_dir(id).await?;
            }
        }
        Ok(())
    }
}

/// A deleted tenant whose directory still exists. Until this is dropped, no tenant with the same id can be created, because it
/// would use that directory.
struct Leaving {
    branches: Branches,
    id: TenantId,
}

impl Leaving {
    fn new(branches: &Branches, id: TenantId) -> Leaving {
        branches.shared.leaving.borrow_mut().insert(id);
        Leaving { branches: branches.clone(), id }
    }
}

impl Drop for Leaving {
    fn drop(&mut self) {
        self.branches.shared.leaving.borrow_mut().remove(&self.id);
        self.branches.shared.removed.notify_all();
    }
}
