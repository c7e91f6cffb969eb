//! Records without any sense must give a delta or an error.

use super::{Encoded, encode};
use crate::delta::initialises;
use crate::tests::{Random, at, pages};
use crate::{HintBits, Postgres, RecordType, apply};
use ironpage_layout::postgres::rmgr::Rmgr;
use ironpage_layout::postgres::wal::DecodedRecord;
use ironpage_layout::postgres::wal::record::{Block, Compression, Image};
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_layout::{BlockNumber, Fork, Lsn, Major, RelTag};
use std::collections::BTreeSet;

fn native_types(postgres: &Postgres) -> Vec<&'static RecordType> {
    postgres.records.iter().filter(|known| known.is_native()).collect()
}

/// The bytes of a record's parts, and their lengths.
struct Parts {
    bytes: Vec<u8>,
    rmid: u8,
    info: u8,
    main: usize,
    /// For each block: its id, whether the record initialises it, the length of its data, and that of its image if it has one.
    blocks: Vec<(u8, bool, usize, Option<usize>)>,
    compression: usize,
    hole: u16,
    /// The blocks from this id on are the first page of the visibility map.
    maps_from: u8,
}

impl Parts {
    fn random(postgres: &Postgres, random: &mut Random) -> Parts {
        let native = native_types(postgres);
        let known = native[random.below(native.len())];
        let (rmid, info) = match random.below(8) {
            0 => (random.byte(), random.byte()),
            _ => (known.rmgr as u8, known.info | if random.below(3) == 0 { 0x80 } else { 0 }),
        };
        let (mut blocks, mut id) = (Vec::new(), 0);
        for _ in 0..random.below(6) {
            let image = (random.below(12) == 0).then(|| [0, 40, 8000, PAGE_SIZE][random.below(4)]);
            blocks.push((id, random.below(3) == 0, random.below(60), image));
            id += 1 + random.below(5) as u8 / 4;
        }
        let bytes = (0..PAGE_SIZE).map(|_| random.byte()).collect();
        Parts {
            bytes,
            rmid,
            info,
            main: random.below(40),
            blocks,
            compression: random.below(4),
            hole: random.next() as u16 % 200,
            maps_from: 1 + random.below(12) as u8,
        }
    }

    fn record(&self) -> DecodedRecord<'_> {
        let compression = [None, Some(Compression::Pglz), Some(Compression::Lz4), Some(Compression::Zstd)][self.compression];
        let image = |length| Image {
            bytes: &self.bytes[..length],
            hole_offset: self.hole,
            hole_length: (PAGE_SIZE - length).min(PAGE_SIZE - usize::from(self.hole)) as u16,
            compression,
            apply: true,
        };
        let block = |(id, will_init, length, with): &(u8, bool, usize, Option<usize>)| Block {
            id: *id,
            rel: RelTag::default(),
            fork: if *id < self.maps_from { Fork::Main } else { Fork::Vm },
            block: BlockNumber(if *id < self.maps_from { u32::from(*id) } else { 0 }),
            will_init: *will_init,
            image: with.map(image),
            data: &self.bytes[1000..1000 + length],
        };
        DecodedRecord {
            bytes: &self.bytes,
            xid: 700,
            prev: Lsn(8),
            info: self.info,
            rmid: self.rmid,
            blocks: self.blocks.iter().map(block).collect(),
            main_data: &self.bytes[..self.main],
            origin: 0,
            toplevel_xid: 0,
        }
    }
}

#[test]
fn arbitrary_records_become_deltas_or_errors() {
    Major::ALL.map(Postgres::of).into_iter().for_each(encode_arbitrary_records);
}

fn encode_arbitrary_records(postgres: &Postgres) {
    let mut random = Random(0x9E37_79B9_7F4A_7C15);
    let pages = pages();
    let (mut native, mut refused) = (BTreeSet::new(), 0);
    let mut delta = Vec::new();
    for _ in 0..if cfg!(miri) { 8 } else { 30_000 } {
        let parts = Parts::random(postgres, &mut random);
        let record = parts.record();
        for block in &record.blocks {
            delta.clear();
            match encode(postgres, HintBits::Logged, &record, block, &mut delta) {
                Ok(Encoded::Native) => {}
                Ok(_) => continue,
                Err(_) => {
                    refused += 1;
                    continue;
                }
            }
            assert!(!block.will_init || initialises(&delta), "what starts a page anew needs none before");
            if let Some(known) = record.rmgr().and_then(|rmgr| postgres.record_type(rmgr, record.rmgr_info())) {
                native.insert((known.rmgr, known.name));
            }
            let mut page = pages[random.below(pages.len())];
            let _ = apply(&mut page, at(u64::MAX), &delta);
        }
    }
    // Pages of a hash split always come as images, and so do the pages of XLOG records.
    let all = native_types(postgres).into_iter().map(|known| (known.rmgr, known.name));
    let never: Vec<_> = all.filter(|known| known.0 != Rmgr::Xlog && !native.contains(known)).collect();
    assert!(refused > 0 && (cfg!(miri) || never.is_empty()), "never encoded for {postgres:?}: {never:?}");
}
