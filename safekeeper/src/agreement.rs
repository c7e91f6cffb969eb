//! Finds out together with the other safekeepers what is committed, when there is no leader to say so.
//!
//! A timeline does this if its last record is not known to be committed, and if it has not heard from a leader for a while. It
//! tells its peers its own standing, and asks for theirs. WAL of one leader's log is committed if a quorum has it. If only some
//! safekeepers have it, the others first pull it from them. The acceptor has the rules (`ironpage_consensus::standing`,
//! docs/decisions/0012). A timeline whose WAL is all known to be committed asks nothing, unless a trim shows that the bucket
//! has more. It then also takes over the history of leaders that it has missed.

use crate::error::Result;
use crate::limits::{ANSWER_MAX, ASK_PAUSE_MAX, ASK_PAUSE_MIN, LEADER_SILENCE};
use crate::proposer_service::check_history;
use crate::recovery;
use crate::timeline::Timeline;
use ironpage_consensus::{Recovery, Standing};
use ironpage_daemon::cli::Address;
use ironpage_daemon::frames;
use ironpage_daemon::{debug, info};
use ironpage_io::backoff::Backoff;
use ironpage_io::spawn;
use ironpage_io::sync::Notify;
use ironpage_io::time::{Instant, now, sleep, timeout};
use ironpage_layout::members::Revision;
use ironpage_layout::wire::append::{TermHistory, VoteReply, decode_revision, encode_revision};
use ironpage_layout::wire::hello::Role;
use ironpage_layout::wire::walstream;
use ironpage_layout::wire::{Kind, WireError};
use ironpage_layout::{Lsn, NodeId, Term};
use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

/// What a timeline knows about its leader, and its questions to its peers.
pub struct Agreement {
    /// When a leader was last heard; `None` once its connection is gone.
    heard_at: Cell<Option<Instant>>,
    /// Whether a task is finding out what is committed.
    running: Cell<bool>,
    /// Whether a peer has asked that has more of the same log.
    is_behind: Cell<bool>,
    /// The bucket has the WAL up to here, so it is committed.
    archived: Cell<Lsn>,
    /// Notified when a reader waits for the outcome, or when the leader has gone.
    hurry: Notify,
}

impl Agreement {
    /// Begins as if a leader had just been heard, so that a leader from before the restart has the usual time to come back.
    pub fn begin() -> Agreement {
        let heard_at = Cell::new(Some(now()));
        Agreement {
            heard_at,
            running: Cell::new(false),
            is_behind: Cell::new(false),
            archived: Cell::default(),
            hurry: Notify::new(),
        }
    }

    pub fn leader_heard(&self) {
        self.heard_at.set(Some(now()));
    }

    pub fn leader_gone(&self) {
        self.heard_at.set(None);
        self.hurry.notify_all();
    }

    /// Other peers may answer now, or answers may count that did not.
    pub fn members_changed(&self) {
        self.hurry.notify_all();
    }

    /// How much longer the leader may be silent.
    fn patience(&self) -> Duration {
        self.heard_at.get().map_or(Duration::ZERO, |at| LEADER_SILENCE.saturating_sub(at.elapsed()))
    }
}

/// Appends the payload of `Standing` or `StandingReply`.
pub fn encode(standing: &Standing, out: &mut Vec<u8>) {
    to_wire(standing).encode(out);
    encode_revision(standing.revision, out);
}

pub fn decode(payload: &[u8]) -> std::result::Result<Standing, WireError> {
    let (standing, rest) = walstream::Standing::decode_prefix(payload)?;
    Ok(from_wire(&standing, decode_revision(rest, "Standing")?))
}

/// Converts a standing to its wire format, which lacks the revision.
pub fn to_wire(standing: &Standing) -> walstream::Standing {
    walstream::Standing {
        accepted_term: standing.term.0.into(),
        term_start_lsn: standing.term_start.0.into(),
        flush_lsn: standing.flush_lsn.0.into(),
        record_end: standing.record_end.0.into(),
        commit_lsn: standing.commit_lsn.0.into(),
    }
}

