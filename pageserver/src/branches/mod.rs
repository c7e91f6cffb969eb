//! Tenants and branches. Keeps the records in the metadata journal and the timelines on disk in step.
//!
//! The journal changes first. A branch is journalled as being created before any of its files exist, and as active once all of
//! them are durable. It is journalled as being deleted before any of its files are removed. So after a crash, the next start
//! knows of every unfinished change. It removes branches whose creation was not finished, because no client was told of them, and
//! completes deletions. A client hears of a change only after a `majority` of the safekeepers has it too.

mod aside;
mod change;
pub(crate) mod clock;
mod commits;
mod create;
mod damage;
mod delete;
mod error;
mod expiry;
mod history;
mod import;
mod lease;
mod majority;
mod metering;
mod moves;
mod notices;
mod open_changes;
mod past;
mod placing;
mod replace;
mod retention;
mod retry;
mod safekeepers;
mod tenants;
mod tenure;
#[cfg(test)]
pub(crate) mod tests;
mod transit;
mod unrecovered;
mod upkeep;

pub use change::{Change, Expiry};
pub use create::{CreateBranch, Created};
pub use delete::Deletion;
pub(crate) use delete::has_heir;
pub use error::{BranchError, Refusal};
pub use history::{to_postgres_us, to_unix_us};
pub use import::{Admission, Ending, ImportRequest};
pub use replace::{Children, Restored};
pub(crate) use retention::micros;
pub use tenure::Visit;
pub use unrecovered::Recovering;

use crate::clean_stops::CleanStops;
use crate::metadata::{BranchKind, BranchRecord, BranchState, Journal, MetadataError, Record, State, TenantRecord};
use crate::meter::{self, Meter};
use crate::mirror::Mirrors;
use crate::pool::Pool;
use crate::receiver;
use crate::recovery::{recover, replace_manifests};
use crate::room::{Room, keep_room, refill};
use crate::scrub::Scrubs;
use crate::store::MANIFEST_NAME;
use crate::timeline::{Keepers, Known, Timeline, Timelines, TimelinesConfig};
use crate::worker::Worker;
use expiry::Dates;
use ironpage_daemon::problems::Problems;
use ironpage_daemon::warn;
use ironpage_io::futures::race;
use ironpage_io::sync::Permits;
use ironpage_io::sync::{Notified, Notify};
use ironpage_io::time::wall_clock;
use ironpage_layout::{Lsn, TenantId, TimelineId};
use lease::Leases;
use moves::Moves;
use open_changes::OpenChanges;
use placing::Placing;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::UNIX_EPOCH;
use tenure::Tenures;
use unrecovered::Waiting;

/// The branches of a pageserver. This is a handle: clones refer to the same branches.
#[derive(Clone)]
pub struct Branches {
    shared: Rc<Shared>,
}

struct Shared {
    journal: Journal,
    troubles: Problems,
    leases: Leases,
    dates: Dates,
    /// History up to this time was given up because the disk ran low. Microseconds since 1970 UTC.
    squeezed_us: Cell<Option<i64>>,
    /// Whether some history stays only because the time of day is in doubt.
    waits_for_clock: Cell<bool>,
    timelines: Timelines,
    mirrors: Mirrors,
    room: Room,
    scrubs: Scrubs,
    unrecovered: Waiting,
    tenures: Tenures,
    placing: Placing,
    changes: OpenChanges,
    /// The contents of [`damage::FILE_NAME`], if that file exists.
    listed_damage: RefCell<Option<String>>,
    pool: Pool,
    moves: Moves,
    dir: PathBuf,
    /// Branches whose removal is under way.
    removing: RefCell<BTreeSet<(TenantId, TimelineId)>>,
    /// Notified when a branch, a tenant, or the files of one are gone.
    removed: Notify,
    /// Limit how many removals run at the same time: of files here, and of WAL at the safekeepers, which may be down.
    file_removals: Permits,
    forgettings: Permits,
    /// Deleted tenants whose directories still exist. Until they are gone, no tenant with the same id can be created.
    leaving: RefCell<BTreeSet<TenantId>>,
    /// Imports whose items have all arrived, and that are being made durable.
    ending: RefCell<BTreeSet<(TenantId, TimelineId)>>,
    ended: Notify,
}

/// Number of branches whose files are removed at the same time.
const FILE_REMOVALS_MAX: usize = 16;
/// Number of branches whose WAL the safekeepers are asked to delete at the same time.
const FORGETTINGS_MAX: usize = 64;

