//! Keeps one Postgres running. Each endpoint that runs has one such process, which [`crate::commands::start`] starts.
//!
//! Each round wins a term, takes a base backup into a fresh data directory, starts Postgres, and waits for its end. A
//! crash begins the next round: at once, or after a pause if Postgres crashes again and again. But if another endpoint
//! took over the branch, this one stays down.

mod blame;
mod crashes;
mod old_dirs;
mod primary;
mod read_only;
mod replica;
mod watch;

use crate::commands::RELOAD;
use crate::error::{Error, Result};
use crate::launcher::{Record, Rule};
use crate::monitor::Monitor;
use crate::paths::DataDir;
use crate::place::Place;
use crate::process::Process;
use crate::programs::Programs;
use crate::server::{self, Choice};
use crate::specification::{Source, Specification, View};
use crate::state::{self, Phase, State, SupervisorLock};
use crate::sys::{Signals, Woken};
use crate::user::Owner;
use crate::{log, postgres};
use blame::RESET_ADVICE;
use crashes::{Crashes, pause_after};
use ironpage_layout::{Lsn, Term, TimelineId};
use ironpage_storage_client::Identity;
use ironpage_telemetry::notice::{self, Notice};
use std::fs;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::Duration;

/// Starts that may fail in a row before the endpoint is given up.
const FAILED_STARTS_MAX: u32 = 3;
/// Longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long a postmaster whose supervisor was killed may take to end.
const LEFTOVER_STOP: Duration = Duration::from_secs(10);

/// Why a supervisor begins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Begin {
    /// A user wants the endpoint, so any other one that serves the branch is fenced. The first start leaves the
    /// settings `reset` out of the branch's configuration.
    Start { reset: Vec<String> },
    /// The previous supervisor was killed. If another endpoint took over the branch since, this one stays down.
    Resume,
}

/// Runs the endpoint until it is stopped, fenced, or cannot start. `postgres_bindir` is used if its version is that of the branch.
pub fn supervise(source: Source, postgres_bindir: Option<&Path>, begin: Begin) -> Result<()> {
    let Specification { name, paths, .. } = source()?;
    let Some(lock) = state::hold(&paths)? else {
        return Err(Error::Refused(format!("endpoint '{name}' has a supervisor already")));
    };
    // The previous lock holder may have deleted the endpoint.
    let endpoint = source()?;
    ironpage_telemetry::log::set_format(endpoint.log_format);
    ironpage_storage_client::transport::use_credentials(endpoint.credentials.as_deref())?;
    let signals = Signals::catch(&[libc::SIGINT, libc::SIGTERM, libc::SIGQUIT, libc::SIGHUP, RELOAD])
        .map_err(|error| Error::Refused(format!("cannot catch signals: {error}")))?;
    let previous = State::read(&paths)?;
    let us = Process::of(std::process::id() as i32).ok_or_else(|| Error::Refused("/proc does not list this process".into()))?;
    let state = State {
        phase: Phase::Starting,
        supervisor: us,
        postmaster: None,
        term: 0,
        data_dir: None,
        timeline: None,
        message: String::new(),
        warning: None,
        follows_members: true,
        unconnected: Vec::new(),
        metrics: Some(endpoint.metrics),
        later_placement: None,
    };
    let installed = Programs::with_postgres(postgres_bindir)?;
    let mut supervisor = Supervisor {
        owner: endpoint.owner()?,
        programs: installed.clone(),
        installed,
        source,
        monitor: Monitor::start(&endpoint),
        record: Record::new(endpoint.placement()),
        endpoint,
        signals,
        lock,
        state,
        untold: false,
        unkept: None,
        reset: if let Begin::Start { reset } = &begin { reset.clone() } else { Vec::new() },
        left_out: None,
        clearing: None,
        whole_dirs: Vec::new(),
        primary: None,
        replayed: None,
        wait_reason: None,
    };
    let mut rule = Rule::TakeOver;
    if let (Begin::Resume, Some(previous)) = (begin, &previous) {
        rule = Rule::StayFenced;
        // Keep the last term: if this supervisor is killed too while it starts, the endpoint still counts as one that ran.
        (supervisor.state.timeline, supervisor.state.term) = (previous.timeline, previous.term);
        // That directory may say how far the last Postgres had acknowledged commits.
        supervisor.state.data_dir.clone_from(&previous.data_dir);
        supervisor.record = supervisor.record.after_term(Term(previous.term));
    }
    // Without systemd, commands find a supervisor only through its state, so none could stop one that has never written it.
    // A unit can be stopped all the same, and systemd would not start it again after an error.
    if !notice::is_wanted() {
        supervisor.state.write(&paths)?;
    }
    supervisor.say(Phase::Starting, "");
    if let Some(postmaster) = previous.and_then(|previous| previous.postmaster).filter(Process::is_alive) {
        log::write(
            log::Level::Warn,
            &format!("a postmaster of a supervisor that was killed is still there (pid {}): stopping it", postmaster.pid),
        );
        if !postmaster.end(libc::SIGINT, LEFTOVER_STOP) {
            postmaster.end(libc::SIGQUIT, LEFTOVER_STOP);
        }
    }
    let outcome = supervisor.run(rule);
    supervisor.release_lease();
    match &outcome {
        Ok(()) => supervisor.say(Phase::Stopped, "stopped"),
        Err(Error::Interrupted) => supervisor.say(Phase::Stopped, "stopped while it started"),
        Err(Error::Fenced(why)) => {
            let message = format!("{why}; `ironpage endpoint start {name}` takes the branch back");
            log::write(log::Level::Error, &format!("fenced: {message}"));
            supervisor.say(Phase::Fenced, &message);
        }
        Err(error) => {
            if let Error::LaterPlacement(number) = error {
                supervisor.state.later_placement = Some(*number);
            }
            log::write(log::Level::Error, &error.to_string());
            supervisor.say(Phase::Failed, &error.to_string());
        }
    }
    match outcome {
        Err(Error::Interrupted) => Ok(()),
        outcome => outcome,
    }
}

