//! Receives the source's WAL into the log, and checks record by record that it continues what is there.

use crate::checksums::Checksum;
use crate::config::Config;
use crate::error::{Error, Result};
use crate::import::read_wal;
use crate::lag::Lag;
use crate::lineage::Lineage;
use crate::log::{info, warn};
use crate::slot::{self, Moved};
use crate::source::{NO_SUCH_FILE, Said, Source};
use crate::state::Store;
use crate::wal::{WalLog, put_on_our_timeline};
use ironpage_layout::Lsn;
use ironpage_layout::crc::crc32c_append;
use ironpage_layout::lsn::WAL_SEGMENT_SIZE;
use ironpage_layout::postgres::wal::{Next, WalError, WalStream};
use std::io::Read;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How many received bytes may be uncommitted. The rest waits at the source, where the slot keeps it.
const UNCOMMITTED_MAX: u64 = 32 << 20;
/// The source hears from us at least this often. It asks for an answer itself when half of its wal_sender_timeout is
/// over (WalSndKeepaliveIfNecessary, walsender.c).
const ANSWER_EVERY: Duration = Duration::from_secs(1);
/// The same while we read nothing from the source, and so cannot see its requests.
const ANSWER_UNASKED_EVERY: Duration = Duration::from_millis(200);
/// A source that wants to shut down waits until all that it sent is confirmed (WalSndDone, walsender.c). So we leave it
/// if nothing was committed for this time, and it asked more than this many times meanwhile. Its slot keeps the rest.
const PATIENCE: Duration = Duration::from_secs(10);
const ASKED_MAX: u32 = 50;
/// A source that answers no ping for this time hangs. TCP does not notice that, because its kernel still answers.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Pauses between attempts to reach the source: doubled from the first to the last.
const RETRY_FIRST: Duration = Duration::from_millis(200);
const RETRY_LAST: Duration = Duration::from_secs(5);

/// The state of the connection to the source.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SourceState {
    Connecting,
    Streaming,
    /// The source is tried again.
    Away {
        why: String,
        since: Instant,
    },
    /// The source cannot be followed any further, for this reason.
    Refused(String),
}

/// What the stream and the leader share.
#[derive(Debug)]
pub struct Inner {
    pub log: WalLog,
    /// A quorum has all WAL before this.
    pub commit: Lsn,
    /// End of the source's WAL as it last said.
    pub source_end: Lsn,
    pub lag: Lag,
    pub state: SourceState,
    /// Why the slot at the source does not move forward; empty if it does.
    pub slot_trouble: String,
    /// Nobody takes from the log any more.
    abandoned: bool,
}

#[derive(Debug)]
pub struct Shared {
    inner: Mutex<Inner>,
    moved: Condvar,
}

impl Shared {
    pub fn new(log: WalLog, commit: Lsn, lag: Lag) -> Shared {
        let (source_end, state) = (Lsn::INVALID, SourceState::Connecting);
        let inner = Inner { log, commit, source_end, lag, state, slot_trouble: String::new(), abandoned: false };
        Shared { inner: Mutex::new(inner), moved: Condvar::new() }
    }

    pub fn lock(&self) -> MutexGuard<'_, Inner> {
        // Nothing in there is left half done by a panic.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns up to where the source may be told that its WAL is safe. An error if nobody takes from the log any more.
    fn commit(&self) -> Result<Lsn> {
        let inner = self.lock();
        if inner.abandoned {
            return Err(Error::Source("its stream is not wanted any more".into()));
        }
        Ok(inner.commit)
    }

    /// Notes that more is committed, which may make room for more WAL.
    pub fn committed(&self, commit: Lsn) {
        let mut inner = self.lock();
        inner.commit = inner.commit.max(commit);
        let commit = inner.commit;
        // A new connection first compares the source's WAL with all of the log.
        if inner.state == SourceState::Streaming {
            inner.log.trim(commit);
        }
        drop(inner);
        self.moved.notify_all();
    }

    /// Waits until the source streams and more than `known` is committed. Returns the new commit position, or `None`
    /// once the log is abandoned.
    pub fn wait_committed(&self, known: Lsn) -> Option<Lsn> {
        let is_old = |inner: &mut Inner| !inner.abandoned && (inner.commit <= known || inner.state != SourceState::Streaming);
        let inner = self.moved.wait_while(self.lock(), is_old).unwrap_or_else(PoisonError::into_inner);
        (!inner.abandoned).then_some(inner.commit)
    }

