//! Reset and restore, which give a branch's name to another timeline.
//!
//! The new timeline is made under a temporary name. A single batch of the journal then gives it the branch's name. So the name
//! always exists, and refers to either the old timeline or the new one.

use super::create::{Made, Steps, unchanged};
use super::delete::{Going, deleting, subtree};
use super::past::formers;
use super::{BranchError, Branches, find_branch};
use crate::fault;
use crate::metadata::{BranchKind, BranchRecord, BranchState, Former, Record, Replacement, State};
use crate::timeline::{At, BranchPoint};
use ironpage_daemon::info;
use ironpage_daemon::log::utc_compact;
use ironpage_layout::TenantId;
use ironpage_layout::metadata::NAME_BYTES;
use std::rc::Rc;

/// A branch that was restored.
#[derive(Clone, Debug)]
pub struct Restored {
    pub branch: Rc<BranchRecord>,
    /// The branch that now has the former timeline.
    pub backup: Rc<BranchRecord>,
    pub point: BranchPoint,
}

/// What happens to a branch's children.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Children {
    /// Refuse the operation if there are any.
    Refuse,
    /// Delete them too.
    Include,
    /// Keep them, without a parent. Snapshots cannot be kept, and are refused.
    Keep,
}

impl Children {
    /// Converts the API's field or parameter `recursive`.
    pub fn of(recursive: bool) -> Children {
        if recursive { Children::Include } else { Children::Refuse }
    }
}

impl Branches {
    /// Resets a branch: it continues from its parent's present head, and its old timeline is deleted.
    pub async fn reset(&self, tenant: &str, branch: &str, children: Children) -> Result<Rc<BranchRecord>, BranchError> {
        let state = self.state();
        let old = find_branch(&state, tenant, branch)?;
        let _visit = self.visit(old.tenant)?;
        only_ordinary(&old, "reset")?;
        let parent = old.parent.and_then(|parent| state.branch(old.tenant, parent)).ok_or_else(|| BranchError::Conflict {
            why: format!(
                "branch '{}' has no parent to be reset to, because it was not made from another branch, or that one was deleted",
                old.name
            ),
        })?;
        self.meter_last_wal(&subtree(&state, &old, Going::Timeline, children)?).await;
        let steps = Steps { journalled: || fault::point("branch-reset-journalled"), made: || fault::point("branch-reset-made") };
        let made = self.make(parent, hidden_name(&old), old.kind, At::Head, &steps).await?;
        let until_us = self.end_of(&old).await;
        let switch = |state: &State| {
            let old = unchanged(state, &old)?;
            let new = successor(&made, &old, formers(state, &old, until_us, Replacement::Reset));
            let gone = subtree(state, &old, Going::Timeline, children)?;
            let mut records = deleting(&gone);
            records.push(Record::Branch(new.clone()));
            records.extend(children_of(&new, &old, state, &gone));
            Ok::<_, BranchError>((records, Rc::new(new)))
        };
        let new = match self.shared.journal.change(switch).await {
            Ok((_, new)) => new,
            Err(error) => return Err(self.unmade(&made.record, error).await),
        };
        fault::point("branch-reset-switched");
        self.start_receiver(made.timeline);
        self.remove_deleting();
        info!("branch '{}' is reset: it is {} from {} on", new.name, new.timeline, new.start_lsn);
        self.after_change(&new).await?;
        Ok(new)
    }

