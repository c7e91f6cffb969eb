//! Uploads a tenant's layers, manifests and inventories.

use super::contents::Loaded;
use super::problems::Task;
use super::tenant::{Metadata, Mirror};
use super::wal::needs_of;
use super::{MirrorError, PERIOD, REQUESTS_MAX, TRANSFERS_MAX, in_parallel};
use crate::branches::Branches;
use crate::layers::verify;
use crate::metadata::BranchState;
use crate::planted::planted;
use crate::store::{Ancestor, KeptFile};
use crate::timeline::Timeline;
use ironpage_bucket::archive::Needs;
use ironpage_bucket::{Bytes, Put};
use ironpage_io::IoError;
use ironpage_io::futures::race;
use ironpage_io::time::{now, sleep_until};
use ironpage_layout::bucket::{Entry, Inventory, Item, LayerName, Version};
use ironpage_layout::layer::manifest::Manifest;
use ironpage_layout::{Lsn, TimelineId};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// Time between two inventories, unless the metadata changes. With a shorter grace period it is shorter too.
const INVENTORY_PERIOD: Duration = Duration::from_secs(5);
/// Many changes of the metadata in a row share an inventory.
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// What an inventory shows.
pub(super) struct Facts {
    pub sequence: u64,
    pub metadata: Rc<Metadata>,
    pub timelines: BTreeMap<TimelineId, TimelineFacts>,
}

pub(super) struct TimelineFacts {
    /// Its layers have everything up to here.
    pub flushed: Lsn,
    pub base: Option<Ancestor>,
    pub needs: Needs,
    /// How far it says that archived WAL is confirmed.
    pub wal_confirmed: Lsn,
}

impl Facts {
    /// What an inventory of an earlier generation shows. It allows no deletions.
    pub fn inherited(loaded: &Loaded) -> Facts {
        let facts_of = |(id, (entry, manifest)): (&TimelineId, &(Entry, Manifest))| {
            let needs = Needs { from: Lsn::INVALID, pinned: Vec::new() };
            let (flushed, wal_confirmed) = (manifest.disk_consistent_lsn, entry.wal_confirmed);
            (*id, TimelineFacts { flushed, base: manifest.base, needs, wal_confirmed })
        };
        let metadata = Rc::new(Metadata { number: 0, records: loaded.inventory.records.clone() });
        Facts { sequence: 0, metadata, timelines: loaded.manifests.iter().map(facts_of).collect() }
    }
}

/// The manifests of the newest inventory of an earlier generation.
pub(super) type Inherited = BTreeMap<TimelineId, (Entry, Manifest)>;

/// What the upload tracker was told to need.
struct Publisher<'a> {
    mirror: &'a Mirror,
    inherited: Inherited,
    timelines: BTreeMap<TimelineId, Needed>,
    /// The last inventory, with the number of its metadata.
    inventory: Option<(Version, u64, Vec<Entry>)>,
}

struct Needed {
    /// The version of the store's layer set.
    set_version: u64,
    manifest: Version,
    layers: BTreeSet<LayerName>,
}

/// The uploads for one inventory.
#[derive(Default)]
struct Round {
    layers: Vec<(Item, KeptFile, Put)>,
    manifests: Vec<(Item, Bytes)>,
}

impl Mirror {
    /// Runs for ever.
    pub async fn publish(&self, branches: &Branches, inherited: Inherited) {
        let mut publisher = Publisher { mirror: self, inherited, timelines: BTreeMap::new(), inventory: None };
        let inventories = async {
            loop {
                let woken = self.wake.notified();
                self.publishing_since.set(Some(now()));
                self.retry(Task::Publish, async || publisher.step(branches).await).await;
                self.publishing_since.set(None);
                self.inherited.take();
                let earliest = now() + PAUSE_MIN;
                race(woken, self.pause(self.shared.config.grace.clamp(PERIOD, INVENTORY_PERIOD))).await;
                sleep_until(earliest).await;
            }
        };
        race(inventories, self.publish_metadata(branches)).await;
    }

    /// Uploads changes of the metadata that no inventory has brought within a second, for ever.
    async fn publish_metadata(&self, branches: &Branches) {
        loop {
            let number = self.metadata(branches).number;
            self.pause(PERIOD).await;
            let upload = async || {
                if self.metadata_in_bucket().number < number {
                    self.check_histories(branches).await?;
                    let (metadata, version) = (self.metadata(branches), self.next_version(self.may_write()?));
                    self.note_upload(version).await?;
                    self.put(Item::Metadata(version), metadata.inventory(self.tenant, version).encode().into(), Put::New).await?;
                    self.uploaded.replace((version, metadata));
                }
                Ok(())
            };
            self.retry(Task::Metadata, upload).await;
        }
    }

