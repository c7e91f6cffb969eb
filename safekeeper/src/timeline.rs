//! Drives one timeline: passes messages and completions of storage work to the [`Acceptor`], and carries out the actions that it
//! returns, in order.
//!
//! If a write or flush fails, the timeline stops: it acknowledges nothing more until a restart has found out what is on disk.
//! Committed WAL can still be read. If the disk only has no `room`, the work waits for it.

mod membership;
mod repair;
mod room;
#[cfg(test)]
mod tests;
mod trimming;

use crate::agreement::Agreement;
use crate::context::Context;
use crate::control::{self, Control, ControlFile, Properties, Use};
use crate::error::{Error, Result, replaced};
use crate::home;
use crate::limits::{COMMIT_PERSIST_BYTES, REST_TICKS};
use crate::proposer_service::Replies;
use crate::readers::Readers;
use crate::recovery;
use crate::scrub;
use crate::wal::reader::Reader;
use crate::wal::scan::{self, Scanner};
use crate::wal::writer::Wal;
use crate::wal::{last_segment, trim};
use ironpage_consensus::Standing;
use ironpage_consensus::acceptor::{Acceptor, Action, ConnId, Identity, PersistentState, Recovery, Reply};
use ironpage_consensus::planted::planted;
use ironpage_daemon::problems::Ongoing;
use ironpage_daemon::{error, info};
use ironpage_io::sync::{Notified, Notify, Permits};
use ironpage_io::{fs, spawn};
use ironpage_layout::wire::append::{AppendReply, LeaseStamp, TermHistory, VoteReply};
use ironpage_layout::wire::hello::{Hello, Role};
use ironpage_layout::{Lsn, NodeId, Term};
use room::Room;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// A loaded timeline.
pub struct Timeline {
    pub properties: Properties,
    pub context: Rc<Context>,
    dir: PathBuf,
    wal: Rc<Wal>,
    control: ControlFile,
    acceptor: RefCell<Acceptor>,
    /// States that wait to be persisted, oldest first. The acceptor limits them to one of each kind.
    persists: RefCell<VecDeque<PersistentState>>,
    persisting: Cell<bool>,
    proposers: RefCell<BTreeMap<ConnId, Rc<Replies>>>,
    /// Notified whenever something has changed that a task may wait for.
    moved: Notify,
    stopped: RefCell<Option<Error>>,
    /// The trouble that a stopped timeline causes in the daemon's status.
    trouble: RefCell<Option<Ongoing>>,
    /// Why the last leader was refused, if it lacks WAL that is committed here.
    conflict: RefCell<Option<String>>,
    wal_room: Room,
    control_room: Room,
    recovering: Cell<bool>,
    /// Whether an order to copy the log is being carried out.
    copying: Cell<bool>,
    pub agreement: Agreement,
    pub readers: Readers,
    /// One permit, which a trim or a repair holds.
    trimming: Permits,
    /// One permit, which a flush, a cut or a repair of the open segment holds.
    writing: Permits,
    replacements: Cell<u64>,
    /// Whether the load found the end of the WAL by a scan.
    was_scanned: bool,
    /// Number of storage operations in progress.
    working: Cell<usize>,
    /// Ticks in a row without a write.
    quiet_ticks: Cell<u32>,
    /// Number of ticks since anybody but the registry has used this timeline.
    pub idle_ticks: Cell<u32>,
}

/// WAL that came with a message. If it was checked already, this has the scanner that has read it.
#[derive(Default)]
struct Incoming<'a> {
    bytes: &'a [u8],
    checked: Option<Scanner>,
}

/// The positions of a timeline that readers of its WAL need.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Position {
    /// The newest term whose leader was accepted here, and where it began.
    pub term: Term,
    pub term_start: Lsn,
    pub flush_lsn: Lsn,
    pub commit_lsn: Lsn,
}

impl Timeline {
    /// Creates the timeline's files in `dir`. The timeline exists once its control file does, which comes last.
    pub async fn create(dir: &Path, properties: &Properties, state: PersistentState, prefix: &[u8]) -> Result<()> {
        fs::create_dir_all(dir).await?;
        // Files from a failed attempt were never acknowledged, so delete them. Make the control file's removal durable first.
        fs::sync_dir_anew(dir).await?;
        for number in crate::wal::segment::list(dir).await? {
            fs::remove_file(&crate::wal::segment::path(dir, number)).await?;
        }
        last_segment::unmark(dir).await?;
        Wal::create(dir, properties.start_lsn, prefix).await?;
        let control = Control { properties: properties.clone(), state, in_use: Use::Written };
        fs::write_atomic(&dir.join(control::FILE_NAME), &control.encode()).await?;
        // An earlier process may have created the tenant's directory, and failed to make it durable.
        home::sync_parents(dir).await
    }

