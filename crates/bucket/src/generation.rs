//! Decides which pageserver owns a tenant. Safekeepers keep a register for the tenant, and a claim counts while a quorum of the
//! *members* holds exactly this claim. The register's newest value says who the members are.
//!
//! This file has a safekeeper's rule. `round` counts answers, `claim` wins a [`GenerationOwnership`], and `ownership` keeps it
//! and moves the register. They ask their questions through a [`Link`]. docs/internals/bucket-design.md says why a move is safe.

mod claim;
mod ownership;
mod round;
#[cfg(test)]
mod tests;

pub use claim::{Claiming, Novelty, claim};
pub use ownership::{GenerationOwnership, Value};
pub use round::{Answer, Round};

use ironpage_layout::NodeId;
use ironpage_layout::bucket::Register;
use ironpage_layout::members::Roster;
use ironpage_layout::wire::register::Operation;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The register after a request to write `wanted`. `None` if the request is refused.
pub fn accept(held: Register, wanted: Register) -> Option<Register> {
    let generation = wanted.claim.generation;
    // Only the winner of a first round stores metadata. It replaces a claim of the same number that never got so far.
    let has_won =
        generation == held.claim.generation && generation == wanted.metadata.generation && generation > held.metadata.generation;
    let is_allowed = generation > held.claim.generation || wanted.claim == held.claim || has_won;
    is_allowed.then_some(if wanted.metadata > held.metadata { wanted } else { Register { claim: wanted.claim, ..held } })
}

/// The register that a request to create `wanted` begins with.
pub fn empty(wanted: Register) -> Register {
    Register { membership: wanted.membership, ..Register::default() }
}

/// A pageserver's way to one tenant's registers.
pub trait Link {
    /// `None` if the pageserver has a fixed list of safekeepers.
    fn roster(&self) -> Option<Rc<Roster>>;

    /// Asks all safekeepers at once. Returns when all have answered or failed, or as soon as the answers are enough. The other
    /// requests may still arrive.
    fn ask(&self, question: Question, is_enough: impl Fn(&Round) -> bool) -> impl Future<Output = Round>;
}

/// The same question for all safekeepers.
#[derive(Clone)]
pub struct Question {
    pub operation: Operation,
    pub register: Register,
    pub metadata: Rc<[u8]>,
    /// These safekeepers shall create a register instead, if they are still the process that was blank.
    pub blanks: BTreeMap<NodeId, u64>,
}

impl Question {
    pub fn of(operation: Operation) -> Question {
        Question { operation, register: Register::default(), metadata: Rc::default(), blanks: BTreeMap::new() }
    }
}

/// Why the registers do not allow a step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Refusal {
    NoQuorum {
        why: String,
    },
    /// The claim can never be confirmed again.
    Superseded,
    /// A register holds a higher claim, which has no quorum.
    Contested,
    /// The registers have newer metadata than the claimant.
    Outdated,
    /// The registers have seen a generation that leaves the claimant no number.
    Exceeded,
    /// The safekeepers of the roster cannot take the register over yet.
    NotMoved {
        why: String,
    },
}
