//! Tells whether archived WAL is of another history than the safekeepers' WAL, or only damaged.

use super::MirrorError;
use super::verified_wal::first_record_end;
use crate::receiver::{Origin, WalSource};
use crate::timeline::Timeline;
use ironpage_bucket::{Bucket, Error, Failure};
use ironpage_daemon::cli::Address;
use ironpage_io::cores::on_helper;
use ironpage_layout::Lsn;
use ironpage_layout::bucket::{Item, WalPiece};
use ironpage_layout::crc::crc32c;
use ironpage_layout::postgres::wal::{Next, Verify, WalStream};
use std::ops::Range;

/// So much more is read from the safekeepers, because their records may end elsewhere.
const OVERHANG: u64 = 256 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Compared {
    /// No intact records differ.
    Alike,
    /// The safekeepers have deleted this WAL.
    Trimmed,
    OtherAt(Lsn),
}

/// A record with a good CRC.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Seen {
    start: Lsn,
    end: Lsn,
    crc: u32,
}

/// Compares the part `wal` of one object. It begins with a page or after a record. The `members` have committed WAL up to `head`.
pub async fn compare_wal(
    bucket: &Bucket,
    timeline: &Timeline,
    (members, head): (&[Address], Lsn),
    piece: WalPiece,
    wal: Range<Lsn>,
) -> Result<Compared, MirrorError> {
    let key = Item::Wal(timeline.id(), piece).key(timeline.tenant());
    let theirs = match bucket.get_range(&key, wal.start.since(piece.begin)..wal.end.since(piece.begin)).await {
        Ok(Some(bytes)) => bytes,
        Err(error @ Error { failure: Failure::Passing(_), .. }) => return Err(error.into()),
        // An object that cannot be read must not end all uploads, because the safekeepers can replace it.
        Ok(None) | Err(_) => return Ok(Compared::Alike),
    };
    let (origin, members) = (Origin::of(timeline), members.to_vec());
    let compare = async move || {
        let around = wal.start.page_start().max(origin.start_lsn)..head.min(wal.end + OVERHANG);
        let mut source = WalSource::of(origin.into(), &members, head).with_archive_below(Lsn::INVALID);
        let ours = match source.read_range(around.clone()).await {
            Err(_) if source.is_trimmed() => return Ok(Compared::Trimmed),
            read => read?,
        };
        if ours[wal.start.since(around.start) as usize..].starts_with(&theirs) {
            return Ok(Compared::Alike);
        }
        let found = first_difference(&records(around.start, &ours), &records(wal.start, &theirs));
        Ok(found.map_or(Compared::Alike, Compared::OtherAt))
    };
    on_helper(compare).await.map_err(MirrorError::Wal)
}

/// The whole records in `bytes`, up to the first damage. `begin` is the start of a page or the end of a record.
pub(super) fn records(begin: Lsn, bytes: &[u8]) -> Vec<Seen> {
    let first = if begin.page_offset() == 0 { first_record_end(begin, bytes).ok().flatten() } else { Some(begin) };
    let Some(mut stream) = first.map(|first| WalStream::new(first, Verify::Crc)) else { return Vec::new() };
    let (rest, mut seen) = (bytes.get(stream.position().since(begin) as usize..).unwrap_or_default(), Vec::new());
    if stream.position() >= begin && stream.feed(stream.position(), rest).is_ok() {
        while let Ok(Next::Record(record)) = stream.next_record() {
            seen.push(Seen { start: record.start, end: record.end, crc: crc32c(record.bytes) });
        }
    }
    seen
}

/// Where the two have different intact records. Other differences, such as in the padding between records, are only damage.
pub(super) fn first_difference(ours: &[Seen], theirs: &[Seen]) -> Option<Lsn> {
    let differs = |their: &&Seen| {
        ours.get(ours.partition_point(|our| our.end <= their.start)).is_some_and(|our| our.start < their.end && our != *their)
    };
    theirs.iter().find(differs).map(|their| their.start)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(records: &[(u64, u64, u32)]) -> Vec<Seen> {
        records.iter().map(|&(start, end, crc)| Seen { start: Lsn(start), end: Lsn(end), crc }).collect()
    }

    #[test]
    fn only_different_records_at_one_place_are_another_history() {
        let ours = seen(&[(100, 200, 1), (200, 300, 2), (300, 400, 3)]);
        assert_eq!(first_difference(&ours, &seen(&[(40, 100, 9), (100, 200, 1)])), None);
        assert_eq!(first_difference(&ours, &seen(&[(300, 400, 3), (400, 500, 4)])), None);
        assert_eq!(first_difference(&ours, &seen(&[(100, 200, 1), (200, 300, 7)])), Some(Lsn(200)));
        assert_eq!(first_difference(&ours, &seen(&[(392, 500, 3)])), Some(Lsn(392)));
        assert_eq!(first_difference(&ours, &seen(&[(40, 100, 9), (400, 500, 4)])), None);
        assert_eq!(first_difference(&[], &ours), None);
    }
}
