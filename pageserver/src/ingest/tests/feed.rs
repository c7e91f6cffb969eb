//! Feeds handmade records to ingest, one at a time, and keeps the values that it puts.

use crate::ingest::{Head, IngestAction, IngestError};
use ironpage_layout::Major;
use ironpage_layout::postgres::control::ControlFile;
use ironpage_layout::postgres::rmgr::Rmgr;
use ironpage_layout::postgres::wal::build::{WalWriter, main_data_payload};
use ironpage_layout::postgres::wal::{Next, Verify, WalStream};
use ironpage_layout::wire::basebackup::Item;
use ironpage_layout::{BlockNumber, Fork, Key, Lsn, RelTag, Value};
use ironpage_redo::Postgres;
use zerocopy::little_endian::{U32, U64};

pub const START: Lsn = Lsn(0x1000100);
pub const PREV: Lsn = Lsn(0x1000028);
pub const REL: RelTag = RelTag { tablespace: 1663, database: 5, relation: 16384 };

/// The version of most handmade records.
pub fn oldest() -> &'static Postgres {
    Postgres::of(Major::OLDEST)
}

pub fn control() -> ControlFile {
    control_of(Major::OLDEST)
}

pub fn control_of(major: Major) -> ControlFile {
    let mut control = ControlFile::shut_down(major);
    control.checkpoint_copy.next_xid = U64::new(700);
    control.checkpoint_copy.next_multi = U32::new(1);
    control.checkpoint_copy.oldest_multi = U32::new(1);
    control
}

/// A head that gets handmade records, and the values that it has put.
pub struct Feed {
    pub head: Head,
    pub puts: Vec<(Key, Lsn, Vec<u8>)>,
    pub writer: WalWriter,
    taken: usize,
    /// What the last record left for the caller to do.
    pub action: IngestAction,
}

impl Feed {
    pub fn new(control: ControlFile) -> Feed {
        let major = control.major().unwrap();
        let mut head = Head::new(Postgres::of(major), START, PREV);
        let mut puts = Vec::new();
        let mut sink = |key: Key, lsn: Lsn, value: Value<'_>| puts.push((key, lsn, encoded(&value)));
        head.import(&Item::Control(&control.to_bytes()), START, &mut sink).unwrap();
        head.import(&Item::RelSize { rel: REL, fork: Fork::Main, blocks: 10 }, START, &mut sink).unwrap();
        puts.clear();
        Feed { head, puts, writer: WalWriter::new(major, START, PREV, 0), taken: 0, action: IngestAction::None }
    }

    /// Feeds one record. Afterwards, `puts` has the values of this record.
    pub fn take(&mut self, rmgr: Rmgr, info: u8, xid: u32, payload: &[u8]) -> Result<(), IngestError> {
        let at = self.writer.position();
        let prev = self.writer.prev();
        self.writer.append(rmgr as u8, info, xid, payload);
        let mut stream = WalStream::new(at, Verify::Crc).with_prev(prev);
        stream.feed(at, &self.writer.bytes()[self.taken..]).unwrap();
        self.taken = self.writer.bytes().len();
        self.puts.clear();
        let puts = &mut self.puts;
        let mut sink = |key: Key, lsn: Lsn, value: Value<'_>| puts.push((key, lsn, encoded(&value)));
        match stream.next_record() {
            Ok(Next::Record(record)) => self.head.ingest(&record, &mut sink).map(|action| self.action = action),
            other => panic!("{other:?}"),
        }
    }

    pub fn data(&mut self, rmgr: Rmgr, info: u8, words: &[u32]) -> Result<(), IngestError> {
        self.take(rmgr, info, 0, &main_data_payload(&bytes(words)))
    }

    /// The values put under a key by the last record.
    pub fn values(&self, key: Key) -> Vec<Value<'_>> {
        self.puts.iter().filter(|put| put.0 == key).map(|put| Value::decode(&put.2).unwrap()).collect()
    }

    pub fn size(&self, fork: Fork) -> Option<u32> {
        self.head.relation_blocks(REL, fork)
    }

    pub fn next_xid(&self) -> u64 {
        self.head.control().unwrap().checkpoint_copy.next_xid.get()
    }
}

pub fn encoded(value: &Value<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    value.encode(&mut bytes);
    bytes
}

pub fn bytes(words: &[u32]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

/// A payload with references to blocks of `REL` and main data. Flags as in xlogrecord.h, without data or images.
pub fn blocks(references: &[(u8, u8, u32)], data: &[u8]) -> Vec<u8> {
    let references: Vec<_> = references.iter().map(|(id, flags, block)| (*id, *flags, *block, &[][..])).collect();
    blocks_with(&references, data)
}

/// Like [`blocks`], with data for each block.
pub fn blocks_with(references: &[(u8, u8, u32, &[u8])], data: &[u8]) -> Vec<u8> {
    let mut payload = Vec::new();
    for (id, flags, block, data) in references {
        let has_data = if data.is_empty() { 0 } else { 0x20 };
        payload.extend([*id, *flags | has_data, data.len() as u8, 0]);
        payload.extend(bytes(&[REL.tablespace, REL.database, REL.relation, *block]));
    }
    let main = main_data_payload(data);
    let (header, main) = main.split_at(main.len() - data.len());
    payload.extend(header);
    references.iter().for_each(|reference| payload.extend(reference.3));
    payload.extend(main);
    payload
}

/// A payload with an image of block `block`. The image has its hole from offset 24 on, and the flags `info` of xlogrecord.h.
pub fn image_of(block: u32, info: u8, image: &[u8]) -> Vec<u8> {
    let mut payload = vec![0, 0x10, 0, 0];
    payload.extend((image.len() as u16).to_le_bytes());
    payload.extend([24, 0, info]);
    if info & COMPRESSED_LZ4 != 0 {
        payload.extend(8000u16.to_le_bytes());
    }
    payload.extend(bytes(&[REL.tablespace, REL.database, REL.relation, block]));
    payload.extend(image);
    payload
}

pub const HAS_HOLE_AND_APPLIES: u8 = 0x03;
pub const COMPRESSED_LZ4: u8 = 0x08;
pub const WILL_INIT: u8 = 0x40;
/// xl_heap_header: infomask2, infomask, hoff.
pub const TUPLE: &[u8] = &[1, 0, 0, 8, 24];
pub const VM: u8 = Fork::Vm as u8;

pub fn map_key(block: u32) -> Key {
    Key::page(REL, Fork::Vm, BlockNumber(block))
}
