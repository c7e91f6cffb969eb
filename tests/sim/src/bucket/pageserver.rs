//! A pageserver process with a bucket, and the task that watches its status.

use super::executor::Connection;
use super::model::{Seat, Site};
use super::moves::follow_map;
use super::{Encryption, Event, Scenario, Shared, operator, repair};
use crate::pageserver::{TENANT_NAME, import, open, start_cores, store_config};
use crate::random::on_this_core;
use ironpage_bucket::Bucket;
use ironpage_bucket::owner::Verdict;
use ironpage_daemon::scrub::Pace;
use ironpage_daemon::warn;
use ironpage_io::net::Listener;
use ironpage_io::spawn;
use ironpage_io::time::{now, sleep};
use ironpage_layout::{NodeId, TimelineId};
use ironpage_pageserver::branches::Branches;
use ironpage_pageserver::mirror::BucketConfig;
use ironpage_pageserver::pool::Pool;
use ironpage_pageserver::service::Service;
use ironpage_pageserver::store::StoreConfig;
use ironpage_storage_api::bucket::{Place, Status};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// How the status says that the disk is out of date.
pub const OUTDATED: &str = "directory is older than";
/// The status is read this often at first, so that a new generation is seen soon.
const FIRST_LOOK: Duration = Duration::from_millis(50);
/// The real pageserver reads its roster as often.
const ROSTER_PERIOD: Duration = Duration::from_millis(250);

/// A running pageserver.
pub struct Process {
    pub shared: Rc<Shared>,
    pub site: Rc<Site>,
    pub seat: Rc<Seat>,
    pub branches: Branches,
}

/// Runs a pageserver for ever, unless its empty directory may not be filled.
pub async fn run(shared: Rc<Shared>, site: Rc<Site>, seat: Rc<Seat>) {
    let (plan, mut random) = (&shared.plan, on_this_core());
    seat.awaits_operator.set(false);
    seat.is_metadata_copied.set(false);
    let bytes_per_core = start_cores(plan.seed).await;
    let has_keys = plan.encryption == Encryption::Always || plan.encryption == Encryption::AfterRestart && shared.has_run.get();
    let keys = has_keys.then(|| Box::new(shared.store.borrow().objects.keys.clone()) as _);
    let bucket = Bucket::with_keys("s3://simulated", Connection::new(shared.clone(), site.clone(), seat.clone()), keys);
    if let Some(old) = site.predecessor.as_ref().filter(|_| site.serving().is_none()) {
        // `ironpage restore` does this before it starts the pageserver.
        while bucket.own(site.owner).await != Ok(Verdict::Ours) {
            sleep(Duration::from_secs(1)).await;
        }
        old.has_lost_bucket.set(true);
    }
    // Otherwise the pageserver asks them for their free space in every round of upkeep, which makes a run more expensive.
    let safekeepers_share_disk = random.chance(900);
    // At the slow pace, compaction and deletions overtake a pass.
    let pace = |ms| Pace { period: Duration::from_millis(ms), bytes_per_second: random.pick(&[2 << 20, 64 << 20]) };
    let scrub = plan.scrub_period_ms.map(pace).unwrap_or_default();
    let store = StoreConfig {
        bucket: Some(BucketConfig {
            bucket,
            owner: site.owner,
            grace: plan.grace(),
            place: Place::Elsewhere,
            safekeepers_share_disk,
            placements: if site.has_map { Some(follow_map(&shared, &site, &seat).await) } else { None },
        }),
        bytes_per_core,
        scrub,
        bucket_scrub: scrub,
        layer_bytes_max: plan.layer_bytes_max,
        memory_bytes_max: random.between(20_000, 200_000) as usize,
        memory_age_max: plan.pause(500, 6000, &mut random),
        upkeep_period: plan.pause(200, 600, &mut random).min(Duration::from_secs(5)),
        ..store_config(&mut random)
    };
    let pool = Pool::from(site.safekeepers.clone());
    if site.roster.borrow().is_some() {
        pool.set(site.roster());
        spawn(follow_roster(site.clone(), pool.clone()));
    }
    let branches = match open(store, pool).await {
        Ok(branches) => branches,
        Err(error) => {
            let is_not_its_bucket =
                site.is_replaced.get() || site.serving().is_none() && shared.store.borrow().objects.has_lost_owner;
            let has_lost_journal = seat.journal_loss.get().is_some() && !seat.has_served.get();
            assert!(is_not_its_bucket || has_lost_journal, "the pageserver does not start: {error}");
            shared.events.count(Event::JournalRefused, has_lost_journal.into());
            warn!("the pageserver ends: {error}");
            return sleep(Duration::from_secs(1)).await;
        }
    };
    branches.start();
    shared.has_run.set(true);
    repair::attend(&shared, &site, &seat, &branches).await;
    let imported = (site.predecessor.is_none() && site.serving().is_none()).then(|| site.branches()[0].clone());
    if let Some(main) = &imported {
        while branches.placements().is_some_and(|placements| !placements.has_map()) {
            sleep(FIRST_LOOK).await;
        }
        let beginning = main.oracle.borrow().beginning().clone();
        import(&branches, &beginning).await.unwrap_or_else(|error| panic!("no import: {error}"));
        branches.set_history(TENANT_NAME, plan.window_seconds).await.unwrap_or_else(|error| panic!("{error}"));
    }
    let listener = Listener::bind_tcp(seat.address.socket).unwrap_or_else(|error| panic!("{error}"));
    let process = Rc::new(Process { shared: shared.clone(), site, seat, branches: branches.clone() });
    spawn(process.clone().watch());
    if process.site.roster.borrow().is_some() {
        spawn(process.clone().watch_memberships());
    }
    if process.site.has_map {
        spawn(process.clone().report_holding());
        spawn(process.clone().rebuild_lost_map());
    }
    if plan.scrub_period_ms.is_some() {
        spawn(process.clone().watch_scrubs());
    }
    if plan.scenario == Scenario::Journal {
        spawn(process.clone().watch_metadata());
    }
    if let Some(main) = &imported {
        process.start(main).await;
        let is_safe = !main.is_started.get() || shared.store.borrow().objects.has_inventory_with(main.timeline);
        assert!(is_safe, "branch '{}' takes commits, but another pageserver would not find its imported data", main.name);
    }
    spawn(operator::run(process));
    Service::new(NodeId(9), branches).serve(listener).await;
}

