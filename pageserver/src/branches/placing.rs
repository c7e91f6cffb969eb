//! Brings this pageserver's tenants in line with the cluster map. `placement::step` decides, and each tenant goes at its own pace.

use super::open_changes::OpenChange;
use super::tenure::Visit;
use super::{BranchError, Branches, shown};
use crate::metadata::{BranchState, MetadataError};
use crate::mirror::attachment;
use crate::placement::Placements;
use crate::placement::step::{self, Claim, Local, Step};
use crate::planted::planted;
use ironpage_daemon::{info, warn};
use ironpage_io::backoff::Backoff;
use ironpage_io::futures::{First, race};
use ironpage_io::spawn;
use ironpage_io::sync::{Notify, Permit, Permits, Watch};
use ironpage_io::time::{sleep, timeout};
use ironpage_layout::TenantId;
use ironpage_map::{Holding, Placement, PlacementNumber};
use ironpage_storage_api::pageservers::ATTACHING;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// Number of tenants that are attached, detached or flushed at the same time. As many more may be because a client waits for them.
const STEPS_MAX: usize = 8;
/// Time between two looks at all tenants, unless the map changes. A look finds the claims that were lost.
const LOOK_PERIOD: Duration = Duration::from_millis(500);
/// Pause after a step that has failed, doubled up to the maximum. It ends early if the map changes.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// How long a hand-over waits for the tenant's memory layers to be written.
const FLUSH_WAIT: Duration = Duration::from_secs(30);

/// Each look goes through all rows. With this pause for each, many changes of the map in a row share one look.
const PAUSE_PER_TENANT: Duration = Duration::from_micros(20);

/// The state that the tasks for attaches and detaches share.
pub(super) struct Placing {
    tasks: RefCell<BTreeMap<TenantId, Rc<Task>>>,
    permits: Permits,
    urgent_permits: Permits,
    /// Notified after each attach or detach, and after each failure of one.
    pub stepped: Notify,
}

struct Task {
    /// Whether a client has asked for the tenant.
    is_wanted: Watch<bool>,
    /// Why the last step has failed.
    obstacle: RefCell<Option<String>>,
    /// Set if the disk has the tenant from a later placement than the map's.
    ahead: Cell<Option<PlacementNumber>>,
}

impl Default for Placing {
    fn default() -> Placing {
        let (permits, urgent_permits) = (Permits::new(STEPS_MAX), Permits::new(STEPS_MAX));
        Placing { tasks: RefCell::default(), permits, urgent_permits, stepped: Notify::new() }
    }
}

impl Placing {
    async fn turn(&self, task: &Task) -> Permit {
        let urgent = async {
            task.is_wanted.wait_for(|is_wanted| *is_wanted).await;
            self.urgent_permits.take().await
        };
        let (First::Left(permit) | First::Right(permit)) = race(self.permits.take(), urgent).await;
        permit
    }
}

impl Branches {
    /// `None` without a cluster map.
    pub fn placements(&self) -> Option<&Placements> {
        self.timelines().store_config().bucket.as_ref()?.placements.as_ref()
    }

    /// The number under which this pageserver may claim a tenant. `None` if the tenant has no row.
    pub(crate) fn own_placement(&self, tenant: TenantId) -> Result<Option<PlacementNumber>, BranchError> {
        match self.placements().and_then(|placements| Some((placements, placements.of(tenant)?))) {
            Some((placements, row)) if row.owner != placements.node() && !planted("empty-pageserver-claims-all") => {
                Err(self.not_here(tenant))
            }
            row => Ok(row.map(|(_, row)| row.number)),
        }
    }

    /// Whether the map gives the tenant to another pageserver.
    pub(crate) fn is_elsewhere(&self, tenant: TenantId) -> bool {
        self.placements().is_some_and(|placements| placements.of(tenant).is_some_and(|row| row.owner != placements.node()))
    }

    /// Whether the map gives the tenant to this pageserver, which has not attached it yet.
    pub(crate) fn is_arriving(&self, tenant: TenantId) -> bool {
        self.placements().is_some_and(|placements| placements.of(tenant).is_some_and(|row| row.owner == placements.node()))
            && matches!(self.local(tenant), Local::Nothing | Local::InTransit)
    }

