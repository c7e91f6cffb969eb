//! Moves each written branch to the safekeepers that the roster gives it. `ironpage_consensus::mover` decides the steps, the
//! journal remembers them, and `orders` talks to the safekeepers. If a majority is lost, `losses` finds out what remains, and
//! `salvage` goes on with that. `report` has what operators are told.

mod losses;
mod orders;
mod report;
mod salvage;

use super::{BranchError, Branches};
use crate::fault;
use crate::metadata::{BranchRecord, BranchState, Record};
use ironpage_consensus::mover::{self, Answer, Decision, Limits, Mover, Obstacle};
use ironpage_daemon::{info, warn};
use ironpage_io::backoff::Backoff;
use ironpage_io::futures::race;
use ironpage_io::spawn;
use ironpage_io::sync::{Notify, Permits};
use ironpage_io::time::{now, sleep, timeout};
use ironpage_layout::members::{Assignment, Members, Roster};
use ironpage_layout::wire::member::Order;
use ironpage_layout::{NodeId, TenantId, TimelineId};
use orders::Round;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// Number of branches that move at the same time. Their copies share the disks with commits.
const MOVES_MAX: usize = 4;
const LIMITS: Limits = Limits { lag_bytes: 4 << 20, patience_ms: 5000 };
/// Shortest time between two searches for branches that must move.
const SEARCH_PAUSE: Duration = Duration::from_millis(100);
/// Pause between rounds that change nothing, and how many of those end an attempt.
const ROUND_PAUSE: Duration = Duration::from_millis(100);
const IDLE_ROUNDS_MAX: u32 = 3;
/// Pause after a failed attempt, doubled up to the maximum. It ends early if the roster changes or a safekeeper comes back.
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(10);

type Id = (TenantId, TimelineId);

/// What the tasks that move branches share.
pub(super) struct Moves {
    /// The branches that have a task, each with the reason why its last attempt failed.
    moving: RefCell<BTreeMap<Id, Option<String>>>,
    permits: Permits,
    /// The safekeepers that do not answer, each with the reason. Rounds leave them out, so that a frozen one slows nothing down.
    away: RefCell<BTreeMap<NodeId, String>>,
    came_back: Notify,
    /// Notified when a tenant has been attached.
    pub attached: Notify,
}

impl Default for Moves {
    fn default() -> Moves {
        Moves {
            moving: RefCell::default(),
            permits: Permits::new(MOVES_MAX),
            away: RefCell::default(),
            came_back: Notify::new(),
            attached: Notify::new(),
        }
    }
}

/// Whether the branch needs the mover.
fn is_due(branch: &BranchRecord, roster: &Roster) -> bool {
    if branch.state != BranchState::Active || branch.safekeepers.is_empty() {
        return false;
    }
    let is_elsewhere = *roster.wanted(branch.timeline) != *branch.safekeepers;
    match &branch.assignment {
        Some(assignment) => is_elsewhere || assignment.membership.is_joint() || !assignment.untold.is_empty(),
        // Without a membership, safekeepers count a majority of the whole cluster among themselves.
        None => is_elsewhere || roster.safekeepers.len() != branch.safekeepers.len(),
    }
}

/// The branch's assignment, or the first one for a branch of an earlier release.
fn assignment_of(branch: &BranchRecord) -> Result<Assignment, String> {
    let first = || Members::try_from_iter(branch.safekeepers.iter().copied()).map(mover::first);
    branch.assignment.as_deref().copied().or_else(first).ok_or_else(|| "its record names too many safekeepers".into())
}

impl Branches {
    /// Gives each branch that must move a task, for ever.
    pub(super) async fn keep_moving(self) {
        loop {
            let changed = race(race(self.changed(), self.pool().changed()), self.shared.moves.attached.notified());
            if let Some(roster) = self.pool().roster() {
                for branch in self.state().branches().filter(|branch| is_due(branch, &roster)) {
                    let id = (branch.tenant, branch.timeline);
                    if !self.shared.moves.moving.borrow().contains_key(&id) {
                        self.shared.moves.moving.borrow_mut().insert(id, None);
                        let branches = self.clone();
                        drop(spawn(async move {
                            branches.while_attached(id.0, Box::pin(branches.move_branch(id))).await;
                            branches.shared.moves.moving.borrow_mut().remove(&id);
                        }));
                    }
                }
            }
            changed.await;
            sleep(SEARCH_PAUSE).await;
        }
    }

    /// The branch and the roster, if the branch needs the mover.
    fn due(&self, (tenant, timeline): Id) -> Option<(Rc<BranchRecord>, Rc<Roster>)> {
        let (branch, roster) = (self.state().branch(tenant, timeline)?.clone(), self.pool().roster()?);
        is_due(&branch, &roster).then_some((branch, roster))
    }

    async fn move_branch(&self, id: Id) {
        let (moves, mut backoff) = (&self.shared.moves, Backoff::new(RETRY_MIN, RETRY_MAX));
        while let Some((branch, _)) = self.due(id) {
            let permit = moves.permits.take().await;
            let news = race(self.pool().changed(), moves.came_back.notified());
            let Err(obstacle) = Box::pin(self.attempt(id)).await else { continue };
            drop(permit);
            let before = moves.moving.borrow_mut().insert(id, Some(obstacle.clone())).flatten();
            if before.is_none() {
                warn!("branch '{}' ({}) cannot move yet: {obstacle}", branch.name, branch.timeline);
            }
            match timeout(backoff.pause(), news).await {
                Ok(_) => backoff.reset(),
                Err(_) => backoff.grow(),
            }
        }
    }