impl Branches {
    /// Opens the metadata and the timelines it names. An empty directory is first filled from the bucket.
    /// Nothing is ingested before [`Branches::start`].
    pub async fn open(mut config: TimelinesConfig, worker: Worker, pool: impl Into<Pool>) -> Result<Branches, BranchError> {
        let (dir, pool) = (config.dir.clone(), pool.into());
        config.store.meter = Meter::default();
        ironpage_io::fs::create_durable_dir(&dir).await.map_err(MetadataError::from)?;
        Box::pin(recover(&config, &worker, &pool)).await.map_err(Box::new)?;
        let troubles = config.store.troubles.clone();
        let journal = Journal::open(&dir, troubles.clone()).await?;
        let placements = config.store.bucket.as_ref().and_then(|bucket| bucket.placements.as_ref());
        let in_transit = transit::unfinished(&dir, placements.is_some()).await.map_err(MetadataError::from)?;
        for tenant in &in_transit {
            transit::clear(&dir, *tenant, placements).await.map_err(MetadataError::from)?;
            commit_at_start(&journal, &transit::departure(&journal.state(), *tenant)).await?;
        }
        let state = journal.state();
        let unrecovered = Waiting::load(&dir, &state).await.map_err(MetadataError::from)?;
        let timelines = match open_timelines(&config, &worker, &state).await {
            Err(error) if !Box::pin(replace_manifests(&config, &state)).await => return Err(error),
            Err(_) => open_timelines(&config, &worker, &state).await?,
            Ok(timelines) => timelines,
        };
        let shared = Shared {
            journal,
            troubles,
            leases: Leases::default(),
            dates: Dates::default(),
            squeezed_us: Cell::new(None),
            waits_for_clock: Cell::new(false),
            mirrors: Mirrors::new(timelines.store_config().bucket.clone(), &dir, &pool),
            room: Room::default(),
            scrubs: Scrubs::new(timelines.store_config(), &dir),
            unrecovered,
            tenures: Tenures::default(),
            placing: Placing::default(),
            changes: OpenChanges::default(),
            listed_damage: RefCell::default(),
            timelines,
            pool,
            moves: Moves::default(),
            dir,
            removing: RefCell::default(),
            removed: Notify::new(),
            file_removals: Permits::new(FILE_REMOVALS_MAX),
            forgettings: Permits::new(FORGETTINGS_MAX),
            leaving: RefCell::default(),
            ending: RefCell::default(),
            ended: Notify::new(),
        };
        let branches = Branches { shared: Rc::new(shared) };
        for tenant in in_transit {
            if let Err(error) = branches.detach(tenant).await {
                warn!("tenant {tenant} was being attached or detached, which cannot be undone yet: {error}");
            }
        }
        branches.roll_back(&state).await?;
        branches.check_marks().await?;
        let names = ironpage_io::fs::read_dir(branches.dir()).await.map_err(MetadataError::from)?;
        branches.remove_dirs_of_gone_tenants(&names).await?;
        if names.iter().any(|name| name == damage::FILE_NAME) {
            branches.recall_damage().await;
        }
        if names.iter().any(|name| name == commits::FILE_NAME) {
            branches.recall_commits().await;
        }
        if names.iter().any(|name| name == meter::DIR_NAME) {
            branches.start_meter(Meter::last_ledger(branches.dir()).await);
        }
        Ok(branches)
    }

    /// Removes the records of branches whose creation was not finished when the last process ended. No client was told of them.
    async fn roll_back(&self, state: &State) -> Result<(), BranchError> {
        let creating: Vec<_> = state.branches().filter(|branch| branch.state == BranchState::Creating).collect();
        for branch in &creating {
            warn!("branch '{}' ({}) was being made when the process ended; it is undone", branch.name, branch.timeline);
        }
        let gone: Vec<_> = creating.iter().map(|branch| Record::BranchGone(branch.tenant, branch.timeline)).collect();
        commit_at_start(&self.shared.journal, &gone).await
    }

    /// Compares the marks in the journal with those that the stores have pinned, and adds those that earlier releases left out.
    async fn check_marks(&self) -> Result<(), BranchError> {
        let (state, mut completed) = (self.state(), Vec::new());
        for branch in state.branches() {
            let ancestor = self.timeline(branch).ok().and_then(|timeline| timeline.record().ancestor);
            let Some(ancestor) = ancestor.filter(|ancestor| Some(ancestor.timeline) == branch.ancestor) else { continue };
            match branch.mark {
                None => completed.push(Record::Branch(BranchRecord { mark: Some(ancestor.lsn), ..(**branch).clone() })),
                Some(mark) if mark == ancestor.lsn => {}
                Some(journal) => {
                    return Err(BranchError::OtherMark { name: branch.name.clone(), journal, manifest: ancestor.lsn });
                }
            }
        }
        commit_at_start(&self.shared.journal, &completed).await
    }