/// How a round ended; `ran` is how long Postgres accepted connections, if it ever did.
enum End {
    Stopped,
    /// The branch got another timeline before Postgres was started, or a replica has asked for a restart.
    Replaced,
    Crashed {
        ran: Option<Duration>,
        how: String,
    },
}

fn bar_further_starts(data_dir: &DataDir) {
    if let Err(error) = postgres::bar_further_starts(&data_dir.path) {
        log::write(log::Level::Warn, &format!("a stock server could be started on the data directory: {error}"));
    }
}

struct Supervisor {
    source: Source,
    endpoint: Specification,
    installed: Programs,
    /// The programs of the present start. After an upgrade of Postgres, no extension may fit the installed ones.
    programs: Programs,
    owner: Owner,
    signals: Signals,
    lock: SupervisorLock,
    state: State,
    /// The terms of this supervisor in the timeline's elections.
    record: Record,
    /// The last state could not be written, so commands read an older one.
    untold: bool,
    /// Why the last look at a read-only endpoint's settings kept nothing.
    unkept: Option<String>,
    /// Settings that the next start leaves out.
    reset: Vec<String>,
    /// The warning about the last setting that this supervisor has left out by itself.
    left_out: Option<String>,
    /// Removes the caches of earlier starts.
    clearing: Option<JoinHandle<()>>,
    /// The earlier data directories that were whole until this supervisor removed their caches.
    whole_dirs: Vec<PathBuf>,
    /// `None` for a read-only endpoint.
    primary: Option<Primary>,
    /// The timeline of a replica's last Postgres, and the end of the WAL that this had got.
    replayed: Option<(TimelineId, Lsn)>,
    /// Why the next Postgres will be slow to accept connections.
    wait_reason: Option<String>,
    monitor: Monitor,
}

/// What the end of a primary needs to know about its start.
#[derive(Clone, Copy)]
struct Primary {
    identity: Identity,
    /// Where the branch's WAL ended.
    start: Lsn,
    /// Whether the data directory got the files of a clean stop.
    took_over: bool,
}

