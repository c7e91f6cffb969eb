//! Creates root branches from imports.

use super::{BranchError, Branches, now_us};
use crate::fault;
use crate::metadata::{BranchKind, BranchRecord, BranchState, Record, State};
use crate::timeline::Timeline;
use ironpage_layout::wire::admin::{KIND_BRANCH, KIND_FOLLOW, TimelineCreate};
use ironpage_layout::{Lsn, TenantId, TimelineId};
use std::rc::Rc;

/// The description of the branch that an import creates.
pub type ImportRequest = TimelineCreate;

/// Whether an import may begin.
#[derive(Debug)]
pub enum Admission {
    /// The import may begin. Afterwards, pass the record to [`Branches::finish_import`] or [`Branches::abandon_import`].
    Begin(Box<BranchRecord>),
    /// The branch exists already.
    There,
}

/// An import that is being made durable. Until this is dropped, a repeated import of the same timeline waits for the result.
pub struct Ending {
    branches: Branches,
    id: (TenantId, TimelineId),
}

impl Drop for Ending {
    fn drop(&mut self) {
        self.branches.shared.ending.borrow_mut().remove(&self.id);
        self.branches.shared.ended.notify_all();
    }
}

impl Branches {
    /// Called once all items of an import have arrived.
    pub fn ending(&self, branch: &BranchRecord) -> Ending {
        let id = (branch.tenant, branch.timeline);
        self.shared.ending.borrow_mut().insert(id);
        Ending { branches: self.clone(), id }
    }

    /// Like [`Branches::admit_import_now`]. If an import of the same timeline is being made durable, this waits for its result
    /// first, because the connection of that import may have broken before its client heard the result.
    pub async fn admit_import(&self, request: &ImportRequest) -> Result<Admission, BranchError> {
        let id = (request.tenant, request.timeline);
        self.confirm_owner(request.tenant).await?;
        loop {
            let ended = self.shared.ended.notified();
            if !self.shared.ending.borrow().contains(&id) {
                return self.admit_import_now(request).await;
            }
            ended.await;
        }
    }

    /// Journals the branch as being created, so that the next start removes it if the process ends before the import is complete.
    async fn admit_import_now(&self, request: &ImportRequest) -> Result<Admission, BranchError> {
        let kind = match request.kind {
            KIND_BRANCH => BranchKind::Branch,
            KIND_FOLLOW => BranchKind::Follow,
            other => return Err(BranchError::BadRequest { why: format!("{other} is no kind of branch that can be imported") }),
        };
        let branch = BranchRecord {
            tenant: request.tenant,
            timeline: request.timeline,
            name: request.name.clone(),
            kind,
            state: BranchState::Creating,
            parent: None,
            ancestor: None,
            mark: None,
            start_lsn: request.start_lsn,
            readable_lsn: request.readable_lsn.max(request.start_lsn),
            prev_record_lsn: request.prev_record_lsn,
            system_id: request.system_id,
            postgres_version: request.postgres_version,
            created_at_us: now_us(),
            expires_at_us: None,
            safekeepers: Vec::new(),
            assignment: None,
            formers: Vec::new(),
        };
        let make = |state: &State| {
            if self.is_leaving(branch.tenant) {
                let why = "it is moving to another pageserver, which would miss the import".into();
                return Err(BranchError::NotHere { name: branch.tenant.to_string(), why });
            }
            if let Some(there) = state.branch(branch.tenant, branch.timeline) {
                return match there.state {
                    BranchState::Active => Ok((Vec::new(), Admission::There)),
                    _ => Err(BranchError::not_active(there)),
                };
            }
            let records = vec![Record::Branch(branch.clone())];
            Ok((records, Admission::Begin(Box::new(branch))))
        };
        let (_, admission) = self.shared.journal.change(make).await?;
        fault::point("import-journalled");
        Ok(admission)
    }

    /// Makes the branch active. All of its timeline must be on disk. `readable_lsn` comes from the message that ended the import.
    pub async fn finish_import(
        &self,
        branch: BranchRecord,
        timeline: Rc<Timeline>,
        readable_lsn: Lsn,
    ) -> Result<(), BranchError> {
        fault::point("import-made");
        let readable_lsn = branch.readable_lsn.max(readable_lsn).max(timeline.record().readable_lsn);
        let active = BranchRecord { state: BranchState::Active, readable_lsn, ..branch.clone() };
        if let Err(error) = self.shared.journal.commit(&[Record::Branch(active)]).await {
            return Err(self.unmade(&branch, error.into()).await);
        }
        fault::point("import-active");
        self.start_receiver(timeline);
        Ok(())
    }

    /// Removes the branch of an import that failed.
    pub async fn abandon_import(&self, branch: &BranchRecord) {
        self.unmake(branch).await;
    }
}
