//! Finds the replicas that show an old state, and those whose lag nobody knows.

use super::problems::Problem;
use crate::catalogue::{self, Listing};
use crate::cluster::Cluster;
use crate::error::Result;
use ironpage_agent::machine::endpoint::Endpoint;
use ironpage_endpoint::api::Branch;
use ironpage_endpoint::names::branch_in_words;
use ironpage_endpoint::state::State;
use ironpage_endpoint::{commands, progress};
use std::time::Duration;

/// Twice the default of max_standby_streaming_delay, for which replay may wait for a query.
pub const LAG_MAX: Duration = Duration::from_secs(60);
/// Replicas report every second, so a pageserver that has just started knows all of them after this time.
pub const REPORT_TIME: Duration = Duration::from_secs(2);

/// Lists the branches, and does so again if a report is missing. Also returns the replicas of this machine that lacked one both times.
pub(super) fn list_branches<'a>(cluster: &Cluster, endpoints: &'a [Endpoint]) -> Result<(Listing, Vec<&'a Endpoint>)> {
    let is_unreported = |endpoint: &Endpoint, listing: &Listing| {
        let state = || State::read(&cluster.machine().paths(endpoint)).ok().flatten();
        let mut reports = listing.branches.iter().flat_map(|branch| &branch.replicas);
        endpoint.is_replica()
            && listing.failure.is_none()
            && reports.all(|report| report.name != endpoint.name)
            && commands::phase_in_words(state().as_ref()) == "running"
    };
    let first = catalogue::listing(cluster)?;
    let mut unreported = Vec::from_iter(endpoints.iter().filter(|endpoint| is_unreported(endpoint, &first)));
    if unreported.is_empty() {
        return Ok((first, unreported));
    }
    std::thread::sleep(REPORT_TIME);
    let second = catalogue::listing(cluster)?;
    unreported.retain(|endpoint| is_unreported(endpoint, &second));
    Ok((second, unreported))
}

pub(super) fn problems(known: &[Branch], unreported: &[&Endpoint]) -> Vec<Problem> {
    let silent = unreported.iter().map(|endpoint| {
        let what = "runs, but does not report to the pageserver, so it may show an old state";
        Problem::new(
            format!("replica {}", endpoint.name),
            what,
            "Its log says whether it reaches the pageserver. If its supervisor hangs, stop and start the replica",
        )
    });
    known.iter().flat_map(lagging).chain(silent).collect()
}

fn lagging(branch: &Branch) -> impl Iterator<Item = Problem> {
    branch.replicas.iter().filter(|replica| Duration::from_millis(replica.lag_ms) > LAG_MAX).map(|replica| {
        let (of, seconds) = (branch_in_words(&branch.tenant, &branch.name), replica.lag_ms / 1000);
        let (what, way_out) = match replica.lag_bytes {
            0 => (
                format!("has not heard from a majority of the safekeepers of {of} for {seconds} s, so it may show an old state"),
                "Check that they run, and that its machine reaches them",
            ),
            bytes => (
                format!("is {seconds} s and {} of WAL behind {of}", progress::bytes(bytes)),
                "Its log says whether it gets WAL. Replay may also be paused, wait for a query, or lack CPU. A restart of the \
                 replica begins at the newest state",
            ),
        };
        Problem::new(format!("replica {}", replica.name), what, way_out)
    })
}
