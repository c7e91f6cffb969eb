//! The machines that have joined, and the open invitations. The file is in the CA's directory, so the backup of that has it.

use super::settings::Machine;
use super::storage::plan::{Plan, Zones};
use super::{host, secrets, service_files};
use ironpage_agent_wire::failover::Readiness;
use ironpage_agent_wire::machines::{Edition, MachineId, Role};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::{Error, Result};
use ironpage_layout::members::Zone;
use ironpage_storage_api::text;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

const FORMAT: u32 = 1;
const FILE: &str = "machines.json";

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Registry {
    format: u32,
    /// Grows with each change.
    #[serde(default)]
    serial: u64,
    pub host: Policy,
    pub machines: Vec<Entry>,
    /// For the hash of each unused token, when it expires in seconds since 1970 UTC.
    pub invitations: BTreeMap<String, u64>,
    /// The daemons refuse the certificates and tokens of these.
    #[serde(default)]
    pub removed: BTreeSet<MachineId>,
    /// `None` until `ironpage init`.
    pub storage: Option<Plan>,
    #[serde(default, skip_serializing_if = "FailoverPolicy::is_default")]
    pub failover: FailoverPolicy,
}

/// The operator's choices for failover. `ironpage failover --json` prints them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FailoverPolicy {
    pub is_paused: bool,
    /// For how long a machine must be dead before its safekeeper is replaced. `None` is never.
    pub replace_after_seconds: Option<u64>,
}

impl Default for FailoverPolicy {
    fn default() -> FailoverPolicy {
        FailoverPolicy { is_paused: false, replace_after_seconds: Some(900) }
    }
}

impl FailoverPolicy {
    fn is_default(&self) -> bool {
        *self == FailoverPolicy::default()
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    pub id: MachineId,
    pub name: String,
    pub roles: BTreeSet<Role>,
    pub relay: SocketAddr,
    pub proxy: Option<SocketAddr>,
    pub api: Option<SocketAddr>,
    pub policy: Policy,
    /// The hash of its token and its receipt, with which it can repeat a join whose answer was lost.
    pub invitation: String,
    pub public_key: Vec<u8>,
    pub certificate: String,
    /// `None` until the machine has said that its release has failover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readiness: Option<Readiness>,
}

/// The operator's choices for a machine.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Policy {
    pub drain: Option<Drain>,
    /// These replace the capacity that follows from its hardware.
    pub millicpus: Option<u64>,
    pub memory_mib: Option<u64>,
    #[serde(default, with = "text::option")]
    pub zone: Option<Zone>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Drain {
    Planned,
    /// Its endpoints are taken away if it does not answer.
    Forced,
}

impl Registry {
    pub fn path(machine: &Machine) -> PathBuf {
        Registry::path_in(&machine.ca_dir)
    }

    pub fn path_in(ca_dir: &Path) -> PathBuf {
        ca_dir.join(FILE)
    }

    /// Writes an empty registry, unless there is one.
    pub fn create(machine: &Machine) -> Result<()> {
        let (_lock, path) = (lock(&machine.ca_dir)?, Registry::path(machine));
        let empty = Registry {
            format: FORMAT,
            serial: 0,
            host: Policy::default(),
            machines: Vec::new(),
            invitations: BTreeMap::new(),
            removed: BTreeSet::new(),
            storage: None,
            failover: FailoverPolicy::default(),
        };
        if path.exists() { Ok(()) } else { empty.write(&path) }
    }

    /// The file has the key of etcd.
    fn write(&self, path: &Path) -> Result<()> {
        files::replace(path, format!("{:#}\n", serde_json::json!(self)).as_bytes(), 0o600, Lasting::Durable)
    }

    /// A second copy outside of the CA's directory. It shows when an old backup has been unpacked there.
    pub fn spare(machine: &Machine) -> Option<Registry> {
        machine.manages_storage().then(|| files::read_json(&service_files::private(machine, FILE)).ok()?)?
    }

    pub fn read(machine: &Machine) -> Result<Registry> {
        if let Some(member) = &machine.deputy {
            let copy = serde_json::from_value(member.cluster.registry.clone().unwrap_or_default());
            return copy
                .map_err(|error| Error::Refused(format!("cannot use this machine's copy of the list of machines: {error}")));
        }
        // A change writes the spare copy last, so this reads it first.
        let (path, latest) = (Registry::path(machine), Registry::spare(machine).and_then(|spare| spare.edition()));
        let why = match files::read_json::<Registry>(&path) {
            Ok(Some(registry)) if registry.edition() < latest => "it has an old list of machines".into(),
            Ok(Some(registry)) if registry.format == FORMAT => return Ok(registry),
            Ok(Some(Registry { format, .. })) => format!("it has format {format}, and this release reads {FORMAT}"),
            Ok(None) => "it is missing".into(),
            Err(Error::Damaged { why, .. }) => why,
            Err(error) => return Err(error),
        };
        let repair = match (latest, machine.manages_storage()) {
            (Some(_), _) => "`ironpage init` gets the present one back",
            (None, true) => "Put it back from the backup, and run `ironpage init`",
            (None, false) => {
                "Put it back from a copy. Or remove it, run `ironpage machine invite`, and let all machines join again"
            }
        };
        Err(Error::Refused(format!("cannot use {}: {why}. {repair}", path.display())))
    }

