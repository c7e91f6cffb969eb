//! Gets a replica's WAL: from the branch's safekeepers as soon as it is committed, or from the pageserver if they have trimmed it.
//!
//! Only intact records are passed on. Postgres would read a damaged one from its own disk again and again, without asking for it anew.

use super::Progress;
use crate::log::{self, Level};
use crate::place::Place;
use crate::specification::Specification;
use ironpage_layout::Lsn;
use ironpage_layout::lsn::WAL_SEGMENT_SIZE;
use ironpage_layout::postgres::wal::{Next, Verify, WalStream};
use ironpage_storage_client::wal::{Follower, read_segment};
use ironpage_storage_client::{Error, Identity, Peer, Result};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A safekeeper sends something every second.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// A safekeeper is left if it lacks WAL for this long that is known to be committed.
const STALL_MAX: Duration = Duration::from_millis(900);
/// The pageserver may have to download the segment.
const SEGMENT_PATIENCE: Duration = Duration::from_secs(30);
/// Pause after all sources have failed.
const PAUSE: Duration = Duration::from_millis(100);
/// The log mentions failures once they have lasted this long.
const COMPLAIN_AFTER: Duration = Duration::from_secs(5);

pub struct WalSource {
    specification: Specification,
    identity: Identity,
    progress: Arc<Progress>,
    follower: Option<Follower>,
    /// Checks the records. `pending` has the last bytes that it was fed, which are not passed on yet.
    stream: WalStream,
    pending: Vec<u8>,
    /// Chooses the safekeeper, and grows with each connection.
    turn: usize,
    /// Failures in a row, when they began, and whether the log has them.
    failures: usize,
    failing_since: Instant,
    has_complained: bool,
    behind_since: Option<Instant>,
}

impl WalSource {
    pub fn new(specification: &Specification, place: &Place, progress: &Arc<Progress>) -> WalSource {
        WalSource {
            specification: specification.clone(),
            identity: place.identity(),
            progress: progress.clone(),
            follower: None,
            stream: WalStream::new(progress.applied(), Verify::Crc),
            pending: Vec::new(),
            // Replicas begin at different safekeepers.
            turn: specification.name.bytes().map(usize::from).sum(),
            failures: 0,
            failing_since: Instant::now(),
            has_complained: false,
            behind_since: None,
        }
    }

    /// The next read begins at `from`, the end of a record.
    pub fn seek(&mut self, from: Lsn) {
        self.disconnect();
        (self.stream, self.pending) = (WalStream::new(from, Verify::Crc).with_system_id(self.identity.system_id), Vec::new());
    }

    /// The next read uses another safekeeper.
    pub fn disconnect(&mut self) {
        (self.follower, self.behind_since) = (None, None);
    }

    /// Returns the next whole records and where they begin. There may be none for the moment.
    pub fn read(&mut self) -> (Lsn, Vec<u8>) {
        let (from, peers) = (self.stream.position(), self.progress.safekeepers());
        let (begin, before) = (Lsn(from.0 - self.pending.len() as u64), self.stream.record_end());
        let is_archived = from.segment_start() + WAL_SEGMENT_SIZE <= self.progress.ingested();
        // The pageserver's turn comes after all safekeepers have had theirs.
        let read = if self.follower.is_none() && self.failures % (peers.len() + 1) == peers.len() {
            if !is_archived {
                std::thread::sleep(PAUSE);
                self.failures += usize::from(!peers.is_empty());
                return (begin, Vec::new());
            }
            self.read_archive(from)
        } else {
            self.read_safekeeper(from, &peers)
        };
        let checked = read.map_err(|error| error.to_string()).and_then(|wal| self.check(from, wal));
        let intact = (self.stream.record_end().since(begin) as usize).min(self.pending.len());
        let rest = self.pending.split_off(intact);
        let records = std::mem::replace(&mut self.pending, rest);
        if self.stream.record_end() > before {
            self.note_success();
        }
        if let Err(why) = checked {
            self.note_failure(&why);
        }
        (begin, records)
    }

    fn check(&mut self, from: Lsn, wal: Vec<u8>) -> std::result::Result<(), String> {
        self.pending.extend_from_slice(&wal);
        let sender = self.follower.as_ref().map_or("the pageserver", Follower::name);
        let damaged = |why: &dyn std::fmt::Display| format!("{sender} has sent damaged WAL ({why}): run `ironpage scrub`");
        self.stream.feed_owned(from, wal).map_err(|error| damaged(&error))?;
        loop {
            match self.stream.next_record().map_err(|error| damaged(&error))? {
                Next::Record(_) => {}
                Next::NeedBytes => return Ok(()),
                Next::EndOfWal => return Err(damaged(&"zeros")),
            }
        }
    }

    fn read_safekeeper(&mut self, from: Lsn, peers: &[Peer]) -> Result<Vec<u8>> {
        let follower = match &mut self.follower {
            Some(follower) => follower,
            None => {
                self.turn += 1;
                self.follower.insert(Follower::start(&peers[self.turn % peers.len()], self.identity, from, SILENCE_MAX)?)
            }
        };
        let (wal, commit_lsn) = follower.receive()?;
        self.progress.note_committed(commit_lsn);
        if !wal.is_empty() {
            self.behind_since = None;
        } else if self.progress.committed() <= from {
            self.note_success();
        } else if self.behind_since.get_or_insert_with(Instant::now).elapsed() > STALL_MAX {
            return Err(Error::Wal { peer: follower.name().into(), from, why: "it lacks WAL that is committed".into() });
        }
        Ok(wal)
    }

    fn read_archive(&mut self, from: Lsn) -> Result<Vec<u8>> {
        let peer = self.specification.present_pageserver();
        let read = read_segment(&peer, self.identity, from.segment_start(), SEGMENT_PATIENCE);
        let mut segment = read.inspect_err(|_| std::thread::sleep(PAUSE))?;
        Ok(segment.split_off(from.segment_offset() as usize))
    }

    fn note_success(&mut self) {
        if std::mem::take(&mut self.has_complained) {
            log::write(Level::Info, "the replica gets WAL again");
        }
        (self.failures, self.behind_since) = (0, None);
    }

    fn note_failure(&mut self, error: &str) {
        let from = self.stream.record_end();
        self.seek(from);
        if self.failures == 0 {
            self.failing_since = Instant::now();
        }
        self.failures += 1;
        if self.failing_since.elapsed() > COMPLAIN_AFTER && !std::mem::replace(&mut self.has_complained, true) {
            log::write(Level::Warn, &format!("the replica gets no WAL after {from}, and goes on showing that state: {error}"));
        }
    }
}