    /// Returns after `time`, or once the log is abandoned.
    pub fn pause(&self, time: Duration) {
        let waited = self.moved.wait_timeout_while(self.lock(), time, |inner| !inner.abandoned);
        drop(waited.unwrap_or_else(PoisonError::into_inner));
    }

    /// Notes why the slot does not move forward. Returns whether that is news.
    pub fn set_slot_trouble(&self, trouble: &str) -> bool {
        let mut inner = self.lock();
        let is_news = inner.slot_trouble != trouble;
        if is_news {
            inner.slot_trouble = trouble.to_string();
        }
        is_news
    }

    /// Ends the stream soon, or at once if the other end of [`Stream::wake`] is closed as well.
    pub fn abandon(&self) {
        self.lock().abandoned = true;
        self.moved.notify_all();
    }
}

/// The thread that reads from the source.
pub struct Stream {
    pub config: Config,
    pub store: Arc<Store>,
    pub system_id: u64,
    pub shared: Arc<Shared>,
    /// Checks the records, and stands where the log ends.
    pub checker: WalStream,
    /// The segments before this have their checksums.
    pub summed: Lsn,
    /// Readable whenever there is something to confirm.
    pub wake: UnixStream,
    /// Wakes the leader when there is something new.
    pub notify: Box<dyn Fn() + Send>,
}

impl Stream {
    /// Follows until the source is refused, or the log abandoned.
    pub fn run(mut self) {
        let (mut pause, mut resume, mut moved) = (RETRY_FIRST, None, None);
        loop {
            let end_before = self.shared.lock().log.end();
            let error = match self.follow(resume.take(), &mut moved) {
                Ok(at) => {
                    resume = Some(at);
                    // The short pause is for a source that ends its timeline again and again.
                    std::thread::sleep(RETRY_FIRST);
                    continue;
                }
                Err(error) => error,
            };
            let mut inner = self.shared.lock();
            if inner.abandoned {
                return;
            }
            if inner.log.end() > end_before {
                pause = RETRY_FIRST;
            }
            if !error.passes() {
                warn(&error.to_string());
                inner.state = SourceState::Refused(error.to_string());
                drop(inner);
                (self.notify)();
                return;
            }
            let (why, now) = (error.to_string(), Instant::now());
            match &mut inner.state {
                SourceState::Away { why: known, .. } if *known == why => {}
                SourceState::Away { why: known, .. } => {
                    warn(&why);
                    *known = why;
                }
                state => {
                    warn(&why);
                    *state = SourceState::Away { why, since: now };
                }
            }
            drop(inner);
            (self.notify)();
            std::thread::sleep(pause);
            pause = (pause * 2).min(RETRY_LAST);
        }
    }

    /// One connection, to its end. Returns where the next one resumes, if the source continues on another timeline or
    /// at a later segment. `moved` has the slot that was made at a new server, until that server has proved to continue the log.
    fn follow(&mut self, resume: Option<Lsn>, moved: &mut Option<Moved>) -> Result<Lsn> {
        let mut source = Source::connect(&self.config.settings.source)?;
        // The source may never send the rest of a record that it has begun.
        self.checker.rewind();
        let (oldest, received) = {
            let mut inner = self.shared.lock();
            inner.log.forget_incomplete();
            (inner.log.start(), inner.log.end())
        };
        self.shared.commit()?;
        let (lineage, made) = self.check_source(&mut source, received)?;
        *moved = moved.take().or(made);
        let kept_from = source.slot(&self.config.settings.slot)?.flatten();
        let at = resume.unwrap_or_else(|| compared_from(received, kept_from));
        let compared = self.compare_checksums(&lineage, at, oldest);
        let mut at = at.min(received).segment_start().max(oldest);
        let outcome = match compared.and_then(|()| self.stream(source, &lineage, &mut at)) {
            Ok(()) => Ok(at),
            // The source has removed a segment that was only wanted for the comparison.
            Err(Error::SourceSays { sqlstate, .. }) if sqlstate == NO_SUCH_FILE && at < received.segment_start() => {
                Ok(at + WAL_SEGMENT_SIZE)
            }
            // The source notices missing WAL only when it has to send it, and waiting cannot help.
            Err(Error::SourceSays { sqlstate, message }) if sqlstate == NO_SUCH_FILE => {
                let end = self.shared.lock().log.end();
                // A slot that the follower has just made at a new server is expected to begin late.
                let replacement = if moved.is_none() { slot::replacement(&self.config, kept_from, end) } else { None };
                Err(removed_wal(&message, end, replacement, &self.config.settings.tenant))
            }
            Err(error) => Err(error),
        };
        if self.shared.lock().log.end() > received {
            *moved = None;
        }
        if let Some(moved) = moved.take_if(|_| outcome.as_ref().is_err_and(|error| !error.passes())) {
            slot::move_back(&self.config, &self.store, moved);
        }
        outcome
    }

