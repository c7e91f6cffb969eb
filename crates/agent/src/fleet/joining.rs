//! Decides whether a machine may join. A refusal does not use up its token.

use super::{settings, storage};
use crate::machine::ca_dir::CaDir;
use crate::machine::control::RELAY_OFFSET;
use crate::machine::registry::{self, Entry, Policy, Registry};
use crate::machine::settings::Machine;
use crate::machine::storage::orders;
use crate::machine::storage::plan::{self, Site};
use crate::machine::{host, invitation, secrets, software};
use ironpage_agent_wire::machines::{Application, ClusterSettings, Role};
use ironpage_agent_wire::storage::StorageApplication;
use ironpage_endpoint::log::{self, Level};
use ironpage_endpoint::{Error, Result};
use std::net::SocketAddr;

/// Each of them is asked once a second.
const MACHINES_MAX: usize = 256;

pub fn admit(machine: &Machine, application: &Application) -> Result<ClusterSettings> {
    let invitation = secrets::hash(application.token.0.as_bytes());
    let settings = Registry::change(machine, |registry| {
        let Application { name, roles, relay, proxy, api, public_key, receipt, .. } = application.clone();
        let receipt = secrets::hash(format!("{invitation} {}", receipt.0).as_bytes());
        let is_repeated = |it: &&Entry| {
            (&it.invitation, &it.name, &it.roles, it.relay, it.proxy, it.api) == (&receipt, &name, &roles, relay, proxy, api)
        };
        if let Some(earlier) = registry.machines.iter().find(is_repeated) {
            if let Some(zone) = application.zone.filter(|zone| Some(*zone) != earlier.policy.zone) {
                return Err(Error::Refused(format!(
                    "machine {name} has joined already, but not in that zone: run `ironpage machine set {name} --zone {zone}`"
                )));
            }
            return settings::of(machine, registry, earlier);
        }
        if registry.invitations.remove(&invitation).is_none_or(|expiry| expiry < invitation::now()) {
            return Err(Error::Refused(
                "the token has been used, or has expired: `ironpage machine invite` makes a new one".into(),
            ));
        }
        if let Some(why) = objection(registry, application) {
            return Err(Error::Refused(why));
        }
        let (id, policy) = (registry::new_id()?, Policy { zone: application.zone, ..Policy::default() });
        let certificate = CaDir::open(&machine.ca_dir)?.certify(id, &name, &roles, &public_key)?;
        let entry =
            Entry { id, name, roles, relay, proxy, api, policy, invitation: receipt, public_key, certificate, readiness: None };
        registry.machines.push(entry.clone());
        application.storage.iter().try_for_each(|found| add_site(machine, registry, &entry, found))?;
        settings::of(machine, registry, &entry)
    })?;
    log::write(Level::Info, &format!("machine {} has joined as {}", application.name, Role::list(&application.roles)));
    Ok(settings)
}

fn add_site(machine: &Machine, registry: &mut Registry, entry: &Entry, found: &StorageApplication) -> Result<()> {
    let refusal = |why: &str| Error::Refused(format!("machine {} cannot run storage daemons: {why}", entry.name));
    let plan =
        registry.storage.as_mut().ok_or_else(|| refusal("that needs a cluster that `ironpage init` has set up or converted"))?;
    if plan.etcd.is_some() && !found.has_etcd {
        return Err(refusal("it lacks the program etcd. Install the package etcd-server"));
    }
    let base = SocketAddr::new(entry.relay.ip(), entry.relay.port().saturating_sub(RELAY_OFFSET));
    if plan.sites.iter().any(|site| site.base.ip().is_loopback() != base.ip().is_loopback()) {
        return Err(refusal("only some of the cluster's would be on loopback. Give another --listen"));
    }
    plan.sites.push(Site::new(entry.id, base, found.public_key.clone()));
    if entry.roles.contains(&Role::Safekeeper) {
        let listed = plan::addresses(orders::roster(machine, plan)?.as_ref());
        plan.assign(entry.id, Role::Safekeeper, found.safekeeper, &listed).map_err(|why| refusal(&why))?;
    }
    if entry.roles.contains(&Role::Pageserver) {
        orders::check_shared(machine, plan)?;
        if !plan.has_map && !machine.is_new {
            return Err(refusal("the cluster has no map yet. Run `ironpage init` and `ironpage restart` on the pageserver host"));
        }
        let listed = storage::pageservers(machine, plan)?;
        plan.assign(entry.id, Role::Pageserver, found.pageserver, &listed).map_err(|why| refusal(&why))?;
    }
    orders::complete(machine, registry)
}

fn objection(registry: &Registry, application: &Application) -> Option<String> {
    let Application { name, roles, relay, proxy, software: theirs, .. } = application;
    if host::parse_host(name).is_err()
        || roles.is_empty()
        || roles.contains(&Role::Scheduler)
        || roles.contains(&Role::Proxy) != proxy.is_some()
        || roles.contains(&Role::Api) != application.api.is_some()
        || roles.iter().any(|role| role.is_storage()) != application.storage.is_some()
    {
        return Some("the machine needs a host name as its name, and a role".into());
    }
    if let Some(role) = roles.iter().find(|role| !invitation::allows(&application.token, **role)) {
        return Some(format!("the token does not allow the role {}: leave that out, or make another token", role.name()));
    }
    if registry.machines.len() >= MACHINES_MAX {
        return Some(format!("a cluster has {MACHINES_MAX} joined machines at most"));
    }
    if name.eq_ignore_ascii_case(&host::host_name()) {
        return Some(format!("the pageserver host is called {name} too: give this machine another name with --name"));
    }
    if let Some(own) = registry.machines.iter().find(|it| it.public_key == application.public_key) {
        return Some(format!(
            "this directory belongs to machine {0} already. To change its name, roles or addresses, run `ironpage machine remove {0}`, \
             and join again",
            own.name
        ));
    }
    if let Some(other) = registry.machines.iter().find(|it| it.name.eq_ignore_ascii_case(name) || it.relay == *relay) {
        return Some(format!(
            "the cluster has a machine {0} at {1} already. Give another --name and --listen, or if that one is gone, run `ironpage machine \
             remove {0} --force` on the pageserver host",
            other.name, other.relay
        ));
    }
    let ours = software::needed(&software::find(), theirs, roles);
    software::conflict(theirs, &ours).or_else(|| software::shortfall(theirs, &ours)).map(|why| format!("machine {name} {why}"))
}
