//! The machines that have joined, and the open invitations. The file is in the CA's directory, so the backup of that has it.

use super::settings::Machine;
use ironpage_agent_wire::machines::{MachineId, Role};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::{Error, Result};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;

const FORMAT: u32 = 1;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Registry {
    format: u32,
    pub host: Policy,
    pub machines: Vec<Entry>,
    /// For the hash of each unused token, when it expires in seconds since 1970 UTC.
    pub invitations: BTreeMap<String, u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    pub id: MachineId,
    pub name: String,
    pub roles: BTreeSet<Role>,
    pub relay: SocketAddr,
    pub proxy: Option<SocketAddr>,
    pub policy: Policy,
    /// The hash of its token and its receipt, with which it can repeat a join whose answer was lost.
    pub invitation: String,
    pub public_key: Vec<u8>,
    pub certificate: String,
}

/// The operator's choices for a machine.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Policy {
    pub drain: Option<Drain>,
    /// These replace the capacity that follows from its hardware.
    pub millicpus: Option<u64>,
    pub memory_mib: Option<u64>,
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
        machine.ca_dir.join("machines.json")
    }

    /// Writes an empty registry, unless there is one.
    pub fn create(machine: &Machine) -> Result<()> {
        let (_lock, path) = (lock(machine)?, Registry::path(machine));
        let empty = Registry { format: FORMAT, host: Policy::default(), machines: Vec::new(), invitations: BTreeMap::new() };
        if path.exists() { Ok(()) } else { files::write_json(&path, &empty, Lasting::Durable) }
    }

    pub fn read(machine: &Machine) -> Result<Registry> {
        let path = Registry::path(machine);
        let why = match files::read_json::<Registry>(&path) {
            Ok(Some(registry)) if registry.format == FORMAT => return Ok(registry),
            Ok(Some(Registry { format, .. })) => format!("it has format {format}, and this release reads {FORMAT}"),
            Ok(None) => "it is missing".into(),
            Err(Error::Damaged { why, .. }) => why,
            Err(error) => return Err(error),
        };
        Err(Error::Refused(format!(
            "cannot use {}: {why}. Put it back from a copy. Or remove it, run `ironpage machine invite`, and let all machines join again",
            path.display()
        )))
    }

    /// Commands and the agent both change the file.
    pub fn change<T>(machine: &Machine, change: impl FnOnce(&mut Registry) -> Result<T>) -> Result<T> {
        let _lock = lock(machine)?;
        let mut registry = Registry::read(machine)?;
        let done = change(&mut registry)?;
        files::write_json(&Registry::path(machine), &registry, Lasting::Durable).map(|()| done)
    }

    pub fn entry(&self, id: MachineId) -> Option<&Entry> {
        self.machines.iter().find(|entry| entry.id == id)
    }

    /// `None` for a machine that has left.
    pub fn policy(&self, id: MachineId) -> Option<Policy> {
        if id == MachineId::HOST { Some(self.host) } else { self.entry(id).map(|entry| entry.policy) }
    }
}

fn lock(machine: &Machine) -> Result<File> {
    let path = Registry::path(machine).with_extension("lock");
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
}
