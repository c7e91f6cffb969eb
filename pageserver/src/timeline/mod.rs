//! A timeline: its store, the head of its WAL, and the term whose leader may use it.

mod branch;
mod branch_point;
pub(crate) mod catalog;
mod copying;
mod error;
mod forgotten;
mod format;
mod head;
mod history;
mod import;
mod ingest;
mod lineage;
mod parking;
mod parts;
mod registry;
mod replicas;
mod slots;
mod stop;

pub use branch::NewBranch;
pub use branch_point::{At, BranchPoint, COMMITTED_WAIT, Keepers};
pub use error::{IngestStop, Stopped, TimelineError, WaitError};
pub use head::HeadError;
pub use history::{AtTime, utc};
pub use import::Import;
pub use parts::native_deltas_of_parts;
pub use registry::{Known, Timelines, TimelinesConfig};

use crate::ingest::{Head, IngestError, RedoShare};
use crate::layers::Access;
use crate::page::PageBuf;
use crate::receiver::Tail;
use crate::reconstruct::{self, ForkState, ReconstructError};
use crate::store::{Progress, Store, TimelineRecord};
use crate::worker::Worker;
use copying::Copying;
use format::Format;
use head::{Whole, read_control, read_head};
use ingest::Totals;
use ironpage_io::cores::{self, CoreId};
use ironpage_io::futures::try_join_all;
use ironpage_io::sync::Notify;
use ironpage_io::time::{Instant, sleep, timeout};
use ironpage_layout::Major;
use ironpage_layout::postgres::checksum;
use ironpage_layout::postgres::control::ControlFile;
use ironpage_layout::postgres::wal::{Verify, WalStream};
use ironpage_layout::wire::hello::{Hello, Role};
use ironpage_layout::{BlockNumber, Fork, Key, Lsn, RelTag, TenantId, Term, TimelineId};
use std::cell::{Cell, OnceCell, RefCell};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::ops::Range;
use std::rc::{Rc, Weak};
use std::time::Duration;

/// One timeline, open for reading and ingest. On other cores than the first, this is one of its `parts`, which only read.
pub struct Timeline {
    store: Store,
    /// The timeline that this one came off, while that exists.
    parent: Weak<Timeline>,
    /// The timeline of the store's base.
    base: RefCell<Option<Rc<Timeline>>>,
    head: RefCell<Option<Head>>,
    /// Set while the head is loaded.
    whole: RefCell<Option<Whole>>,
    /// Whether a task is loading the head, or has lent it to another core.
    loading: Cell<bool>,
    /// The record that is being ingested, if it copies a database.
    copying: RefCell<Option<Rc<Copying>>>,
    /// The size of all relations, if it is known without a head.
    logical_size_at_start: Cell<Option<u64>>,
    format: OnceCell<Format>,
    worker: Worker,
    term: Cell<Term>,
    stopped: RefCell<Option<Stopped>>,
    /// Why ingest waits before the next record, and since when.
    waits: RefCell<Option<(Instant, IngestStop)>>,
    deleted: Cell<bool>,
    /// Set together with `deleted` if the timeline only leaves this pageserver.
    detached: Cell<bool>,
    /// Notified when last_record_lsn moved, ingest stopped, the head was loaded, or the timeline is deleted.
    moved: Notify,
    totals: Cell<Totals>,
    /// The cores that have a part.
    parts: RefCell<Vec<CoreId>>,
    /// Notified when the timeline was created at safekeepers that did not know it, or a parked receiver is needed again.
    receiver_wake: Notify,
    is_parked: Cell<bool>,
    /// Number of endpoints' connections.
    connections: Cell<usize>,
    /// The highest LSN for which a task ever waited.
    awaited: Cell<Lsn>,
    /// Notified when a task begins to wait for WAL.
    newly_awaited: Notify,
    /// Every task that waits for WAL holds a clone.
    waiters: Rc<()>,
    heard: Cell<Heard>,
    /// Whether the receiver is to read the bucket's WAL, and how far it has read that.
    wants_archive: Cell<bool>,
    /// The bucket had no later WAL of this history than this process, or a primary has started. All later uploads are this process's own.
    knows_archived_commits: Cell<bool>,
    /// The end of the commits that the bucket or an earlier process has shown.
    noted_commits: Cell<Lsn>,
    archive_read_to: Cell<Lsn>,
    tail: RefCell<Option<Tail>>,
    slots: RefCell<slots::Slots>,
    replicas: RefCell<replicas::Replicas>,
}

