//! The rules for owners, confirmation and deletion, one by one. `tests/sim/src/bucket/` checks them together.

use ironpage_bucket::archive::{Archive, Job, Needs};
use ironpage_bucket::owner::{Verdict, verdict};
use ironpage_bucket::upload_tracker::UploadTracker;
use ironpage_bucket::{Finding, Put};
use ironpage_io::time::Instant;
use ironpage_layout::bucket::{Epoch, Generation, Item, LayerName, Owner, Version, WalPiece};
use ironpage_layout::lsn::WAL_SEGMENT_SIZE;
use ironpage_layout::{ClusterId, Lsn, Slot, TimelineId};
use std::time::Duration;

const GRACE: Duration = Duration::from_secs(360);

fn at(seconds: u64) -> Instant {
    Instant::from_nanos(seconds * 1_000_000_000)
}

#[test]
fn the_highest_epoch_owns_the_bucket() {
    let [old, new, rival] =
        [(1, 9), (2, 1), (2, 2)].map(|(epoch, id)| Owner { epoch: Epoch(epoch), cluster: ClusterId([id; 16]) });
    assert_eq!(
        [old, new, rival].map(|ours| verdict(ours, &[old, new])),
        [Verdict::Taken(new), Verdict::Ours, Verdict::Taken(new)]
    );
    assert_eq!((verdict(new, &[old]), verdict(new, &[new, rival])), (Verdict::Free, Verdict::Taken(rival)));
}

fn version(sequence: u64) -> Version {
    Version { epoch: Epoch(1), generation: Generation(1), sequence }
}

/// An inventory and its only layer.
fn items(sequence: u64) -> [Item; 2] {
    let layer = LayerName { sequence, slot_bits: 0, slot: Slot(0), header_crc: 0 };
    [Item::Inventory(version(sequence)), Item::Layer(TimelineId::default(), layer)]
}

/// Inventory N is uploaded at second N, and shares no layer with the one before.
fn tracker(inventories: u64) -> UploadTracker<u64> {
    let mut tracker = UploadTracker::new(GRACE);
    for sequence in 1..=inventories {
        for (old, new) in items(sequence - 1).into_iter().zip(items(sequence)) {
            tracker.release(old, version(sequence));
            tracker.need(new, 1, version(sequence));
            tracker.stored(new, 1, at(sequence));
        }
        tracker.published(version(sequence), sequence);
    }
    tracker
}

fn read_due(tracker: &mut UploadTracker<u64>, second: u64) -> Vec<Item> {
    let due: Vec<Item> = tracker.due(at(second)).into_iter().map(|(item, _)| item).collect();
    due.iter().for_each(|item| assert!(!tracker.read_back(*item, Finding::Intact, (at(second), at(second)))));
    due
}

#[test]
fn deletes_only_what_a_confirmed_inventory_has_replaced() {
    let mut tracker = tracker(3);
    assert_eq!((read_due(&mut tracker, 360), tracker.garbage()), (vec![], vec![]));
    assert_eq!(read_due(&mut tracker, 362), items(2), "the first inventory is never read");
    assert_eq!((tracker.garbage(), tracker.confirmed(), tracker.complete()), (items(1).into(), Some(&2), Some(&3)));
}

#[test]
fn a_read_that_was_sent_within_the_grace_period_confirms_nothing() {
    let mut tracker = tracker(1);
    tracker.read_back(items(1)[1], Finding::Intact, (at(360), at(999)));
    assert!(!tracker.is_confirmed(items(1)[1]));
}

#[test]
fn a_forgotten_object_is_uploaded_again_and_keeps_the_inventory_before_it() {
    let mut tracker = tracker(2);
    read_due(&mut tracker, 361);
    let listing = items(1).into_iter().chain([items(2)[0]]).map(|item| (item, 1)).collect();
    assert_eq!(tracker.listed(&listing, (at(1), at(400))), 0, "this listing began before the upload");
    assert_eq!(tracker.listed(&listing, (at(400), at(400))), 1);
    assert_eq!(tracker.uploads().collect::<Vec<_>>(), [(items(2)[1], Put::New)]);
    tracker.stored(items(2)[1], 1, at(401));
    read_due(&mut tracker, 760);
    assert_eq!((tracker.garbage(), tracker.confirmed()), (vec![], Some(&1)));
    read_due(&mut tracker, 761);
    assert_eq!(tracker.garbage(), items(1));
}

