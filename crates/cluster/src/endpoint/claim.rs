//! Finds or makes the endpoint for a start: one that writes to its branch, a replica, or a read-only one that shows a moment.

use super::orphan;
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::place::{self, branch_name};
use crate::{endpoint, follow};
use ironpage_agent::machine::endpoint::Endpoint;
use ironpage_endpoint::api::{At, Branch, Kind};
use ironpage_endpoint::names::{MAIN, branch_in_words};
use ironpage_endpoint::place::Place;
use ironpage_endpoint::{View, lease, progress, state};

/// What a user asks for.
pub struct Wanted<'a> {
    pub name: &'a str,
    /// If `None`, a known endpoint stays with its tenant, and a new one gets main.
    pub tenant: Option<&'a str>,
    /// If `None`, a known endpoint stays on its branch, and a new one gets the branch of its own name, or else main.
    pub branch: Option<&'a str>,
    /// The moment that a read-only endpoint is to show.
    pub at: Option<At>,
    /// Whether a new endpoint is to be a read replica.
    pub is_replica: bool,
    pub takeover: Takeover,
}

/// Whether a start that names no branch may fence an endpoint that runs there.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Takeover {
    Allowed,
    /// Only if the user clearly means it: the user named the branch, or the endpoint was on this branch before.
    IfMeant,
}

/// The endpoint to start, and those that it displaces.
pub(crate) struct Claimed {
    pub endpoint: Endpoint,
    /// The endpoints that write to the branch now. This start fences them.
    pub displaced: Vec<String>,
}

/// Finds the endpoint of this name, or makes one, but only on a branch that exists. It has a port and, if it is to be read-only,
/// a snapshot. Saves the cluster.
pub(crate) fn claim(cluster: &mut Cluster, wanted: &Wanted<'_>) -> Result<Claimed> {
    if let (Ok(known), Some(_)) = (cluster.endpoint(wanted.name).cloned(), wanted.branch) {
        orphan::free_name(cluster, &known)?;
    }
    let known = cluster.endpoint(wanted.name).ok().cloned();
    let tenant = wanted.tenant.or(known.as_ref().map(|known| known.tenant.as_str())).unwrap_or(MAIN);
    let named = wanted.branch.map(|branch| branch_name(cluster, tenant, branch)).transpose()?;
    let namesake = match (&named, &known) {
        (None, None) => cluster.api().find_branch(tenant, wanted.name)?.map(|branch| branch.name),
        _ => None,
    };
    let branch = [named.as_deref(), known.as_ref().map(|known| known.branch.as_str()), namesake.as_deref()];
    let branch = branch.into_iter().flatten().next().unwrap_or(MAIN);
    check_kind(wanted, known.as_ref())?;
    let read_only = wanted.at.is_some() || wanted.is_replica || known.as_ref().is_some_and(|known| known.at.is_some());
    let mut displaced = Vec::new();
    match place::find(cluster, tenant, branch) {
        // The pageserver does not answer. A known endpoint may start all the same: its supervisor waits for the pageserver.
        Err(error) if known.is_some() && wanted.at.is_none() && error.may_pass() => {}
        // A read-only endpoint finds what it shows by id, whatever has become of the branch's name.
        Err(_) if known.as_ref().is_some_and(|known| known.point().is_some()) && wanted.at.is_none() => {}
        found => {
            let place = found?;
            refuse_writes(&place, read_only)?;
            if wanted.is_replica {
                place.check_replicable()?;
            }
            if !read_only {
                displaced = serving(cluster, wanted.name, &place.branch);
            }
        }
    }
    let is_meant = known.is_some() || wanted.branch.is_some() || wanted.takeover == Takeover::Allowed;
    if let Some(running) = displaced.first().filter(|_| !is_meant) {
        return Err(Error::Refused(refusal(wanted.name, tenant, branch, running)));
    }
    let mut endpoint = cluster.endpoint_for(wanted.name, tenant, branch)?;
    if let Some(at) = wanted.at {
        take_snapshot(cluster, &mut endpoint, at)?;
        cluster.update_endpoint(&endpoint);
    } else if wanted.is_replica {
        endpoint.at = Some(View::Head);
        cluster.update_endpoint(&endpoint);
    }
    cluster.save()?;
    Ok(Claimed { endpoint, displaced })
}

