//! The machines that watch each other.

use serde::{Deserialize, Serialize};

/// A machine that joins gets a new random id, so its earlier certificates do not count again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct MachineId(pub u64);

impl MachineId {
    /// Whichever machine is the pageserver host.
    pub const HOST: MachineId = MachineId(0);
    /// Stands for the machine of an endpoint whose record was lost. No machine gets this id.
    pub const UNKNOWN: MachineId = MachineId(1);

    /// The CA puts no name under `.ironpage.internal` into any other certificate.
    pub fn in_certificate(self) -> String {
        format!("m{}.machine.ironpage.internal", self.0)
    }
}

/// Each list begins with the pageserver host, and is in the order of preference.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Group {
    pub machines: Vec<MachineId>,
    /// These watch all machines, and elect the scheduler.
    pub voters: Vec<MachineId>,
    /// The voters that can be the scheduler.
    pub candidates: Vec<MachineId>,
    /// The operator's maintenance switch. Verdicts are still reached, but nothing follows from new ones.
    pub is_paused: bool,
}

/// A cluster without failover: the host needs only its own vote.
impl Default for Group {
    fn default() -> Group {
        let host = || vec![MachineId::HOST];
        Group { machines: host(), voters: host(), candidates: host(), is_paused: false }
    }
}

impl Group {
    pub fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// The machines with which `own` exchanges heartbeats. Both call, because a firewall may block only one direction.
    pub fn peers_of(&self, own: MachineId) -> impl Iterator<Item = MachineId> {
        let all = if self.voters.contains(&own) { &self.machines } else { &self.voters };
        all.iter().copied().filter(move |other| *other != own && self.machines.contains(&own))
    }

    pub(crate) fn rank(&self, machine: MachineId) -> usize {
        self.machines.iter().position(|other| *other == machine).unwrap_or(usize::MAX)
    }
}