/// What the safekeepers last said.
#[derive(Clone, Copy, Default)]
pub struct Heard {
    /// The safekeeper that feeds ingest.
    pub safekeeper: Option<SocketAddr>,
    pub commit_lsn: Lsn,
}

/// The timelines that a timeline comes from (see `lineage`). An import has none.
#[derive(Default)]
struct Above {
    parent: Option<Rc<Timeline>>,
    base: Option<Rc<Timeline>>,
}

/// Whether a timeline still opens if the layer with its head is damaged, and has no good copy.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnDamage {
    /// The error goes to the caller. An import or a recovery must not add a timeline that cannot be read.
    Fail,
    /// The timeline opens without its head, so that other timelines are served and the scrub can report and repair the file.
    Open,
}

impl Above {
    fn of_new_branch(ancestor: &Rc<Timeline>) -> Above {
        Above { parent: Some(ancestor.clone()), base: Some(ancestor.clone()) }
    }
}

impl Timeline {
    /// Opens a timeline whose store is complete up to its last record. The head of a timeline without a base is loaded at once,
    /// and that of a branch when it is needed. A deleted timeline that is only the base of others has no head any more.
    async fn open(store: Store, worker: Worker, above: Above, on_damage: OnDamage) -> Result<Rc<Timeline>, TimelineError> {
        let retained = store.retained();
        let read = match (&above.base, retained.pins.last()) {
            (Some(_), _) => Ok((None, None)),
            // The start must not wait for the bucket.
            _ if store.may_need_bucket() => Ok((None, None)),
            (None, Some(pin)) if retained.cutoff == Lsn::MAX => read_control(&store, *pin).await.map(|it| (None, Some(it))),
            (None, _) => read_head(&store, store.last_record_lsn(), store.prev_record_lsn()).await.map(|it| (Some(it), None)),
        };
        let loaded = match read {
            // If the read has met damage while the store is down, the error is the store's.
            Err(HeadError::Store(error)) if on_damage == OnDamage::Open && (error.is_damage() || store.may_need_bucket()) => {
                let id = store.timeline().timeline;
                ironpage_daemon::error!("timeline {id}: no endpoint can start on it until this file is repaired: {error}");
                (None, None)
            }
            read => read?,
        };
        Ok(Timeline::start(store, worker, above, loaded)?)
    }

    /// Without a head and a base, a pg_control from any of its LSNs saves the timeline a later read.
    fn start(
        store: Store,
        worker: Worker,
        above: Above,
        (head, control): (Option<Head>, Option<ControlFile>),
    ) -> Result<Rc<Timeline>, IngestError> {
        // The head of a timeline of an unknown version cannot be loaded, so its worker is never asked.
        let worker = Major::of(store.timeline().postgres_version).map_or(worker.clone(), |major| worker.for_major(major));
        let whole = head.as_ref().map(Whole::of).transpose()?;
        let inherited = above.base.as_ref().and_then(|base| base.format.get()).map(Format::for_branch);
        let timeline = Rc::new(Timeline {
            format: inherited.map_or_else(OnceCell::new, OnceCell::from),
            head: RefCell::new(head),
            whole: RefCell::new(whole),
            loading: Cell::new(false),
            copying: RefCell::new(None),
            logical_size_at_start: Cell::new(None),
            parent: above.parent.as_ref().map_or_else(Weak::new, Rc::downgrade),
            base: RefCell::new(above.base),
            worker,
            term: Cell::new(Term(0)),
            stopped: RefCell::new(None),
            waits: RefCell::new(None),
            deleted: Cell::new(store.cutoff() == Lsn::MAX),
            detached: Cell::new(false),
            moved: Notify::new(),
            totals: Cell::default(),
            parts: RefCell::default(),
            receiver_wake: Notify::new(),
            is_parked: Cell::new(false),
            connections: Cell::new(0),
            awaited: Cell::new(Lsn::INVALID),
            newly_awaited: Notify::new(),
            waiters: Rc::default(),
            heard: Cell::default(),
            wants_archive: Cell::new(false),
            tail: RefCell::default(),
            knows_archived_commits: Cell::new(false),
            noted_commits: Cell::default(),
            archive_read_to: Cell::default(),
            slots: RefCell::default(),
            replicas: RefCell::default(),
            store,
        });
        if let Some(control) = whole.map(|whole| whole.control).or(control) {
            timeline.learn_format(&control);
        }
        timeline.register();
        let weak = Rc::downgrade(&timeline);
        timeline.store.set_freeze_hook(Rc::new(move |store| {
            // If the head is not loaded, nothing was ingested since the last mark, so the mark is at the last record.
            if let Some(whole) = weak.upgrade().and_then(|timeline| *timeline.whole.borrow()) {
                whole.put_mark(store);
            }
        }));
        Ok(timeline)
    }

