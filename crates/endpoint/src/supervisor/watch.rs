//! Watches a running Postgres: passes signals on, notices when it is ready, and says how it ended.

use super::{End, Primary, Supervisor, bar_further_starts};
use crate::commands::RELOAD;
use crate::error::{Error, Result};
use crate::paths::DataDir;
use crate::process::{self, Process};
use crate::runs::Stopwatch;
use crate::shared_memory::SharedMemory;
use crate::state::Phase;
use crate::sys::{PidFd, Woken};
use crate::{log, own_settings, postgres, server};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ExitStatus};
use std::time::{Duration, Instant};

/// How often the settings of a read-only endpoint are looked at while Postgres runs.
const KEEP_CONF_EVERY: Duration = Duration::from_millis(500);
/// How often the length of the log is checked while Postgres runs.
const KEEP_LOG_SHORT_EVERY: Duration = Duration::from_secs(60);
/// How long an immediate shutdown may take. The postmaster kills its children after 5 s (SIGKILL_CHILDREN_AFTER_SECS, postmaster.c).
const QUIT_MAX: Duration = Duration::from_secs(10);

impl Supervisor {
    /// Waits until Postgres ends. Calls `on_ready` when it accepts connections. As soon as `pointless` returns a
    /// reason, Postgres is stopped, which counts as a crash.
    pub(super) fn watch(
        &mut self,
        mut child: Child,
        data_dir: &DataDir,
        on_ready: impl Fn(Instant),
        pointless: impl Fn() -> Option<&'static str>,
    ) -> Result<End> {
        let pid = child.id();
        self.state.postmaster = Process::of(pid as i32);
        let reason = self.wait_reason.take().inspect(|reason| log::write(log::Level::Warn, reason));
        self.say(Phase::Starting, reason.as_deref().unwrap_or("waiting for postgres to accept connections"));
        let held =
            PidFd::open(pid as i32).map_err(|source| Error::Program { program: self.programs.postgres("postgres"), source })?;
        let mut ready_since: Option<Instant> = None;
        let (mut stopping, mut shared_memory) = (false, None);
        let (mut ended_because, mut is_reload_due) = (None, false);
        let (mut log_checked, mut stopwatch) = (Instant::now(), None);
        let mut quit_at = None;
        loop {
            if ended_because.is_none()
                && let Some(why) = pointless()
            {
                ended_because = Some(why);
                let _ = held.signal(libc::SIGQUIT);
                quit_at.get_or_insert_with(Instant::now);
            }
            let is_ending = stopping || ended_because.is_some();
            let timeout = if ready_since.is_some() || is_ending { KEEP_CONF_EVERY } else { Duration::from_millis(2) };
            let woken = self.signals.wait(Some(&held), timeout);
            if is_ending && woken == Woken::Timeout {
                help_to_end(pid as i32, &held, quit_at);
            }
            match woken {
                Woken::ProcessEnded => break,
                // A postmaster that is not ready may not have a handler yet.
                Woken::Signal(RELOAD) if ready_since.is_none() => is_reload_due = true,
                Woken::Signal(RELOAD) => drop(held.signal(libc::SIGHUP)),
                Woken::Signal(signal) => {
                    // Fast shutdown, or immediate (pmdie, postmaster.c).
                    let forwarded = if signal == libc::SIGQUIT { libc::SIGQUIT } else { libc::SIGINT };
                    let _ = held.signal(forwarded);
                    if forwarded == libc::SIGQUIT {
                        quit_at.get_or_insert_with(Instant::now);
                    }
                    stopping = true;
                    self.say(Phase::Stopping, "waiting for postgres to end");
                }
                Woken::Timeout if ready_since.is_some() => {
                    self.keep_settings(data_dir);
                    self.restore_files();
                    let unconnected = self.endpoint.credentials.as_ref().map(|_| self.monitor.unconnected()).unwrap_or_default();
                    if self.untold || unconnected != self.state.unconnected {
                        self.state.unconnected = unconnected;
                        self.tell();
                    }
                    if log_checked.elapsed() > KEEP_LOG_SHORT_EVERY {
                        log_checked = Instant::now();
                        // A log that stays long, for example on a full disk, does not matter to the endpoint.
                        let _ = log::keep_short(&self.endpoint.paths.log);
                    }
                }
                Woken::Timeout => {
                    if !stopping && postgres::is_ready(&data_dir.path, pid) {
                        let now = Instant::now();
                        ready_since = Some(now);
                        stopwatch = Stopwatch::start(&self.endpoint, &self.state.supervisor, self.monitor.clone());
                        bar_further_starts(data_dir);
                        let (programs, paths) = (self.programs.clone(), self.endpoint.paths.clone());
                        std::thread::spawn(move || server::save(&programs, &paths));
                        shared_memory = SharedMemory::of(data_dir);
                        if is_reload_due {
                            let _ = held.signal(libc::SIGHUP);
                        }
                        on_ready(now);
                        self.say(Phase::Running, "");
                    }
                }
            }
        }
        drop(stopwatch);
        let status = child.wait().map_err(|source| Error::Program { program: self.programs.postgres("postgres"), source })?;
        self.state.postmaster = None;
        if ready_since.is_none() {
            bar_further_starts(data_dir);
        }
        self.keep_settings(data_dir);
        if status.signal().is_some() {
            shared_memory.iter().for_each(SharedMemory::remove);
        }
        // A Postgres that could not start, for example because of a setting, has left the files as the last stop did.
        // If it got none, its empty tables must not outrank the copy that another machine may have.
        // A shutdown that this supervisor did not ask for, as by pg_ctl, may be clean too.
        if let Some(Primary { identity, start, took_over }) = self.primary.take()
            && (ready_since.is_some() || took_over)
        {
            stopping |= self.clean_stop(data_dir, identity).keep(ready_since.is_none().then_some(start));
        }
        if stopping {
            log::write(log::Level::Info, &format!("stopped: postgres {}", in_words(status)));
            return Ok(End::Stopped);
        }
        if data_dir.path.join("ironpage.fenced").symlink_metadata().is_ok() {
            return Err(Error::Fenced("another endpoint took over the branch".into()));
        }
        let how = match ended_because {
            Some(why) => format!("was stopped: {why}"),
            None => in_words(status),
        };
        Ok(End::Crashed { ran: ready_since.map(|ready| ready.elapsed()), how })
    }

