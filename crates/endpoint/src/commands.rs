//! What other programs do with an endpoint on this machine: start it, stop it, and ask what it is doing.

use crate::api::Branch;
use crate::error::{Error, Result, log_tail};
use crate::paths::Paths;
use crate::process::Process;
use crate::progress;
use crate::specification::Specification;
use crate::state::{self, Phase, State};
use crate::sys::{Signals, Woken};
use std::time::{Duration, Instant};

/// How long a start may take before the command gives up on it; the supervisor does not.
const START_SECONDS_MAX: u64 = 120;
/// How long a start may be stuck with the same problem, such as a missing quorum, before the command gives up.
const STUCK_SECONDS_MAX: u64 = 30;
/// How often the state file is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// How long a stop waits before it says what it waits for, and how often it looks for a new reason.
const STOP_QUIET: Duration = Duration::from_secs(2);

/// How an endpoint is stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stop {
    /// Ends sessions, brings all WAL to a quorum.
    Fast,
    /// Ends at once: what was not acknowledged may be lost.
    Immediate,
}

/// Starts the processes that run [`crate::supervisor::supervise`] for one endpoint.
pub trait Launch {
    /// Returns at once.
    fn spawn(&self) -> Result<Process>;

    /// Asks a supervisor to end. Returns at once.
    fn interrupt(&self, supervisor: &Process);
}

/// Starts an endpoint, or finds it running. Returns when it accepts connections. After crashes it does not wait for the
/// supervisor's pause to end. A failure of `check` ends the wait, but not the start.
pub fn start<E: From<Error>>(
    endpoint: &Specification,
    launch: &impl Launch,
    signals: &Signals,
    mut check: impl FnMut() -> std::result::Result<(), E>,
) -> std::result::Result<State, E> {
    let paths = &endpoint.paths;
    let began = Instant::now();
    let (mut spawned, mut said, mut said_at): (Option<Process>, String, _) = (None, String::new(), Instant::now());
    let mut theirs = Theirs::default();
    loop {
        let supervised = state::is_supervised(paths)?;
        let state = State::read(paths)?;
        if spawned.as_ref().is_some_and(|us| was_outrun(us, state.as_ref())) {
            spawned = None;
        }
        if spawned.is_none() {
            match &state {
                Some(state) if supervised => theirs.note(state),
                last if !supervised && theirs.was_stopped(last.as_ref()) => {
                    return Err(Error::Endpoint(format!("endpoint '{}' was stopped while it started", endpoint.name)).into());
                }
                _ => {}
            }
        }
        // Until our supervisor has written its first state, the file has that of an earlier one.
        let ours = state.filter(|state| spawned.as_ref().is_none_or(|us| *us == state.supervisor));
        match ours {
            Some(state) if supervised && state.is_up() => return Ok(state),
            Some(state)
                if !supervised && spawned.is_some() && matches!(state.phase, Phase::Stopped | Phase::Fenced | Phase::Failed) =>
            {
                return Err(did_not_start(endpoint, &state).into());
            }
            Some(state) if supervised && spawned.is_none() && state.phase == Phase::Pausing => {
                // This supervisor only waits after crashes. End it, so that a new one starts at once.
                launch.interrupt(&state.supervisor);
            }
            Some(state) if state.message != said => {
                said = state.message;
                said_at = Instant::now();
                if !said.is_empty() && spawned.is_some() {
                    progress::line(&format!("endpoint {}: {said}", endpoint.name));
                }
            }
            _ => {}
        }
        if let Some(us) = spawned.as_ref().filter(|us| !us.is_alive() && !supervised) {
            let name = format!("the supervisor of endpoint '{}'", endpoint.name);
            let (log, tail) = (paths.log.clone(), log_tail(&paths.log));
            // The supervisor may have written its last state after we read the file above.
            let last = State::read(paths)?.filter(|state| state.supervisor == *us);
            return match last {
                Some(state) => Err(did_not_start(endpoint, &state).into()),
                None => {
                    state::check_room(paths)?;
                    Err(Error::DiedAtStart { name, status: "without a message".into(), log, tail }.into())
                }
            };
        }
        if !supervised && spawned.is_none() {
            if !leftover_postmaster(paths)? {
                endpoint.check_port()?;
            }
            spawned = Some(launch.spawn()?);
        }
        let stuck = !said.is_empty() && said_at.elapsed() > Duration::from_secs(STUCK_SECONDS_MAX);
        if stuck || began.elapsed() > Duration::from_secs(START_SECONDS_MAX) {
            let seconds = began.elapsed().as_secs();
            let why = if said.is_empty() { "it is not ready".to_string() } else { said };
            return Err(Error::Endpoint(format!(
                "endpoint '{}' is not up after {seconds} s: {why}. It keeps trying until `ironpage endpoint stop {}`; its log is {}",
                endpoint.name,
                endpoint.name,
                paths.log.display()
            ))
            .into());
        }
        check()?;
        if let Woken::Signal(_) = signals.wait(None, LOOK_EVERY) {
            return Err(Error::Interrupted.into());
        }
    }
}

