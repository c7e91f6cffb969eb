//! Storage work that waits for room on the disk.
//!
//! A full disk is not a broken disk. A write that finds no room has flushed nothing. So the same work is repeated from its
//! beginning, on newly opened files, until there is room. Meanwhile nothing that depends on it is acknowledged, and clients that
//! wait for an answer are told the reason. A failed flush stops the timeline, even if it failed for lack of room.

use super::Timeline;
use crate::error::{Error, Result};
use crate::limits::ROOM_PAUSE;
use ironpage_daemon::problems::{Ongoing, Problems};
use ironpage_daemon::{error, info, warn};
use ironpage_io::IoError;
use ironpage_io::time::sleep;
use std::cell::RefCell;

/// Whether there is room for one kind of a timeline's storage work.
#[derive(Default)]
pub(super) struct Room(RefCell<Option<(IoError, Ongoing)>>);

impl Room {
    /// The error of the last attempt, if that found no room.
    fn lack(&self) -> Option<IoError> {
        self.0.borrow().as_ref().map(|(error, _)| error.clone())
    }

    /// Notes that there is no room. Returns whether that is news.
    fn note_lack(&self, error: IoError, troubles: &Problems) -> bool {
        let mut lack = self.0.borrow_mut();
        let is_news = lack.is_none();
        if is_news {
            let trouble = troubles.begin_with_disk(&error);
            *lack = Some((error, trouble));
        }
        is_news
    }

    /// Notes that there is room. Returns whether that is news.
    fn note_room(&self) -> bool {
        self.0.take().is_some()
    }
}

impl Timeline {
    /// Does storage work, and repeats it as long as there is no `room` for it. Ends early if the timeline is stopped.
    pub(super) async fn with_room<T>(&self, room: &Room, mut work: impl AsyncFnMut() -> Result<T>) -> Result<T> {
        let id = self.properties.timeline;
        loop {
            let error = match work().await {
                Err(Error::Io(error)) if error.is_refused_for_space() => error,
                done => {
                    if room.note_room() && done.is_ok() {
                        info!("timeline {id}: there is free space on the disk again, it goes on");
                    }
                    return done;
                }
            };
            if room.note_lack(error.clone(), &self.context.troubles) {
                match self.held_up() {
                    Some(error) => error!("{error}"),
                    // Only commit_lsn cannot be stored, so a restart will read more WAL than necessary.
                    None => warn!("timeline {id}: what is committed cannot be stored until there is free space: {error}"),
                }
                self.turn_away();
                self.moved.notify_all();
            }
            sleep(ROOM_PAUSE).await;
            self.check_running()?;
        }
    }

    /// Why nothing more is acknowledged for now, if the disk has no room for it.
    pub fn held_up(&self) -> Option<Error> {
        let control = || self.acceptor.borrow().busy().then(|| self.control_room.lack()).flatten();
        let error = self.wal_room.lack().or_else(control)?;
        Some(Error::NoRoom { timeline: self.properties.timeline, error })
    }

    /// Fails if a client that asks now would have to wait until there is room on the disk, or for ever.
    pub fn check_answers(&self) -> Result<()> {
        self.check_running()?;
        match self.held_up() {
            Some(error) if self.acceptor.borrow().busy() => Err(error),
            _ => Ok(()),
        }
    }

    /// If a vote or an election cannot be stored for lack of room, tells this to the waiting proposers.
    pub(super) fn turn_away(&self) {
        if let Err(error @ Error::NoRoom { .. }) = self.check_answers() {
            for replies in self.proposers.borrow().values() {
                replies.close(&error, self.term());
            }
        }
    }

    /// Whether some of the timeline's work waits for room.
    pub(super) fn waits_for_room(&self) -> bool {
        self.wal_room.lack().or_else(|| self.control_room.lack()).is_some()
    }
}