    /// Starts the WAL receivers of all branches, continues deletions, lets branches expire, and begins to collect, compact and
    /// evict.
    pub fn start(&self) {
        for timeline in self.shared.timelines.all() {
            self.start_receiver(timeline);
        }
        drop(ironpage_io::spawn(Mirrors::run(self.clone())));
        self.remove_deleting();
        self.shared.leases.begin(&self.state());
        let branches = self.clone();
        drop(ironpage_io::spawn(async move { branches.shared.journal.recover().await }));
        drop(ironpage_io::spawn(self.clone().expire()));
        drop(ironpage_io::spawn(self.clone().keep_up()));
        drop(ironpage_io::spawn(self.clone().remember_commits()));
        drop(ironpage_io::spawn(self.clone().leave_ancestors()));
        drop(ironpage_io::spawn(self.clone().grow()));
        drop(ironpage_io::spawn(self.clone().keep_moving()));
        drop(ironpage_io::spawn(self.clone().keep_placing()));
        drop(ironpage_io::spawn(receiver::watch_parked(self.clone())));
        drop(ironpage_io::spawn(keep_room(self.clone())));
        drop(ironpage_io::spawn(refill(self.clone())));
        Scrubs::start(self);
    }

    fn start_receiver(&self, timeline: Rc<Timeline>) {
        let state = self.state();
        let record = state.branch(timeline.tenant(), timeline.id());
        // Snapshots and archives never get new WAL.
        if record.is_some_and(|record| matches!(record.kind, BranchKind::Snapshot | BranchKind::Archive)) {
            return;
        }
        // A branch is registered here before its first endpoint writes to it (docs/decisions/0009). Until then no safekeeper has
        // WAL of it, so none is asked: there may be thousands of such branches.
        let is_there = record.is_none_or(|record| record.ancestor.is_none() || !record.safekeepers.is_empty());
        let (branches, (tenant, id)) = (self.clone(), (timeline.tenant(), timeline.id()));
        let safekeepers = move || match branches.state().branch(tenant, id) {
            Some(record) => branches.pool().of(record),
            None => branches.pool().addresses().to_vec(),
        };
        drop(ironpage_io::spawn(async move {
            if !is_there {
                race(timeline.receiver_woken(), timeline.wait_deleted()).await;
            }
            receiver::run(timeline, safekeepers).await;
        }));
    }

    pub fn timelines(&self) -> &Timelines {
        &self.shared.timelines
    }

    pub fn mirrors(&self) -> &Mirrors {
        &self.shared.mirrors
    }

    /// Only for the scrub. All changes go through this type's own methods.
    pub(crate) fn journal(&self) -> &Journal {
        &self.shared.journal
    }

    pub fn scrubs(&self) -> &Scrubs {
        &self.shared.scrubs
    }

    pub fn room(&self) -> &Room {
        &self.shared.room
    }

    pub fn dir(&self) -> &Path {
        &self.shared.dir
    }

    pub fn pool(&self) -> &Pool {
        &self.shared.pool
    }

    /// Ready once tenants or branches have changed after this call.
    pub fn changed(&self) -> Notified {
        self.shared.journal.changed()
    }

    /// The same for one tenant and its branches.
    pub fn tenant_changed(&self, tenant: TenantId) -> Notified {
        self.shared.journal.tenant_changed(tenant)
    }

    pub fn clean_stops(&self) -> CleanStops {
        CleanStops::below(&self.shared.dir)
    }

    pub fn state(&self) -> Rc<State> {
        self.shared.journal.state()
    }

    /// Why metadata cannot be changed at present, or `None` if it can.
    pub fn failure(&self) -> Option<MetadataError> {
        self.shared.journal.failure()
    }

    /// The record of a branch with the present end of its lease, if it is a snapshot.
    pub fn shown(&self, branch: &BranchRecord) -> BranchRecord {
        self.shared.leases.shown(branch)
    }

    /// Problems that keep this pageserver from its work at present, such as a full disk.
    pub fn troubles(&self) -> &Problems {
        &self.shared.troubles
    }

    /// Finds a tenant by name, or else by id.
    pub fn tenant(&self, name_or_id: &str) -> Result<Rc<TenantRecord>, BranchError> {
        find_tenant(&self.state(), name_or_id)
    }

    /// The branch of that name that is not being deleted, or else of that id.
    pub fn branch(&self, tenant: &str, name_or_id: &str) -> Result<Rc<BranchRecord>, BranchError> {
        find_branch(&self.state(), tenant, name_or_id)
    }

