//! Keeps a copy of every tenant in the bucket. `ironpage_bucket` has the rules, and this module carries them out.
//!
//! Each `tenant` has a mirror with a few tasks. `generation` claims the tenant at the safekeepers' `registers`, and gives them its
//! metadata. `publish` uploads layers, manifests and inventories, and `wal` the WAL. `audit` finds out what the bucket really has,
//! `deletion` removes what nobody needs there, and `trim` does so at the safekeepers. One `heartbeat` for all tenants checks that
//! the cluster still owns the bucket. `bundles` uploads what clean stops have kept, and `handover` ends the mirror of a tenant
//! that moves. `scrub` reads confirmed objects again, and `encryption` looks after the keys. `fork` stops all uploads if the
//! safekeepers have another history than the bucket.
//! docs/internals/bucket-design.md explains the whole.

pub(crate) mod attachment;
mod audit;
mod bundles;
pub(crate) mod compared_wal;
mod config;
pub(crate) mod contents;
mod deletion;
mod disputed_wal;
mod encryption;
mod error;
mod fork;
mod generation;
mod handover;
mod heartbeat;
mod problems;
mod publish;
pub(crate) mod registers;
mod scrub;
mod status;
mod tenant;
mod trim;
mod urgency;
pub(crate) mod verified_wal;
mod wal;

pub use config::{BucketConfig, BucketOptions};
pub use error::MirrorError;

use crate::branches::Branches;
use crate::metadata::{BranchKind, BranchRecord};
use crate::planted::planted;
use crate::pool::Pool;
use crate::timeline::Timeline;
use heartbeat::Ownership;
use ironpage_bucket::marker_files::NOT_UPLOADED_FILE;
use ironpage_daemon::warn;
use ironpage_io::futures::{First, race, try_join_all};
use ironpage_io::sync::{Notify, Permits};
use ironpage_io::time::{sleep, timeout};
use ironpage_io::{fs, spawn};
use ironpage_layout::bucket::Item;
use ironpage_layout::layer::LayerRecord;
use ironpage_layout::members::Membership;
use ironpage_layout::{Lsn, TenantId, TimelineId};
use problems::Problems;
use publish::Facts;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;
use tenant::Mirror;

/// Number of whole layers that all tenants together have in memory, and the same for WAL segments and for pieces of them.
const TRANSFERS_MAX: usize = 4;
const PIECES_MAX: usize = 16;
/// Number of old objects that are being encrypted.
const CONVERSIONS_MAX: usize = 2;
/// Number of tenants that ask the safekeepers' registers, or list their objects, at the same time. As many more may ask for a request.
const QUESTIONS_MAX: usize = 32;
/// Number of small requests that one task has under way.
const REQUESTS_MAX: usize = 8;
/// How long a request waits for the safekeepers to take the metadata, and a branch's first start for the upload of imported data.
const METADATA_WAIT: Duration = Duration::from_secs(6);
const BASE_WAIT: Duration = Duration::from_secs(3);
/// How long a stop waits for the last uploads.
const DRAIN_WAIT: Duration = Duration::from_secs(10);
const PERIOD: Duration = Duration::from_secs(1);

/// The mirrors of all tenants. Without a bucket there are none, and nobody has to wait for them.
pub struct Mirrors {
    shared: Option<Rc<Shared>>,
    tenants: RefCell<BTreeMap<TenantId, Rc<Mirror>>>,
    /// The deleted tenants whose mirrors have finished. The map may still have their rows.
    purged: RefCell<BTreeSet<TenantId>>,
}

/// Which safekeepers keep a tenant's register.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegisterPlace {
    pub tenant: TenantId,
    /// The stored and confirmed membership, which is joint during a move. `None` before the claim is confirmed, and if all
    /// safekeepers of a fixed list count.
    pub membership: Option<Membership>,
    /// Why the last attempt to claim or move the register failed.
    pub obstacle: Option<String>,
}

/// What all mirrors share.
struct Shared {
    config: BucketConfig,
    dir: PathBuf,
    pool: Pool,
    ownership: Ownership,
    problems: Problems,
    layers: Permits,
    segments: Permits,
    pieces: Permits,
    questions: Permits,
    urgent_questions: Permits,
    listings: Permits,
    repairs: Permits,
    conversions: Permits,
    comparisons: Permits,
    /// Number of objects that the store had acknowledged, and then lost or damaged.
    lost: Cell<u64>,
    is_stopping: Cell<bool>,
    /// Notified when a tenant has got its generation.
    claimed: Notify,
}