    /// Restores a branch: it continues from a moment of its own past, and its old timeline stays as a branch of kind `Backup`.
    pub async fn restore(&self, tenant: &str, branch: &str, at: At) -> Result<Restored, BranchError> {
        let old = self.branch(tenant, branch)?;
        let _visit = self.visit(old.tenant)?;
        only_ordinary(&old, "restored")?;
        let steps =
            Steps { journalled: || fault::point("branch-restore-journalled"), made: || fault::point("branch-restore-made") };
        let made = self.make(&old, hidden_name(&old), old.kind, at, &steps).await?;
        let until_us = self.end_of(&old).await;
        let switch = |state: &State| {
            let old = unchanged(state, &old)?;
            let new = successor(&made, &old, formers(state, &old, until_us, Replacement::Restore));
            let name = backup_name(state, old.tenant, &old.name);
            let backup =
                BranchRecord { name, kind: BranchKind::Backup, expires_at_us: None, formers: Vec::new(), ..(*old).clone() };
            let mut records = vec![Record::Branch(backup.clone()), Record::Branch(new.clone())];
            records.extend(children_of(&new, &old, state, &[]));
            Ok::<_, BranchError>((records, (Rc::new(new), Rc::new(backup))))
        };
        let (new, backup) = match self.shared.journal.change(switch).await {
            Ok((_, output)) => output,
            Err(error) => return Err(self.unmade(&made.record, error).await),
        };
        fault::point("branch-restore-switched");
        self.start_receiver(made.timeline);
        info!("branch '{}' is restored to {}: it is {}, and was '{}'", new.name, new.start_lsn, new.timeline, backup.name);
        self.after_change(&new).await?;
        Ok(Restored { branch: new, backup, point: made.point })
    }
}

fn only_ordinary(branch: &BranchRecord, what: &str) -> Result<(), BranchError> {
    let why = match (branch.state, branch.kind) {
        (BranchState::Active, BranchKind::Branch | BranchKind::Backup) => return Ok(()),
        (BranchState::Active, BranchKind::Snapshot) => "belongs to a read-only endpoint",
        (BranchState::Active, BranchKind::Follow) => "follows a server",
        (BranchState::Active, BranchKind::Archive) => "is an archive",
        _ => return Err(BranchError::not_active(branch)),
    };
    Err(BranchError::Conflict {
        why: format!("branch '{}' {why}: it cannot be {what}. Make a branch from it instead", branch.name),
    })
}

/// Makes the new timeline the parent of all branches that were made from the old one, whichever timeline they read. This excludes
/// the branches that are deleted (`gone`), and snapshots, which belong to the timeline that they read.
pub(super) fn children_of(new: &BranchRecord, old: &BranchRecord, state: &State, gone: &[Rc<BranchRecord>]) -> Vec<Record> {
    let children = state.children(old.tenant, old.timeline).filter(|child| {
        child.parent == Some(old.timeline)
            && child.timeline != new.timeline
            && child.kind != BranchKind::Snapshot
            && child.state != BranchState::Deleting
            && gone.iter().all(|gone| gone.timeline != child.timeline)
    });
    children.map(|child| Record::Branch(BranchRecord { parent: Some(new.timeline), ..(**child).clone() })).collect()
}

/// The record that puts the new timeline in the old one's place. It has no safekeepers yet.
pub(super) fn successor(made: &Made, old: &BranchRecord, formers: Vec<Former>) -> BranchRecord {
    BranchRecord {
        name: old.name.clone(),
        parent: old.parent,
        kind: BranchKind::Branch,
        state: BranchState::Active,
        expires_at_us: old.expires_at_us,
        readable_lsn: made.timeline.record().readable_lsn,
        formers,
        ..made.record.clone()
    }
}

/// The temporary name of the new timeline. If it exists already, which is very unlikely, the request is refused.
pub(super) fn hidden_name(old: &BranchRecord) -> String {
    let id = old.timeline.to_string();
    format!("replacing-{}-{:x}", id.get(..8).unwrap_or_default(), ironpage_io::random())
}

/// The name of a backup: `NAME-before-20261122T110000`. `NAME` is shortened if necessary, and a number is added if the name is
/// taken.
fn backup_name(state: &State, tenant: TenantId, name: &str) -> String {
    let time = utc_compact(ironpage_io::time::wall_clock());
    let numbers = std::iter::once(String::new()).chain((2..).map(|number| format!("-{number}")));
    let mut names = numbers.map(|number| {
        let tail = format!("-before-{time}{number}");
        let kept = NAME_BYTES.end() - tail.len();
        // Names are ASCII, so they can be cut anywhere.
        format!("{}{tail}", name.get(..kept).unwrap_or(name))
    });
    names.find(|name| state.branch_named(tenant, name).is_none()).unwrap_or_default()
}
