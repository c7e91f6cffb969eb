//! The scenario `Scrub`: damages files and objects of a quiet cluster, and checks what the scrubs and reads make of that.

use super::objects::{flipped, item_of};
use super::plan::Harm;
use super::world::{CLIENT, FIRST_PAGESERVER, World};
use super::{Event, computes, reads};
use crate::world::{DIR, TENANT};
use ironpage_bucket::Bytes;
use ironpage_daemon::info;
use ironpage_io::fs::{self, File, Options};
use ironpage_io::{IoBuf, IoError};
use ironpage_layout::bucket::{Inventory, Item, WalPiece};
use ironpage_layout::layer::{self, manifest::Manifest};
use ironpage_layout::metadata::JOURNAL_FILE;
use ironpage_storage_api::scrub::Finding;
use std::time::Duration;

/// Longer than the age of a memory layer and the pause between two inventories together.
const CALM: Duration = Duration::from_secs(15);
const HARMS: &[Harm] = &[Harm::Flipped, Harm::Flipped, Harm::Cut, Harm::Removed];

#[derive(Clone, Copy, Debug)]
enum Victim {
    LayerFile,
    LayerObject,
    Manifest,
    Wal,
    Inventory,
}

#[derive(Clone, PartialEq, Eq)]
struct Layer {
    key: String,
    path: String,
}

/// The newest inventory, and what it names.
struct Current {
    inventory: String,
    manifests: Vec<String>,
    layers: Vec<Layer>,
}

impl World {
    pub fn decay(&mut self) {
        let all = [Victim::LayerFile, Victim::LayerObject, Victim::Manifest, Victim::Wal, Victim::Inventory];
        self.damage_one_copy(&all);
        // One repair may hide the lack of another: a new manifest brings a new inventory, and each loss causes a listing.
        self.damage_one_copy(&[all[self.shared.plan.seed as usize % all.len()]]);
        self.damage_both_copies();
        self.read_damaged_files();
        self.break_sectors();
        self.damage_metadata();
        self.calm_down();
    }

    /// A sector that fails every read must cost no page, and a pass must replace its file.
    fn break_sectors(&mut self) {
        for is_read_first in [false, true] {
            let mut layers = self.calm_down().layers;
            layers.retain(|layer| self.file(layer).is_some());
            for layer in &layers {
                let length = self.file(layer).expect("it was just read").len();
                self.break_sector(&layer.path, length);
            }
            if is_read_first {
                self.finish(CLIENT, "not all pages can be read while sectors are bad", reads::read_all);
            }
            assert_eq!(self.scrub(), [], "a pass does not repair bad sectors");
            for layer in self.calm_down().layers.iter().filter(|layer| layers.contains(layer)) {
                assert!(is_intact(self.file(layer)), "{} stays damaged", layer.path);
            }
        }
    }

    fn break_sector(&mut self, path: &str, length: usize) {
        let offset = self.random.below(length as u64) as usize;
        assert!(self.rooms[0].nodes[FIRST_PAGESERVER].disk.break_sector(path.as_ref(), offset), "{path} is missing");
    }

    /// Only a start reads the journal and the manifests.
    fn damage_metadata(&mut self) {
        let layer = self.calm_down().layers.swap_remove(0).path;
        let dir = layer.split_once("/layers/").expect("a layer is in this directory").0;
        for path in [format!("{DIR}/{JOURNAL_FILE}"), format!("{dir}/{}", layer::MANIFEST_NAME)] {
            let good = self.file_at(&path).expect("a quiet pageserver has it");
            match self.random.pick(&[None, Some(Harm::Flipped), Some(Harm::Cut)]) {
                None => self.break_sector(&path, good.len()),
                Some(harm) => {
                    let bad = self.harmed(&good, harm, |_| true);
                    self.set_file_at(&path, bad);
                }
            }
        }
        assert_eq!(self.scrub(), [], "a pass does not repair the journal and a manifest");
        assert_eq!(self.seat().scrubs.borrow()[0].last.as_ref().map(|pass| pass.repaired), Some(2));
        self.kill(FIRST_PAGESERVER, self.cluster.now());
        self.finish(CLIENT, "not all pages can be read after the repair of the metadata", reads::read_all);
    }