impl Mirrors {
    pub fn new(config: Option<BucketConfig>, dir: &Path, pool: &Pool) -> Mirrors {
        let shared = config.map(|config| Shared {
            problems: Problems::of(match &config.placements {
                Some(placements) => format!("all tenants of pageserver {}", placements.node()),
                None => "all tenants".into(),
            }),
            config,
            dir: dir.into(),
            pool: pool.clone(),
            ownership: Ownership::default(),
            layers: Permits::new(TRANSFERS_MAX),
            segments: Permits::new(TRANSFERS_MAX),
            pieces: Permits::new(PIECES_MAX),
            questions: Permits::new(QUESTIONS_MAX),
            urgent_questions: Permits::new(QUESTIONS_MAX),
            listings: Permits::new(QUESTIONS_MAX),
            repairs: Permits::new(QUESTIONS_MAX),
            conversions: Permits::new(CONVERSIONS_MAX),
            comparisons: Permits::new(REQUESTS_MAX),
            lost: Cell::new(0),
            is_stopping: Cell::new(false),
            claimed: Notify::new(),
        });
        Mirrors { shared: shared.map(Rc::new), tenants: RefCell::default(), purged: RefCell::default() }
    }

    /// Gives each tenant its mirror, for ever. A deleted tenant keeps it until the bucket has none of its data.
    pub async fn run(branches: Branches) {
        let mirrors = branches.mirrors();
        let Some(shared) = &mirrors.shared else { return };
        drop(spawn(shared.clone().beat(branches.clone())));
        let start = |tenant| mirrors.start(&branches, tenant);
        branches.state().tenants().for_each(|tenant| start(tenant.id));
        match attachment::unpurged(&shared.dir).await {
            // The recovery of a tenant writes its attachment before its records.
            Ok(tenants) => tenants.into_iter().filter(|tenant| !branches.is_unrecovered(*tenant)).for_each(start),
            Err(error) => warn!("deleted tenants may stay in the bucket until the next start: {error}"),
        }
        loop {
            let changed = branches.changed();
            branches.state().tenants().for_each(|tenant| start(tenant.id));
            let _ = timeout(PERIOD, changed).await;
        }
    }

    /// Whether the local file of a layer may go.
    pub fn is_confirmed(&self, timeline: &Timeline, layer: &LayerRecord) -> bool {
        self.get(timeline.tenant()).is_some_and(|mirror| {
            let (tracker, item) = (mirror.tracker.borrow(), Item::layer(timeline.id(), layer));
            mirror.may_write().is_ok()
                // A lifecycle rule that has archived some objects will reach this one too.
                && mirror.shared.config.bucket.archive_problem().is_none()
                && (tracker.is_confirmed(item) || planted("unconfirmed-layer-evicted") && tracker.is_there(item))
        })
    }

    /// Why the tenant's uploads fail or lag, so that its data piles up on the disks. `None` if they keep up.
    pub fn holdup(&self, tenant: TenantId) -> Option<String> {
        let mirror = self.get(tenant)?;
        mirror.shared.problems.lasting().into_iter().chain(mirror.problems.lasting()).next().or_else(|| mirror.lateness())
    }

    /// Bytes of the WAL that the safekeepers must keep, because the bucket has not confirmed it or the layers that cover it. Until a
    /// timeline is in a confirmed inventory, its WAL counts from the pageserver's start.
    pub fn untrimmable_bytes(&self, branches: &Branches) -> u64 {
        let trimmable = |timeline: &Timeline| {
            let mirror = self.get(timeline.tenant())?;
            let flushed = mirror.tracker.borrow().confirmed()?.timelines.get(&timeline.id())?.flushed;
            Some(mirror.wal.with(timeline.id(), |archive| archive.done())?.min(flushed))
        };
        let bytes = |timeline: Rc<Timeline>| {
            let (start, end) = (timeline.record().start_lsn, timeline.committed_lsn());
            let since_start = || timeline.ingest_bytes() + end.since(timeline.store().last_record_lsn());
            trimmable(&timeline).map_or_else(since_start, |lsn| end.since(lsn.max(start)))
        };
        branches.timelines().all().into_iter().filter(|timeline| !timeline.is_deleted()).map(bytes).sum()
    }

