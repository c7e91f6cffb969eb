//! The WAL a fresh data directory starts from: its segment up to X, and one checkpoint record at X.

use crate::error::{AtPath, Error, Result};
use crate::paths::DataDir;
use crate::{log, sys};
use ironpage_layout::lsn::{WAL_PAGE_SIZE, WAL_SEGMENT_SIZE, segment_file_name};
use ironpage_layout::postgres::wal::checkpoint::CheckpointWal;
use ironpage_layout::postgres::wal::page_header::{FIRST_IS_CONTRECORD, PageHeader};
use ironpage_layout::postgres::wal::{Next, Verify, WalError, WalStream};
use ironpage_layout::{Lsn, Term};
use ironpage_storage_client::wal::{Run, Upto, read_in_pieces};
use ironpage_storage_client::{Identity, Peer};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

/// Longest silence of a safekeeper.
const SILENCE_MAX: Duration = Duration::from_secs(5);
const PAGE_BYTES: usize = WAL_PAGE_SIZE as usize;

/// The segment in which a server starts. The WAL before the start goes straight into its file, because memory for up to 16 MiB
/// would take longer than all else in a start.
pub struct FirstSegment {
    start: Lsn,
    path: PathBuf,
    file: File,
    /// Copies of two pages, up to `start`. The fabricated WAL has these pages too.
    first_page: Vec<u8>,
    last_page: Vec<u8>,
    /// Whether the file may have bytes of a safekeeper that has failed.
    has_leftovers: bool,
}

impl FirstSegment {
    /// `last_page` is the page of `start` up to there, unless [`FirstSegment::fill`] is going to bring it.
    pub fn create(data_dir: &DataDir, start: Lsn, last_page: Vec<u8>) -> Result<FirstSegment> {
        let (path, file) = create_segment(data_dir, start.segment())?;
        Ok(FirstSegment { start, path, file, first_page: Vec::new(), last_page, has_leftovers: false })
    }

    /// Copies the committed WAL before the start, from the first of `peers` that gives it.
    pub fn fill(&mut self, peers: &[Peer], identity: Identity, term: Term) -> Result<()> {
        let (from, until, mut reasons) = (self.start.segment_start(), self.start, Vec::new());
        if from == until {
            return Ok(());
        }
        for peer in peers {
            (self.first_page, self.last_page) = (Vec::new(), Vec::new());
            let mut written = Ok(());
            let take = |at, wal: &[u8]| written = std::mem::replace(&mut written, Ok(())).and_then(|()| self.take(at, wal));
            let read = read_in_pieces(peer, identity, run(term, Upto::Commit, from, until), take);
            written?;
            match read.map_err(Error::from).and_then(|()| check_last_page(peer, until, &self.last_page)) {
                Ok(()) => return Ok(()),
                Err(error) => reasons.push(error.to_string()),
            }
            self.has_leftovers = true;
        }
        Err(Error::Endpoint(format!("no safekeeper gives the WAL from {from} to {until}: {}", reasons.join("; "))))
    }

    /// Checks the records that [`FirstSegment::fill`] has copied, and takes another safekeeper's if one is damaged. Only logical
    /// decoding reads them, so a start goes on if no copy is intact. The branch's own WAL begins at `branch_start`.
    pub fn replace_if_damaged(&mut self, peers: &[Peer], identity: Identity, term: Term, branch_start: Lsn) -> Result<()> {
        if self.damage(branch_start)?.is_none() {
            return Ok(());
        }
        self.has_leftovers = true;
        for peer in peers {
            if self.fill(std::slice::from_ref(peer), identity, term).is_ok() {
                let Some(why) = self.damage(branch_start)? else { return Ok(()) };
                log::write(log::Level::Warn, &format!("{} has damaged WAL ({why}): run `ironpage scrub`", peer.name));
            }
        }
        self.fill(peers, identity, term)
    }

