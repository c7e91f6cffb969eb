//! Decides which valid blocks must stay in the local files, because WAL alone would not bring them back unchanged.
//!
//! While somebody works on a page, it can hold state that no WAL record carries: cmin and cmax, speculative tokens,
//! combo command ids, the vacuum cycle ids of B-trees, and whatever an unknown access method keeps. This state ends
//! with the transaction or vacuum that wrote it. So a written block stays until everything that ran at the write has
//! ended.
//!
//! Vacuums may run without a transaction id, so the janitor numbers generations, in the manner of RCU. It opens g+1
//! once every vacuum that was active when it opened g has ended. Consider a vacuum that is active at a write in
//! generation g: either it was active when g was opened, or it began in g and is active when g+1 is opened. In both
//! cases, it has ended when g+2 is opened.
//!
//! A vacuum may take days, above all on tables that are too large for the cache. So pages that keep no state of vacuums
//! do not wait for them: they are written as of generation 0.

use crate::cache::{BlockKey, Entry};
use ironpage_layout::rel::{GLOBAL_TABLESPACE, PAGE_SIZE};

/// Why a block stays. `IronpageVerdict` in cache.h has the same numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Pin {
    None = 0,
    /// A transaction that ran at the write still runs.
    Xid = 1,
    /// A vacuum that ran at the write may still run.
    Vacuum = 2,
    /// The page's LSN is not a real one: some index builds write their pages first, and again with their WAL at the end.
    LowLsn = 3,
    /// A page of a visibility map in which no bit was ever set. WAL does not know it.
    Vm = 4,
    /// A sequence: its page is up to 32 values behind what WAL says (SEQ_LOG_VALS in sequence.c).
    Sequence = 5,
    /// Shared catalogs, and the initial catalogs of the databases that were used last: without them, nobody could connect
    /// while the pageserver is away. Only this pin also holds copies that came from the pageserver.
    Catalog = 6,
    /// A sorted GiST build wrote the page first and its WAL afterwards (gist_indexsortbuild_flush_ready_pages in
    /// gistbuild.c). Bits of a visibility map are cleared before their record exists too (visibilitymap_clear in heapam.c).
    /// Once everything that ran at the write has ended, the janitor takes the end of WAL as the last-written LSN.
    Build = 7,
}

impl Pin {
    pub fn from_number(number: u8) -> Pin {
        [Pin::None, Pin::Xid, Pin::Vacuum, Pin::LowLsn, Pin::Vm, Pin::Sequence, Pin::Catalog, Pin::Build]
            .into_iter()
            .find(|pin| *pin as u8 == number)
            .unwrap_or(Pin::Catalog)
    }
}

/// GistBuildLSN (access/gist.h).
const GIST_BUILD_LSN: u64 = 1;
/// Smallest LSN that a real record of a started cluster can have: initdb's WAL begins with segment 1.
const FIRST_REAL_LSN: u64 = 16 << 20;
/// SizeOfPageHeaderData (storage/bufpage.h): pd_lower of a page that holds nothing.
const PAGE_HEADER_SIZE: u16 = 24;
/// SEQ_MAGIC (commands/sequence.c).
const SEQUENCE_MAGIC: u32 = 0x1717;
/// pd_special of B-tree pages. Hash and GiST pages have the same, but end with a page id, which is never 0.
const BTREE_SPECIAL: usize = PAGE_SIZE - 16;
/// FirstNormalObjectId (access/transam.h).
const FIRST_NORMAL_OID: u32 = 16384;
/// pg_largeobject and its index (catalog/pg_largeobject.h). They hold users' data of any size, so they count as
/// ordinary relations.
const LARGE_OBJECTS: [u32; 2] = [2613, 2683];
/// VISIBILITYMAP_FORKNUM.
const VM_FORK: u32 = 2;
/// IRONPAGE_RECENT_DATABASES in ironpage.h.
const RECENT_DATABASES: usize = 64;

