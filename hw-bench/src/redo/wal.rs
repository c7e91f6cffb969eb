//! The WAL of a stopped server, phase by phase, and the pages that result from it.

use super::workload::Done;
use crate::version;
use anyhow::{Context, bail};
use ironpage_layout::lsn::WAL_SEGMENT_SIZE;
use ironpage_layout::postgres::control::{CONTROL_SIZE, ControlFile};
use ironpage_layout::postgres::rmgr::{Rmgr, storage};
use ironpage_layout::postgres::wal::record::Block;
use ironpage_layout::postgres::wal::{DecodedRecord, Next, Verify, WalStream};
use ironpage_layout::rel::{DEFAULT_TABLESPACE, GLOBAL_TABLESPACE, PAGE_SIZE, SEGMENT_BLOCKS};
use ironpage_layout::{BlockNumber, Fork, Lsn, RelTag};
use ironpage_redo::{Encoded, HintBits, Place};
use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};

pub type Page = [u8; PAGE_SIZE];

/// The name of a page.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Tag {
    pub rel: RelTag,
    pub fork: Fork,
    pub block: BlockNumber,
}

impl Tag {
    pub fn of(block: &Block<'_>) -> Tag {
        Tag { rel: block.rel, fork: block.fork, block: block.block }
    }
}

/// Whole records, one after the other.
#[derive(Default)]
pub struct Records {
    bytes: Vec<u8>,
    /// The start of each record in `bytes`, and the LSN of its end.
    places: Vec<(usize, Lsn)>,
}

impl Records {
    pub fn len(&self) -> usize {
        self.places.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], Lsn)> {
        let ends = self.places.iter().skip(1).map(|(at, _)| *at).chain([self.bytes.len()]);
        self.places.iter().zip(ends).map(|((at, end_lsn), end)| (&self.bytes[*at..end], *end_lsn))
    }
}

/// The WAL since the initial copy of the data directory, and all pages as of the records that were applied so far.
pub struct Wal {
    segments: PathBuf,
    stream: WalStream,
    pub pages: HashMap<Tag, Box<Page>>,
}

impl Wal {
    pub fn open(done: &Done) -> anyhow::Result<Wal> {
        let path = done.initial.join("global/pg_control");
        let bytes = fs::read(&path).with_context(|| format!("reading {}", path.display()))?;
        let control = ControlFile::read(bytes.get(..CONTROL_SIZE).context("pg_control is cut off")?)?;
        let stream = WalStream::new(Lsn(control.checkpoint.get()), Verify::Crc).with_system_id(control.system_id.get());
        Ok(Wal { segments: done.stock.primary()?.join("pg_wal"), stream, pages: initial_pages(&done.initial)? })
    }

    /// Reads the records up to `end`.
    pub fn read(&mut self, end: Lsn) -> anyhow::Result<Records> {
        let mut records = Records::default();
        while self.stream.record_end() < end {
            match self.stream.next_record()? {
                Next::Record(record) => {
                    records.places.push((records.bytes.len(), record.end));
                    records.bytes.extend_from_slice(record.bytes);
                    continue;
                }
                Next::NeedBytes => {}
                Next::EndOfWal => bail!("the WAL ends at {} before {end}", self.stream.record_end()),
            }
            let at = self.stream.position();
            let path = self.segments.join(Lsn(at.segment() * WAL_SEGMENT_SIZE).segment_file_name());
            let bytes = fs::read(&path).with_context(|| format!("reading {}", path.display()))?;
            self.stream.feed(at, bytes.get(at.segment_offset() as usize..).unwrap_or_default())?;
        }
        Ok(records)
    }

    /// Applies the records to the pages.
    pub fn advance(&mut self, records: &Records) -> anyhow::Result<()> {
        self.advance_with(records, |_, _, _, _| ())
    }

    /// The same, but calls `see` for each block reference that native redo handles, with the page before it.
    pub fn advance_with(
        &mut self,
        records: &Records,
        mut see: impl FnMut(&DecodedRecord<'_>, &Block<'_>, Lsn, Option<&Page>),
    ) -> anyhow::Result<()> {
        let mut delta = Vec::new();
        for (bytes, end) in records.iter() {
            let record = DecodedRecord::decode(bytes)?;
            self.storage(&record);
            for block in &record.blocks {
                let tag = Tag::of(block);
                delta.clear();
                if ironpage_redo::encode(version::records(), HintBits::Unlogged, &record, block, &mut delta)? != Encoded::Native {
                    continue;
                }
                see(&record, block, end, self.pages.get(&tag).map(|page| &**page));
                let page = self.pages.entry(tag).or_insert_with(|| Box::new([0; PAGE_SIZE]));
                let applied = ironpage_redo::apply(page, Place { block: tag.block, end_lsn: end }, &delta);
                applied.with_context(|| format!("{tag:?} at {end}"))?;
            }
        }
        Ok(())
    }

    /// Handles records that create or truncate relations.
    fn storage(&mut self, record: &DecodedRecord<'_>) {
        let word = |at: usize| {
            let bytes = record.main_data.get(at..at + 4).and_then(|four| four.try_into().ok());
            u32::from_le_bytes(bytes.unwrap_or_default())
        };
        let rel = |at| RelTag { tablespace: word(at), database: word(at + 4), relation: word(at + 8) };
        match (record.rmgr(), record.rmgr_info()) {
            (Some(Rmgr::Storage), storage::CREATE) => {
                let rel = rel(0);
                self.pages.retain(|tag, _| tag.rel != rel || tag.fork as u32 != word(12));
            }
            (Some(Rmgr::Storage), storage::TRUNCATE) => {
                let rel = rel(4);
                self.pages.retain(|tag, _| tag.rel != rel || tag.fork != Fork::Main || tag.block.0 < word(0));
            }
            _ => {}
        }
    }
}

/// Reads the main forks of all relations in the default tablespaces.
fn initial_pages(dir: &Path) -> anyhow::Result<HashMap<Tag, Box<Page>>> {
    let mut directories = vec![(GLOBAL_TABLESPACE, 0, dir.join("global"))];
    for name in names(&dir.join("base"))? {
        if let Ok(database) = name.parse() {
            directories.push((DEFAULT_TABLESPACE, database, dir.join("base").join(name)));
        }
    }
    let mut pages = HashMap::new();
    for (tablespace, database, dir) in directories {
        for name in names(&dir)? {
            let (relation, segment) = name.split_once('.').unwrap_or((&name, "0"));
            let (Ok(relation), Ok(segment)) = (relation.parse(), segment.parse::<u32>()) else { continue };
            let rel = RelTag { tablespace, database, relation };
            let path = dir.join(&name);
            let bytes = fs::read(&path).with_context(|| format!("reading {}", path.display()))?;
            for (number, page) in bytes.as_chunks::<PAGE_SIZE>().0.iter().enumerate() {
                let block = BlockNumber(segment * SEGMENT_BLOCKS + number as u32);
                pages.insert(Tag { rel, fork: Fork::Main, block }, Box::new(*page));
            }
        }
    }
    Ok(pages)
}

fn names(dir: &Path) -> anyhow::Result<Vec<String>> {
    let entries = fs::read_dir(dir).with_context(|| format!("reading {}", dir.display()))?;
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}
