//! Compares the pages of redo with the primary's own pages, which wal_consistency_checking puts into the records.
//!
//! Both pages are masked first, as in Postgres (verifyBackupPageConsistency, access/transam/xlogrecovery.c).

use crate::scratch::postgres;
use ironpage_layout::Lsn;
use ironpage_layout::postgres::mask::mask_of;
use ironpage_layout::postgres::page::{Page, lsn};
use ironpage_layout::postgres::rmgr::{Rmgr, xlog};
use ironpage_layout::postgres::wal::DecodedRecord;
use ironpage_layout::postgres::wal::record::{Block, Image};
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_redo::{HintBits, Place};

/// The result of a comparison.
pub enum Outcome {
    /// There is no image to compare with, or the page is newer.
    Nothing,
    Same,
    Differs(String),
}

/// Compares `ours`, the page after `record`, with the image the record has for this purpose.
pub fn compare(record: &DecodedRecord<'_>, block: &Block<'_>, end: Lsn, ours: &Page) -> Outcome {
    let rmgr = record.rmgr().unwrap();
    let Some(image) = block.image.filter(|image| !image.apply) else { return Outcome::Nothing };
    if lsn(ours) > end {
        return Outcome::Nothing;
    }
    let Some(mask) = mask_of(rmgr) else { return Outcome::Nothing };
    let (mut ours, mut theirs) = (Box::new(*ours), restore(record, block, image, end));
    for page in [&mut ours, &mut theirs] {
        if let Err(error) = mask(page, block.block.0) {
            return Outcome::Differs(error);
        }
    }
    match super::lockstep::difference(&ours, &theirs) {
        Some(difference) => Outcome::Differs(difference),
        None => Outcome::Same,
    }
}

/// Restores the image's page, by making a record that does nothing else.
fn restore(record: &DecodedRecord<'_>, block: &Block<'_>, image: Image<'_>, end: Lsn) -> Box<Page> {
    let block = Block { image: Some(Image { apply: true, ..image }), will_init: false, ..*block };
    let bare = DecodedRecord { rmid: Rmgr::Xlog as u8, info: xlog::FPI, blocks: [block].into_iter().collect(), ..record.clone() };
    let (mut delta, mut page) = (Vec::new(), Box::new([0; PAGE_SIZE]));
    ironpage_redo::encode(postgres(), HintBits::Logged, &bare, &block, &mut delta).unwrap();
    ironpage_redo::apply(&mut page, Place { block: block.block, end_lsn: end }, &delta).unwrap();
    page
}