    /// Finds the beginning and the end of the WAL. `control` is the content of the control file.
    pub async fn load(dir: &Path, control: Control, context: Rc<Context>) -> Result<Rc<Timeline>> {
        let (properties, state) = (control.properties.clone(), control.state.clone());
        let rested = match control.in_use {
            Use::AtRest => Wal::load_at_rest(dir, &properties, state.wal_begin..state.commit_lsn, context.durability).await?,
            Use::Written => None,
        };
        let was_scanned = rested.is_none();
        let wal = match rested {
            Some(wal) => wal,
            None => {
                // A killed process may have replaced the control file, or created the timeline, without flushing any directory. A
                // vote that is read here must survive a power loss.
                fs::sync_dir_anew(dir).await?;
                home::sync_parents(dir).await?;
                scrub::check_end(dir, &control).await?;
                Wal::load(dir, &properties, state.wal_begin..state.commit_lsn, context.durability).await?
            }
        };
        let wal = Rc::new(wal);
        let end = wal.durable();
        let control = ControlFile::new(dir, control);
        let mut acceptor = Acceptor::new(state, Identity { node: context.node, system_id: properties.system_id }, end, end);
        acceptor.trim(trim::find_begin(dir, &control).await?);
        info!(
            "timeline {} of tenant {}: loaded, term {}, commit_lsn {}, WAL ends at {end}",
            properties.timeline,
            properties.tenant,
            acceptor.term(),
            acceptor.commit_lsn()
        );
        let timeline = Rc::new(Timeline {
            properties,
            context,
            dir: dir.to_path_buf(),
            wal,
            control,
            acceptor: RefCell::new(acceptor),
            persists: RefCell::default(),
            persisting: Cell::new(false),
            proposers: RefCell::default(),
            moved: Notify::new(),
            stopped: RefCell::default(),
            trouble: RefCell::default(),
            conflict: RefCell::default(),
            wal_room: Room::default(),
            control_room: Room::default(),
            recovering: Cell::new(false),
            copying: Cell::new(false),
            agreement: Agreement::begin(),
            readers: Readers::default(),
            trimming: Permits::new(1),
            writing: Permits::new(1),
            replacements: Cell::new(0),
            was_scanned,
            working: Cell::new(0),
            quiet_ticks: Cell::new(0),
            idle_ticks: Cell::new(0),
        });
        if timeline.recovery().is_some() {
            timeline.recover();
        }
        timeline.look_after_open();
        Ok(timeline)
    }

    // For proposers.

    /// Connects a proposer. From now on, replies for `conn` go into `replies`. Returns the greeting.
    pub fn connect(&self, conn: ConnId, replies: Rc<Replies>) -> Result<(Term, VoteReply)> {
        self.check_running()?;
        self.proposers.borrow_mut().insert(conn, replies);
        self.locate_members();
        Ok(self.acceptor.borrow().greeting())
    }

    pub fn disconnect(&self, conn: ConnId) {
        self.proposers.borrow_mut().remove(&conn);
        let mut acceptor = self.acceptor.borrow_mut();
        let led = acceptor.leader() == Some(conn);
        acceptor.disconnected(conn);
        drop(acceptor);
        if led {
            self.agreement.leader_gone();
        }
    }

    /// Waits until the timeline can take a message. The caller may then hand in one, if there is no await in between.
    pub async fn ready(&self) -> Result<()> {
        loop {
            self.check_answers()?;
            if !self.acceptor.borrow().busy() && self.wal.has_room() {
                return Ok(());
            }
            self.moved.notified().await;
        }
    }

    /// See [`Acceptor::stamped`].
    pub fn stamped(&self, term: Term, stamp: LeaseStamp) {
        let mut acceptor = self.acceptor.borrow_mut();
        acceptor.set_time(self.context.uptime_ms());
        acceptor.stamped(term, stamp);
    }

