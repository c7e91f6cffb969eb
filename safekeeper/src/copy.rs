//! Copies a timeline from a peer, for a safekeeper that is to become a member or that lags during a change of members.
//!
//! A missing timeline is first created with the source's properties and prefix. It then accepts the source's history, as if that
//! leader had sent it, and pulls WAL like any safekeeper that lags. Each order copies up to where the source's log ended when the
//! copy began, so it ends under any load.

use crate::error::{Error, Result};
use crate::limits::{
    COPIES_MAX, COPIES_WAITING_MAX, COPY_ANSWER, COPY_COMMIT_PAUSE, COPY_COMPLAINT_PAUSE, RECOVERY_PAUSE, RECOVERY_SILENCE,
};
use crate::proposer_service::{can_be_record_end, check_history};
use crate::recovery::{self, PeerWal};
use crate::registry::{Id, Registry};
use crate::timeline::Timeline;
use crate::{agreement, peers};
use ironpage_consensus::Recovery;
use ironpage_daemon::cli::Address;
use ironpage_daemon::frames::FrameError;
use ironpage_daemon::{debug, warn};
use ironpage_io::futures::{First, race};
use ironpage_io::sync::{Permits, Watch};
use ironpage_io::time::{Instant, now, sleep, timeout};
use ironpage_io::{cores, spawn};
use ironpage_layout::Major;
use ironpage_layout::lsn::WAL_PAGE_SIZE;
use ironpage_layout::members::Membership;
use ironpage_layout::postgres::wal::blank;
use ironpage_layout::wire::admin::TimelineCreate;
use ironpage_layout::wire::description::Description;
use ironpage_layout::wire::hello::{Hello, Role};
use ironpage_layout::wire::walstream::{WalData, WalStart};
use ironpage_layout::wire::{ErrorCode, Kind, WireError};
use ironpage_layout::{NodeId, Term};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use zerocopy::little_endian::U32;

/// The copies of one core.
struct Copies {
    running: RefCell<BTreeMap<Id, Rc<Task>>>,
    newcomers: Permits,
    /// Members do not queue behind newcomers, because commits may wait for them.
    members: Permits,
    complained_at: Cell<Option<Instant>>,
}

impl Default for Copies {
    fn default() -> Copies {
        let permits = || Permits::new((COPIES_MAX / cores::count()).max(1));
        Copies { running: RefCell::default(), newcomers: permits(), members: permits(), complained_at: Cell::new(None) }
    }
}

/// One order to copy.
struct Task {
    id: Id,
    source: NodeId,
    address: Address,
    membership: Membership,
    is_called_off: Cell<bool>,
    outcome: Watch<Option<Result<()>>>,
}

/// Starts a copy, unless the timeline has one running. Returns when that has ended, or after [`COPY_ANSWER`] while it goes on.
pub async fn order(registry: &Rc<Registry>, id: Id, source: NodeId, membership: Membership) -> Result<()> {
    let copies = cores::local_or_default::<Copies>();
    let running = copies.running.borrow().get(&id).cloned();
    let task = match running {
        Some(task) => task,
        None if copies.running.borrow().len() >= COPIES_WAITING_MAX => {
            return Err(Error::TooManyCopies { copies: COPIES_WAITING_MAX });
        }
        None => {
            let address = registry.context.peers.socket(source).ok_or(Error::NoAddress { node: source })?.into();
            let task =
                Rc::new(Task { id, source, address, membership, is_called_off: Cell::new(false), outcome: Watch::new(None) });
            copies.running.borrow_mut().insert(id, task.clone());
            spawn(run(copies, task.clone(), registry.clone()));
            task
        }
    };
    timeout(COPY_ANSWER, task.outcome.wait_for(Option::is_some)).await.ok().flatten().unwrap_or(Ok(()))
}

/// Keeps a running copy from creating a timeline that is being deleted.
pub fn call_off(id: Id) {
    if let Some(task) = cores::local_or_default::<Copies>().running.borrow().get(&id) {
        task.is_called_off.set(true);
    }
}

async fn run(copies: Rc<Copies>, task: Rc<Task>, registry: Rc<Registry>) {
    let permits = if task.membership.has(registry.context.node) { &copies.members } else { &copies.newcomers };
    let permit = permits.take().await;
    let outcome = task.copy(&registry).await;
    drop(permit);
    if let Err(error) = &outcome {
        let text = format!("timeline {} was not copied from safekeeper {}: {error}", task.id.1, task.source);
        if error.is_absence() || copies.complained_at.get().is_some_and(|at| at.elapsed() < COPY_COMPLAINT_PAUSE) {
            debug!("{text}");
        } else {
            copies.complained_at.set(Some(now()));
            warn!("{text}");
        }
        // The order is repeated as soon as it is answered.
        sleep(RECOVERY_PAUSE).await;
    }
    copies.running.borrow_mut().remove(&task.id);
    task.outcome.set(Some(outcome));
}

