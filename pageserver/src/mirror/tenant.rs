//! The mirror of one tenant: what its tasks share, and how they are run.

use super::bundles::Bundles;
use super::error::SAFEKEEPERS_HAVE;
use super::fork::Forks;
use super::problems::{Problems, Task};
use super::publish::Facts;
use super::registers::Registers;
use super::scrub::Losses;
use super::wal::Wal;
use super::{MirrorError, PERIOD, Shared};
use crate::branches::Branches;
use crate::metadata::{BranchRecord, BranchState, Record, State};
use crate::placement::{Placements, step};
use crate::planted::planted;
use ironpage_bucket::generation::GenerationOwnership;
use ironpage_bucket::upload_tracker::UploadTracker;
use ironpage_bucket::{Bucket, Bytes, Put};
use ironpage_io::backoff::Backoff;
use ironpage_io::futures::race;
use ironpage_io::sync::{Notify, Permits, Watch};
use ironpage_io::time::{Instant, now, sleep_until, timeout};
use ironpage_layout::TenantId;
use ironpage_layout::bucket::{Attachment, Claim, Inventory, Item, Version};
use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

pub(super) const RETRY_MIN: Duration = Duration::from_millis(50);
pub(super) const RETRY_MAX: Duration = Duration::from_secs(2);

pub(super) struct Mirror {
    pub tenant: TenantId,
    pub shared: Rc<Shared>,
    pub registers: Registers,
    /// Set while the pageserver owns a generation.
    pub ownership: RefCell<Option<Rc<GenerationOwnership>>>,
    /// The sequence of the last version.
    pub sequence: Cell<u64>,
    /// What the tenant's attachment file has, and the one permit to change it.
    pub attachment: Cell<Attachment>,
    pub attaching: Permits,
    /// The tenant's part of this state of the journal.
    metadata: RefCell<(Weak<State>, Rc<Metadata>)>,
    /// The metadata that a quorum of the registers has.
    pub copied: RefCell<Rc<Metadata>>,
    /// The last metadata that was uploaded without an inventory.
    pub uploaded: RefCell<(Version, Rc<Metadata>)>,
    pub tracker: RefCell<UploadTracker<Rc<Facts>>>,
    /// The newest inventory of an earlier generation, if it is complete. For the status, until this generation has one.
    pub inherited: RefCell<Option<Rc<Facts>>>,
    pub wal: Wal,
    pub forks: Forks,
    pub started: Instant,
    /// Set while an inventory waits for its uploads.
    pub publishing_since: Cell<Option<Instant>>,
    /// Asks for an inventory even if nothing has changed.
    pub wants_inventory: Cell<bool>,
    pub problems: Problems,
    /// Ends the pause before the next inventory.
    pub wake: Notify,
    /// Notified after each step of a task.
    pub moved: Notify,
    pub bundles: Bundles,
    pub losses: Losses,
    /// Why this mirror has ended: mostly because another pageserver has claimed the tenant.
    pub end: Watch<Option<step::Claim>>,
    pub is_running: Watch<bool>,
    /// Whether a safekeeper was seen to hold a higher claim.
    pub is_contested: Cell<bool>,
    /// Whether the scrub was told that a data key is in no keyring.
    pub is_key_loss_noted: Cell<bool>,
    /// Whether the bucket has all that the tenant's next owner needs.
    pub is_handed_over: Cell<bool>,
    /// Number of requests that wait for the safekeepers' answers about this tenant.
    pub requests: Watch<usize>,
}

/// A tenant's records, without branches that are being created.
#[derive(Default)]
pub(super) struct Metadata {
    /// Counts the changes that this mirror has seen, from 1 on.
    pub number: u64,
    pub records: Vec<Record>,
}

impl Metadata {
    /// Ancestors come first.
    pub fn branches(&self) -> impl Iterator<Item = &BranchRecord> {
        self.records.iter().filter_map(|record| if let Record::Branch(branch) = record { Some(branch) } else { None })
    }

