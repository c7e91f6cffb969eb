//! The WAL a fresh data directory starts from: its segment up to X, and one checkpoint record at X.

use crate::error::{AtPath, Error, Result};
use crate::paths::DataDir;
use crate::{log, sys};
use ironpage_layout::lsn::{WAL_PAGE_SIZE, WAL_SEGMENT_SIZE, segment_file_name};
use ironpage_layout::postgres::wal::checkpoint::CheckpointWal;
use ironpage_layout::postgres::wal::page_header::PageHeader;
use ironpage_layout::{Lsn, Term};
use ironpage_storage_client::wal::{Run, Upto};
use ironpage_storage_client::{Identity, Peer};
use std::os::unix::fs::FileExt;
use std::time::Duration;

/// Longest silence of a safekeeper.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Reads committed WAL from `from` to `until`, from the first of `peers` that gives it.
pub fn read(peers: &[Peer], identity: Identity, term: Term, from: Lsn, until: Lsn) -> Result<Vec<u8>> {
    if from >= until {
        return Ok(Vec::new());
    }
    let mut reasons = Vec::new();
    for peer in peers {
        match read_from(peer, identity, term, Upto::Commit, from, until) {
            Ok(bytes) => return Ok(bytes),
            Err(error) => reasons.push(error.to_string()),
        }
    }
    Err(Error::Endpoint(format!("no safekeeper gives the WAL from {from} to {until}: {}", reasons.join("; "))))
}

/// Reads WAL that one safekeeper knows to be committed.
pub fn read_committed(peer: &Peer, identity: Identity, from: Lsn, until: Lsn) -> Result<Vec<u8>> {
    read_from(peer, identity, Term(0), Upto::Commit, from, until)
}

/// Reads flushed WAL from one safekeeper, which has accepted `term` and no higher one.
pub fn read_flushed(peer: &Peer, identity: Identity, term: Term, from: Lsn, until: Lsn) -> Result<Vec<u8>> {
    read_from(peer, identity, term, Upto::Flush, from, until)
}

fn read_from(peer: &Peer, identity: Identity, term: Term, upto: Upto, from: Lsn, until: Lsn) -> Result<Vec<u8>> {
    // A quorum has this WAL, so do not wait for a safekeeper that lacks it.
    let run = Run { from, until, upto, term, silence: SILENCE_MAX, keepalives_max: 3 };
    let bytes = ironpage_storage_client::wal::read(peer, identity, run)?;
    // Postgres continues the last page, so a start cannot use a copy in which that page's header is damaged.
    let page = until.page_start();
    if from <= page
        && page < until
        && let Err(error) = PageHeader::read(page, bytes.get(page.since(from) as usize..).unwrap_or_default(), None)
    {
        let why = format!("{} has a damaged WAL page at {page} ({error}): `ironpage safekeeper replace` replaces it", peer.name);
        log::write(log::Level::Warn, &why);
        return Err(Error::Endpoint(why));
    }
    Ok(bytes)
}

/// `prefix` without whole pages of zeros at its beginning. Nobody keeps the WAL before a timeline's own.
pub fn without_leading_zeros(prefix: &[u8]) -> &[u8] {
    let zero_pages = prefix.chunks_exact(WAL_PAGE_SIZE as usize).take_while(|page| page.iter().all(|byte| *byte == 0)).count();
    prefix.get(zero_pages * WAL_PAGE_SIZE as usize..).unwrap_or_default()
}

/// Writes the WAL from which a server starts into its data directory. Segments get their full size and reserved space,
/// but pages of zeros are not written.
pub fn write(data_dir: &DataDir, wal: &CheckpointWal) -> Result<()> {
    for (segment, bytes) in &wal.segments {
        let path = data_dir.path.join("pg_wal").join(segment_file_name(*segment));
        let file = data_dir.owner.create_file(&path)?;
        sys::reserve(&file, bytes.len() as u64).at("reserve space for", &path)?;
        // Even a look at the untouched memory after the checkpoint would cost a page fault for every 4 KiB.
        let used = wal.end.since(Lsn(segment * WAL_SEGMENT_SIZE)).next_multiple_of(WAL_PAGE_SIZE).min(WAL_SEGMENT_SIZE);
        // Neighbouring pages share one write.
        let pages = bytes[..used as usize].as_chunks::<{ WAL_PAGE_SIZE as usize }>().0;
        let is_blank: Vec<_> = pages.iter().map(|page| *page == [0; WAL_PAGE_SIZE as usize]).collect();
        let mut first = 0;
        for run in is_blank.chunk_by(|one, next| one == next) {
            if !run[0] {
                let offset = first as u64 * WAL_PAGE_SIZE;
                file.write_all_at(pages[first..first + run.len()].as_flattened(), offset).at("write", &path)?;
            }
            first += run.len();
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_that_were_never_kept_are_no_prefix() {
        let page = WAL_PAGE_SIZE as usize;
        let mut wal = vec![0; 3 * page + 100];
        wal[page + 5] = 1;
        assert_eq!(without_leading_zeros(&wal).len(), 2 * page + 100);
        assert_eq!(without_leading_zeros(&[0; 100]).len(), 100);
        assert_eq!(without_leading_zeros(&[]), [] as [u8; 0]);
    }
}