    fn damage(&self, branch_start: Lsn) -> Result<Option<String>> {
        let mut wal = vec![0; self.start.segment_offset() as usize];
        File::open(&self.path).and_then(|file| file.read_exact_at(&mut wal, 0)).at("read", &self.path)?;
        Ok(check_records(self.start.segment_start(), &wal, branch_start).err())
    }

    fn take(&mut self, at: Lsn, wal: &[u8]) -> Result<()> {
        let offset = at.segment_offset();
        self.first_page.extend_from_slice(&wal[..wal.len().min(WAL_PAGE_SIZE.saturating_sub(offset) as usize)]);
        self.last_page.extend_from_slice(wal.get(self.start.page_start().since(at) as usize..).unwrap_or_default());
        if is_blank(wal) && !self.has_leftovers { Ok(()) } else { self.file.write_all_at(wal, offset).at("write", &self.path) }
    }

    pub fn last_page(&self) -> &[u8] {
        &self.last_page
    }

    /// Adds the fabricated WAL, which may reach into the next segment.
    pub fn finish(self, data_dir: &DataDir, wal: &CheckpointWal) -> Result<()> {
        for (segment, bytes) in &wal.segments {
            let next = (*segment != self.start.segment()).then(|| create_segment(data_dir, *segment)).transpose()?;
            let (path, file) = next.as_ref().map_or((&self.path, &self.file), |(path, file)| (path, file));
            // Even a look at the untouched memory between and after these pages would cost a page fault for every 4 KiB.
            let offset_of = |lsn: Lsn| lsn.since(Lsn(segment * WAL_SEGMENT_SIZE)).min(WAL_SEGMENT_SIZE) as usize;
            let (from, to) = (offset_of(self.start.page_start()), offset_of(wal.end).next_multiple_of(PAGE_BYTES));
            // Nobody keeps the WAL before a timeline's own, so the first page may need a made-up header.
            if from > 0 && is_blank(&self.first_page) {
                file.write_all_at(&bytes[..PAGE_BYTES], 0).at("write", path)?;
            }
            file.write_all_at(&bytes[from..to], from as u64).at("write", path)?;
        }
        Ok(())
    }
}

/// Checks the records that begin in `wal`, which is the first part of `segment`, and ends with a record.
fn check_records(segment: Lsn, wal: &[u8], branch_start: Lsn) -> std::result::Result<(), String> {
    let first = if branch_start >= segment { Ok(Some(branch_start)) } else { first_record(segment, wal) };
    let Some(first) = first.map_err(|error| error.to_string())? else { return Ok(()) };
    let mut stream = WalStream::new(first, Verify::Crc);
    let rest = wal.get(stream.position().since(segment) as usize..).unwrap_or_default();
    stream.feed(stream.position(), rest).map_err(|error| error.to_string())?;
    while let Next::Record(_) = stream.next_record().map_err(|error| error.to_string())? {}
    let end = stream.record_end();
    if end >= (segment + wal.len() as u64).to_record_end() { Ok(()) } else { Err(format!("no whole record follows {end}")) }
}

/// Skips the rest of a record that has begun in an earlier segment.
fn first_record(segment: Lsn, wal: &[u8]) -> std::result::Result<Option<Lsn>, WalError> {
    for (offset, page) in (0..).step_by(PAGE_BYTES).zip(wal.chunks(PAGE_BYTES)) {
        let at = segment + offset;
        let header = PageHeader::read(at, page, None).map_err(|error| WalError::PageHeader { at, error })?;
        let rest = if header.has(FIRST_IS_CONTRECORD) { header.remaining_length.get() } else { 0 };
        let end = (at + at.header_size_here() + u64::from(rest)).align_up();
        if end <= at + WAL_PAGE_SIZE {
            return Ok(Some(end));
        }
    }
    Ok(None)
}

/// Segments get their full size and reserved space at once.
fn create_segment(data_dir: &DataDir, segment: u64) -> Result<(PathBuf, File)> {
    let path = data_dir.path.join("pg_wal").join(segment_file_name(segment));
    let file = data_dir.owner.create_file(&path)?;
    sys::reserve(&file, WAL_SEGMENT_SIZE).at("reserve space for", &path)?;
    Ok((path, file))
}

