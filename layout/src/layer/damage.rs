//! Finds the keys that a damaged layer file can no longer serve.

use super::check::{Check, Seen, check_entry, part};
use super::index::{Entry, IndexBlock};
use super::manifest::TimelineRecord;
use super::{BLOCK_SIZE, Fences, Header, LayerError, LayerRecord};
use crate::key::Key;
use std::ops::{Range, RangeInclusive};

/// Each step checks one index block, and returns the lost keys that it has found, in order. A range has a single key if the index
/// names that key. It is wider where the header or the index is lost. Keys before the record's `key_from` are left out.
pub struct LostKeys<'a> {
    file: &'a [u8],
    record: LayerRecord,
    header: Option<Header>,
    /// `None` if the header, the fences, the filter or the file's length is wrong. All keys count as lost then.
    fences: Option<Fences<'a>>,
    blocks: Range<u32>,
    /// The last key of the last intact index block.
    last: Key,
    /// The lowest possible key of the damaged index blocks since the last intact one.
    gap: Option<Key>,
}

impl<'a> LostKeys<'a> {
    /// `file` may be cut short, and is empty if it is missing.
    pub fn new(timeline: &TimelineRecord, record: &LayerRecord, file: &'a [u8]) -> LostKeys<'a> {
        let header = record.decode_header(timeline, file).ok();
        LostKeys {
            file,
            record: *record,
            header,
            fences: Check::begin(file).ok().map(|check| check.fences),
            blocks: 0..header.map_or(0, |header| header.index_blocks),
            last: record.key_min,
            gap: header.is_none().then_some(record.key_min),
        }
    }

    fn check_block(&mut self, header: &Header, number: u32) -> Vec<(Key, Key)> {
        let Ok(entries) = self.entries(header, number) else {
            self.gap.get_or_insert(self.fences.and_then(|fences| fences.key(number)).unwrap_or(self.last));
            return Vec::new();
        };
        let mut lost = Vec::new();
        for entry in entries {
            lost.extend(self.gap.take().and_then(|first| Some((first, before(entry.key)?))));
            if self.fences.is_none() || check_entry(self.file, header, &entry, &mut Seen::default()).is_err() {
                lost.push((entry.key, entry.key));
            }
            self.last = entry.key;
        }
        lost
    }

    fn entries(&self, header: &Header, number: u32) -> Result<Vec<Entry>, LayerError> {
        let offset = header.index_block(number);
        IndexBlock::decode(header.salt(), offset, part(self.file, "index block", offset, BLOCK_SIZE as u64)?)?.entries().collect()
    }
}

impl Iterator for LostKeys<'_> {
    type Item = Vec<RangeInclusive<Key>>;

    fn next(&mut self) -> Option<Self::Item> {
        let lost = match self.header.zip(self.blocks.next()) {
            Some((header, number)) => self.check_block(&header, number),
            None => vec![(self.gap.take()?, self.record.key_max)],
        };
        Some(
            lost.into_iter()
                .map(|(first, last)| first.max(self.record.key_from)..=last)
                .filter(|keys| !keys.is_empty())
                .collect(),
        )
    }
}

/// The highest possible key below `key`.
fn before(key: Key) -> Option<Key> {
    let mut bytes = key.encode();
    let last = bytes.iter().rposition(|byte| *byte != 0)?;
    bytes[last] -= 1;
    bytes[last + 1..].fill(u8::MAX);
    Key::decode(&bytes)
}
