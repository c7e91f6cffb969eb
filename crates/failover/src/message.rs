//! Heartbeats. They may be lost, late or out of order. Machines are upgraded one at a time, so a new field needs a default.

use crate::MachineId;
use crate::verdicts::Findings;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Numbers the elections of the scheduler. The pageserver host has term 0 without one.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Term(pub u32);

impl Term {
    /// The lowest placement number of a scheduler that has begun in this term. Earlier ones leave it 4,096 numbers ahead.
    pub fn first_placement(self) -> u32 {
        self.0.saturating_mul(1 << 12)
    }
}

/// A silence that the operator has caused. The voters do not count it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Absence {
    Restart,
    UntilBack,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Beat {
    /// Asks for a lease as the scheduler.
    pub(crate) claim: Option<Term>,
    /// The sender will never again use a lease of this term.
    pub(crate) released: Option<Term>,
    pub(crate) absence: Option<Absence>,
    /// Whether the sender's pageserver and API run, which a scheduler needs.
    pub(crate) is_able: bool,
    /// Only from the holder of the lease.
    pub(crate) findings: Option<Findings>,
}

/// Only the replies of voters say more than that the machine lives.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Reply {
    pub(crate) vote: (Term, MachineId),
    /// For this long it votes for no other machine. Zero refuses the claim.
    pub(crate) lease_ms: u64,
    /// Whether it would vote for a new scheduler.
    pub(crate) is_free: bool,
    pub(crate) testimony: Testimony,
    /// Whether its scheduler has taken the caller out of service. The caller may not hear that scheduler.
    #[serde(default)]
    pub(crate) is_caller_out: bool,
    /// See [`crate::Node::edition`].
    #[serde(default)]
    pub(crate) edition: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Testimony {
    pub unheard: BTreeSet<MachineId>,
    /// The unheard machines that have been silent for `MISSED_AFTER` without announcing an absence.
    pub missed: BTreeSet<MachineId>,
}
