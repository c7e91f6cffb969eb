//! Reads a piece of WAL, and checks every record that it has a part of. A safekeeper's disk may have damaged it.

use crate::receiver::{Origin, WalSource};
use crate::timeline::{Timeline, TimelineError};
use ironpage_bucket::Bytes;
use ironpage_daemon::cli::Address;
use ironpage_io::time::timeout;
use ironpage_io::{cores, yield_now};
use ironpage_layout::Lsn;
use ironpage_layout::bucket::WalPiece;
use ironpage_layout::crc::crc32c;
use ironpage_layout::lsn::WAL_PAGE_SIZE;
use ironpage_layout::postgres::wal::page_header::{FIRST_IS_CONTRECORD, PageHeader};
use ironpage_layout::postgres::wal::{Next, Verify, WalStream};
use std::rc::Rc;
use std::time::Duration;

/// Bytes that are checked before other tasks get a turn.
const BYTES_PER_TURN: usize = 128 << 10;
const FLUSH_WAIT: Duration = Duration::from_secs(20);

/// Why an attempt failed.
pub(super) enum Refusal {
    Unread(TimelineError),
    Damaged(String),
}

impl Refusal {
    fn into_error(self, timeline: &Timeline, piece: WalPiece) -> TimelineError {
        match self {
            Refusal::Unread(error) => error,
            Refusal::Damaged(why) => {
                let why = format!("no safekeeper has intact WAL from {} to {}: {why}", piece.begin, piece.end);
                TimelineError::Unavailable { timeline: timeline.id(), why }
            }
        }
    }
}

/// A piece with its CRC, or `None` if the safekeepers have deleted it.
type Found = Option<(u32, Vec<u8>)>;

pub async fn read(timeline: &Timeline, safekeepers: Vec<Address>, piece: WalPiece) -> Result<Found, TimelineError> {
    read_on_helper(timeline, safekeepers, piece).await.map_err(|refusal| refusal.into_error(timeline, piece))
}

/// Like [`read`], for a piece of which the bucket has no confirmed copy.
pub async fn read_unconfirmed(timeline: &Timeline, safekeepers: Vec<Address>, piece: WalPiece) -> Result<Found, TimelineError> {
    let read = read_on_helper(timeline, safekeepers, piece).await;
    if let Err(Refusal::Damaged(_)) = read {
        flush_changes_of(timeline, piece).await;
    }
    read.map_err(|refusal| refusal.into_error(timeline, piece))
}

async fn read_on_helper(timeline: &Timeline, safekeepers: Vec<Address>, piece: WalPiece) -> Result<Found, Refusal> {
    let (origin, head) = (Origin::of(timeline), timeline.committed_lsn());
    let read = async move || Ok(read_here(origin.into(), &safekeepers, piece, head).await?.map(|bytes| (crc32c(&bytes), bytes)));
    cores::on_helper(read).await
}

/// For a piece that may have no good copy. Its changes may be intact only in memory then, and a stop would lose them.
pub async fn flush_changes_of(timeline: &Timeline, piece: WalPiece) {
    if !timeline.is_deleted() && timeline.store().disk_consistent_lsn() < piece.end {
        // The store reports a failure, and keeps trying.
        let _ = timeout(FLUSH_WAIT, timeline.store().flush()).await;
    }
}

/// Returns the piece from the first safekeeper that has it intact, or else from the archive.
pub async fn read_anywhere(timeline: &Timeline, safekeepers: Vec<Address>, piece: WalPiece) -> Result<Vec<u8>, TimelineError> {
    let (origin, head) = (Origin::of(timeline), timeline.committed_lsn());
    let read = async move || {
        let (origin, mut damage) = (Rc::new(origin), String::new());
        for place in 0..=safekeepers.len() {
            let source = || WalSource::of(origin.clone(), &safekeepers, head).beginning_with(place);
            let bytes = source().read_range(piece.begin..piece.end).await?;
            match check(&origin, piece, &bytes, source).await {
                Ok(()) => return Ok(bytes),
                Err(Refusal::Unread(error)) => return Err(error),
                Err(Refusal::Damaged(why)) => damage = why,
            }
        }
        let why = format!("no copy of its WAL from {} to {} is intact ({damage})", piece.begin, piece.end);
        // The first and the last record reach into the neighbouring segments.
        let wal = Lsn(piece.begin.0.saturating_sub(1))..piece.end + 1;
        Err(TimelineError::WalGone { timeline: origin.hello.timeline, wal, why })
    };
    cores::on_helper(read).await
}

/// What is wrong with the bytes of an archived piece. A record whose other part nobody has any more cannot be checked.
pub async fn damage_of(
    timeline: &Timeline,
    safekeepers: Vec<Address>,
    piece: WalPiece,
    bytes: Bytes,
) -> Result<Option<String>, TimelineError> {
    let (origin, head) = (Origin::of(timeline), timeline.committed_lsn());
    let piece = WalPiece { end: piece.end.min(head), ..piece };
    let examine = async move || {
        let (origin, mut damage) = (Rc::new(origin), None);
        // The first and the last record reach into other segments, and the damage may be in one copy of those.
        for place in 0..=safekeepers.len() {
            let source = || WalSource::of(origin.clone(), &safekeepers, head).beginning_with(place);
            match check(&origin, piece, &bytes[..piece.length() as usize], source).await {
                Ok(()) | Err(Refusal::Unread(TimelineError::WalGone { .. })) => return Ok(None),
                Err(Refusal::Unread(error)) => return Err(error),
                Err(Refusal::Damaged(why)) => damage = Some(why),
            }
        }
        Ok(damage)
    };
    cores::on_helper(examine).await
}

