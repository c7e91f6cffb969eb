//! Puts the manifests of a tenant's newest complete inventory on the disk, or the best that is left.

use super::{Loss, RecoveryError};
use crate::layers::verify;
use crate::metadata::Record;
use crate::mirror::contents::{Contents, Loaded};
use crate::mirror::in_parallel;
use crate::placement::secondary;
use crate::planted::planted;
use ironpage_bucket::Bytes;
use ironpage_daemon::warn;
use ironpage_io::fs;
use ironpage_layout::bucket::{Entry, Item, LayerName};
use ironpage_layout::layer::manifest::Manifest;
use ironpage_layout::layer::{LAYERS_NAME, LayerRecord, MANIFEST_NAME, Role};
use ironpage_layout::{Lsn, TimelineId};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const DOWNLOADS_MAX: usize = 4;
const WRITES_MAX: usize = 16;

/// What earlier attempts have found out about a tenant's timelines.
#[derive(Default)]
pub struct Suspicions {
    /// A read of one of their layers has failed, so all of them are downloaded and checked.
    pub checked: BTreeSet<TimelineId>,
    /// Their recovery needs a lost layer, of their own or of a base. So they take no WAL, and end before their own lost layers.
    pub cut: BTreeSet<TimelineId>,
    /// Even that has not helped, so they are given up.
    pub dropped: BTreeSet<TimelineId>,
}

impl Suspicions {
    /// Notes that the recovery of `reader` has met a lost layer of `owner`. Only the reader pays, because the owner may no longer need
    /// that layer. Returns false if nothing is left to try.
    pub fn raise(&mut self, owner: TimelineId, reader: TimelineId) -> bool {
        self.checked.insert(owner) || self.cut.insert(reader) || self.dropped.insert(reader)
    }
}

/// What the bucket has shown of a tenant.
#[derive(Default)]
pub struct Findings {
    /// The objects that were missing or damaged.
    pub damage: BTreeSet<Item>,
    /// How far each timeline is known to have been committed, and how far its archived WAL was confirmed.
    pub committed: BTreeMap<TimelineId, Lsn>,
    pub wal_confirmed: BTreeMap<TimelineId, Lsn>,
    /// The timelines whose manifests were laid down although they name lost layers, each with the first LSN in those that its
    /// newest state needs.
    pub incomplete: BTreeMap<TimelineId, Option<Lsn>>,
    /// The timelines that have had a manifest, or may have, and get none.
    pub left_out: BTreeSet<TimelineId>,
    /// Whether some timeline has only manifests that name lost layers.
    pub lacks_layers: bool,
    pub has_inventory: bool,
    pub has_complete_inventory: bool,
}