impl Task {
    async fn copy(&self, registry: &Registry) -> Result<()> {
        let (tenant, id) = self.id;
        let timeline = match registry.get(tenant, id).await {
            Err(Error::NotFound { .. }) => {
                registry.check_copy(self.id, self.membership).await?;
                let create = self.describe(0).await?.create;
                let prefix = self.prefix(&create).await?;
                registry.create_copy(&create, &prefix, self.membership, || !self.is_called_off.get()).await?;
                registry.get(tenant, id).await?
            }
            found => found?,
        };
        let _copying = timeline.begin_copy();
        self.follow(&timeline).await
    }

    /// Takes over the source's history, its WAL and its commit_lsn.
    async fn follow(&self, timeline: &Rc<Timeline>) -> Result<()> {
        let description = self.describe(timeline.properties.system_id).await?;
        let theirs = agreement::from_wire(&description.standing, description.revision);
        if theirs.term == Term(0) {
            // No leader has written anything yet.
            return Ok(());
        }
        timeline.steady().await?;
        timeline.adopt(&description.history);
        timeline.steady().await?;
        timeline.check_running()?;
        let is_of_one_log = timeline.standing().is_some_and(|ours| ours.is_of_one_log_with(&theirs));
        if !is_of_one_log || !timeline.may_serve_uncommitted(theirs.term) {
            return Err(Error::Fenced { known: timeline.term(), asked: theirs.term });
        }
        // The source's log is a part of its leader's, so this also covers WAL from before the term.
        let wanted = Recovery { term: theirs.term, from: timeline.record_end(), until: theirs.record_end };
        let learn_commit = || timeline.compare(&[(self.source, theirs)]);
        // A restart reads all WAL after commit_lsn, so that must not stay behind during a long copy.
        let learning = async {
            loop {
                sleep(COPY_COMMIT_PAUSE).await;
                learn_commit();
            }
        };
        if timeline.lacks(&wanted)
            && let First::Left(pulled) = race(recovery::pull(timeline, &self.address, wanted), learning).await
        {
            pulled?;
        }
        learn_commit();
        Ok(())
    }

    fn hello(&self, system_id: u64) -> Hello {
        Hello { role: Role::WalReader, tenant: self.id.0, timeline: self.id.1, system_id, postgres_version: 0, token: Vec::new() }
    }

    async fn describe(&self, system_id: u64) -> Result<Description> {
        let ask = async {
            let (mut reader, writer) = peers::connect(self.source, &self.address, &self.hello(system_id)).await?;
            writer.send(Kind::Describe, 1, Term(0), |_| ()).await?;
            Ok::<_, Error>(Description::decode(reader.expect(&[Kind::Description], "Description").await?.payload)?)
        };
        let silent =
            FrameError::Timeout { peer: self.address.text.clone(), what: "a description", seconds: RECOVERY_SILENCE.as_secs() };
        let description = timeout(RECOVERY_SILENCE, ask).await.unwrap_or(Err(silent.into()))?;
        check_history(&description.history, "Description")?;
        let create = &description.create;
        if (create.tenant, create.timeline) != self.id || !can_be_record_end(create.start_lsn) {
            return Err(WireError::BadPayload { what: "Description", why: "another timeline, or an impossible start" }.into());
        }
        Ok(description)
    }

    /// The WAL of the first segment before the timeline's start, or blank pages if the source has trimmed it.
    async fn prefix(&self, create: &TimelineCreate) -> Result<Vec<u8>> {
        match self.read_prefix(create).await {
            Err(Error::Frame(FrameError::Remote { error, .. })) if error.code == ErrorCode::OutOfRange => {
                let major = Major::supporting(create.postgres_version)?;
                Ok(blank(major, create.start_lsn.segment_start(), create.start_lsn, create.system_id))
            }
            Ok(mut prefix) => {
                // The source was given a shorter prefix if whole pages are zeros. They need no space here either.
                let zeros = prefix.iter().take_while(|byte| **byte == 0).count();
                prefix.drain(..zeros - zeros % WAL_PAGE_SIZE as usize);
                Ok(prefix)
            }
            failed => failed,
        }
    }

    async fn read_prefix(&self, create: &TimelineCreate) -> Result<Vec<u8>> {
        let (from, until) = (create.start_lsn.segment_start(), create.start_lsn);
        let length = until.since(from) as usize;
        let mut prefix = Vec::with_capacity(length);
        if length == 0 {
            return Ok(prefix);
        }
        let (reader, writer) = peers::connect(self.source, &self.address, &self.hello(create.system_id)).await?;
        let start = WalStart { from: from.0.into(), until: until.0.into(), uncommitted: U32::ZERO, reserved: U32::ZERO };
        writer.send(Kind::WalStart, 1, Term(0), |out| start.encode(out)).await?;
        let mut stream = PeerWal::on(reader, writer);
        while prefix.len() < length {
            let (data, wal) = WalData::decode_prefix(stream.next(&[Kind::WalData]).await?.payload)?;
            if data.begin_lsn.get() != from.0 + prefix.len() as u64 || wal.is_empty() || wal.len() > length - prefix.len() {
                return Err(WireError::BadPayload { what: "WalData", why: "it is not the next part of the prefix" }.into());
            }
            prefix.extend_from_slice(wal);
        }
        Ok(prefix)
    }
}