/// The supervisor of another command, for which this one waits. If a user stops it, no new one is started.
#[derive(Default)]
struct Theirs {
    starting: Option<Process>,
    /// The supervisor that this command ended, to start a new one in its place.
    replaced: Option<Process>,
}

impl Theirs {
    /// Notes the state of a supervisor while it lives.
    fn note(&mut self, state: &State) {
        match state.phase {
            Phase::Pausing => (self.starting, self.replaced) = (None, Some(state.supervisor.clone())),
            Phase::Starting if self.replaced.as_ref() != Some(&state.supervisor) && state.supervisor.is_alive() => {
                self.starting = Some(state.supervisor.clone());
            }
            _ => {}
        }
    }

    /// Whether that supervisor was stopped while it started. Its endpoint may have been removed since, together with its state.
    fn was_stopped(&self, last: Option<&State>) -> bool {
        let Some(starting) = &self.starting else { return false };
        last.is_none_or(|last| last.supervisor == *starting && last.phase == Phase::Stopped)
    }
}

/// Whether our supervisor ended because another command's was quicker. If so, we wait for that one.
fn was_outrun(us: &Process, state: Option<&State>) -> bool {
    !us.is_alive() && state.is_some_and(|state| state.supervisor != *us && state.supervisor.is_alive())
}

fn did_not_start(endpoint: &Specification, state: &State) -> Error {
    let log = endpoint.paths.log.clone();
    let (name, tail) = (format!("endpoint '{}'", endpoint.name), log_tail(&log));
    Error::DiedAtStart { name, status: state.message.clone(), log, tail }
}

/// Stops an endpoint. Succeeds if it is down already.
pub fn stop(endpoint: &Specification, how: Stop, patience: Duration) -> Result<()> {
    let paths = &endpoint.paths;
    let Some(state) = State::read(paths)? else { return Ok(()) };
    let signal = match how {
        Stop::Fast => libc::SIGINT,
        Stop::Immediate => libc::SIGQUIT,
    };
    // Without a supervisor, only a postmaster that outlived it can still run.
    let process = if state.supervisor.is_alive() { Some(state.supervisor) } else { state.postmaster };
    let Some(process) = process else { return Ok(()) };
    let mut stopping = Stopping::new(endpoint, how, patience);
    let mut has_ended = process.end(signal, STOP_QUIET.min(patience));
    while !has_ended {
        stopping.go_on(process.pid)?;
        has_ended = process.hold().is_none_or(|held| held.ended_within(STOP_QUIET));
    }
    Ok(())
}

/// Runs `stop`. Returns a warning if a primary has not stopped cleanly, for example because its disk is full or it has no quorum.
pub fn watch_stop<E>(
    endpoint: &Specification,
    stop: impl FnOnce() -> std::result::Result<(), E>,
) -> std::result::Result<Option<String>, E> {
    let Specification { paths, at, .. } = endpoint;
    // An earlier command may have begun the stop, and given up waiting for it.
    let has_postgres = |state: State| {
        matches!(state.phase, Phase::Running | Phase::Stopping) && state.postmaster.as_ref().is_some_and(Process::is_alive)
    };
    let had_postgres = State::read(paths).is_ok_and(|state| state.is_some_and(has_postgres));
    stop()?;
    let is_lost = had_postgres && at.is_none() && !crate::clean_stop::has_kept(paths) && !runs(paths);
    let log = paths.log.display();
    Ok(is_lost.then(|| format!("it did not stop cleanly, so its unlogged tables and statistics are lost; its log is {log}")))
}

/// Stops an endpoint for a user. A supervisor that has died cannot record the stop, and its endpoint would be started again.
pub fn stop_for_good(endpoint: &Specification, how: Stop, patience: Duration) -> Result<()> {
    let paths = &endpoint.paths;
    loop {
        stop(endpoint, how, patience)?;
        let Some(dead) = State::read(paths)?.filter(|state| phase_in_words(Some(state)) == "dead") else { return Ok(()) };
        // Without the lock, or with another state, a new supervisor has begun meanwhile.
        if let Some(_lock) = state::hold(paths)?
            && State::read(paths)?.as_ref() == Some(&dead)
        {
            return State { phase: Phase::Stopped, message: "stopped after it had died".into(), ..dead }.write(paths);
        }
    }
}

/// A command's wait for an endpoint that it has asked to stop.
pub struct Stopping<'a> {
    endpoint: &'a Specification,
    how: Stop,
    patience: Duration,
    began: Instant,
    said: &'static str,
}

