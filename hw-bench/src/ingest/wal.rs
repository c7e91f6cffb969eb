//! Generates WAL that a pageserver accepts as a Postgres's: page images of 8 KiB, or small heap inserts.

use crate::random::{Choice, Random};
use ironpage_layout::postgres::rmgr::{Rmgr, heap, storage, xlog};
use ironpage_layout::postgres::wal::build::{WalWriter, main_data_payload};
use ironpage_layout::{Lsn, RelTag};

/// Length of a small record, including its headers.
pub const SMALL: usize = 100;
const PAGE: usize = 8192;
/// A relation in database `postgres`, with a number that no cluster here has reached.
pub const REL: RelTag = RelTag { tablespace: 1663, database: 5, relation: 900_001 };
/// Number of blocks that are written to.
pub const BLOCKS: u64 = 65_536;
/// BKPBLOCK_HAS_IMAGE, BKPBLOCK_HAS_DATA, BKPBLOCK_WILL_INIT and BKPIMAGE_APPLY (access/xlogrecord.h).
const HAS_IMAGE: u8 = 0x10;
const HAS_DATA: u8 = 0x20;
const WILL_INIT: u8 = 0x40;
const IMAGE_APPLY: u8 = 0x02;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// XLOG_FPI with one block.
    Images,
    /// XLOG_HEAP_INSERT.
    Inserts,
    /// Heap inserts that go to a few blocks often, and to all others rarely.
    SkewedInserts,
}

impl Kind {
    pub fn name(self) -> String {
        match self {
            Kind::Images => "page images of 8 KiB".into(),
            Kind::Inserts => format!("heap inserts of {SMALL} B"),
            Kind::SkewedInserts => format!("heap inserts of {SMALL} B, zipf"),
        }
    }
}

/// Generates one record after the other.
pub struct Maker {
    random: Random,
    uniform: Choice,
    zipf: Choice,
    page: Vec<u8>,
}

impl Maker {
    pub fn new() -> Maker {
        let (mut random, mut page) = (Random::new(5), vec![0; PAGE]);
        random.fill(&mut page);
        Maker { random, uniform: Choice::uniform(BLOCKS), zipf: Choice::zipf(BLOCKS), page }
    }

    /// Creates the relation with all its blocks, because records may only change blocks that exist.
    pub fn create_relation(&mut self, wal: &mut WalWriter) {
        let mut data = rel_bytes(REL).to_vec();
        // The main fork.
        data.extend_from_slice(&0u32.to_le_bytes());
        wal.append(Rmgr::Storage as u8, storage::CREATE, 0, &main_data_payload(&data));
        self.add_image(BLOCKS as u32 - 1, wal);
    }

    /// Appends one record.
    pub fn add(&mut self, kind: Kind, wal: &mut WalWriter) {
        let choice = if kind == Kind::SkewedInserts { &self.zipf } else { &self.uniform };
        let block = choice.next(&mut self.random) as u32;
        match kind {
            Kind::Images => self.add_image(block, wal),
            Kind::Inserts | Kind::SkewedInserts => self.add_insert(block, wal),
        }
    }

    fn add_image(&mut self, block: u32, wal: &mut WalWriter) {
        // Make each image different.
        self.random.fill(&mut self.page[64..128]);
        append_image(wal, (REL, block), &self.page);
    }

    fn add_insert(&mut self, block: u32, wal: &mut WalWriter) {
        Insert { place: (REL, block), offset: 1, begins_page: false }.append(wal, &mut self.random);
    }
}

impl Default for Maker {
    fn default() -> Maker {
        Maker::new()
    }
}

/// Appends a record with the image of one block.
pub fn append_image(wal: &mut WalWriter, (rel, block): (RelTag, u32), page: &[u8]) {
    let mut payload = Vec::with_capacity(PAGE + 64);
    payload.extend_from_slice(&[0, HAS_IMAGE, 0, 0]);
    payload.extend_from_slice(&(PAGE as u16).to_le_bytes());
    // No hole.
    payload.extend_from_slice(&[0, 0, IMAGE_APPLY]);
    payload.extend_from_slice(&rel_bytes(rel));
    payload.extend_from_slice(&block.to_le_bytes());
    payload.extend_from_slice(page);
    wal.append(Rmgr::Xlog as u8, xlog::FPI, 0, &payload);
}