    /// Commands and the agent both change the file.
    pub fn change<T>(machine: &Machine, change: impl FnOnce(&mut Registry) -> Result<T>) -> Result<T> {
        let _lock = lock(&machine.ca_dir)?;
        let mut registry = Registry::read(machine)?;
        let (before, done) = (registry.clone(), change(&mut registry)?);
        if registry != before {
            registry.serial = before.serial + 1;
            registry.write(&Registry::path(machine))?;
        }
        if machine.manages_storage() && Registry::spare(machine).as_ref() != Some(&registry) {
            // The change has happened, and the other machines get copies too.
            let _ = registry.write(&service_files::private(machine, FILE));
        }
        Ok(done)
    }

    pub fn edition(&self) -> Option<Edition> {
        Some(Edition { host_since: self.storage.as_ref()?.host_since, serial: self.serial })
    }

    /// A host that continues from this starts a new etcd.
    pub(crate) fn without_secrets(&self) -> serde_json::Value {
        let mut copy = Registry { invitations: BTreeMap::new(), ..self.clone() };
        copy.storage.iter_mut().flat_map(|plan| &mut plan.etcd).for_each(|etcd| etcd.identity.0.clear());
        serde_json::json!(copy)
    }

    /// Writes this registry, unless the file has one that is as new.
    pub fn put_back(&self, ca_dir: &Path) -> Result<()> {
        let (_lock, there) = (lock(ca_dir)?, files::read_json::<Registry>(&Registry::path_in(ca_dir)).ok().flatten());
        if there.is_some_and(|there| there.edition() >= self.edition()) { Ok(()) } else { self.write(&Registry::path_in(ca_dir)) }
    }

    pub fn zones(&self) -> Zones {
        let all = self.machines.iter().map(|entry| (entry.id, entry.policy)).chain([(MachineId::HOST, self.host)]);
        all.filter_map(|(id, policy)| Some((id, policy.zone?))).collect()
    }

    pub(crate) fn removed_in_lines(&self) -> String {
        self.removed.iter().map(|id| format!("{}\n", id.0)).collect()
    }

    pub fn id_of(&self, name: &str) -> Option<MachineId> {
        self.machines
            .iter()
            .find(|entry| entry.name == name)
            .map(|entry| entry.id)
            .or((name == host::host_name()).then_some(MachineId::HOST))
    }

    pub fn entry(&self, id: MachineId) -> Option<&Entry> {
        self.machines.iter().find(|entry| entry.id == id)
    }

    /// `None` for a machine that has left.
    pub fn policy(&self, id: MachineId) -> Option<Policy> {
        if id == MachineId::HOST { Some(self.host) } else { self.entry(id).map(|entry| entry.policy) }
    }
}

/// The id in the tokens of a host from `ironpage init`. The daemons refuse it once another machine is the host.
pub(crate) fn id_of_host(machine: &Machine) -> Option<u64> {
    let registry = machine.manages_storage().then(|| Registry::read(machine).ok().or_else(|| Registry::spare(machine)))??;
    Some(registry.storage?.site(MachineId::HOST)?.certified_as.0)
}

/// JSON readers keep 53 bits.
pub fn new_id() -> Result<MachineId> {
    Ok(MachineId(secrets::random_bytes()?.iter().take(6).fold(1, |id, byte| id << 8 | u64::from(*byte))))
}

fn lock(ca_dir: &Path) -> Result<File> {
    let path = Registry::path_in(ca_dir).with_extension("lock");
    File::create(&path).and_then(|file| file.lock().map(|()| file)).at("lock", &path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_first_format() {
        let registry: Registry =
            serde_json::from_str(include_str!("../../../../tests/released/machines-2027-01-02-registry.json")).unwrap();
        assert_eq!((registry.format, Role::list(&registry.machines[0].roles)), (FORMAT, "compute".into()));
    }

    #[test]
    fn reads_the_first_plan_of_storage_daemons() {
        let text = include_str!("../../../../tests/released/storage-2027-01-02-registry.json");
        let registry: Registry = serde_json::from_str(text).unwrap();
        assert!(registry.storage.as_ref().unwrap().site(MachineId::HOST).unwrap().pageserver.unwrap().is_active());
        assert_eq!(registry.without_secrets(), serde_json::from_str::<serde_json::Value>(text).unwrap());
    }
}
