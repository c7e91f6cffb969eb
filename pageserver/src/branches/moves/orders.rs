//! Sends the mover's orders to safekeepers.

use super::Branches;
use crate::metadata::BranchRecord;
use crate::receiver::administer;
use ironpage_consensus::mover::Answer;
use ironpage_daemon::frames::FrameError;
use ironpage_io::spawn;
use ironpage_io::sync::channel;
use ironpage_io::time::sleep;
use ironpage_layout::members::{Announcement, Membership};
use ironpage_layout::wire::member::{MemberRequest, Order, Report};
use ironpage_layout::wire::{ErrorCode, Kind};
use ironpage_layout::{NodeId, TenantId, Term};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a safekeeper may take to load a timeline and to replace its control file.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Time between two attempts to reach a safekeeper that is away.
const PROBE_PAUSE: Duration = Duration::from_millis(200);

/// The answers to orders that were sent together.
#[derive(Default)]
pub(super) struct Round {
    pub answers: BTreeMap<NodeId, Answer>,
    /// Why the silent ones are silent.
    pub failures: BTreeMap<NodeId, String>,
}

impl Round {
    pub fn report(&self, node: NodeId) -> Option<Report> {
        if let Some(Answer::Has(report)) = self.answers.get(&node) { Some(*report) } else { None }
    }
}

impl Branches {
    /// Tells safekeepers a membership, and asks where they stand. One that is not set changes nothing.
    pub(super) async fn announce(&self, branch: &BranchRecord, membership: Membership, to: Vec<NodeId>) -> Round {
        self.send(branch, membership, to.into_iter().map(|node| (node, Order::Configure)).collect()).await
    }

    /// Gives a new timeline's safekeepers their first membership, without which nobody can be elected. Returns once a quorum has
    /// it, or all have failed. The mover repeats this for those that do not answer.
    pub(in crate::branches) async fn announce_first(&self, branch: &BranchRecord, membership: Membership) {
        // The caller has just created the timeline there, so these safekeepers are back if they were away.
        self.shared.moves.away.borrow_mut().retain(|node, _| !membership.has(*node));
        let orders = membership.ids().map(|node| (node, Order::Configure)).collect();
        self.send_until(branch, membership, orders, |round| membership.is_quorum(|node| round.report(node).is_some())).await;
    }

    pub(super) async fn send(&self, branch: &BranchRecord, membership: Membership, orders: Vec<(NodeId, Order)>) -> Round {
        self.send_until(branch, membership, orders, |_| false).await
    }

    /// Returns when all have answered or failed, or as soon as the answers are enough. The other requests go on.
    async fn send_until(
        &self,
        branch: &BranchRecord,
        membership: Membership,
        orders: Vec<(NodeId, Order)>,
        is_enough: impl Fn(&Round) -> bool,
    ) -> Round {
        let announcement = Announcement::new(membership, &self.pool().roster().map(|it| it.addresses()).unwrap_or_default());
        let (sender, mut results) = channel(orders.len().max(1));
        for (node, order) in orders {
            let (tenant, timeline, announcement) = (branch.tenant, branch.timeline, announcement.clone());
            let (branches, sender, request) =
                (self.clone(), sender.clone(), MemberRequest { tenant, timeline, order, announcement });
            drop(spawn(async move { sender.send((node, branches.order(node, request).await)).await.is_ok() }));
        }
        drop(sender);
        let mut round = Round::default();
        while !is_enough(&round)
            && let Some((node, result)) = results.recv().await
        {
            round.answers.insert(node, *result.as_ref().unwrap_or(&Answer::Silent));
            round.failures.extend(result.err().map(|why| (node, why)));
        }
        round
    }

    async fn order(&self, node: NodeId, mut request: MemberRequest) -> Result<Answer, String> {
        loop {
            let Some(address) = self.pool().address(node) else { return Ok(Answer::Gone) };
            if let Some(why) = self.shared.moves.away.borrow().get(&node) {
                return Err(why.clone());
            }
            let exchange = administer(&address, request.tenant, ANSWER_MAX, async |reader, writer| {
                writer.send(Kind::MemberRequest, 1, Term(0), |out| request.encode(out)).await?;
                let reply = reader.expect(&[Kind::MemberReply], "MemberReply").await.map(|frame| Report::decode(frame.payload));
                match reply {
                    Ok(report) => Ok(Ok(report.map_err(|error| reader.malformed(error))?)),
                    Err(FrameError::Remote { error, .. }) => Ok(Err(error)),
                    Err(error) => Err(error),
                }
            });
            let membership = request.announcement.membership;
            let is_spare = membership.is_set() && !membership.is_joint() && !membership.has(node);
            return match exchange.await {
                Ok((other, _)) if other != node => Err(format!("safekeeper {other} answers at {address}, and not {node}")),
                Ok((_, Ok(report))) => Ok(Answer::Has(report)),
                Ok((_, Err(error))) if error.code == ErrorCode::NotFound => Ok(Answer::Missing),
                // A damaged copy that counts for nothing must not stand in the way.
                Ok((_, Err(error))) if error.code == ErrorCode::Corrupt && is_spare && request.order == Order::Configure => {
                    request.order = Order::Leave;
                    continue;
                }
                Ok((_, Err(error))) => Err(format!("safekeeper {node} says: {error}")),
                Err(error) => Err(self.note_away(node, &error)),
            };
        }
    }

    /// Leaves a safekeeper out of all rounds until it answers again. Returns the reason in words.
    fn note_away(&self, node: NodeId, error: &FrameError) -> String {
        let why = format!("safekeeper {node} does not answer: {error}");
        if self.shared.moves.away.borrow_mut().insert(node, why.clone()).is_none() {
            drop(spawn(self.clone().wait_for_return(node)));
        }
        why
    }

    async fn wait_for_return(self, node: NodeId) {
        let moves = &self.shared.moves;
        while let Some(address) = self.pool().address(node).filter(|_| moves.away.borrow().contains_key(&node)) {
            sleep(PROBE_PAUSE).await;
            if administer(&address, TenantId::default(), ANSWER_MAX, async |_, _| Ok(())).await.is_ok() {
                break;
            }
        }
        moves.away.borrow_mut().remove(&node);
        moves.came_back.notify_all();
    }
}
