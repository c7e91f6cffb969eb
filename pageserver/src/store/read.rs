//! Reading one key at an LSN.
//!
//! A read begins in the timeline's own store. If that has no whole state of the key, the read continues in the store's base, at
//! the LSN where the branch left it.
//!
//! The versions of a key lie in the memory layers, and in any number of layer files. The LSN ranges of layer files may overlap,
//! because an image that a read produced has an old LSN but lies in a new file. So a read asks all layers that may have the key,
//! at first only for their index entries, and then takes the newest state.

use super::base::Base;
use super::{State, Store, StoreError, Values, Version, VersionRef};
use crate::layers::{Access, Content, Layer, Piece, Wanted, count, settle};
use crate::memory::MemoryLayer;
use crate::page::PageBuf;
use crate::planted::planted;
use ironpage_io::futures::try_join_all;
use ironpage_layout::layer::LayerRecord;
use ironpage_layout::layer::index::Entry;
use ironpage_layout::{Key, KeyKind, Lsn, TimelineId, Value};
use std::convert::Infallible;
use std::rc::Rc;

/// Number of layers whose indexes are read in parallel. A read of the past may have to ask thousands.
pub(super) const LAYERS_AT_ONCE: usize = 32;

/// The versions that make a page.
#[derive(Default)]
pub struct PageVersions {
    /// The versions after the base, newest first. Without a base, the last of them is the newest state, if there is any.
    pub above: Values,
    /// The newest state and its LSN, if it is an image out of a layer file.
    pub base: Option<(Lsn, PageBuf)>,
}

/// The result of a read.
pub enum Read<R> {
    /// What the caller's function made of the versions in memory.
    Made(R),
    Versions(PageVersions),
}

impl PageVersions {
    fn into_values(mut self) -> Values {
        self.above.extend(self.base.map(|(lsn, page)| Version { lsn, bytes: page.to_value() }));
        self.above
    }

    /// Whether a whole state was found, so that older versions do not matter.
    fn is_complete(&self) -> bool {
        self.base.is_some() || self.above.last().is_some_and(|version| Value::encoded_is_state(&version.bytes))
    }
}

impl State {
    /// The memory layers, newest first, with sequences above those of all files.
    pub(super) fn memory_layers(&self) -> impl Iterator<Item = (&MemoryLayer, u64)> {
        let frozen = self.frozen.iter().rev().map(|frozen| &frozen.memory);
        std::iter::once(&self.open).chain(frozen).zip((0..=u64::MAX).rev())
    }

    /// Versions in memory up to `lsn` and above `floor`, newest first, ended by the first state.
    fn memory_versions(&self, key: &Key, lsn: Lsn, floor: Lsn) -> Vec<VersionRef<'_>> {
        let mut found = Vec::new();
        let mut sources = 0;
        for (memory, sequence) in self.memory_layers() {
            let before = found.len();
            let versions = memory.versions(key).skip_while(|version| version.0 > lsn);
            for (lsn, bytes) in versions.take_while(|version| version.0 > floor) {
                found.push(VersionRef { lsn, bytes, sequence });
                if Value::encoded_is_state(bytes) {
                    break;
                }
            }
            sources += usize::from(found.len() > before);
        }
        // The versions of a single layer are in order already.
        if sources > 1 {
            found.sort_by_key(|version| std::cmp::Reverse((version.lsn, version.sequence)));
            if let Some(state) = found.iter().position(VersionRef::is_state) {
                found.truncate(state + 1);
            }
        }
        found
    }
}

impl VersionRef<'_> {
    fn to_piece(self) -> Piece {
        Piece { lsn: self.lsn, sequence: self.sequence, content: Content::Bytes(self.bytes.to_vec()) }
    }

    fn is_state(&self) -> bool {
        Value::encoded_is_state(self.bytes)
    }
}

/// The versions of one key that a read wants.
#[derive(Clone, Copy)]
pub(super) struct Query {
    pub key: Key,
    pub lsn: Lsn,
    /// Versions at or below this are left out.
    pub floor: Lsn,
}

/// Who reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reader {
    Client,
    /// A client that also wants to know where each version lies.
    Explanation,
    /// It may read at an LSN that the store does not retain.
    Compaction,
}