    /// The timeline of an active branch.
    pub fn timeline(&self, branch: &BranchRecord) -> Result<Rc<Timeline>, BranchError> {
        let found = self.shared.timelines.get(branch.tenant, branch.timeline);
        found.filter(|_| branch.state == BranchState::Active).ok_or_else(|| BranchError::not_active(branch))
    }

    /// Other branches read a timeline up to where they came off, so that WAL must never be written again.
    pub(crate) fn read_by_others(&self, timeline: &Timeline) -> Lsn {
        let state = self.state();
        let ends = state.readers(timeline.tenant(), timeline.id()).filter_map(|reader| {
            // A reader that has taken the place of a deleted branch begins in that one's WAL.
            let came_off = self.timeline(reader).ok().and_then(|reader| reader.record().ancestor);
            if came_off.is_some_and(|it| it.timeline == timeline.id()) { Some(reader.start_lsn) } else { reader.mark }
        });
        ends.max().unwrap_or_default()
    }

    pub(crate) fn keepers(&self, branch: &BranchRecord) -> Keepers {
        let pool = self.pool();
        Keepers {
            members: (branch.kind != BranchKind::Archive && !pool.addresses().is_empty()).then(|| pool.of(branch)),
            majority: pool.majority(branch),
            all: if branch.kind == BranchKind::Archive { Rc::default() } else { pool.addresses() },
            have_branch: !branch.safekeepers.is_empty(),
            follow: is_or_was_followed(branch),
        }
    }
}

async fn commit_at_start(journal: &Journal, records: &[Record]) -> Result<(), BranchError> {
    match journal.commit(records).await {
        // On a full disk, existing branches can still be read. The journal gets this change with its next write, and if there
        // is none, the next start makes it again.
        Err(MetadataError::Refused { .. } | MetadataError::InDoubt { .. }) => journal.pretend(records)?,
        committed => drop(committed?),
    }
    Ok(())
}

/// A restore turns a followed branch into an archive. No other root is readable only from the end of a base backup.
fn is_or_was_followed(branch: &BranchRecord) -> bool {
    branch.kind == BranchKind::Follow
        || branch.kind == BranchKind::Archive && branch.ancestor.is_none() && branch.readable_lsn > branch.start_lsn
}

async fn open_timelines(config: &TimelinesConfig, worker: &Worker, state: &State) -> Result<Timelines, BranchError> {
    for branch in state.branches().filter(|branch| branch.state == BranchState::Active) {
        let path = config.dir.join(branch.tenant.to_string()).join(branch.timeline.to_string()).join(MANIFEST_NAME);
        if !ironpage_io::fs::exists(&path).await.map_err(MetadataError::from)? {
            return Err(BranchError::Missing { name: branch.name.clone(), path });
        }
    }
    Ok(Timelines::open(config.clone(), worker.clone(), known_to(state)).await?)
}

fn known_to(state: &State) -> Known {
    let names = |wanted: bool| {
        let of = state.branches().filter(|branch| (branch.state == BranchState::Active) == wanted);
        of.map(|branch| (branch.tenant, branch.timeline)).collect()
    };
    Known::These { keep: names(true), remove: names(false) }
}

fn find_tenant(state: &State, name_or_id: &str) -> Result<Rc<TenantRecord>, BranchError> {
    let by_id = || name_or_id.parse::<TenantId>().ok().and_then(|id| state.tenant(id));
    let found = state.tenant_named(name_or_id).or_else(by_id);
    found.cloned().ok_or_else(|| BranchError::NoTenant { name: shown(name_or_id) })
}

fn find_branch(state: &State, tenant: &str, name_or_id: &str) -> Result<Rc<BranchRecord>, BranchError> {
    let tenant = find_tenant(state, tenant)?;
    let by_id = || name_or_id.parse::<TimelineId>().ok().and_then(|id| state.branch(tenant.id, id));
    let found = state.branch_named(tenant.id, name_or_id).or_else(by_id);
    found.cloned().ok_or_else(|| BranchError::NoBranch { tenant: tenant.name.clone(), name: shown(name_or_id) })
}

/// Escapes and shortens text from a request, for use in a message.
fn shown(text: &str) -> String {
    let mut shown: String = text.chars().take(64).flat_map(char::escape_default).collect();
    if text.chars().count() > 64 {
        shown.push('…');
    }
    shown
}

/// Microseconds since 1970 UTC.
pub(crate) fn now_us() -> i64 {
    wall_clock().duration_since(UNIX_EPOCH).map_or(0, |since| i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
}

/// The executor's generator is good enough, because ids are not secret. The kernel seeds it at every start.
pub(crate) fn random_id() -> [u8; 16] {
    let (high, low) = (ironpage_io::random(), ironpage_io::random());
    (u128::from(high) << 64 | u128::from(low)).to_be_bytes()
}