    /// Keeps what ALTER SYSTEM set on a read-only endpoint. On a primary, such settings belong to the branch.
    fn keep_settings(&mut self, data_dir: &DataDir) {
        if self.endpoint.at.is_some() {
            self.note_kept(own_settings::keep(&data_dir.path, &self.endpoint.paths));
        }
    }

    /// Does the same for the data directories of earlier starts.
    pub(super) fn keep_last_settings(&mut self) {
        for path in self.endpoint.paths.data_dirs() {
            self.note_kept(own_settings::keep_last(&path, &self.endpoint.paths));
        }
    }

    /// Says once if what ALTER SYSTEM set could not be kept.
    fn note_kept(&mut self, kept: Result<()>) {
        let unkept = kept.err().map(|error| error.to_string());
        if let Some(error) = &unkept
            && unkept != self.unkept
        {
            log::write(log::Level::Warn, &format!("what ALTER SYSTEM set may be lost at the next start: {error}"));
        }
        self.unkept = unkept;
    }
}

/// A frozen process would hold up a shutdown forever. `quit_at` is when an immediate one began.
fn help_to_end(pid: i32, postmaster: &PidFd, quit_at: Option<Instant>) {
    for frozen in process::continue_frozen(pid) {
        log::write(
            log::Level::Warn,
            &format!("process {frozen} of postgres was frozen by a signal, and is continued to let it end"),
        );
    }
    if quit_at.is_some_and(|at| at.elapsed() > QUIT_MAX) {
        log::write(log::Level::Warn, "postgres does not end after an immediate shutdown: killing it");
        let _ = postmaster.signal(libc::SIGKILL);
    }
}

fn in_words(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("ended with exit code {code}"),
        (_, Some(signal)) => format!("was ended by signal {signal}"),
        _ => "ended".into(),
    }
}