/// Fills the tenant's directory. If no inventory is complete, it takes the one that lacks least, and other manifests of the
/// timelines that this lacks. A timeline without a complete manifest is left out, so that it can be rebuilt from WAL, unless the
/// loss of layers is accepted.
pub async fn lay_down(
    contents: &Contents<'_>,
    records: &[Record],
    (dir, first_sequence): (&Path, u64),
    (loss, suspicions): (Loss, &Suspicions),
) -> Result<Findings, RecoveryError> {
    fs::create_dir_all(dir).await?;
    let (layers, mut findings) = (Layers { contents, dir, suspicions, checked: RefCell::default() }, Findings::default());
    let best = layers.best_inventory(&mut findings).await?;
    let wanted: Vec<TimelineId> = match &best {
        Some(best) => best.inventory.entries.iter().map(|entry| entry.timeline).collect(),
        None => records.iter().filter_map(|it| if let Record::Branch(it) = it { Some(it.timeline) } else { None }).collect(),
    };
    findings.has_inventory = best.is_some();
    let (mut named, mut manifests) = (best.map(|best| best.manifests).unwrap_or_default(), BTreeMap::new());
    for id in wanted.iter().copied().filter(|id| !suspicions.dropped.contains(id)) {
        let own = named.remove(&id);
        let is_whole = match &own {
            Some((entry, manifest)) => {
                layers.lost_of(entry, manifest).await?.is_empty() || planted("incomplete-inventory-recovered")
            }
            None => false,
        };
        let other = if is_whole { None } else { layers.any_complete_manifest(id, &mut findings).await? };
        findings.lacks_layers |= own.is_some() && !is_whole && other.is_none();
        let own = own.map(|(_, manifest)| manifest).filter(|_| is_whole || other.is_none() && loss == Loss::Accepted);
        findings.incomplete.extend(own.as_ref().filter(|_| !is_whole).map(|own| (id, layers.first_lost_lsn(own))));
        manifests.extend(own.or(other).map(|manifest| (id, manifest)));
    }
    // A manifest of another moment may read a state that its base has dropped.
    let is_baseless = |manifests: &BTreeMap<TimelineId, Manifest>, manifest: &Manifest| {
        manifest.base.is_some_and(|base| manifests.get(&base.timeline).is_none_or(|it| !it.past.retained.contains(base.lsn)))
    };
    while let Some((&baseless, _)) = manifests.iter().find(|(_, manifest)| is_baseless(&manifests, manifest)) {
        manifests.remove(&baseless);
        findings.incomplete.remove(&baseless);
    }
    findings.left_out = wanted.into_iter().filter(|id| !manifests.contains_key(id)).collect();
    // Layers may have been downloaded for a timeline that is left out.
    for name in fs::read_dir(dir).await?.iter().filter(|name| !name.parse().is_ok_and(|id| manifests.contains_key(&id))) {
        fs::remove_dir_all(dir.join(name)).await?;
    }
    let write = async |(id, manifest): (TimelineId, Manifest)| {
        let (dir, next_sequence) = (dir.join(id.to_string()), manifest.next_sequence.max(first_sequence));
        fs::create_dir_all(dir.join(LAYERS_NAME)).await?;
        fs::write_atomic(dir.join(MANIFEST_NAME), &Manifest { next_sequence, ..manifest }.encode()).await
    };
    in_parallel(manifests, WRITES_MAX, write).await?;
    Ok(findings)
}

impl Findings {
    fn note_manifest(&mut self, manifest: &Manifest) {
        let known = self.committed.entry(manifest.timeline.timeline).or_default();
        *known = manifest.disk_consistent_lsn.max(*known);
    }
}

struct Layers<'a> {
    contents: &'a Contents<'a>,
    dir: &'a Path,
    suspicions: &'a Suspicions,
    /// Whether each downloaded layer was intact.
    checked: RefCell<BTreeMap<Item, bool>>,
}

