//! How a client reaches a branch.

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::place;
use ironpage_agent::machine::endpoint::Endpoint;
use ironpage_agent::machine::{host, units};
use ironpage_endpoint::commands::phase_in_words;
use ironpage_endpoint::names::{MAIN, branch_in_words};
use ironpage_endpoint::progress;
use ironpage_endpoint::state::State;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The connection string for the cluster's owner on this machine.
pub fn of(cluster: &Cluster, endpoint: &Endpoint) -> String {
    let address = cluster.machine().endpoint_address(endpoint);
    match socket_dir(cluster, endpoint) {
        Some(dir) => {
            let peer = peer(cluster, endpoint).map(|user| format!("&requirepeer={user}")).unwrap_or_default();
            format!("postgresql://{USER}@/postgres?host={}&port={}{peer}", escaped(&dir), address.port())
        }
        None => format!("postgresql://{USER}@{address}/postgres"),
    }
}

/// The connection string for other machines. It has no role, because each application has its own.
pub fn remote(cluster: &Cluster, endpoint: &Endpoint) -> Result<String> {
    let name = &endpoint.name;
    let closed = || format!("endpoint '{name}' serves only this machine: see `ironpage endpoint set {name} --help`");
    let remote = endpoint.remote.as_ref().ok_or_else(|| Error::Refused(closed()))?;
    let host = remote.host.clone().unwrap_or_else(host::host_name);
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    Ok(format!("postgresql://{host}:{}/postgres?sslmode=verify-full", cluster.machine().endpoint_address(endpoint).port()))
}

/// In a cluster with TLS, TCP needs a password, so the owner comes in by the unix socket.
fn socket_dir(cluster: &Cluster, endpoint: &Endpoint) -> Option<PathBuf> {
    cluster.credentials().and_then(|_| cluster.machine().paths(endpoint).socket_dir())
}

/// The user that must own the socket. An endpoint's superuser could replace it by a link to that of another endpoint.
fn peer(cluster: &Cluster, endpoint: &Endpoint) -> Option<String> {
    cluster.has_units().then(|| units::user_name(&endpoint.name))
}

fn escaped(path: &Path) -> String {
    let escape = |byte: &u8| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'/' | b'.' | b'-' | b'_' => char::from(*byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    path.as_os_str().as_encoded_bytes().iter().map(escape).collect()
}

/// The superuser that `up` creates. An imported cluster may have another one.
pub const USER: &str = "postgres";

/// Sets the environment of one of Postgres's programs, so that it connects to the endpoint without further options.
pub fn connect(command: &mut Command, cluster: &Cluster, endpoint: &Endpoint, user: &str) {
    let address = cluster.machine().endpoint_address(endpoint);
    connect_at(command, &socket_dir(cluster, endpoint).unwrap_or(address.ip().to_string().into()), address.port(), user);
    command.envs(peer(cluster, endpoint).map(|user| ("PGREQUIREPEER", user)));
}

pub(crate) fn connect_at(command: &mut Command, host: &Path, port: u16, user: &str) {
    // Both variables would override the address.
    command.env_remove("PGSERVICE").env_remove("PGHOSTADDR");
    command.env("PGHOST", host).env("PGPORT", port.to_string()).env("PGUSER", user).env("PGDATABASE", "postgres");
}

/// The endpoint to connect to for a branch: the one that writes to it, running or not. A read-only one shows the past, so it only
/// counts if the branch has no other. If the endpoint is down, says so.
pub fn endpoint_of<'c>(cluster: &'c Cluster, tenant: &str, branch: &str) -> Result<&'c Endpoint> {
    let stopped = || cluster.endpoints_of(tenant, branch).find(|endpoint| endpoint.at.is_none());
    let read_only = || cluster.endpoints_of(tenant, branch).find(|endpoint| is_up(cluster, endpoint));
    if let Some(endpoint) = serving(cluster, tenant, branch).or_else(stopped).or_else(read_only) {
        if !is_up(cluster, endpoint) {
            let state = State::read(&cluster.machine().paths(endpoint)).ok().flatten();
            progress::line(&format!(
                "endpoint '{0}', which serves {1}, does not run (it is {2}); `ironpage endpoint start {0}` starts it",
                endpoint.name,
                branch_in_words(tenant, branch),
                phase_in_words(state.as_ref())
            ));
        }
        return Ok(endpoint);
    }
    // If there is no such branch, say so: a wrong name is the likelier mistake.
    place::find(cluster, tenant, branch).map_err(|error| match cluster.endpoint(branch) {
        Ok(endpoint) if tenant == MAIN || endpoint.tenant == tenant => Error::Refused(format!(
            "'{branch}' is an endpoint, not a branch. To connect to it, run `psql '{}'`",
            of(cluster, endpoint)
        )),
        _ => error,
    })?;
    let tenant_option = if tenant == MAIN { String::new() } else { format!(" --tenant {tenant}") };
    Err(Error::NoEndpoint {
        name: branch.to_string(),
        known: format!(
            " on {}: `ironpage endpoint start NAME --branch {branch}{tenant_option}` makes one",
            branch_in_words(tenant, branch)
        ),
    })
}

/// The endpoint that runs on the branch and writes to it.
pub fn serving<'c>(cluster: &'c Cluster, tenant: &str, branch: &str) -> Option<&'c Endpoint> {
    cluster.endpoints_of(tenant, branch).find(|endpoint| endpoint.at.is_none() && is_up(cluster, endpoint))
}

pub(crate) fn is_up(cluster: &Cluster, endpoint: &Endpoint) -> bool {
    State::read(&cluster.machine().paths(endpoint)).ok().flatten().is_some_and(|state| state.is_up())
}