/// Where a version lies: in a file of this timeline, or else in its memory.
pub(super) type Place = (TimelineId, Option<LayerRecord>);

/// A version that a read needs, and where it lies.
pub struct Source {
    pub version: Version,
    pub timeline: TimelineId,
    /// `None` for memory.
    pub file: Option<LayerRecord>,
}

/// How a read came to its result.
pub struct Explanation {
    /// Newest first.
    pub sources: Vec<Source>,
    pub device_reads: u64,
}

impl Store {
    /// The versions of `key` that its state at `lsn` depends on, newest first, up to and including the newest whole state.
    /// Versions at or below `floor` are left out. Values that were put count even before `set_last_record`.
    pub async fn values(&self, key: Key, lsn: Lsn, floor: Lsn) -> Result<Values, StoreError> {
        match self.read(key, lsn, floor, &Access::default(), |_| None::<Infallible>).await? {
            Read::Made(never) => match never {},
            Read::Versions(versions) => Ok(versions.into_values()),
        }
    }

    /// Like [`Store::values`], but avoids copies. If all versions are in memory, `make` gets references to them. It
    /// may return `None` to get copies instead, and must not use the store. An image from a layer file is returned as it was read.
    pub async fn read<R>(
        &self,
        key: Key,
        lsn: Lsn,
        floor: Lsn,
        access: &Access,
        mut make: impl FnMut(&[VersionRef<'_>]) -> Option<R>,
    ) -> Result<Read<R>, StoreError> {
        let counters = &self.inner.counters;
        count(&counters.reads, 1);
        let counting = |versions: &[VersionRef<'_>]| make(versions).inspect(|_| count(&counters.versions, versions.len() as u64));
        let read = self.walk(Query { key, lsn, floor }, Reader::Client, access, counting, drop).await?;
        if let Read::Versions(found) = &read {
            count(&counters.versions, (found.above.len() + usize::from(found.base.is_some())) as u64);
        }
        if key.kind == KeyKind::Page {
            counters.count_page(access.device_reads.get());
        }
        Ok(read)
    }

    /// Like [`Store::values`], and says where each version lies.
    pub async fn explain(&self, key: Key, lsn: Lsn, floor: Lsn) -> Result<Explanation, StoreError> {
        let (query, access, mut places) = (Query { key, lsn, floor }, Access::default(), Vec::new());
        let note = |place| places.push(place);
        let Read::Versions(found) = self.walk(query, Reader::Explanation, &access, |_| None::<Infallible>, note).await?;
        let sources =
            found.into_values().into_iter().zip(places).map(|(version, (timeline, file))| Source { version, timeline, file });
        Ok(Explanation { sources: sources.collect(), device_reads: access.device_reads.get() })
    }

    /// Like [`Store::values`], but in the background, and also at an LSN that this store does not retain.
    pub(super) async fn values_for_compaction(&self, query: Query) -> Result<Values, StoreError> {
        let Read::Versions(found) =
            self.walk(query, Reader::Compaction, &Access::of_compaction(), |_| None::<Infallible>, drop).await?;
        Ok(found.into_values())
    }

    /// Collects versions from this store and its bases until it has a state. For an explanation, tells `note` where each of them
    /// lies.
    pub(super) async fn walk<R>(
        &self,
        mut query: Query,
        mut reader: Reader,
        access: &Access,
        mut make: impl FnMut(&[VersionRef<'_>]) -> Option<R>,
        mut note: impl FnMut(Place),
    ) -> Result<Read<R>, StoreError> {
        let mut base: Option<Rc<Base>> = None;
        let mut found = PageVersions::default();
        loop {
            let store = base.as_ref().map_or(self, |base| &base.store);
            if store.is_part() && store.holds(query.key) && !store.has_reached(query.lsn) {
                Box::pin(store.catch_up()).await?;
            }
            if !store.holds(query.key) {
                let (rest, places) = Box::pin(store.forward(query, reader, access)).await?;
                places.into_iter().for_each(note);
                found.above.extend(rest.above);
                return Ok(Read::Versions(PageVersions { base: rest.base, ..found }));
            }
            if reader != Reader::Compaction {
                store.check_readable(query.lsn)?;
            }
            // Look at memory, layers and base at the same moment, because flushes and compaction move versions between them.
            let (set, below) = (store.layers(), store.inner.state.borrow().below.clone());
            let (mut pieces, floor, layers) = {
                let state = store.inner.state.borrow();
                let versions = state.memory_versions(&query.key, query.lsn, query.floor);
                let newest_state = versions.last().filter(|version| version.is_state()).map(|version| version.lsn);
                let floor = newest_state.unwrap_or(query.floor);
                let layers: Vec<_> = set.of_key(query.key, floor, query.lsn).collect();
                let has_all = newest_state.is_some() && layers.is_empty() && found.above.is_empty();
                if has_all && let Some(made) = make(&versions) {
                    return Ok(Read::Made(made));
                }
                (versions.into_iter().map(VersionRef::to_piece).collect::<Vec<_>>(), floor, layers)
            };
            if !layers.is_empty() {
                let query = Query { floor, ..query };
                pieces.extend(match store.layer_pieces(query, &layers, access).await {
                    Err(error) if store.is_part() => Box::pin(store.read_on_main(query, &layers, access, error)).await?,
                    read => read?,
                });
                settle(query.key, &mut pieces);
            }
            for piece in pieces {
                if reader == Reader::Explanation {
                    note((
                        store.timeline().timeline,
                        layers.iter().find(|layer| layer.sequence == piece.sequence).map(|layer| **layer),
                    ));
                }
                match piece.content {
                    Content::Bytes(bytes) => found.above.push(Version { lsn: piece.lsn, bytes }),
                    Content::Page(page) => found.base = Some((piece.lsn, page)),
                }
                if found.is_complete() {
                    return Ok(Read::Versions(found));
                }
            }
            let Some(next) = below.ready(store)? else { return Ok(Read::Versions(found)) };
            query.lsn = if planted("branch-beyond-its-point") { next.store.last_record_lsn() } else { query.lsn.min(next.lsn) };
            if query.lsn <= query.floor {
                return Ok(Read::Versions(found));
            }
            // Only the first store may be read where it is not retained.
            reader = if reader == Reader::Compaction { Reader::Client } else { reader };
            base = Some(next);
        }
    }

    /// Reads the versions from the layers that may be needed. Once the index entries are known, all reads run in parallel.
    pub(super) async fn layer_pieces(
        &self,
        query: Query,
        layers: &[&LayerRecord],
        access: &Access,
    ) -> Result<Vec<Piece>, StoreError> {
        let mut found = self.entries(query.key, layers.iter().copied(), access).await?;
        // If the newest state of a run lies above the wanted LSN, the entry does not say whether the run has older states.
        let states = found.iter().map(|(_, entry)| entry.state_lsn).filter(|state| *state <= query.lsn);
        let oldest = states.fold(query.floor + 1, Lsn::max);
        found.retain(|(_, entry)| entry.last_lsn >= oldest && entry.first_lsn <= query.lsn);
        // Usually there is only one.
        if let [(layer, entry)] = found[..] {
            return layer.versions(entry, oldest..=query.lsn).await;
        }
        let reads = found.into_iter().map(|(layer, entry)| layer.versions(entry, oldest..=query.lsn));
        Ok(try_join_all(reads).await?.into_iter().flatten().collect())
    }

    /// The index entries that `layers` have of `key`.
    pub(super) async fn entries<'a>(
        &'a self,
        key: Key,
        layers: impl Iterator<Item = &'a LayerRecord>,
        access: &'a Access,
    ) -> Result<Vec<(Layer<'a>, Entry)>, StoreError> {
        let (context, key) = (self.inner.context(), Wanted::of(key));
        let (mut found, mut unknown) = (Vec::new(), Vec::new());
        for layer in layers.map(|record| Layer { context, record, access }) {
            match layer.find_in_memory(&key)? {
                Some(entry) => found.extend(entry.map(|entry| (layer, entry))),
                None => unknown.push(layer),
            }
        }
        for some in unknown.chunks(LAYERS_AT_ONCE) {
            let entries = try_join_all(some.iter().map(|layer| layer.find(&key))).await?;
            found.extend(some.iter().zip(entries).filter_map(|(layer, entry)| Some((*layer, entry?))));
        }
        Ok(found)
    }
}