fn is_blank(bytes: &[u8]) -> bool {
    bytes.chunks(PAGE_BYTES).all(|page| *page == [0; PAGE_BYTES][..page.len()])
}

/// Reads WAL that one safekeeper knows to be committed.
pub fn read_committed(peer: &Peer, identity: Identity, from: Lsn, until: Lsn) -> Result<Vec<u8>> {
    read_from(peer, identity, Term(0), Upto::Commit, from, until)
}

/// Reads flushed WAL from one safekeeper, which has accepted `term` and no higher one.
pub fn read_flushed(peer: &Peer, identity: Identity, term: Term, from: Lsn, until: Lsn) -> Result<Vec<u8>> {
    read_from(peer, identity, term, Upto::Flush, from, until)
}

fn run(term: Term, upto: Upto, from: Lsn, until: Lsn) -> Run {
    // A quorum has this WAL, so do not wait for a safekeeper that lacks it.
    Run { from, until, upto, term, silence: SILENCE_MAX, keepalives_max: 3 }
}

fn read_from(peer: &Peer, identity: Identity, term: Term, upto: Upto, from: Lsn, until: Lsn) -> Result<Vec<u8>> {
    let bytes = ironpage_storage_client::wal::read(peer, identity, run(term, upto, from, until))?;
    if from <= until.page_start() {
        check_last_page(peer, until, bytes.get(until.page_start().since(from) as usize..).unwrap_or_default())?;
    }
    Ok(bytes)
}

/// Postgres continues the page of `end`, so a start cannot use a copy in which that page's header is damaged.
fn check_last_page(peer: &Peer, end: Lsn, bytes: &[u8]) -> Result<()> {
    let page = end.page_start();
    if page < end
        && let Err(error) = PageHeader::read(page, bytes, None)
    {
        let why = format!(
            "{} has a damaged WAL page at {page} ({error}): run `ironpage scrub`, which repairs it from the others",
            peer.name
        );
        log::write(log::Level::Warn, &why);
        return Err(Error::Endpoint(why));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::user::Owner;
    use ironpage_layout::Major;
    use ironpage_layout::postgres::control::CheckPoint;
    use ironpage_storage_client::wal::blank;
    use zerocopy::FromZeros;

    #[test]
    fn wal_that_comes_in_pieces_gives_the_same_segments_as_wal_in_one_piece() {
        let (major, segment) = (Major::OLDEST, Lsn(WAL_SEGMENT_SIZE));
        for offset in [0, 800, WAL_PAGE_SIZE, 3 * WAL_PAGE_SIZE + 800, WAL_SEGMENT_SIZE - 16] {
            for has_earlier_pages in [true, false] {
                let (dir, start) = (tempfile::tempdir().unwrap(), segment + offset);
                let data_dir = DataDir { path: dir.path().into(), owner: Owner::ourselves() };
                std::fs::create_dir(dir.path().join("pg_wal")).unwrap();
                let mut wal = vec![u8::from(has_earlier_pages); start.page_start().since(segment) as usize];
                let last_page = blank(major, start.page_start(), start, 7);
                wal.extend_from_slice(&last_page);
                let fabricate =
                    |prefix| CheckpointWal::fabricate(major, start, Lsn(8), &CheckPoint::new_zeroed(), 7, prefix).unwrap();

                let mut first = FirstSegment::create(&data_dir, start, Vec::new()).unwrap();
                (0..).step_by(5000).zip(wal.chunks(5000)).for_each(|(at, piece)| first.take(segment + at, piece).unwrap());
                assert!(first.last_page() == last_page);
                first.finish(&data_dir, &fabricate(&last_page)).unwrap();
                for (name, bytes) in fabricate(if has_earlier_pages { &wal } else { &last_page }).files() {
                    assert!(std::fs::read(dir.path().join("pg_wal").join(&name)).unwrap() == bytes, "{name} up to {start}");
                }
            }
        }
    }
}
