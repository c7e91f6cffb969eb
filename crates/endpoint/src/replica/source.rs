//! Gets a replica's WAL: from the branch's safekeepers as soon as it is committed, or from the pageserver if they have trimmed it.

use super::Progress;
use crate::log::{self, Level};
use crate::place::Place;
use crate::specification::Specification;
use ironpage_layout::Lsn;
use ironpage_layout::lsn::WAL_SEGMENT_SIZE;
use ironpage_storage_client::wal::{Follower, read_segment};
use ironpage_storage_client::{Error, Identity, Result};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A safekeeper sends something every second.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// A safekeeper is left if it lacks WAL for this long that the pageserver has.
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
            // Replicas begin at different safekeepers.
            turn: specification.name.bytes().map(usize::from).sum(),
            failures: 0,
            failing_since: Instant::now(),
            has_complained: false,
            behind_since: None,
        }
    }

    /// The next read uses another safekeeper. Postgres connects again when it has got a damaged record.
    pub fn disconnect(&mut self) {
        (self.follower, self.behind_since) = (None, None);
    }

    /// Returns WAL from `from` on, or nothing if none has come for a moment. `from` must be where the last read has ended, unless
    /// [`WalSource::disconnect`] was called since.
    pub fn read(&mut self, from: Lsn) -> Vec<u8> {
        let peers = self.progress.safekeepers();
        let is_archived = from.segment_start() + WAL_SEGMENT_SIZE <= self.progress.ingested();
        // The pageserver's turn comes after all safekeepers have had theirs.
        let read = if self.follower.is_none() && self.failures % (peers.len() + 1) == peers.len() {
            if !is_archived {
                std::thread::sleep(PAUSE);
                self.failures += usize::from(!peers.is_empty());
                return Vec::new();
            }
            self.read_archive(from)
        } else {
            self.read_safekeeper(from, &peers)
        };
        read.unwrap_or_else(|error| {
            self.note_failure(from, &error);
            Vec::new()
        })
    }

    fn read_safekeeper(&mut self, from: Lsn, peers: &[ironpage_storage_client::Peer]) -> Result<Vec<u8>> {
        let follower = match &mut self.follower {
            Some(follower) => follower,
            None => {
                self.turn += 1;
                self.follower.insert(Follower::start(&peers[self.turn % peers.len()], self.identity, from, SILENCE_MAX)?)
            }
        };
        let (wal, commit_lsn) = follower.receive()?;
        self.progress.note_committed(commit_lsn);
        if !wal.is_empty() || self.progress.ingested() <= from {
            self.note_success();
        } else if self.behind_since.get_or_insert_with(Instant::now).elapsed() > STALL_MAX {
            return Err(Error::Wal { peer: follower.name().into(), from, why: "it lacks WAL that the pageserver has".into() });
        }
        Ok(wal)
    }

    fn read_archive(&mut self, from: Lsn) -> Result<Vec<u8>> {
        let peer = self.specification.present_pageserver();
        let read = read_segment(&peer, self.identity, from.segment_start(), SEGMENT_PATIENCE);
        let mut segment = read.inspect_err(|_| std::thread::sleep(PAUSE))?;
        self.note_success();
        Ok(segment.split_off(from.segment_offset() as usize))
    }

    fn note_success(&mut self) {
        if std::mem::take(&mut self.has_complained) {
            log::write(Level::Info, "the replica gets WAL again");
        }
        (self.failures, self.behind_since) = (0, None);
    }

    fn note_failure(&mut self, from: Lsn, error: &Error) {
        self.disconnect();
        if self.failures == 0 {
            self.failing_since = Instant::now();
        }
        self.failures += 1;
        if self.failing_since.elapsed() > COMPLAIN_AFTER && !std::mem::replace(&mut self.has_complained, true) {
            log::write(Level::Warn, &format!("the replica gets no WAL after {from}, and goes on showing that state: {error}"));
        }
    }
}