fn is_needed_catalog(key: &BlockKey, view: &View) -> bool {
    let is_initial = key.relation < FIRST_NORMAL_OID && !LARGE_OBJECTS.contains(&key.relation);
    key.tablespace == GLOBAL_TABLESPACE || is_initial && view.recent_databases.contains(&key.database)
}

/// Returns the pin that holds a page, written by a backend, until the block is written again.
pub fn standing_pin(key: &BlockKey, page: &[u8; PAGE_SIZE]) -> Pin {
    let u16_at = |at: usize| u16::from_le_bytes([page[at], page[at + 1]]);
    let u32_at = |at: usize| u32::from_le_bytes([page[at], page[at + 1], page[at + 2], page[at + 3]]);
    // The relation was extended by this block, and nobody has used it yet. The pageserver has zeros there too, or no
    // block at all, which it serves as zeros.
    if *page == [0; PAGE_SIZE] {
        return Pin::None;
    }
    // PageHeaderData (storage/bufpage.h): pd_lsn as two halves, high first; pd_lower at 12, pd_special at 16.
    let lsn = u64::from(u32_at(0)) << 32 | u64::from(u32_at(4));
    if key.fork == VM_FORK {
        return if lsn < FIRST_REAL_LSN { Pin::Vm } else { Pin::Build };
    }
    if lsn == GIST_BUILD_LSN {
        return Pin::Build;
    }
    let special = usize::from(u16_at(16));
    // Rows are in WAL before their page is written. So a page with rows but without an LSN was imported from a server
    // with wal_level = minimal, and only its hint bits are new. A page without rows may have been prepared for a first
    // row that was then refused (RelationGetBufferForTuple in hio.c).
    let has_rows = special == PAGE_SIZE && u16_at(12) > PAGE_HEADER_SIZE;
    if lsn < FIRST_REAL_LSN && !has_rows {
        return Pin::LowLsn;
    }
    if special == PAGE_SIZE - 8 && u32_at(special) == SEQUENCE_MAGIC {
        return Pin::Sequence;
    }
    Pin::None
}

/// Whether the page can hold state that no WAL record carries and a running vacuum needs. Heap pages, which have no
/// special space, hold none: except for hint bits, a vacuum logs its changes before it releases the page. B-tree pages
/// hold such state as long as they have a cycle id, their last field (BTPageOpaqueData in access/nbtree.h). Redo sets
/// it to 0.
pub fn keeps_vacuum_state(page: &[u8; PAGE_SIZE]) -> bool {
    let u16_at = |at: usize| usize::from(u16::from_le_bytes([page[at], page[at + 1]]));
    match u16_at(16) {
        PAGE_SIZE => false,
        BTREE_SPECIAL => u16_at(PAGE_SIZE - 2) != 0,
        _ => true,
    }
}

/// The state on which a decision is based. `IronpageView` in cache.h.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(C)]
pub struct View {
    /// Oldest full transaction id that still runs, or the next one if none does.
    pub oldest_xid: u64,
    pub vacuum_generation: u64,
    /// The pageserver has ingested all WAL up to here.
    pub ingested_lsn: u64,
    /// The databases whose catalogs stay. Unused places hold 0.
    pub recent_databases: [u32; RECENT_DATABASES],
}

/// What the janitor may do with a block. `IronpageVerdict` in cache.h.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    Free,
    Pinned(Pin),
    /// The pageserver does not have its last change yet.
    Unacknowledged,
}

/// Returns the pin that holds the block now: if it were dropped, it would be lost, or would not come back unchanged.
pub fn pin_now(entry: &Entry, view: &View) -> Pin {
    if entry.written.local == 0 {
        return Pin::None;
    }
    let standing = entry.standing_pin();
    if standing != Pin::None && standing != Pin::Build {
        return standing;
    }
    if cfg!(not(feature = "planted-drop-xid-pin")) && view.oldest_xid < entry.written.next_xid {
        return Pin::Xid;
    }
    if view.vacuum_generation < entry.written.vacuum_generation + 2 {
        return Pin::Vacuum;
    }
    standing
}

