//! Keeps what only the data directory of a cleanly stopped server has, because WAL does not: statistics, free space
//! maps, and the rows of unlogged tables (decision 25).
//!
//! A stop keeps these files on its machine (`local`), and sends them as one `bundle` to the pageserver (`remote`). The
//! branch's next start takes them over if the WAL still ends where the server stopped. Otherwise the transaction and
//! relation numbers in them may mean something else. In both cases, that start removes its own copy and the pageserver's.
//! If `sums` show that its own copy is damaged, it takes the pageserver's.

mod bundle;
mod local;
mod remote;
mod sums;

pub use local::{has_kept, has_only_copy};

use crate::beside::beside;
use crate::commands::RELOAD;
use crate::error::{Error, Result};
use crate::forks::Forks;
use crate::paths::{DataDir, Paths};
use crate::sys::{Signals, Woken};
use crate::{files, log};
use ironpage_layout::wire::clean_stop::PIECE_BYTES_MAX;
use ironpage_layout::{Lsn, Term, TimelineId};
use ironpage_storage_client::{Identity, Peer};
use local::Note;
use remote::Remote;
use std::cell::Cell;
use std::io::{self, BufReader, BufWriter, Write};
use std::time::{Duration, Instant};

const WHAT: &str = "statistics, free space maps and unlogged tables";
/// How long a stop sends its bundle. `ironpage down` waits a minute for the whole stop.
const SENDING_MAX: Duration = Duration::from_secs(40);
/// How often a start without a local copy tries to get the bundle. The pageserver may be restarting.
const FETCH_ATTEMPTS: u32 = 3;
const FETCH_PAUSE: Duration = Duration::from_secs(1);
const MOVE_PAUSE: Duration = Duration::from_millis(200);

/// One run of a primary, from its start to its stop.
pub struct Run<'a> {
    pub data_dir: &'a DataDir,
    pub paths: &'a Paths,
    pub pageserver: Peer,
    pub identity: Identity,
    pub term: Term,
    pub signals: &'a Signals,
}

