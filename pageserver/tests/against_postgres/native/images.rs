//! Records with an image of a page that they change. full_page_writes adds such images after a checkpoint.
//!
//! For most record types, redo of such a block only restores the image. A few types change the page after that (BLK_RESTORED,
//! access/xlogutils.h). Checkpoints are rare, so the tests add images themselves: records of each type get the old content of
//! each of their blocks as an image. Native redo of such a record must give the same page as stock redo.

use super::lockstep::{Lockstep, difference};
use super::table::Type;
use crate::scratch::postgres;
use ironpage_layout::Lsn;
use ironpage_layout::postgres::page::{Page, is_new};
use ironpage_layout::postgres::rmgr::Rmgr;
use ironpage_layout::postgres::wal::DecodedRecord;
use ironpage_layout::postgres::wal::build::{RecordHead, encode_record};
use ironpage_layout::postgres::wal::record::Block;
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_pageserver::worker::{PageTag, RedoRecord, Worker};
use ironpage_redo::{Encoded, Place};
use std::collections::BTreeMap;

/// Number of records of each type that are tried for each of their blocks.
const TRIED_MAX: u32 = 3;

/// How often a type's block was given an image.
#[derive(Default)]
pub struct Images(BTreeMap<(Type, u8), u32>);

impl Images {
    /// Counts one more of these, and returns whether it should be tried.
    fn wants(&mut self, name: Type, id: u8) -> bool {
        let tried = self.0.entry((name, id)).or_default();
        *tried += 1;
        *tried <= TRIED_MAX
    }

    /// The blocks that redo changes after it has restored them, and that no record of the workload had.
    pub fn missing(&self) -> Vec<(Rmgr, &'static str, u8)> {
        let changed = [
            (Rmgr::Gist, "PAGE_UPDATE", 1),
            (Rmgr::Gist, "PAGE_SPLIT", 0),
            (Rmgr::Hash, "SPLIT_ALLOCATE_PAGE", 0),
            (Rmgr::Hash, "SPLIT_COMPLETE", 0),
            (Rmgr::Hash, "SPLIT_COMPLETE", 1),
        ];
        changed.into_iter().filter(|(rmgr, name, id)| !self.0.contains_key(&((*rmgr, *name), *id))).collect()
    }
}

impl Lockstep {
    /// Compares native with stock redo of `block`, as if the record had `before` as its image.
    pub async fn with_image(
        &mut self,
        record: &DecodedRecord<'_>,
        name: Type,
        block: &Block<'_>,
        end: Lsn,
        before: &Page,
        worker: &Worker,
    ) {
        if block.image.is_some() || block.will_init || is_new(before) || !self.images.wants(name, block.id) {
            return;
        }
        let bytes = record_with_image(record, block.id, before);
        let record = DecodedRecord::decode(&bytes).unwrap();
        let block = record.block(block.id).unwrap();
        let mut ours = Box::new([0xA5; PAGE_SIZE]);
        if !ironpage_redo::restore(postgres(), &record, block, end, &mut ours).unwrap() {
            let mut delta = Vec::new();
            match ironpage_redo::encode(postgres(), self.hint_bits, &record, block, &mut delta).unwrap() {
                Encoded::Native => {
                    ironpage_redo::apply(&mut ours, Place { block: block.block, end_lsn: end }, &delta).unwrap();
                }
                other => return assert_eq!(other, Encoded::Worker, "an image makes a page"),
            }
        }
        let tag = PageTag { rel: block.rel, fork: block.fork, block: block.block };
        let redo = RedoRecord { end_lsn: end, bytes: bytes.clone() };
        let what = format!("{tag} after an image in {redo}");
        match worker.redo(tag, None, vec![redo]).await {
            Ok(theirs) => self.differences.extend(difference(&ours, &theirs).map(|found| format!("{what}: {found}"))),
            Err(error) => self.differences.push(format!("{what}: {error}")),
        }
    }
}

/// A copy of the record that has `page` as the image of its block `id` (XLogRecordAssemble, access/transam/xloginsert.c).
fn record_with_image(record: &DecodedRecord<'_>, id: u8, page: &Page) -> Vec<u8> {
    const HAS_IMAGE: u8 = 0x10;
    const HAS_DATA: u8 = 0x20;
    const WILL_INIT: u8 = 0x40;
    const IMAGE_APPLY: u8 = 0x02;
    let (mut headers, mut parts) = (Vec::new(), Vec::new());
    for block in &record.blocks {
        let has_image = block.id == id;
        let flag = |condition: bool, flag: u8| if condition { flag } else { 0 };
        let flags = flag(has_image, HAS_IMAGE) | flag(!block.data.is_empty(), HAS_DATA) | flag(block.will_init, WILL_INIT);
        headers.extend([block.id, block.fork as u8 | flags]);
        headers.extend((block.data.len() as u16).to_le_bytes());
        if has_image {
            // The image has no hole.
            headers.extend((PAGE_SIZE as u16).to_le_bytes());
            headers.extend([0, 0, IMAGE_APPLY]);
            parts.extend(page);
        }
        for word in [block.rel.tablespace, block.rel.database, block.rel.relation, block.block.0] {
            headers.extend(word.to_le_bytes());
        }
        parts.extend(block.data);
    }
    // XLR_BLOCK_ID_DATA_LONG.
    headers.push(254);
    headers.extend((record.main_data.len() as u32).to_le_bytes());
    let head = RecordHead { xid: record.xid, prev: record.prev, info: record.info, rmid: record.rmid };
    encode_record(head, &[&headers[..], &parts, record.main_data].concat())
}