    /// Compares the source's segments that have WAL between `from` and `until` with the received ones.
    fn compare_checksums(&self, lineage: &Lineage, from: Lsn, until: Lsn) -> Result<()> {
        for known in self.store.get().checksums.into_iter().filter(|it| it.end() > from && Lsn(it.begin) < until) {
            let mut crc = 0;
            let read = read_wal(&self.config, lineage, Lsn(known.begin), &mut |begin, bytes| {
                let left = known.end().since(begin) as usize;
                crc = crc32c_append(crc, bytes.get(..left).unwrap_or(bytes));
                Ok(bytes.len() >= left)
            });
            match read {
                Ok(()) if crc != known.crc => return Err(other_history(Lsn(known.begin))),
                Err(Error::SourceSays { sqlstate, .. }) if sqlstate == NO_SUCH_FILE => {}
                read => read?,
            }
        }
        Ok(())
    }

    /// Receives what a checked source sends from `at` on, until the connection or the source's timeline ends. Moves `at` along.
    fn stream(&mut self, mut source: Source, lineage: &Lineage, at: &mut Lsn) -> Result<()> {
        if !self.has_room() {
            return Err(nothing_is_committed());
        }
        let received = self.shared.lock().log.end();
        let (timeline, source_end) = (lineage.stream_from(*at), source.identify()?.wal_end);
        source.start_replication(timeline, *at)?;
        info(&format!("the source streams WAL from {received} on, on timeline {timeline}"));
        let mut acknowledged = Lsn::INVALID;
        let (mut acknowledged_at, mut heard_at) = (Instant::now(), Instant::now());
        let (mut moved_at, mut asked_since) = (Instant::now(), 0);
        loop {
            let said = source.next(Some(self.wake.as_fd()), ANSWER_EVERY / 2)?;
            let (mut asked, is_silent) = (false, matches!(said, Said::Nothing));
            match said {
                Said::Wal(wal) => {
                    if wal.begin != *at {
                        return Err(Error::Source(format!("it sent WAL from {} where {at} was next", wal.begin)));
                    }
                    *at = wal.begin + wal.bytes().len() as u64;
                    self.take(wal.begin, wal.bytes(), lineage)?;
                    self.note_streaming(*at);
                    self.saw_end(wal.wal_end);
                    self.wait_for_room(&mut source)?;
                }
                Said::Keepalive { wal_end, reply } => {
                    asked = reply;
                    self.saw_end(wal_end);
                }
                Said::Nothing => {}
                Said::Ended { next_timeline: Some(next) } => {
                    info(&format!("the source continues on timeline {next}"));
                    return Ok(());
                }
                Said::Ended { next_timeline: None } => return Err(Error::Source("it ended the stream: it shuts down".into())),
            }
            // A source that has more to send may still find that it has removed it.
            if *at >= source_end {
                self.note_streaming(*at);
            }
            if !is_silent {
                heard_at = Instant::now();
            } else if heard_at.elapsed() > SILENCE_MAX {
                return Err(Error::Source(format!("its walsender has not answered for {} s", SILENCE_MAX.as_secs())));
            }
            drain(&mut self.wake);
            let commit = self.shared.commit()?;
            if commit > acknowledged || commit >= *at {
                (moved_at, asked_since) = (Instant::now(), 0);
            }
            if asked && asked_since == 0 {
                moved_at = Instant::now();
            }
            asked_since += u32::from(asked);
            if asked_since > ASKED_MAX && moved_at.elapsed() > PATIENCE {
                return Err(nothing_is_committed());
            }
            if asked || commit > acknowledged || acknowledged_at.elapsed() > ANSWER_EVERY {
                if heard_at.elapsed() > ANSWER_EVERY { source.ping(commit) } else { source.acknowledge(commit) }?;
                (acknowledged, acknowledged_at) = (commit, Instant::now());
            }
        }
    }