async fn follow_roster(site: Rc<Site>, pool: Pool) {
    loop {
        sleep(ROSTER_PERIOD).await;
        pool.set(site.roster());
    }
}

impl Process {
    pub fn is_serving(&self) -> bool {
        self.site.is_served_by(&self.seat)
    }

    async fn watch_memberships(self: Rc<Self>) {
        loop {
            let changed = self.branches.changed();
            self.note_memberships();
            changed.await;
        }
    }

    /// Tells the model the members that a launcher would find in the branches' records.
    pub fn note_memberships(&self) {
        for branch in self.site.branches().iter().filter(|_| !self.site.has_deposed(&self.seat)) {
            let Ok(record) = self.branches.branch(TENANT_NAME, &branch.name) else { continue };
            let Some(membership) = record.assignment.as_ref().map(|assignment| assignment.membership) else { continue };
            let before = branch.membership.replace(membership);
            self.shared.events.count(Event::BranchMoved, u64::from(before.is_joint() && before.next == membership.members));
        }
    }

    /// Tells the model what the status says, for ever.
    async fn watch(self: Rc<Self>) {
        let (begun, mut counted) = (now(), BTreeMap::new());
        loop {
            sleep(begun.elapsed().clamp(FIRST_LOOK, (self.shared.plan.grace() / 5).min(Duration::from_secs(10)))).await;
            let status = self.branches.mirrors().status(&self.branches).await.expect("it has a bucket");
            if let Some(generation) = status.tenants.first().and_then(|tenant| tenant.generation) {
                self.succeed(generation, &status);
            }
            if self.is_serving() {
                self.believe(&status);
                self.note_memberships();
            }
            self.seat.moves.replace(Some(self.branches.moves()));
            self.count_layers(&mut counted);
            let (was_outdated, events) = (self.seat.has_problem(OUTDATED), &self.shared.events);
            let is_taken = status.taken_by.is_some();
            let was_taken = self.seat.status.replace(Some(status)).is_some_and(|status| status.taken_by.is_some());
            let outdated = if self.seat.journal_loss.get().is_some() { Event::JournalOutdated } else { Event::Outdated };
            events.count(outdated, u64::from(!was_outdated && self.seat.has_problem(OUTDATED)));
            events.count(Event::OldClusterRefused, u64::from(!was_taken && is_taken));
        }
    }

    fn believe(&self, status: &Status) {
        let known = self.site.branches();
        for (tenant, shown) in status.tenants.iter().flat_map(|tenant| tenant.branches.iter().map(move |shown| (tenant, shown))) {
            let Some(branch) = known.iter().find(|branch| branch.timeline == shown.id) else { continue };
            branch.oracle.borrow_mut().heard(shown.committed_lsn, "the pageserver");
            branch.is_secured.update(|is_secured| is_secured || tenant.metadata_at_safekeepers);
            branch.uploaded.update(|lsn| lsn.max(shown.uploaded_lsn));
            branch.confirmed.update(|lsn| lsn.max(shown.confirmed_lsn));
        }
    }

    fn count_layers(&self, counted: &mut BTreeMap<(TimelineId, &'static str), u64>) {
        for timeline in self.branches.timelines().all() {
            let counters = timeline.store().counters();
            for (name, event) in [("store_evictions", Event::Eviction), ("store_fetches", Event::Fetch)] {
                let (_, count) = counters.iter().find(|(counter, _)| counter == name).expect("each store counts this");
                // A timeline that is attached again counts from zero.
                let before = counted.insert((timeline.id(), name), *count).filter(|before| before <= count);
                self.shared.events.count(event, count - before.unwrap_or(0));
            }
        }
    }
}
