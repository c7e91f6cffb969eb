//! The objects of the simulated store. A change is durable only after some time, which is shorter than the grace period.

use super::keys::Keys;
use super::plan::{Forgets, Harm, Kind, Rot};
use super::{Event, Events};
use crate::random::Random;
use crate::world::TENANT;
use ironpage_bucket::Bytes;
use ironpage_bucket::encryption::{Inspector, MARKER_KEY, SUFFIX, keyrings_of};
use ironpage_bucket::owner::HEARTBEATS;
use ironpage_io::time::Instant;
use ironpage_layout::bucket::{Item, Name, Owner};
use ironpage_layout::layer;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

#[derive(Clone)]
pub struct Object {
    pub bytes: Bytes,
    is_damaged: bool,
}

/// A write, or a deletion.
struct Change {
    at: Instant,
    key: String,
    object: Option<Object>,
}

impl Change {
    fn apply(&self, objects: &mut BTreeMap<String, Object>) {
        match &self.object {
            Some(object) => objects.insert(self.key.clone(), object.clone()),
            None => objects.remove(&self.key),
        };
    }
}

pub struct Objects {
    /// For this long after a change, a power cut may undo it.
    window: Duration,
    pub present: BTreeMap<String, Object>,
    durable: BTreeMap<String, Object>,
    /// What makes `present` of `durable`, oldest first.
    recent: VecDeque<Change>,
    /// The keys of objects that were forgotten or damaged, and not written again.
    lost: BTreeSet<String>,
    /// The operator's copies of the objects that have rotted, and were not written or deleted since.
    pub copies: BTreeMap<String, Object>,
    /// Whether it has ever forgotten or damaged an object, and whether it has forgotten an owner's.
    pub has_lost: bool,
    pub has_lost_owner: bool,
    pub keys: Keys,
    events: Events,
}

pub fn plain_name(key: &str) -> &str {
    key.strip_suffix(SUFFIX).unwrap_or(key)
}

pub fn item_of(key: &str) -> Option<Item> {
    Name::parse(plain_name(key)).map(|name| name.item)
}

pub fn flipped(bytes: &[u8], bit: u64, random: &mut Random) -> Bytes {
    let mut bytes = bytes.to_vec();
    let at = random.below(bytes.len() as u64) as usize;
    bytes[at] ^= 1 << (bit % 8);
    bytes.into()
}

impl Objects {
    pub fn new(window: Duration, keys: Keys, events: Events) -> Objects {
        let (present, durable, recent, lost, copies) = Default::default();
        Objects { window, present, durable, recent, lost, copies, has_lost: false, has_lost_owner: false, keys, events }
    }

    /// Writes an object, or deletes it.
    pub fn change(&mut self, key: String, bytes: Option<Bytes>, at: Instant) {
        if let Some(copy) = self.copies.remove(&key) {
            // A power cut may undo this change, and nobody would repair the object then.
            self.durable.insert(key.clone(), copy);
        }
        if self.lost.remove(&key) && bytes.is_some() {
            match item_of(&key) {
                Some(Item::Layer(..)) => self.events.note(Event::LayerUploadedAgain),
                Some(Item::Wal(..)) => self.events.note(Event::WalUploadedAgain),
                _ => {}
            }
        }
        let change = Change { at, key, object: bytes.map(|bytes| Object { bytes, is_damaged: false }) };
        change.apply(&mut self.present);
        self.recent.push_back(change);
    }

    /// Makes the changes durable that are old enough.
    pub fn settle(&mut self, now: Instant) {
        while let Some(change) = self.recent.pop_front_if(|change| change.at + self.window <= now) {
            change.apply(&mut self.durable);
        }
    }

    /// The object, if it is intact and would survive any power cut.
    pub fn safe(&self, key: &str) -> Option<&Bytes> {
        self.durable.get(key).filter(|object| !object.is_damaged && self.present.contains_key(key)).map(|object| &object.bytes)
    }

