//! Runs this pageserver's coordinator: makes the changes of the map that `ironpage_map::coordinator` finds due.

use super::{Placements, reach, rebuild};
use crate::branches::{BranchError, Branches, Children};
use crate::metadata::TenantState;
use crate::mirror::MirrorError;
use crate::mirror::registers::Registers;
use crate::pool::Pool;
use ironpage_daemon::warn;
use ironpage_io::time::{sleep, timeout};
use ironpage_map::coordinator::{self, Local};
use ironpage_map::{EDITS_MAX, Edit, Holding, Map, Pageserver};
use std::time::Duration;

/// Time between two looks, unless the map changes or a move is under way.
const LOOK_PERIOD: Duration = Duration::from_millis(500);
/// During a move, the looks follow each other after this time, and some more for each row that a look goes through.
const MOVING_PERIOD: Duration = Duration::from_millis(10);
const PAUSE_PER_TENANT: Duration = Duration::from_micros(100);

pub async fn run(branches: Branches, placements: Placements) {
    loop {
        let (changed, map) = (placements.changed(), placements.map());
        placements.shared.was_removed.set(placements.is_removed_from(&map));
        let result = match placements.has_map() {
            false => rebuild::found(&branches, &placements).await,
            true if placements.has_registered_in(&map) && edits(&branches, &placements, &map).is_empty() => Ok(()),
            true => change(&branches, &placements, Extent::OneLook).await,
        };
        remove_namesakes(&branches, &placements).await;
        let obstacle = result.as_ref().err().map(BranchError::to_string);
        // The replica logs the store's own failures.
        if placements.shared.obstacle.replace(obstacle.clone()) != obstacle
            && let Some(why) = obstacle.filter(|_| !matches!(result, Err(BranchError::Map(_))))
        {
            warn!("{why}");
        }
        let mut rows = map.tenants().map(|tenant| tenant.placement());
        let is_moving = rows.any(|row| !row.is_settled() && [row.owner, row.destination()].contains(&placements.node()));
        let _ = timeout(if is_moving && result.is_ok() { MOVING_PERIOD } else { LOOK_PERIOD }, changed).await;
        sleep(PAUSE_PER_TENANT * map.tenants().count() as u32).await;
    }
}

/// Makes all changes that are due. This pageserver's map is up to date afterwards.
pub async fn catch_up(branches: &Branches, placements: &Placements) -> Result<(), BranchError> {
    change(branches, placements, Extent::UntilDone).await
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    UntilDone,
    /// Edits that become due meanwhile wait for the next look, unless they fill a change. Each change costs every pageserver time for
    /// each row, so many small ones would make a drain quadratic.
    OneLook,
}

async fn change(branches: &Branches, placements: &Placements, extent: Extent) -> Result<(), BranchError> {
    let known = placements.map();
    if known.pageserver(placements.node()).is_none() && known.tenants().next().is_some() && !placements.has_registered_in(&known)
    {
        check_bucket(branches).await?;
        if known.safekeepers().is_none() && placements.shared.own_roster.get().is_some() {
            return Err(not_joining(
                "the cluster map has no safekeeper list yet",
                "Upgrade the pageserver host, and run `ironpage restart` there",
            ));
        }
        check_safekeepers(branches.pool()).await?;
    }
    let mut tried = None::<Vec<Edit>>;
    let decide = |map: &Map| {
        let mut due = edits(branches, placements, map);
        if let Some(tried) = tried.as_ref().filter(|_| extent == Extent::OneLook && due.len() < EDITS_MAX) {
            due.retain(|edit| matches!(edit, Edit::Pageserver(_)) || tried.contains(edit));
        }
        tried = Some(due.clone());
        Ok::<_, BranchError>(due)
    };
    let map = placements.replica().change(decide).await?;
    placements.shared.registered_in.set(Some(map.version.epoch));
    Ok(())
}

/// A pageserver with another bucket, or with wrong keys, would get tenants that no other one can take over.
async fn check_bucket(branches: &Branches) -> Result<(), BranchError> {
    let Some(why) = reach::bucket_failure(branches).await else { return Ok(()) };
    Err(not_joining(&why, "Give it the bucket and the keys of the other pageservers"))
}

/// A pageserver without a majority of the safekeepers would get tenants that it cannot serve.
async fn check_safekeepers(pool: &Pool) -> Result<(), BranchError> {
    let why = match Registers::tenants(pool).await {
        Ok(_) => return Ok(()),
        Err(MirrorError::Unlisted { why }) => format!("no majority of the safekeepers answers ({why})"),
        Err(error) => error.to_string(),
    };
    Err(not_joining(&why, "Start the safekeepers, and check that this machine reaches them"))
}

fn not_joining(why: &str, way_out: &str) -> BranchError {
    BranchError::Conflict { why: format!("this pageserver does not join the cluster: {why}. {way_out}") }
}

fn edits(branches: &Branches, placements: &Placements, map: &Map) -> Vec<Edit> {
    let own = placements.replica().own();
    let known = map.pageserver(own.id).copied();
    let own = known.map_or(own, |Pageserver { is_draining, has_failed, .. }| Pageserver { is_draining, has_failed, ..own });
    if known != Some(own) && !placements.has_registered_in(map) {
        return vec![Edit::Pageserver(own)];
    }
    if let Some(list) = placements.publication(map) {
        return vec![list];
    }
    let state = branches.state();
    let active = state.tenants().filter(|tenant| tenant.state == TenantState::Active);
    let journal: Vec<_> = active.map(|tenant| Local { id: tenant.id, name: &tenant.name }).collect();
    coordinator::decide(map, own.id, &journal, |tenant| match branches.holding(tenant) {
        Holding::Warm if !placements.reach().is_confirmed() => Holding::Nothing,
        holding => holding,
    })
}

/// Two pageservers may create tenants of one name at the same time. Only one gets the row, and no client has heard of the other.
pub async fn remove_namesakes(branches: &Branches, placements: &Placements) {
    let (state, map) = (branches.state(), placements.map());
    let without_row = state.tenants().filter(|it| it.state == TenantState::Active && map.tenant(it.id).is_none());
    for tenant in without_row.filter(|it| map.tenant_named(&it.name).is_some() && state.branches_of(it.id).next().is_none()) {
        // The next look tries again.
        let _ = Box::pin(branches.delete_tenant(&tenant.id.to_string(), Children::of(false))).await;
    }
}
