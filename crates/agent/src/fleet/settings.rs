//! Makes the settings that the scheduler sends to a joined machine, and renews that machine's certificate.

use crate::machine::ca_dir::{self, CaDir};
use crate::machine::host::seen_from;
use crate::machine::registry::{Entry, Registry};
use crate::machine::service::Service;
use crate::machine::settings::Machine;
use crate::machine::storage::orders;
use crate::machine::{access, service_files};
use ironpage_agent_wire::machines::{ClusterSettings, MachineId, ProxySettings, Role, Secret};
use ironpage_agent_wire::service::NAME_KEY;
use ironpage_auth::credentials::TOKEN_KEYS;
use ironpage_endpoint::{Error, Result};
use std::net::SocketAddr;

pub fn of(machine: &Machine, registry: &Registry, entry: &Entry) -> Result<ClusterSettings> {
    let (control, text) = (machine.control()?, |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned());
    let local = [machine.pageserver.address, machine.pageserver_http.address];
    let [pageserver, pageserver_http] = machine.installation.map_or(local, |it| [it.listen, it.http_listen]);
    let addresses = entry.proxy.iter().chain(&entry.api).map(SocketAddr::ip).collect();
    let identity = || service_files::identity_for_clients(machine, &entry.name, &addresses).map(|pem| Secret(text(pem)));
    let proxy = entry.proxy.map(|_| {
        Ok::<_, Error>(ProxySettings {
            domain: control.domain.clone(),
            load_balancers: control.load_balancers.clone(),
            identity: identity()?,
            relays: registry.machines.iter().filter(|it| it.roles.contains(&Role::Compute)).map(|it| it.relay).collect(),
            name_key: access::read(&Service::Proxy.dir(machine), NAME_KEY)?,
        })
    });
    let settings = ClusterSettings {
        id: entry.id,
        certificate: entry.certificate.clone(),
        authority: ca_dir::authority(&machine.ca_dir)?,
        token_keys: text(access::read(&machine.credentials.clone().unwrap_or_default(), TOKEN_KEYS)?),
        scheduler: seen_from(entry.relay, machine.relay().ok_or_else(|| Error::Refused("this machine has no relay".into()))?)?,
        machines: registry.machines.iter().map(|it| it.id).chain([MachineId::HOST]).collect(),
        main_tenant: machine.main_tenant,
        copy: machine.copy,
        roster: machine.roster.clone(),
        pageserver_name: machine.pageserver.name.clone(),
        pageserver: seen_from(entry.relay, pageserver)?,
        pageserver_http: seen_from(entry.relay, pageserver_http)?,
        log_format: machine.log_format,
        collector: machine.collector.clone(),
        proxy: proxy.transpose()?,
        api: entry.api.map(|_| identity()).transpose()?,
        storage: orders::of(machine, registry, entry.id)?,
        failover: None,
        is_new: machine.is_new,
        edition: registry.edition(),
        registry: entry.roles.iter().any(|role| role.is_storage()).then(|| registry.without_secrets()),
    };
    let mut storage =
        settings.roster.safekeepers.iter().map(|it| it.address).chain([settings.pageserver, settings.pageserver_http]);
    let is_out_of_reach = |address: &SocketAddr| address.ip().is_loopback() && !entry.relay.ip().is_loopback();
    match storage.find(is_out_of_reach).filter(|_| entry.roles.contains(&Role::Compute) && !machine.is_new) {
        Some(address) => Err(Error::Refused(format!(
            "endpoints on machine {} could not reach the storage, which listens at {address}. In a cluster from \
             `ironpage init`, it can listen at another address: see docs/operations/servers.md",
            entry.name
        ))),
        None => Ok(settings),
    }
}

pub fn renew_certificates(machine: &Machine) -> Result<()> {
    let is_due = |entry: &Entry| !ca_dir::lasts(entry.certificate.as_bytes());
    if !Registry::read(machine)?.machines.iter().any(is_due) {
        // `status` must name a damaged key before a renewal or a restart needs it.
        return CaDir::read_key(&machine.ca_dir).map(drop);
    }
    Registry::change(machine, |registry| {
        for entry in registry.machines.iter_mut().filter(|entry| is_due(entry)) {
            entry.certificate = CaDir::open(&machine.ca_dir)?.certify(entry.id, &entry.name, &entry.roles, &entry.public_key)?;
        }
        Ok(())
    })
}
