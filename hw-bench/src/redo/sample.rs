//! Sample records for the worker: some of every type, and pages with several records in a row.

use super::measure::{Name, name_of};
use super::wal::{Page, Records, Tag, Wal};
use crate::version;
use ironpage_layout::Lsn;
use ironpage_layout::postgres::wal::DecodedRecord;
use ironpage_redo::{HintBits, Kind, Place};
use std::collections::{BTreeMap, HashMap};

/// Number of samples for each record type.
const OF_TYPE: usize = 100;
/// Number of chains, and number of records in each.
const CHAINS: usize = 300;
pub const CHAIN: usize = 16;

/// A page, and the records that change it one after the other.
pub struct Sample {
    pub tag: Tag,
    pub before: Option<Box<Page>>,
    pub records: Vec<(Vec<u8>, Lsn)>,
    /// The page afterwards, according to native redo.
    pub after: Box<Page>,
}

pub struct Samples {
    pub types: BTreeMap<Name, Vec<Sample>>,
    pub chains: Vec<Sample>,
}

impl Samples {
    /// Takes the first records of each kind. Afterwards, `wal.pages` are the pages at the end of `records`.
    pub fn take(records: &Records, wal: &mut Wal) -> anyhow::Result<Samples> {
        let mut types: BTreeMap<Name, Vec<Sample>> = BTreeMap::new();
        let mut growing: HashMap<Tag, Sample> = HashMap::new();
        let mut chains = Vec::new();
        let mut error = None;
        wal.advance_with(records, |record, block, end, before| {
            let one = || -> anyhow::Result<(Vec<u8>, Box<Page>)> {
                let mut delta = Vec::new();
                ironpage_redo::encode(version::records(), HintBits::Unlogged, record, block, &mut delta)?;
                let mut after = Box::new(before.copied().unwrap_or([0; 8192]));
                ironpage_redo::apply(&mut after, Place { block: block.block, end_lsn: end }, &delta)?;
                Ok((delta, after))
            };
            let tag = Tag::of(block);
            let name = |delta: &[u8]| name_of(record, Kind::of(delta).ok());
            let wanted_chain = chains.len() + growing.len() < CHAINS || growing.contains_key(&tag);
            let wanted_type = wanted(&types, record);
            if !wanted_chain && !wanted_type {
                return;
            }
            let (delta, after) = match one() {
                Ok(one) => one,
                Err(failed) => {
                    error.get_or_insert(failed);
                    return;
                }
            };
            let bytes = (record.bytes.to_vec(), end);
            let samples = types.entry(name(&delta)).or_default();
            if samples.len() < OF_TYPE {
                let before = before.copied().map(Box::new);
                samples.push(Sample { tag, before, records: vec![bytes.clone()], after: after.clone() });
            }
            if wanted_chain {
                let chain = growing.entry(tag).or_insert_with(|| {
                    let before = before.copied().map(Box::new);
                    Sample { tag, before, records: Vec::new(), after: after.clone() }
                });
                chain.records.push(bytes);
                chain.after = after;
                if chain.records.len() == CHAIN {
                    chains.extend(growing.remove(&tag));
                }
            }
        })?;
        match error {
            Some(error) => Err(error),
            None => Ok(Samples { types, chains }),
        }
    }
}

/// Whether this record, or a page image in it, could still become a sample.
fn wanted(types: &BTreeMap<Name, Vec<Sample>>, record: &DecodedRecord<'_>) -> bool {
    let missing = |name: Name| types.get(&name).is_none_or(|samples| samples.len() < OF_TYPE);
    missing(name_of(record, None))
        || (record.blocks.iter().any(|block| block.image.is_some()) && missing(name_of(record, Some(Kind::Image))))
}