    /// Takes steps until the branch needs no more. The error says what is in the way.
    async fn attempt(&self, id: Id) -> Result<(), String> {
        let (mut mover, mut secured) = (Mover::new(LIMITS), None);
        let (mut earlier, mut idle_rounds) = (BTreeMap::new(), 0);
        let mut was_rolled_back = false;
        while let Some((branch, roster)) = self.due(id) {
            let assignment = assignment_of(&branch)?;
            let membership = assignment.membership;
            if !membership.members.is_majority(|node| !roster.abandoned.has(node)) {
                self.salvage(&branch, &roster).await?;
                continue;
            }
            if branch.assignment.is_none() {
                self.record(&branch, assignment).await?;
                continue;
            }
            if secured != Some(membership) {
                self.mirrors().secure(self, branch.tenant).await.map_err(|why| format!("its metadata is not safe: {why}"))?;
                secured = Some(membership);
            }
            let wanted = roster.wanted(branch.timeline);
            let mut round = self.announce(&branch, membership, mover::asked(&assignment, wanted)).await;
            if membership.is_joint() {
                fault::point("members-joint-announced");
            }
            idle_rounds = if round.answers == earlier { idle_rounds + 1 } else { 0 };
            earlier.clone_from(&round.answers);
            let decision = mover.decide(&assignment, wanted, &round.answers, now().as_nanos() / 1_000_000);
            let mut is_hopeless = matches!(decision, Decision::Wait(_));
            let obstacle = match decision {
                Decision::Record(next) => {
                    self.record(&branch, next).await?;
                    was_rolled_back |= membership.is_joint() && next.membership.members != membership.next;
                    continue;
                }
                Decision::Done => return Ok(()),
                // The others must hear of the rollback before the pause, and the next copy waits until after it.
                Decision::Send(orders) if was_rolled_back && orders.iter().any(|(_, order)| *order != Order::Leave) => {
                    return Err("the change made no progress and was rolled back".into());
                }
                Decision::Send(orders) => {
                    round = self.send(&branch, membership, orders).await;
                    is_hopeless = !round.failures.is_empty();
                    match round.failures.pop_first() {
                        Some((_, why)) => why,
                        None if idle_rounds == 0 => continue,
                        None => "the copy of its WAL makes no progress; the safekeepers' logs say why".into(),
                    }
                }
                Decision::Wait(obstacle) => in_words(obstacle, &round),
            };
            // A joint membership stays under watch, because commits may be waiting for its end. The mover's patience bounds that.
            if !membership.is_joint() && (idle_rounds >= IDLE_ROUNDS_MAX || is_hopeless) {
                return Err(obstacle);
            }
            sleep(ROUND_PAUSE).await;
        }
        Ok(())
    }

    /// Journals a new assignment, unless the branch has changed in a way that matters. The caller looks at it again.
    async fn record(&self, seen: &BranchRecord, next: Assignment) -> Result<(), String> {
        let change = self.shared.journal.change(|state| {
            let now = state.branch(seen.tenant, seen.timeline).filter(|now| {
                now.state == BranchState::Active && (&now.safekeepers, &now.assignment) == (&seen.safekeepers, &seen.assignment)
            });
            let records = Vec::from_iter(now.map(|now| Record::Branch(now.assigned(next))));
            Ok::<_, BranchError>((records, now.is_some()))
        });
        let (_, is_recorded) = change.await.map_err(|error| error.to_string())?;
        let before = seen.assignment.as_ref().map(|assignment| assignment.membership);
        if is_recorded && before.is_some_and(|before| before != next.membership) {
            self.shared.moves.moving.borrow_mut().entry((seen.tenant, seen.timeline)).and_modify(|obstacle| *obstacle = None);
            if next.membership.is_joint() {
                fault::point("members-joint-journalled");
            } else {
                fault::point("members-final-journalled");
                info!("branch '{}' ({}) is on {}", seen.name, seen.timeline, next.membership);
            }
        }
        Ok(())
    }
}

fn in_words(obstacle: Obstacle, round: &Round) -> String {
    let of = |node: NodeId| match round.answers.get(&node) {
        Some(Answer::Gone) => Some(format!("safekeeper {node} is not in the cluster any more")),
        Some(Answer::Missing) => Some(format!("safekeeper {node} does not have the branch")),
        _ => round.failures.get(&node).cloned(),
    };
    match obstacle {
        Obstacle::NoMajority(members) => {
            let reasons: Vec<String> = members.ids().filter_map(of).map(|why| format!("; {why}")).collect();
            format!("it needs {} of safekeepers {members}{}", members.majority(), reasons.concat())
        }
        Obstacle::Silent(node) => of(node).unwrap_or_else(|| format!("safekeeper {node} does not answer")),
        Obstacle::Outdated(node) => format!(
            "safekeeper {node} knows newer members than this pageserver, whose directory is out of date. Stop the pageserver and \
             move its directory away"
        ),
    }
}
