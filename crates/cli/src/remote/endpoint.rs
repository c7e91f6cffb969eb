//! `ironpage endpoint ...` for projects. The server gives endpoints their ids, so a branch's name stands for its read-write one.

use super::connect::connection;
use super::endpoint_name::{branch_for, find, is_id};
use super::history::PointInTime;
use super::settings;
use super::target::Scope;
use crate::arguments::connect::Account;
use crate::arguments::endpoint::Command;
use crate::error::{Error, Result};
use crate::output::text::{table, word};
use crate::output::{self, Format};
use ironpage_control_api::{Branch, Endpoint, EndpointChanged, EndpointCreated, EndpointKind, NewEndpoint, PoolState};
use ironpage_endpoint::api::At;
use ironpage_endpoint::escape::printable;
use ironpage_endpoint::progress;

pub fn run(scope: &Scope<'_>, subcommand: &Command) -> Result<()> {
    let refuse = |why: &str| Err(Error::Refused(why.into()));
    match subcommand {
        Command::Start { reset_setting, .. } if !reset_setting.is_empty() => refuse(
            "the control plane has no --reset-setting: use `ironpage setting reset`. An endpoint removes by itself a setting that keeps it from starting",
        ),
        Command::Start { name, branch, at, replica, .. } => start(scope, name, branch.as_deref(), *at, *replica),
        Command::Stop { immediate: true, .. } => refuse("the control plane only stops endpoints cleanly: leave out --immediate"),
        Command::Stop { name, .. } => {
            let stopped: EndpointChanged = scope.client().order(&path(scope, &find(scope, name)?, "/stop"))?;
            progress::line(&format!("endpoint {} is suspended; the next connection starts it again", stopped.endpoint.id));
            stopped.endpoint.warnings.iter().for_each(|warning| progress::line(&format!("warning: {}", printable(warning))));
            Ok(())
        }
        Command::Move { .. } => {
            refuse("the endpoints of a project stay on their branches: use the other branch's connection string")
        }
        Command::Set(request) => {
            let Some(change) = request.settings.change().filter(|_| !request.is_for_tenants()) else {
                return refuse(
                    "clients reach a project's endpoints through the SQL proxy, which has the address and the \
                               certificate: use --allow to limit who may connect",
                );
            };
            let changed: EndpointChanged = scope.client().patch(&path(scope, &find(scope, &request.name)?, ""), &change)?;
            let Endpoint { id, branch, settings, .. } = &changed.endpoint;
            output::line(&format!("endpoint {id} of branch '{}':\n{}", printable(branch), settings::in_words(settings)))
        }
        Command::Delete { name } => Ok(scope.client().delete(&path(scope, &find(scope, name)?, "")).map(drop)?),
        Command::List { json } => {
            let endpoints = all(scope)?;
            output::answer(Format::of(*json), &endpoints, || in_table(&endpoints))
        }
        Command::Supervise { .. } => refuse("a supervisor runs only on its own machine"),
    }
}

pub fn all(scope: &Scope<'_>) -> Result<Vec<Endpoint>> {
    Ok(scope.client().list(&scope.path("endpoints"), "endpoints")?)
}

fn start(scope: &Scope<'_>, name: &str, branch: Option<&str>, at: Option<At>, is_replica: bool) -> Result<()> {
    let (branch, id) = if is_id(name) {
        if branch.is_some() || at.is_some() {
            return Err(Error::Refused(format!(
                "endpoint {name} keeps its branch and point in time: leave out --branch and --at"
            )));
        }
        let endpoint = find(scope, name)?;
        if is_replica && endpoint.kind != EndpointKind::Replica {
            return Err(Error::Refused(format!("endpoint {name} is not a replica: name its branch to start one")));
        }
        (scope.branch(&endpoint.branch_id)?, name.to_string())
    } else {
        let found = branch_for(scope, branch.unwrap_or(name))?;
        let id = match (&found.endpoint_id, at) {
            _ if is_replica => replica_of(scope, &found)?,
            (Some(id), None) => id.clone(),
            _ => endpoint_at(scope, &found, at)?,
        };
        if at.is_some() || is_replica || branch.is_some_and(|branch| branch != name) {
            progress::line(&format!("the endpoint is {id}: use this id in other commands"));
        }
        (found, id)
    };
    let started: EndpointChanged = scope.client().order(&scope.path(&format!("endpoints/{id}/start")))?;
    started.endpoint.warnings.iter().for_each(|warning| progress::line(&printable(warning)));
    let connection = connection(scope, &branch, &Account::default(), Some(&id))?;
    connection.warn_without_password();
    output::line(&connection.api.uri)
}