    /// The newest metadata of this generation that the bucket has.
    pub fn metadata_in_bucket(&self) -> Rc<Metadata> {
        let (tracker, (version, alone)) = (self.tracker.borrow(), &*self.uploaded.borrow());
        let both = [tracker.complete().map(|facts| &facts.metadata), tracker.is_there(Item::Metadata(*version)).then_some(alone)];
        both.into_iter().flatten().max_by_key(|metadata| metadata.number).cloned().unwrap_or_default()
    }

    async fn upload_layer(&self, (item, file, how): (Item, KeptFile, Put)) -> Result<(), MirrorError> {
        let (_permit, key) = (self.shared.layers.take().await, item.key(self.tenant));
        self.may_write()?;
        if how == Put::New && self.bucket().link(&key, &file.path).await? {
            let mut tracker = self.tracker.borrow_mut();
            tracker.stored(item, file.length, now());
            tracker.trust(item);
            return Ok(());
        }
        let lost = |state| MirrorError::LostLayer { path: file.path.clone(), key: key.clone(), state };
        let bytes = match file.read().await {
            Err(error) if error.is_not_found() => return Err(lost("not on the disk".into())),
            Err(error) if error.is_damage() || matches!(error, IoError::UnexpectedEof { .. }) => {
                return Err(lost(format!("damaged ({error})")));
            }
            read => Bytes::from(read?),
        };
        // The object was damaged, perhaps because this file is.
        if let (Put::Replace, Item::Layer(_, name)) = (how, item) {
            verify(&bytes, name).await.map_err(|error| lost(format!("damaged ({error})")))?;
        }
        self.put(item, bytes, how).await
    }
}

