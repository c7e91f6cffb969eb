//! Makes a whole map: the first one of a cluster, or a new one after the store has lost it.

use super::Placements;
use crate::branches::{BranchError, Branches, now_us};
use crate::metadata::{MetadataError, Record};
use crate::mirror::registers::Registers;
use crate::mirror::{attachment, in_parallel};
use crate::recovery::RecoveryError;
use ironpage_bucket::owner::FIRST_PAGESERVER;
use ironpage_daemon::info;
use ironpage_layout::bucket::Name;
use ironpage_map::{Edit, Map, Placement, PlacementNumber, Tenant};
use ironpage_map_store::ReplicaError;
use std::cell::RefCell;

const QUESTIONS_MAX: usize = 16;
/// The epoch of a rebuilt map counts the seconds since 2026 began.
const EPOCHS_BEGIN: i64 = 1_767_225_600;

/// Makes the first map if the store has none, and this pageserver has all tenants. So an empty one never takes those of another.
pub async fn found(branches: &Branches, placements: &Placements) -> Result<(), BranchError> {
    match placements.replica().refresh().await {
        Err(ReplicaError::Lost { .. }) => {}
        other => return Ok(other.map(drop)?),
    }
    let wait = || Err(BranchError::Conflict { why: placements.no_map_in_words() });
    if branches.state().tenants().next().is_none() && branches.unrecovered().is_empty() {
        let bucket = &branches.timelines().store_config().bucket.as_ref().ok_or(BranchError::NoBucket)?.bucket;
        if placements.node() != FIRST_PAGESERVER || !bucket.list(Name::PREFIX).await.map_err(failed)?.is_empty() {
            return wait();
        }
    }
    let mut map = with_own_tenants(branches, placements, Map::default()).await?;
    for tenant in unplaced(branches, placements, &map).await? {
        if !branches.is_unrecovered(tenant.id) {
            return wait();
        }
        add(&mut map, tenant);
    }
    if placements.replica().replace(map).await? {
        info!("this pageserver has made the cluster map in {}", placements.replica().store_name());
    }
    Ok(())
}

/// Makes a new map from the newest of the `copies` that the pageservers keep, unless the store is as new. This pageserver gets the
/// tenants that only the safekeepers know. Returns whether the map was lost.
///
/// The coordinators correct what the copy lacks, from their disks and from the safekeepers' answers to their claims.
pub async fn rebuild(branches: &Branches, placements: &Placements, copies: Vec<Map>) -> Result<bool, BranchError> {
    let stored = match placements.replica().refresh().await {
        Err(ReplicaError::Lost { .. }) => None,
        stored => Some(stored?),
    };
    let newest = copies.into_iter().chain([Map::clone(&placements.map())]).max_by_key(|map| map.version).unwrap_or_default();
    if stored.is_some_and(|stored| !stored.version.is_behind(newest.version)) {
        return Ok(false);
    }
    let mut map = with_own_tenants(branches, placements, newest).await?;
    unplaced(branches, placements, &map).await?.into_iter().for_each(|tenant| add(&mut map, tenant));
    // A pageserver that could not be asked may know a later epoch. The time of day is later than that too.
    map.version.epoch = map.version.epoch.max(u32::try_from(now_us() / 1_000_000 - EPOCHS_BEGIN).unwrap_or(0));
    placements.replica().replace(map).await?;
    info!("this pageserver has rebuilt the cluster map in {}", placements.replica().store_name());
    Ok(true)
}

async fn with_own_tenants(branches: &Branches, placements: &Placements, mut map: Map) -> Result<Map, BranchError> {
    let own = placements.replica().own();
    if map.pageserver(own.id).is_none() {
        map.edit(&Edit::Pageserver(own)).expect("a pageserver contradicts no row");
    }
    if let Some(list) = placements.publication(&map) {
        map.edit(&list).expect("a safekeeper list contradicts no row");
    }
    for tenant in branches.state().tenants() {
        if map.tenant(tenant.id).is_none() {
            let attachment = attachment::read(branches.dir(), tenant.id).await.map_err(MetadataError::from)?.unwrap_or_default();
            let placement = Placement::new(own.id, PlacementNumber::of(attachment.copied.generation));
            add(&mut map, Tenant::new(tenant.id, &tenant.name, placement));
        }
    }
    Ok(map)
}

/// Rows for the tenants that the safekeepers know and the map lacks.
async fn unplaced(branches: &Branches, placements: &Placements, map: &Map) -> Result<Vec<Tenant>, BranchError> {
    let (registered, rows) = (Registers::tenants(branches.pool()).await.map_err(failed)?, RefCell::new(Vec::new()));
    let ask = async |id| {
        let (generation, copy) = Registers::new(branches.pool(), id).peek().await?;
        if let Some(Record::Tenant(tenant)) = copy.as_ref().and_then(|copy| copy.records.first()) {
            let number = PlacementNumber(PlacementNumber::of(generation).0.saturating_add(1));
            rows.borrow_mut().push(Tenant::new(id, &tenant.name, Placement::new(placements.node(), number)));
        }
        Ok::<_, RecoveryError>(())
    };
    in_parallel(registered.into_iter().filter(|id| map.tenant(*id).is_none()), QUESTIONS_MAX, ask).await.map_err(failed)?;
    Ok(rows.into_inner())
}

/// If the name is taken, one of the two tenants was deleted or never acknowledged. Its coordinator sorts that out.
fn add(map: &mut Map, tenant: Tenant) {
    let _ = map.edit(&Edit::Tenant(tenant));
}

fn failed(error: impl Into<RecoveryError>) -> BranchError {
    BranchError::Unplaced { why: error.into().to_string() }
}