pub fn from_wire(standing: &walstream::Standing, revision: Revision) -> Standing {
    Standing {
        term: Term(standing.accepted_term.get()),
        term_start: Lsn(standing.term_start_lsn.get()),
        flush_lsn: Lsn(standing.flush_lsn.get()),
        record_end: Lsn(standing.record_end.get()),
        commit_lsn: Lsn(standing.commit_lsn.get()),
        revision,
    }
}

impl Timeline {
    /// Called when a peer or a reader asks for this timeline's standing. A peer tells its own, `theirs`. A reader has term 0, and
    /// waits until it is known what is committed.
    pub fn asked(self: &Rc<Timeline>, theirs: &Standing) {
        if self.behind(theirs).is_some() {
            self.agreement.is_behind.set(true);
        }
        if theirs.term == Term(0) {
            self.agreement.hurry.notify_all();
        }
        self.look_after_open();
    }

    /// The bucket has the WAL before `archived`. If this safekeeper lags behind that, it catches up even without a leader.
    pub fn catch_up_to(self: &Rc<Timeline>, archived: Lsn) {
        self.agreement.archived.set(self.agreement.archived.get().max(archived));
        self.look_after_open();
    }

    fn lags_behind_bucket(&self) -> bool {
        self.position().commit_lsn < self.agreement.archived.get()
    }

    /// Whether some WAL here is not known to be committed, a peer cannot commit without this safekeeper, or the bucket has more.
    fn is_open(&self) -> bool {
        let is_uncommitted = self.standing().is_some_and(|standing| standing.record_end > standing.commit_lsn);
        is_uncommitted || self.agreement.is_behind.get() || self.lags_behind_bucket()
    }

    /// Starts a task that finds out what is committed, if something is open and there is no such task yet. To be called whenever
    /// something may have become open.
    pub fn look_after_open(self: &Rc<Timeline>) {
        let is_alone = || self.context.peers.given().is_empty() && !self.membership().is_set();
        if self.agreement.running.get() || !self.is_open() || is_alone() {
            return;
        }
        self.agreement.running.set(true);
        // The task must not keep an unused timeline in memory.
        spawn(look_after(Rc::downgrade(self)));
    }
}

/// Asks the peers until nothing is open, however long that takes. As long as a leader is heard, it only waits, because the leader
/// will say what is committed.
async fn look_after(timeline: Weak<Timeline>) {
    let mut backoff = Backoff::new(ASK_PAUSE_MIN, ASK_PAUSE_MAX);
    // If a leader is alive but cannot reach this safekeeper, something is open all the time. So only the first success is logged.
    let mut is_news = true;
    loop {
        let Some(there) = timeline.upgrade() else { return };
        let hurry = there.agreement.hurry.notified();
        if there.stopped().is_some() || !there.is_open() {
            there.agreement.running.set(false);
            return;
        }
        let patience = there.agreement.patience();
        if patience > Duration::ZERO {
            drop(there);
            let _ = timeout(patience, hurry).await;
            continue;
        }
        let moved = !there.is_left_to_copy() && ask_all(&there, is_news).await;
        drop(there);
        sleep(ASK_PAUSE_MIN).await;
        if moved {
            backoff.reset();
            is_news = false;
            continue;
        }
        match timeout(backoff.pause(), hurry).await {
            Ok(()) => backoff.reset(),
            Err(_) => backoff.grow(),
        }
    }
}