    /// Notes that the source really streams. A source that has removed the WAL says so only after the stream began.
    /// The comparison must be over too, because the slot moves from now on.
    fn note_streaming(&self, at: Lsn) {
        let mut inner = self.shared.lock();
        if inner.state != SourceState::Streaming && at >= inner.log.end() {
            inner.state = SourceState::Streaming;
            drop(inner);
            self.shared.moved.notify_all();
            (self.notify)();
        }
    }

    /// Takes WAL from `begin` on. The part that is here already must be the same, and the new part must continue its records.
    fn take(&mut self, begin: Lsn, bytes: &[u8], lineage: &Lineage) -> Result<()> {
        let mut bytes = bytes.to_vec();
        put_on_our_timeline(begin, &mut bytes, lineage)?;
        let mut inner = self.shared.lock();
        let end = inner.log.received();
        let known = end.since(begin).min(bytes.len() as u64) as usize;
        let (again, new) = bytes.split_at(known);
        if !again.is_empty() && inner.log.get(begin, known) != Some(again) {
            let differs =
                inner.log.get(begin, known).unwrap_or_default().iter().zip(again).position(|(ours, theirs)| ours != theirs);
            return Err(other_history(begin + differs.unwrap_or(0) as u64));
        }
        if new.is_empty() {
            return Ok(());
        }
        drop(inner);
        let broken = |error: WalError, at: Lsn| {
            Error::Refused(format!(
                "the source's WAL does not continue what was received before {at}: {error}. It is not the server that was \
                 followed until now, or it was restored; branches of what was received stay usable. Follow it anew into another \
                 tenant"
            ))
        };
        self.checker.feed(end, new).map_err(|error| broken(error, end))?;
        let outcome = loop {
            let at = self.checker.record_end();
            match self.checker.next_record().map_err(|error| broken(error, at))? {
                Next::Record(_) => {}
                Next::NeedBytes => break Ok(()),
                Next::EndOfWal => break Err(Error::Source(format!("it sent zeros where WAL from {at} on was due"))),
            }
        };
        // Do this before returning an error too, so that the log and its checker stand at the same record.
        let record_end = self.checker.record_end();
        inner = self.shared.lock();
        inner.log.append(new, record_end);
        let first = Checksum::of(&inner.log, self.summed.max(inner.log.start()));
        let checksums: Vec<_> = std::iter::successors(first, |last| Checksum::of(&inner.log, last.end())).collect();
        drop(inner);
        (self.notify)();
        if let Some(last) = checksums.last() {
            self.summed = last.end();
            // A full disk must not keep us from following.
            if let Err(error) = self.store.update(|state| checksums.iter().for_each(|it| it.append_to(&mut state.checksums))) {
                warn(&format!("the checksum of a segment is not kept: {error}"));
            }
        }
        outcome
    }

    fn saw_end(&self, end: Lsn) {
        let mut inner = self.shared.lock();
        inner.source_end = inner.source_end.max(end);
        let (end, now) = (inner.source_end, Instant::now());
        inner.lag.seen(end, now);
    }

    /// Checks that the source is the server that was followed until now, or one that took over from it, and that it has
    /// all received WAL. Returns the timelines of its WAL, and the slot if it was made there just now.
    fn check_source(&self, source: &mut Source, received: Lsn) -> Result<(Lineage, Option<Moved>)> {
        let identity = source.identify()?;
        if identity.system_id != self.system_id {
            return Err(Error::Refused(format!(
                "the source is another cluster: its system identifier is {}, that of what was followed until now {}. Does the \
                 connection string still name the right server? To follow this one too, use another tenant",
                identity.system_id, self.system_id
            )));
        }
        let lineage = source.lineage(identity.timeline)?;
        if let Some(parting) = lineage.parts_from(&self.store.get().lineage).filter(|parting| received > *parting) {
            return Err(lacks_wal(&lineage, parting, received, &self.config.settings.tenant));
        }
        self.saw_end(identity.wal_end);
        if identity.wal_end < received {
            // A standby that has just started may not have replayed again what it had.
            let standby = source.show("in_hot_standby")? == "on";
            let why = format!("its WAL ends at {}, and {received} was received from it", identity.wal_end);
            return Err(if standby {
                Error::Source(format!("it is a standby that has not caught up yet: {why}"))
            } else {
                Error::Refused(format!(
                    "the source was restored to an earlier state: {why}. Branches of what was received stay usable; follow it anew into \
                     another tenant"
                ))
            });
        }
        let moved = slot::check(&self.config, &self.store, source, identity.timeline)?;
        self.store.update(|state| state.lineage = lineage.clone())?;
        Ok((lineage, moved))
    }