/// `head` is the end of committed WAL.
async fn read_here(origin: Rc<Origin>, safekeepers: &[Address], piece: WalPiece, head: Lsn) -> Result<Option<Vec<u8>>, Refusal> {
    let mut refused = Vec::new();
    let source = |place| WalSource::of(origin.clone(), safekeepers, head).with_archive_below(piece.begin).beginning_with(place);
    let damage = loop {
        let place = refused.len();
        let mut wal = source(place);
        let bytes = match wal.read_range(piece.begin..piece.end).await {
            Err(_) if wal.is_trimmed() => return Ok(None),
            read => read.map_err(Refusal::Unread)?,
        };
        match check(&origin, piece, &bytes, || source(place)).await {
            Err(Refusal::Damaged(why)) => {
                refused.push(bytes);
                if refused.len() >= safekeepers.len() {
                    break Refusal::Damaged(why);
                }
            }
            checked => return checked.map(|()| Some(bytes)),
        }
    };
    // The copies may be damaged in different places. The checksums show whether their majority is right.
    let [one, two, three, ..] = &refused[..] else { return Err(damage) };
    let majority = Vec::from_iter(one.iter().zip(two).zip(three).map(|((a, b), c)| a & b | a & c | b & c));
    drop(refused);
    check(&origin, piece, &majority, || source(0)).await.map(|()| Some(majority)).map_err(|_| damage)
}

async fn check<'a>(origin: &Origin, piece: WalPiece, bytes: &[u8], source: impl Fn() -> WalSource<'a>) -> Result<(), Refusal> {
    let start = origin.start_lsn;
    let after = |lsn: Lsn| bytes.get(lsn.since(piece.begin) as usize..).unwrap_or_default();
    // Only a piece that begins with a segment can begin within a record.
    let first = match piece.begin > start && piece.begin.segment_offset() == 0 {
        true => first_record_end(piece.begin, bytes)?,
        false => Some(piece.begin.max(start)),
    };
    let begun = if first == Some(piece.begin.max(start)) { None } else { lead_in(source(), start, piece.begin).await? };
    let (from, before) = match (begun, first) {
        (Some(begun), _) => begun,
        (None, Some(first)) if first == piece.begin.max(start) || after(first).iter().any(|byte| *byte != 0) => {
            (first, Vec::new())
        }
        // The piece has only the rest of a record, perhaps a segment switch, whose beginning nobody needs any more.
        (None, _) => return Ok(()),
    };
    let (mut stream, mut rest) = (WalStream::new(from, Verify::Crc).with_system_id(origin.hello.system_id), source());
    walk(&mut stream, &before, piece.end).await?;
    let inside = after(stream.position());
    walk(&mut stream, inside, piece.end).await?;
    while stream.record_end() < piece.end {
        if stream.position() >= rest.until() {
            return Err(Refusal::Damaged(format!("no record ends at {}", rest.until())));
        }
        let more = rest.read(stream.position()).await.map_err(Refusal::Unread)?;
        walk(&mut stream, &more, piece.end).await?;
    }
    Ok(())
}

/// The WAL from the end of a record up to `segment`, and where it begins. `None` if nobody has it any more.
async fn lead_in(mut wal: WalSource<'_>, start: Lsn, segment: Lsn) -> Result<Option<(Lsn, Vec<u8>)>, Refusal> {
    let mut length = 2 * WAL_PAGE_SIZE;
    loop {
        let from = Lsn(segment.0.saturating_sub(length)).max(start);
        let mut bytes = match wal.read_range(from..segment).await {
            Err(error) if wal.is_trimmed() || matches!(error, TimelineError::WalGone { .. }) => return Ok(None),
            read => read.map_err(Refusal::Unread)?,
        };
        if let Some(end) = if from == start { Some(start) } else { first_record_end(from, &bytes)? } {
            return Ok(Some((end, bytes.split_off(end.since(from) as usize))));
        }
        length *= 2;
    }
}

/// The first place in these pages where a record ends, by their headers. `begin` is the start of a page.
pub(super) fn first_record_end(begin: Lsn, bytes: &[u8]) -> Result<Option<Lsn>, Refusal> {
    for (page, at) in bytes.chunks(WAL_PAGE_SIZE as usize).zip((begin.0..).step_by(WAL_PAGE_SIZE as usize).map(Lsn)) {
        // A segment switch leaves pages of zeros.
        if at.segment_offset() > 0 && page.iter().all(|byte| *byte == 0) {
            continue;
        }
        let header = PageHeader::read(at, page, None).map_err(|error| Refusal::Damaged(format!("WAL page {at}: {error}")))?;
        let rest = at.header_size_here() + u64::from(header.remaining_length.get());
        match header.has(FIRST_IS_CONTRECORD) {
            false => return Ok(Some(at)),
            true if rest <= page.len() as u64 => return Ok(Some((at + rest).align_up())),
            true => {}
        }
    }
    Ok(None)
}

/// Checks the records that `bytes` complete, up to the first that ends at or after `end`.
async fn walk(stream: &mut WalStream, bytes: &[u8], end: Lsn) -> Result<(), Refusal> {
    let damaged = |error: ironpage_layout::postgres::wal::WalError| Refusal::Damaged(error.to_string());
    for some in bytes.chunks(BYTES_PER_TURN) {
        stream.feed(stream.position(), some).map_err(damaged)?;
        while stream.record_end() < end {
            match stream.next_record().map_err(damaged)? {
                Next::Record(_) => {}
                Next::NeedBytes => break,
                Next::EndOfWal => return Err(Refusal::Damaged(format!("zeros at {}", stream.record_end()))),
            }
        }
        yield_now().await;
    }
    Ok(())
}
