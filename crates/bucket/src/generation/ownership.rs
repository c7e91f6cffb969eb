//! Keeps a generation that was won: confirms it, stores metadata, repairs registers, and moves them to other safekeepers.
//!
//! A successor may find any value that the owner has sent since its last confirmed one. The owner therefore counts the answers of
//! a set of safekeepers that is part of all these memberships. It changes that set only after a joint membership was confirmed by
//! both of its sets. Until then, nothing but the move itself depends on the newcomers.

use super::round::resolve;
use super::{Link, Question, Refusal, Round};
use ironpage_layout::NodeId;
use ironpage_layout::bucket::{Claim, Register, Version};
use ironpage_layout::members::{Members, Membership, Roster};
use ironpage_layout::wire::register::Operation;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// A tenant's encoded metadata. Its version is higher than that of every earlier value, and the pageserver's disk has noted it.
pub struct Value {
    pub version: Version,
    pub metadata: Rc<[u8]>,
}

/// A generation that a pageserver has won. [`Self::confirm`] and [`Self::store`] may run at any time. [`Self::follow`] and
/// [`Self::repair`] must take turns, after the first store has succeeded.
pub struct GenerationOwnership {
    claim: Claim,
    /// The version that the claim has found.
    inherited: Version,
    /// Its quorum confirms. It is joint only until an inherited joint membership has been stored again.
    counted: Cell<Membership>,
    /// The membership of the next value.
    proposed: Cell<Membership>,
    /// The last confirmed membership, or the joint one that was sent since.
    shown: Cell<Option<Membership>>,
    /// The write of the last value.
    sent: RefCell<Question>,
}

impl GenerationOwnership {
    pub(super) fn new(found: Register) -> GenerationOwnership {
        GenerationOwnership {
            claim: found.claim,
            inherited: found.metadata,
            counted: Cell::new(found.membership),
            proposed: Cell::new(found.membership),
            shown: Cell::new(None),
            sent: RefCell::new(Question::of(Operation::Read)),
        }
    }

    pub fn claim(&self) -> Claim {
        self.claim
    }

    /// The version of the metadata that the safekeepers had at the claim.
    pub fn inherited(&self) -> Version {
        self.inherited
    }

    /// The safekeepers that a successor may need. `None` before the first store, and if all addresses count.
    pub fn membership(&self, roster: Option<&Roster>) -> Option<Membership> {
        self.shown.get().map(|shown| resolve(shown, roster)).filter(Membership::is_set)
    }

    /// Succeeds only if no later generation was confirmed before the call.
    pub async fn confirm(&self, link: &impl Link) -> Result<(), Refusal> {
        self.confirm_by(link, Question::of(Operation::Read), self.counted.get()).await
    }

    /// Confirms the claim, and stores metadata where every successor finds it.
    pub async fn store(&self, link: &impl Link, value: Value) -> Result<(), Refusal> {
        let (counted, proposed) = (self.counted.get(), self.proposed.get());
        self.confirm_by(link, self.next_write(value), counted).await?;
        if self.proposed.get() == proposed {
            self.shown.set(Some(proposed));
            // No successor can now find a predecessor's end of the move, so either set may go on.
            self.counted.update(|counted| Membership { next: Members::default(), ..counted });
        }
        Ok(())
    }

    /// Confirms the claim. Returns the newest version of the metadata, and a copy of it, unless `decode` refuses all of them.
    pub async fn fetch<T>(&self, link: &impl Link, decode: impl Fn(&[u8]) -> Option<T>) -> Result<(Version, Option<T>), Refusal> {
        let counted = self.counted.get();
        let confirmed = |round: &Round| {
            let version = round.newest().metadata;
            let is_newest = |node: NodeId| round.register(node).is_some_and(|held| held.metadata == version);
            let copy = || round.bodies.iter().filter(|(node, _)| is_newest(**node)).find_map(|(_, body)| decode(body));
            (round.confirms(counted, self.claim, Version::default()) && version >= self.inherited).then(|| (version, copy()))
        };
        let is_enough =
            |round: &Round| confirmed(round).is_some_and(|(version, copy)| copy.is_some() || version == Version::default());
        let round = link.ask(Question::of(Operation::Fetch), is_enough).await;
        confirmed(&round).ok_or_else(|| round.no_quorum(counted))
    }