    /// Whether nothing has changed but the members of branches that had safekeepers before.
    pub fn differs_only_in_members(&self, before: &Metadata) -> bool {
        let is_same = |pair: (&Record, &Record)| match pair {
            (Record::Branch(new), Record::Branch(old)) if new != old && !old.safekeepers.is_empty() => {
                *new == BranchRecord { safekeepers: new.safekeepers.clone(), assignment: new.assignment.clone(), ..old.clone() }
            }
            (new, old) => new == old,
        };
        self.records.len() == before.records.len() && self.records.iter().zip(&before.records).all(is_same)
    }

    pub fn inventory(&self, tenant: TenantId, version: Version) -> Inventory {
        Inventory { tenant, version, records: self.records.clone(), entries: Vec::new() }
    }
}

impl Mirror {
    pub fn start(shared: Rc<Shared>, branches: Branches, tenant: TenantId) -> Rc<Mirror> {
        let subject = branches
            .state()
            .tenant(tenant)
            .map_or(format!("tenant {tenant}, which the journal does not have"), |tenant| format!("tenant '{}'", tenant.name));
        let mirror = Rc::new(Mirror {
            tenant,
            registers: Registers::new(&shared.pool, tenant),
            ownership: RefCell::default(),
            sequence: Cell::new(0),
            attachment: Cell::default(),
            attaching: Permits::new(1),
            metadata: RefCell::default(),
            copied: RefCell::default(),
            uploaded: RefCell::default(),
            tracker: RefCell::new(UploadTracker::new(if planted("no-grace-period") {
                Duration::ZERO
            } else {
                shared.config.grace
            })),
            inherited: RefCell::default(),
            wal: Wal::default(),
            forks: Forks::default(),
            started: now(),
            publishing_since: Cell::new(None),
            wants_inventory: Cell::new(false),
            problems: Problems::of(subject),
            wake: Notify::new(),
            moved: Notify::new(),
            bundles: Bundles::default(),
            losses: Losses::default(),
            end: Watch::new(None),
            is_running: Watch::new(true),
            is_contested: Cell::new(false),
            is_key_loss_noted: Cell::new(false),
            is_handed_over: Cell::new(false),
            requests: Watch::new(0),
            shared,
        });
        let running = mirror.clone();
        drop(ironpage_io::spawn(async move {
            race(running.end.wait_for(Option::is_some), running.run(&branches)).await;
            running.bucket().forget_keys(tenant);
            running.is_running.set(false);
            // A fenced mirror stays, so that no new one claims the tenant.
            if !running.is_fenced() {
                branches.mirrors().tenants.borrow_mut().remove(&tenant);
                branches.mirrors().purged.borrow_mut().extend(branches.placements().map(|_| tenant));
            }
        }));
        mirror
    }

    /// Returns once the tenant is deleted and purged.
    async fn run(&self, branches: &Branches) {
        let ownership = self.retry(Task::Generation, async || self.attach(branches).await).await;
        let at_safekeepers = race(self.copy_metadata(branches, &ownership), Box::pin(self.tend_registers(branches, &ownership)));
        let in_bucket = async {
            self.bucket().own_keys(self.tenant);
            let inherited = self.retry(Task::Audit, async || self.inherit(branches).await).await;
            let uploads = race(Box::pin(self.publish(branches, inherited)), Box::pin(self.archive(branches)));
            let upkeep = race(Box::pin(self.audit(branches)), Box::pin(self.trim(branches)));
            let others = race(Box::pin(self.keep_bundles(branches)), Box::pin(self.keep_encrypted(branches)));
            race(race(uploads, upkeep), others).await
        };
        race(Box::pin(at_safekeepers), Box::pin(in_bucket)).await;
    }

