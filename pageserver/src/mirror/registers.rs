//! Asks the safekeepers' registers of a tenant.

use super::MirrorError;
use crate::pool::Pool;
use crate::receiver::administer;
use ironpage_bucket::generation::{Answer, Round};
use ironpage_daemon::cli::Address;
use ironpage_daemon::frames::FrameError;
use ironpage_io::sync::channel;
use ironpage_layout::bucket::{Claim, Claimant, Generation, Inventory, Register, Version};
use ironpage_layout::wire::Kind;
use ironpage_layout::wire::register::{Operation, RegisterReply, RegisterRequest};
use ironpage_layout::{NodeId, TenantId, Term};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// How long one safekeeper may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
pub struct Registers<'a> {
    pub pool: &'a Pool,
    pub tenant: TenantId,
}

/// What a claim may assume.
#[derive(Clone, Copy)]
pub struct Claiming {
    /// Whether the tenant is new to these safekeepers, as far as the claimant knows.
    pub is_first: bool,
    pub above: Generation,
    /// The claimant is outdated if the safekeepers have newer metadata than this. `None` if it takes its state from them.
    pub copied: Option<Version>,
}

/// The same question for all safekeepers.
#[derive(Clone)]
struct Question {
    operation: Operation,
    register: Register,
    metadata: Rc<[u8]>,
    /// The earlier answers of the blank safekeepers that shall create a register.
    blanks: Vec<(usize, u64)>,
}

impl Question {
    fn of(operation: Operation) -> Question {
        Question { operation, register: Register::default(), metadata: Rc::default(), blanks: Vec::new() }
    }
}

struct Answers {
    round: Round,
    /// The bytes that followed each answer.
    bodies: Vec<Vec<u8>>,
    /// Why the other safekeepers do not count.
    reasons: Vec<String>,
}

impl Answers {
    fn no_quorum(&self) -> MirrorError {
        let why =
            if self.reasons.is_empty() { "another claim was made at the same time".into() } else { self.reasons.join("; ") };
        MirrorError::NoQuorum { why }
    }
}