impl Publisher<'_> {
    /// Uploads the tenant as it is now, if the bucket has anything else. After an error, the next step takes the tenant as it is
    /// then, so an outage keeps no replaced files on the disk.
    async fn step(&mut self, branches: &Branches) -> Result<(), MirrorError> {
        let mirror = self.mirror;
        mirror.check_histories(branches).await?;
        // Nothing waits until `facts` is complete, so everything is of one moment.
        let (state, metadata, version) = (branches.state(), mirror.metadata(branches), mirror.next_version(mirror.may_write()?));
        let needed = metadata.branches().filter_map(|branch| {
            let timeline = branches.timelines().get(branch.tenant, branch.timeline)?;
            (branch.state == BranchState::Active || timeline.store().readers() > 0).then_some((branch.timeline, timeline))
        });
        let timelines: BTreeMap<TimelineId, Rc<Timeline>> = needed.collect();
        let round = self.plan(&timelines, version);
        let Some(inventory) = self.next_inventory(&metadata, version) else { return Ok(()) };
        let facts_of = |(id, timeline): (TimelineId, Rc<Timeline>)| {
            let (store, needs) = (timeline.store(), needs_of(&state, &timeline));
            let wal_confirmed = mirror.wal.with(id, |archive| archive.confirmed()).unwrap_or_default();
            (id, TimelineFacts { flushed: store.disk_consistent_lsn(), base: store.base(), needs, wal_confirmed })
        };
        let facts = Facts { sequence: version.sequence, metadata, timelines: timelines.into_iter().map(facts_of).collect() };

        in_parallel(round.layers, TRANSFERS_MAX, async |layer| mirror.upload_layer(layer).await).await?;
        mirror.note_upload(version).await?;
        in_parallel(round.manifests, REQUESTS_MAX, async |(item, bytes)| mirror.put(item, bytes, Put::New).await).await?;
        // Until a successor has an inventory of its own, a recovery would take this one. Whatever it leaves out is then lost.
        if !planted("inventory-not-fenced") {
            mirror.may_delete().await?;
        }
        mirror.put(Item::Inventory(version), inventory, Put::New).await?;
        mirror.tracker.borrow_mut().published(version, Rc::new(facts));
        Ok(())
    }

    /// Tells the upload tracker what these timelines need, and returns what the bucket lacks of it.
    fn plan(&mut self, timelines: &BTreeMap<TimelineId, Rc<Timeline>>, version: Version) -> Round {
        let mut round = Round::default();
        for (id, gone) in self.timelines.extract_if(.., |id, _| !timelines.contains_key(id)) {
            let items = gone.layers.into_iter().map(|name| Item::Layer(id, name)).chain([Item::Manifest(id, gone.manifest)]);
            items.for_each(|item| self.mirror.tracker.borrow_mut().release(item, version));
        }
        round.manifests = timelines.values().filter_map(|timeline| self.renew(timeline, version)).collect();
        self.inherited.clear();
        let lacking: BTreeMap<Item, Put> = self.mirror.tracker.borrow().uploads().collect();
        let ids: BTreeSet<_> =
            lacking.keys().filter_map(|item| if let Item::Layer(id, _) = item { Some(*id) } else { None }).collect();
        for (id, store) in ids.into_iter().map(|id| (id, timelines[&id].store())) {
            for (item, layer) in store.layers().all().map(|layer| (Item::layer(id, layer), layer)) {
                round.layers.extend(lacking.get(&item).map(|how| (item, store.keep_file(layer), *how)));
            }
        }
        round
    }

    /// Returns a new manifest if the timeline has changed, or if the bucket lacks the last one.
    fn renew(&mut self, timeline: &Timeline, version: Version) -> Option<(Item, Bytes)> {
        let (id, set_version, tracker) =
            (timeline.id(), timeline.store().layers().version(), &mut *self.mirror.tracker.borrow_mut());
        let old = self.timelines.get(&id);
        if old.is_some_and(|old| old.set_version == set_version && tracker.is_there(Item::Manifest(id, old.manifest))) {
            return None;
        }
        let manifest = timeline.store().durable_manifest();
        let layers: BTreeSet<LayerName> = manifest.layers.iter().map(LayerName::of).collect();
        for layer in manifest.layers.iter().filter(|layer| old.is_none_or(|old| !old.layers.contains(&LayerName::of(layer)))) {
            tracker.need(Item::layer(id, layer), layer.file_length, version);
        }
        if let Some(old) = old {
            old.layers.difference(&layers).for_each(|name| tracker.release(Item::Layer(id, *name), version));
            tracker.release(Item::Manifest(id, old.manifest), version);
        }
        let same = self
            .inherited
            .remove(&id)
            .filter(|(entry, theirs)| has_same_files(theirs, &manifest) && tracker.is_there(Item::Manifest(id, entry.manifest)));
        let (name, bytes) =
            same.map_or_else(|| (version, manifest.encode()), |(entry, theirs)| (entry.manifest, theirs.encode()));
        tracker.need(Item::Manifest(id, name), bytes.len() as u64, version);
        self.timelines.insert(id, Needed { set_version, manifest: name, layers });
        (name == version).then(|| (Item::Manifest(id, name), bytes.into()))
    }

    /// `None` if the last inventory is in the bucket, and says the same.
    fn next_inventory(&mut self, metadata: &Metadata, version: Version) -> Option<Bytes> {
        let (mirror, tracker) = (self.mirror, &mut *self.mirror.tracker.borrow_mut());
        let mut first_unconfirmed = BTreeMap::new();
        for item in tracker.unconfirmed() {
            if let Item::Layer(id, name) = item {
                first_unconfirmed.entry(id).or_insert(name.sequence);
            }
        }
        let entries = self.timelines.iter().map(|(id, needed)| Entry {
            timeline: *id,
            manifest: needed.manifest,
            layers_confirmed_below: first_unconfirmed.get(id).copied().unwrap_or(u64::MAX),
            wal_confirmed: mirror.wal.with(*id, |archive| archive.confirmed()).unwrap_or_default(),
        });
        let (entries, is_wanted): (Vec<Entry>, _) = (entries.collect(), mirror.wants_inventory.take());
        if let Some((last, number, last_entries)) = &self.inventory {
            let is_complete = tracker.complete().is_some_and(|facts| facts.sequence == last.sequence);
            if is_complete && !is_wanted && !tracker.is_overtaken(*last) && *number == metadata.number && *last_entries == entries
            {
                return None;
            }
            tracker.release(Item::Inventory(*last), version);
        }
        let bytes = Inventory { entries: entries.clone(), ..metadata.inventory(mirror.tenant, version) }.encode();
        tracker.need(Item::Inventory(version), bytes.len() as u64, version);
        self.inventory = Some((version, metadata.number, entries));
        Some(bytes.into())
    }
}

/// Whether two manifests differ at most in stamps and in the next sequence, which a recovery sets anew.
fn has_same_files(one: &Manifest, other: &Manifest) -> bool {
    (&one.timeline, one.base, one.disk_consistent_lsn) == (&other.timeline, other.base, other.disk_consistent_lsn)
        && (&one.past.retained, &one.layers) == (&other.past.retained, &other.layers)
}
