//! What a supervisor says about its endpoint, for every other command to read.

use crate::api::text;
use crate::error::{AtPath, Error, Result};
use crate::files;
use crate::paths::Paths;
use crate::process::Process;
use ironpage_layout::{Lsn, Term, TimelineId};
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// How long a supervisor tries to get its lock. Commands that look for a supervisor hold this lock for microseconds.
const HOLD_PATIENCE: Duration = Duration::from_millis(100);
/// A file in the data directory, with one line: term and commit LSN. The walproposer writes it (compute-ext/shim/stalled.c).
const STALLED_FILE: &str = "ironpage.stalled";
const STALLED_BYTES_MAX: u64 = 64;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// Wins a term, takes the base backup, waits for Postgres to accept connections.
    Starting,
    /// Waits before the next start, because Postgres keeps crashing soon after its starts.
    Pausing,
    Running,
    Stopping,
    Stopped,
    /// Another endpoint took over the branch: this one stays down until it is started by a user.
    Fenced,
    /// It cannot start; the message says why.
    Failed,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct State {
    pub phase: Phase,
    pub supervisor: Process,
    pub postmaster: Option<Process>,
    pub term: u64,
    pub data_dir: Option<PathBuf>,
    /// The timeline that a primary writes to. Its branch may have another name by now.
    #[serde(default, with = "text::option")]
    pub timeline: Option<TimelineId>,
    /// What it waits for, or why it is not running.
    pub message: String,
    /// Something that its user should put right, although it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Whether its Postgres goes on committing when its branch moves to other safekeepers. Those of earlier releases do not.
    #[serde(default)]
    pub follows_members: bool,
    /// With TLS: the safekeepers to which its Postgres has no connection. Others may reach them, while they refuse its token.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unconnected: Vec<SocketAddr>,
    /// Where the supervisor serves metrics, or keeps trying to. `None` if the supervisor is of an earlier release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<SocketAddr>,
    /// The placement number that has made the supervisor give up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub later_placement: Option<u32>,
}

impl State {
    /// The last state that a supervisor wrote; `None` before the first start.
    pub fn read(paths: &Paths) -> Result<Option<State>> {
        files::read_json_of_this_boot(&paths.state)
    }

    pub fn write(&self, paths: &Paths) -> Result<()> {
        files::write_json(&paths.state, self, paths.lasting)
    }

    /// Whether the endpoint accepts connections, as far as the last state and the process table say.
    pub fn is_up(&self) -> bool {
        self.phase == Phase::Running && self.postmaster.as_ref().is_some_and(Process::is_alive)
    }
}

/// Fails if the disk has no room for a state. A supervisor ends at once then, and its log may have no room for the reason.
pub fn check_room(paths: &Paths) -> Result<()> {
    let probe = paths.state.with_extension("probe");
    match files::replace(&probe, b"\n", 0o600, files::Lasting::ThisBoot) {
        Err(Error::File { source, .. }) if matches!(source.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            Err(Error::Refused(format!("cannot write {}: {source}. Free space, and try again", paths.state.display())))
        }
        _ => files::remove_if_there(&probe),
    }
}

/// How far the endpoint's running or crashed Postgres had acknowledged commits when it lost its quorum. It has acknowledged none
/// beyond this, apart from those with `synchronous_commit = off`. `None` if it has a quorum, or if nothing is known.
pub fn committed_without_quorum(state: &State) -> Option<(Term, Lsn)> {
    let path = state.data_dir.as_ref()?.join(STALLED_FILE);
    let text = String::from_utf8(files::read_untrusted(&path, STALLED_BYTES_MAX).ok()?).ok()?;
    // Without its line end, the file is cut off, and its LSN would be too low.
    let (term, lsn) = text.strip_suffix('\n')?.split_once(' ')?;
    let (term, lsn) = (term.parse().ok()?, lsn.parse().ok()?);
    (term == state.term).then_some((Term(term), lsn))
}