    /// One pass must repair all victims, although no client reads.
    fn damage_one_copy(&mut self, victims: &[Victim]) {
        let mut current = self.calm_down();
        while current.layers.len() < 2 {
            self.finish(CLIENT, "nothing is committed", computes::commit_on_all);
            current = self.calm_down();
        }
        let local = current.layers.swap_remove(self.random.below(current.layers.len() as u64) as usize);
        let (remote, manifest) = (self.random.pick(&current.layers), self.random.pick(&current.manifests));
        let (wal, start) = self.pick_wal();
        let good_wal = self.object(&wal).expect("it was just listed");
        for victim in victims {
            match victim {
                Victim::LayerFile => self.harm_file(&local),
                Victim::LayerObject => self.harm_object(&remote.key, |bytes| layer::check(bytes).is_err()),
                Victim::Manifest => self.harm_object(&manifest, |_| true),
                Victim::Wal => self.harm_object(&wal, |bytes| bytes.get(start..) != good_wal.get(start..)),
                Victim::Inventory => self.harm_object(&current.inventory, |_| true),
            }
        }
        assert_eq!(self.scrub(), [], "a pass does not repair {victims:?}");
        assert!(is_intact(self.file(&local)), "a pass does not repair {}", local.path);
        assert!(self.object(&wal).is_some_and(|it| it.get(start..) == good_wal.get(start..)), "a pass does not repair {wal}");
        for Layer { key, .. } in self.current().layers {
            assert!(is_intact(self.object(&key)), "a pass does not repair {key}");
        }
        self.shared.events.count(Event::CopyRepaired, victims.len() as u64);
        // The operator must not put anything back before the last restore.
        self.shared.store.borrow_mut().objects.copies.clear();
    }

    fn damage_both_copies(&mut self) {
        let layers = self.calm_down().layers;
        let layer = self.random.pick(&layers);
        let (good, harm) =
            (self.file(&layer).expect("nothing is evicted"), self.random.pick(&[Harm::Flipped, Harm::Flipped, Harm::Cut]));
        let bad = self.harmed(&good, harm, |bytes| layer::check(bytes).is_err());
        info!("both copies of {}: {harm:?}", layer.key);
        self.set_file(&layer, bad.clone());
        self.shared.store.borrow_mut().objects.harm(&layer.key, bad.clone());
        self.expect_report(&layer, &bad);
        self.finish(CLIENT, "nothing is committed while a layer has no good copy", computes::commit_on_all);
        // A listing shows a cut object, so no inventory is complete, and uploads wait until the object is put back below.
        // Compaction may replace the layer if it does not need the damaged part, or has that in a cache.
        if matches!(harm, Harm::Flipped) && self.calm_down().layers.contains(&layer) {
            self.expect_report(&layer, &bad);
            self.set_file(&layer, Some(good));
            self.shared.events.note(Event::BothCopiesPutBack);
        }
        self.shared.store.borrow_mut().objects.repair();
        self.expect("a finding outlasts its damage", |world| world.findings().is_empty());
    }

    /// A pass must report both copies, and leave them as they are.
    fn expect_report(&mut self, layer: &Layer, bad: &Option<Bytes>) {
        let findings = self.scrub();
        let names = |finding: &Finding, name: &str| finding.is_damage && finding.message.contains(name);
        let are_named = matches!(&findings[..], [file, object] if names(file, &layer.path) && names(object, &layer.key));
        assert!(are_named, "both copies of {} are damaged, but the findings are {findings:?}", layer.key);
        assert!(self.file(layer) == *bad, "{} is changed without a good copy", layer.path);
        assert!(self.object(&layer.key) == *bad, "{} is changed without a good copy", layer.key);
    }

    /// Damages every file, because reads need only some of them.
    fn read_damaged_files(&mut self) {
        self.calm_down().layers.iter().for_each(|layer| self.harm_file(layer));
        // A restart empties the caches, which hide damage in headers and indexes.
        if self.random.chance(500) {
            self.kill(FIRST_PAGESERVER, self.cluster.now());
        }
        self.finish(CLIENT, "not all pages can be read while files are damaged", reads::read_all);
        assert_eq!(self.scrub(), [], "a pass does not repair the files that reads have left");
        for layer in self.calm_down().layers {
            // A file that a read has missed counts as evicted.
            let file = self.file(&layer);
            assert!(file.is_none() || is_intact(file), "{} stays damaged", layer.path);
        }
    }

    /// Waits until everything is confirmed, and flushes and compaction have ended.
    fn calm_down(&mut self) -> Current {
        let (mut inventory, mut since) = (String::new(), self.cluster.now());
        self.expect("uploads or confirmations do not end", |world| {
            if inventory != world.newest_inventory() {
                (inventory, since) = (world.newest_inventory(), world.cluster.now());
            }
            world.cluster.now() >= since + CALM && world.is_confirmed()
        });
        self.shared.store.borrow_mut().catch_up(self.cluster.now());
        self.current()
    }

    fn newest_inventory(&self) -> String {
        let store = self.shared.store.borrow();
        store.objects.present.keys().rfind(|key| matches!(item_of(key), Some(Item::Inventory(_)))).cloned().unwrap_or_default()
    }

