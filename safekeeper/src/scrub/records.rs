//! Checks the page headers of one segment, and the CRC of each committed record that has bytes in it.
//!
//! The first and the last record usually reach into other segments. Two parts have no CRC that could be checked: the bytes before
//! the timeline's start, and the rest of a record whose beginning is trimmed. They only have to be readable.

use super::Extent;
use super::source::Source;
use crate::error::Error;
use crate::limits::SCRUB_CHUNK_BYTES;
use ironpage_layout::Lsn;
use ironpage_layout::crc::crc32c_append;
use ironpage_layout::lsn::{WAL_PAGE_SIZE, WAL_SEGMENT_SIZE, segment_file_name};
use ironpage_layout::postgres::wal::page_header::{FIRST_IS_CONTRECORD, PageHeader};
use ironpage_layout::postgres::wal::{Next, RECORD_HEADER_SIZE, Verify, WalStream};
use std::ops::Range;

/// Why a check has failed.
#[derive(Debug, thiserror::Error)]
#[error("at {at}: {why}")]
pub struct Fault {
    /// The beginning of the record, page or read that has failed. It may lie in another segment.
    pub at: Lsn,
    /// The damage lies between `at` and the end of this segment.
    last_segment: u64,
    /// The records that passed the check before the fault.
    pub valid: Range<Lsn>,
    why: String,
    /// False if a read has failed for a reason that says nothing about the file.
    pub is_damage: bool,
}

impl Fault {
    fn damage(at: Lsn, why: impl ToString) -> Fault {
        Fault { at, last_segment: at.segment(), valid: at..at, why: why.to_string(), is_damage: true }
    }

    /// Damage in the record at `at`, which was found in the WAL before `read_until`.
    fn in_record(at: Lsn, read_until: Lsn, why: impl ToString) -> Fault {
        let mut fault = Fault::damage(at, why);
        if read_until > at.segment_start() + WAL_SEGMENT_SIZE {
            fault.last_segment = Lsn(read_until.0 - 1).segment();
            let (first, last) = (at.segment_file_name(), segment_file_name(fault.last_segment));
            fault.why += &format!(" (the record spans segments {first} to {last}, and the damage may be in any of them)");
        }
        fault
    }

    pub fn may_be_in(&self, number: u64) -> bool {
        (self.at.segment()..=self.last_segment).contains(&number)
    }
}

/// The records that have passed a check.
pub struct Checked {
    /// It may begin and end in other segments.
    pub range: Range<Lsn>,
    /// Over the records that begin in the segment. Copies with the same records have the same one, whatever their padding is.
    pub digest: u32,
}

pub async fn check(source: &mut impl Source, extent: &Extent, number: u64) -> Result<Checked, Fault> {
    check_part(source, extent, extent.part(number)).await
}

/// The same for committed WAL that begins with a page, and lies within one segment.
pub async fn check_part(source: &mut impl Source, extent: &Extent, part: Range<Lsn>) -> Result<Checked, Fault> {
    let properties = &extent.properties;
    let first = match record_end_before(source, extent, part.start).await? {
        Some(end) => end,
        None => end_of_trimmed_record(source, extent).await?,
    };
    let mut at = part.start;
    while at < first.min(part.end) {
        at = at + read(source, at, first.min(part.end)).await?.len() as u64;
    }
    let mut stream = WalStream::new(first, Verify::Crc).with_system_id(properties.system_id);
    let mut digest = 0;
    while stream.record_end() < part.end.to_record_end() {
        let (record, at) = (stream.record_end(), stream.position());
        let with_valid = |fault| Fault { valid: first..record, ..fault };
        let damage = |why: &str| with_valid(Fault::in_record(record, at, why));
        match stream.next_record().map_err(|error| damage(&error.to_string()))? {
            // The header has the CRC of the whole record.
            Next::Record(it) if it.start >= part.start => digest = crc32c_append(digest, &it.bytes[..RECORD_HEADER_SIZE]),
            Next::Record(_) => {}
            Next::EndOfWal => return Err(damage("there are zeros in the place of committed WAL")),
            Next::NeedBytes if at >= extent.commit_lsn => return Err(damage("no record ends at commit_lsn")),
            Next::NeedBytes => {
                // Little is read of the next segment, so that a bad sector there does not count here.
                let until = if at < part.end { part.end } else { at + at.since(part.end).max(WAL_PAGE_SIZE) };
                let bytes = read(source, at, until.min(extent.commit_lsn)).await.map_err(with_valid)?;
                stream.feed_owned(at, bytes).map_err(|error| damage(&error.to_string()))?;
            }
        }
    }
    Ok(Checked { range: first..stream.record_end(), digest })
}

