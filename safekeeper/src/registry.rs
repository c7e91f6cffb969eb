//! The timelines whose home is one core. Each is loaded when it is first used, and unloaded when nobody has used it for a while.
//! An unloaded timeline is just a directory.

mod removal;
mod repair;
#[cfg(test)]
pub(crate) mod tests;

use crate::context::Context;
use crate::control::{self, Control, ControlFile, Properties, Use};
use crate::deletion;
use crate::error::{Error, Result};
use crate::home;
use crate::limits::{TICK, UNLOAD_TICKS};
use crate::proposer_service::can_be_record_end;
use crate::scrub;
use crate::timeline::Timeline;
use crate::tombstone;
use crate::wal::{last_segment, trim};
use ironpage_consensus::PersistentState;
use ironpage_daemon::problems::Ongoing;
use ironpage_daemon::{error, info, warn};
use ironpage_io::sync::Notify;
use ironpage_io::{fs, time, yield_now};
use ironpage_layout::Major;
use ironpage_layout::lsn::WAL_PAGE_SIZE;
use ironpage_layout::members::{Membership, Revision};
use ironpage_layout::wire::admin::TimelineCreate;
use ironpage_layout::{Lsn, TenantId, TimelineId};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

pub type Id = (TenantId, TimelineId);

pub struct Registry {
    pub dir: PathBuf,
    pub context: Rc<Context>,
    timelines: RefCell<BTreeMap<Id, Entry>>,
    /// Timelines whose last load failed, with the error. If the disk was the cause, the trouble in the daemon's status is here
    /// too.
    failed: RefCell<BTreeMap<Id, (Error, Option<Ongoing>)>>,
    changed: Notify,
}

enum Entry {
    /// A task creates, loads or deletes this timeline. Wait for `changed`, and look again.
    Busy,
    Loaded(Rc<Timeline>),
}

/// Keeps others from creating or loading the same timeline.
struct Claim<'a> {
    registry: &'a Registry,
    id: Id,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut timelines = self.registry.timelines.borrow_mut();
        if matches!(timelines.get(&self.id), Some(Entry::Busy)) {
            timelines.remove(&self.id);
        }
        self.registry.changed.notify_all();
    }
}

impl Registry {
    pub fn new(dir: &Path, context: Rc<Context>) -> Registry {
        let (timelines, failed) = (RefCell::default(), RefCell::default());
        Registry { dir: dir.to_path_buf(), context, timelines, failed, changed: Notify::new() }
    }

    /// The timeline, loaded if it was not.
    pub async fn get(&self, tenant: TenantId, timeline: TimelineId) -> Result<Rc<Timeline>> {
        let id = (tenant, timeline);
        let claim = match self.claim(id).await {
            Ok(claim) => claim,
            Err(loaded) => {
                loaded.idle_ticks.set(0);
                return Ok(loaded);
            }
        };
        let loaded = self.load(id).await;
        match &loaded {
            Ok(loaded) => {
                self.failed.borrow_mut().remove(&id);
                self.timelines.borrow_mut().insert(id, Entry::Loaded(loaded.clone()));
            }
            Err(Error::NotFound { .. }) => {}
            Err(error) => {
                let trouble = match error {
                    Error::Io(error) => Some(self.context.troubles.begin_with_disk(error)),
                    _ => None,
                };
                let before = self.failed.borrow_mut().insert(id, (error.clone(), trouble));
                // The scrub tries to load the timeline too, and must not wake itself with that.
                if error.is_damage() && before.is_none() {
                    scrub::suspect(id, "");
                }
            }
        }
        drop(claim);
        loaded
    }

    async fn load(&self, id: Id) -> Result<Rc<Timeline>> {
        Timeline::load(&self.timeline_dir(id), self.own_control(id).await?, self.context.clone()).await
    }

    /// Reads a timeline's control file, and checks that it is not that of another one.
    async fn own_control(&self, id: Id) -> Result<Control> {
        let (tenant, timeline) = id;
        let dir = self.timeline_dir(id);
        if !fs::exists(dir.join(control::FILE_NAME)).await? {
            return Err(Error::NotFound { tenant, timeline });
        }
        let control = control::read(&dir).await?;
        let properties = &control.properties;
        if (properties.tenant, properties.timeline) != id {
            let path = dir.join(control::FILE_NAME);
            let why = format!("it is of timeline {} of tenant {}", properties.timeline, properties.tenant);
            return Err(Error::DamagedControl { path, why });
        }
        Ok(control)
    }