    /// Waits until the tenant's present branches would survive the loss of this disk. The error says why that takes too long.
    pub async fn secure(&self, branches: &Branches, tenant: TenantId) -> Result<(), String> {
        let Some(mirror) = self.started(branches, tenant) else { return Ok(()) };
        let number = mirror.metadata(branches).number;
        mirror.wait_urgently(|| mirror.copied.borrow().number >= number).await
    }

    /// Asks the safekeepers whether this pageserver still has the tenant's generation, once it has got one.
    pub async fn confirm(&self, branches: &Branches, tenant: TenantId) -> Result<(), String> {
        let Some(mirror) = self.started(branches, tenant) else { return Ok(()) };
        mirror.wait_urgently(|| mirror.ownership().is_ok()).await?;
        mirror.confirm_urgently().await.map_err(|error| error.to_string())
    }

    /// The registers of all tenants that have a mirror. That includes deleted ones, until the bucket has none of their data.
    pub fn registers(&self) -> Vec<RegisterPlace> {
        self.all().iter().map(|mirror| mirror.register_place()).collect()
    }

    /// Waits until the bucket has the imported data that a branch descends from. Without that data, its WAL would bring nothing back.
    /// The error says why that takes too long.
    pub async fn wait_for_base(&self, branches: &Branches, branch: &BranchRecord) -> Result<(), String> {
        let state = branches.state();
        let ancestors = |of: &BranchRecord| -> Vec<TimelineId> {
            std::iter::successors(Some(of.timeline), |id| state.branch(branch.tenant, *id)?.ancestor).collect()
        };
        // The upload has ended before the first start of any relative. That counts also if the store is down since our own start.
        let line = ancestors(branch);
        let has_begun = |other: &&Rc<BranchRecord>| !other.safekeepers.is_empty() || other.kind == BranchKind::Archive;
        if state.branches_of(branch.tenant).filter(has_begun).any(|other| ancestors(other).last() == line.last()) {
            return Ok(());
        }
        let Some(mirror) = self.get(branch.tenant).filter(|_| !planted("commit-before-the-import-is-uploaded")) else {
            return Ok(());
        };
        let has_base = |facts: &Rc<Facts>| line.iter().any(|id| facts.timelines.contains_key(id));
        let is_there = || mirror.tracker.borrow().complete().into_iter().chain(&*mirror.inherited.borrow()).any(has_base);
        let _ = timeout(BASE_WAIT, mirror.wait_until(|| is_there() || mirror.is_failing())).await;
        if is_there() { Ok(()) } else { Err(self.holdup(branch.tenant).unwrap_or("its upload is still running".into())) }
    }

    /// How far the bucket has a timeline's WAL without a gap that can still be filled. `None` without a bucket.
    pub fn uploaded_wal(&self, timeline: &Timeline) -> Option<Lsn> {
        self.shared.as_ref()?;
        Some(self.get(timeline.tenant()).and_then(|mirror| mirror.wal.stored_lsn(timeline.id())).unwrap_or_default())
    }

    /// How far the layers of a timeline reach in this generation's last complete inventory. `None` without a bucket.
    pub fn uploaded_layers(&self, timeline: &Timeline) -> Option<Lsn> {
        self.shared.as_ref()?;
        let flushed = |mirror: Rc<Mirror>| Some(mirror.tracker.borrow().complete()?.timelines.get(&timeline.id())?.flushed);
        Some(self.get(timeline.tenant()).and_then(flushed).unwrap_or_default())
    }

    /// Gives a tenant its mirror, unless it has one. The mirror of a tenant without records deletes its objects.
    pub fn start(&self, branches: &Branches, tenant: TenantId) {
        if let Some(shared) = self.shared.as_ref().filter(|_| !branches.is_in_transit(tenant)) {
            self.tenants.borrow_mut().entry(tenant).or_insert_with(|| Mirror::start(shared.clone(), branches.clone(), tenant));
        }
    }

    /// Waits until a confirmed inventory shows the tenant as it is now, or later.
    pub async fn wait_until_confirmed(&self, tenant: TenantId) {
        let wait = async |mirror: &Mirror| {
            let before = mirror.ask_for_inventory();
            mirror.wait_until(|| mirror.tracker.borrow().confirmed().is_some_and(|facts| facts.sequence > before)).await;
        };
        self.wait_with_mirror(tenant, wait).await;
    }