    /// Panics unless the inventory and its manifests are intact.
    fn current(&self) -> Current {
        let read = |key: &str| self.object(key).unwrap_or_else(|| panic!("'{key}' is missing"));
        let (inventory, mut manifests, mut layers) = (self.newest_inventory(), Vec::new(), Vec::new());
        for entry in Inventory::decode(&read(&inventory)).unwrap_or_else(|error| panic!("{inventory}: {error}")).entries {
            let (id, key) = (entry.timeline, Item::Manifest(entry.timeline, entry.manifest).key(TENANT));
            for layer in &Manifest::decode(&read(&key)).unwrap_or_else(|error| panic!("{key}: {error}")).layers {
                let path = format!("{DIR}/{TENANT}/{id}/layers/{}", layer.file_name());
                layers.push(Layer { key: Item::layer(id, layer).key(TENANT), path });
            }
            manifests.push(key);
        }
        Current { inventory, manifests, layers }
    }

    /// The key of a WAL object that no other one replaces, and the offset in it at which its branch's own WAL begins.
    fn pick_wal(&mut self) -> (String, usize) {
        let mut choices = Vec::new();
        for branch in self.site().started() {
            let piece_of = |key: &String| match item_of(key)? {
                Item::Wal(id, piece) if id == branch.timeline && piece.end > branch.start() => Some(piece),
                _ => None,
            };
            let pieces = Vec::from_iter(self.shared.store.borrow().objects.present.keys().filter_map(piece_of));
            let is_covered =
                |it: &WalPiece| pieces.iter().any(|other| other != it && other.begin <= it.begin && it.end <= other.end);
            for piece in pieces.iter().filter(|piece| !is_covered(piece)) {
                choices.push((Item::Wal(branch.timeline, *piece).key(TENANT), branch.start().since(piece.begin) as usize));
            }
        }
        self.random.pick(&choices)
    }

    fn harm_file(&mut self, layer: &Layer) {
        let (good, harm) = (self.file(layer).expect("nothing is evicted"), self.random.pick(HARMS));
        info!("{}: {harm:?}", layer.path);
        let bad = self.harmed(&good, harm, |bytes| layer::check(bytes).is_err());
        self.set_file(layer, bad);
    }

    fn harm_object(&mut self, key: &str, matters: impl Fn(&[u8]) -> bool) {
        let (good, harm) = (self.object(key).expect("it is confirmed"), self.random.pick(HARMS));
        info!("{key}: {harm:?}");
        let bad = self.harmed(&good, harm, matters);
        self.shared.store.borrow_mut().objects.harm(key, bad);
    }

    /// No checksum covers padding, so bits are tried until one `matters`.
    fn harmed(&mut self, good: &Bytes, harm: Harm, matters: impl Fn(&[u8]) -> bool) -> Option<Bytes> {
        match harm {
            Harm::Flipped => {
                std::iter::repeat_with(|| flipped(good, self.random.next(), &mut self.random)).find(|it| matters(it))
            }
            Harm::Cut => Some(good.slice(..self.random.below(good.len() as u64) as usize)),
            Harm::Removed => None,
        }
    }

    fn object(&self, key: &str) -> Option<Bytes> {
        self.shared.store.borrow().objects.present.get(key).map(|object| object.bytes.clone())
    }

    fn file(&mut self, layer: &Layer) -> Option<Bytes> {
        self.file_at(&layer.path)
    }

    fn file_at(&mut self, path: &str) -> Option<Bytes> {
        let path = path.to_string();
        match self.finish(FIRST_PAGESERVER, "a file cannot be read", |_, _| fs::read(path)) {
            Err(error) if error.is_not_found() => None,
            read => Some(read.unwrap_or_else(|error| panic!("{error}")).into()),
        }
    }

    fn set_file(&mut self, layer: &Layer, bytes: Option<Bytes>) {
        self.set_file_at(&layer.path, bytes);
    }

    fn set_file_at(&mut self, path: &str, bytes: Option<Bytes>) {
        let path = path.to_string();
        let written = self.finish(FIRST_PAGESERVER, "a file cannot be changed", |_, _| overwrite(path, bytes));
        written.unwrap_or_else(|error| panic!("{error}"));
    }
}

/// Writes in place, so that a pageserver that has the file open sees the change.
async fn overwrite(path: String, bytes: Option<Bytes>) -> Result<(), IoError> {
    let Some(bytes) = bytes else { return fs::remove_file(path).await };
    let file = File::open(path, Options { write: true, ..Options::default() }).await?;
    file.write_all_at(IoBuf::copy_of(&bytes), 0).await.0?;
    file.set_len(bytes.len() as u64).await?;
    file.sync_data().await
}

fn is_intact(layer: Option<Bytes>) -> bool {
    layer.is_some_and(|bytes| layer::check(&bytes).is_ok())
}