    /// Repeats a step until it succeeds, with growing pauses. Tasks that need the bucket make no attempts while it is down, or
    /// belongs to another cluster.
    pub async fn retry<T>(&self, task: Task, mut step: impl AsyncFnMut() -> Result<T, MirrorError>) -> T {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            if task != Task::Generation {
                self.shared.ownership.wait().await;
            }
            if let Some(output) = self.attempt(task, step()).await {
                return output;
            }
            backoff.wait().await;
        }
    }

    /// Runs a step, and notes its error.
    pub async fn attempt<T>(&self, task: Task, step: impl Future<Output = Result<T, MirrorError>>) -> Option<T> {
        let (begun, result) = (now(), step.await);
        match &result {
            Ok(_) if self.is_fenced() => {}
            Ok(_) => self.problems.end(task),
            Err(error) => self.note_failure(task, error, begun),
        }
        self.moved.notify_all();
        result.ok()
    }

    pub fn note_failure(&self, task: Task, error: &MirrorError, begun: Instant) {
        // With a map, the operator has nothing to do about an old copy.
        let has_map = self.shared.config.placements.as_ref().is_some_and(Placements::has_map);
        let is_discarded = has_map && matches!(error, MirrorError::Outdated { holder: SAFEKEEPERS_HAVE });
        self.problems.begin(task, if is_discarded { &MirrorError::Discarded } else { error }, begun);
        self.note_fate(task, error);
    }

    pub fn is_fenced(&self) -> bool {
        self.end.get().is_some()
    }

    /// Asks for an inventory even if nothing has changed. Those that show the present state have a higher sequence than the result.
    pub fn ask_for_inventory(&self) -> u64 {
        self.wants_inventory.set(true);
        self.wake.notify_all();
        self.sequence.get()
    }

    /// Sleeps for about `period`, until a whole number of seconds after the mirror's start. Each wake-up polls all of the mirror's
    /// tasks, so with common ones a sleeping tenant costs less CPU time.
    pub async fn pause(&self, period: Duration) {
        let end = self.started.elapsed() + period + Duration::from_millis(500);
        sleep_until(self.started + Duration::from_secs(end.as_secs())).await;
    }

    pub async fn wait_until(&self, condition: impl Fn() -> bool) {
        while !condition() {
            let _ = timeout(PERIOD, self.moved.notified()).await;
        }
    }

    /// Whether the tenant exists, and this or an earlier generation has uploaded a complete inventory of it.
    pub fn is_in_bucket(&self, branches: &Branches) -> bool {
        branches.state().tenant(self.tenant).is_some()
            && (self.tracker.borrow().complete().is_some() || self.inherited.borrow().is_some())
    }

    pub fn is_failing(&self) -> bool {
        self.is_deposed() || self.problems.stop_uploads() || self.shared.problems.stop_uploads()
    }

    /// Whether another pageserver or cluster has the tenant now, and may delete what this one has uploaded.
    pub fn is_deposed(&self) -> bool {
        self.is_fenced() || self.shared.ownership.taken_by.get().is_some()
    }

    /// The present metadata. Its number changes only if its records do.
    pub fn metadata(&self, branches: &Branches) -> Rc<Metadata> {
        let (state, (seen, metadata)) = (branches.state(), &mut *self.metadata.borrow_mut());
        if seen.as_ptr() != Rc::as_ptr(&state) {
            *seen = Rc::downgrade(&state);
            let mut records = state.records_of(self.tenant);
            records.retain(|record| !matches!(record, Record::Branch(BranchRecord { state: BranchState::Creating, .. })));
            if metadata.number == 0 || records != metadata.records {
                *metadata = Rc::new(Metadata { number: metadata.number + 1, records });
            }
        }
        metadata.clone()
    }

    /// The version for what the caller has just read of the tenant, without an await in between.
    pub fn next_version(&self, claim: Claim) -> Version {
        self.sequence.update(|sequence| sequence + 1);
        Version { epoch: self.shared.config.owner.epoch, generation: claim.generation, sequence: self.sequence.get() }
    }

    pub fn bucket(&self) -> &Bucket {
        &self.shared.config.bucket
    }

    /// Uploads other than inventories need no fresh confirmation, because they cannot harm another owner.
    pub fn may_write(&self) -> Result<Claim, MirrorError> {
        self.shared.ownership.check()?;
        self.forks.check()?;
        Ok(self.ownership()?.claim())
    }

    /// Fails before the claim is confirmed, and once it is lost.
    pub fn ownership(&self) -> Result<Rc<GenerationOwnership>, MirrorError> {
        self.ownership.borrow().clone().ok_or(MirrorError::Superseded)
    }

    /// Uploads an object of the upload tracker.
    pub async fn put(&self, item: Item, bytes: Bytes, how: Put) -> Result<(), MirrorError> {
        self.may_write()?;
        let length = bytes.len() as u64;
        self.bucket().put(&item.key(self.tenant), bytes, how).await?;
        self.tracker.borrow_mut().stored(item, length, now());
        Ok(())
    }
}