    /// Creates a timeline durably, with the WAL before its start. If it exists already with the same properties, this succeeds
    /// too. A timeline that has moved away from here is not created again.
    pub async fn create(&self, create: &TimelineCreate, prefix: &[u8]) -> Result<()> {
        let first_state = |state, revision| match revision {
            Revision::NONE => Ok(state),
            revision => Err(Error::Left { timeline: create.timeline, revision }),
        };
        self.create_with(create, prefix, first_state).await
    }

    /// Like [`Registry::create`], for a copy that is to become a member after `membership`. `is_wanted` is asked at the last moment.
    pub async fn create_copy(
        &self,
        create: &TimelineCreate,
        prefix: &[u8],
        membership: Membership,
        is_wanted: impl FnOnce() -> bool,
    ) -> Result<()> {
        let first_state = |state: PersistentState, left_at| {
            if !is_wanted() {
                return Err(Error::Deleted { timeline: create.timeline });
            }
            Ok(state.into_copy(self.context.node, membership, left_at)?)
        };
        self.create_with(create, prefix, first_state).await
    }

    /// Fails if [`Registry::create_copy`] would refuse `membership` now.
    pub async fn check_copy(&self, id: Id, membership: Membership) -> Result<()> {
        let left_at = tombstone::read(&self.timeline_dir(id)).await?;
        PersistentState::default().into_copy(self.context.node, membership, left_at)?;
        Ok(())
    }