    /// Does one step of compaction. See [`Store::compact`].
    pub async fn compact(&self) -> Result<Progress, ReconstructError> {
        Ok(self.store.compact(&self.format().await?.redo).await?)
    }

    pub fn record(&self) -> &TimelineRecord {
        self.store.timeline()
    }

    pub fn id(&self) -> TimelineId {
        self.record().timeline
    }

    pub fn tenant(&self) -> TenantId {
        self.record().tenant
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The hello with which this timeline's WAL is requested.
    pub fn hello(&self) -> Hello {
        let record = self.record();
        Hello {
            role: Role::WalReader,
            tenant: record.tenant,
            timeline: record.timeline,
            system_id: record.system_id,
            postgres_version: 0,
            token: Vec::new(),
        }
    }

    pub fn term(&self) -> Term {
        self.term.get()
    }

    /// Notes what a safekeeper knows to be committed, and the newest term that it has accepted.
    pub fn hear(&self, safekeeper: Option<SocketAddr>, term: Term, commit_lsn: Lsn) {
        self.learn_term(term);
        self.heard.update(|heard| Heard { safekeeper, commit_lsn: commit_lsn.max(heard.commit_lsn) });
    }

    pub fn heard(&self) -> Heard {
        self.heard.get()
    }

    /// The end of the last record that is known to be committed.
    pub fn committed_lsn(&self) -> Lsn {
        self.heard.get().commit_lsn.max(self.store.last_record_lsn())
    }

    pub fn ingest_records(&self) -> u64 {
        self.totals.get().records
    }

    pub fn ingest_bytes(&self) -> u64 {
        self.totals.get().bytes
    }

    /// How the records that change pages were stored, since the start of the process.
    pub fn redo_share(&self) -> RedoShare {
        self.totals.get().share
    }

    /// Deltas that reads have applied natively.
    pub fn native_deltas(&self) -> u64 {
        self.format.get().map_or(0, |format| format.redo.native_deltas())
    }

    /// Whether the timeline is deleted. Then nothing is served any more, although other timelines may still read its store.
    pub fn is_deleted(&self) -> bool {
        self.deleted.get()
    }

    /// Returns once the timeline is deleted.
    pub async fn wait_deleted(&self) {
        while !self.deleted.get() {
            let moved = self.moved.notified();
            if !self.deleted.get() {
                moved.await;
            }
        }
    }

    fn set_deleted(&self) {
        self.deleted.set(true);
        self.tell_parts(Timeline::set_deleted);
        self.moved.notify_all();
    }

    /// Whether its tenant has moved to another pageserver. Clients must not take that for a deletion.
    pub fn is_detached(&self) -> bool {
        self.detached.get()
    }

    fn set_detached(&self) {
        self.detached.set(true);
        self.tell_parts(|part| part.detached.set(true));
        self.set_deleted();
    }

    fn check_not_deleted(&self) -> Result<(), WaitError> {
        if self.deleted.get() { Err(WaitError::Deleted { timeline: self.id() }) } else { Ok(()) }
    }

    /// Called when the timeline was just created at safekeepers, so that its receiver asks them at once.
    pub fn wake_receiver(&self) {
        self.is_parked.set(false);
        self.receiver_wake.notify_one();
    }

    /// Waits for [`Timeline::wake_receiver`]. Only one task may wait. A call from before the wait counts too.
    pub async fn receiver_woken(&self) {
        self.receiver_wake.notified().await;
    }

    /// Asks the receiver to ingest what the bucket has, because the safekeepers may have less.
    pub fn ask_for_archive(&self) {
        if !self.wants_archive.replace(true) {
            self.wake_receiver();
        }
    }

    /// While a tail is set, ingest and the uploads treat all of it as committed.
    pub fn set_tail(&self, tail: Option<Tail>) {
        self.tail.replace(tail);
    }

    pub fn tail(&self) -> Option<Tail> {
        self.tail.borrow().clone()
    }

    /// Whether [`Timeline::ask_for_archive`] was called since the last time.
    pub fn take_wish_for_archive(&self) -> bool {
        self.wants_archive.take()
    }

    /// The end of the WAL that the receiver has taken from the bucket, which may lie within a record.
    pub fn archive_read_to(&self) -> Lsn {
        self.archive_read_to.get()
    }

    pub fn note_archive_read(&self, end: Lsn) {
        self.archive_read_to.set(end);
    }

    /// A WAL stream that begins where ingest has to continue.
    pub fn wal_stream(&self) -> WalStream {
        WalStream::new(self.store.last_record_lsn(), Verify::Crc)
            .with_prev(self.store.prev_record_lsn())
            .with_system_id(self.record().system_id)
            .with_major(self.major())
    }

    /// The version of Postgres that writes this timeline.
    pub fn major(&self) -> Major {
        self.worker.major()
    }

    /// Waits until WAL up to `lsn` is ingested, and until the ancestors have ingested theirs up to the branch points. Returns the
    /// end of the last record that this core has.
    pub async fn wait_for(&self, lsn: Lsn, wait_max: Duration) -> Result<Lsn, WaitError> {
        self.check_not_deleted()?;
        if self.store.has_reached(lsn) {
            return Ok(self.store.last_record_lsn());
        }
        if !self.store.is_part() {
            return self.wait_here(lsn, wait_max).await;
        }
        // The reply comes behind the values up to that LSN.
        let core = cores::current();
        let wait = async move |main: Rc<Timeline>| main.wait_here(lsn, wait_max).await.map(|_| main.store.send_position(core));
        Box::pin(self.ask_main(wait)).await.ok_or(WaitError::Deleted { timeline: self.id() })??;
        Ok(self.store.last_record_lsn())
    }

    async fn wait_here(&self, lsn: Lsn, wait_max: Duration) -> Result<Lsn, WaitError> {
        let there = async {
            self.bases_there().await?;
            self.there(lsn).await
        };
        timeout(wait_max, there).await.unwrap_or_else(|_| {
            Err(WaitError::Late {
                wanted: lsn,
                last: self.store.last_record_lsn(),
                waited_ms: wait_max.as_millis() as u64,
                delay: self.delay(),
            })
        })
    }

    async fn there(&self, lsn: Lsn) -> Result<Lsn, WaitError> {
        loop {
            let moved = self.moved.notified();
            self.check_not_deleted()?;
            let last = self.store.last_record_lsn();
            if last >= lsn {
                return Ok(last);
            }
            if let Some(stopped) = self.stopped() {
                return Err(WaitError::Stopped(stopped));
            }
            self.awaited.set(self.awaited.get().max(lsn));
            self.newly_awaited.notify_all();
            self.unpark();
            let _waiting = self.waiters.clone();
            moved.await;
        }
    }

    /// Whether a task has waited for WAL that has not come yet.
    pub fn is_awaited(&self) -> bool {
        self.awaited.get() > self.store.last_record_lsn()
    }

    /// Returns at once if a task waits for WAL. Otherwise returns when one still does `time` after a wait has begun.
    pub async fn wait_for_waiter(&self, time: Duration) {
        while Rc::strong_count(&self.waiters) == 1 {
            self.newly_awaited.notified().await;
            sleep(time).await;
        }
    }

    /// Waits for `pause`, but not while a task waits for WAL.
    pub async fn pause_unless_awaited(&self, pause: Duration) {
        if !self.is_awaited() {
            let _ = timeout(pause, self.newly_awaited.notified()).await;
        }
    }

    /// A fork at `lsn`, which [`Timeline::page`] reads from.
    pub async fn fork(&self, rel: RelTag, fork: Fork, lsn: Lsn) -> Result<ForkState, ReconstructError> {
        // A primary nearly always asks for the newest state, which the head knows without a read.
        if let Some(state) = self.newest_fork(rel, fork, lsn) {
            return Ok(state);
        }
        let ticket = match self.store.known_fork(Key::rel_size(rel, fork), lsn) {
            Ok((blocks, cuts)) => return Ok(ForkState { rel, fork, lsn, blocks, cuts }),
            Err(ticket) => ticket,
        };
        let state = self.unless_deleted(Box::pin(self.read_fork(rel, fork, lsn)).await)?;
        ticket.into_iter().for_each(|ticket| self.store.remember_fork(ticket, state.blocks, &state.cuts));
        Ok(state)
    }

    async fn read_fork(&self, rel: RelTag, fork: Fork, lsn: Lsn) -> Result<ForkState, ReconstructError> {
        let read = async move |main: &Timeline| match main.newest_fork(rel, fork, lsn) {
            Some(state) => Ok(state),
            None => ForkState::read(&main.store, rel, fork, lsn).await,
        };
        match self.store.is_part() {
            true => self.ask_main(async move |main| read(&main).await).await.unwrap_or_else(|| Err(self.gone())),
            false => read(self).await,
        }
    }

    fn gone(&self) -> ReconstructError {
        ReconstructError::Deleted { timeline: self.id() }
    }

    /// If the timeline was deleted during a read, the error says so, and not that files are missing.
    fn unless_deleted<T>(&self, result: Result<T, ReconstructError>) -> Result<T, ReconstructError> {
        if self.deleted.get() { Err(self.gone()) } else { result }
    }

    /// The fork as the head knows it, if `lsn` is the head's.
    fn newest_fork(&self, rel: RelTag, fork: Fork, lsn: Lsn) -> Option<ForkState> {
        let head = self.head()?;
        // While a record is being ingested, or after one failed, the head does not match any LSN.
        let is_whole = self.store.last_record_lsn() == head.last_record_lsn() && self.stopped.borrow().is_none();
        (is_whole && lsn == head.last_record_lsn()).then(|| ForkState {
            rel,
            fork,
            lsn,
            blocks: head.relation_blocks(rel, fork).unwrap_or_default(),
            cuts: head.relation_cuts(rel, fork).cloned().unwrap_or_default(),
        })
    }

    /// Reads a block of a fork, with its checksum if the cluster has them. Blocks beyond the fork's end are zeros.
    pub async fn page(&self, fork: &ForkState, block: BlockNumber) -> Result<PageBuf, ReconstructError> {
        self.read_page(fork, block, Access::default()).await
    }

    /// Reads neighbouring blocks at the same time, so that they share reads of the disk, and the redo worker's pipe is kept busy.
    pub async fn pages(&self, fork: &ForkState, blocks: Range<u32>) -> Result<Vec<PageBuf>, ReconstructError> {
        let neighbours = Some(Rc::default());
        // A failure must not drop the other reads, which may be talking to the redo worker.
        let read = async |block| {
            let access = Access { neighbours: neighbours.clone(), ..Access::default() };
            Ok::<_, Infallible>(self.read_page(fork, BlockNumber(block), access).await)
        };
        let Ok(pages) = try_join_all(blocks.map(&read)).await;
        pages.into_iter().collect()
    }

    async fn read_page(&self, fork: &ForkState, block: BlockNumber, access: Access) -> Result<PageBuf, ReconstructError> {
        let format = self.unless_deleted(self.format().await)?;
        let page = reconstruct::relation_page(&self.store, &format.redo, fork, block, &access).await;
        let mut page = self.unless_deleted(page)?;
        if format.checksums {
            checksum::set(&mut page, block);
        }
        Ok(page)
    }

    /// A page of an SLRU; `None` if it does not exist at `lsn`.
    pub async fn slru_page(&self, key: Key, lsn: Lsn) -> Result<Option<PageBuf>, ReconstructError> {
        let format = self.unless_deleted(self.format().await)?;
        let page = reconstruct::slru_page(&self.store, &format.redo, key, lsn).await;
        self.unless_deleted(page)
    }
}