    pub fn vote_request(self: &Rc<Timeline>, conn: ConnId, term: Term) {
        self.step(Incoming::default(), |acceptor, out| acceptor.vote_request(conn, term, out));
    }

    pub fn elected(self: &Rc<Timeline>, conn: ConnId, term: Term, history: &TermHistory) {
        if term >= self.term() {
            self.conflict.take();
        }
        self.step(Incoming::default(), |acceptor, out| acceptor.elected(conn, term, history, out));
    }

    /// WAL from the leader, or a heartbeat without any. WAL that does not decode is refused and changes nothing.
    pub fn append(self: &Rc<Timeline>, conn: ConnId, term: Term, begin: Lsn, commit: Lsn, wal: &[u8]) -> Result<()> {
        let leads = {
            let acceptor = self.acceptor.borrow();
            acceptor.leader() == Some(conn) && acceptor.term() == term && begin >= acceptor.term_start()
        };
        let checked = if leads { self.wal.check(begin, wal)? } else { None };
        if leads {
            self.agreement.leader_heard();
        }
        self.context.counters.appends.add(1);
        let incoming = Incoming { bytes: wal, checked };
        self.step(incoming, |acceptor, out| acceptor.append(conn, term, begin, commit, wal.len(), out));
        Ok(())
    }

    /// WAL from a peer that the leader of `term` does not have.
    pub fn recovered(self: &Rc<Timeline>, term: Term, begin: Lsn, wal: &[u8]) -> Result<()> {
        let checked = self.wal.check(begin, wal)?;
        self.step(Incoming { bytes: wal, checked }, |acceptor, out| acceptor.recovered(term, begin, wal.len(), out));
        Ok(())
    }

    /// The hello with which this timeline connects to a peer.
    pub fn hello(&self, role: Role) -> Hello {
        let Properties { tenant, timeline, system_id, .. } = self.properties;
        Hello { role, tenant, timeline, system_id, postgres_version: 0, token: Vec::new() }
    }

    // For readers.

    pub fn position(&self) -> Position {
        let acceptor = self.acceptor.borrow();
        Position {
            term: ironpage_consensus::history::last_term(acceptor.history()),
            term_start: acceptor.term_start(),
            flush_lsn: acceptor.flush_lsn(),
            commit_lsn: acceptor.commit_lsn(),
        }
    }

    /// The highest term this safekeeper has voted in or accepted.
    pub fn term(&self) -> Term {
        self.acceptor.borrow().term()
    }

    /// The durable state of this timeline's log, or `None` while that is changing.
    pub fn standing(&self) -> Option<Standing> {
        self.acceptor.borrow().standing()
    }

    /// Like [`Timeline::standing`], but waits until nothing is changing. A stopped timeline still has its standing, unless it
    /// stopped because its WAL is damaged, or in the middle of a change. In these cases, this returns the error.
    pub async fn settled_standing(&self) -> Result<Standing> {
        loop {
            let moved = self.moved();
            self.check_there()?;
            if let Some(damaged @ Error::DamagedWal { .. }) = self.stopped() {
                return Err(damaged);
            }
            if let Some(standing) = self.standing() {
                return Ok(standing);
            }
            self.check_answers()?;
            moved.await;
        }
    }

    /// Learns from the standings of peers what is committed. `peers` must not have any of them twice.
    pub fn compare(self: &Rc<Timeline>, peers: &[(NodeId, Standing)]) {
        let all = self.context.peers.given().len() + 1;
        self.step(Incoming::default(), |acceptor, _| acceptor.compare(peers, all));
    }

    /// The WAL that this safekeeper lacks and a peer with this standing has, of the log that both follow.
    pub fn behind(&self, peer: &Standing) -> Option<Recovery> {
        self.acceptor.borrow().behind(peer)
    }

    /// Whether something of `wanted` is missing, and may still be taken from a peer.
    pub fn lacks(&self, wanted: &Recovery) -> bool {
        let acceptor = self.acceptor.borrow();
        acceptor.may_serve_uncommitted(wanted.term) && acceptor.flush_lsn() < wanted.until
    }

    /// Whether all that is flushed here belongs to the log of `term`'s leader.
    pub fn may_serve_uncommitted(&self, term: Term) -> bool {
        self.acceptor.borrow().may_serve_uncommitted(term)
    }

    /// The WAL that this safekeeper lacks, and that the leader of the accepted term does not have.
    pub fn recovery(&self) -> Option<Recovery> {
        self.acceptor.borrow().recovery()
    }

