//! Carries questions to the safekeepers' registers of a tenant. `ironpage_bucket::generation` decides what to ask.

use super::MirrorError;
use crate::pool::Pool;
use crate::receiver::administer_node;
use crate::unanswered::QUESTIONS_MAX;
use ironpage_bucket::generation::{Answer, GenerationOwnership, Link, Question, Round};
use ironpage_daemon::cli::Address;
use ironpage_daemon::frames::FrameError;
use ironpage_daemon::hedge::HEAD_START;
use ironpage_io::futures::{First, race};
use ironpage_io::sync::channel;
use ironpage_io::time::timeout;
use ironpage_layout::bucket::{Generation, Inventory, Version};
use ironpage_layout::members::Roster;
use ironpage_layout::wire::Kind;
use ironpage_layout::wire::register::{Operation, RegisterReply, RegisterRequest};
use ironpage_layout::{NodeId, TenantId, Term};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// How long one safekeeper may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Number of copies of a tenant's metadata that are on their way to one safekeeper. A store waits only for a quorum, so a stream of
/// changes would pile up connections to a safekeeper that hangs.
const COPIES_MAX: usize = 16;

/// A safekeeper that does not answer, or has no copy yet, is in neither list.
pub struct Copies {
    pub intact: Vec<NodeId>,
    pub damaged: Vec<NodeId>,
    pub have_all_answered: bool,
}

/// This is a handle: clones share the limit on copies.
#[derive(Clone)]
pub struct Registers {
    pool: Pool,
    tenant: TenantId,
    /// For each address, a token of which every copy on its way holds a clone.
    copies: Rc<RefCell<BTreeMap<String, Rc<()>>>>,
    ends_with_roster: bool,
}

impl Registers {
    pub fn new(pool: &Pool, tenant: TenantId) -> Registers {
        Registers { pool: pool.clone(), tenant, copies: Rc::default(), ends_with_roster: false }
    }

    /// The same registers, but a question stops waiting for answers when the roster changes.
    pub fn until_roster_changes(&self) -> Registers {
        Registers { ends_with_roster: true, ..self.clone() }
    }

    /// All tenants that have metadata at the safekeepers, and perhaps others.
    pub async fn tenants(pool: &Pool) -> Result<BTreeSet<TenantId>, MirrorError> {
        // One of a majority may have lost its disk, so the others get a moment too. Lists that are all empty may end a recovery.
        let is_enough = |round: &Round| round.lists_all_tenants() && round.bodies.values().any(|tenants| !tenants.is_empty());
        let registers = Registers::new(pool, TenantId::default());
        let mut round = registers.ask_and_linger(Question::of(Operation::List), is_enough, HEAD_START).await;
        if !round.lists_all_tenants() {
            round.failures.sort();
            return Err(MirrorError::Unlisted { why: round.failures.join("; ") });
        }
        Ok(round.bodies.values().flat_map(|body| body.as_chunks().0).map(|id| TenantId(*id)).collect())
    }

    /// Fails with the reasons unless most safekeepers answer a question that costs them nothing.
    pub async fn reach_majority(pool: &Pool) -> Result<(), String> {
        // In a list of more than three, or during a change, half of them may be enough for every tenant.
        let is_enough = |round: &Round| 2 * round.answers.len() >= round.asked;
        let mut round = Registers::new(pool, TenantId::default()).ask(Question::of(Operation::Read), is_enough).await;
        round.failures.sort();
        if is_enough(&round) { Ok(()) } else { Err(round.failures.join("; ")) }
    }

    /// The highest generation and the newest metadata, without a claim. They may be out of date at once.
    pub async fn peek(&self) -> Result<(Generation, Option<Inventory>), MirrorError> {
        let mut round = self.ask_and_linger(Question::of(Operation::Fetch), Round::lists_all_tenants, HEAD_START).await;
        if !round.lists_all_tenants() {
            round.failures.sort();
            return Err(MirrorError::Unlisted { why: round.failures.join("; ") });
        }
        let held =
            round.answers.iter().filter_map(|(node, it)| if let Answer::Holds(held) = it { Some((node, held)) } else { None });
        let copies = held.clone().filter_map(|(node, held)| Some((held.metadata, self.decode(round.bodies.get(node)?)?)));
        let newest = copies.max_by_key(|(version, _)| *version).map(|(_, copy)| copy);
        Ok((held.map(|(_, held)| held.claim.generation).max().unwrap_or_default(), newest))
    }

    /// Confirms a claim, and returns the newest metadata, if there is any.
    pub async fn fetch(&self, ownership: &GenerationOwnership) -> Result<Option<Inventory>, MirrorError> {
        match ownership.fetch(self, |bytes| self.decode(bytes)).await? {
            (version, None) if version != Version::default() => Err(MirrorError::DamagedCopies { file: self.file(), version }),
            (version, copy) => Ok(copy.map(|copy| Inventory { version, ..copy })),
        }
    }

    /// Reads each safekeeper's copy of the metadata.
    pub async fn check_copies(&self) -> Copies {
        let round = self.ask(Question::of(Operation::Fetch), |_| false).await;
        let has_copy = |node| matches!(round.answers.get(node), Some(Answer::Holds(held)) if held.metadata != Version::default());
        let holders = round.bodies.keys().filter(|node| has_copy(*node));
        let (intact, damaged) = holders.partition(|node| self.decode(&round.bodies[*node]).is_some());
        Copies { intact, damaged, have_all_answered: round.answers.len() == round.asked }
    }