    /// Moves the register to the staying safekeepers. A move that fails is rolled back, so a successor does not need the newcomers.
    /// `fresh` must not wait between its choice of a version and its return, unless it makes all other choices wait too.
    pub async fn follow<E: From<Refusal>>(&self, link: &impl Link, fresh: impl AsyncFn() -> Result<Value, E>) -> Result<(), E> {
        self.give_up_abandoned(link).await?;
        let moved = self.hand_over(link, &fresh).await;
        if self.proposed.get().is_joint() {
            self.proposed.update(|joint| joint.followed_by(self.counted.get().members, Members::default()));
        }
        if self.shown.get() != Some(self.proposed.get()) {
            self.store(link, fresh().await?).await?;
        }
        moved
    }

    /// Brings the registers up to date that have missed a write, and replaces lost ones. Returns whether all are up to date.
    pub async fn repair(&self, link: &impl Link) -> Result<bool, Refusal> {
        let (round, version) = self.spread(link, |_| false).await?;
        let counted = self.counted.get();
        if round.answers.keys().any(|node| self.needs(&round, *node) && self.is_outbid(&round, *node)) {
            return Err(Refusal::Contested);
        }
        Ok(round.is_unanimous(counted, |node| round.holds(node, self.claim, version)))
    }

    /// Makes the staying safekeepers the counted ones, through a joint membership.
    async fn hand_over<E: From<Refusal>>(&self, link: &impl Link, fresh: impl AsyncFn() -> Result<Value, E>) -> Result<(), E> {
        let Some(roster) = link.roster() else { return Ok(()) };
        let (members, target) = (resolve(self.counted.get(), Some(&roster)).members, roster.staying());
        if members == target {
            return Ok(());
        }
        self.admit(link, members, target).await?;
        // The operator may stop the newcomers as soon as the roster and the shown membership agree.
        let check_target = || match link.roster() {
            Some(roster) if roster.staying() == target => Ok(()),
            _ => Err(Refusal::NotMoved { why: "the safekeeper list has changed again".into() }),
        };
        let value = fresh().await?;
        check_target()?;
        let joint = resolve(self.proposed.get(), Some(&roster)).followed_by(members, target);
        self.counted.update(|counted| resolve(counted, Some(&roster)));
        self.shown.set(Some(joint));
        self.proposed.set(joint);
        if !skips_joint_step() {
            self.confirm_by(link, self.next_write(value), joint).await?;
        }
        check_target()?;
        self.counted.set(joint.followed_by(target, Members::default()));
        Ok(())
    }

    /// Gives all newcomers a register. They are no members yet, so nothing that they say counts.
    async fn admit(&self, link: &impl Link, members: Members, target: Members) -> Result<(), Refusal> {
        let (counted, newcomers) = (self.counted.get(), || target.ids().filter(|node| !members.has(*node)));
        let holds = |round: &Round, node| round.holds(node, self.claim, Version::default());
        let is_enough = |round: &Round| {
            newcomers().all(|node| round.has_answered(node))
                && round.is_quorum(counted, |node| holds(round, node))
                && target.is_majority(|node| holds(round, node) || !members.has(node))
        };
        let (round, _) = self.spread(link, is_enough).await?;
        if !round.is_quorum(counted, |node| holds(&round, node)) {
            Err(round.no_quorum(counted))
        } else if newcomers().any(|node| self.is_outbid(&round, node)) {
            Err(Refusal::Contested)
        } else if is_enough(&round) && newcomers().all(|node| holds(&round, node)) {
            Ok(())
        } else {
            Err(Refusal::NotMoved { why: round.reasons(Membership::first(target)) })
        }
    }

