//! `ironpage down`: stops everything. Endpoints come first, so that their WAL still reaches a quorum of safekeepers.

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::follow::follower;
use crate::{daemons, process_monitor};
use ironpage_agent::machine::service::Service;
use ironpage_agent::machine::{hosted, shutdown};
use ironpage_bucket::marker_files::NOT_UPLOADED_FILE;
use ironpage_endpoint::commands::Stop;
use ironpage_endpoint::progress;

/// Stops all processes of the cluster. If one does not stop, stops the others all the same, and returns the first error.
pub fn down(cluster: &Cluster) -> Result<()> {
    stop_all(cluster, Stop::Fast)
}

/// Whether the pageserver has ended before the writers, so that nothing uploads their last commits.
pub(crate) fn lacks_pageserver(cluster: &Cluster) -> bool {
    let (pageserver, machine) = (daemons::pageserver(cluster), cluster.machine());
    // The safekeepers of an installed cluster also run after `down`.
    let others_run = cluster.installed().is_none() && daemons::any_runs(cluster)
        || cluster.all_endpoints().iter().any(|endpoint| machine.runs(endpoint));
    pageserver.has_died() || others_run && matches!(pageserver.process(), Ok(None))
}

pub(crate) fn stop_all(cluster: &Cluster, how: Stop) -> Result<()> {
    let machine = cluster.machine();
    process_monitor::dismiss(cluster)?;
    let (mut failure, mut lacks_uploads) = (None, lacks_pageserver(cluster));
    let mut note = |name: &str, outcome: Result<()>| match outcome {
        Ok(()) => progress::line(&format!("{name} stopped")),
        Err(error) => {
            progress::line(&error.to_string());
            failure.get_or_insert(error);
        }
    };
    // These go first, because they would wake endpoints again.
    for service in Service::all(&machine).into_iter().rev() {
        match service.process(&machine)? {
            Some(_) => note(service.name(), service.stop(&machine).map_err(Error::from)),
            None => service.stop(&machine)?,
        }
    }
    if let Err(error) = hosted::stop_all(&machine, how) {
        note("the endpoints of the control plane", Err(error.into()));
    }
    for endpoint in cluster.settings.endpoints.iter().filter(|endpoint| machine.runs(endpoint)) {
        if how == Stop::Fast {
            progress::line(&format!("endpoint {}: stopping, its WAL goes to a quorum first", endpoint.name));
        }
        let stopped = shutdown::stop_endpoint(&machine, endpoint, how);
        note(&format!("endpoint {}", endpoint.name), stopped.map_err(Error::from));
    }
    for follower in follower::all(cluster) {
        if follower.process()?.is_some() {
            note(&format!("follower of tenant {}", follower.tenant), follower.pause());
        }
    }
    // Stop the pageserver before the safekeepers that it reads from.
    for daemon in daemons::with_retired(cluster).iter().rev() {
        // systemd would restart a daemon that has died.
        if daemon.process()?.is_some() || cluster.has_units() && daemon.has_died() {
            note(daemon.name(), daemon.stop());
            lacks_uploads |= daemon.dir.join(NOT_UPLOADED_FILE).exists();
        }
    }
    if how == Stop::Fast && lacks_uploads {
        progress::line(
            "warning: the last uploads did not finish, so the bucket may lack commits. The next `ironpage up` uploads them from \
             the safekeepers, unless another cluster has taken the bucket over",
        );
    }
    if cluster.installed().is_some() {
        progress::line("the safekeepers keep running: `systemctl stop ironpage-safekeeper` stops one on its machine");
    }
    failure.map_or(Ok(()), Err)
}