impl Run<'_> {
    /// Keeps the files of a server that just ended, if it shut down cleanly. Failures are only logged. Returns whether a
    /// signal asked the supervisor to stop meanwhile. `unready_at` is the start LSN of a server that never became ready.
    pub fn keep(&self, unready_at: Option<Lsn>) -> bool {
        let (began, signalled) = (Instant::now(), Cell::new(false));
        let give_up = || {
            let signal = self.signals.take();
            signalled.set(signalled.get() || signal.is_some_and(|signal| signal != RELOAD));
            if signal == Some(libc::SIGQUIT) {
                return Some("the endpoint must stop at once");
            }
            (began.elapsed() > SENDING_MAX).then_some("sending them takes too long")
        };
        match local::keep(self.data_dir, self.paths, self.identity.timeline, self.term, unready_at) {
            Ok(None) => log::write(log::Level::Warn, &format!("{WHAT} are discarded: Postgres did not shut down cleanly")),
            Ok(Some(note)) => match outlast_move(&give_up, || self.send(&note, &give_up)) {
                Ok(()) => {
                    log::write(log::Level::Info, &format!("the pageserver has {WHAT} for the branch's next start"));
                    if let Err(error) = (Note { is_sent: true, ..note }).write(self.paths) {
                        log::write(log::Level::Warn, &error.to_string());
                    }
                }
                Err(error) => {
                    log::write(log::Level::Warn, &format!("{WHAT} stay on this machine, for this endpoint only: {error}"))
                }
            },
            Err(error) => log::write(log::Level::Warn, &format!("{WHAT} are lost with this stop: {error}")),
        }
        signalled.get()
    }

    fn send(&self, note: &Note, give_up: remote::GiveUp) -> io::Result<()> {
        let mut out = BufWriter::with_capacity(PIECE_BYTES_MAX, Remote::connect(self, give_up)?);
        let sent = bundle::pack(note, &local::files_dir(self.paths), &mut out).and_then(|()| out.flush());
        // Dropping the writer would repeat a write that has failed.
        let (remote, _) = out.into_parts();
        sent.and_then(|()| remote.finish())
    }

    /// Moves the files of the branch's last stop into the new data directory, if they fit a server that starts at `start`.
    /// Returns whether it did. `forks` get the blocks that only those files know of. The only error is
    /// [`Error::Interrupted`], which leaves the files for the next start.
    pub fn take_over(&self, start: Lsn, forks: &mut Forks) -> Result<bool> {
        let note = self.find(start)?;
        // Each side flushes its disk. If only one copy goes before a crash, no server has run, so the other is still right.
        let (removed, taken) = beside(
            || Remote::connect(self, &|| None).and_then(Remote::remove),
            || local::take_over(self.data_dir, self.paths, note.as_ref(), forks),
        );
        if let Err(error) = removed {
            log::write(
                log::Level::Warn,
                &format!("the pageserver may keep an outdated copy of {WHAT} until the next stop: {error}"),
            );
        }
        if let Err(error) = taken {
            log::write(log::Level::Warn, &format!("{WHAT} of the last stop are lost: {error}"));
            return Ok(false);
        }
        let outcome = match note {
            Some(_) => "are as the last stop left them",
            None => "are reset, as after a crash: the branch has no usable copy from a clean stop",
        };
        log::write(log::Level::Info, &format!("{WHAT} {outcome}"));
        Ok(note.is_some())
    }

    /// Returns the note of the files to take over, once they are on this machine.
    fn find(&self, start: Lsn) -> Result<Option<Note>> {
        let log_unusable = |error: &Error| {
            log::write(log::Level::Warn, &format!("this machine's copy of {WHAT} is unusable: {error}"));
        };
        let mut note = Note::read(self.paths, self.identity.timeline, start).inspect_err(log_unusable).unwrap_or_default();
        let damaged = note.take_if(|note| note.verify(self.paths).inspect_err(log_unusable).is_err());
        let term_min = damaged.map_or(0, |note| note.term);
        // Without a term in between, no other server has run since that stop.
        if note.as_ref().is_some_and(|note| note.term.checked_add(1) == Some(self.term.0)) {
            return Ok(note);
        }
        let signalled = Cell::new(false);
        let give_up = || self.signals.take().inspect(|_| signalled.set(true)).map(|_| "interrupted");
        for attempt in 1..=FETCH_ATTEMPTS {
            let Err(error) = outlast_move(&give_up, || self.fetch(&mut note, start, term_min, &give_up)) else { break };
            if signalled.get() {
                return Err(Error::Interrupted);
            }
            if note.is_some() || attempt == FETCH_ATTEMPTS || error.kind() != remote::NO_ANSWER {
                let instead = if note.is_some() { "this machine's copy is used" } else { "they start empty" };
                log::write(log::Level::Warn, &format!("cannot get {WHAT} from the pageserver, so {instead}: {error}"));
                break;
            }
            if let Woken::Signal(_) = self.signals.wait(None, FETCH_PAUSE) {
                return Err(Error::Interrupted);
            }
        }
        Ok(note)
    }

    /// Brings the local copy, which `note` describes, in line with the pageserver's. The end of the WAL does not tell
    /// whether the local copy is current, because a server can run without getting any WAL to a quorum. A bundle from
    /// before `term_min` is known to be outdated.
    fn fetch(&self, note: &mut Option<Note>, start: Lsn, term_min: u64, give_up: remote::GiveUp) -> io::Result<()> {
        let mut remote = Remote::connect(self, give_up)?;
        let head = bundle::head(&mut remote)?;
        let ours = (self.identity.timeline, start);
        let why = head.as_ref().and_then(|head| {
            let outdated = (head.term.get() < term_min).then(|| "they are those of an earlier stop".into());
            misfit((TimelineId(head.timeline), Lsn(head.end_lsn.get())), ours).or(outdated)
        });
        why.iter().for_each(|why| log_discarded("the pageserver's", why));
        match head.filter(|_| why.is_none()) {
            None => {
                if note.take_if(|note| note.is_sent).is_some() {
                    log_discarded("this machine's", "the pageserver no longer has its copy, so another start may have used them");
                }
            }
            Some(head) if note.as_ref().is_some_and(|note| note.term >= head.term.get()) => {}
            Some(head) => {
                if note.take().is_some() {
                    log_discarded("this machine's", "the pageserver has those of a later stop");
                }
                local::remove_note(self.paths)
                    .and_then(|()| files::remove_if_there(&self.paths.kept()))
                    .map_err(io::Error::other)?;
                let rest = BufReader::with_capacity(PIECE_BYTES_MAX, remote);
                *note = Some(bundle::unpack(&head, rest, &local::files_dir(self.paths), &self.data_dir.owner)?);
                log::write(log::Level::Info, &format!("fetched {WHAT} from the pageserver"));
            }
        }
        Ok(())
    }
}

/// Repeats a transfer until the tenant has arrived at its new pageserver. Otherwise a start on another machine would lack the files.
fn outlast_move(give_up: remote::GiveUp, mut transfer: impl FnMut() -> io::Result<()>) -> io::Result<()> {
    let (began, mut has_said) = (Instant::now(), false);
    loop {
        match transfer() {
            Err(error) if error.kind() == remote::MOVING && began.elapsed() < SENDING_MAX && give_up().is_none() => {
                if !std::mem::replace(&mut has_said, true) {
                    log::write(log::Level::Info, &format!("{WHAT} wait for the tenant's move"));
                }
                std::thread::sleep(MOVE_PAUSE)
            }
            done => return done,
        }
    }
}

/// Why files that a stop kept at one timeline and end of its WAL do not fit a start at another, if they do not.
fn misfit(stop: (TimelineId, Lsn), start: (TimelineId, Lsn)) -> Option<String> {
    if stop.0 != start.0 {
        return Some(format!("they belong to timeline {}, and the branch is now timeline {}", stop.0, start.0));
    }
    (stop.1 != start.1).then(|| format!("the WAL ended at {} when they were kept, and now ends at {}", stop.1, start.1))
}

fn log_discarded(whose: &str, why: &str) {
    log::write(log::Level::Warn, &format!("{whose} copy of {WHAT} is discarded: {why}"));
}
