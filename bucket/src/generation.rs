//! Decides which pageserver owns a tenant. Each safekeeper has a register for the tenant, and a claim counts while a majority of
//! the registers hold exactly this claim.
//!
//! A claim takes two rounds: one writes it, and a later one confirms it. The second round makes it safe to replace a lost
//! register (see [`Round::is_unanimous`]).

use ironpage_layout::bucket::{Claim, Generation, Register, Version};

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

/// What one safekeeper says.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Answer {
    Silent,
    /// It has no register, and so takes no part. `process` identifies this run of the safekeeper.
    Blank {
        process: u64,
    },
    Holds(Register),
}

/// The answers to one question: one for each safekeeper.
#[derive(Clone, Debug)]
pub struct Round(pub Vec<Answer>);

impl Round {
    pub fn registers(&self) -> impl Iterator<Item = &Register> {
        self.0.iter().filter_map(|answer| if let Answer::Holds(register) = answer { Some(register) } else { None })
    }

    /// The positions and processes of the safekeepers without a register.
    pub fn blanks(&self) -> impl Iterator<Item = (usize, u64)> {
        (0..)
            .zip(&self.0)
            .filter_map(|(at, answer)| if let Answer::Blank { process } = answer { Some((at, *process)) } else { None })
    }

    fn is_majority(&self, count: usize) -> bool {
        count > self.0.len() / 2
    }

    pub fn majority_answered(&self) -> bool {
        self.is_majority(self.registers().count() + self.blanks().count())
    }

    /// Whether a majority answered, and none of them has ever seen a claim. Only then may a new tenant get its registers.
    pub fn is_unclaimed(&self) -> bool {
        self.majority_answered() && self.registers().all(|register| *register == Register::default())
    }

    /// The number to claim, which is higher than `above`. `None` without a majority of registers.
    pub fn next_generation(&self, above: Generation) -> Option<Generation> {
        let highest = self.registers().map(|register| register.claim.generation).fold(above, Generation::max);
        highest.0.checked_add(1).map(Generation).filter(|_| self.is_majority(self.registers().count()))
    }

    /// Whether a majority holds this claim, with this version of the metadata or a newer one.
    pub fn confirms(&self, wanted: Register) -> bool {
        self.is_majority(self.registers().filter(|held| held.claim == wanted.claim && held.metadata >= wanted.metadata).count())
    }

    /// Whether so many registers refuse the claim that it can never be confirmed again.
    pub fn defeats(&self, claim: Claim) -> bool {
        let refusing = self.registers().filter(|held| accept(**held, Register { claim, ..**held }).is_none());
        !self.is_majority(self.0.len() - refusing.count())
    }

    /// Whether all safekeepers hold the claim, apart from a minority that was blank in the `earlier` round. These may then get a
    /// register with this claim. A higher claim that they have lost is on no other safekeeper yet, so its first round is not
    /// over, and its second round cannot count what was lost.
    pub fn is_unanimous(&self, claim: Claim, earlier: &Round) -> bool {
        let agrees = |(now, before): (&Answer, &Answer)| match now {
            Answer::Holds(held) => held.claim == claim,
            Answer::Blank { .. } => now == before,
            Answer::Silent => false,
        };
        self.is_majority(self.registers().count()) && self.0.iter().zip(&earlier.0).all(agrees)
    }

    /// The newest copy of the metadata.
    pub fn newest_metadata(&self) -> Version {
        self.registers().map(|register| register.metadata).max().unwrap_or_default()
    }
}
