//! Decides, for one tenant, which data key encrypts, and which keyrings to read, upload, read back and delete. It does no I/O.
//!
//! The store may lose a keyring like any other object. So a new data key is used only once its keyring is confirmed, unless it is
//! the first. No object is confirmed before its key is, and a keyring is deleted only once a confirmed one has all its keys.

use super::Wrapped;
use super::cipher::DataKey;
use super::keyring::{self, COPIES, KeyringCopy, Keys};
use crate::object::{Object, Trust};
use crate::{Finding, Put};
use bytes::Bytes;
use ironpage_io::time::Instant;
use ironpage_layout::bucket::chunk::KeyId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Default)]
pub(super) struct TenantKeys {
    /// The keyrings that are unwrapped.
    open: BTreeMap<KeyId, Keyring>,
    /// The objects that the last listing had, and those that were uploaded since.
    listed: BTreeSet<KeyringCopy>,
    /// The keyrings that could not be opened since the last listing.
    unreadable: BTreeSet<KeyId>,
    /// The keys of all objects that were written or read.
    used: BTreeSet<KeyId>,
}

struct Keyring {
    wrapped: Wrapped,
    keys: Keys,
    copies: [Object; COPIES],
}

impl Keyring {
    fn confirmed_copies(&self) -> usize {
        self.copies.iter().filter(|copy| copy.trust == Trust::Confirmed).count()
    }
}

impl TenantKeys {
    /// Takes a keyring that was just unwrapped, or just made.
    pub fn insert(&mut self, id: KeyId, wrapped: Wrapped, keys: Keys, now: Instant) {
        let mut copies = [Object::missing(keyring::encode(&wrapped).len() as u64); COPIES];
        for copy in KeyringCopy::all_of(id).filter(|copy| self.listed.contains(copy)) {
            copies[copy.number].set(Trust::Stored, now);
        }
        self.open.insert(id, Keyring { wrapped, keys, copies });
    }

    /// Takes the lengths of the keyrings in a listing that began at `times.0`.
    pub fn listed(&mut self, lengths: &BTreeMap<KeyringCopy, u64>, times: (Instant, Instant)) {
        self.listed = lengths.keys().copied().collect();
        self.unreadable.clear();
        for (id, keyring) in &mut self.open {
            for copy in KeyringCopy::all_of(*id) {
                keyring.copies[copy.number].listed(lengths.get(&copy).copied(), times);
                self.listed.extend(keyring.copies[copy.number].is_there().then_some(copy));
            }
        }
    }

    /// The newest listed keyring that may have further keys.
    pub fn unopened(&self) -> Option<KeyId> {
        self.listed.iter().rev().map(|copy| copy.id).find(|id| self.key(*id).is_none() && !self.unreadable.contains(id))
    }

    pub fn give_up(&mut self, id: KeyId) {
        self.unreadable.insert(id);
    }

    pub fn newest(&self) -> Option<KeyId> {
        self.open.keys().next_back().copied()
    }

    pub fn next_id(&self, random: u32) -> KeyId {
        KeyId::after(self.newest().max(self.listed.last().map(|copy| copy.id)), random)
    }

    pub fn key(&self, id: KeyId) -> Option<DataKey> {
        self.open.values().find_map(|keyring| keyring.keys.get(&id).copied())
    }

    pub fn all_keys(&self) -> Keys {
        self.open.values().flat_map(|keyring| keyring.keys.clone()).collect()
    }

    /// Those of `ids` that are known.
    pub fn keys_for_reading(&mut self, ids: &BTreeSet<KeyId>) -> Keys {
        let keys: Keys = ids.iter().filter_map(|id| Some((*id, self.key(*id)?))).collect();
        self.used.extend(keys.keys());
        keys
    }

    /// `None` until the bucket has a keyring.
    pub fn key_for_writing(&mut self) -> Option<(KeyId, DataKey)> {
        let (newest, keyring) = self.open.iter().rev().find(|(_, keyring)| keyring.copies.iter().any(Object::is_there))?;
        let earlier = self.listed.iter().rev().map(|copy| copy.id).find(|id| id < newest && keyring.keys.contains_key(id));
        let id = earlier.filter(|_| keyring.confirmed_copies() == 0).unwrap_or(*newest);
        self.used.insert(id);
        Some((id, *keyring.keys.get(&id)?))
    }

    /// Whether the store can no longer lose the key of any object that was written or read.
    pub fn are_confirmed(&self) -> bool {
        let confirmed = || self.open.values().filter(|keyring| keyring.confirmed_copies() > 0);
        self.used.iter().all(|id| confirmed().any(|keyring| keyring.keys.contains_key(id)))
    }

    /// The keyrings that no other one replaces.
    fn current(&self) -> impl Iterator<Item = (KeyId, &Keyring)> {
        let is_replaced = |id: KeyId| self.open.iter().any(|(other, keyring)| *other != id && keyring.keys.contains_key(&id));
        self.open.iter().map(|(id, keyring)| (*id, keyring)).filter(move |(id, _)| !is_replaced(*id))
    }

    pub fn current_wrapped(&self) -> Vec<Wrapped> {
        self.current().map(|(_, keyring)| keyring.wrapped.clone()).collect()
    }

