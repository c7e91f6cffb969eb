//! Stops endpoints, and removes their files.

use super::endpoint::Endpoint;
use super::pending_restart;
use super::settings::Machine;
use super::signal::signal;
use super::units::{self, Unit};
use ironpage_endpoint::commands::{self, Stop, Stopping};
use ironpage_endpoint::{Error, Result, files, progress};
use std::time::Duration;

/// How long an endpoint may take to end its sessions and bring its WAL to a quorum.
const FAST_STOP: Duration = Duration::from_secs(60);
const IMMEDIATE_STOP: Duration = Duration::from_secs(30);

/// Stops an endpoint, and does not warn of lost data. Succeeds if it is down already.
pub fn stop(machine: &Machine, endpoint: &Endpoint, how: Stop, patience: Duration) -> Result<()> {
    match machine.unit_of(endpoint) {
        Some(_) => stop_unit(machine, endpoint, how, patience),
        None => commands::stop(&machine.specification(endpoint), how, patience),
    }
}

/// Stops an endpoint, so that neither the process monitor nor systemd starts it again.
pub fn stop_for_good(machine: &Machine, endpoint: &Endpoint, how: Stop, patience: Duration) -> Result<()> {
    pending_restart::cancel(machine, endpoint)?;
    disable(machine, endpoint)?;
    warn_if_unclean(machine, endpoint, || match machine.unit_of(endpoint) {
        Some(_) => stop_unit(machine, endpoint, how, patience),
        None => commands::stop_for_good(&machine.specification(endpoint), how, patience),
    })
}

/// Stops an endpoint that the caller will start again. If the caller ends before that, the process monitor starts it.
pub fn stop_for_restart(machine: &Machine, endpoint: &Endpoint) -> Result<()> {
    // A full disk must not prevent the restart.
    if let Err(error) = pending_restart::record(machine, endpoint) {
        progress::line(&format!("warning: endpoint {} stays stopped if this command is killed: {error}", endpoint.name));
    }
    stop_endpoint(machine, endpoint, Stop::Fast)
}

/// Runs `stop`, which must include all attempts: only the first one finds the endpoint running, and only the last one ends it.
pub(super) fn warn_if_unclean(machine: &Machine, endpoint: &Endpoint, stop: impl FnOnce() -> Result<()>) -> Result<()> {
    if let Some(warning) = commands::watch_stop(&machine.specification(endpoint), stop)? {
        progress::line(&format!("warning: endpoint {}: {warning}", endpoint.name));
    }
    Ok(())
}

/// Removes the files of a stopped endpoint, except its log.
pub fn remove_files(machine: &Machine, endpoint: &Endpoint) -> Result<()> {
    let paths = machine.paths(endpoint);
    pending_restart::cancel(machine, endpoint)?;
    disable(machine, endpoint)?;
    [&paths.dir, &paths.state, &machine.access_dir(endpoint)].into_iter().try_for_each(|path| files::remove_untrusted(path))?;
    paths
        .log
        .parent()
        .filter(|_| machine.unit_of(endpoint).is_some())
        .map_or(Ok(()), |logs| units::remove_user(&endpoint.name, logs))
}

/// Like [`stop_in_time`], and warns if a fast stop has not been clean.
pub fn stop_endpoint(machine: &Machine, endpoint: &Endpoint, how: Stop) -> Result<()> {
    let stop = || stop_in_time(machine, endpoint, how);
    if how == Stop::Fast { warn_if_unclean(machine, endpoint, stop) } else { stop() }
}

/// Stops an endpoint. If it does not end in time, stops it at once, which can lose WAL that no quorum has acknowledged.
pub(super) fn stop_in_time(machine: &Machine, endpoint: &Endpoint, how: Stop) -> Result<()> {
    if how == Stop::Fast {
        match stop(machine, endpoint, Stop::Fast, FAST_STOP) {
            Ok(()) => return Ok(()),
            Err(Error::DoesNotEnd { .. }) => progress::line(&format!(
                "endpoint '{}' does not stop, perhaps because no quorum of safekeepers answers: stopping it at once, which loses \
                 asynchronous commits that no quorum has",
                endpoint.name
            )),
            Err(_) => {}
        }
    }
    stop(machine, endpoint, Stop::Immediate, IMMEDIATE_STOP)
}

fn stop_unit(machine: &Machine, endpoint: &Endpoint, how: Stop, patience: Duration) -> Result<()> {
    let (unit, specification) = (Unit::endpoint(&endpoint.name), machine.specification(endpoint));
    let mut stopping = Stopping::new(&specification, how, patience);
    let process = unit.process()?;
    if let Some(process) = process.as_ref().filter(|_| how == Stop::Immediate) {
        // It may have ended meanwhile.
        let _ = signal(machine, endpoint, process, libc::SIGQUIT);
    }
    unit.systemctl(&["stop", "--no-block"])?;
    while !unit.is_down()? {
        stopping.go_on(process.as_ref().map_or(0, |process| process.pid))?;
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Keeps systemd from starting the endpoint at the next boot.
fn disable(machine: &Machine, endpoint: &Endpoint) -> Result<()> {
    machine.unit_of(endpoint).map_or(Ok(()), |unit| unit.disable())
}