    /// Reads WAL again that is not known to be committed, because a peer is about to take it, and because it counts in elections.
    /// If it is not what was flushed, the timeline stops, so that the others go on without it.
    pub async fn check_uncommitted(&self) -> Result<()> {
        let mut broken = None;
        // A single read may have gone wrong, so this is done twice.
        for _ in 0..2 {
            let (from, wanted) = (self.acceptor.borrow().commit_lsn(), self.record_end());
            let end = scan::find_end(&mut self.wal_reader(), from, None, self.properties.system_id).await;
            if from < self.wal_begin() {
                // This WAL was committed and trimmed during the scan.
                return Ok(());
            }
            let end = end?;
            if end.record_end >= wanted || self.record_end() < wanted || self.acceptor.borrow().busy() {
                return Ok(());
            }
            broken = Some(end);
        }
        let Some(end) = broken else { return Ok(()) };
        let what = end.broken.map_or("zeros".to_string(), |error| error.to_string());
        let why = format!(
            "what was flushed from {} on is not there any more: {what}; {}",
            end.record_end,
            replaced(Some(self.context.node))
        );
        let error = Error::DamagedWal { timeline: self.properties.timeline, dir: self.dir.clone(), why };
        self.stop(error.clone());
        if !end.is_damaged {
            // A restart would take this damage for a torn write, and vote without the WAL.
            let _no_deletion = self.trimming.take().await;
            self.check_there()?;
            last_segment::record_loss(self.properties.timeline, &self.dir).await;
        }
        Err(error)
    }

    pub fn wal_reader(&self) -> Reader {
        Reader::new(&self.dir)
    }

    /// WAL from memory, if it is still there: see [`Wal::recent`].
    pub fn recent(&self, from: Lsn, max: usize) -> Option<Vec<u8>> {
        self.wal.recent(from, max)
    }

    /// End of the last whole record that is on disk.
    pub fn record_end(&self) -> Lsn {
        self.acceptor.borrow().record_end()
    }

    /// End of the WAL taken in, flushed or not.
    pub fn taken_in(&self) -> Lsn {
        self.wal.end()
    }

    /// Returns a future that is ready once anything has changed since this call. Get it first, then check the condition, then
    /// await it.
    pub fn moved(&self) -> Notified {
        self.moved.notified()
    }

    /// Why the timeline stopped, if it did.
    pub fn stopped(&self) -> Option<Error> {
        self.stopped.borrow().clone()
    }

    /// Why this copy takes no WAL, for the status.
    pub fn hindrance(&self) -> Option<String> {
        self.stopped().or_else(|| self.held_up()).map(|error| error.to_string()).or_else(|| self.conflict.borrow().clone())
    }

    pub fn check_running(&self) -> Result<()> {
        self.stopped().map_or(Ok(()), Err)
    }

    // Upkeep.

    /// Persists commit_lsn if it has moved by `distance_bytes`, so that a restart reads less WAL and readers know it sooner.
    pub fn persist_commit(self: &Rc<Timeline>, distance_bytes: u64) {
        self.step(Incoming::default(), |acceptor, out| acceptor.persist_commit(distance_bytes, out));
    }

    /// Whether storage work is in progress.
    pub fn at_work(&self) -> bool {
        let acceptor = self.acceptor.borrow();
        acceptor.busy()
            || self.persisting.get()
            || self.recovering.get()
            || self.wal.is_preparing()
            || self.wal.end() > acceptor.flush_lsn()
    }

    /// Waits until no storage work is in progress. Does not wait for work that will not end.
    pub async fn settled(&self) {
        loop {
            let moved = self.moved();
            let acceptor_rests = !self.acceptor.borrow().busy() && !self.persisting.get();
            if acceptor_rests || self.stopped.borrow().is_some() || self.waits_for_room() {
                return;
            }
            moved.await;
        }
    }

    /// Called at each tick. If the timeline was not written for a while, frees the memory that only a timeline in use needs, and
    /// lets the timeline come to rest.
    pub fn tick(self: &Rc<Timeline>) {
        let ticks = if self.wal.rest() { self.quiet_ticks.get().saturating_add(1) } else { 0 };
        self.quiet_ticks.set(ticks);
        if ticks >= REST_TICKS && self.may_rest() && self.control.begin_rest() {
            self.start(|timeline| async move { timeline.rest().await });
        }
    }