/// The insert of a random tuple, in a record of [`SMALL`] bytes.
pub struct Insert {
    pub place: (RelTag, u32),
    /// Number of the tuple's line pointer, from 1 on.
    pub offset: u16,
    /// Whether redo initialises the page first.
    pub begins_page: bool,
}

impl Insert {
    pub fn append(&self, wal: &mut WalWriter, random: &mut Random) {
        let (flags, info) = if self.begins_page { (WILL_INIT, heap::INIT_PAGE) } else { (0, 0) };
        // xl_heap_header and a tuple of such a length that the record has `SMALL` bytes; xl_heap_insert with an offset and no
        // flags.
        let data = SMALL - 24 - 4 - 12 - 4 - 2 - 3;
        let mut payload = Vec::with_capacity(SMALL);
        payload.extend_from_slice(&[0, HAS_DATA | flags]);
        payload.extend_from_slice(&(data as u16).to_le_bytes());
        payload.extend_from_slice(&rel_bytes(self.place.0));
        payload.extend_from_slice(&self.place.1.to_le_bytes());
        payload.extend_from_slice(&[255, 3]);
        let from = payload.len();
        payload.resize(from + data, 0);
        random.fill(&mut payload[from..]);
        payload.extend_from_slice(&self.offset.to_le_bytes());
        payload.push(0);
        wal.append(Rmgr::Heap as u8, heap::INSERT | info, 0, &payload);
    }
}

fn rel_bytes(rel: RelTag) -> [u8; 12] {
    let mut bytes = [0; 12];
    for (at, number) in [rel.tablespace, rel.database, rel.relation].into_iter().enumerate() {
        bytes[at * 4..at * 4 + 4].copy_from_slice(&number.to_le_bytes());
    }
    bytes
}

/// Generates WAL up to `until`, in pieces that fit a frame.
pub struct Pieces {
    pub kind: Kind,
    pub maker: Maker,
    pub until: Lsn,
}

/// Length of a piece. It is large enough that the cost of frames does not matter, and small enough to check for interruptions in
/// between.
const PIECE: u64 = 512 << 10;

impl Pieces {
    /// The next piece, which `wal` begins; `None` if there is enough WAL.
    pub fn next(&mut self, mut wal: WalWriter) -> Option<WalWriter> {
        let end = self.until.min(wal.start() + PIECE);
        if wal.start() >= self.until {
            return None;
        }
        while wal.position() < end {
            self.maker.add(self.kind, &mut wal);
        }
        Some(wal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version;
    use ironpage_layout::postgres::wal::{DecodedRecord, Next, Verify, WalStream};

    #[test]
    fn what_is_made_decodes_to_what_was_meant() {
        let begin = Lsn(0x100_0000);
        let mut wal = WalWriter::new(version::major(), begin, Lsn(0), 1);
        let mut maker = Maker::new();
        maker.create_relation(&mut wal);
        for _ in 0..300 {
            maker.add(Kind::Images, &mut wal);
            maker.add(Kind::Inserts, &mut wal);
        }
        let mut stream = WalStream::new(begin, Verify::Crc);
        stream.feed(begin, wal.bytes()).unwrap();
        let mut seen = [0; 3];
        while let Next::Record(record) = stream.next_record().unwrap() {
            let decoded = DecodedRecord::decode(record.bytes).unwrap();
            match decoded.blocks.as_slice() {
                [] => seen[0] += 1,
                [block] => {
                    assert_eq!(block.rel, REL);
                    assert!(u64::from(block.block.0) < BLOCKS);
                    let image = block.image.is_some();
                    assert!(image || record.bytes.len() == SMALL, "{}", record.bytes.len());
                    seen[if image { 1 } else { 2 }] += 1;
                }
                more => panic!("{} blocks", more.len()),
            }
        }
        assert_eq!(seen, [1, 301, 300]);
    }
}