impl Supervisor {
    fn run(&mut self, mut rule: Rule) -> Result<()> {
        let mut crashes = Crashes::default();
        loop {
            let log_length = fs::metadata(&self.endpoint.paths.log).map_or(0, |log| log.len());
            let (ran, how) = match self.round(rule)? {
                End::Stopped => return Ok(()),
                End::Replaced => continue,
                End::Crashed { ran, how } => (ran, how),
            };
            let is_last = crashes.failed_starts + 1 == FAILED_STARTS_MAX;
            if ran.is_none()
                && let Some(blame) = self.blame_configuration(log_length).or_else(|| self.blame_kills(&how).filter(|_| is_last))
            {
                self.leave_out(blame)?;
                rule = Rule::StayFenced;
                continue;
            }
            self.reset.clear();
            let pause = crashes.count(ran);
            if crashes.failed_starts == FAILED_STARTS_MAX {
                let advice = if self.endpoint.confinement.is_none() { RESET_ADVICE } else { "" };
                return Err(Error::Endpoint(format!(
                    "postgres {how} {FAILED_STARTS_MAX} times in a row before it was ready{advice}"
                )));
            }
            let mut message = format!("postgres {how}; starting it again");
            if pause > PAUSE_MAX {
                message += &format!(" in {} s: it crashes again and again", pause.as_secs());
                self.say(Phase::Pausing, &message);
            }
            log::write(log::Level::Warn, &message);
            self.pause(pause)?;
            rule = Rule::StayFenced;
            self.say(Phase::Starting, &format!("restarting, because postgres {how}"));
        }
    }

    fn round(&mut self, rule: Rule) -> Result<End> {
        match self.endpoint.at {
            Some(View::At(point)) => self.read_only_round(point),
            Some(View::Head) => self.replica_round(),
            None => self.primary_round(rule),
        }
    }

    /// Chooses the programs for this start. Postgres's package may have been upgraded since the last one.
    fn choose_server(&mut self, place: &Place) -> Result<()> {
        self.installed = self.installed.for_major(place.major()?)?;
        let (installed, paths) = (self.installed.clone(), self.endpoint.paths.clone());
        let Choice { programs, warning } = server::choose(&installed, &paths, |doing| {
            log::write(log::Level::Info, doing);
            self.say(Phase::Starting, doing);
        })?;
        self.programs = programs;
        if let Some(warning) = &warning {
            log::write(log::Level::Warn, warning);
            self.say(Phase::Starting, warning);
        }
        self.state.warning = warning.or(self.left_out.clone());
        Ok(())
    }

    fn find(&self, branch: &str) -> Result<Place> {
        Place::find(&self.endpoint.api(), &self.endpoint.tenant, self.endpoint.tenant_id, branch)
    }

    /// Logs why an attempt failed, tells the waiting command, and pauses before the next.
    fn wait_out(&mut self, error: &Error, attempts: &mut u32) -> Result<()> {
        let message = error.to_string();
        if self.state.message != message {
            log::write(log::Level::Warn, &format!("{message}; trying again"));
            self.say(Phase::Starting, &message);
        }
        *attempts += 1;
        self.pause(pause_after(*attempts, PAUSE_MAX))
    }

    fn pause(&self, pause: Duration) -> Result<()> {
        match self.signals.wait(None, pause) {
            Woken::Signal(signal) if signal != RELOAD => Err(Error::Interrupted),
            _ => Ok(()),
        }
    }

    fn say(&mut self, phase: Phase, message: &str) {
        self.state.phase = phase;
        self.monitor.note(phase);
        self.state.message = message.to_string();
        self.tell();
        match phase {
            Phase::Running => notice::send(Notice::Ready, "accepts connections"),
            Phase::Stopping => notice::send(Notice::Stopping, message),
            _ => notice::send(Notice::Status, message),
        }
    }

    /// Creates the lock's file and the state again if they are removed or damaged.
    fn restore_files(&mut self) {
        let paths = &self.endpoint.paths;
        if !self.lock.has_lost_files(paths) {
            return;
        }
        // If the cluster's directory is gone too, this fails, and `tell` logs that.
        let _ = paths.state.parent().map(fs::create_dir);
        if let Ok(Some(lock)) = state::hold(paths) {
            self.lock = lock;
        }
        self.tell();
    }

    /// Writes the state for every command to read. That fails on a full disk, and `watch` tries again.
    fn tell(&mut self) {
        let written = self.state.write(&self.endpoint.paths);
        if let Err(error) = &written
            && !self.untold
        {
            log::write(log::Level::Error, &format!("cannot write the state of the endpoint: {error}"));
        }
        self.untold = written.is_err();
    }
}