    /// Stops an idle timeline whose last segment is lost. Each flush does the same for a busy one.
    pub async fn check_last_segment(&self) {
        if self.stopped().is_none()
            && !self.at_work()
            && let Err(lost @ Error::DamagedWal { .. }) = self.wal.check_last_segment(self.wal_begin()).await
        {
            self.stop(lost);
        }
    }

    /// If all WAL is committed, writes to the control file that WAL ends here. A restart then reads no WAL and flushes nothing.
    pub async fn come_to_rest(&self) -> Result<()> {
        if self.may_rest() && self.control.begin_rest() { self.rest().await } else { Ok(()) }
    }

    async fn rest(&self) -> Result<()> {
        self.context.counters.control_writes.add(1);
        self.control.rest().await
    }

    /// Whether all WAL is committed, the control file says so, and nothing is being written.
    fn may_rest(&self) -> bool {
        let acceptor = self.acceptor.borrow();
        let (end, committed) = (self.wal.end(), acceptor.commit_lsn());
        let is_settled = committed == end && committed == acceptor.flush_lsn() && committed == self.control.commit_lsn();
        let is_idle =
            !acceptor.busy() && self.working.get() == 0 && self.persists.borrow().is_empty() && !self.wal.is_preparing();
        is_settled && is_idle && self.stopped.borrow().is_none()
    }

    /// Stops the timeline for good. Nothing more is acknowledged, and all waiting clients get the error.
    fn stop(&self, error: Error) {
        let timeline = self.properties.timeline;
        let error = match error {
            Error::Io(error) => Error::Stopped { timeline, error },
            error => error,
        };
        if self.stopped.borrow().is_some() {
            return;
        }
        error!("{error}");
        if let Error::DamagedWal { .. } = error {
            self.suspect(control::FILE_NAME);
        }
        *self.trouble.borrow_mut() = match &error {
            Error::Stopped { error, .. } => Some(self.context.troubles.begin_with_disk(error)),
            Error::DamagedWal { .. } => Some(self.context.troubles.begin("disk has lost WAL")),
            _ => None,
        };
        for replies in self.proposers.borrow().values() {
            replies.close(&error, self.term());
        }
        *self.stopped.borrow_mut() = Some(error);
        self.moved.notify_all();
    }

    /// Tells all clients that the timeline is being deleted. Returns once nothing of it will write to the disk any more.
    pub async fn delete(&self) {
        // Nothing is awaited before the timeline has stopped, so that a caller's checks still hold then.
        let error = Error::Deleted { timeline: self.properties.timeline };
        for replies in self.proposers.borrow().values() {
            replies.close(&error, self.term());
        }
        *self.stopped.borrow_mut() = Some(error);
        *self.trouble.borrow_mut() = None;
        self.moved.notify_all();
        let _no_trim = self.trimming.take().await;
        loop {
            let moved = self.moved();
            if self.wal.is_preparing() {
                self.wal.preparation_ended().await;
            } else if self.working.get() > 0 {
                moved.await;
            } else {
                return;
            }
        }
    }

    /// Fails if the timeline is being deleted or is gone. Then not even its readers are served.
    pub fn check_there(&self) -> Result<()> {
        match &*self.stopped.borrow() {
            Some(error @ Error::Deleted { .. }) => Err(error.clone()),
            _ => Ok(()),
        }
    }

    // The acceptor's actions.

    fn step(self: &Rc<Timeline>, mut incoming: Incoming<'_>, input: impl FnOnce(&mut Acceptor, &mut Vec<Action>)) {
        if self.stopped.borrow().is_some() {
            return;
        }
        let mut actions = Vec::new();
        {
            let mut acceptor = self.acceptor.borrow_mut();
            acceptor.set_time(self.context.uptime_ms());
            input(&mut acceptor, &mut actions);
            acceptor.persist_commit(COMMIT_PERSIST_BYTES, &mut actions);
        }
        for action in actions {
            self.carry_out(action, &mut incoming);
        }
        self.turn_away();
        self.moved.notify_all();
        self.look_after_open();
    }