    /// Waits while the tenant is arriving, unless that has failed before. Its attach then goes before those that nobody waits for.
    pub(crate) async fn wait_for_arrival(&self, tenant: TenantId, wait_max: Duration) {
        let wait = async {
            while self.is_arriving(tenant) && self.want(tenant).is_none() {
                let _ = timeout(RETRY_MIN, self.shared.placing.stepped.notified()).await;
            }
        };
        let _ = timeout(wait_max, wait).await;
    }

    /// Reports the tenant's state on this pageserver to the coordinator.
    pub fn holding(&self, tenant: TenantId) -> Holding {
        if let Some(number) = self.shared.placing.tasks.borrow().get(&tenant).and_then(|task| task.ahead.get()) {
            return Holding::Ahead(number);
        }
        match self.local(tenant) {
            Local::Nothing if self.placements().is_some_and(|it| it.secondaries().is_warm(tenant)) => Holding::Warm,
            Local::Nothing => Holding::Nothing,
            Local::Unrecovered => Holding::Unrecovered,
            Local::Purged => Holding::Deleted,
            Local::Held(Claim::Won { .. }) if self.state().tenant(tenant).is_none() => Holding::Deleted,
            // A change that is under way would not be acknowledged if the tenant moved now.
            Local::Held(Claim::Won { number, is_handed_over: true }) if !self.shared.changes.any_of(tenant) => {
                Holding::HandedOver(number)
            }
            Local::Held(Claim::Won { number, .. }) => Holding::Owned(number),
            Local::Held(Claim::Reassigned(number)) => Holding::Refused(number),
            Local::InTransit | Local::Held(_) => Holding::Unclaimed,
        }
    }

    /// Whether the tenant only waits for the map to name its next owner.
    pub(crate) fn is_handed_over(&self, tenant: TenantId) -> bool {
        matches!(self.local(tenant), Local::Held(Claim::Won { is_handed_over: true, .. })) && self.is_leaving_by_plan(tenant)
    }

    /// Delays a planned move of the tenant until the result is dropped.
    pub(crate) fn begin_change(&self, tenant: TenantId) -> OpenChange {
        self.shared.changes.begin(tenant)
    }

    /// Keeps the tenant from being detached during a request.
    pub fn visit(&self, tenant: TenantId) -> Result<Visit, BranchError> {
        self.shared.tenures.visit(tenant).ok_or_else(|| self.not_here(tenant))
    }

    /// Runs background work until it is done, or the tenant is detached. Does nothing if the tenant is in transit.
    pub(super) fn while_attached<T, F: Future<Output = T>>(
        &self,
        tenant: TenantId,
        work: F,
    ) -> impl Future<Output = Option<T>> + use<T, F> {
        let visit = self.shared.tenures.visit(tenant);
        async move { visit?.run(work).await }
    }

    pub(crate) fn is_in_transit(&self, tenant: TenantId) -> bool {
        self.shared.tenures.is_in_transit(tenant)
    }

    /// Whether the tenant is moving to another pageserver, or has moved. That one would miss what only this disk gets from now on.
    pub(crate) fn is_leaving(&self, tenant: TenantId) -> bool {
        self.is_leaving_by_plan(tenant) || self.own_placement(tenant).is_err() || self.is_in_transit(tenant)
    }

    fn is_leaving_by_plan(&self, tenant: TenantId) -> bool {
        self.placements().and_then(|placements| placements.of(tenant)?.next).is_some()
    }

    /// Call this before a client hears that a tenant lacks something. Clients take that for a deletion, which only the tenant's owner
    /// can know of.
    pub async fn refuse_unless_owner(&self, name_or_id: &str) -> Result<(), BranchError> {
        let Some(placements) = self.placements() else { return Ok(()) };
        let find = || placements.find(name_or_id).map(|row| row.id).or_else(|| Some(self.tenant(name_or_id).ok()?.id));
        if find().is_none() {
            placements.replica().refresh().await.map_err(|error| BranchError::Unlisted { name: shown(name_or_id), error })?;
        }
        let Some(tenant) = find() else { return Ok(()) };
        match self.local(tenant) {
            Local::Held(_) | Local::Purged if self.own_placement(tenant).is_ok() => self.confirm_owner(tenant).await,
            _ => Err(self.not_here(tenant)),
        }
    }

