//! Reconstructs a page at an LSN from its versions in the store.
//!
//! The newest version that is a whole page is the base. Later versions are applied to it in order. Whole WAL records are applied
//! by the redo worker, everything else here.

mod error;
mod fold;
mod rebuild;

pub use error::ReconstructError;

use crate::layers::Access;
use crate::page::PageBuf;
use crate::planted::planted;
use crate::store::{PageVersions, Read, Store, Version, VersionRef};
use crate::worker::Worker;
use ironpage_layout::value::RelCuts;
use ironpage_layout::{BlockNumber, Fork, Key, KeyKind, Lsn, RelTag, Value};
use rebuild::Rebuilt;
use std::cell::Cell;

/// If a page needs more versions than this, it is stored again as an image, so that later reads are short.
const CHAIN_LENGTH_MAX: usize = 32;

/// Redo for the pages of one timeline, and how much it has done.
pub struct Redo {
    worker: Worker,
    native_deltas: Cell<u64>,
}

impl Redo {
    pub fn new(worker: Worker) -> Redo {
        Redo { worker, native_deltas: Cell::new(0) }
    }

    pub fn worker(&self) -> &Worker {
        &self.worker
    }

    /// Deltas applied natively since the start.
    pub fn native_deltas(&self) -> u64 {
        self.native_deltas.get()
    }
}

/// A fork at an LSN: what must be known of it before its pages can be read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ForkState {
    pub rel: RelTag,
    pub fork: Fork,
    pub lsn: Lsn,
    /// Blocks it has; 0 if it does not exist.
    pub blocks: u32,
    /// The fork's truncations. Versions of a page from before its last truncation do not count.
    pub cuts: RelCuts,
}

impl ForkState {
    /// The fork at `lsn`, from the store.
    pub async fn read(store: &Store, rel: RelTag, fork: Fork, lsn: Lsn) -> Result<ForkState, ReconstructError> {
        let mut state = ForkState { rel, fork, lsn, blocks: 0, cuts: RelCuts::default() };
        if let Some(size) = newest_blob(store, Key::rel_size(rel, fork), lsn).await? {
            let blocks = <[u8; 4]>::try_from(&size[..]);
            state.blocks = u32::from_le_bytes(blocks.map_err(|_| ReconstructError::Corrupt {
                key: Key::rel_size(rel, fork),
                lsn,
                why: "it is not 4 bytes long",
            })?);
            let cuts = newest_blob(store, Key::rel_cuts(rel, fork), lsn).await?.unwrap_or_default();
            state.cuts = RelCuts::decode(&cuts).ok_or(ReconstructError::Corrupt {
                key: Key::rel_cuts(rel, fork),
                lsn,
                why: "its entries do not grow",
            })?;
        }
        Ok(state)
    }
}

/// The newest blob of `key` at `lsn`; `None` if there is none, or it is gone.
pub async fn newest_blob(store: &Store, key: Key, lsn: Lsn) -> Result<Option<Vec<u8>>, ReconstructError> {
    let versions = store.values(key, lsn, Lsn::INVALID).await?;
    let Some(version) = versions.first() else { return Ok(None) };
    match Value::decode(&version.bytes).map_err(|error| ReconstructError::value(key, version.lsn, error))? {
        Value::Tombstone => Ok(None),
        Value::Blob(bytes) => Ok(Some(bytes.into_owned())),
        _ => Err(ReconstructError::Corrupt { key, lsn: version.lsn, why: "it is neither a blob nor a tombstone" }),
    }
}

/// Reads a block of a fork. The block is all zeros if it lies beyond the fork's end, or if it was not written since the fork was
/// created or last truncated.
pub async fn relation_page(
    store: &Store,
    redo: &Redo,
    fork: &ForkState,
    block: BlockNumber,
    access: &Access,
) -> Result<PageBuf, ReconstructError> {
    if block.0 >= fork.blocks {
        return Ok(PageBuf::zeros());
    }
    let key = Key::page(fork.rel, fork.fork, block);
    let cut = if planted("stale-page-after-truncation") { Lsn::INVALID } else { fork.cuts.cut_of(block.0) };
    let page = state_at(store, redo, key, fork.lsn, cut, access).await?;
    Ok(page.unwrap_or_else(PageBuf::zeros))
}

/// A page of an SLRU; `None` if it does not exist at `lsn`.
pub async fn slru_page(store: &Store, redo: &Redo, key: Key, lsn: Lsn) -> Result<Option<PageBuf>, ReconstructError> {
    debug_assert_eq!(key.kind, KeyKind::Slru);
    state_at(store, redo, key, lsn, Lsn::INVALID, &Access::default()).await
}

async fn state_at(
    store: &Store,
    redo: &Redo,
    key: Key,
    lsn: Lsn,
    floor: Lsn,
    access: &Access,
) -> Result<Option<PageBuf>, ReconstructError> {
    let natively = |versions: &[VersionRef<'_>]| {
        let is_native = !versions.iter().any(|version| Value::encoded_is_record(version.bytes));
        is_native.then(|| Rebuilt::natively(key, versions))
    };
    let rebuilt = match store.read(key, lsn, floor, access, natively).await? {
        Read::Made(rebuilt) => rebuilt?,
        Read::Versions(PageVersions { base, above }) => {
            let above: Vec<_> = above.iter().map(Version::borrowed).collect();
            Rebuilt::with(&redo.worker, key, base.map(|(_, page)| page), &above).await?
        }
    };
    redo.native_deltas.set(redo.native_deltas.get() + rebuilt.native_deltas);
    let page = rebuilt.page.map(|page| if rebuilt.redone { planted_bug(page) } else { page });
    if let Some(page) = &page
        && rebuilt.steps > CHAIN_LENGTH_MAX
    {
        store.materialise(key, lsn, &page[..]);
    }
    Ok(page)
}

/// A bug that the tests must find when it is built in: one byte of every redone page is wrong.
#[cfg(feature = "planted-wrong-redo-byte")]
fn planted_bug(mut page: PageBuf) -> PageBuf {
    // Near the end: inside a tuple of most pages, behind every header.
    page[ironpage_layout::rel::PAGE_SIZE - 17] ^= 1;
    page
}

#[cfg(not(feature = "planted-wrong-redo-byte"))]
fn planted_bug(page: PageBuf) -> PageBuf {
    page
}
