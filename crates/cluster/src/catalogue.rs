//! Lists all branches, as the pageservers say, or as their journals say if one does not answer.

use crate::cluster::Cluster;
use crate::daemons::{self, Daemon};
use crate::error::{Error, Result};
use ironpage_endpoint::Error as EndpointError;
use ironpage_endpoint::api::{self, Api, Branch, BranchState, Kind};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::names::MAIN;
use ironpage_layout::metadata::{self, BranchKind, BranchRecord, Catalogue};
use ironpage_layout::{Lsn, TenantId};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

/// How long the pageserver may take to answer. After that, its journal is read instead.
pub(crate) const PATIENCE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Listing {
    pub branches: Vec<Branch>,
    /// Why the branches come from the journals, which have neither positions nor replicas nor slots.
    pub failure: Option<String>,
}

/// All branches of all tenants: first those of tenant main, and each tenant's in the order in which they were made.
pub fn branches(cluster: &Cluster) -> Result<Vec<Branch>> {
    Ok(listing(cluster)?.branches)
}

pub(crate) fn listing(cluster: &Cluster) -> Result<Listing> {
    let (mut branches, failure) = match asked(&Api::with_patience(cluster.pageserver_http(), PATIENCE)) {
        Ok(branches) => (branches, None),
        Err(error) => ([present(&journal(cluster)?), of_other_machines(cluster)].concat(), Some(error.to_string())),
    };
    branches.sort_by(|a, b| order(a).cmp(&order(b)));
    Ok(Listing { branches, failure })
}

/// A note if `known` lacks the branches of tenants whose pageservers do not serve them.
pub(crate) fn gaps(cluster: &Cluster, known: &[Branch]) -> Option<String> {
    let (map, listed) = (cluster.map()?, BTreeSet::from_iter(known.iter().map(|branch| &branch.tenant)));
    let api = Api::with_patience(cluster.pageserver_http(), PATIENCE);
    // A tenant may also have no branch.
    let unlisted =
        map.tenants().map(|tenant| &tenant.name).find(|name| !listed.contains(name) && api.find_tenant(name).is_err())?;
    Some(format!("the branches of tenants that no pageserver serves now are left out, such as those of tenant '{unlisted}'"))
}

fn order(branch: &Branch) -> (bool, &str, i64, &str) {
    (branch.tenant != MAIN, &branch.tenant, branch.created_at_us, &branch.name)
}

fn asked(api: &Api) -> Result<Vec<Branch>> {
    let mut all = Vec::new();
    for tenant in api.tenants()? {
        match api.branches(&tenant.name) {
            Err(EndpointError::Api { code: api::ApiCode::NotFound, .. }) => {}
            branches => all.extend(branches?),
        }
    }
    Ok(all)
}

/// The branches on the pageservers of other machines, as far as these answer.
fn of_other_machines(cluster: &Cluster) -> Vec<Branch> {
    let (map, mut all) = (cluster.map().unwrap_or_default(), Vec::new());
    for daemon in daemons::pageservers(cluster).into_iter().filter(Daemon::is_elsewhere) {
        let Some(api) = daemon.http.map(|http| Api::with_patience(http, PATIENCE)) else { continue };
        let answers = map.tenants().filter(|it| it.placement().owner.0 == daemon.id).map(|tenant| api.branches(&tenant.name));
        all.extend(answers.take_while(|answer| !matches!(answer, Err(EndpointError::ApiUnreachable { .. }))).flatten().flatten());
    }
    all
}

