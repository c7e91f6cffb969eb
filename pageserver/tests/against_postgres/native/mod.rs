//! Compares native redo with stock redo, record by record: all 8192 bytes of every page, without masks.
//!
//! A scratch cluster writes WAL of every kind. For each block of each record, the redo worker applies the record to the page, and
//! `ironpage_redo` applies the record's delta to a copy. Both must give the same page. If the record contains the primary's own
//! page (wal_consistency_checking), that must be the same too, under Postgres's masks. In the end, the pages are compared with
//! the files that a recovery of the same WAL leaves.

mod consistency;
mod doc;
mod images;
mod lockstep;
mod occurred;
mod pages;
mod recovery;
mod table;
mod workload;

use crate::oracle;
use crate::scratch::{Checksums, Scratch, Setup, major, pg_config, postgres, worker};
use ironpage_layout::Major;
use ironpage_layout::postgres::rmgr::Rmgr;
use ironpage_redo::{HintBits, Kind, RecordType};
use lockstep::Lockstep;
use std::path::Path;
use table::Table;

const PLAIN: Setup = Setup { checksums: Checksums::Off, settings: "" };
const ALL_LOGGED: Setup = Setup {
    checksums: Checksums::On,
    settings: "full_page_writes = on\nwal_level = logical\nwal_compression = lz4\ncheckpoint_timeout = 30s\n",
};
const CONSISTENCY: Setup =
    Setup { checksums: Checksums::Off, settings: "wal_consistency_checking = all\nmax_wal_size = 64GB\nwal_keep_size = 64GB\n" };

#[test]
fn native_redo_is_the_stock_one() {
    let scratch = Scratch::with("native", &PLAIN, workload::everything);
    everything_is_in(&compare(&scratch, HintBits::Unlogged), HintBits::Unlogged);
}

#[test]
fn native_redo_is_the_stock_one_with_checksums_images_and_logical_decoding() {
    let scratch = Scratch::with("native-logical", &ALL_LOGGED, workload::everything);
    everything_is_in(&compare(&scratch, HintBits::Logged), HintBits::Logged);
}

#[test]
fn native_pages_are_the_primarys_under_its_own_masks() {
    let scratch = Scratch::with("native-consistency", &CONSISTENCY, workload::little_of_everything);
    let lockstep = compare(&scratch, HintBits::Unlogged);
    let compared = lockstep.table.consistent();
    assert!(compared.records > 3_000 && compared.types >= 20, "{compared:?}");
    // Postgres would refuse such pages in its own recovery (see `oracle`).
    let pruned = postgres().records.iter().find(|record| record.rmgr == Rmgr::Gist && record.name == "DELETE");
    assert!(pruned.is_some_and(|pruned| lockstep.table.has_seen(pruned)), "no GiST page was pruned");
}

/// Makes all of these comparisons with much more WAL, and also with that of Postgres's regression suite: `./dev fidelity`.
/// IRONPAGE_REDO_DOC can name a file in which the results replace this version's column.
#[test]
#[ignore = "takes many minutes and the sources of Postgres: ./dev fidelity"]
fn native_redo_is_the_stock_one_at_length() {
    let consistency_of_much = Setup {
        checksums: Checksums::Off,
        settings: "wal_consistency_checking = all\nwal_compression = lz4\nmax_wal_size = 64GB\nwal_keep_size = 64GB\n",
    };
    let logical = Setup {
        checksums: Checksums::Off,
        settings: "allow_in_place_tablespaces = off\nwal_level = logical\nmax_wal_size = 64GB\nwal_keep_size = 64GB\n",
    };
    let images = Setup {
        checksums: Checksums::On,
        settings: "full_page_writes = on\nwal_compression = zstd\ncheckpoint_timeout = 30s\nmax_wal_size = 64GB\nwal_keep_size = 64GB\n",
    };
    type Work = fn(&Scratch);
    let runs: [(&str, &Setup, HintBits, Work); 7] = [
        ("regression suite, full_page_writes off, logical", &logical, HintBits::Unlogged, workload::regression_suite),
        ("regression suite, checksums, images, zstd", &images, HintBits::Logged, workload::regression_suite),
        ("regression suite, wal_consistency_checking", &consistency_of_much, HintBits::Unlogged, workload::regression_suite),
        ("everything, full_page_writes off", &PLAIN, HintBits::Unlogged, workload::everything),
        ("everything, checksums, images, lz4, pglz, zstd, logical", &ALL_LOGGED, HintBits::Logged, workload::everything),
        ("everything, wal_consistency_checking", &consistency_of_much, HintBits::Unlogged, workload::everything),
        ("updates across pages of the visibility map", &PLAIN, HintBits::Unlogged, workload::across_map_pages),
    ];
    let mut sum = Table::default();
    let mut results = runs.map(|(name, ..)| (name, None));
    for (number, (name, setup, hint_bits, work)) in runs.into_iter().enumerate() {
        let begin = std::time::Instant::now();
        let scratch = Scratch::with(&format!("native-long-{number}"), setup, work);
        let wrote = begin.elapsed().as_secs();
        let lockstep = compare(&scratch, hint_bits);
        let result = lockstep.table.result(lockstep.recovered);
        eprintln!("{name}: {result}; {wrote} s to write, {} s in all", begin.elapsed().as_secs());
        results[number].1 = Some(result);
        sum.add(lockstep.table);
        // The table is written after each run, because all of them together take long.
        if let Some(path) = std::env::var_os("IRONPAGE_REDO_DOC") {
            doc::write_into(Path::new(&path), &results, &sum);
        }
    }
    let missing = sum.types_without_their_own_image();
    assert!(missing.is_empty(), "never checked against the primary's own page: {missing:?}");
}

