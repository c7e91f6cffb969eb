//! `ironpage down`: stops everything. Endpoints come first, so that their WAL still reaches a quorum of safekeepers.

use crate::cluster::Cluster;
use crate::control::agent;
use crate::daemon_kind::Kind;
use crate::daemons::{self, Daemon};
use crate::error::{Error, Result};
use crate::follow::follower;
use crate::{installed, managed, process_monitor};
use ironpage_agent::machine::service::Service;
use ironpage_agent::machine::{hosted, pending_restart, scheduler, shutdown};
use ironpage_agent_wire::failover::Absence;
use ironpage_bucket::marker_files::NOT_UPLOADED_FILE;
use ironpage_endpoint::commands::Stop;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::progress;
use std::path::PathBuf;

/// Whether the bucket gets every commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Uploads {
    /// It has them all, or the pageserver runs and uploads them when it stops.
    Complete,
    /// It may lack some.
    Unfinished,
}

impl Uploads {
    /// Looks at a cluster before it is stopped. If the pageserver has ended before the writers, nothing uploads their last commits.
    pub(crate) fn of(cluster: &Cluster) -> Uploads {
        // The safekeepers of an installed cluster also run after `down`.
        let others_run = cluster.installed().is_none() && daemons::any_runs(cluster) || any_endpoint_runs(cluster);
        let has_ended = |pageserver: &Daemon| pageserver.has_died() || others_run && matches!(pageserver.process(), Ok(None));
        let lacks_pageserver = daemons::local_pageservers(cluster).iter().any(has_ended);
        if lacks_pageserver || unfinished_file(cluster).exists() { Uploads::Unfinished } else { Uploads::Complete }
    }
}

/// This empty file exists if the last stop left uploads unfinished. Once everything is down, the processes no longer show that.
fn unfinished_file(cluster: &Cluster) -> PathBuf {
    cluster.run().join("uploads-unfinished")
}

fn any_endpoint_runs(cluster: &Cluster) -> bool {
    cluster.all_endpoints().iter().any(|endpoint| cluster.machine().runs(endpoint))
}

/// Stops all processes of the cluster. If one does not stop, stops the others all the same, and returns the first error.
pub fn down(cluster: &Cluster) -> Result<()> {
    stop_all(cluster, Stop::Fast, Uploads::of(cluster)).map(drop)
}

/// Stops a cluster again after a failed start. Nothing ran before that start, and the uploads were as `before` says.
pub(crate) fn undo_start(cluster: &Cluster, before: Uploads) -> Result<()> {
    let has_followers = follower::all(cluster).iter().any(|follower| matches!(follower.process(), Ok(Some(_))));
    if has_followers || any_endpoint_runs(cluster) {
        return down(cluster);
    }
    // Nothing was committed, so a pageserver that did not start has missed nothing.
    match stop_all(cluster, Stop::Fast, before)? {
        // Remove its pid file, from which later commands would conclude that it died with uploads to do.
        Uploads::Complete => daemons::local_pageservers(cluster).iter().try_for_each(Daemon::kill),
        Uploads::Unfinished => Ok(()),
    }
}

/// Takes the state of the uploads before the stop, and returns that after it.
pub(crate) fn stop_all(cluster: &Cluster, how: Stop, mut uploads: Uploads) -> Result<Uploads> {
    let machine = cluster.machine();
    // The daemons refuse a deposed host, so a clean stop would only run out of time. The other machines' endpoints are not its own any more.
    let is_deposed = installed::is_deposed(cluster);
    let how = if is_deposed { Stop::Immediate } else { how };
    process_monitor::dismiss(cluster)?;
    let mut failure = None;
    let mut note = |name: &str, outcome: Result<()>| match outcome {
        Ok(()) => progress::line(&format!("{name} stopped")),
        Err(error) => {
            progress::line(&error.to_string());
            failure.get_or_insert(error);
        }
    };
    agent::announce(&machine, Absence::UntilBack);
    // These go first, because they would wake endpoints again.
    for service in Service::all(&machine).into_iter().rev() {
        match service.process(&machine)? {
            Some(_) => note(service.name(), service.stop(&machine).map_err(Error::from)),
            None => service.stop(&machine)?,
        }
    }
    if let Err(error) = hosted::stop_all(&machine, how).and(if is_deposed { Ok(()) } else { scheduler::stop_all(&machine) }) {
        note("the endpoints of the control plane", Err(error.into()));
    }
    for endpoint in &cluster.settings.endpoints {
        if let Err(error) = pending_restart::cancel(&machine, endpoint) {
            note(&format!("endpoint {}", endpoint.name), Err(error.into()));
        }
    }
    for endpoint in cluster.settings.endpoints.iter().filter(|endpoint| machine.runs(endpoint)) {
        if how == Stop::Fast {
            let first = if endpoint.at.is_none() { ", its WAL goes to a quorum first" } else { "" };
            progress::line(&format!("endpoint {}: stopping{first}", endpoint.name));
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
            // A pageserver that is ready also uploads what an earlier stop has left, or else keeps `NOT_UPLOADED_FILE`. But it knows
            // nothing of the commits on safekeepers that do not answer.
            let catches_up = uploads == Uploads::Unfinished
                && daemon.kind == Kind::Pageserver
                && daemons::all(cluster).iter().all(Daemon::answers);
            let stopped = daemon.stop();
            if catches_up && stopped.is_ok() {
                uploads = Uploads::Complete;
            }
            note(daemon.name(), stopped);
        }
    }
    let uploads = record_uploads(cluster, uploads);
    if how == Stop::Fast && uploads == Uploads::Unfinished {
        progress::line(
            "warning: the last uploads did not finish, so the bucket may lack commits. The next `ironpage up` uploads them from \
             the safekeepers, unless another cluster has taken the bucket over",
        );
    }
    if machine.manages_storage() {
        let stopped = managed::stop(&machine);
        progress::line(
            "the other machines keep running, and `ironpage down` there stops one. None takes over from a stopped host, unless it has already",
        );
        return failure.map_or(stopped.map(|()| uploads), Err);
    }
    if cluster.installed().is_some() {
        progress::line("the safekeepers keep running: `systemctl stop ironpage-safekeeper` stops one on its machine");
    }
    if daemons::pageservers(cluster).iter().any(Daemon::is_elsewhere) {
        progress::line("so do the other pageservers: `systemctl stop ironpage-pageserver` stops one");
    }
    failure.map_or(Ok(uploads), Err)
}

/// Adds what the stopped pageserver reports, and saves the result for later commands.
fn record_uploads(cluster: &Cluster, uploads: Uploads) -> Uploads {
    let has_left_some = |pageserver: &Daemon| pageserver.dir.join(NOT_UPLOADED_FILE).exists();
    let is_unfinished = uploads == Uploads::Unfinished || daemons::local_pageservers(cluster).iter().any(has_left_some);
    // A cluster takes no commits until its restore has finished.
    let (uploads, saved) = match is_unfinished && cluster.settings.restore.is_none() {
        true => (Uploads::Unfinished, files::replace(&unfinished_file(cluster), &[], 0o644, Lasting::Durable)),
        false => (Uploads::Complete, files::remove_if_there(&unfinished_file(cluster))),
    };
    // A full disk must not make the stop fail.
    if let Err(error) = saved {
        progress::line(&format!("warning: {error}"));
    }
    uploads
}