    /// Waits until the safekeepers have the present metadata, and have confirmed the generation after that.
    pub async fn wait_until_owned(&self, branches: &Branches, tenant: TenantId) {
        let wait = async |mirror: &Mirror| {
            mirror.wait_until_copied(branches).await;
            while mirror.confirm_generation().await.is_err() {
                sleep(PERIOD).await;
            }
        };
        self.wait_with_mirror(tenant, wait).await;
    }

    /// Creates the file that only a complete [`Self::drain`] removes. So it also stays if the process is killed.
    pub async fn mark_not_uploaded(&self) {
        let Some(shared) = &self.shared else { return };
        let options = fs::Options { write: true, create: true, ..fs::Options::default() };
        let _ = fs::File::open(shared.dir.join(NOT_UPLOADED_FILE), options).await;
    }

    /// Uploads the last WAL and metadata before a stop, unless the bucket fails.
    pub async fn drain(&self, branches: &Branches) {
        let Some(shared) = &self.shared else { return };
        shared.is_stopping.set(true);
        let has_all = Cell::new(true);
        let drain = async |mirror: Rc<Mirror>| {
            let is_drained = mirror.drain(branches).await;
            has_all.update(|has_all| has_all && is_drained);
            Ok::<_, MirrorError>(())
        };
        let drained = async {
            // A tenant that has moved is its new owner's to upload.
            let owned = self.all().into_iter().filter(|mirror| branches.own_placement(mirror.tenant).is_ok());
            in_parallel(owned, QUESTIONS_MAX, drain).await?;
            shared.last_heartbeat(branches).await
        };
        if timeout(DRAIN_WAIT, drained).await.is_err() || !has_all.get() {
            warn!("the bucket may lack the last commits until the next start; the safekeepers have them");
            // The disk may have been full at the start.
            self.mark_not_uploaded().await;
        } else {
            let _ = fs::remove_file(shared.dir.join(NOT_UPLOADED_FILE)).await;
        }
    }

    pub fn counters(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.shared
            .iter()
            .flat_map(|shared| shared.config.bucket.counters().into_iter().chain([("bucket_lost_objects", shared.lost.get())]))
    }

    fn get(&self, tenant: TenantId) -> Option<Rc<Mirror>> {
        self.tenants.borrow().get(&tenant).cloned()
    }

    fn all(&self) -> Vec<Rc<Mirror>> {
        self.tenants.borrow().values().cloned().collect()
    }

    /// A new tenant gets its mirror now. `None` without a bucket, and once a deleted tenant is purged.
    fn started(&self, branches: &Branches, tenant: TenantId) -> Option<Rc<Mirror>> {
        if branches.state().tenant(tenant).is_some() {
            self.start(branches, tenant);
        }
        self.get(tenant)
    }

    /// Runs `wait` with the tenant's mirror, and begins again if that ends and is replaced. Returns at once without a bucket.
    async fn wait_with_mirror(&self, tenant: TenantId, wait: impl AsyncFn(&Mirror)) {
        while let Some(shared) = &self.shared {
            if let Some(mirror) = self.get(tenant).filter(|mirror| !mirror.is_fenced())
                && let First::Left(()) = race(wait(&mirror), mirror.wait_until(|| mirror.is_fenced())).await
            {
                return;
            }
            let _ = timeout(PERIOD, shared.claimed.notified()).await;
        }
    }
}

/// Does `work` for all items, for at most `at_once` at a time, up to the first error.
pub(crate) async fn in_parallel<T, E>(
    items: impl IntoIterator<Item = T>,
    at_once: usize,
    work: impl AsyncFn(T) -> Result<(), E>,
) -> Result<(), E> {
    let items = RefCell::new(items.into_iter().fuse());
    let next = || items.borrow_mut().next();
    let worker = async |first| {
        let mut item = Some(first);
        while let Some(some) = item {
            work(some).await?;
            item = next();
        }
        Ok(())
    };
    let firsts: Vec<T> = std::iter::from_fn(next).take(at_once).collect();
    try_join_all(firsts.into_iter().map(&worker)).await.map(drop)
}