impl<'a> Stopping<'a> {
    pub fn new(endpoint: &'a Specification, how: Stop, patience: Duration) -> Stopping<'a> {
        Stopping { endpoint, how, patience, began: Instant::now(), said: "" }
    }

    /// Called while the process `pid` has not ended. Tells the user what a fast stop waits for, and fails once the time is up.
    pub fn go_on(&mut self, pid: i32) -> Result<()> {
        let Specification { name, paths, confinement, .. } = self.endpoint;
        if self.began.elapsed() >= self.patience {
            let (name, seconds) = (format!("endpoint '{name}'"), self.patience.as_secs());
            return Err(Error::DoesNotEnd { name, pid, seconds, log: paths.log.clone() });
        }
        if self.how == Stop::Immediate || self.began.elapsed() < STOP_QUIET {
            return Ok(());
        }
        let what = match State::read(paths) {
            Ok(Some(state)) if state.phase != Phase::Stopping => return Ok(()),
            Ok(Some(state)) if !state.postmaster.as_ref().is_some_and(Process::is_alive) => {
                "statistics and unlogged tables to reach the pageserver"
            }
            Ok(Some(state)) if state::committed_without_quorum(&state).is_some() => {
                "a quorum of safekeepers to take its last WAL, but none answers (see `ironpage status`)"
            }
            _ => "Postgres to end its sessions and shut down",
        };
        if std::mem::replace(&mut self.said, what) != what {
            // The endpoints of projects have no such option.
            let way_out = confinement
                .is_none()
                .then(|| format!("; `ironpage endpoint stop {name} --immediate` does not wait, but can empty unlogged tables"));
            progress::line(&format!("endpoint {name}: waiting for {what}{}", way_out.unwrap_or_default()));
        }
        Ok(())
    }
}

/// Makes a supervisor pass SIGHUP on to Postgres, which then reads its certificate and its pg_hba.conf again.
pub const RELOAD: i32 = libc::SIGUSR1;

/// Whether an endpoint's supervisor or postmaster runs.
pub fn runs(paths: &Paths) -> bool {
    let state = State::read(paths).ok().flatten();
    state.is_some_and(|state| state.supervisor.is_alive() || state.postmaster.is_some_and(|postmaster| postmaster.is_alive()))
}

/// Whether an endpoint runs and writes to the branch. Names may differ, because no endpoint hears of a rename over HTTP.
pub fn writes_to(paths: &Paths, branch: &Branch) -> bool {
    let state = State::read(paths).ok().flatten();
    state.is_some_and(|state| state.timeline == Some(branch.id)) && runs(paths)
}

/// What an endpoint is doing, in one word.
pub fn phase_in_words(state: Option<&State>) -> &'static str {
    match state {
        Some(state) if state.is_up() => "running",
        Some(state) if state.supervisor.is_alive() => match state.phase {
            Phase::Stopping => "stopping",
            _ => "starting",
        },
        Some(State { phase: Phase::Fenced, .. }) => "fenced",
        Some(State { phase: Phase::Failed, .. }) => "failed",
        Some(State { phase: Phase::Stopped, .. }) | None => "stopped",
        // The supervisor was killed before it could say how the endpoint ended.
        Some(_) => "dead",
    }
}

/// Whether a postmaster has outlived its supervisor. The next supervisor stops it before it needs the port.
fn leftover_postmaster(paths: &Paths) -> Result<bool> {
    Ok(State::read(paths)?.and_then(|state| state.postmaster).is_some_and(|postmaster| postmaster.is_alive()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    fn in_phase(phase: Phase, supervisor: &Process) -> State {
        State {
            phase,
            supervisor: supervisor.clone(),
            postmaster: None,
            term: 0,
            data_dir: None,
            timeline: None,
            message: String::new(),
            warning: None,
            follows_members: true,
            later_placement: None,
            unconnected: Vec::new(),
            metrics: None,
        }
    }

    #[test]
    fn what_another_command_starts_and_somebody_stops_is_not_started_again() {
        let other = Process::of(std::process::id() as i32).unwrap();
        let state = |phase| in_phase(phase, &other);
        let after = |phases: &[Phase]| {
            let mut theirs = Theirs::default();
            phases.iter().for_each(|phase| theirs.note(&state(*phase)));
            theirs
        };
        let waited = after(&[Phase::Starting, Phase::Stopping]);
        assert!(waited.was_stopped(Some(&state(Phase::Stopped))) && waited.was_stopped(None));
        assert!(!waited.was_stopped(Some(&state(Phase::Failed))) && !waited.was_stopped(Some(&state(Phase::Starting))));
        assert!(!after(&[Phase::Stopping]).was_stopped(Some(&state(Phase::Stopped))), "it was on its way out before");
        // The supervisor's pause may end at the moment when we end the supervisor.
        assert!(!after(&[Phase::Starting, Phase::Pausing, Phase::Starting]).was_stopped(Some(&state(Phase::Stopped))));
    }

    #[test]
    fn a_start_goes_on_with_a_supervisor_that_was_quicker_than_its_own() {
        let state = |supervisor: &Process| in_phase(Phase::Starting, supervisor);
        let other = Process::of(std::process::id() as i32).unwrap();
        let mut child = Command::new("sleep").arg("1000").spawn().unwrap();
        let us = Process::of(child.id() as i32).unwrap();
        assert!(!was_outrun(&us, Some(&state(&other))), "ours lives");
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(was_outrun(&us, Some(&state(&other))));
        assert!(!was_outrun(&us, Some(&state(&us))) && !was_outrun(&us, None), "there is no other");
    }
}
