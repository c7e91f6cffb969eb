//! Changes that affect only a branch's record: its name, its expiry, and which safekeepers have its WAL.

use super::{BranchError, Branches, find_branch, now_us, shown};
use crate::metadata::{BranchKind, BranchRecord, BranchState, Record};
use ironpage_consensus::mover;
use ironpage_layout::NodeId;
use ironpage_layout::members::{MEMBERS_MAX, Members};
use std::rc::Rc;

/// Longest time to live: a thousand years, in seconds.
const TTL_SECONDS_MAX: u64 = 1000 * 366 * 86_400;

/// Number of seconds after which a branch is deleted, or `None` if it never expires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Expiry(pub Option<u64>);

impl Expiry {
    /// Checks the value from a request.
    pub fn of(ttl_seconds: Option<u64>) -> Result<Expiry, BranchError> {
        match ttl_seconds {
            None => Ok(Expiry(None)),
            Some(seconds @ 1..=TTL_SECONDS_MAX) => Ok(Expiry(Some(seconds))),
            Some(_) => Err(BranchError::BadRequest {
                why: format!("ttl_seconds is from 1 to {TTL_SECONDS_MAX}, or null for a branch that stays"),
            }),
        }
    }

    /// The value for `expires_at_us`: a date, counted from now. For a snapshot it is counted from the creation instead, as it
    /// stands for the length of the lease. So a renewal does not change the record, and the journal has nothing to write.
    pub(super) fn of_branch(self, branch: &BranchRecord) -> Option<i64> {
        let begin = if branch.kind == BranchKind::Snapshot { branch.created_at_us } else { now_us() };
        self.0.map(|seconds| begin.saturating_add(seconds as i64 * 1_000_000))
    }
}

/// Changes to a branch. Fields that are `None` stay as they are.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Change {
    pub name: Option<String>,
    pub expiry: Option<Expiry>,
}

impl Branches {
    /// Renames a branch, or sets when it expires. Setting that for a snapshot renews its lease.
    pub async fn change(&self, tenant: &str, branch: &str, change: Change) -> Result<Rc<BranchRecord>, BranchError> {
        let (expiry, before) = (change.expiry, self.branch(tenant, branch)?);
        let _visit = self.visit(before.tenant)?;
        self.before_change(before.tenant, before.kind).await?;
        let changed = self.rewrite(tenant, branch, |branch| {
            if let Some(name) = change.name {
                branch.name = name;
            }
            if let Some(expiry) = expiry {
                branch.expires_at_us = expiry.of_branch(branch);
            }
            Ok(())
        });
        let branch = changed.await?;
        if expiry.is_some() {
            self.shared.leases.renew(&branch);
            self.shared.dates.see(&branch);
        }
        self.after_change(&branch).await?;
        Ok(branch)
    }

    /// Records durably that these safekeepers have the branch's WAL, so that the branch is never created on them again. If the
    /// branch is being deleted, this fails with [`BranchError::NoBranch`]: the deletion may have asked these safekeepers before
    /// they had the branch, so the caller has to delete it there.
    ///
    /// With a roster, only the first call counts. It sets the first membership, and the mover makes all later changes.
    pub async fn add_safekeepers(&self, tenant: &str, branch: &str, members: &[NodeId]) -> Result<Rc<BranchRecord>, BranchError> {
        if members.is_empty() || members.contains(&NodeId(0)) {
            let why = "members is a list of safekeepers' numbers, of 1 or more each".to_string();
            return Err(BranchError::BadRequest { why });
        }
        let too_many = || BranchError::BadRequest { why: format!("a branch has at most {MEMBERS_MAX} safekeepers") };
        let first = self.pool().roster().map(|_| Members::try_from_iter(members.iter().copied()).ok_or_else(too_many));
        let first = first.transpose()?.map(mover::first);
        // A launcher does not ask again for members that are registered, so a refusal has to come before that.
        let before = self.branch(tenant, branch)?;
        let _visit = self.visit(before.tenant)?;
        self.secure(&before).await?;
        let uploaded = self.mirrors().wait_for_base(self, &before).await;
        uploaded.map_err(|why| BranchError::NotUploaded { name: before.name.clone(), why })?;
        let changed = self
            .rewrite(tenant, branch, |branch| {
                if branch.kind == BranchKind::Archive {
                    return Err(BranchError::Conflict {
                        why: format!("'{}' is an archive, which is never written again", branch.name),
                    });
                }
                match first {
                    Some(first) if branch.safekeepers.is_empty() => {
                        self.check_first(&branch.name, members)?;
                        *branch = branch.assigned(first);
                    }
                    None if branch.assignment.is_none() => {
                        branch.safekeepers.extend_from_slice(members);
                        branch.safekeepers.sort_unstable();
                        branch.safekeepers.dedup();
                    }
                    _ => {}
                }
                Ok(())
            })
            .await;
        let branch = match changed {
            Err(BranchError::NotActive { name, state: BranchState::Deleting }) => {
                return Err(BranchError::NoBranch { tenant: shown(tenant), name });
            }
            changed => changed?,
        };
        if let Ok(timeline) = self.timeline(&branch) {
            timeline.wake_receiver();
        }
        self.secure(&branch).await?;
        if let Some(assignment) = branch.assignment.as_ref().filter(|assignment| !assignment.untold.is_empty()) {
            self.announce_first(&branch, assignment.membership).await;
        }
        Ok(branch)
    }

    /// The first members must be a majority of the copies, or commits would rest on too few disks. All must stay, because a
    /// safekeeper that leaves may be deleted as soon as no record names it.
    fn check_first(&self, name: &str, members: &[NodeId]) -> Result<(), BranchError> {
        let Some(roster) = self.pool().roster() else { return Ok(()) };
        if let Some(node) = members.iter().find(|node| !roster.staying().has(**node)) {
            return Err(BranchError::NotStaying { name: name.into(), node: *node });
        }
        let needed = roster.copies / 2 + 1;
        if members.iter().copied().collect::<Members>().len() < needed {
            return Err(BranchError::BadRequest { why: format!("a branch begins on at least {needed} safekeepers") });
        }
        Ok(())
    }

    async fn secure(&self, branch: &BranchRecord) -> Result<(), BranchError> {
        self.mirrors().secure(self, branch.tenant).await.map_err(|why| BranchError::NotCopied { name: branch.name.clone(), why })
    }

    /// Replaces the record of an active branch.
    async fn rewrite(
        &self,
        tenant: &str,
        branch: &str,
        edit: impl FnOnce(&mut BranchRecord) -> Result<(), BranchError>,
    ) -> Result<Rc<BranchRecord>, BranchError> {
        let (_, changed) = self
            .shared
            .journal
            .change(|state| {
                let old = find_branch(state, tenant, branch)?;
                if old.state != BranchState::Active {
                    return Err(BranchError::not_active(&old));
                }
                let mut new = (*old).clone();
                edit(&mut new)?;
                let records = if new == *old { Vec::new() } else { vec![Record::Branch(new.clone())] };
                Ok((records, Rc::new(new)))
            })
            .await?;
        Ok(changed)
    }
}
