//! Versions of one key from several layers, and their order.

use crate::page::PageBuf;
use ironpage_layout::{Key, KeyKind, Lsn, Value};
use std::cmp::Reverse;

/// A version found in a layer file or in memory.
pub struct Piece {
    pub lsn: Lsn,
    /// Sequence of the memory layer or layer file in which the version was found.
    pub sequence: u64,
    pub content: Content,
}

/// The value of a version.
pub enum Content {
    /// Encoded.
    Bytes(Vec<u8>),
    /// A page image.
    Page(PageBuf),
}

impl Content {
    pub fn is_state(&self) -> bool {
        match self {
            Content::Bytes(bytes) => Value::encoded_is_state(bytes),
            Content::Page(_) => true,
        }
    }

    pub fn is_tombstone(&self) -> bool {
        matches!(self, Content::Bytes(bytes) if Value::encoded_is_tombstone(bytes))
    }

    /// The encoded value.
    pub fn into_bytes(self) -> Vec<u8> {
        match self {
            Content::Bytes(bytes) => bytes,
            Content::Page(page) => page.to_value(),
        }
    }
}

impl Piece {
    /// Decides between layers that have versions with the same LSN: the layer with the highest claim counts.
    ///
    /// This must not depend on the age of the files, because compaction moves old versions into new ones. A state beats deltas: it
    /// is an image that was made of them. Other states beat a tombstone: a record that copies a database removes the target first,
    /// and may be flushed in between. The larger size of a fork beats the smaller: the import of a base backup raises it with each
    /// segment, all at one LSN. In all other cases the versions are copies of each other.
    pub fn claim(&self, key: Key) -> impl Ord + use<> {
        let blocks = match &self.content {
            Content::Bytes(bytes) if key.kind == KeyKind::RelSize => bytes.last_chunk().copied().map(u32::from_le_bytes),
            _ => None,
        };
        (self.content.is_state(), !self.content.is_tombstone(), blocks, self.sequence)
    }
}

/// Sorts versions newest first. Those of each layer must be in that order already. At each LSN, only the versions of one layer
/// remain (see [`Piece::claim`]), so no delta is applied twice.
pub fn settle(key: Key, pieces: &mut Vec<Piece>) {
    pieces.sort_by_key(|piece| Reverse(piece.lsn));
    let mut counts = Vec::new();
    if pieces.windows(2).any(|pair| pair[0].lsn == pair[1].lsn && pair[0].sequence != pair[1].sequence) {
        for same in pieces.chunk_by(|a, b| a.lsn == b.lsn) {
            let winner = same.iter().max_by_key(|piece| piece.claim(key)).map(|piece| piece.sequence);
            counts.extend(same.iter().map(|piece| Some(piece.sequence) == winner));
        }
        let mut counts = counts.into_iter();
        pieces.retain(|_| counts.next() == Some(true));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delta_that_moved_to_a_newer_file_is_not_applied_to_its_own_image() {
        let delta = || Value::VmTruncate { heap_blocks: 1 };
        let found = [
            (30, 9, delta()),
            (30, 9, delta()),
            (20, 9, delta()),
            (10, 9, Value::Tombstone),
            (30, 4, delta()),
            (20, 4, Value::ZeroPage),
            (10, 4, Value::ZeroPage),
        ];
        let mut pieces = Vec::from(found.map(|(lsn, sequence, value)| {
            let mut bytes = Vec::new();
            value.encode(&mut bytes);
            Piece { lsn: Lsn(lsn), sequence, content: Content::Bytes(bytes) }
        }));
        settle(Key::MIN, &mut pieces);
        assert_eq!(
            pieces.iter().map(|piece| (piece.lsn.0, piece.sequence)).collect::<Vec<_>>(),
            [(30, 9), (30, 9), (20, 4), (10, 4)]
        );
    }
}