/// Creates an endpoint, unless a read-only one shows that LSN already.
fn endpoint_at(scope: &Scope<'_>, branch: &Branch, at: Option<At>) -> Result<String> {
    let PointInTime { at_lsn, at_time } = PointInTime::of(at);
    let shows_it = |endpoint: &Endpoint| endpoint.branch_id == branch.id && at_lsn.is_some() && endpoint.at_lsn == at_lsn;
    if let Some(endpoint) = all(scope)?.into_iter().find(shows_it) {
        return Ok(endpoint.id);
    }
    let new = NewEndpoint { at_lsn, at_time, ..NewEndpoint::default() };
    Ok(scope.client().post::<EndpointCreated>(&scope.branch_path(branch, "endpoints"), &new)?.endpoint.id)
}

/// Creates a read replica, unless the branch has one.
fn replica_of(scope: &Scope<'_>, branch: &Branch) -> Result<String> {
    if let Some(endpoint) = all(scope)?.into_iter().find(|it| it.branch_id == branch.id && it.kind == EndpointKind::Replica) {
        return Ok(endpoint.id);
    }
    let new = NewEndpoint { kind: Some(EndpointKind::Replica), ..NewEndpoint::default() };
    Ok(scope.client().post::<EndpointCreated>(&scope.branch_path(branch, "endpoints"), &new)?.endpoint.id)
}

pub fn path(scope: &Scope<'_>, endpoint: &Endpoint, below: &str) -> String {
    scope.path(&format!("endpoints/{}{below}", endpoint.id))
}

/// The table, followed by the endpoints' messages, warnings and pinned sessions.
pub fn in_table(endpoints: &[Endpoint]) -> String {
    let row = |endpoint: &Endpoint| {
        let shows = match (&endpoint.at_lsn, &endpoint.lag) {
            (Some(lsn), _) => format!("read-only at {lsn}"),
            (_, Some(lag)) => format!("replica, {} ms behind", lag.milliseconds),
            _ if endpoint.kind == EndpointKind::Replica => "replica".into(),
            _ => "head".into(),
        };
        let now = endpoint.cpu.zip(endpoint.memory_mib).map_or("-".into(), |(cpu, mib)| format!("{cpu} CPU, {mib} MiB"));
        let (size, suspend) = (settings::size(&endpoint.settings), settings::suspend_after(&endpoint.settings));
        [endpoint.id.clone(), endpoint.branch.clone(), shows, word(endpoint.state), size, now, suspend]
    };
    let mut text = table(["NAME", "BRANCH", "SHOWS", "STATE", "SIZE", "SIZE NOW", "SUSPENDS AFTER"], endpoints.iter().map(row));
    for endpoint in endpoints {
        let pins = endpoint.pool.as_ref().filter(|pool| pool.pinned_sessions > 0).map(pins_in_words);
        for note in endpoint.message.iter().chain(&endpoint.warnings).chain(&pins) {
            text += &format!("\n{}: {}", endpoint.id, printable(note));
        }
    }
    text
}

fn pins_in_words(pool: &PoolState) -> String {
    let reasons: Vec<_> = pool.pinned_by_reason.iter().map(|(reason, sessions)| format!("{reason} {sessions}")).collect();
    format!(
        "pinned sessions: {} of {} pooled clients ({}); --json lists them",
        pool.pinned_sessions,
        pool.clients,
        reasons.join(", ")
    )
}