/// Asks all peers at once, and uses each answer as soon as it comes. Returns whether this timeline got more WAL, or learned of
/// more commits. Logs that if `is_news`.
async fn ask_all(timeline: &Rc<Timeline>, is_news: bool) -> bool {
    let before = timeline.position();
    timeline.context.counters.peers_asked.add(1);
    // If this safekeeper is still behind, the answers will show it.
    timeline.agreement.is_behind.set(false);
    let answers: Rc<RefCell<BTreeMap<NodeId, (Address, Standing)>>> = Rc::default();
    // A single member is a quorum by itself.
    timeline.compare(&[]);
    let asked: Vec<_> = timeline
        .peers()
        .into_iter()
        .map(|peer| {
            let (timeline, answers) = (timeline.clone(), answers.clone());
            spawn(async move {
                match timeout(ANSWER_MAX, ask(&timeline, &peer)).await {
                    Ok(Ok((node, standing))) if node != timeline.context.node => {
                        answers.borrow_mut().insert(node, (peer, standing));
                        let all: Vec<_> = answers.borrow().iter().map(|(node, (_, standing))| (*node, *standing)).collect();
                        timeline.compare(&all);
                    }
                    // The list of peers may contain this safekeeper's own address.
                    Ok(Ok(_)) => {}
                    Ok(Err(error)) => debug!("timeline {}: {error}", timeline.properties.timeline),
                    Err(_) => debug!("timeline {}: {peer} does not answer", timeline.properties.timeline),
                }
            })
        })
        .collect();
    for answer in asked {
        // There is no error to handle, because a task that panics ends the daemon.
        let _ = answer.await;
    }
    // Missing WAL is pulled from the peer that has most. If that fails, the next one is tried.
    let mut answers: Vec<_> = answers.take().into_values().collect();
    answers.sort_by_key(|(_, standing)| Reverse(standing.record_end));
    for (peer, standing) in answers {
        if let Some(wanted) = timeline.behind(&standing) {
            level(timeline, &peer, wanted, is_news).await;
        } else if timeline.lags_behind_bucket() && timeline.may_adopt(standing.term) && timeline.context.admitted.get() {
            match timeout(ANSWER_MAX, history_of(timeline, &peer)).await {
                Ok(Ok(history)) => timeline.adopt(&history),
                Ok(Err(error)) => debug!("timeline {}: {error}", timeline.properties.timeline),
                Err(_) => debug!("timeline {}: {peer} does not answer", timeline.properties.timeline),
            }
        }
    }
    let after = timeline.position();
    if is_news && after.commit_lsn > before.commit_lsn && timeline.agreement.patience() == Duration::ZERO {
        let id = timeline.properties.timeline;
        info!("timeline {id}: committed up to {}, as the safekeepers found out without a leader", after.commit_lsn);
    }
    (after.commit_lsn, after.flush_lsn) != (before.commit_lsn, before.flush_lsn)
}

/// Pulls WAL that this safekeeper lacks from a peer that has more of the same log.
async fn level(timeline: &Rc<Timeline>, peer: &Address, wanted: Recovery, is_news: bool) {
    let id = timeline.properties.timeline;
    match recovery::pull(timeline, peer, wanted).await {
        Ok(()) if is_news => {
            info!("timeline {id}: WAL from {} to {} taken from {peer}, no leader sends it", wanted.from, wanted.until)
        }
        Ok(()) => {}
        Err(error) => debug!("timeline {id}: WAL from {} to {} cannot be had: {error}", wanted.from, wanted.until),
    }
}

/// Tells a peer this timeline's standing, and returns the peer's number and standing.
async fn ask(timeline: &Rc<Timeline>, peer: &Address) -> Result<(NodeId, Standing)> {
    let (mut reader, writer, node) = frames::connect(peer, &timeline.hello(Role::WalReader)).await?;
    let ours = timeline.settled_standing().await?;
    writer.send(Kind::Standing, 1, timeline.term(), |out| encode(&ours, out)).await?;
    let reply = reader.expect(&[Kind::StandingReply], "StandingReply").await?;
    let theirs = decode(reply.payload).map_err(|error| reader.malformed(error))?;
    Ok((node, theirs))
}

/// The history that a peer has accepted. Only candidates get it, so this connects as one, but asks for no vote.
async fn history_of(timeline: &Timeline, peer: &Address) -> Result<TermHistory> {
    let (mut reader, _writer, _) = frames::connect(peer, &timeline.hello(Role::Proposer)).await?;
    let history = VoteReply::decode(reader.expect(&[Kind::Greeting], "Greeting").await?.payload)?.history;
    check_history(&history, "Greeting")?;
    Ok(history)
}