/// Makes all comparisons for one cluster's WAL. Panics if there is a difference.
fn compare(scratch: &Scratch, hint_bits: HintBits) -> Lockstep {
    let worker = worker(&scratch.dir).for_hint_bits(match hint_bits {
        HintBits::Logged => ironpage_pageserver::worker::HintBits::Logged,
        HintBits::Unlogged => ironpage_pageserver::worker::HintBits::Unlogged,
    });
    let outcome = ironpage_io::run(ironpage_io::Config::default(), || async {
        let mut lockstep = Lockstep::new(scratch, hint_bits);
        lockstep.run(scratch, &worker).await;
        worker.stop();
        lockstep
    });
    let mut lockstep = outcome.unwrap();
    eprintln!("{}", lockstep.table);
    assert_eq!(lockstep.differences, Vec::<String>::new());

    lockstep.compare_with_recovery(&oracle::recover(scratch, scratch.primary.checkpoint()));
    assert_eq!(lockstep.differences, Vec::<String>::new());

    if let Some(corpus) = std::env::var_os("IRONPAGE_REDO_CORPUS") {
        lockstep.write_corpus(Path::new(&corpus));
    }
    let missed = lockstep.planted_bugs_that_stay_unseen();
    assert!(missed.is_empty(), "a planted bug was not seen in: {missed:?}");
    lockstep
}

/// Checks that every record type and every kind of delta was compared.
fn everything_is_in(lockstep: &Lockstep, hint_bits: HintBits) {
    // A hint bit causes an image only if the cluster has data checksums.
    let seldom = |record: &RecordType| record.name == "FPI_FOR_HINT" && hint_bits == HintBits::Unlogged;
    let never: Vec<_> = postgres()
        .records
        .iter()
        .filter(|record| record.is_native() && !seldom(record) && !lockstep.table.has_compared(record))
        .collect();
    assert!(never.is_empty(), "native, but never compared: {never:?}");
    let never: Vec<_> = Kind::ALL.into_iter().filter(|kind| !lockstep.has_case(*kind)).collect();
    assert_eq!(never, kinds_of_other_releases(), "kinds of delta that no record of the test makes");
    if references_map_pages() {
        // LOCK_UPDATED is missing: it locks a tuple that its snapshot cannot see, so the page is hardly ever all-frozen.
        let heap = [("INSERT", 1), ("DELETE", 1), ("LOCK", 1), ("UPDATE", 2), ("UPDATE", 3), ("HOT_UPDATE", 3)];
        for (of, id) in heap.map(|(name, id)| ((Rmgr::Heap, name), id)).into_iter().chain([((Rmgr::Heap2, "MULTI_INSERT"), 1)]) {
            assert!(lockstep.table.has_compared_block(of, Kind::MapClear, id), "{of:?} never had a map's page as block {id}");
        }
    }
    let never: Vec<_> =
        postgres().records.iter().filter(|left| left.is_left_to_worker() && !lockstep.table.has_seen(left)).collect();
    assert!(never.is_empty(), "left to the worker, but never written: {never:?}");
    assert_eq!(lockstep.occurred.missing(), Vec::<&str>::new(), "never in the WAL");
    assert!(lockstep.images.missing().is_empty(), "never given an image: {:?}", lockstep.images.missing());
}

/// The kinds of delta that the WAL of the server under test cannot give.
fn kinds_of_other_releases() -> Vec<Kind> {
    let mut kinds = match major() {
        Major::V15 => vec![Kind::HeapPruneFreeze, Kind::BtreeVacuum],
        Major::V16 => vec![Kind::HeapFreeze, Kind::BtreeVacuum],
        Major::V17 => vec![Kind::HeapPrune, Kind::HeapVacuum, Kind::HeapFreeze, Kind::BtreeVacuum],
        Major::V18 => vec![Kind::HeapPrune, Kind::HeapVacuum, Kind::HeapFreeze],
    };
    kinds.extend((!references_map_pages()).then_some(Kind::MapClear));
    kinds.sort();
    kinds
}

/// Whether this minor release references the page of the visibility map on which a heap record clears bits.
fn references_map_pages() -> bool {
    let header = Path::new(&pg_config("--includedir-server")).join("access/heapam_xlog.h");
    std::fs::read_to_string(header).unwrap().contains("HEAP_INSERT_BLKREF_VM")
}