fn lsn(segment: u64, offset: u64) -> Lsn {
    Lsn(segment * WAL_SEGMENT_SIZE + offset)
}

fn archive() -> Archive {
    Archive::new(lsn(1, 40), Needs { from: lsn(1, 40), pinned: Vec::new() }, GRACE)
}

/// Does all jobs, and returns the uploads.
fn work(archive: &mut Archive, head: Lsn, second: u64) -> Vec<WalPiece> {
    let mut uploads = Vec::new();
    loop {
        let Some((piece, job)) = archive.jobs(head, at(second)).next() else { return uploads };
        if let Job::Upload(_) = job {
            archive.stored(piece, 0, at(second));
            uploads.push(piece);
        } else {
            archive.read_back(piece, Finding::Intact, (at(second), at(second)));
        }
    }
}

#[test]
fn pieces_have_only_new_wal_and_stay_until_their_segment_is_confirmed() {
    let mut archive = archive();
    let pieces = [(40, 100), (100, 200)].map(|(begin, end)| WalPiece { begin: lsn(1, begin), end: lsn(1, end) });
    pieces.iter().for_each(|piece| assert_eq!(work(&mut archive, piece.end, 1), [*piece]));
    assert_eq!(work(&mut archive, lsn(2, 0), 2), [WalPiece::segment_of(lsn(1, 0))]);
    work(&mut archive, lsn(2, 0), 361);
    assert_eq!((archive.done(), archive.garbage().count()), (lsn(1, 0), 0));
    work(&mut archive, lsn(2, 0), 362);
    assert_eq!((archive.done(), archive.garbage().collect::<Vec<_>>()), (lsn(2, 0), pieces.into()));
}

#[test]
fn a_gap_between_pieces_is_filled() {
    let mut archive = archive();
    let [first, lost, last] = [100, 200, 300].map(|end| work(&mut archive, lsn(1, end), 1)[0]);
    assert_eq!(archive.listed(&[first, last].map(|piece| (piece, piece.length())).into(), (at(2), at(2))), 1);
    assert_eq!((archive.stored_from(first.begin), work(&mut archive, last.end, 3)), (first.end, vec![lost]));
}

#[test]
fn a_slow_writer_leaves_a_bounded_number_of_pieces() {
    let (mut archive, mut objects) = (archive(), 0);
    for number in 1..=800 {
        let head = lsn(1, 40 + 8 * number);
        objects += work(&mut archive, head, 30 * number).len();
        for piece in archive.garbage().collect::<Vec<_>>() {
            archive.deleted(piece);
            objects -= 1;
        }
        assert!(objects < 300 && archive.stored_from(lsn(1, 40)) == head, "{objects} objects after {number} commits");
    }
}

#[test]
fn keeps_the_segments_of_the_window_and_of_snapshots() {
    let mut archive = archive();
    let segments = work(&mut archive, lsn(6, 0), 1);
    archive.set_needs(Needs { from: lsn(5, 8), pinned: vec![Lsn(lsn(3, 0).0 - 8)..lsn(3, 48)] });
    assert_eq!((archive.garbage().collect::<Vec<_>>(), archive.done()), (vec![segments[0], segments[3]], lsn(2, 0)));
}

#[test]
fn a_damaged_piece_has_the_confirmed_pieces_of_its_segment_read_again() {
    let mut archive = archive();
    let [first, last] = [(100, 1), (200, 400)].map(|(end, second)| work(&mut archive, lsn(1, end), second)[0]);
    assert_eq!(archive.confirmed(), first.end);
    assert!(archive.read_back(last, Finding::Damaged, (at(401), at(401))));
    let jobs: Vec<_> = archive.jobs(last.end, at(401)).collect();
    assert_eq!(jobs, [(first, Job::Check(Some(0))), (last, Job::Upload(Put::Replace))]);
    work(&mut archive, last.end, 401);
    assert_eq!(archive.confirmed(), first.end);
}