/// May the janitor drop the block?
pub fn verdict(entry: &Entry, view: &View) -> Verdict {
    match pin_now(entry, view) {
        Pin::None | Pin::Build if is_needed_catalog(&entry.key, view) => Verdict::Pinned(Pin::Catalog),
        Pin::None if cfg!(feature = "planted-punch-before-ack") => Verdict::Free,
        Pin::None if entry.written.lwlsn > view.ingested_lsn => Verdict::Unacknowledged,
        Pin::None => Verdict::Free,
        pin => Verdict::Pinned(pin),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::Written;
    use std::sync::atomic::AtomicU8;

    const HEAP: BlockKey = BlockKey { tablespace: 1663, database: 5, relation: 16400, fork: 0, block: 0 };
    const RECENT: [u32; RECENT_DATABASES] = [HEAP.database; RECENT_DATABASES];

    fn page(lsn: u64, special: Option<u32>) -> [u8; PAGE_SIZE] {
        let mut page = [0; PAGE_SIZE];
        page[0..4].copy_from_slice(&((lsn >> 32) as u32).to_le_bytes());
        page[4..8].copy_from_slice(&(lsn as u32).to_le_bytes());
        let at = if special.is_some() { PAGE_SIZE - 8 } else { PAGE_SIZE };
        page[16..18].copy_from_slice(&(at as u16).to_le_bytes());
        if let Some(magic) = special {
            page[at..at + 4].copy_from_slice(&magic.to_le_bytes());
        }
        page
    }

    fn entry(written: Written) -> Entry {
        Entry { key: HEAP, hash: 0, written, next: 0, accessed: AtomicU8::new(0), reserved: [0; 3] }
    }

    #[test]
    fn standing_pins_by_kind_of_page() {
        let real = page(0x2000000, None);
        assert_eq!(standing_pin(&HEAP, &real), Pin::None);
        assert_eq!(standing_pin(&HEAP, &page(0x0FF_FFFF, None)), Pin::LowLsn);
        assert_eq!(standing_pin(&HEAP, &page(1 << 32, None)), Pin::None);
        assert_eq!(standing_pin(&HEAP, &[0; PAGE_SIZE]), Pin::None);
        assert_eq!(standing_pin(&HEAP, &page(0, None)), Pin::LowLsn);
        assert_eq!(standing_pin(&HEAP, &page(1, None)), Pin::Build);
        let mut with_row = page(0, None);
        with_row[12] = 28;
        assert_eq!(standing_pin(&HEAP, &with_row), Pin::None);
        let mut of_an_index = page(0, Some(7));
        of_an_index[12] = 28;
        assert_eq!(standing_pin(&HEAP, &of_an_index), Pin::LowLsn);
        assert_eq!(standing_pin(&HEAP, &page(0x2000000, Some(0x1717))), Pin::Sequence);
        assert_eq!(standing_pin(&HEAP, &page(0x2000000, Some(0x1718))), Pin::None);
        assert_eq!(standing_pin(&BlockKey { fork: 2, ..HEAP }, &real), Pin::Build);
        assert_eq!(standing_pin(&BlockKey { fork: 2, ..HEAP }, &page(0, None)), Pin::Vm);
        assert_eq!(standing_pin(&BlockKey { relation: 16383, ..HEAP }, &real), Pin::None);
    }

    #[test]
    fn a_special_offset_from_a_damaged_page_is_no_panic() {
        let mut damaged = page(0x2000000, None);
        damaged[16..18].copy_from_slice(&u16::MAX.to_le_bytes());
        assert_eq!(standing_pin(&HEAP, &damaged), Pin::None);
    }

    #[test]
    fn only_pages_with_state_of_a_vacuum_wait_for_it() {
        assert!(!keeps_vacuum_state(&page(0x2000000, None)));
        let mut btree = page(0x2000000, None);
        btree[16..18].copy_from_slice(&(PAGE_SIZE as u16 - 16).to_le_bytes());
        assert!(!keeps_vacuum_state(&btree));
        btree[PAGE_SIZE - 2] = 1;
        assert!(keeps_vacuum_state(&btree), "a cycle id");
        assert!(keeps_vacuum_state(&page(0x2000000, Some(7))), "a kind nobody knows");
    }

    #[test]
    #[cfg(not(feature = "planted-drop-xid-pin"))]
    fn a_transaction_that_ran_at_the_write_holds_the_block() {
        let written = Written { lwlsn: 100, next_xid: 50, vacuum_generation: 1, local: 1, ..Written::default() };
        let view = View { oldest_xid: 49, vacuum_generation: 9, ingested_lsn: 100, recent_databases: RECENT };
        assert_eq!(verdict(&entry(written), &view), Verdict::Pinned(Pin::Xid));
        assert_eq!(verdict(&entry(written), &View { oldest_xid: 50, ..view }), Verdict::Free);
    }

    #[test]
    fn a_vacuum_that_ran_at_the_write_holds_the_block_for_two_generations() {
        let written = Written { lwlsn: 100, next_xid: 50, vacuum_generation: 7, local: 1, ..Written::default() };
        let view =
            |generation| View { oldest_xid: 60, vacuum_generation: generation, ingested_lsn: 100, recent_databases: RECENT };
        assert_eq!(verdict(&entry(written), &view(7)), Verdict::Pinned(Pin::Vacuum));
        assert_eq!(verdict(&entry(written), &view(8)), Verdict::Pinned(Pin::Vacuum));
        assert_eq!(verdict(&entry(written), &view(9)), Verdict::Free);
    }

    #[test]
    #[cfg(not(feature = "planted-drop-xid-pin"))]
    fn a_build_that_logs_its_pages_late_holds_them_until_it_has_ended_and_beyond() {
        let written =
            Written { lwlsn: 100, next_xid: 50, vacuum_generation: 7, local: 1, pin: Pin::Build as u8, ..Written::default() };
        let view = View { oldest_xid: 49, vacuum_generation: 9, ingested_lsn: 100, recent_databases: RECENT };
        assert_eq!(verdict(&entry(written), &view), Verdict::Pinned(Pin::Xid));
        let view = View { oldest_xid: 50, ..view };
        assert_eq!(verdict(&entry(written), &View { vacuum_generation: 8, ..view }), Verdict::Pinned(Pin::Vacuum));
        assert_eq!(verdict(&entry(written), &view), Verdict::Pinned(Pin::Build));
    }

    #[test]
    #[cfg(not(feature = "planted-punch-before-ack"))]
    fn only_what_the_pageserver_has_is_free() {
        let written = Written { lwlsn: 100, local: 1, ..Written::default() };
        let view = View { oldest_xid: 60, vacuum_generation: 9, ingested_lsn: 99, recent_databases: RECENT };
        assert_eq!(verdict(&entry(written), &view), Verdict::Unacknowledged);
        assert_eq!(verdict(&entry(written), &View { ingested_lsn: 100, ..view }), Verdict::Free);
    }

    #[test]
    fn a_copy_from_the_pageserver_is_free_at_once_unless_it_is_of_a_catalog_in_use() {
        let view = View { oldest_xid: 0, vacuum_generation: 0, ingested_lsn: 0, recent_databases: RECENT };
        let copy = entry(Written::default());
        assert_eq!(verdict(&copy, &view), Verdict::Free);
        let catalog = Entry { key: BlockKey { relation: 1259, ..HEAP }, ..copy };
        assert_eq!(verdict(&catalog, &view), Verdict::Pinned(Pin::Catalog));
        assert_eq!(pin_now(&catalog, &view), Pin::None, "a damaged one can be read again");
        let of = |key| verdict(&Entry { key, ..entry(Written::default()) }, &view);
        assert_eq!(of(BlockKey { relation: 1259, database: 6, ..HEAP }), Verdict::Free);
        assert_eq!(of(BlockKey { relation: 1262, database: 0, tablespace: 1664, ..HEAP }), Verdict::Pinned(Pin::Catalog));
        assert_eq!(of(BlockKey { relation: 2613, ..HEAP }), Verdict::Free);
    }
}
