//! `ironpage endpoint set`: lets clients on other machines connect to an endpoint.

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::{connstr, daemons, endpoint};
use ironpage_agent::machine::access::Access;
use ironpage_agent::machine::endpoint::{Endpoint, RULES_FILE, RemoteSettings, SERVER_FILE};
use ironpage_agent::machine::service::Service;
use ironpage_agent::machine::{hba, shutdown, signal};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::{interrupts, progress};
use std::fs;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

/// The options of `ironpage endpoint set`. `None` keeps a setting.
pub struct Request {
    pub name: String,
    pub listen: Option<(IpAddr, Option<u16>)>,
    pub hba: Option<PathBuf>,
    pub tls_cert: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
    pub host: Option<String>,
    pub local: bool,
    pub restart: bool,
}

/// Returns the connection string.
pub fn set(dir: &Path, request: &Request) -> Result<String> {
    let (mut cluster, lock) = Cluster::locked(dir)?;
    let signals = &interrupts::catch()?;
    let old = cluster.endpoint(&request.name)?.clone();
    let new = old.with_remote(if request.local { None } else { Some(wanted(&cluster, &old, request)?) });
    let rules = request.hba.as_deref().map(read_rules).transpose()?;
    let identity = request.tls_cert.as_deref().zip(request.tls_key.as_deref()).map(read_identity).transpose()?;
    let (name, runs) = (&old.name, cluster.machine().runs(&old));
    let needs_restart = cluster.machine().specification(&old) != cluster.machine().specification(&new);
    if runs && needs_restart && !request.restart {
        return Err(Error::Refused(format!(
            "endpoint '{name}' runs, and Postgres takes this change only when it starts: add --restart, which ends its sessions, or \
             run `ironpage endpoint stop {name}` first{}",
            if old.point().is_some() { ". Both give up its point in time, if that has left the history" } else { "" }
        )));
    }
    check_address(&cluster, &old, &new)?;
    if runs && needs_restart {
        shutdown::stop_for_restart(&cluster.machine(), &old)?;
    }
    let access = Access::open(&cluster.machine(), &new)?;
    rules.map(|rules| access.put(RULES_FILE, rules.as_bytes())).transpose()?;
    access.write_hba(&cluster.machine(), &new)?;
    identity.map(|identity| access.put(SERVER_FILE, &identity)).transpose()?;
    cluster.update_endpoint(&new);
    cluster.save()?;
    drop(lock);
    match (runs, needs_restart) {
        (true, true) => drop(endpoint::start(&cluster, &new, &Programs::find()?, signals)?),
        (true, false) if new.remote.is_some() => signal::reload(&cluster.machine(), &new)?,
        (true, false) => {}
        (false, _) => progress::line(&format!("endpoint {name} is not running: `ironpage endpoint start {name}` starts it")),
    }
    Ok(if request.local { connstr::of(&cluster, &new) } else { connstr::remote(&cluster, &new)? })
}

/// The present settings with the changes in `request`.
fn wanted(cluster: &Cluster, endpoint: &Endpoint, request: &Request) -> Result<RemoteSettings> {
    let old = endpoint.remote.clone();
    let listen = request.listen.filter(|_| old.is_some() || request.hba.is_some());
    let (listen, port) = listen.or(old.as_ref().map(|old| (old.listen, None))).ok_or_else(|| {
        Error::Refused(format!("endpoint '{}' serves only this machine so far: give both --listen and --hba", endpoint.name))
    })?;
    let has_own_certificate = request.tls_cert.is_some() || old.as_ref().is_some_and(|old| old.has_own_certificate);
    if !has_own_certificate && cluster.credentials().is_none() {
        return Err(Error::Refused(
            "clients on other machines need TLS: give --tls-cert and --tls-key, or let the cluster make certificates with \
             `ironpage down` and `ironpage up --tls`"
                .into(),
        ));
    }
    let (port, host) = (port.or(old.as_ref().and_then(|old| old.port)), request.host.clone().or(old.and_then(|old| old.host)));
    Ok(RemoteSettings { listen, port, host, has_own_certificate })
}

/// Postgres only warns if it cannot listen on one of several addresses, so this finds out before.
fn check_address(cluster: &Cluster, old: &Endpoint, new: &Endpoint) -> Result<()> {
    let (Some(remote), port) = (&new.remote, cluster.machine().endpoint_address(new).port()) else { return Ok(()) };
    let others = cluster.settings.endpoints.iter().filter(|other| other.name != new.name);
    let endpoints = others.map(|other| (cluster.machine().endpoint_address(other).port(), format!("endpoint '{}'", other.name)));
    let daemons =
        daemons::all(cluster).into_iter().flat_map(|it| it.ports(cluster).into_iter().map(move |port| (port, it.name().into())));
    let services = Service::all(&cluster.machine())
        .into_iter()
        .filter_map(|it| Some((it.listen(&cluster.machine())?.port(), it.name().into())));
    if let Some((_, holder)) = endpoints.chain(daemons).chain(services).find(|(taken, _)| *taken == port) {
        return Err(Error::Refused(format!("port {port} belongs to {holder}: choose another")));
    }
    if port < 1024 {
        return Err(Error::Refused(format!("Postgres runs without the privilege for port {port}: choose one from 1024 on")));
    }
    // The endpoint itself may hold its present port.
    let probed = if port == cluster.machine().endpoint_address(old).port() { 0 } else { port };
    let refusal = |error| Error::Refused(format!("cannot listen at {}: {error}", SocketAddr::new(remote.listen, port)));
    TcpListener::bind((remote.listen, probed)).map(drop).map_err(refusal)
}

fn read_rules(file: &Path) -> Result<String> {
    hba::check(&fs::read(file).at("read", file)?).map_err(|why| Error::Refused(format!("cannot use {}: {why}", file.display())))
}

pub(crate) fn read_identity((certificate, key): (&Path, &Path)) -> Result<Vec<u8>> {
    let pem = [fs::read(certificate).at("read", certificate)?, fs::read(key).at("read", key)?].join(&b'\n');
    ironpage_auth::certificate::check_pair(&pem)
        .map_err(|why| Error::Refused(format!("cannot use {} with {}: {why}", certificate.display(), key.display())))?;
    Ok(pem)
}
