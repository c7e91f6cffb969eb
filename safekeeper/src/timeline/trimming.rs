//! Moves the beginning of a loaded timeline's WAL: by a trim, or by a jump to where a peer's WAL begins.

#[cfg(test)]
mod tests;

use super::{Incoming, Timeline};
use crate::error::{Error, Result};
use crate::wal::trim;
use ironpage_consensus::Jump;
use ironpage_daemon::info;
use ironpage_layout::wire::append::TermHistory;
use ironpage_layout::{Lsn, Term};
use std::rc::Rc;

impl Timeline {
    /// Removes the segments that end at or before `before`, except those that this safekeeper or a reader still needs. Returns
    /// where the control file says that WAL begins. After an error the timeline goes on, and the call can be repeated.
    pub async fn trim(self: &Rc<Timeline>, before: Lsn) -> Result<Lsn> {
        if self.control.commit_lsn() <= before {
            self.persist_commit(1);
            self.settled().await;
        }
        let _turn = self.trimming.take().await;
        self.check_running()?;
        let begin = self.control.begin_after_trim(before.min(self.readers.needed_from()));
        self.acceptor.borrow_mut().trim(begin);
        trim::free(&self.dir, &self.control, self.wal_begin(), &self.context.counters).await?;
        self.catch_up_to(before);
        Ok(self.control.wal_begin().min(self.wal_begin()))
    }

    /// Start of the first segment. That of an untrimmed timeline may also have WAL from before the timeline's start.
    pub fn wal_begin(&self) -> Lsn {
        self.acceptor.borrow().wal_begin()
    }

    /// Fails if the WAL at `asked` is trimmed, or is being trimmed.
    pub fn check_kept(&self, asked: Lsn) -> Result<()> {
        let start = self.wal_begin();
        if asked < start { Err(Error::OutOfRange { asked, start, end: self.position().commit_lsn }) } else { Ok(()) }
    }

    /// Replaces the log with `wal`, the checked bytes of `jump`, if the acceptor agrees. Returns once that is durable.
    pub async fn jump(self: &Rc<Timeline>, jump: Jump, wal: &[u8]) -> Result<()> {
        self.ready().await?;
        let old_end = self.record_end();
        self.step(Incoming { bytes: wal, checked: None }, |acceptor, out| acceptor.jump(jump, out));
        self.ready().await?;
        if old_end < self.wal_begin() {
            let (id, begin) = (self.properties.timeline, jump.begin);
            info!("timeline {id}: a peer has trimmed the WAL after {old_end}, so the log here now begins at {begin}");
            self.trim(begin).await?;
        }
        Ok(())
    }

    /// See [`ironpage_consensus::Acceptor::may_adopt`].
    pub fn may_adopt(&self, term: Term) -> bool {
        self.acceptor.borrow().may_adopt(term)
    }

    /// Accepts a newer leader's history from a peer.
    pub fn adopt(self: &Rc<Timeline>, history: &TermHistory) {
        self.step(Incoming::default(), |acceptor, out| acceptor.adopt(history, out));
    }
}