impl Registers<'_> {
    /// The tenants that a majority of the safekeepers knows, and perhaps others.
    pub async fn tenants(pool: &Pool) -> Result<BTreeSet<TenantId>, MirrorError> {
        // This waits for all answers, because one of a majority may have lost its disk.
        let answers = Registers { pool, tenant: TenantId::default() }.ask(Question::of(Operation::List), |_| false).await;
        let ids = answers.bodies.iter().flat_map(|body| body.as_chunks().0).map(|id| TenantId(*id));
        answers.round.majority_answered().then(|| ids.collect()).ok_or_else(|| answers.no_quorum())
    }

    /// The first round of a claim. The claim counts only once it was confirmed.
    pub async fn claim(self, claiming: Claiming) -> Result<Claim, MirrorError> {
        let check = |round: &Round| match claiming.copied {
            Some(copied) if round.newest_metadata() > copied => Err(MirrorError::Outdated { holder: "the safekeepers have" }),
            _ => Ok(()),
        };
        let has_majority = |round: &Round| round.next_generation(claiming.above).is_some();
        let is_new = |round: &Round| claiming.is_first && round.is_unclaimed();
        let mut read = self.ask(Question::of(Operation::Read), |round| has_majority(round) || is_new(round)).await;
        if is_new(&read.round) {
            read =
                self.ask(Question { blanks: read.round.blanks().collect(), ..Question::of(Operation::Read) }, has_majority).await;
        }
        // An outdated pageserver must not even depose the present one.
        check(&read.round)?;
        let generation = read.round.next_generation(claiming.above).ok_or_else(|| read.no_quorum())?;
        let register = Register { claim: Claim { generation, claimant: Claimant(ironpage_io::random()) }, ..Register::default() };
        let written = self.ask(Question { register, ..Question::of(Operation::Write) }, |round| round.confirms(register)).await;
        check(&written.round)?;
        written.round.confirms(register).then_some(register.claim).ok_or_else(|| written.no_quorum())
    }

    pub async fn confirm(self, claim: Claim) -> Result<(), MirrorError> {
        self.confirm_with(Question { register: Register { claim, ..Register::default() }, ..Question::of(Operation::Read) }).await
    }

    /// Confirms a claim, and stores metadata at a majority.
    pub async fn store(self, claim: Claim, metadata: &Inventory) -> Result<(), MirrorError> {
        self.confirm_with(writing(claim, metadata)).await
    }

    /// Confirms a claim, and returns the newest metadata, if there is any.
    pub async fn fetch(self, claim: Claim) -> Result<Option<Inventory>, MirrorError> {
        let mut answers = self.ask(Question::of(Operation::Fetch), |_| false).await;
        if !answers.round.confirms(Register { claim, ..Register::default() }) {
            return Err(answers.no_quorum());
        }
        let version = answers.round.newest_metadata();
        let copies = answers.round.0.iter().zip(&answers.bodies);
        let mut newest = copies.filter(|(answer, _)| matches!(answer, Answer::Holds(held) if held.metadata == version));
        match newest.find_map(|(_, body)| Inventory::decode(body).ok().filter(|copy| copy.tenant == self.tenant)) {
            None if version != Version::default() => {
                answers.reasons.push("the newest copy of the metadata is damaged; stop the safekeeper that has it".into());
                Err(answers.no_quorum())
            }
            copy => Ok(copy.map(|copy| Inventory { version, ..copy })),
        }
    }

    /// Brings the registers up to date that have missed a write, and replaces lost ones. Returns whether all are up to date.
    pub async fn repair(self, claim: Claim, metadata: &Inventory) -> Result<bool, MirrorError> {
        let wanted = Answer::Holds(Register { claim, metadata: metadata.version, ..Register::default() });
        let before = self.ask(Question::of(Operation::Read), |_| false).await.round;
        let mut round = before.clone();
        if !round.defeats(claim) && round.0.iter().any(|answer| ![wanted, Answer::Silent].contains(answer)) {
            round = self.ask(writing(claim, metadata), |_| false).await.round;
            if round.blanks().next().is_some() && round.is_unanimous(claim, &before) {
                round =
                    self.ask(Question { blanks: round.blanks().collect(), ..writing(claim, metadata) }, |_| false).await.round;
            }
        }
        if round.defeats(claim) {
            return Err(MirrorError::Superseded);
        }
        if round.registers().any(|held| held.claim.generation > claim.generation) {
            return Err(MirrorError::Contested);
        }
        Ok(round.0.iter().all(|answer| *answer == wanted))
    }

    async fn confirm_with(self, question: Question) -> Result<(), MirrorError> {
        let wanted = question.register;
        match self.ask(question, |round| round.confirms(wanted)).await {
            answers if answers.round.confirms(wanted) => Ok(()),
            answers if answers.round.defeats(wanted.claim) => Err(MirrorError::Superseded),
            answers => Err(answers.no_quorum()),
        }
    }

    /// Asks all at once. Returns when all have answered or failed, or as soon as the answers are enough. The other requests go on.
    async fn ask(self, question: Question, is_enough: impl Fn(&Round) -> bool) -> Answers {
        let safekeepers = self.pool.addresses();
        let (count, tenant) = (safekeepers.len(), self.tenant);
        let (sender, mut results) = channel(count.max(1));
        for (at, address) in safekeepers.iter().cloned().enumerate() {
            let (question, sender) = (question.clone(), sender.clone());
            drop(ironpage_io::spawn(
                async move { sender.send((at, ask_one(&address, at, tenant, &question).await)).await.is_ok() },
            ));
        }
        drop(sender);
        let mut answers =
            Answers { round: Round(vec![Answer::Silent; count]), bodies: vec![Vec::new(); count], reasons: Vec::new() };
        let mut nodes = BTreeSet::new();
        while !is_enough(&answers.round)
            && let Some((at, result)) = results.recv().await
        {
            match result {
                Ok((node, _)) if !nodes.insert(node) => answers.reasons.push(format!("two addresses lead to safekeeper {node}")),
                Ok((node, (answer, body))) => {
                    if matches!(answer, Answer::Blank { .. }) && question.operation != Operation::List {
                        answers.reasons.push(format!("safekeeper {node} has no register for the tenant"));
                    }
                    (answers.round.0[at], answers.bodies[at]) = (answer, body);
                }
                Err(error) => answers.reasons.push(error.to_string()),
            }
        }
        answers.reasons.sort();
        answers
    }
}

fn writing(claim: Claim, metadata: &Inventory) -> Question {
    let register = Register { claim, metadata: metadata.version, ..Register::default() };
    Question { register, metadata: metadata.encode().into(), ..Question::of(Operation::Write) }
}

async fn ask_one(
    address: &Address,
    at: usize,
    tenant: TenantId,
    question: &Question,
) -> Result<(NodeId, (Answer, Vec<u8>)), FrameError> {
    let process = question.blanks.iter().find(|(blank, _)| *blank == at).map(|(_, process)| *process);
    let request = RegisterRequest {
        tenant,
        operation: process.map_or(question.operation, |_| Operation::Create),
        register: question.register,
        process: process.unwrap_or_default(),
        length: (question.metadata.len() as u32).into(),
    };
    administer(address, tenant, ANSWER_MAX, async |reader, writer| {
        writer.send(Kind::RegisterRequest, 1, Term(0), |out| request.encode(out)).await?;
        writer.send_parts(1, &question.metadata).await?;
        let reply = RegisterReply::decode(reader.expect(&[Kind::RegisterReply], "RegisterReply").await?.payload);
        let reply = reply.map_err(|error| reader.malformed(error))?;
        let answer = reply.register.map_or(Answer::Blank { process: reply.process }, Answer::Holds);
        Ok((answer, reader.parts(reply.length.get()).await?))
    })
    .await
}
