//! The background work on all stores: collection, compaction, and copies from ancestors. Stores log their own failures, and pause
//! after them.

use super::aside::Aside;
use super::clock::{Clock, Now};
use super::expiry::DOUBT;
use super::retention::{Facts, Link, bases_to_absorb, micros, retention, squeeze};
use super::{Branches, now_us};
use crate::metadata::{BranchKind, BranchState, State};
use crate::room::{evicts, reserve};
use crate::store::{Progress, StoreConfig, StoreError, divide_caches};
use crate::timeline::Timeline;
use ironpage_daemon::problems::Ongoing;
use ironpage_daemon::{info, warn};
use ironpage_io::time::{now, sleep, sleep_until};
use ironpage_io::{cores, fs, yield_now};
use ironpage_layout::{Lsn, TenantId, TimelineId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::{Rc, Weak};

/// Every so many rounds the cutoffs move. Each move writes a manifest.
const COLLECT_ROUNDS: u32 = 4;
/// While the disk is low, more history goes every so many rounds. A disk that is full for some seconds costs little of it.
const SQUEEZE_ROUNDS: u32 = 12;
/// The history of the last so many rounds stays however low the disk is.
const SQUEEZE_SPARED_ROUNDS: u32 = 30;
/// A file is closed after one to two times so many rounds without a read.
const CLOSE_ROUNDS: u32 = 15;
/// Number of timelines after which other tasks get a turn.
const TIMELINES_PER_TURN: usize = 64;
/// Number of timelines with evicted layers that are compacted at the same time, and the same for collection.
const ASIDE_MAX: usize = 4;

/// The state of the task that collects and compacts.
struct Upkeep {
    branches: Branches,
    clock: Clock,
    round: u32,
    /// Set while the disk is low.
    low_disk: Option<Ongoing>,
    /// What the disk had left when it was last found to be low.
    free_bytes: u64,
    /// The notices that the log has.
    announced: Vec<String>,
    /// Timelines that may have something to compact. They take turns, one step each.
    queue: VecDeque<Weak<Timeline>>,
    compactions: Aside<(TenantId, TimelineId)>,
    collections: Aside<(TenantId, TimelineId)>,
    /// With several cores, as many timelines are compacted at the same time.
    on_cores: Aside<(TenantId, TimelineId)>,
}

impl Branches {
    /// Collects and compacts, for ever.
    pub(super) async fn keep_up(self) {
        let last_ingest_us =
            self.timelines().all().iter().filter_map(|timeline| Some(timeline.store().stamps().last()?.time_us)).max();
        let (clock, period) = (Clock::new(now_us(), now(), last_ingest_us), self.config().upkeep_period);
        let mut upkeep = Upkeep {
            branches: self,
            clock,
            round: 0,
            low_disk: None,
            free_bytes: 0,
            announced: Vec::new(),
            queue: VecDeque::new(),
            compactions: Aside::new(ASIDE_MAX),
            collections: Aside::new(ASIDE_MAX),
            on_cores: Aside::new(cores::count()),
        };
        loop {
            upkeep.branches.list_damage().await;
            upkeep.look_at_all().await;
            let next = now() + period;
            while now() < next
                && let Some(timeline) = upkeep.queue.pop_front()
            {
                let Some(timeline) = timeline.upgrade() else { continue };
                let key = (timeline.tenant(), timeline.id());
                if upkeep.on_cores.is_busy(key) {
                    continue;
                } else if upkeep.may_wait(&timeline) {
                    upkeep.compactions.start(key, async move || matches!(timeline.compact().await, Ok(Progress::Stepped)));
                } else if cores::count() > 1 {
                    // Work that needs the bucket must not keep the cores from other timelines.
                    let step = async move || {
                        !timeline.store().may_need_bucket() && matches!(timeline.compact().await, Ok(Progress::Stepped))
                    };
                    upkeep.on_cores.start(key, step);
                } else if let Ok(Progress::Stepped) = timeline.compact().await {
                    upkeep.queue.push_back(Rc::downgrade(&timeline));
                }
                if upkeep.queue.len().is_multiple_of(TIMELINES_PER_TURN) {
                    yield_now().await;
                }
            }
            sleep_until(next).await;
        }
    }

    /// Gives more cores to the tenants that grow, for ever.
    pub(super) async fn grow(self) {
        while cores::count() > 1 {
            sleep(self.config().upkeep_period).await;
            self.timelines().limits().grow().await;
        }
    }

    /// Lets branches leave ancestors that are deleted or too many, for ever. A copy may take hours, so it has a task of its own.
    pub(super) async fn leave_ancestors(self) {
        let aside = Aside::new(1);
        loop {
            sleep(self.config().upkeep_period).await;
            let mut tenants = BTreeMap::<_, Vec<_>>::new();
            for timeline in self.timelines().all() {
                if timeline.bases().next().is_some_and(|base| base.is_deleted() || timeline.store().readers() > 0) {
                    tenants.entry(timeline.tenant()).or_default().push(timeline);
                } else {
                    timeline.store().give_up_absorbing();
                }
            }
            for (tenant, mut timelines) in tenants {
                // A branch that shortens its chain shortens those of its readers too.
                timelines.sort_by_cached_key(|timeline| timeline.bases().count());
                if aside.is_busy(tenant) || timelines.iter().any(|timeline| timeline.store().may_need_bucket()) {
                    let branches = self.clone();
                    aside.start(tenant, async move || {
                        branches.absorb_bases(&timelines).await;
                        false
                    });
                } else {
                    self.absorb_bases(&timelines).await;
                }
            }
        }
    }

    /// Only one call may run at a time for a tenant.
    async fn absorb_bases(&self, timelines: &[Rc<Timeline>]) {
        let link = |timeline: &Timeline| Link {
            bytes: timeline.store().disk_bytes(),
            readers: timeline.store().readers(),
            is_deleted: timeline.is_deleted(),
        };
        for timeline in timelines {
            let bases: Vec<Link> = timeline.bases().map(|base| link(&base)).collect();
            let count = bases_to_absorb(link(timeline), &bases);
            let branch = self.state().branch(timeline.tenant(), timeline.id()).cloned();
            let branch =
                branch.filter(|branch| count > 0 && branch.state == BranchState::Active && branch.kind != BranchKind::Snapshot);
            match branch {
                Some(branch) if self.has_room_for(bases[..count].iter().map(|base| base.bytes).sum()).await => {
                    if let Ok(Progress::Stepped) = timeline.absorb(count).await {
                        info!(
                            "branch '{}' ({}) has copied what it read from {count} of its ancestors",
                            branch.name, branch.timeline
                        );
                        self.shared.removed.notify_all();
                    }
                }
                _ => timeline.store().give_up_absorbing(),
            }
            yield_now().await;
        }
    }

    fn config(&self) -> &StoreConfig {
        self.timelines().store_config()
    }

    /// Whether the disk would not be low with so many more bytes on it, after eviction. A disk that does not say counts as large.
    async fn has_room_for(&self, bytes: u64) -> bool {
        let Ok(space @ fs::Space { total_bytes: 1.., .. }) = fs::space(&self.shared.dir).await else { return true };
        space.free_bytes + self.room().evictable_bytes() >= reserve(self.config(), space).saturating_add(bytes)
    }
}

impl Upkeep {
    async fn look_at_all(&mut self) {
        let all = self.branches.timelines().all();
        for some in all.chunks(TIMELINES_PER_TURN) {
            let present = self.clock.read(now_us(), now());
            // The next start would believe a stamp at once.
            if !present.is_in_doubt() {
                some.iter().for_each(|timeline| timeline.store().stamp(present.latest_us));
            }
            yield_now().await;
        }
        let present = self.clock.read(now_us(), now());
        self.branches.shared.waits_for_clock.update(|waits| waits && present.is_in_doubt());
        if !evicts(self.branches.config()) {
            self.watch_disk(&all, present).await;
        }
        if self.round.is_multiple_of(COLLECT_ROUNDS) {
            self.announce();
            for some in all.chunks(TIMELINES_PER_TURN) {
                for timeline in some {
                    self.collect(&self.branches.state(), timeline, present).await;
                }
                yield_now().await;
            }
        }
        divide_caches(self.branches.timelines().caches(), self.branches.config(), self.round.is_multiple_of(CLOSE_ROUNDS)).await;
        let queued: BTreeSet<_> =
            self.queue.iter().filter_map(Weak::upgrade).map(|timeline| (timeline.tenant(), timeline.id())).collect();
        self.queue.extend(all.iter().filter(|timeline| !queued.contains(&(timeline.tenant(), timeline.id()))).map(Rc::downgrade));
        self.round = self.round.wrapping_add(1);
    }

    /// Whether work on the timeline may have to wait for the bucket, or for other work on it.
    fn may_wait(&self, timeline: &Timeline) -> bool {
        let key = (timeline.tenant(), timeline.id());
        timeline.store().may_need_bucket()
            || [&self.compactions, &self.collections, &self.on_cores].iter().any(|of| of.is_busy(key))
    }

    async fn collect(&self, state: &State, timeline: &Rc<Timeline>, present: Now) {
        let store = timeline.store();
        let Some((tenant, branch)) = state.tenant(timeline.tenant()).zip(state.branch(timeline.tenant(), timeline.id())) else {
            return;
        };
        match branch.state {
            BranchState::Creating => return,
            BranchState::Active => {}
            BranchState::Deleting => timeline.retire(),
        }
        let retention_at = |now_us| {
            retention(&Facts {
                stamps: &store.stamps(),
                now_us,
                window: tenant.history(),
                squeezed_us: self.squeezed_us(present),
                flushed: store.disk_consistent_lsn(),
                can_flush: 2 * store.memory_bytes() as u64 <= self.free_bytes,
                is_deleted: timeline.is_deleted(),
                last_pin: store.last_pin(),
            })
        };
        let retention = retention_at(present.earliest_us);
        let would_differ = || retention_at(now_us()) != retention || (1..DOUBT.as_secs()).contains(&tenant.history().as_secs());
        if present.is_in_doubt() && would_differ() && store.last_record_lsn() > store.cutoff().max(branch.start_lsn) {
            self.branches.shared.waits_for_clock.set(true);
        }
        if retention.wants_flush {
            store.flush_if_older(self.branches.config().upkeep_period * COLLECT_ROUNDS);
        }
        if self.may_wait(timeline) {
            let (key, timeline) = ((timeline.tenant(), timeline.id()), timeline.clone());
            self.collections.start(key, async move || {
                let _ = collect_before(&timeline, retention.from).await;
                false
            });
        } else {
            let _ = collect_before(timeline, retention.from).await;
        }
    }

    /// Gives up the oldest history of all tenants, step by step, for as long as the disk is low.
    async fn watch_disk(&mut self, all: &[Rc<Timeline>], present: Now) {
        let shared = &self.branches.shared;
        if self.branches.has_room_for(0).await {
            if self.low_disk.take().is_some() {
                info!("the disk has enough free space again");
            }
            return;
        }
        self.free_bytes = fs::space(&shared.dir).await.map_or(0, |space| space.free_bytes);
        if self.low_disk.is_none() {
            warn!("the disk of {} is running low; the oldest history is dropped until space is free", shared.dir.display());
            self.low_disk = Some(shared.troubles.begin(ironpage_layout::wire::admin::Trouble::LOW_DISK));
            return;
        }
        // Space from the last step may still be coming back. And a store that cannot write would lose history and free nothing.
        let is_settled = |timeline: &Rc<Timeline>| {
            let backlog = timeline.store().backlog();
            timeline.store().cutoff() == timeline.store().retained().cutoff
                && (backlog.sweep_bytes == 0 || backlog.failure.is_some())
        };
        let working = all.iter().filter(|timeline| timeline.store().failure().is_none());
        if !self.round.is_multiple_of(SQUEEZE_ROUNDS) || !working.clone().all(is_settled) {
            return;
        }
        let oldest_us = working.filter_map(|timeline| oldest_history_us(timeline, self.squeezed_us(present))).min();
        let newest_us = present.earliest_us - micros(self.branches.config().upkeep_period * SQUEEZE_SPARED_ROUNDS);
        if let Some(time_us) = oldest_us.and_then(|oldest_us| squeeze(oldest_us, newest_us)) {
            shared.squeezed_us.set(Some(time_us));
        }
    }

    /// While the disk is low, the time up to which history is given up, unless the clock has gone back since.
    fn squeezed_us(&self, present: Now) -> Option<i64> {
        self.branches.shared.squeezed_us.get().filter(|time_us| self.low_disk.is_some() && *time_us < present.earliest_us)
    }

    /// Writes new notices to the log.
    fn announce(&mut self) {
        let notices = self.branches.notices();
        notices.iter().filter(|notice| !self.announced.contains(notice)).for_each(|notice| warn!("{notice}"));
        self.announced = notices;
    }
}

/// Gives up the history before `from`, unless a replication slot needs its WAL, or a replica its pages.
async fn collect_before(timeline: &Timeline, from: Lsn) -> Result<(), StoreError> {
    let needed = if timeline.is_deleted() { Lsn::MAX } else { timeline.look_at_slots().await? };
    timeline.store().collect_to_mark(from.min(needed).min(timeline.needed_by_replicas())).await
}

/// When the oldest history of a timeline was ingested, of that after `after_us`.
fn oldest_history_us(timeline: &Timeline, after_us: Option<i64>) -> Option<i64> {
    let store = timeline.store();
    let first: Lsn = store.cutoff().max(timeline.record().readable_lsn);
    let oldest = store
        .stamps()
        .iter()
        .filter(|stamp| stamp.lsn > first)
        .map(|stamp| stamp.time_us)
        .filter(|time_us| Some(*time_us) > after_us)
        .min();
    oldest.filter(|_| first < store.last_record_lsn())
}
