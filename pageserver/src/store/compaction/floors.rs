//! Finds versions that are obsolete although their key has no newer one. Pages of dropped and truncated relations get no
//! tombstones, and neither do old buckets of the history.

use crate::store::read::Query;
use crate::store::{Store, StoreError, Version};
use ironpage_layout::history::bucket_of;
use ironpage_layout::value::RelCuts;
use ironpage_layout::{Key, KeyKind, Lsn, Value};
use std::cell::RefCell;
use std::collections::BTreeMap;

/// Number of forks at an LSN that are remembered. Keys come in order, so earlier forks are not asked for again.
const FORKS_MAX: usize = 4096;

/// The floors of one store.
pub struct Floors<'a> {
    store: &'a Store,
    /// The truncations of forks at LSNs, by the keys of their sizes. `None` if the fork does not exist there.
    forks: RefCell<BTreeMap<(Key, Lsn), Option<RelCuts>>>,
}

impl<'a> Floors<'a> {
    pub fn new(store: &'a Store) -> Floors<'a> {
        Floors { store, forks: RefCell::default() }
    }

    /// Versions of `key` at or below the result matter neither at `lsn` nor later. The store must retain `lsn`.
    pub async fn at(&self, key: Key, lsn: Lsn) -> Result<Lsn, StoreError> {
        match key.kind {
            KeyKind::Page | KeyKind::RelCuts => {}
            KeyKind::History if key < Key::history(bucket_of(lsn)) => return Ok(lsn),
            _ => return Ok(Lsn::INVALID),
        }
        // If a file number is used again, the new fork begins with a cut that hides all older pages.
        let floor = |cuts: &Option<RelCuts>| match cuts {
            None => lsn,
            Some(cuts) if key.kind == KeyKind::Page => cuts.cut_of(key.block),
            Some(_) => Lsn::INVALID,
        };
        let size = Key { kind: KeyKind::RelSize, block: 0, ..key };
        if let Some(cuts) = self.forks.borrow().get(&(size, lsn)) {
            return Ok(floor(cuts));
        }
        let cuts = self.cuts(size, lsn).await?;
        let mut forks = self.forks.borrow_mut();
        if forks.len() >= FORKS_MAX {
            forks.pop_first();
        }
        Ok(floor(forks.entry((size, lsn)).or_insert(cuts)))
    }

    async fn cuts(&self, size: Key, lsn: Lsn) -> Result<Option<RelCuts>, StoreError> {
        if self.newest(size, lsn).await?.is_none_or(|size| Value::encoded_is_tombstone(&size.bytes)) {
            return Ok(None);
        }
        // Cuts that do not decode hide nothing. Reads of the fork report them.
        let cuts = self.newest(Key { kind: KeyKind::RelCuts, ..size }, lsn).await?;
        Ok(Some(match cuts.as_ref().map(|cuts| Value::decode(&cuts.bytes)) {
            Some(Ok(Value::Blob(cuts))) => RelCuts::decode(&cuts).unwrap_or_default(),
            _ => RelCuts::default(),
        }))
    }

    async fn newest(&self, key: Key, lsn: Lsn) -> Result<Option<Version>, StoreError> {
        Ok(self.store.values_for_compaction(Query { key, lsn, floor: Lsn::INVALID }).await?.into_iter().next())
    }
}