    /// Whether more may be received. If one record is larger than the limit, its rest must come, because it is
    /// committed as a whole.
    fn has_room(&self) -> bool {
        let inner = self.shared.lock();
        inner.log.received().since(inner.commit) <= UNCOMMITTED_MAX || self.checker.record_end() <= inner.commit
    }

    /// Stops reading while too much is uncommitted. The source still hears from us, but not for longer than PATIENCE.
    fn wait_for_room(&self, source: &mut Source) -> Result<()> {
        let (mut commit, mut moved_at) = (self.shared.commit()?, Instant::now());
        while !self.has_room() {
            let inner = self.shared.lock();
            let waited = self
                .shared
                .moved
                .wait_timeout_while(inner, ANSWER_UNASKED_EVERY, |inner| inner.commit == commit && !inner.abandoned);
            drop(waited.unwrap_or_else(PoisonError::into_inner));
            let now = self.shared.commit()?;
            if now > commit {
                (commit, moved_at) = (now, Instant::now());
            }
            if moved_at.elapsed() > PATIENCE {
                return Err(nothing_is_committed());
            }
            source.acknowledge(commit)?;
        }
        Ok(())
    }
}

/// Returns a position in the first segment to request again, and to compare with what was received.
///
/// A source that goes back to a copy of its disk keeps its timeline, and its new records may end where the old ones did. But
/// its slot goes back too, to `kept_from`, and the histories part after that.
fn compared_from(received: Lsn, kept_from: Option<Lsn>) -> Lsn {
    Lsn(received.0.saturating_sub(1)).min(kept_from.unwrap_or(received))
}

fn nothing_is_committed() -> Error {
    Error::Source("the follower waits until the safekeepers have what was received; the source's slot keeps the rest".into())
}

/// The error for a server that took over without having all WAL: the rest of what was received exists only here.
fn lacks_wal(lineage: &Lineage, parting: Lsn, received: Lsn, tenant: &str) -> Error {
    Error::Refused(format!(
        "the source, on timeline {}, does not have all WAL that was received. A promotion or a restore to a point in time \
         changed its history from {parting} on, and WAL up to {received} was received here. Branches of what was received stay \
         usable. What to do: name a server that has all of it, `ironpage follow postgres://... --tenant {tenant}`, or follow \
         this one anew into another tenant",
        lineage.timeline()
    ))
}

/// Empties the socket that woke us.
fn drain(wake: &mut UnixStream) {
    let mut scrap = [0; 64];
    while matches!(wake.read(&mut scrap), Ok(read) if read == scrap.len()) {}
}

fn other_history(at: Lsn) -> Error {
    Error::Refused(format!(
        "the source's WAL differs at {at} from what was received: it was restored or replaced since. Branches of what was received \
         stay usable; follow it anew into another tenant"
    ))
}

/// The error for a source that has removed WAL. `replacement` says what happened to the slot, if that is the cause.
fn removed_wal(message: &str, received: Lsn, replacement: Option<String>, tenant: &str) -> Error {
    let cause = match replacement {
        Some(what) => format!(
            "{what}. A new slot cannot bring removed WAL back; `ironpage follow --stop {tenant} --drop-slot` drops it. To prevent \
             this, leave the follower's slot alone, although the source shows it as inactive"
        ),
        None => {
            "To prevent this, let the source's max_slot_wal_keep_size cover the longest time that a follower may be away, and \
                 the wal_keep_size of standbys the time until the follower gets the address of a promoted one"
                .into()
        }
    };
    Error::Refused(format!(
        "cannot continue following the source from {received}: it has removed WAL that was not received yet ({message}). Branches \
         of what was received stay usable; follow it anew into another tenant. {cause}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_removes_no_wal_that_a_new_connection_still_compares() {
        let start = Lsn(WAL_SEGMENT_SIZE);
        let shared = Shared::new(WalLog::new(start, vec![0; 80 << 20]), start, Lag::new(Instant::now()));
        let end = shared.lock().log.end();
        shared.committed(end);
        assert_eq!(shared.lock().log.start(), start);
        shared.lock().state = SourceState::Streaming;
        shared.committed(end);
        assert!(shared.lock().log.start() > start);
    }
}
