//! The verified parts of a layer that a search needs in memory.

use super::context::LayerKey;
use super::{LayerCaches, Wanted};
use ironpage_io::fs::{File, Mapping};
use ironpage_io::time::sleep;
use ironpage_io::{spawn_named, yield_now};
use ironpage_layout::layer::filter::Filter;
use ironpage_layout::layer::index::IndexBlock;
use ironpage_layout::layer::{BLOCK_SIZE, Fences, Header, LayerError};
use std::rc::{Rc, Weak};
use std::time::Duration;

/// How long a process may have to wait that wants to change a mapped file.
const WATCH_PERIOD: Duration = Duration::from_secs(1);
const BLOCKS_PER_TURN: u32 = 64;

/// A layer's header, fences and filter. If the layer is hot, also its whole index.
pub(super) struct Resident {
    pub header: Header,
    bytes: Bytes,
}

enum Bytes {
    /// From the fences on.
    Read(Box<[u8]>),
    /// From the index on.
    Mapped(Mapping),
}

impl Resident {
    /// `bytes` are those of the file from the fences on.
    pub fn decode(header: Header, bytes: &[u8]) -> Result<Resident, LayerError> {
        let length = (end(&header) - header.fences) as usize;
        Resident { header, bytes: Bytes::Read(bytes.get(..length).unwrap_or(bytes).into()) }.checked()
    }

    /// `None` if the file cannot be mapped or is damaged. Ordinary reads report the damage.
    async fn map(header: Header, file: &File) -> Option<Resident> {
        let resident =
            Resident { header, bytes: Bytes::Mapped(file.map_locked(header.index..end(&header)).await?) }.checked().ok()?;
        for number in 0..header.index_blocks {
            IndexBlock::decode(header.salt(), header.index_block(number), resident.index_block(number)?).ok()?;
            if number % BLOCKS_PER_TURN == BLOCKS_PER_TURN - 1 {
                yield_now().await;
            }
        }
        Some(resident)
    }

    fn checked(self) -> Result<Resident, LayerError> {
        let header = &self.header;
        Fences::decode(self.part(header.fences, header.fences_length()).unwrap_or_default(), header.fences, header.fences_crc)?;
        Filter::decode(self.part(header.filter, header.filter_length()).unwrap_or_default(), header.filter, header.filter_crc)?;
        Ok(self)
    }

    /// The bytes at this offset of the file, if they are here.
    fn part(&self, offset: u64, length: u64) -> Option<&[u8]> {
        let (start, bytes) = match &self.bytes {
            Bytes::Read(bytes) => (self.header.fences, &bytes[..]),
            Bytes::Mapped(mapping) => (self.header.index, &mapping[..]),
        };
        bytes.get(offset.checked_sub(start)? as usize..)?.get(..length as usize)
    }

    pub fn bytes(&self) -> usize {
        match &self.bytes {
            Bytes::Read(bytes) => size_of::<Resident>() + bytes.len(),
            Bytes::Mapped(mapping) => mapping.len(),
        }
    }

    pub fn fences(&self) -> Fences<'_> {
        Fences::trusted(self.part(self.header.fences, self.header.fences_length()).expect("the fences were checked"))
    }

    pub fn may_hold(&self, key: &Wanted) -> bool {
        Filter::trusted(self.part(self.header.filter, self.header.filter_length()).expect("the filter was checked"))
            .may_hold(key.hash)
    }

    /// `None` unless the index is mapped.
    pub fn index_block(&self, number: u32) -> Option<&[u8]> {
        self.part(self.header.index_block(number), BLOCK_SIZE as u64).filter(|_| number < self.header.index_blocks)
    }

    pub fn is_disturbed(&self) -> bool {
        matches!(&self.bytes, Bytes::Mapped(mapping) if mapping.is_disturbed())
    }
}

fn end(header: &Header) -> u64 {
    header.filter + header.filter_length()
}

/// Maps the index of a hot layer in the background. Reads use the caches meanwhile, and also if it fails.
pub(super) fn map_index(caches: &Rc<LayerCaches>, layer: LayerKey, header: Header, file: Rc<File>) {
    let caches = caches.clone();
    drop(spawn_named("map index", async move {
        let mapped = Resident::map(header, &file).await;
        if mapped.is_some() && !caches.is_watched.replace(true) {
            drop(spawn_named("mapped indexes", watch(Rc::downgrade(&caches))));
        }
        caches.files.borrow_mut().end_mapping(layer, &file, mapped);
    }));
}

/// Closes mapped files that somebody wants to change, until none is mapped.
async fn watch(caches: Weak<LayerCaches>) {
    loop {
        sleep(WATCH_PERIOD).await;
        let Some(caches) = caches.upgrade() else { return };
        caches.files.borrow_mut().close_disturbed();
        if caches.files.borrow().mapped_bytes() == 0 {
            return caches.is_watched.set(false);
        }
    }
}