    /// Lets the tenant's next step go before those that nobody waits for. Returns why its last one has failed.
    fn want(&self, tenant: TenantId) -> Option<String> {
        let task = self.shared.placing.tasks.borrow().get(&tenant).cloned()?;
        task.is_wanted.set_if_changed(true);
        task.obstacle.borrow().clone()
    }

    /// The error for a client of a tenant that is elsewhere or on its way.
    pub(crate) fn not_here(&self, tenant: TenantId) -> BranchError {
        let obstacle = self.want(tenant);
        let row = self.placements().and_then(|placements| Some((placements, placements.find(&tenant.to_string())?)));
        let why = match (&row, obstacle) {
            (Some((placements, row)), _) if row.placement().owner != placements.node() => {
                format!("it is on {}", placements.in_words(row.placement().owner))
            }
            (_, Some(obstacle)) => format!("it cannot be attached yet: {obstacle}"),
            (_, None) => ATTACHING.into(),
        };
        BranchError::NotHere { name: row.map_or_else(|| tenant.to_string(), |(_, row)| shown(&row.name)), why }
    }

    /// Why tenants cannot be attached, handed over or downloaded at present.
    pub(crate) fn placement_obstacles(&self) -> Vec<(TenantId, String)> {
        let Some(placements) = self.placements() else { return Vec::new() };
        let (tasks, map) = (self.shared.placing.tasks.borrow(), placements.map());
        let of_tasks = tasks.iter().filter_map(|(tenant, task)| Some((*tenant, task.obstacle.borrow().clone()?)));
        let moving = map.tenants().filter(|tenant| !tenant.placement().is_settled() && !self.is_elsewhere(tenant.id));
        let of_moves = moving.filter_map(|tenant| {
            let unrecovered = self.refuse_unrecovered(&tenant.id.to_string()).err().map(|error| error.to_string());
            Some((tenant.id, unrecovered.or_else(|| self.mirrors().holdup(tenant.id))?))
        });
        of_tasks.chain(of_moves).chain(placements.secondaries().obstacles()).collect()
    }

    fn local(&self, tenant: TenantId) -> Local {
        match self.mirrors().claim_of(tenant) {
            _ if self.is_in_transit(tenant) => Local::InTransit,
            _ if self.is_unrecovered(tenant) => Local::Unrecovered,
            Some(claim) => Local::Held(claim),
            None if self.state().tenant(tenant).is_some() => Local::Held(Claim::Pending),
            None if self.mirrors().has_purged(tenant) => Local::Purged,
            None => Local::Nothing,
        }
    }

    fn next_step(&self, tenant: TenantId) -> Option<Step> {
        let (placements, local) = (self.placements()?, self.local(tenant));
        if planted("empty-pageserver-claims-all") && local == Local::Nothing {
            return Some(Step::Attach);
        }
        match placements.of(tenant) {
            Some(row) => step::next(placements.node(), row, local),
            None => step::next_without_row(local)
                .filter(|step| placements.has_map() || local == Local::InTransit || *step != Step::Detach),
        }
    }

    /// Gives each tenant that needs a step a task, for ever.
    pub(super) async fn keep_placing(self) {
        let Some(placements) = self.placements() else { return };
        placements.start(&self);
        loop {
            let changed = placements.changed();
            let mut tenants: BTreeSet<_> = placements.map().tenants().map(|tenant| tenant.id).collect();
            tenants.extend(self.state().tenants().map(|tenant| tenant.id).chain(self.shared.tenures.all_in_transit()));
            let pause = PAUSE_PER_TENANT * tenants.len() as u32;
            for tenant in tenants {
                // A move may be called off and begun again, and the bucket lacks what has come in between.
                if !self.is_leaving_by_plan(tenant) {
                    self.mirrors().take_back(tenant);
                }
                if self.next_step(tenant).is_some() && !self.shared.placing.tasks.borrow().contains_key(&tenant) {
                    let task =
                        Rc::new(Task { is_wanted: Watch::new(false), obstacle: RefCell::default(), ahead: Cell::new(None) });
                    self.shared.placing.tasks.borrow_mut().insert(tenant, task.clone());
                    drop(spawn(self.clone().place(tenant, task, placements.clone())));
                }
            }
            sleep(pause).await;
            let _ = timeout(LOOK_PERIOD, changed).await;
        }
    }

