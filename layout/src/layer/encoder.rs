//! Encodes a layer file in one pass over its keys.

use super::filter::{self, Filter, hash};
use super::image::pack;
use super::index::{ENTRIES_PER_BLOCK, Entry, RawEntry, encode_block};
use super::run::{VERSION_HEADER_SIZE, encode_inline, encode_packed};
use super::{BLOCK_SIZE, Header, ImageRef, LAYER_VERSION, LayerId, Salt};
use crate::crc::crc32c;
use crate::key::{KEY_SIZE, Key};
use crate::lsn::Lsn;
use crate::value::Value;

/// Encodes a layer. The image section leaves the encoder as it is made. The sections after it stay in memory until
/// [`Encoder::finish`].
pub struct Encoder {
    id: LayerId,
    slot_bits: u8,
    salt: Salt,
    /// Offset in the file of the next image.
    images_end: u64,
    runs: Vec<u8>,
    /// The offsets of their runs count from the start of `runs`.
    entries: Vec<Entry>,
    /// Uncompressed bytes of the last key's versions.
    key_bytes: u64,
    key_bytes_max: u64,
    packing_room: Vec<u8>,
}

impl Encoder {
    pub fn new(id: LayerId, slot_bits: u8) -> Encoder {
        Encoder {
            id,
            slot_bits,
            salt: id.salt(),
            images_end: BLOCK_SIZE as u64,
            runs: Vec::new(),
            entries: Vec::new(),
            key_bytes: 0,
            key_bytes_max: 0,
            packing_room: Vec::new(),
        }
    }

    /// About how long the file would be if it were finished now.
    pub fn bytes(&self) -> u64 {
        self.images_end + (self.runs.len() + self.entries.len() * size_of::<RawEntry>()) as u64
    }

    /// Adds a version with an encoded value. Keys must come in order, and the versions of a key newest first. The blocks that this
    /// appends to `images` belong at file offset 4096 and on, without gaps.
    pub fn version(&mut self, key: Key, lsn: Lsn, value: &[u8], images: &mut Vec<u8>) {
        if self.entries.last().is_none_or(|last| last.key != key) {
            self.begin_key(key, lsn);
        }
        let Some(entry) = self.entries.last_mut() else { unreachable!("the key was just begun") };
        assert!(lsn <= entry.first_lsn && lsn.is_valid(), "versions come newest first");
        let page = Value::encoded_image(value);
        let packed = page.and_then(|page| pack(page, &mut self.packing_room));
        match (page.filter(|_| entry.versions == 0), packed) {
            (Some(page), _) => {
                let block = u32::try_from(self.images_end / BLOCK_SIZE as u64).expect("a layer is far below 16 TiB");
                let packed_length = packed.map_or(0, |packed| packed.len() as u16);
                entry.image = Some(ImageRef { block, crc: crc32c(page), packed_length });
                let (start, stored) = (images.len(), packed.unwrap_or(page));
                images.extend_from_slice(stored);
                images.resize(start + stored.len().next_multiple_of(BLOCK_SIZE), 0);
                self.images_end += (images.len() - start) as u64;
            }
            (None, Some(packed)) => encode_packed(self.salt, &key.encode(), lsn, packed, &mut self.runs),
            (None, None) => encode_inline(self.salt, &key.encode(), lsn, value, &mut self.runs),
        }
        entry.versions += 1;
        entry.first_lsn = lsn;
        entry.run_length = u32::try_from(self.runs.len() as u64 - entry.run).expect("a memory layer is far below 4 GiB");
        if !entry.state_lsn.is_valid() {
            entry.head_length = entry.run_length;
            if Value::encoded_is_state(value) {
                entry.state_lsn = lsn;
            }
        }
        self.key_bytes += (VERSION_HEADER_SIZE + value.len()) as u64;
        self.key_bytes_max = self.key_bytes_max.max(self.key_bytes);
    }

    fn begin_key(&mut self, key: Key, lsn: Lsn) {
        assert!(self.entries.last().is_none_or(|last| last.key < key), "keys come in order");
        self.key_bytes = 0;
        self.entries.push(Entry {
            key,
            versions: 0,
            first_lsn: lsn,
            last_lsn: lsn,
            state_lsn: Lsn::INVALID,
            run: self.runs.len() as u64,
            run_length: 0,
            head_length: 0,
            image: None,
        });
    }

    /// Returns the header, which belongs at offset 0, and the rest of the file after the images. At least one version must have
    /// been added.
    pub fn finish(self) -> (Header, Vec<u8>) {
        let Encoder { entries, runs: mut out, images_end: runs, .. } = self;
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { panic!("a layer has keys") };
        // Pads to a whole block, and returns the offset of what comes next.
        let pad = |out: &mut Vec<u8>| {
            out.resize(out.len().next_multiple_of(BLOCK_SIZE), 0);
            runs + out.len() as u64
        };
        let index = pad(&mut out);
        let mut fences = Vec::new();
        for block in entries.chunks(ENTRIES_PER_BLOCK) {
            let block: Vec<_> = block.iter().map(|entry| Entry { run: runs + entry.run, ..*entry }.encode()).collect();
            fences.extend_from_slice(&block[0].key);
            encode_block(self.salt, pad(&mut out), &block, &mut out);
        }
        let fences_offset = pad(&mut out);
        out.extend_from_slice(&fences);
        let filter_offset = pad(&mut out);
        let filter_bytes = filter::encode(entries.iter().map(|entry| hash(&entry.key.encode())));
        out.extend_from_slice(&filter_bytes);
        let header = Header {
            version: LAYER_VERSION,
            id: self.id,
            slot_bits: self.slot_bits,
            lsn_min: entries.iter().map(|entry| entry.first_lsn).fold(Lsn::MAX, Lsn::min),
            lsn_max: entries.iter().map(|entry| entry.last_lsn).fold(Lsn::INVALID, Lsn::max),
            key_min: first.key,
            key_max: last.key,
            keys: entries.len() as u64,
            versions: entries.iter().map(|entry| u64::from(entry.versions)).sum(),
            key_bytes_max: self.key_bytes_max,
            runs,
            index,
            index_blocks: (fences.len() / KEY_SIZE) as u32,
            fences: fences_offset,
            fences_crc: crc32c(&fences),
            filter: filter_offset,
            filter_words: Filter::trusted(&filter_bytes).words() as u32,
            filter_crc: crc32c(&filter_bytes),
            file_length: pad(&mut out),
        };
        (header, out)
    }
}