    /// Knows the keys in the keyrings that `content` gives.
    pub fn inspector<'a>(&'a self, content: impl Fn(&str) -> Option<&'a Bytes>) -> Inspector {
        let prefix = keyrings_of(TENANT);
        let keyrings = self.present.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix));
        Inspector::new(&self.keys.masters[..], TENANT, keyrings.filter_map(|(key, _)| content(key)))
    }

    /// The plaintext of an object, as far as the present keyrings open it.
    pub fn plain(&self, key: &str, stored: &Bytes) -> Bytes {
        let inspector = || self.inspector(|key| Some(&self.present[key].bytes));
        key.strip_suffix(SUFFIX).map_or(stored.clone(), |name| inspector().decrypt(name, stored))
    }

    pub fn cut_power(&mut self, forgets: Forgets, now: Instant, random: &mut Random) {
        let mut has_forgotten_inventory = false;
        for change in std::mem::take(&mut self.recent) {
            let (item, is_write) = (item_of(&change.key), change.object.is_some());
            let is_forgotten = match forgets {
                Forgets::Everything => true,
                Forgets::Writes => is_write,
                Forgets::ManifestsAndInventories => is_write && matches!(item, Some(Item::Manifest(..) | Item::Inventory(_))),
                Forgets::Layers => is_write && matches!(item, Some(Item::Layer(..))),
                Forgets::Half => random.chance(500),
            };
            match (is_forgotten, is_write) {
                (false, _) => {
                    change.apply(&mut self.durable);
                    self.events.count(Event::DeletionOutlivedInventory, u64::from(!is_write && has_forgotten_inventory));
                }
                (true, false) => self.events.note(Event::DeletionForgotten),
                (true, true) => {
                    has_forgotten_inventory |= matches!(item, Some(Item::Inventory(_)));
                    self.has_lost = true;
                    self.has_lost_owner |= change.key.starts_with(Owner::PREFIX) && change.key != MARKER_KEY;
                    self.events.note(Event::ObjectForgotten);
                    self.events.count(Event::MinutesForgotten, u64::from(now - change.at > Duration::from_secs(240)));
                    self.lost.insert(change.key);
                }
            }
        }
        self.present = self.durable.clone();
    }

    /// Flips a bit of an object that is not durable yet. Older objects are left alone: they may be the only copy.
    pub fn damage(&mut self, random: &mut Random) {
        let is_new = |key: &&String| !self.durable.contains_key(*key) && item_of(key).is_some();
        let keys: Vec<&String> = self.present.keys().filter(is_new).collect();
        if keys.is_empty() {
            return;
        }
        let key = random.pick(&keys).clone();
        let bytes = flipped(&self.present[&key].bytes, random.next(), random);
        // No CRC covers the padding between the parts of a layer. Reads of its pages show whether the bit really does no harm.
        let is_damaged = !matches!(item_of(&key), Some(Item::Layer(..))) || layer::check(&bytes).is_err();
        let object = Object { bytes, is_damaged };
        for change in self.recent.iter_mut().filter(|change| change.key == key && change.object.is_some()) {
            change.object = Some(object.clone());
        }
        self.present.insert(key.clone(), object);
        self.lost.extend(is_damaged.then_some(key));
        self.has_lost = true;
        self.events.note(Event::FlipAtRest);
    }

    /// Harms durable objects.
    pub fn rot(&mut self, Rot { kind, harm, objects }: Rot, random: &mut Random) {
        for _ in 0..objects {
            let is_of_kind = |key: &str| match kind {
                Kind::Inventory => matches!(item_of(key), Some(Item::Inventory(_) | Item::Metadata(_))),
                Kind::Manifest => matches!(item_of(key), Some(Item::Manifest(..))),
                Kind::Layer => matches!(item_of(key), Some(Item::Layer(..))),
                Kind::Wal => matches!(item_of(key), Some(Item::Wal(..))),
                // Spare heartbeats are empty.
                Kind::Heartbeat => key.strip_prefix(HEARTBEATS).is_some_and(|name| name.parse::<Owner>().is_ok()),
                Kind::Owner => key.starts_with(Owner::PREFIX) && key != MARKER_KEY,
            };
            let is_settled = |key: &str| !self.copies.contains_key(key) && self.recent.iter().all(|change| change.key != key);
            let keys: Vec<&String> = self.durable.keys().filter(|key| is_of_kind(key) && is_settled(key)).collect();
            if keys.is_empty() {
                return;
            }
            let key = random.pick(&keys).clone();
            let copy = &self.durable[&key];
            let bytes = match harm {
                Harm::Flipped => Some(flipped(&copy.bytes, random.next(), random)),
                Harm::Cut => Some(copy.bytes.slice(..random.below(copy.bytes.len() as u64) as usize)),
                Harm::Removed => None,
            };
            self.harm(&key, bytes);
            self.events.note(match kind {
                Kind::Inventory => Event::InventoryRotted,
                Kind::Manifest => Event::ManifestRotted,
                Kind::Layer => Event::LayerRotted,
                Kind::Wal => Event::WalRotted,
                Kind::Heartbeat => Event::HeartbeatRotted,
                Kind::Owner => Event::OwnerRotted,
            });
        }
    }

    /// Gives a durable object wrong bytes, or removes it. The operator keeps a copy.
    pub fn harm(&mut self, key: &str, bytes: Option<Bytes>) {
        self.copies.insert(key.into(), self.durable[key].clone());
        self.set(key, bytes.map(|bytes| Object { bytes, is_damaged: true }));
        self.has_lost = true;
    }

    /// Puts the operator's copies back.
    pub fn repair(&mut self) {
        for (key, copy) in std::mem::take(&mut self.copies) {
            self.set(&key, Some(copy));
        }
    }

    fn set(&mut self, key: &str, object: Option<Object>) {
        let change = Change { at: Instant::from_nanos(0), key: key.into(), object };
        change.apply(&mut self.present);
        change.apply(&mut self.durable);
    }
}