/// Checks only the page headers of a segment.
pub async fn check_headers(source: &mut impl Source, extent: &Extent, number: u64) -> Result<(), Fault> {
    let Range { start: mut at, end } = extent.part(number);
    while at < end {
        for page in read(source, at, end).await?.chunks(WAL_PAGE_SIZE as usize) {
            PageHeader::read(at, page, Some(extent.properties.system_id)).map_err(|error| Fault::damage(at, error))?;
            at = at + WAL_PAGE_SIZE;
        }
    }
    Ok(())
}

/// A record end shortly before `page` or at it, but not before the timeline's start. `None` if all these are trimmed.
async fn record_end_before(source: &mut impl Source, extent: &Extent, page: Lsn) -> Result<Option<Lsn>, Fault> {
    let mut at = page;
    while at > extent.properties.start_lsn {
        if let Some(end) = first_record_end(source, extent, at).await?.filter(|end| *end <= page) {
            return Ok(Some(end));
        }
        if at <= extent.begin {
            return Ok(None);
        }
        at = Lsn(at.0 - WAL_PAGE_SIZE);
    }
    Ok(Some(extent.properties.start_lsn))
}

/// The end of the record that the first segment continues.
async fn end_of_trimmed_record(source: &mut impl Source, extent: &Extent) -> Result<Lsn, Fault> {
    let (begin, header) = (extent.begin, RECORD_HEADER_SIZE as u64);
    for page in (begin.0..extent.commit_lsn.0).step_by(WAL_PAGE_SIZE as usize).map(Lsn) {
        let Some(end) = first_record_end(source, extent, page).await? else { continue };
        if end > extent.commit_lsn {
            break;
        }
        // The rest of a segment switch is shorter than a record header, and only zeros follow it in its segment.
        let next = begin + WAL_SEGMENT_SIZE;
        let may_be_switch = end < begin + begin.header_size_here() + header && next <= extent.commit_lsn;
        let is_switch = may_be_switch && read(source, end, begin + WAL_PAGE_SIZE).await?.iter().all(|byte| *byte == 0);
        return Ok(if is_switch { next } else { end });
    }
    Err(Fault::damage(begin, "no record ends at commit_lsn"))
}

/// The first record end from `page` on, according to its header (XLogFindNextRecord, xlogreader.c). `None` if it is on a later page.
async fn first_record_end(source: &mut impl Source, extent: &Extent, page: Lsn) -> Result<Option<Lsn>, Fault> {
    let body = page + page.header_size_here();
    let header = PageHeader::read(page, &read(source, page, body).await?, Some(extent.properties.system_id))
        .map_err(|error| Fault::damage(page, format!("wrong page header: {error}")))?;
    if !header.has(FIRST_IS_CONTRECORD) {
        return Ok(Some(page));
    }
    let end = (body + u64::from(header.remaining_length.get())).align_up();
    Ok((end <= page + WAL_PAGE_SIZE).then_some(end))
}

/// Reads the next chunk of the WAL from `at` to `until`.
async fn read(source: &mut impl Source, at: Lsn, until: Lsn) -> Result<Vec<u8>, Fault> {
    let until = until.min(at + SCRUB_CHUNK_BYTES).min(at.segment_start() + WAL_SEGMENT_SIZE);
    source.bytes(at..until).await.map_err(|error: Error| Fault { is_damage: error.is_damage(), ..Fault::damage(at, &error) })
}