    /// Where a safekeeper's directory has its copy of the metadata.
    pub fn file(&self) -> String {
        format!("registers/{}.metadata", self.tenant)
    }

    /// The metadata that a claim has found, from the first safekeeper that sends it. `None` if a majority answers and none can read it.
    pub async fn fetch_inherited(&self, ownership: &GenerationOwnership) -> Result<Option<Inventory>, MirrorError> {
        let find = |round: &Round| {
            let holds =
                |node| matches!(round.answers.get(node), Some(Answer::Holds(held)) if held.metadata == ownership.inherited());
            let mut copies = round.bodies.iter().filter(|(node, _)| holds(*node));
            copies.find_map(|(_, bytes)| self.decode(bytes))
        };
        let copy = find(&self.ask(Question::of(Operation::Fetch), |round| find(round).is_some()).await);
        if copy.is_none() {
            ownership.confirm(self).await?;
        }
        Ok(copy)
    }

    fn decode(&self, bytes: &[u8]) -> Option<Inventory> {
        Inventory::decode(bytes).ok().filter(|copy| copy.tenant == self.tenant)
    }

    /// A place among the copies that are on their way to `address`. `None` if there is none left.
    fn place_for_copy(&self, address: &Address) -> Option<Rc<()>> {
        let mut copies = self.copies.borrow_mut();
        copies.retain(|_, token| Rc::strong_count(token) > 1);
        let token = copies.entry(address.text.clone()).or_default();
        (Rc::strong_count(token) <= COPIES_MAX).then(|| token.clone())
    }

    /// Like [`Link::ask`], but gives the other safekeepers `linger` more once the answers are enough.
    async fn ask_and_linger(&self, question: Question, is_enough: impl Fn(&Round) -> bool, linger: Duration) -> Round {
        let (safekeepers, tenant, mut changed) = (self.pool.addresses(), self.tenant, self.pool.changed());
        let mut round = Round { roster: self.pool.roster(), asked: safekeepers.len(), ..Round::default() };
        let (sender, mut results) = channel(round.asked.max(1));
        for address in safekeepers.iter().cloned() {
            let place = if question.metadata.is_empty() { Some(Rc::default()) } else { self.place_for_copy(&address) };
            let Some(place) = place else {
                round.failures.push(format!("{} has not taken the last {COPIES_MAX} copies of the metadata yet", address.text));
                continue;
            };
            let Some(open) = self.pool.unanswered().begin(&address) else {
                round.failures.push(format!("{} has not answered the last {QUESTIONS_MAX} questions yet", address.text));
                continue;
            };
            let (question, sender) = (question.clone(), sender.clone());
            drop(ironpage_io::spawn(async move {
                let result = ask_one(&address, tenant, &question).await.inspect(|_| open.answered());
                drop(place);
                sender.send(result).await.is_ok()
            }));
        }
        drop(sender);
        // Returns false once no more answers come.
        let mut receive = async |round: &mut Round| {
            let result = match self.ends_with_roster {
                true => race(results.recv(), &mut changed).await,
                false => First::Left(results.recv().await),
            };
            match result {
                First::Left(Some(Ok((node, _)))) if round.answers.contains_key(&node) => {
                    round.failures.push(format!("two addresses lead to safekeeper {node}"));
                }
                First::Left(Some(Ok((node, (answer, body))))) => {
                    round.answers.insert(node, answer);
                    round.bodies.insert(node, body);
                }
                First::Left(Some(Err(error))) => round.failures.push(error.to_string()),
                First::Left(None) => return false,
                First::Right(()) => {
                    round.failures.push("the safekeeper list has changed".into());
                    return false;
                }
            }
            true
        };
        while !is_enough(&round) && receive(&mut round).await {}
        if !linger.is_zero() && is_enough(&round) {
            let _ = timeout(linger, async { while receive(&mut round).await {} }).await;
        }
        round
    }
}

impl Link for Registers {
    fn roster(&self) -> Option<Rc<Roster>> {
        self.pool.roster()
    }

    async fn ask(&self, question: Question, is_enough: impl Fn(&Round) -> bool) -> Round {
        self.ask_and_linger(question, is_enough, Duration::ZERO).await
    }
}

async fn ask_one(address: &Address, tenant: TenantId, question: &Question) -> Result<(NodeId, (Answer, Vec<u8>)), FrameError> {
    administer_node(address, tenant, ANSWER_MAX, async |node, reader, writer| {
        let process = question.blanks.get(&node).copied();
        let request = RegisterRequest {
            tenant,
            operation: process.map_or(question.operation, |_| Operation::Create),
            register: question.register,
            process: process.unwrap_or_default(),
            length: (question.metadata.len() as u32).into(),
        };
        writer.send(Kind::RegisterRequest, 1, Term(0), |out| request.encode(out)).await?;
        writer.send_parts(1, &question.metadata).await?;
        let reply = RegisterReply::decode(reader.expect(&[Kind::RegisterReply], "RegisterReply").await?.payload);
        let reply = reply.map_err(|error| reader.malformed(error))?;
        let answer = reply.register.map_or(Answer::Blank { process: reply.process }, Answer::Holds);
        Ok((answer, reader.parts(reply.length.get()).await?))
    })
    .await
}
