//! Attaches and detaches single tenants while the pageserver runs.
//!
//! Both begin with the file `DIR/in-transit/<tenant>`, and end with its removal. A start discards the records and files of each
//! tenant that has this file, so a crash at any point leaves the tenant whole or absent. Neither touches the tenant's objects or WAL.

use super::{BranchError, Branches};
use crate::metadata::{Invalid, MetadataError, Record, State};
use crate::placement::{Placements, secondary};
use crate::planted::planted;
use crate::recovery::{self, Loss, Recovered, unrecovered};
use ironpage_daemon::{info, warn};
use ironpage_io::{IoError, fs};
use ironpage_layout::TenantId;
use std::path::Path;

const DIR_NAME: &str = "in-transit";
/// Has the outdated files of tenants that are to be attached again. They may be needed if the bucket turns out to be damaged.
const ASIDE_DIR_NAME: &str = "set-aside";

/// The tenants whose attach or detach the last process has not finished.
pub(super) async fn unfinished(dir: &Path, has_map: bool) -> Result<Vec<TenantId>, IoError> {
    let dir = dir.join(DIR_NAME);
    if has_map {
        // A full disk has no room for it later, when it has to give tenants away.
        let _ = fs::create_dir_all(&dir).await;
    }
    let names = if fs::exists(&dir).await? { fs::read_dir(&dir).await? } else { Vec::new() };
    Ok(names.iter().filter_map(|name| name.parse().ok()).collect())
}

/// The records that take a tenant out of the journal in one step. No task ever sees it as being deleted.
pub(super) fn departure(state: &State, tenant: TenantId) -> Vec<Record> {
    let branches = state.branches_of(tenant).map(|branch| Record::BranchGone(tenant, branch.timeline));
    branches.chain(state.tenant(tenant).map(|_| Record::TenantGone(tenant))).collect()
}

/// The file is empty, so that a full disk can still give tenants away.
async fn mark(data_dir: &Path, tenant: TenantId) -> Result<(), IoError> {
    let dir = data_dir.join(DIR_NAME);
    fs::create_durable_dir(&dir).await?;
    fs::File::open(dir.join(tenant.to_string()), fs::Options { write: true, create: true, ..fs::Options::default() }).await?;
    fs::sync_dir_anew(&dir).await
}

async fn unmark(data_dir: &Path, tenant: TenantId) -> Result<(), IoError> {
    let dir = data_dir.join(DIR_NAME);
    fs::remove_file(dir.join(tenant.to_string())).await?;
    fs::sync_dir(&dir).await
}

/// Takes a tenant's files out of its directory. If it is to be attached here again, its layers are set aside, unless older ones are.
/// If this pageserver is its secondary now, they stay as that.
pub(super) async fn clear(data_dir: &Path, tenant: TenantId, placements: Option<&Placements>) -> Result<(), IoError> {
    let (files, aside) = (data_dir.join(tenant.to_string()), data_dir.join(ASIDE_DIR_NAME).join(tenant.to_string()));
    let row = placements.filter(|placements| placements.has_map()).map(|placements| (placements.node(), placements.of(tenant)));
    if let Some((own, row)) = row.filter(|(own, row)| row.is_none_or(|row| row.owner != *own)) {
        remove_aside(data_dir, tenant).await?;
        if row.is_some_and(|row| row.secondary == Some(own)) {
            // Without this, the files are removed below and downloaded again.
            let _ = secondary::keep(data_dir, tenant).await;
        }
    } else if fs::exists(&files).await? && !fs::exists(&aside).await? {
        fs::create_dir_all(data_dir.join(ASIDE_DIR_NAME)).await?;
        fs::rename(files, aside).await?;
    }
    recovery::remove_files(data_dir, tenant).await?;
    fs::sync_dir(data_dir).await
}

pub(super) async fn remove_aside(data_dir: &Path, tenant: TenantId) -> Result<(), IoError> {
    let files = data_dir.join(ASIDE_DIR_NAME).join(tenant.to_string());
    if fs::exists(&files).await? { fs::remove_dir_all(files).await } else { Ok(()) }
}

impl Branches {
    /// Claims a tenant, and fills its directory from the bucket. If that would lose anything, the tenant waits for the operator.
    /// After an error it is still in transit, and needs a detach.
    pub(super) async fn attach(&self, tenant: TenantId) -> Result<(), BranchError> {
        let (dir, tenures) = (self.dir(), &self.shared.tenures);
        tenures.begin_transit(tenant);
        tenures.wait_until_unvisited(tenant).await;
        mark(dir, tenant).await.map_err(MetadataError::from)?;
        let (timelines, placement) = (self.timelines(), self.own_placement(tenant)?);
        let outcome =
            recovery::recover_again(timelines.config(), timelines.worker(), self.pool(), (tenant, placement), Loss::Refused);
        let Recovered { records, report } = match outcome.await.map_err(Box::new)? {
            Ok(recovered) => recovered,
            Err(still) => {
                unrecovered::write(dir, &still).await.map_err(MetadataError::from)?;
                unmark(dir, tenant).await.map_err(MetadataError::from)?;
                warn!("{still}");
                self.shared.unrecovered.insert(still);
                tenures.end_transit(tenant);
                return Ok(());
            }
        };
        if let Some(Record::Tenant(record)) = records.first() {
            // A tenant of this name was deleted while this pageserver was away. It is detached as soon as its claim has failed.
            if self.state().tenant_named(&record.name).is_some() {
                return Err(Invalid::TenantExists { name: record.name.clone() }.into());
            }
            if let Err(error) = secondary::adopt(dir, tenant).await {
                warn!("tenant {tenant} reads its layers from the bucket, although this disk has copies: {error}");
            }
            self.take_in(tenant, &records).await?;
        }
        unmark(dir, tenant).await.map_err(MetadataError::from)?;
        tenures.end_transit(tenant);
        info!("tenant {tenant} is attached");
        self.begin_to_serve(tenant).await;
        report.damage.iter().chain(&report.losses).for_each(|text| warn!("{text}"));
        Ok(())
    }

    /// Removes all that this pageserver has of a tenant. It can be repeated after an error.
    pub(super) async fn detach(&self, tenant: TenantId) -> Result<(), BranchError> {
        let (dir, shared) = (self.dir(), &self.shared);
        // This drops the tenant's background tasks, at a moment when none of them writes to the journal.
        shared.journal.wait_for_turn().await;
        shared.tenures.begin_transit(tenant);
        // A mirror would take a tenant without records for a deleted one, and purge its objects.
        if !planted("detach-looks-like-deletion") {
            self.mirrors().give_up(tenant).await;
        }
        shared.tenures.wait_until_unvisited(tenant).await;
        mark(dir, tenant).await.map_err(MetadataError::from)?;
        for branch in self.state().branches_of(tenant) {
            self.meter_end(branch).await;
        }
        self.timelines().close_tenant(tenant).await;
        // The files go first, because the journal may need their space.
        clear(dir, tenant, self.placements()).await.map_err(MetadataError::from)?;
        shared.journal.change(|state| Ok::<_, MetadataError>((departure(state, tenant), ()))).await?;
        shared.journal.settle().await?;
        let remove = async {
            shared.unrecovered.remove(dir, tenant).await?;
            unmark(dir, tenant).await
        };
        remove.await.map_err(MetadataError::from)?;
        if !planted("detach-looks-like-deletion") {
            self.mirrors().forget(tenant);
        }
        shared.tenures.end_transit(tenant);
        Ok(())
    }
}
