//! Reading the newest versions of a range of keys.

use super::base::Base;
use super::read::LAYERS_AT_ONCE;
use super::{Store, StoreError, Version};
use crate::layers::{Access, Content, Layer, Piece};
use ironpage_io::futures::try_join_all;
use ironpage_layout::{Key, Lsn};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::rc::Rc;

impl Store {
    /// The newest version at `lsn` of each key in the range, in key order. Keys whose newest version is a `Tombstone` are left
    /// out. This is for kinds of keys whose values are all `Blob` or `Tombstone`.
    pub async fn scan(&self, keys: RangeInclusive<Key>, lsn: Lsn) -> Result<Vec<(Key, Version)>, StoreError> {
        Ok(self.newest(keys, lsn).await?.into_iter().map(|(key, piece)| (key, piece.into())).collect())
    }

    /// Like [`Store::scan`], without the keys that only its bases have.
    pub async fn scan_own(&self, keys: RangeInclusive<Key>, lsn: Lsn) -> Result<Vec<(Key, Version)>, StoreError> {
        self.check_readable(lsn)?;
        let newest = self.own_newest(&keys, lsn, &Access::of_compaction()).await?.into_iter();
        Ok(newest.filter(|(_, piece)| !piece.content.is_tombstone()).map(|(key, piece)| (key, piece.into())).collect())
    }

    /// The keys in the range whose newest version at `lsn` is not a `Tombstone`, in order. For any kind; reads no images.
    pub async fn live_keys(&self, keys: RangeInclusive<Key>, lsn: Lsn) -> Result<Vec<Key>, StoreError> {
        Ok(self.newest(keys, lsn).await?.into_keys().collect())
    }

    /// A version hides those of all bases, even if it is a tombstone.
    async fn newest(&self, keys: RangeInclusive<Key>, mut lsn: Lsn) -> Result<BTreeMap<Key, Piece>, StoreError> {
        let mut newest: BTreeMap<Key, Piece> = BTreeMap::new();
        let mut base: Option<Rc<Base>> = None;
        loop {
            let store = base.as_ref().map_or(self, |base| &base.store);
            store.check_readable(lsn)?;
            let below = store.inner.state.borrow().below.clone();
            for (key, piece) in store.own_newest(&keys, lsn, &Access::default()).await? {
                newest.entry(key).or_insert(piece);
            }
            let Some(next) = below.ready(store)? else { break };
            (lsn, base) = (lsn.min(next.lsn), Some(next));
        }
        newest.retain(|_, piece| !piece.content.is_tombstone());
        Ok(newest)
    }

    /// The newest versions this store alone has, tombstones among them.
    pub(super) async fn own_newest(
        &self,
        keys: &RangeInclusive<Key>,
        lsn: Lsn,
        access: &Access,
    ) -> Result<BTreeMap<Key, Piece>, StoreError> {
        let mut newest: BTreeMap<Key, Piece> = BTreeMap::new();
        let mut offer = |key: Key, piece: Piece| {
            let rank = |piece: &Piece| (piece.lsn, piece.claim(key));
            if newest.get(&key).is_none_or(|known| rank(&piece) > rank(known)) {
                newest.insert(key, piece);
            }
        };
        // Look at memory and the set of layers at the same moment, because a concurrent flush moves values from one to the other.
        let set = self.layers();
        for (memory, sequence) in self.inner.state.borrow().memory_layers() {
            for key in memory.keys_in(keys) {
                if let Some((lsn, bytes)) = memory.versions(&key).find(|version| version.0 <= lsn) {
                    offer(key, Piece { lsn, sequence, content: Content::Bytes(bytes.to_vec()) });
                }
            }
        }
        for some in set.of_range(keys, lsn).chunks(LAYERS_AT_ONCE) {
            let scans = some.iter().map(|record| Layer { context: self.inner.context(), record, access }.scan(keys, lsn));
            try_join_all(scans).await?.into_iter().flatten().for_each(|(key, piece)| offer(key, piece));
        }
        Ok(newest)
    }
}