    /// `first_state` gets the state of an unwritten timeline, and the revision at which this safekeeper last left the timeline.
    async fn create_with(
        &self,
        create: &TimelineCreate,
        prefix: &[u8],
        first_state: impl FnOnce(PersistentState, Revision) -> Result<PersistentState>,
    ) -> Result<()> {
        let wanted = Properties::from(create);
        check_create(create, prefix.len() as u64)?;
        match self.get(create.tenant, create.timeline).await {
            Ok(timeline) => {
                // A stopped timeline may have lost its files.
                timeline.check_running()?;
                return compare(&timeline.properties, &wanted);
            }
            Err(Error::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
        let id = (create.tenant, create.timeline);
        let claim = match self.claim(id).await {
            Ok(claim) => claim,
            Err(loaded) => return compare(&loaded.properties, &wanted),
        };
        let dir = self.timeline_dir(id);
        if fs::exists(dir.join(control::FILE_NAME)).await? {
            return compare(&control::read(&dir).await?.properties, &wanted);
        }
        let unwritten = PersistentState::new(wanted.start_lsn, wanted.start_lsn.segment_start());
        let state = first_state(unwritten, tombstone::read(&dir).await?)?;
        // Otherwise the marker of an old deletion would delete the new timeline too.
        deletion::finish(&dir).await?;
        if let Err(error) = Timeline::create(&dir, &wanted, state, prefix).await {
            if let Err(left) = deletion::take_back(&dir).await {
                warn!("timeline {} of tenant {} was not made, and files of it are left: {left}", id.1, id.0);
            }
            return Err(error);
        }
        drop(claim);
        info!("timeline {} of tenant {}: created as '{}' at {}", wanted.timeline, wanted.tenant, wanted.name, wanted.start_lsn);
        Ok(())
    }

    /// See [`Timeline::trim`]. This does not load the timeline first, because a load may need room on the disk.
    pub async fn trim(&self, tenant: TenantId, timeline: TimelineId, before: Lsn) -> Result<Lsn> {
        let id = (tenant, timeline);
        let claim = match self.claim(id).await {
            Ok(claim) => claim,
            Err(loaded) => return loaded.trim(before).await,
        };
        let dir = self.timeline_dir(id);
        let control = ControlFile::new(&dir, self.own_control(id).await?);
        trim::free(&dir, &control, control.begin_after_trim(before), &self.context.counters).await?;
        drop(claim);
        // More may be committed than the control file says. And a segment that was missing may not be needed any more.
        if control.commit_lsn() < before || self.failed.borrow().contains_key(&id) {
            return self.get(tenant, timeline).await?.trim(before).await;
        }
        Ok(control.wal_begin())
    }

    /// The size of the file system that has the timelines.
    pub async fn space(&self) -> Result<fs::Space> {
        Ok(fs::space(&self.dir).await?)
    }

    /// Completes the deletions of this core's timelines that a crash has interrupted.
    pub async fn finish_deletions(&self) -> Result<()> {
        for tenant in fs::read_dir(&self.dir).await? {
            let Ok(tenant_id) = tenant.parse() else { continue };
            for timeline in fs::read_dir(self.dir.join(&tenant)).await? {
                if !timeline.parse().is_ok_and(|timeline_id| home::of((tenant_id, timeline_id)).is_current()) {
                    continue;
                }
                match deletion::finish(&self.dir.join(&tenant).join(&timeline)).await {
                    Ok(true) => info!("timeline {timeline} of tenant {tenant}: its deletion had begun and is done"),
                    Ok(false) => {}
                    // The timeline is gone in any case. The next start tries again to remove its files.
                    Err(error) => error!("timeline {timeline} of tenant {tenant}: files of it are left: {error}"),
                }
            }
        }
        Ok(())
    }

    /// Ids of all timelines on disk, loaded or not, and of any core.
    pub async fn list(&self) -> Result<Vec<Id>> {
        let mut ids = Vec::new();
        for id in self.list_directories().await? {
            if fs::exists(self.timeline_dir(id).join(control::FILE_NAME)).await? {
                ids.push(id);
            }
        }
        Ok(ids)
    }

    /// Like [`Registry::list`], with the directories that have no control file.
    pub async fn list_directories(&self) -> Result<Vec<Id>> {
        let mut ids = Vec::new();
        for tenant in fs::read_dir(&self.dir).await? {
            let Ok(tenant_id) = tenant.parse() else { continue };
            let names = fs::read_dir(self.dir.join(&tenant)).await?;
            ids.extend(names.iter().filter_map(|name| Some((tenant_id, name.parse().ok()?))));
        }
        Ok(ids)
    }

    /// Reads the control files of this core's timelines among `ids`, so that damage is reported soon after the start and not at
    /// the first use. Timelines that were in use when the last process ended are loaded: the end of their WAL may be committed
    /// although nobody knows it.
    pub async fn inspect(&self, ids: &[Id]) {
        for &(tenant, timeline) in ids.iter().filter(|id| home::of(**id).is_current()) {
            let usable = match self.read_control(tenant, timeline).await {
                Ok(Control { in_use: Use::Written, .. }) => self.get(tenant, timeline).await.map(drop),
                control => control.map(drop),
            };
            match usable {
                // The timeline was deleted meanwhile.
                Err(Error::NotFound { .. }) => {}
                Err(Error::Io(error)) if error.is_not_found() => {}
                Err(error) => error!("timeline {timeline} of tenant {tenant} cannot be used: {error}"),
                Ok(()) => {}
            }
        }
    }

    /// Looks after loaded timelines for ever.
    pub async fn upkeep(&self) {
        loop {
            time::sleep(TICK).await;
            for timeline in self.loaded() {
                timeline.check_last_segment().await;
                yield_now().await;
            }
            self.tick();
            self.load_again().await;
        }
    }

    /// Tries again to load timelines whose load failed because of the disk.
    async fn load_again(&self) {
        let is_of_disk = |(id, (error, _)): (&Id, &(Error, _))| matches!(error, Error::Io(_)).then_some(*id);
        let ids: Vec<Id> = self.failed.borrow().iter().filter_map(is_of_disk).collect();
        for (tenant, timeline) in ids {
            // If this fails again, `get` remembers the error.
            let _ = self.get(tenant, timeline).await;
        }
    }

    /// Persists commit_lsn where it moved, and unloads timelines that have not been used for `UNLOAD_TICKS` calls.
    fn tick(&self) {
        for timeline in self.loaded() {
            timeline.persist_commit(1);
            timeline.tick();
            // Only the map and this loop's list refer to the timeline.
            let idle = Rc::strong_count(&timeline) == 2 && !timeline.at_work() && timeline.stopped().is_none();
            let ticks = if idle { timeline.idle_ticks.get() + 1 } else { 0 };
            timeline.idle_ticks.set(ticks);
            if ticks >= UNLOAD_TICKS {
                let properties = &timeline.properties;
                self.timelines.borrow_mut().remove(&(properties.tenant, properties.timeline));
                info!("timeline {}: not in use, unloaded", properties.timeline);
            }
        }
    }

    /// Persists what a restart would otherwise have to find out, and waits for storage work to end.
    pub async fn settle(&self) {
        for timeline in self.loaded() {
            timeline.persist_commit(1);
        }
        for timeline in self.loaded() {
            timeline.settled().await;
            if let Err(error) = timeline.come_to_rest().await {
                warn!("timeline {}: the next start has to look through its WAL: {error}", timeline.properties.timeline);
            }
        }
    }

    /// The timeline, if it is loaded. If it is not, nobody has used it lately.
    pub fn loaded_one(&self, tenant: TenantId, timeline: TimelineId) -> Option<Rc<Timeline>> {
        match self.timelines.borrow().get(&(tenant, timeline)) {
            Some(Entry::Loaded(loaded)) => Some(loaded.clone()),
            _ => None,
        }
    }

    /// The control file of a timeline that is not loaded. If the timeline could not be loaded, or has lost its last segment, returns
    /// that error.
    pub async fn read_control(&self, tenant: TenantId, timeline: TimelineId) -> Result<Control> {
        if let Some((error, _)) = self.failed.borrow().get(&(tenant, timeline)) {
            return Err(error.clone());
        }
        let dir = self.timeline_dir((tenant, timeline));
        let control = control::read(&dir).await?;
        if let Some(last) = last_segment::number(control.state.wal_begin, control.state.commit_lsn)
            && last_segment::seems_lost(&dir, last).await
        {
            // A deletion or a trim may be the reason. A load waits for these.
            self.get(tenant, timeline).await?;
        }
        Ok(control)
    }

    pub fn loaded(&self) -> Vec<Rc<Timeline>> {
        let timelines = self.timelines.borrow();
        let loaded = timelines.values().filter_map(|entry| match entry {
            Entry::Loaded(timeline) => Some(timeline.clone()),
            Entry::Busy => None,
        });
        loaded.collect()
    }

    /// Gets the right to create or load a timeline. If the timeline is loaded already, returns it as the error.
    async fn claim(&self, id: Id) -> std::result::Result<Claim<'_>, Rc<Timeline>> {
        // A second copy of a timeline would vote twice, and overwrite the WAL of the first.
        assert!(home::of(id).is_current(), "timeline {} is used outside its home core", id.1);
        loop {
            let changed = self.changed.notified();
            match self.timelines.borrow_mut().entry(id) {
                std::collections::btree_map::Entry::Vacant(entry) => {
                    entry.insert(Entry::Busy);
                    return Ok(Claim { registry: self, id });
                }
                std::collections::btree_map::Entry::Occupied(entry) => {
                    if let Entry::Loaded(timeline) = entry.get() {
                        return Err(timeline.clone());
                    }
                }
            }
            changed.await;
        }
    }

    fn timeline_dir(&self, (tenant, timeline): Id) -> PathBuf {
        self.dir.join(tenant.to_string()).join(timeline.to_string())
    }
}

fn check_create(create: &TimelineCreate, prefix: u64) -> Result<()> {
    let timeline = create.timeline;
    let bad = |why| Error::BadCreate { timeline, why };
    Major::supporting(create.postgres_version)?;
    let start = create.start_lsn;
    if !can_be_record_end(start) {
        return Err(bad("start_lsn is not where a record can end"));
    }
    if create.prev_record_lsn >= start {
        return Err(bad("prev_record_lsn does not lie before start_lsn"));
    }
    if prefix > 0 && (prefix > start.segment_offset() || !(start.0 - prefix).is_multiple_of(WAL_PAGE_SIZE)) {
        return Err(bad("the WAL prefix does not start at a page of start_lsn's segment"));
    }
    if create.name.chars().any(|c| c.is_whitespace() || c.is_control() || c == '=') {
        return Err(bad("the name has blanks, control characters or '='"));
    }
    Ok(())
}

fn compare(ours: &Properties, wanted: &Properties) -> Result<()> {
    let differs = [
        (ours.tenant != wanted.tenant, "tenant"),
        (ours.system_id != wanted.system_id, "system identifier"),
        (ours.start_lsn != wanted.start_lsn, "start LSN"),
        (ours.prev_record_lsn != wanted.prev_record_lsn, "previous record"),
        (ours.postgres_version != wanted.postgres_version, "Postgres version"),
    ];
    match differs.iter().find(|(differs, _)| *differs) {
        Some((_, property)) => Err(Error::Exists { timeline: ours.timeline, property }),
        None => Ok(()),
    }
}