    /// The objects of the current keyrings that `is_wanted` picks, with their content.
    fn copies<T>(&self, is_wanted: impl Fn(&Object) -> Option<T>) -> Vec<(KeyringCopy, Bytes, T)> {
        let all = self.current().flat_map(|(id, keyring)| KeyringCopy::all_of(id).map(move |copy| (copy, keyring)));
        let pick =
            |(copy, it): (KeyringCopy, &Keyring)| Some((is_wanted(&it.copies[copy.number])?, copy, keyring::encode(&it.wrapped)));
        all.filter_map(pick).map(|(picked, copy, bytes)| (copy, bytes, picked)).collect()
    }

    pub fn uploads(&self) -> Vec<(KeyringCopy, Bytes, Put)> {
        self.copies(Object::upload)
    }

    /// The objects that reading back would confirm.
    pub fn due(&self, now: Instant, grace: Duration) -> Vec<(KeyringCopy, Bytes, ())> {
        self.copies(|object| object.is_due(now, grace).then_some(()))
    }

    pub fn all_copies(&self) -> Vec<(KeyringCopy, Bytes, ())> {
        self.copies(|_| Some(()))
    }

    pub fn stored(&mut self, copy: KeyringCopy, now: Instant) {
        self.listed.insert(copy);
        self.open.entry(copy.id).and_modify(|keyring| keyring.copies[copy.number].set(Trust::Stored, now));
    }

    pub fn read_back(&mut self, copy: KeyringCopy, finding: Finding, times: (Instant, Instant), grace: Duration) {
        self.open.entry(copy.id).and_modify(|keyring| _ = keyring.copies[copy.number].read_back(finding, times, grace));
    }

    /// The objects whose keys are all in a later keyring with confirmed copies.
    pub fn garbage(&self) -> Vec<KeyringCopy> {
        let confirmed = || self.open.iter().filter(|(_, keyring)| keyring.confirmed_copies() == COPIES);
        let is_replaced = |id: KeyId| confirmed().any(|(later, keyring)| *later > id && keyring.keys.contains_key(&id));
        self.listed.iter().copied().filter(|copy| is_replaced(copy.id)).collect()
    }

    pub fn objects(&self) -> Vec<KeyringCopy> {
        self.listed.iter().copied().collect()
    }

    pub fn deleted(&mut self, copy: KeyringCopy) {
        self.listed.remove(&copy);
        self.open.remove(&copy.id);
    }

    /// The label of the one wrapping key that the bucket needs, once its keyring is confirmed and has replaced all others.
    pub fn settled_label(&self) -> Option<&str> {
        let (id, keyring) = self.open.last_key_value().filter(|(_, keyring)| keyring.confirmed_copies() == COPIES)?;
        let is_alone = self.listed.iter().all(|copy| copy.id == *id || self.key(copy.id).is_none());
        (is_alone && self.current().count() == 1).then_some(&keyring.wrapped.label)
    }

    pub fn newest_label(&self) -> Option<&str> {
        Some(&self.open.last_key_value()?.1.wrapped.label)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(10);

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(seconds * 1_000_000_000)
    }

    fn rotate(keys: &mut TenantKeys, label: &str, seconds: u64) -> KeyId {
        let (id, mut all) = (keys.next_id(7), keys.all_keys());
        all.insert(id, DataKey([seconds as u8; 32]));
        keys.insert(id, Wrapped { label: label.into(), text: String::new() }, all, at(seconds));
        keys.uploads().into_iter().for_each(|(copy, ..)| keys.stored(copy, at(seconds)));
        id
    }

    fn confirm(keys: &mut TenantKeys, seconds: u64) {
        for (copy, ..) in keys.due(at(seconds), GRACE) {
            keys.read_back(copy, Finding::Intact, (at(seconds), at(seconds)), GRACE);
        }
    }

    fn writing(keys: &mut TenantKeys) -> Option<KeyId> {
        keys.key_for_writing().map(|(id, _)| id)
    }

    #[test]
    fn a_rotation_takes_effect_only_once_its_keyring_is_confirmed() {
        let mut keys = TenantKeys::default();
        assert_eq!(writing(&mut keys), None);
        let first = rotate(&mut keys, "old", 1);
        assert_eq!((writing(&mut keys), keys.are_confirmed()), (Some(first), false));
        confirm(&mut keys, 11);
        let second = rotate(&mut keys, "new", 20);
        confirm(&mut keys, 29);
        assert_eq!((writing(&mut keys), keys.are_confirmed()), (Some(first), true));
        assert_eq!((keys.garbage().len(), keys.settled_label()), (0, None));
        confirm(&mut keys, 30);
        assert_eq!((writing(&mut keys), keys.garbage()), (Some(second), KeyringCopy::all_of(first).collect()));
        keys.garbage().into_iter().for_each(|copy| keys.deleted(copy));
        assert_eq!((keys.settled_label(), keys.key(first).is_some(), keys.are_confirmed()), (Some("new"), true, true));
    }

    #[test]
    fn a_lost_keyring_is_uploaded_again_and_holds_up_confirmations() {
        let mut keys = TenantKeys::default();
        rotate(&mut keys, "key", 1);
        writing(&mut keys);
        confirm(&mut keys, 11);
        keys.listed(&BTreeMap::new(), (at(12), at(12)));
        assert_eq!((keys.are_confirmed(), writing(&mut keys), keys.uploads().len()), (false, None, COPIES));
    }
}