/// The journals of this machine's pageservers, as one. A tenant comes from its owner's, unless that does not have it yet.
pub(crate) fn journal(cluster: &Cluster) -> Result<Catalogue> {
    let (map, local, mut all) = (cluster.map().unwrap_or_default(), daemons::local_pageservers(cluster), Catalogue::default());
    for pageserver in &local {
        let Catalogue { mut tenants, mut branches, .. } = journal_in(&pageserver.dir)?;
        tenants.retain(|id, _| {
            match map.tenant(*id).map(|row| row.placement().owner.0).filter(|owner| *owner != pageserver.id) {
                Some(owner) => local.iter().any(|daemon| daemon.id == owner) && !all.tenants.contains_key(id),
                None => true,
            }
        });
        branches.retain(|(tenant, _), _| tenants.contains_key(tenant));
        all.branches.retain(|(tenant, _), _| !tenants.contains_key(tenant));
        all.tenants.extend(tenants);
        all.branches.extend(branches);
    }
    Ok(all)
}

/// Reads a pageserver's journal, which it may be writing to. A batch that is only partly written does not count yet.
fn journal_in(dir: &Path) -> Result<Catalogue> {
    let path = dir.join(metadata::JOURNAL_FILE);
    let bytes = match fs::read(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Catalogue::default()),
        read => read.at("read", &path)?,
    };
    Ok(metadata::read(&bytes).map_err(|error| Error::Journal { path, why: error.to_string() })?.catalogue)
}

/// When the first timeline with the branch's name was created. `None` if that timeline is deleted.
pub(crate) fn first_created_us(journal: &Catalogue, branch: &Branch) -> Option<i64> {
    let record = journal.branches.values().find(|record| record.timeline == branch.id)?;
    let first = record.formers.first().map_or(branch.id, |former| former.timeline);
    journal.branches.get(&(record.tenant, first)).map(|first| first.created_at_us)
}

/// The branches that were complete when the pageserver ended, without those that it was making or removing.
fn present(catalogue: &Catalogue) -> Vec<Branch> {
    let active = catalogue.branches.values().filter(|branch| branch.state == metadata::BranchState::Active);
    active.map(|branch| from_record(catalogue, branch)).collect()
}

fn from_record(catalogue: &Catalogue, record: &BranchRecord) -> Branch {
    let name = |id| catalogue.branches.get(&(record.tenant, id)).map(|branch| branch.name.clone());
    let membership = record.assignment.as_ref().map(|assignment| assignment.membership).unwrap_or_default();
    Branch {
        id: record.timeline,
        tenant: tenant_name(catalogue, record.tenant),
        name: record.name.clone(),
        kind: match record.kind {
            BranchKind::Branch => Kind::Branch,
            BranchKind::Backup => Kind::Backup,
            BranchKind::Snapshot => Kind::Snapshot,
            BranchKind::Follow => Kind::Follow,
            BranchKind::Archive => Kind::Archive,
        },
        parent: record.parent.and_then(name),
        parent_id: record.parent,
        ancestor: record.ancestor.and_then(name),
        ancestor_id: record.ancestor,
        // Only the manifests know this.
        reads_from: None,
        reads_from_id: None,
        start_lsn: record.start_lsn,
        readable_lsn: record.readable_lsn,
        prev_record_lsn: record.prev_record_lsn,
        state: BranchState::Active,
        system_id: record.system_id,
        postgres_version: record.postgres_version,
        created_at_us: record.created_at_us,
        expires_at_us: record.expires_at_us,
        replaced_at_us: record.formers.last().map(|former| former.until_us),
        safekeepers: record.safekeepers.iter().map(|id| id.0).collect(),
        safekeepers_revision: membership.revision.0,
        next_safekeepers: membership.next.ids().map(|id| id.0).collect(),
        // The journal does not know how far the branch has come.
        last_record_lsn: Lsn::INVALID,
        disk_consistent_lsn: Lsn::INVALID,
        logical_size: 0,
        disk_size: 0,
        stopped: None,
        slots: Vec::new(),
        replicas: Vec::new(),
    }
}

fn tenant_name(catalogue: &Catalogue, id: TenantId) -> String {
    catalogue.tenants.get(&id).map_or_else(|| id.to_string(), |tenant| tenant.name.clone())
}
