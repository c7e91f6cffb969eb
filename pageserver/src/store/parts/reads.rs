//! The steps of a read that need another core.

use super::super::read::{Place, Query, Reader};
use super::super::{PageVersions, Read, Store, StoreError};
use crate::layers::{Access, Piece, count};
use ironpage_io::cores::CoreId;
use ironpage_io::time::timeout;
use ironpage_layout::layer::LayerRecord;
use ironpage_layout::{Key, KeyKind, Lsn};
use std::convert::Infallible;
use std::time::Duration;

/// If the bucket has failed a part, the first core may still have enough in its caches. But the read must not wait for the bucket twice.
const WITHOUT_BUCKET_MAX: Duration = Duration::from_millis(500);

impl Store {
    /// The core whose memory has the newest versions of `key`. A read there needs no other core.
    pub fn holder_of(&self, key: Key) -> CoreId {
        self.inner.state.borrow().placement.holder_of(key)
    }

    pub(in crate::store) fn holds(&self, key: Key) -> bool {
        self.holder_of(key) == self.inner.core
    }

    /// Whether this core has all records up to `lsn`, and the bases have theirs up to the branch points.
    pub fn has_reached(&self, lsn: Lsn) -> bool {
        self.last_record_lsn() >= lsn && self.bases().all(|base| base.store.last_record_lsn() >= base.lsn)
    }

    /// Brings a part and its bases to the positions of their main stores. The reply comes behind the values.
    pub async fn catch_up(&self) -> Result<(), StoreError> {
        let core = self.inner.core;
        let send = async move |main: Store| {
            main.send_position(core);
            Ok(())
        };
        self.ask(CoreId::FIRST, send).await
    }

    /// Lets the core that holds the key do the rest of a read.
    pub(in crate::store) async fn forward(
        &self,
        query: Query,
        reader: Reader,
        access: &Access,
    ) -> Result<(PageVersions, Vec<Place>), StoreError> {
        let class = access.class;
        let read = async move |store: Store| {
            let (access, mut places) = (Access { class, ..Access::default() }, Vec::new());
            let note = |place| places.extend((reader == Reader::Explanation).then_some(place));
            let Read::Versions(found) = store.walk(query, reader, &access, |_| None::<Infallible>, note).await?;
            Ok((found, places, access.device_reads.get()))
        };
        let (found, places, device_reads) = self.ask(self.holder_of(query.key), read).await?;
        count(&access.device_reads, device_reads);
        Ok((found, places))
    }

    /// Repeats a part's failed read of layers on the first core, which reports damage. The caller must hold a
    /// set with these layers.
    pub(in crate::store) async fn read_on_main(
        &self,
        query: Query,
        layers: &[&LayerRecord],
        access: &Access,
        failure: StoreError,
    ) -> Result<Vec<Piece>, StoreError> {
        let (class, layers) = (access.class, layers.iter().copied().copied().collect::<Vec<_>>());
        let read = async move |main: Store| {
            let (layers, access) = (layers.iter().collect::<Vec<_>>(), Access { class, ..Access::default() });
            let read = main.layer_pieces(query, &layers, &access);
            match failure {
                StoreError::Unreachable(_) => timeout(WITHOUT_BUCKET_MAX, read).await.unwrap_or(Err(failure)),
                _ => read.await,
            }
        };
        self.ask(CoreId::FIRST, read).await
    }

    /// Whether a version of `key` may be in memory. If not, the layer set has all its versions once this returns.
    pub(in crate::store) async fn may_be_in_memory(&self, key: Key) -> Result<bool, StoreError> {
        let is_here = move |store: &Store| {
            store.inner.state.borrow().memory_layers().any(|(memory, _)| memory.versions(&key).next().is_some())
        };
        match key.kind {
            _ if self.holds(key) => Ok(is_here(self)),
            // Another part may know of a flush before this one does.
            KeyKind::Page => Ok(true),
            _ => self.ask(CoreId::FIRST, async move |main| Ok(is_here(&main))).await,
        }
    }
}
