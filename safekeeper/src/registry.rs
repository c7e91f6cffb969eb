//! The timelines whose home is one core. Each is loaded when it is first used, and unloaded when nobody has used it for a while.
//! An unloaded timeline is just a directory.

use crate::context::Context;
use crate::control::{self, Control, ControlFile, Properties, Use};
use crate::deletion;
use crate::error::{Error, Result};
use crate::home;
use crate::limits::{TICK, UNLOAD_TICKS};
use crate::proposer_service::can_be_record_end;
use crate::timeline::Timeline;
use crate::wal::trim;
use ironpage_daemon::troubles::Ongoing;
use ironpage_daemon::{error, info, warn};
use ironpage_io::sync::Notify;
use ironpage_io::{fs, time};
use ironpage_layout::lsn::WAL_PAGE_SIZE;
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
                self.failed.borrow_mut().insert(id, (error.clone(), trouble));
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
    /// too.
    pub async fn create(&self, create: &TimelineCreate, prefix: &[u8]) -> Result<()> {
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
        // Otherwise the marker of an old deletion would delete the new timeline too.
        deletion::finish(&dir).await?;
        if let Err(error) = Timeline::create(&dir, &wanted, prefix).await {
            if let Err(left) = deletion::take_back(&dir).await {
                warn!("timeline {} of tenant {} was not made, and files of it are left: {left}", id.1, id.0);
            }
            return Err(error);
        }
        drop(claim);
        info!("timeline {} of tenant {}: created as '{}' at {}", wanted.timeline, wanted.tenant, wanted.name, wanted.start_lsn);
        Ok(())
    }

    /// Deletes a timeline durably: ends its connections, waits for storage work in progress, and removes its files. It is no
    /// error if there is no such timeline. After an error the timeline serves nobody, and another attempt or a restart continues
    /// the deletion.
    pub async fn delete(&self, tenant: TenantId, timeline: TimelineId) -> Result<()> {
        let id = (tenant, timeline);
        let (claim, loaded) = loop {
            match self.claim(id).await {
                Ok(claim) => break (claim, None),
                Err(loaded) => {
                    let mut timelines = self.timelines.borrow_mut();
                    // `claim` has just returned this timeline, and without an await in between nobody can have changed the entry.
                    if let Some(entry @ Entry::Loaded(_)) = timelines.get_mut(&id) {
                        *entry = Entry::Busy;
                        break (Claim { registry: self, id }, Some(loaded));
                    }
                }
            }
        };
        if let Some(loaded) = &loaded {
            loaded.delete().await;
        }
        let deleted = deletion::delete(&self.timeline_dir(id)).await;
        self.failed.borrow_mut().remove(&id);
        if let (Err(_), Some(loaded)) = (&deleted, loaded) {
            // The stopped timeline stays here, so that nobody loads it again while the state of its files is unknown.
            self.timelines.borrow_mut().insert(id, Entry::Loaded(loaded));
        }
        drop(claim);
        if deleted? {
            info!("timeline {timeline} of tenant {tenant}: deleted");
        }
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
        for tenant in fs::read_dir(&self.dir).await? {
            let Ok(tenant_id) = tenant.parse() else { continue };
            for timeline in fs::read_dir(self.dir.join(&tenant)).await? {
                let Ok(timeline_id) = timeline.parse() else { continue };
                if fs::exists(self.dir.join(&tenant).join(&timeline).join(control::FILE_NAME)).await? {
                    ids.push((tenant_id, timeline_id));
                }
            }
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

    /// The control file of a timeline that is not loaded. If the timeline could not be loaded, returns that error.
    pub async fn read_control(&self, tenant: TenantId, timeline: TimelineId) -> Result<Control> {
        if let Some((error, _)) = self.failed.borrow().get(&(tenant, timeline)) {
            return Err(error.clone());
        }
        control::read(&self.timeline_dir((tenant, timeline))).await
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
    if create.postgres_version / 10_000 != 15 {
        return Err(Error::PostgresVersion { version: create.postgres_version });
    }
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

#[cfg(test)]
// The tests read /proc, which is not the daemon's data.
#[allow(clippy::disallowed_methods)]
pub(crate) mod tests {
    use super::*;
    use ironpage_io::driver::simulator::{Disk, Faults, Simulator};
    use ironpage_io::fs::Durability;
    use ironpage_layout::NodeId;
    use std::time::Duration;

    pub(crate) fn creation() -> TimelineCreate {
        TimelineCreate {
            tenant: TenantId([1; 16]),
            timeline: TimelineId([2; 16]),
            start_lsn: Lsn(0x0100_0000),
            prev_record_lsn: Lsn(0x00FF_FF00),
            system_id: 5,
            postgres_version: 150_000,
            name: "main".into(),
            readable_lsn: Lsn::INVALID,
            kind: 0,
            prefix_length: 0,
        }
    }

    /// The power fails during a deletion, and again during the next start. The timeline must be either complete or gone, and gone
    /// if the deletion was acknowledged. Once it is gone, it stays gone and can be created again.
    #[test]
    fn a_deletion_that_the_power_cuts_short_leaves_all_or_nothing() {
        let (mut whole, mut cut_short) = (0, 0);
        for seed in 1..=60u64 {
            let (dir, disk, create) = (PathBuf::from("/safekeeper"), Disk::new(), creation());
            let (tenant, timeline) = (create.tenant, create.timeline);
            let simulator = |part: u64| {
                let faults = match part {
                    1 | 2 => Faults { failed_syncs: 300, failed_names: 30, ..Faults::default() },
                    _ => Faults::default(),
                };
                Box::new(Simulator::new(seed * 10 + part, disk.clone(), faults))
            };
            let registry = || Registry::new(&dir, Rc::new(Context::new(NodeId(1), Vec::new(), Durability::Linked)));
            let created = ironpage_io::run_on(simulator(0), || async {
                fs::create_durable_dir(&dir).await.unwrap();
                registry().create(&create, &[]).await.unwrap();
            });
            created.unwrap();
            let said = ironpage_io::run_on(simulator(1), || async {
                let registry = registry();
                // In half of the runs, the timeline is loaded.
                let loaded = if seed % 2 == 0 { registry.get(tenant, timeline).await.ok() } else { None };
                let deleting = time::timeout(Duration::from_micros(seed * 22), registry.delete(tenant, timeline)).await;
                if let (Some(loaded), Ok(_)) = (loaded, &deleting) {
                    assert!(matches!(loaded.check_running(), Err(Error::Deleted { .. })));
                    let another = registry.get(tenant, timeline).await.ok();
                    assert!(another.is_none_or(|another| Rc::ptr_eq(&another, &loaded)), "two of one timeline");
                }
                matches!(deleting, Ok(Ok(())))
            });
            let said = said.unwrap();
            disk.crash(seed);
            let starting = ironpage_io::run_on(simulator(2), || async {
                time::timeout(Duration::from_micros(seed * 10), registry().finish_deletions()).await.is_ok()
            });
            cut_short += u32::from(!starting.unwrap());
            disk.crash(seed + 1000);
            let gone = ironpage_io::run_on(simulator(3), || async {
                let registry = registry();
                registry.finish_deletions().await.unwrap();
                match registry.get(tenant, timeline).await {
                    Err(Error::NotFound { .. }) => true,
                    Ok(found) => found.position().flush_lsn != create.start_lsn,
                    Err(error) => panic!("seed {seed}: {error}"),
                }
            });
            let gone = gone.unwrap();
            assert!(gone || !said, "seed {seed}: it was said to be deleted");
            whole += u32::from(!gone);
            disk.crash(seed + 2000);
            let again = ironpage_io::run_on(simulator(4), || async {
                let registry = registry();
                registry.finish_deletions().await.unwrap();
                assert_eq!(registry.get(tenant, timeline).await.is_err(), gone, "seed {seed}");
                registry.delete(tenant, timeline).await.unwrap();
                registry.delete(tenant, timeline).await.unwrap();
                registry.create(&create, &[]).await.unwrap();
                registry.finish_deletions().await.unwrap();
                registry.get(tenant, timeline).await.map(|found| found.position().flush_lsn)
            });
            assert_eq!(again.unwrap().unwrap(), create.start_lsn, "seed {seed}");
        }
        assert!(whole > 3 && cut_short > 3, "{whole} were whole, {cut_short} starts were cut short");
    }

    /// Whatever fails while a timeline is created, a later attempt creates it. Once that was acknowledged, the timeline survives
    /// a power loss.
    #[test]
    fn a_creation_that_failed_is_repeated_until_it_is_done() {
        let (mut failures, mut successes) = (0, 0);
        for seed in 0..200u64 {
            let (dir, disk, create) = (PathBuf::from("/safekeeper"), Disk::new(), creation());
            let registry = || Registry::new(&dir, Rc::new(Context::new(NodeId(1), Vec::new(), Durability::Linked)));
            let calm = || Box::new(Simulator::new(seed, disk.clone(), Faults::default()));
            ironpage_io::run_on(calm(), || async { fs::create_durable_dir(&dir).await.unwrap() }).unwrap();
            let mut said = false;
            for process in 0..3 {
                let faults =
                    Faults { failed_syncs: 30, failed_names: 60, failed_reads: 10, failed_writes: 1, ..Faults::default() };
                let simulator = Box::new(Simulator::new(seed * 10 + process, disk.clone(), faults));
                let made = ironpage_io::run_on(simulator, || async {
                    let registry = registry();
                    registry.finish_deletions().await?;
                    let first = registry.create(&create, &[]).await;
                    if first.is_ok() { first } else { registry.create(&create, &[]).await }
                });
                let made = made.unwrap().is_ok();
                said |= made;
                failures += u32::from(!made);
                successes += u32::from(made);
                if (seed >> process) % 2 == 0 {
                    disk.crash(seed * 10 + process);
                }
            }
            disk.crash(seed);
            let there = ironpage_io::run_on(calm(), || async {
                let registry = registry();
                registry.finish_deletions().await.unwrap();
                let there = registry.get(create.tenant, create.timeline).await.is_ok();
                registry.create(&create, &[]).await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
                registry.get(create.tenant, create.timeline).await.unwrap();
                there
            });
            assert!(there.unwrap() || !said, "seed {seed}: what was made is lost");
        }
        assert!(failures > 50 && successes > 50, "{failures} {successes}");
    }

    #[test]
    fn a_timeline_nobody_uses_is_a_directory_and_nothing_else() {
        let dir = std::env::temp_dir().join(format!("ironpage-registry-{}", std::process::id()));
        let create = creation();
        ironpage_io::run(ironpage_io::Config::default(), || async {
            fs::create_dir_all(&dir).await.unwrap();
            let registry = Registry::new(&dir, Rc::new(Context::new(NodeId(1), Vec::new(), Durability::Linked)));
            registry.create(&create, &[]).await.unwrap();
            assert!(registry.loaded().is_empty(), "creating does not load");
            let used = registry.get(create.tenant, create.timeline).await.unwrap();
            for _ in 0..UNLOAD_TICKS * 2 {
                registry.tick();
            }
            assert_eq!(registry.loaded().len(), 1);
            // Meanwhile the timeline comes to rest, and another task writes this to its control file.
            while Rc::strong_count(&used) > 2 {
                ironpage_io::yield_now().await;
            }
            drop(used);
            for _ in 0..UNLOAD_TICKS * 2 {
                registry.tick();
                assert_eq!(registry.loaded().len(), 1);
                registry.get(create.tenant, create.timeline).await.unwrap();
            }
            for _ in 0..UNLOAD_TICKS {
                assert_eq!(registry.loaded().len(), 1);
                registry.tick();
            }
            assert!(registry.loaded().is_empty());
            let open = std::fs::read_dir("/proc/self/fd").unwrap();
            let open = open.filter_map(|fd| std::fs::read_link(fd.ok()?.path()).ok());
            assert_eq!(open.filter(|path| path.starts_with(&dir)).count(), 0);
            let again = registry.get(create.tenant, create.timeline).await.unwrap();
            assert_eq!(again.position().flush_lsn, create.start_lsn);
            fs::remove_dir_all(&dir).await.unwrap();
        })
        .unwrap();
    }
}
