//! Checks that a workload's WAL has certain contents, besides each record type that has pages.

use crate::scratch::{major, missing_compressions};
use ironpage_layout::postgres::rmgr::{Rmgr, multixact, xact};
use ironpage_layout::postgres::wal::DecodedRecord;
use ironpage_layout::postgres::wal::record::Compression;
use ironpage_layout::postgres::xact::{Completion, CompletionKind, HasInfo};
use std::collections::BTreeMap;

#[derive(Default)]
pub struct Occurred {
    counts: BTreeMap<&'static str, u64>,
    /// The shortest record of each resource manager and info.
    shortest: BTreeMap<(u8, u8), Vec<u8>>,
}

const WANTED: [&str; 6] = [
    "images compressed with pglz",
    "images compressed with lz4",
    "images compressed with zstd",
    "multixacts",
    "prepared transactions",
    "commits with subtransactions",
];

impl Occurred {
    pub fn see(&mut self, record: &DecodedRecord<'_>) {
        let [pglz, lz4, zstd, multixacts, prepared, with_subxids] = WANTED;
        let mut count = |what| *self.counts.entry(what).or_default() += 1;
        for compression in record.blocks.iter().filter_map(|block| block.applied_image()?.compression) {
            count(match compression {
                Compression::Pglz => pglz,
                Compression::Lz4 => lz4,
                Compression::Zstd => zstd,
            });
        }
        match (record.rmgr(), record.rmgr_info()) {
            (Some(Rmgr::MultiXact), multixact::CREATE_ID) => count(multixacts),
            (Some(Rmgr::Transaction), info) if info & xact::OP_MASK == xact::PREPARE => count(prepared),
            (Some(Rmgr::Transaction), info) if info & xact::OP_MASK == xact::COMMIT => {
                let commit =
                    Completion::read(major(), CompletionKind::Commit, HasInfo::of(record.info), record.main_data).unwrap();
                if !commit.subxids.is_empty() {
                    count(with_subxids);
                }
            }
            _ => {}
        }
        let shortest = self.shortest.entry((record.rmid, record.info)).or_insert_with(|| record.bytes.to_vec());
        if record.bytes.len() < shortest.len() {
            *shortest = record.bytes.to_vec();
        }
    }

    /// The wanted contents that never occurred.
    pub fn missing(&self) -> Vec<&'static str> {
        let is_possible = |what: &&str| !missing_compressions().any(|method| what.ends_with(method));
        WANTED.into_iter().filter(is_possible).filter(|what| !self.counts.contains_key(what)).collect()
    }

    /// The shortest record of each kind with a name, in the format that tests/fuzz/src/ingest.rs reads.
    pub fn inputs(&self) -> impl Iterator<Item = (String, Vec<u8>)> {
        self.shortest.iter().filter(|(_, record)| record.len() < 1 << 16).map(|((rmid, info), record)| {
            let name = ironpage_layout::postgres::rmgr::rmgr_name(*rmid).to_lowercase();
            let payload = &record[24..];
            let mut input = vec![*rmid, *info];
            input.extend(&record[4..8]);
            input.extend((payload.len() as u16).to_le_bytes());
            input.extend(payload);
            (format!("{name}-{info:02x}"), input)
        })
    }
}
