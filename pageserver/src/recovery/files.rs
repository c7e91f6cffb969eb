//! Puts the manifests of a tenant's newest complete inventory on the disk.

use super::RecoveryError;
use crate::layers::verify;
use crate::mirror::contents::{Contents, Loaded};
use crate::mirror::in_parallel;
use crate::planted::planted;
use ironpage_bucket::Bytes;
use ironpage_io::fs;
use ironpage_layout::TimelineId;
use ironpage_layout::bucket::{Item, LayerName};
use ironpage_layout::layer::manifest::Manifest;
use ironpage_layout::layer::{LAYERS_NAME, LayerRecord, MANIFEST_NAME};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;

const DOWNLOADS_MAX: usize = 4;
const WRITES_MAX: usize = 16;

/// Fills the tenant's directory. If no inventory is complete, takes the one that lacks least, and returns a sentence about what it lacks.
pub async fn lay_down(contents: &Contents<'_>, dir: &Path, first_sequence: u64) -> Result<Vec<String>, RecoveryError> {
    fs::create_dir_all(dir).await?;
    let (layers, mut best) = (Layers { contents, dir, checked: RefCell::default() }, None::<(Loaded, Vec<Item>)>);
    for item in contents.inventories() {
        let Some(loaded) = contents.load(item).await? else { continue };
        let lost = layers.lost(&loaded).await?;
        if lost.is_empty() || planted("incomplete-inventory-recovered") {
            best = Some((loaded, lost));
            break;
        }
        if best.as_ref().is_none_or(|(_, before)| lost.len() < before.len()) {
            best = Some((loaded, lost));
        }
    }
    let Some((Loaded { mut manifests, .. }, lost)) = best else { return Ok(Vec::new()) };
    while let Some((&baseless, _)) =
        manifests.iter().find(|(_, (_, manifest))| manifest.base.is_some_and(|base| !manifests.contains_key(&base.timeline)))
    {
        manifests.remove(&baseless);
    }
    let write = async |(id, (_, manifest)): (TimelineId, (_, Manifest))| {
        let (dir, next_sequence) = (dir.join(id.to_string()), manifest.next_sequence.max(first_sequence));
        fs::create_dir_all(dir.join(LAYERS_NAME)).await?;
        fs::write_atomic(dir.join(MANIFEST_NAME), &Manifest { next_sequence, ..manifest }.encode()).await
    };
    in_parallel(manifests, WRITES_MAX, write).await?;
    let tell = |first: &Item| {
        let (count, key) = (lost.len(), first.key(contents.tenant));
        format!("the bucket has lost {count} objects, such as {key}. Reads of a lost layer fail until it is put back from a copy")
    };
    Ok(lost.first().map(tell).into_iter().collect())
}

struct Layers<'a> {
    contents: &'a Contents<'a>,
    dir: &'a Path,
    /// Whether each downloaded layer was intact.
    checked: RefCell<BTreeMap<Item, bool>>,
}

impl Layers<'_> {
    /// The objects of an inventory that are missing or damaged. Unconfirmed layers are downloaded, because the store may have damaged
    /// them, and may still lose them.
    async fn lost(&self, loaded: &Loaded) -> Result<Vec<Item>, RecoveryError> {
        let lost = || {
            let items = loaded
                .layers()
                .map(|(entry, layer)| (Item::layer(entry.timeline, layer), self.contents.has(entry.timeline, layer)));
            let lost = items.filter(|(item, is_listed)| !is_listed || self.checked.borrow().get(item) == Some(&false));
            loaded.lost_manifests().chain(lost.map(|(item, _)| item)).collect::<Vec<_>>()
        };
        if lost().is_empty() {
            let unconfirmed = loaded.layers().filter(|(entry, layer)| layer.sequence >= entry.layers_confirmed_below);
            in_parallel(unconfirmed, DOWNLOADS_MAX, async |(entry, layer)| self.download(entry.timeline, layer).await).await?;
        }
        Ok(lost())
    }

    async fn download(&self, timeline: TimelineId, layer: &LayerRecord) -> Result<(), RecoveryError> {
        let (item, dir) = (Item::layer(timeline, layer), self.dir.join(timeline.to_string()).join(LAYERS_NAME));
        if self.checked.borrow().contains_key(&item) {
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
}