/// A supervisor holds this lock while it lives, so there is never a second one.
pub struct SupervisorLock(File);

impl SupervisorLock {
    /// Whether the lock's file is removed, or the state is removed or damaged. Commands would then take the endpoint for stopped.
    pub fn has_lost_files(&self, paths: &Paths) -> bool {
        !files::is_at(&self.0, &paths.lock) || !matches!(State::read(paths), Ok(Some(_)))
    }
}

/// Takes the supervisor's lock. `None` if another supervisor holds it.
pub fn hold(paths: &Paths) -> Result<Option<SupervisorLock>> {
    // Reading the file is enough for a lock. A supervisor with a user of its own may need that, and other users must not.
    let create = |_| File::options().write(true).create(true).truncate(false).mode(0o600).open(&paths.lock);
    let open = || File::open(&paths.lock).or_else(create).at("open", &paths.lock);
    let mut file = open()?;
    let mut deadline = Instant::now() + HOLD_PATIENCE;
    loop {
        match file.try_lock() {
            // The previous lock holder may have removed the file with its endpoint. A lock on a removed file locks nothing.
            Ok(()) if files::is_at(&file, &paths.lock) => return Ok(Some(SupervisorLock(file))),
            Ok(()) => file = open()?,
            // Only commands that look for a supervisor hold the lock, one of them for long because it was not scheduled.
            Err(fs::TryLockError::WouldBlock) if file.try_lock_shared().is_ok() => {
                file.unlock().at("unlock", &paths.lock)?;
                deadline = Instant::now() + HOLD_PATIENCE;
                std::thread::sleep(Duration::from_millis(1));
            }
            Err(fs::TryLockError::WouldBlock) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(1)),
            Err(fs::TryLockError::WouldBlock) => return Ok(None),
            Err(fs::TryLockError::Error(error)) => return Err(error).at("lock", &paths.lock),
        }
    }
}

/// Whether a supervisor lives.
pub fn is_supervised(paths: &Paths) -> Result<bool> {
    match File::open(&paths.lock) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error).at("open", &paths.lock),
        Ok(file) => match file.try_lock_shared() {
            Ok(()) => Ok(false),
            Err(fs::TryLockError::WouldBlock) => Ok(true),
            Err(fs::TryLockError::Error(error)) => Err(error).at("lock", &paths.lock),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_note_of_the_last_term_says_how_far_commits_were_acknowledged() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let supervisor = Process::of(std::process::id() as i32).unwrap();
        let earlier_release =
            serde_json::json!({ "phase": "running", "supervisor": supervisor, "term": 7, "data_dir": dir, "message": "" });
        let state: State = serde_json::from_value(earlier_release).unwrap();
        assert!(!state.follows_members);
        assert_eq!(committed_without_quorum(&state), None);
        let cases = [("7 1/2A8\n", Some((Term(7), Lsn(0x1_0000_02A8)))), ("7 1/2A", None), ("6 1/2A8\n", None), ("", None)];
        for (text, wanted) in cases {
            fs::write(dir.join(STALLED_FILE), text).unwrap();
            assert_eq!(committed_without_quorum(&state), wanted, "{text}");
        }
    }

    #[test]
    fn checking_for_a_supervisor_does_not_keep_one_from_starting() {
        let temp = tempfile::tempdir().unwrap();
        let lock = temp.path().join("lock");
        let paths = Paths { dir: PathBuf::new(), log: PathBuf::new(), state: PathBuf::new(), lock, ..Paths::of_nobody() };
        std::thread::scope(|scope| {
            let looking = scope.spawn(|| {
                for _ in 0..20_000 {
                    is_supervised(&paths).unwrap();
                }
            });
            while !looking.is_finished() {
                assert!(hold(&paths).unwrap().is_some());
            }
        });
        let held = hold(&paths).unwrap();
        assert!(held.is_some() && is_supervised(&paths).unwrap());
        assert!(hold(&paths).unwrap().is_none(), "there is never a second one");
    }
}
