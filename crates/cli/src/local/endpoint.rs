//! `ironpage endpoint ...`.

use crate::arguments::endpoint::Command;
use crate::error::{Result, needs_project};
use crate::output;
use ironpage_agent::machine::shutdown;
use ironpage_cluster::catalogue;
use ironpage_cluster::cluster::Cluster;
use ironpage_cluster::endpoint::claim::{Takeover, Wanted};
use ironpage_cluster::endpoint::{self, orphan, remote, start};
use ironpage_endpoint::commands::{Stop, phase_in_words};
use ironpage_endpoint::lease;
use ironpage_endpoint::names::{branch_in_words, branch_label};
use ironpage_endpoint::state::State;
use ironpage_endpoint::supervisor::Begin;
use std::path::Path;
use std::time::Duration;

/// Prints a line for each endpoint.
fn list(cluster: &Cluster) -> Result<()> {
    // If the branches are not known, list the endpoints all the same.
    let branches = catalogue::branches(cluster).ok();
    let mut lines = vec![format!(
        "{:<16} {:<16} {:<24} {:<10} {:<8} {:<22} DATA DIRECTORY",
        "NAME", "BRANCH", "SHOWS", "STATE", "PID", "LISTENS ON"
    )];
    for endpoint in &cluster.settings.endpoints {
        let state = State::read(&cluster.machine().paths(endpoint))?;
        let pid =
            state.as_ref().filter(|state| state.is_up()).and_then(|state| state.postmaster.as_ref()).map(|it| it.pid.to_string());
        let data_dir = state.as_ref().and_then(|state| state.data_dir.as_ref()).map(|dir| dir.display().to_string());
        lines.push(format!(
            "{:<16} {:<16} {:<24} {:<10} {:<8} {:<22} {}",
            endpoint.name,
            branch_label(&endpoint.tenant, &endpoint.branch),
            endpoint::shows(endpoint),
            if orphan::is_left(cluster, endpoint, branches.as_deref()) { "orphaned" } else { phase_in_words(state.as_ref()) },
            pid.unwrap_or_else(|| "-".into()),
            cluster.machine().endpoint_addresses(endpoint).join(","),
            data_dir.unwrap_or_else(|| "-".into())
        ));
    }
    for endpoint in cluster.settings.endpoints.iter().filter(|endpoint| orphan::is_left(cluster, endpoint, branches.as_deref())) {
        lines.push(orphan::in_words(endpoint));
    }
    output::line(&lines.join("\n"))
}

/// How long `endpoint stop` waits.
const STOP_PATIENCE: Duration = Duration::from_secs(300);

/// The endpoint that a command finds by its name alone.
fn existing_target(subcommand: &Command) -> Option<&str> {
    match subcommand {
        Command::Set(request) => Some(&request.name),
        Command::Start { name, branch: None, .. }
        | Command::Stop { name, .. }
        | Command::Move { name, .. }
        | Command::Delete { name } => Some(name),
        Command::Start { .. } | Command::List { .. } | Command::Supervise { .. } => None,
    }
}

/// `tenant` is `None` without `--tenant`.
pub fn run(dir: &Path, tenant: Option<&str>, subcommand: &Command) -> Result<()> {
    if let Some((name, tenant)) = existing_target(subcommand).zip(tenant) {
        endpoint::check_tenant(&Cluster::open(dir)?, name, tenant)?;
    }
    match subcommand {
        Command::Set(request) if request.settings.change().is_some() => Err(needs_project("sizes and limits")),
        Command::Set(request) => output::line(&remote::set(dir, &request.into())?),
        Command::Start { name, branch, take_over, at, replica, reset_setting } => {
            let takeover = if *take_over { Takeover::Allowed } else { Takeover::IfMeant };
            let wanted = Wanted { name, tenant, branch: branch.as_deref(), at: *at, is_replica: *replica, takeover };
            output::line(&start::claim_and_start(dir, &wanted, reset_setting)?)
        }
        Command::Stop { name, immediate } => {
            let cluster = Cluster::open(dir)?;
            let how = if *immediate { Stop::Immediate } else { Stop::Fast };
            let endpoint = cluster.endpoint(name)?;
            shutdown::stop_for_good(&cluster.machine(), endpoint, how, STOP_PATIENCE)?;
            lease::release_of_stopped(&cluster.machine().specification(endpoint));
            Ok(())
        }
        Command::Move { name, branch } => {
            let (mut cluster, _lock) = Cluster::locked(dir)?;
            let moved = endpoint::move_to(&mut cluster, name, branch)?;
            let on = branch_in_words(&moved.tenant, &moved.branch);
            output::line(&format!("endpoint {name} is on {on} now; `ironpage endpoint start {name}` starts it"))
        }
        Command::Delete { name } => {
            let (mut cluster, _lock) = Cluster::locked(dir)?;
            Ok(endpoint::delete(&mut cluster, name)?)
        }
        Command::List { json: true } => Err(needs_project("`endpoint list --json`")),
        Command::List { .. } => list(&Cluster::open(dir)?),
        Command::Supervise { name, postgres_bindir, unit: true, .. } => {
            Ok(endpoint::supervise_in_unit(dir, name, postgres_bindir.as_deref())?)
        }
        Command::Supervise { name, postgres_bindir, resume, reset_setting, .. } => {
            let start = || Begin::Start { reset: reset_setting.clone() };
            Ok(endpoint::supervise(dir, name, postgres_bindir.as_deref(), if *resume { Begin::Resume } else { start() })?)
        }
    }
}