impl Layers<'_> {
    /// Older inventories than a complete one are being deleted, so what they lack is no damage. If none is complete, the repair of
    /// any may help.
    async fn best_inventory(&self, findings: &mut Findings) -> Result<Option<Loaded>, RecoveryError> {
        let (mut best, mut seen) = (None::<(Loaded, usize)>, Vec::new());
        for item in self.contents.inventories() {
            let Some(loaded) = self.contents.load(item).await? else {
                seen.push(item);
                continue;
            };
            for entry in &loaded.inventory.entries {
                let known = findings.wal_confirmed.entry(entry.timeline).or_default();
                *known = entry.wal_confirmed.max(*known);
            }
            loaded.manifests.values().for_each(|(_, manifest)| findings.note_manifest(manifest));
            let lost = self.lost(&loaded).await?;
            seen.extend(&lost);
            if best.as_ref().is_none_or(|(_, before)| lost.len() < *before) {
                best = Some((loaded, lost.len()));
            }
            if lost.is_empty() || planted("incomplete-inventory-recovered") {
                findings.has_complete_inventory = true;
                break;
            }
        }
        findings.damage.extend(seen);
        Ok(best.map(|(loaded, _)| loaded))
    }

    /// The newest one. Nothing says that its layers are confirmed.
    async fn any_complete_manifest(&self, id: TimelineId, findings: &mut Findings) -> Result<Option<Manifest>, RecoveryError> {
        for (index, version) in self.contents.manifests_of(id).enumerate() {
            let lost = match self.contents.manifest(id, version).await? {
                Some(manifest) => {
                    findings.note_manifest(&manifest);
                    let entry = Entry { timeline: id, manifest: version, layers_confirmed_below: 0, wal_confirmed: Lsn::INVALID };
                    match self.lost_of(&entry, &manifest).await? {
                        lost if lost.is_empty() => return Ok(Some(manifest)),
                        lost => lost,
                    }
                }
                None => vec![Item::Manifest(id, version)],
            };
            findings.damage.extend(lost.into_iter().filter(|_| index == 0));
        }
        Ok(None)
    }

    /// The objects of an inventory that are missing or damaged.
    async fn lost(&self, loaded: &Loaded) -> Result<Vec<Item>, RecoveryError> {
        let lost = || loaded.lost_manifests().chain(self.known_lost(loaded.layers())).collect::<Vec<_>>();
        if lost().is_empty() {
            self.check(loaded.layers()).await?;
        }
        Ok(lost())
    }

    async fn lost_of(&self, entry: &Entry, manifest: &Manifest) -> Result<Vec<Item>, RecoveryError> {
        let layers = || manifest.layers.iter().map(|layer| (entry, layer));
        if self.known_lost(layers()).is_empty() {
            self.check(layers()).await?;
        }
        Ok(self.known_lost(layers()))
    }

    fn known_lost<'l>(&self, layers: impl Iterator<Item = (&'l Entry, &'l LayerRecord)>) -> Vec<Item> {
        let lost = layers.filter(|(entry, layer)| self.is_lost(entry.timeline, layer));
        lost.map(|(entry, layer)| Item::layer(entry.timeline, layer)).collect()
    }

    fn first_lost_lsn(&self, manifest: &Manifest) -> Option<Lsn> {
        let needed = manifest.layers.iter().filter(|layer| !matches!(layer.role, Role::History { .. }));
        needed.filter(|layer| self.is_lost(manifest.timeline.timeline, layer)).map(|layer| layer.lsn_min).min()
    }

    fn is_lost(&self, timeline: TimelineId, layer: &LayerRecord) -> bool {
        !self.contents.has(timeline, layer) || self.checked.borrow().get(&Item::layer(timeline, layer)) == Some(&false)
    }

    /// Downloads the unconfirmed layers, because the store may have damaged them, and may still lose them.
    async fn check<'l>(&self, layers: impl Iterator<Item = (&'l Entry, &'l LayerRecord)>) -> Result<(), RecoveryError> {
        let doubtful = layers.filter(|(entry, layer)| {
            layer.sequence >= entry.layers_confirmed_below || self.suspicions.checked.contains(&entry.timeline)
        });
        in_parallel(doubtful, DOWNLOADS_MAX, async |(entry, layer)| self.download(entry.timeline, layer).await).await
    }

    async fn download(&self, timeline: TimelineId, layer: &LayerRecord) -> Result<(), RecoveryError> {
        let (item, dir) = (Item::layer(timeline, layer), self.dir.join(timeline.to_string()).join(LAYERS_NAME));
        if self.checked.borrow().contains_key(&item) {
            return Ok(());
        }
        if self.link_copy(timeline, layer, &dir).await {
            self.checked.borrow_mut().insert(item, true);
            return Ok(());
        }
        let check = async |bytes: Bytes| verify(&bytes, LayerName::of(layer)).await.map(|()| bytes);
        let read = self.contents.bucket.get_checked(&item.key(self.contents.tenant), layer.file_length, check).await?;
        self.checked.borrow_mut().insert(item, matches!(read, Some(Ok(_))));
        // A small disk needs its room for the WAL that is replayed next.
        let has_room =
            fs::space(self.dir).await.map_or(true, |space| space.free_bytes / 16 > layer.file_length || space.total_bytes == 0);
        if let Some(Ok(bytes)) = read.filter(|_| has_room) {
            fs::create_dir_all(&dir).await?;
            fs::write_atomic(dir.join(layer.file_name()), &bytes).await?;
        }
        Ok(())
    }

    /// Takes the intact copy that this pageserver has as a secondary. The uploader repairs the object from it, if that is damaged.
    async fn link_copy(&self, timeline: TimelineId, layer: &LayerRecord, dir: &Path) -> bool {
        let Some(data_dir) = self.dir.parent() else { return false };
        let copy = secondary::path_of(data_dir, (self.contents.tenant, timeline), layer);
        let Ok(bytes) = fs::read(&copy).await else { return false };
        if let Err(why) = verify(&Bytes::from(bytes), LayerName::of(layer)).await {
            warn!("{} is damaged ({why}), so the bucket's copy is used; the disk may be failing", copy.display());
            let _ = fs::remove_file(copy).await;
            return false;
        }
        fs::create_dir_all(dir).await.is_ok() && fs::hard_link(copy, dir.join(layer.file_name())).await.is_ok()
    }
}
