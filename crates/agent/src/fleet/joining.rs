//! Decides whether a machine may join. A refusal does not use up its token.

use super::settings;
use crate::machine::ca_dir::CaDir;
use crate::machine::registry::{Entry, Policy, Registry};
use crate::machine::settings::Machine;
use crate::machine::{host, invitation, secrets, software};
use ironpage_agent_wire::machines::{Application, ClusterSettings, MachineId, Role};
use ironpage_endpoint::log::{self, Level};
use ironpage_endpoint::{Error, Result};

/// Each of them is asked once a second.
const MACHINES_MAX: usize = 256;

pub fn admit(machine: &Machine, application: &Application) -> Result<ClusterSettings> {
    let invitation = secrets::hash(application.token.0.as_bytes());
    let settings = Registry::change(machine, |registry| {
        let Application { name, roles, relay, proxy, public_key, receipt, .. } = application.clone();
        let receipt = secrets::hash(format!("{invitation} {}", receipt.0).as_bytes());
        let is_repeated =
            |it: &&Entry| (&it.invitation, &it.name, &it.roles, it.relay, it.proxy) == (&receipt, &name, &roles, relay, proxy);
        if let Some(earlier) = registry.machines.iter().find(is_repeated) {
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
        // JSON readers keep 53 bits.
        let random = secrets::random_bytes()?.iter().take(6).fold(1, |id, byte| id << 8 | u64::from(*byte));
        let (id, policy) = (MachineId(random), Policy::default());
        let certificate = CaDir::open(&machine.ca_dir)?.certify(id, &name, &roles, &public_key)?;
        let entry = Entry { id, name, roles, relay, proxy, policy, invitation: receipt, public_key, certificate };
        registry.machines.push(entry.clone());
        settings::of(machine, registry, &entry)
    })?;
    log::write(Level::Info, &format!("machine {} has joined as {}", application.name, Role::list(&application.roles)));
    Ok(settings)
}

fn objection(registry: &Registry, application: &Application) -> Option<String> {
    let Application { name, roles, relay, proxy, software: theirs, .. } = application;
    if host::parse_host(name).is_err()
        || roles.is_empty()
        || roles.contains(&Role::Scheduler)
        || roles.contains(&Role::Proxy) != proxy.is_some()
    {
        return Some("the machine needs a host name as its name, and the role compute or proxy".into());
    }
    if registry.machines.len() >= MACHINES_MAX {
        return Some(format!("a cluster has {MACHINES_MAX} joined machines at most"));
    }
    if name.eq_ignore_ascii_case(&host::host_name()) {
        return Some(format!("the pageserver host is called {name} too: give this machine another name with --name"));
    }
    if let Some(other) = registry.machines.iter().find(|it| it.name.eq_ignore_ascii_case(name) || it.relay == *relay) {
        return Some(format!(
            "the cluster has a machine {0} at {1} already. Give another --name and --listen, or if that one is gone, run `ironpage machine \
             remove {0} --force` on the pageserver host",
            other.name, other.relay
        ));
    }
    let ours = roles.contains(&Role::Compute).then(software::find)?;
    software::conflict(theirs, &ours).or_else(|| software::shortfall(theirs, &ours)).map(|why| format!("machine {name} {why}"))
}
