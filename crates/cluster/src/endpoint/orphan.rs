//! Endpoints whose branch is gone, because its time to live ended or because it was deleted over HTTP. They cannot start any
//! more; only a name, a port and a cache are left.

use crate::catalogue::PATIENCE;
use crate::cluster::Cluster;
use crate::error::Result;
use ironpage_agent::machine::endpoint::Endpoint;
use ironpage_endpoint::api::{Api, Branch};
use ironpage_endpoint::names::branch_in_words;
use ironpage_endpoint::{progress, state};

/// Whether the endpoint is down and belongs to none of `branches`, which are all that exist. `None` means that the branches are
/// not known; then no endpoint counts as orphaned.
pub fn is_left(cluster: &Cluster, endpoint: &Endpoint, branches: Option<&[Branch]>) -> bool {
    let Some(branches) = branches else { return false };
    let is_certain = || {
        let api = Api::with_patience(cluster.pageserver_http(), PATIENCE);
        // The list also lacks a tenant that waits for its recovery. A question about such a tenant fails.
        let is_served =
            branches.iter().any(|branch| branch.tenant == endpoint.tenant) || api.find_tenant(&endpoint.tenant).is_ok();
        // An outdated directory lacks the newest branches.
        is_served && !api.bucket().ok().flatten().is_some_and(|bucket| bucket.is_replaced)
    };
    !branches.iter().any(|branch| endpoint.is_on(branch)) && !cluster.machine().runs(endpoint) && is_certain()
}

pub fn in_words(endpoint: &Endpoint) -> String {
    format!(
        "endpoint '{}' is orphaned: {} is gone. `ironpage endpoint delete {}` removes what is left of it; its name can be used again",
        endpoint.name,
        branch_in_words(&endpoint.tenant, &endpoint.branch),
        endpoint.name
    )
}

/// Removes an orphaned endpoint whose name the user wants for another branch. Does nothing if it is not orphaned.
pub(crate) fn free_name(cluster: &mut Cluster, endpoint: &Endpoint) -> Result<()> {
    let api = cluster.api();
    let there = match endpoint.point() {
        Some(point) => api.find_branch(&endpoint.tenant, &point.timeline.to_string())?,
        None => api.find_branch(&endpoint.tenant, &endpoint.branch)?,
    };
    if there.is_some() || cluster.machine().runs(endpoint) {
        return Ok(());
    }
    // No supervisor can begin while this is held.
    let Some(_held) = state::hold(&cluster.machine().paths(endpoint))? else { return Ok(()) };
    progress::line(&format!(
        "endpoint {}: {} is gone, so the name is free again",
        endpoint.name,
        branch_in_words(&endpoint.tenant, &endpoint.branch)
    ));
    cluster.forget_endpoints(|known| known.name == endpoint.name)
}
