//! Wins a generation, and finds out who the members are.
//!
//! After a look at the registers, a claim takes two rounds: one writes it, and a later one confirms it. The second round makes it
//! safe to replace a lost register (see [`Round::replaceable`]).

use super::{GenerationOwnership, Link, Question, Refusal, Round};
use ironpage_layout::bucket::{Claim, Claimant, Generation, Register, Version};
use ironpage_layout::members::Membership;
use ironpage_layout::wire::register::Operation;

/// The claimant, and its knowledge of the tenant before it claims a generation.
#[derive(Clone, Copy)]
pub struct Claiming {
    pub claimant: Claimant,
    pub novelty: Novelty,
    /// The generation must be above the first, and at most the second.
    pub above: Generation,
    pub at_most: Generation,
    /// The claimant is outdated if the safekeepers have newer metadata than this. `None` if it takes its state from them.
    pub copied: Option<Version>,
}

/// Whether the tenant is new to these safekeepers, as far as the claimant knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Novelty {
    New,
    /// A safekeeper has a register, but perhaps nobody has claimed it yet.
    Listed,
    Old,
}

/// The metadata is not stored yet when this returns, so the next claim may find the same value.
pub async fn claim(link: &impl Link, claiming: Claiming) -> Result<GenerationOwnership, Refusal> {
    let check = |round: &Round| match claiming.copied {
        Some(copied) if round.newest().metadata > copied => Err(Refusal::Outdated),
        _ => Ok(()),
    };
    let read = look(link, claiming.novelty).await;
    let highest = read.registers().map(|register| register.claim.generation).fold(claiming.above, Generation::max);
    if highest >= claiming.at_most {
        return Err(Refusal::Exceeded);
    }
    // An outdated pageserver must not even depose the present one.
    check(&read)?;
    let has_quorum = read.newest_with_quorum(|_| true).is_some() || read.remains(read.newest().membership).is_some();
    let number = has_quorum.then_some(highest.0 + 1).ok_or_else(|| read.no_quorum(read.newest().membership))?;
    let claim = Claim { generation: Generation(number), claimant: claiming.claimant };

    let won = |round: &Round| round.newest_with_quorum(|held| held.claim == claim);
    let question = Question { register: Register { claim, ..Register::default() }, ..Question::of(Operation::Write) };
    let written = link.ask(question, |round| won(round).is_some()).await;
    check(&written)?;
    let newest = written.newest();
    let without_abandoned = || {
        let membership = written.remains(newest.membership).filter(|_| written.is_undisputed(claim))?;
        Some(Register { membership, ..newest })
    };
    let found = won(&written).or_else(without_abandoned).ok_or_else(|| written.no_quorum(newest.membership))?;

    // A newer value here shows that the first round has counted a register that was lost since.
    let confirms = |round: &Round| {
        let supports = |node| round.register(node).is_some_and(|held| held.claim == claim && held.metadata <= found.metadata);
        round.is_quorum(found.membership, supports)
    };
    let confirmed = link.ask(Question::of(Operation::Read), confirms).await;
    check(&confirmed)?;
    confirms(&confirmed)
        .then(|| GenerationOwnership::new(Register { claim, ..found }))
        .ok_or_else(|| confirmed.no_quorum(found.membership))
}

/// Reads the registers. Creates them first if the tenant is new, or if all of them are abandoned.
async fn look(link: &impl Link, novelty: Novelty) -> Round {
    let has_quorum = |round: &Round| round.newest_with_quorum(|_| true).is_some();
    // The quick safekeepers may be blank newcomers. A register is on two others, unless one of these is abandoned.
    let is_new =
        |round: &Round| round.silent() <= usize::from(!round.has_abandoned()) && first_membership(round, novelty).is_some();
    let read = link.ask(Question::of(Operation::Read), |round| has_quorum(round) || is_new(round)).await;
    let first = first_membership(&read, novelty);
    let anew = || read.begins_anew(read.newest().membership).filter(|_| !has_quorum(&read));
    let Some(membership) = first.or_else(anew) else { return read };
    let blanks = read.blanks(|node| read.is_member(membership, node));
    if blanks.is_empty() {
        return read;
    }
    // Former members may still have registers. The new ones must not give out their numbers again.
    let claim = read.registers().map(|held| held.claim).max_by_key(|claim| claim.generation).unwrap_or_default();
    let create =
        Question { register: Register { claim, membership, ..Register::default() }, blanks, ..Question::of(Operation::Read) };
    link.ask(create, |round| first.is_some() && has_quorum(round)).await
}

/// The members of a tenant that nobody has ever claimed, if a quorum of them has answered. A claimant finishes the creation that
/// another has begun, even if its own roster is different.
fn first_membership(round: &Round, novelty: Novelty) -> Option<Membership> {
    let begun = round.registers().next().map(|register| register.membership);
    let is_allowed = match novelty {
        Novelty::New => true,
        Novelty::Listed => begun.is_some(),
        Novelty::Old => round.silent() == 0 && round.has_abandoned(),
    };
    let is_unclaimed = round.registers().all(|held| held.claim == Claim::default() && held.metadata == Version::default());
    let membership = begun.or(round.roster.as_ref().map(|roster| Membership::first(roster.staying()))).unwrap_or_default();
    (is_allowed && is_unclaimed && round.is_quorum(membership, |_| true)).then_some(membership)
}
