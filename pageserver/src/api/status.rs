//! `/v1/status`.

use super::Call;
use super::error::ApiError;
use crate::branches::Branches;
use crate::metadata::{BranchRecord, BranchState};
use crate::placement::budget;
use ironpage_daemon::http::Response;
use ironpage_storage_api::storage::DeletedBranch;
use ironpage_storage_api::{Report, Status};
use std::collections::BTreeMap;

impl Call<'_> {
    pub(super) async fn status(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let counters = self.service.status().await.counters.into_iter().collect();
        let (branches, state) = (self.service.branches(), self.service.branches().state());
        let slowdowns = state.branches().filter_map(|branch| slowdown(branches, branch));
        let others = [branches.room().notice(), budget::notice(branches)];
        let status = Status {
            node: self.service.node().0,
            version: env!("CARGO_PKG_VERSION").into(),
            tenants: state.tenants().count(),
            branches: state.branches().filter(|branch| branch.state != BranchState::Deleting).count(),
            metadata_failure: branches.failure().map(|failure| failure.to_string()),
            counters,
            page_port: self.api.page_port,
            safekeepers: branches.pool().addresses().iter().map(|address| address.socket.to_string()).collect(),
            report: Report {
                notices: branches.notices().into_iter().chain(slowdowns).chain(others.into_iter().flatten()).collect(),
                deleted_branches: deleted_branches(branches),
            },
        };
        Ok(Response::json(200, &status))
    }
}

/// A notice if the branch's ingest waits for compaction.
fn slowdown(branches: &Branches, branch: &BranchRecord) -> Option<String> {
    let percent = branches.timeline(branch).ok()?.store().backlog().slowdown_percent;
    let state = branches.state();
    let (name, tenant) = (&branch.name, &state.tenant(branch.tenant)?.name);
    (percent > 0).then(|| {
        format!(
            "writes to branch '{name}' of tenant '{tenant}' are slowed down ({percent}% of the longest pause) until compaction has \
             caught up. `ironpage layers {name} --tenant {tenant}` shows the backlog, and `ironpage doctor` whether background \
             I/O is limited for lack of a model of the disk"
        )
    })
}

/// The deleted branches whose files or WAL stay for the sake of others.
fn deleted_branches(branches: &Branches) -> Vec<DeletedBranch> {
    let state = branches.state();
    let deleted = state.branches().filter(|branch| branch.state == BranchState::Deleting).map(|branch| {
        let timeline = branches.timelines().get(branch.tenant, branch.timeline);
        let shown = DeletedBranch {
            tenant: state.tenant(branch.tenant).map(|tenant| tenant.name.clone()).unwrap_or_default(),
            name: branch.name.clone(),
            id: branch.timeline.to_string(),
            disk_size: timeline.map_or(0, |timeline| timeline.store().disk_bytes()),
            read_by: Vec::new(),
            wal_kept_for: Vec::new(),
        };
        ((branch.tenant, branch.timeline), shown)
    });
    let mut deleted: BTreeMap<_, _> = deleted.collect();
    for branch in state.branches() {
        let Ok(timeline) = branches.timeline(branch) else { continue };
        for base in timeline.bases() {
            deleted.entry((branch.tenant, base.id())).and_modify(|base| base.read_by.push(branch.name.clone()));
        }
        let mut heir = Some(branch);
        while let Some(id) = heir.filter(|heir| heir.safekeepers.is_empty()).and_then(|heir| heir.ancestor)
            && let Some(ancestor) = deleted.get_mut(&(branch.tenant, id))
        {
            ancestor.wal_kept_for.push(branch.name.clone());
            heir = state.branch(branch.tenant, id);
        }
    }
    deleted.into_values().filter(|branch| !branch.read_by.is_empty() || !branch.wal_kept_for.is_empty()).collect()
}