    /// Counts only the survivors from now on, if the members have no quorum without the abandoned safekeepers.
    async fn give_up_abandoned(&self, link: &impl Link) -> Result<(), Refusal> {
        let counted = self.counted.get();
        if !link.roster().is_some_and(|roster| resolve(counted, Some(&roster)).ids().any(|node| roster.abandoned.has(node))) {
            return Ok(());
        }
        let has_quorum = |round: &Round| round.is_quorum(counted, |node| round.register(node).is_some());
        let read = self.ask(link, Question::of(Operation::Read), has_quorum).await?;
        let Some(remains) = read.remains(counted) else {
            return has_quorum(&read).then_some(()).ok_or_else(|| read.no_quorum(counted));
        };
        let blanks = read.blanks(|node| read.begins_anew(counted).is_some_and(|anew| anew.has(node)));
        let write = Question { blanks, ..self.sent.borrow().clone() };
        let written = self.ask(link, write, |_| false).await?;
        if !written.is_undisputed(self.claim) || !written.confirms(remains, self.claim, Version::default()) {
            return Err(written.no_quorum(counted));
        }
        let remains = resolve(self.proposed.get(), read.roster.as_deref()).followed_by(remains.members, Members::default());
        self.counted.set(remains);
        self.proposed.set(remains);
        Ok(())
    }

    /// Sends the last value again if a safekeeper lacks it, and creates the registers that may be created. Returns the last
    /// answers, and the value's version.
    async fn spread(&self, link: &impl Link, is_enough: impl Fn(&Round) -> bool) -> Result<(Round, Version), Refusal> {
        let before = self.ask(link, Question::of(Operation::Read), &is_enough).await?;
        // Taken only now, so that a new register gets every value that the lost one has acknowledged.
        let write = self.sent.borrow().clone();
        let version = write.register.metadata;
        if before.answers.keys().all(|node| !self.needs(&before, *node) || before.holds(*node, self.claim, version)) {
            return Ok((before, version));
        }
        let round = self.ask(link, write.clone(), &is_enough).await?;
        let blanks = round.replaceable(self.counted.get(), self.claim, &before);
        Ok((if blanks.is_empty() { round } else { self.ask(link, Question { blanks, ..write }, &is_enough).await? }, version))
    }

    /// Whether a safekeeper is a member, or shall become one.
    fn needs(&self, round: &Round, node: NodeId) -> bool {
        round.is_member(self.counted.get(), node) || round.is_staying(node)
    }

    fn is_outbid(&self, round: &Round, node: NodeId) -> bool {
        round.register(node).is_some_and(|held| held.claim.generation > self.claim.generation)
    }

    fn next_write(&self, Value { version, metadata }: Value) -> Question {
        assert!(version > self.sent.borrow().register.metadata, "one version would stand for two memberships");
        let register = Register { claim: self.claim, metadata: version, membership: self.proposed.get() };
        self.sent.replace(Question { register, metadata, ..Question::of(Operation::Write) });
        self.sent.borrow().clone()
    }

    async fn confirm_by(&self, link: &impl Link, question: Question, membership: Membership) -> Result<(), Refusal> {
        let version = question.register.metadata;
        let confirms = |round: &Round| round.confirms(membership, self.claim, version);
        let round = self.ask(link, question, confirms).await?;
        confirms(&round).then_some(()).ok_or_else(|| round.no_quorum(membership))
    }

    /// Fails only if the answers show that the claim is lost for good.
    async fn ask(&self, link: &impl Link, question: Question, is_enough: impl Fn(&Round) -> bool) -> Result<Round, Refusal> {
        let round = link.ask(question, is_enough).await;
        if round.defeats(self.counted.get(), self.claim) { Err(Refusal::Superseded) } else { Ok(round) }
    }
}

#[cfg(test)]
use super::tests::skips_joint_step;

/// The model plants this bug, to show that it would find it.
#[cfg(not(test))]
fn skips_joint_step() -> bool {
    false
}
