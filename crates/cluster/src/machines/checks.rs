//! Checks of this machine, before `init` or `join` changes anything.

use crate::error::{Error, Result};
use crate::settings::installation::INSTALLED_DIR;
use ironpage_agent::machine::ports::{
    ETCD_CLIENT_OFFSET, ETCD_PEER_OFFSET, PAGESERVER_HTTP_OFFSET, PAGESERVER_OFFSET, SAFEKEEPER_OFFSET,
};
use ironpage_agent::machine::storage::{Kind, Places};
use ironpage_agent::machine::{ca_dir, units};
use ironpage_agent_wire::machines::Role;
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::programs::{self, Programs};
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// The port base leaves room for the ports of all roles.
const BASES: std::ops::RangeInclusive<u16> = 1024..=65_000;

/// Returns its real path.
pub fn make_dir(dir: &Path) -> Result<PathBuf> {
    DirBuilder::new().recursive(true).mode(0o755).create(dir).at("create directory", dir)?;
    Ok(fs::canonicalize(dir).at("find", dir)?)
}

pub fn has_units(dir: &Path) -> bool {
    fs::canonicalize(INSTALLED_DIR).is_ok_and(|installed| installed == dir) && units::is_running()
}

pub fn programs(found: &Programs, roles: &BTreeSet<Role>, has_units: bool) -> Result<()> {
    let all = [
        (Role::Safekeeper, "safekeeper"),
        (Role::Pageserver, "pageserver"),
        (Role::Proxy, "ironpage-proxy"),
        (Role::Api, "ironpage-control"),
    ];
    // The package of the proxy also has the agent's unit.
    let mut needed = all.iter().filter(|(role, _)| roles.contains(role) || has_units && *role == Role::Proxy);
    let dir = found.ironpage.with_file_name("");
    needed.find(|(_, name)| !dir.join(name).is_file()).map_or(Ok(()), |(_, name)| Err(programs::missing(name, &dir).into()))
}

pub fn free(flag: &str, address: SocketAddr) -> Result<TcpListener> {
    TcpListener::bind(address)
        .map_err(|error| Error::Refused(format!("cannot listen at {address}: {error}; give another {flag}")))
}

/// A daemon that has a configuration already may be running. Returns the listeners, so that no other service gets their ports.
pub fn storage_ports(places: &Places, base: SocketAddr, roles: &BTreeSet<Role>) -> Result<Vec<TcpListener>> {
    if !BASES.contains(&base.port()) {
        return Err(Error::Refused(
            "storage daemons take the six ports below that of --listen: give one from 1031 to 65007".into(),
        ));
    }
    let all = [
        (Kind::Safekeeper, roles.contains(&Role::Safekeeper), [SAFEKEEPER_OFFSET, SAFEKEEPER_OFFSET + 1]),
        (Kind::Pageserver, roles.contains(&Role::Pageserver), [PAGESERVER_OFFSET, PAGESERVER_HTTP_OFFSET]),
        (Kind::Etcd, true, [ETCD_CLIENT_OFFSET, ETCD_PEER_OFFSET]),
    ];
    // All daemons of a machine share one certificate, which ends with the machine's removal.
    if let Some((kind, ..)) = all.iter().find(|(kind, is_wanted, _)| !is_wanted && places.file(*kind).exists()) {
        return Err(Error::Refused(format!(
            "this machine has {}: add {} to --roles, or remove that file",
            places.file(*kind).display(),
            kind.name()
        )));
    }
    let offsets =
        all.into_iter().filter(|(kind, is_wanted, _)| *is_wanted && !places.file(*kind).exists()).flat_map(|(.., it)| it);
    offsets.map(|offset| free("--listen", SocketAddr::new(base.ip(), base.port() + offset))).collect()
}

/// Refuses to replace the credentials of another cluster's daemons.
pub fn same_authority(places: &Places, authority: &str) -> Result<()> {
    let (dir, bare) = (places.credentials(), |pem: &str| String::from_iter(pem.split_whitespace()));
    if ca_dir::authority(&dir).is_ok_and(|there| !bare(&there).contains(&bare(authority))) {
        return Err(Error::Refused(format!(
            "{} has the credentials of another cluster. If that no longer needs this machine, stop its daemons, and remove their files from {}",
            dir.display(),
            places.config.display()
        )));
    }
    Ok(())
}