    async fn place(self, tenant: TenantId, task: Rc<Task>, placements: Placements) {
        let (placing, mut backoff) = (&self.shared.placing, Backoff::new(RETRY_MIN, RETRY_MAX));
        while let Some(step) = self.next_step(tenant) {
            task.ahead.take();
            let row = placements.of(tenant);
            let row_changes = async || {
                while placements.of(tenant) == row {
                    placements.changed().await;
                }
            };
            let result = match step {
                Step::Attach | Step::Detach => match race(row_changes(), placing.turn(&task)).await {
                    First::Right(_permit) if self.next_step(tenant) == Some(step) => match step {
                        Step::Attach => Box::pin(self.attach_unless_deleted(tenant)).await,
                        _ => Box::pin(self.detach_unless_newer(tenant, row, &task)).await,
                    },
                    _ => continue,
                },
                // Uploads wait for as long as the store is down, and the move may be called off meanwhile.
                Step::HandOver => {
                    race(row_changes(), self.hand_over(tenant, &task)).await;
                    continue;
                }
                Step::Reclaim => {
                    self.mirrors().restart(&self, tenant).await;
                    continue;
                }
                Step::GiveUp => {
                    self.mirrors().start(&self, tenant);
                    self.mirrors().give_up(tenant).await;
                    continue;
                }
            };
            placing.stepped.notify_all();
            let Err(error) = result else { continue };
            if task.obstacle.replace(Some(error.to_string())).is_none() {
                warn!("tenant {tenant} does not follow the cluster map yet: {error}");
            }
            match timeout(backoff.pause(), row_changes()).await {
                Ok(()) => backoff.reset(),
                Err(_) => backoff.grow(),
            }
        }
        placing.tasks.borrow_mut().remove(&tenant);
    }

    async fn attach_unless_deleted(&self, tenant: TenantId) -> Result<(), BranchError> {
        if attachment::read(self.dir(), tenant).await.map_err(MetadataError::from)?.is_none() {
            return self.attach(tenant).await;
        }
        // An earlier process has deleted the tenant, or the journal has lost it. The mirror finds out which.
        self.mirrors().start(self, tenant);
        Ok(())
    }

    /// A map may be put back from a copy. This disk may then have the only copy of an import or a bundle.
    async fn detach_unless_newer(&self, tenant: TenantId, row: Option<Placement>, task: &Task) -> Result<(), BranchError> {
        let was_held = !self.is_in_transit(tenant);
        let attachment = attachment::read(self.dir(), tenant).await.map_err(MetadataError::from)?;
        let held = attachment.map(|attachment| PlacementNumber::of(attachment.copied.generation));
        if let Some((held, row)) = held.zip(row).filter(|(held, row)| was_held && *held > row.number) {
            task.ahead.set(Some(held));
            let why = format!("this pageserver has it under placement {}, but its map has only {}", held.0, row.number.0);
            return Err(BranchError::Conflict { why });
        }
        self.detach(tenant).await?;
        if was_held {
            info!("tenant {tenant} is detached");
        }
        Ok(())
    }

    /// Uploads what is in memory or only on this disk. A successor then replays little WAL, and misses no import and no bundle.
    async fn hand_over(&self, tenant: TenantId, task: &Task) {
        // An import that began before the move may not be in the journal yet.
        self.shared.journal.wait_for_turn().await;
        loop {
            let changed = self.changed();
            if self.state().branches_of(tenant).all(|branch| branch.state != BranchState::Creating) {
                break;
            }
            changed.await;
        }
        let flush = async {
            for timeline in self.timelines().of_tenant(tenant).iter().filter(|timeline| !timeline.is_deleted()) {
                let _ = timeline.store().flush().await;
            }
        };
        // A full or failing disk must be able to give tenants away. The successor then replays more WAL.
        let permit = self.shared.placing.turn(task).await;
        let _ = timeout(FLUSH_WAIT, flush).await;
        drop(permit);
        if self.mirrors().hand_over(tenant).await {
            info!("tenant {tenant} is ready to move");
        }
    }
}