/// An endpoint never becomes one of another kind, because its clients rely on what it is.
fn check_kind(wanted: &Wanted<'_>, known: Option<&Endpoint>) -> Result<()> {
    let Some(known) = known else { return Ok(()) };
    let (is, other) = match known.at {
        None if wanted.at.is_some() => ("reads and writes", "read-only one"),
        None if wanted.is_replica => ("reads and writes", "replica"),
        Some(View::Head) if wanted.at.is_some() => ("is a replica of", "read-only one"),
        Some(View::Head) if wanted.takeover == Takeover::Allowed => ("is a replica of", "read-write one"),
        Some(View::At(_)) if wanted.is_replica => ("shows a point in time of", "replica"),
        _ => return Ok(()),
    };
    let (name, on) = (&known.name, branch_in_words(&known.tenant, &known.branch));
    Err(Error::Refused(format!("endpoint '{name}' {is} {on}: choose another name for a {other}")))
}

/// The other running endpoints that write to the branch, which a start on it fences.
fn serving(cluster: &Cluster, name: &str, branch: &Branch) -> Vec<String> {
    let others = cluster.settings.endpoints.iter().filter(|other| other.name != name);
    others.filter(|other| endpoint::writes_to(cluster, other, branch)).map(|other| other.name.clone()).collect()
}

fn refusal(name: &str, tenant: &str, branch: &str, running: &str) -> String {
    let on = branch_in_words(tenant, branch);
    let why = match branch == name {
        true => format!("endpoint '{running}' already serves {on}"),
        false => format!("there is no branch '{name}', and endpoint '{running}' already serves {on}"),
    };
    format!(
        "{why}: a branch has only one writer, so endpoint '{name}' would stop the other one. `ironpage branch create {name}` \
         makes a branch of its own; `ironpage endpoint start {name} --take-over` takes over from '{running}'"
    )
}

/// Refuses to write to a snapshot that is kept for a read-only endpoint, to an archive, or to a branch that follows another server.
fn refuse_writes(place: &Place, read_only: bool) -> Result<()> {
    let name = &place.branch.name;
    let why = match place.branch.kind {
        _ if read_only => return Ok(()),
        Kind::Snapshot => "is kept for a read-only endpoint",
        Kind::Archive => "is history from before the cluster was restored",
        _ => return follow::check_writable(place),
    };
    Err(Error::Refused(format!(
        "{} {why}, so you cannot write to it: `ironpage branch create NEW --from {name}` makes a branch that you can write to",
        branch_in_words(&place.branch.tenant, name)
    )))
}

/// Takes a snapshot at `at`, and notes it in the endpoint. An endpoint that runs keeps the snapshot it has.
fn take_snapshot(cluster: &Cluster, endpoint: &mut Endpoint, at: At) -> Result<()> {
    let name = &endpoint.name;
    if let Some(point) = endpoint.point()
        && state::is_supervised(&cluster.machine().paths(endpoint))?
    {
        return match at {
            At::Lsn(lsn) if lsn == point.lsn => Ok(()),
            _ => Err(Error::Refused(format!(
                "endpoint '{name}' runs and shows {}: `ironpage endpoint stop {name}` first, or choose another name",
                point.lsn
            ))),
        };
    }
    let created = lease::create(&cluster.api(), &endpoint.tenant, name, &endpoint.branch, Some(at))?;
    endpoint.at = Some(View::At(lease::point_of(&created.branch)?));
    match at {
        At::Lsn(asked) if asked != created.lsn => {
            progress::line(&format!("endpoint {name}: no WAL record ends at {asked}, so it was rounded down to {}", created.lsn));
        }
        At::Lsn(_) => {}
        At::TimestampUs(_) => progress::line(&format!("endpoint {name}: the branch was at {} then", created.lsn)),
    }
    Ok(())
}
