//! `endpoint start`: finds or makes an endpoint under the cluster's lock, and then starts it.

use super::claim::{self, Claimed, Wanted};
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::{connstr, daemons, endpoint};
use ironpage_endpoint::names::{MAIN, branch_in_words};
use ironpage_endpoint::{interrupts, programs, progress};
use std::path::Path;

/// Returns the endpoint's connection string.
pub fn claim_and_start(dir: &Path, wanted: &Wanted<'_>, reset_setting: &[String]) -> Result<String> {
    let (name, branch) = (wanted.name, wanted.branch);
    let programs = programs::Programs::find()?;
    let (cluster, Claimed { endpoint, displaced }, signals) = {
        let (mut cluster, _lock) = Cluster::locked(dir)?;
        let signals = interrupts::catch()?;
        if let Some(plan) = &cluster.settings.restore {
            return Err(plan.refusal());
        }
        if daemons::are_stopped(&cluster) {
            return Err(Error::Refused("the cluster is stopped: run `ironpage up` first".into()));
        }

        let claimed = claim::claim(&mut cluster, wanted)?;
        (cluster, claimed, signals)
    };
    endpoint::start_without(&cluster, &endpoint, &programs, reset_setting, &signals)?;
    for other in displaced {
        let on = branch_in_words(&endpoint.tenant, &endpoint.branch);
        progress::line(&format!("endpoint {name} took over {on} from endpoint {other}, which is fenced and ends"));
    }
    let is_other_branch = branch.is_none() && endpoint.branch != name && endpoint.branch != MAIN;
    if endpoint.is_replica() {
        progress::line(&format!("endpoint {name} is a read replica of {}", branch_in_words(&endpoint.tenant, &endpoint.branch)));
    } else if let Some(point) = endpoint.point().filter(|_| wanted.at.is_none()) {
        let on = branch_in_words(&endpoint.tenant, &endpoint.branch);
        progress::line(&format!("endpoint {name} is read-only, and shows {on} at {}", point.lsn));
    } else if is_other_branch || endpoint.tenant != wanted.tenant.unwrap_or(MAIN) {
        progress::line(&format!("endpoint {name} serves {}", branch_in_words(&endpoint.tenant, &endpoint.branch)));
    }
    Ok(connstr::of(&cluster, &endpoint))
}