    fn carry_out(self: &Rc<Timeline>, action: Action, incoming: &mut Incoming<'_>) {
        match action {
            Action::Write { lsn, range } => {
                assert_eq!(lsn, self.wal.end(), "the acceptor and the WAL agree on its end");
                let bytes = incoming.bytes.get(range).unwrap_or_default();
                self.context.counters.appended_bytes.add(bytes.len() as u64);
                if let Err(error) = self.wal.take(bytes, incoming.checked.take()) {
                    self.stop(error);
                }
            }
            Action::WriteAhead { lsn } => self.wal.take_ahead(lsn, incoming.bytes),
            Action::FlushWal => self.start(|timeline| async move {
                if planted("reply-before-flush") {
                    timeline.reply_too_early();
                }
                let flushed = timeline.with_room(&timeline.wal_room, async || {
                    timeline.control.wake().await?;
                    let _turn = timeline.writing.take().await;
                    timeline.wal.flush().await
                });
                let (flush_lsn, record_end) = flushed.await?;
                timeline.context.counters.flushes.add(1);
                timeline.step(Incoming::default(), |acceptor, out| acceptor.flushed(flush_lsn, record_end, out));
                Ok(())
            }),
            Action::Truncate { to } => self.start(move |timeline| async move {
                let cut = timeline.with_room(&timeline.wal_room, async || {
                    timeline.control.wake().await?;
                    let _turn = timeline.writing.take().await;
                    timeline.wal.truncate(to).await
                });
                cut.await?;
                let record_end = timeline.wal.record_end();
                timeline.step(Incoming::default(), |acceptor, out| acceptor.truncated(record_end, out));
                Ok(())
            }),
            Action::Persist(state) => {
                self.persists.borrow_mut().push_back(state);
                if !self.persisting.replace(true) {
                    self.start(|timeline| async move { timeline.persist_all().await });
                }
            }
            Action::Send { conn, term, reply } => {
                if let Some(replies) = self.proposers.borrow().get(&conn) {
                    replies.push(term, reply);
                }
            }
            Action::Recover(_) => self.recover(),
            Action::Close { conn, error } => {
                if let ironpage_consensus::Error::CutBelowCommit { .. } = error {
                    let advice = format!("The branch has lost these commits, so first save {}", self.dir.display());
                    self.conflict.replace(Some(format!("{error}. {advice}")));
                }
                if let Some(replies) = self.proposers.borrow().get(&conn) {
                    replies.close(&error.into(), self.term());
                }
            }
        }
    }

    /// A planted bug that the simulator must find: WAL is acknowledged before it is flushed.
    fn reply_too_early(&self) {
        let acceptor = self.acceptor.borrow();
        let replies = acceptor.leader().and_then(|conn| self.proposers.borrow().get(&conn).cloned());
        if let Some(replies) = replies {
            let lsn = |lsn: Lsn| zerocopy::little_endian::U64::new(lsn.0);
            let (end, record_end) = (self.wal.end(), self.wal.record_end());
            let reply = AppendReply { flush_lsn: lsn(end), record_end: lsn(record_end), ..acceptor.acknowledgement() };
            replies.push(acceptor.term(), Reply::Append(reply));
        }
    }

    /// Runs storage work in a task of its own. If the work fails, the timeline stops.
    fn start<F>(self: &Rc<Timeline>, work: impl FnOnce(Rc<Timeline>) -> F)
    where
        F: Future<Output = Result<()>> + 'static,
    {
        let (timeline, work) = (self.clone(), work(self.clone()));
        self.working.set(self.working.get() + 1);
        spawn(async move {
            if let Err(error) = work.await {
                timeline.stop(error);
            }
            timeline.working.set(timeline.working.get() - 1);
            timeline.moved.notify_all();
        });
    }

    /// Writes all waiting states to the control file, in order.
    async fn persist_all(self: &Rc<Timeline>) -> Result<()> {
        loop {
            let Some(state) = self.persists.borrow_mut().pop_front() else { break };
            self.with_room(&self.control_room, async || self.control.persist(&state).await).await?;
            self.context.counters.control_writes.add(1);
            self.step(Incoming::default(), |acceptor, out| acceptor.persisted(out));
        }
        self.persisting.set(false);
        self.moved.notify_all();
        Ok(())
    }

    fn recover(self: &Rc<Timeline>) {
        if !self.recovering.replace(true) {
            let timeline = self.clone();
            spawn(async move {
                recovery::run(&timeline).await;
                timeline.recovering.set(false);
                timeline.moved.notify_all();
            });
        }
    }
}
