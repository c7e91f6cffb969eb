//! Runs an endpoint on this machine: starts the supervisor, watches the load, and in the end leaves no process behind.

use crate::activity::{self, Activity};
use crate::cgroups::{Cgroup, Usage};
use crate::endpoint::{Endpoint, Life};
use crate::scaling::{Load, Scaler, Share};
use crate::vacuum::{Round, Vacuums};
use crate::{pgbouncer, quota, sql};
use ironpage_agent_wire::machines::{Ending, MachineId};
use ironpage_agent_wire::{Access, Range, Size, State};
use ironpage_endpoint::commands::{self, Stop};
use ironpage_endpoint::log::{self, Level};
use ironpage_endpoint::process::Process;
use ironpage_endpoint::state::{Phase, State as Supervised};
use ironpage_endpoint::supervisor::Begin;
use ironpage_endpoint::{Error, Result, Specification, files};
use std::time::{Duration, Instant};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// In the first second of a start, a client is waiting. A start that takes longer is stuck.
const LOOK_EVERY_AT_START: Duration = Duration::from_millis(2);
const LOOK_EVERY_WHILE_STUCK: Duration = Duration::from_millis(25);
/// The idle limit of an endpoint that was only woken to get its passwords. A first client that comes at once still finds it running.
const UNVISITED_IDLE: Duration = Duration::from_secs(15);
pub const RENEW_EVERY: Duration = Duration::from_secs(20);
/// How long Postgres may take to bring its WAL to a quorum and send what a clean stop keeps.
const FAST_STOP: Duration = Duration::from_secs(60);
const IMMEDIATE_STOP: Duration = Duration::from_secs(30);
/// The directories of a data directory that only cache pages and WAL. No later start reads them.
const CACHES: [&str; 3] = ["base", "pg_tblspc", "pg_wal"];

pub struct Worker<'a> {
    endpoint: &'a Endpoint,
    specification: Specification,
    /// It may not have written a state yet.
    supervisor: Option<Process>,
    /// `None` if sizes cannot be enforced.
    sizing: Option<Sizing>,
    /// Why they cannot.
    unsized_because: Option<String>,
    looked: Instant,
    renewed: Instant,
    renewal_failure: Option<String>,
    vacuums: Option<Round>,
    /// When the wake-up began, until Postgres is up.
    waking: Option<Instant>,
}

struct Sizing {
    group: Cgroup,
    scaler: Scaler,
    /// Never falls while Postgres runs, whose shared buffers were chosen for it.
    ceiling_mib: u32,
    /// The cgroup's current limits; `None` after a write that failed.
    applied: Option<(Share, u32)>,
    last: (Instant, Usage),
    /// The ceiling at which a process was last killed.
    killed_at_mib: Option<u32>,
}

impl Sizing {
    fn apply(&mut self, share: Share) -> Result<()> {
        let wanted = Some((share, self.ceiling_mib));
        if self.applied.take() != wanted {
            self.group.limit(share, self.ceiling_mib)?;
        }
        self.applied = wanted;
        Ok(())
    }

    /// Nothing is scaled during a start, which clients wait for, so it gets the maximum.
    fn allow_start(&mut self, size: Size) -> Result<()> {
        self.apply(Share { millicpus: size.millicpus.max, memory_mib: self.ceiling_mib })
    }
}

impl Worker<'_> {
    pub fn run(endpoint: &Endpoint) -> Ending {
        let outcome = endpoint.context.provisioner.specification(&endpoint.record()).and_then(|specification| {
            let (looked, renewed) = (Instant::now(), Instant::now());
            let mut worker = Worker {
                endpoint,
                specification,
                supervisor: None,
                sizing: None,
                unsized_because: None,
                looked,
                renewed,
                renewal_failure: None,
                vacuums: None,
                waking: None,
            };
            let served = worker.serve();
            endpoint.change(|life| life.state = State::Suspending);
            let stopped = commands::watch_stop(&worker.specification, || worker.stop());
            stopped.iter().flatten().for_each(|warning| worker.say(Level::Warn, warning));
            let (warning, has_only_copy) = (served.and(stopped)?, ironpage_endpoint::has_only_copy(&worker.specification.paths));
            Ok(Ending { warning, has_only_copy, ..Ending::default() })
        });
        endpoint.close_session();
        endpoint.context.reap();
        outcome.unwrap_or_else(failed)
    }

    /// Returns when the endpoint shall be suspended, or somebody else has stopped it.
    fn serve(&mut self) -> Result<()> {
        let (mut supervisor, mut since) = (self.begin()?, Instant::now());
        loop {
            // A supervisor writes its last state before it ends, so look at the process first.
            let is_alive = supervisor.is_alive();
            let state = Supervised::read(&self.specification.paths)?.filter(|state| state.supervisor == supervisor);
            let pause = match state {
                Some(state) if is_alive && state.is_up() => {
                    since = Instant::now();
                    self.look_after_running(state.warning);
                    LOOK_EVERY
                }
                state if is_alive => {
                    let message = state.map(|state| state.message).filter(|message| !message.is_empty());
                    self.endpoint.change(|life| (life.state, life.message) = (State::Starting, message));
                    self.renew_if_due();
                    // Postgres also starts after a crash. The next scaling reports a cgroup that cannot be written.
                    let size = self.endpoint.record().definition.size;
                    _ = self.sizing.as_mut().map(|sizing| sizing.allow_start(size));
                    self.suspend_if_idle(Vec::new(), Vec::new(), Vacuums::Done);
                    if since.elapsed() < LOOK_EVERY { LOOK_EVERY_AT_START } else { LOOK_EVERY_WHILE_STUCK }
                }
                Some(Supervised { phase: Phase::Stopped | Phase::Stopping, .. }) => return Ok(()),
                Some(Supervised { later_placement: Some(later), .. }) => return Err(Error::LaterPlacement(later)),
                Some(Supervised { phase: Phase::Failed | Phase::Fenced, message, .. }) => return Err(Error::Endpoint(message)),
                Some(state) if state.phase == Phase::Running => {
                    self.say(Level::Warn, "its supervisor was killed, and is started again");
                    supervisor = self.spawn(Begin::Resume)?;
                    LOOK_EVERY_AT_START
                }
                _ => {
                    let log = self.specification.paths.log.display();
                    return Err(Error::Endpoint(format!(
                        "its supervisor ended during the start; its log is {log} on the server"
                    )));
                }
            };
            if self.endpoint.wait_while(self.endpoint.life(), pause, |life| !life.must_suspend).must_suspend {
                return Ok(());
            }
        }
    }

    /// Returns the supervisor: a new one, or the one that an earlier agent started.
    fn begin(&mut self) -> Result<Process> {
        let left = Supervised::read(&self.specification.paths)?.map(|state| state.supervisor).filter(Process::is_alive);
        if left.is_none() {
            self.waking = Some(Instant::now());
            self.clear()?;
            self.endpoint.save(|record| record.access = quota::access(&record.definition))?;
            self.endpoint.repair_record()?;
        }
        match self.begin_sizing() {
            Ok(sizing) => self.sizing = Some(sizing),
            Err(error) => self.unsized_because = Some(format!("its size is not enforced: {error}")),
        }
        self.say(Level::Info, if left.is_some() { "runs" } else { "wakes" });
        self.supervisor.clone_from(&left);
        left.map_or_else(|| self.spawn(Begin::Start { reset: Vec::new() }), Ok)
    }

    fn spawn(&mut self, begin: Begin) -> Result<Process> {
        let context = &self.endpoint.context;
        let supervisor = context.provisioner.spawn(&self.endpoint.record(), begin)?;
        context.adopt(&supervisor);
        Ok(self.supervisor.insert(supervisor).clone())
    }

    fn begin_sizing(&self) -> Result<Sizing> {
        let group = self.endpoint.group().ok_or_else(|| Error::Refused("that needs a cluster that root runs".into()))?;
        let definition = self.endpoint.record().definition;
        group.create(definition.connections_max + definition.pool.size)?;
        let (scaler, ceiling_mib) = (Scaler::new(definition.size), definition.size.memory_mib.max);
        let ceiling_mib = group.ceiling_mib().map_or(ceiling_mib, |earlier| earlier.max(ceiling_mib));
        let last = (Instant::now(), group.usage()?);
        let mut sizing = Sizing { group, scaler, ceiling_mib, applied: None, last, killed_at_mib: None };
        sizing.allow_start(definition.size)?;
        self.endpoint.life().share = Some(sizing.scaler.share());
        Ok(sizing)
    }

    fn look_after_running(&mut self, of_supervisor: Option<String>) {
        if let Some(began) = self.waking.take() {
            self.endpoint.note_wake(began, MachineId::HOST);
        }
        let has_started = self.endpoint.change(|life| {
            let was = std::mem::replace(&mut life.state, State::Running);
            if was != State::Running {
                life.message = None;
                life.note_use(Duration::ZERO);
            }
            life.suspend_if_outdated();
            was != State::Running
        });
        if has_started && let Err(error) = self.endpoint.note_lasting_work(None).and(self.endpoint.forget_kept_files()) {
            self.say(Level::Warn, &error.to_string());
        }
        // The first client should have the new Postgres to itself.
        if has_started || self.looked.elapsed() < LOOK_EVERY / 2 {
            return;
        }
        self.looked = Instant::now();
        self.renew_if_due();
        let mut warnings: Vec<_> =
            [of_supervisor, self.unsized_because.clone(), self.renewal_failure.clone()].into_iter().flatten().collect();
        warnings.extend(self.scale().unwrap_or_else(|error| vec![format!("its size is not adjusted: {error}")]));
        let asked =
            self.endpoint.in_session(|session| Activity::parse(&session.query(activity::QUERY)?).ok_or_else(sql::strange));
        let (holds, workers) = match asked {
            Ok(activity) => {
                activity.idle.into_iter().for_each(|idle| self.endpoint.life().note_use(idle));
                let saved = self.endpoint.note_lasting_work(Some(activity.has_lasting_work()));
                warnings.extend(saved.err().map(|error| error.to_string()).into_iter().chain(activity.warning()));
                (activity.holds(), activity.vacuum_workers)
            }
            Err(error) => (vec![format!("it is not suspended, because the agent cannot see its sessions: {error}")], 0),
        };
        let vacuums = self.vacuum_if_idle(&holds, workers);
        self.suspend_if_idle(holds, warnings, vacuums);
    }

    /// Begins the vacuums once nothing else keeps the endpoint awake, and gives them up when a client is back.
    fn vacuum_if_idle(&mut self, holds: &[String], workers: u32) -> Vacuums {
        let life = self.endpoint.life();
        if life.record.access == Access::Closed || life.record.definition.at.is_some() {
            return Vacuums::Done;
        }
        let (is_idle, last_used) = (is_due(&life) && holds.is_empty(), life.last_used);
        drop(life);
        let state = self.vacuums.as_ref().map_or(Vacuums::Pending, |round| round.state(last_used, workers, Instant::now()));
        match (state, self.vacuums.as_ref().filter(|round| !round.has_ended())) {
            (Vacuums::Pending, Some(round)) => round.give_up(self.endpoint),
            (Vacuums::Pending, None) if is_idle => match Round::begin(self.specification.clone()) {
                Ok(round) => self.vacuums = Some(round),
                Err(error) => self.say(Level::Warn, &format!("cannot start a thread for its vacuums: {error}")),
            },
            (Vacuums::OutOfTime, _) if is_idle => {
                self.say(Level::Warn, "its vacuums take too long, and end with its suspension; run VACUUM yourself");
            }
            _ => {}
        }
        state
    }

    /// `holds` keep it awake. They become warnings once it would otherwise be suspended.
    fn suspend_if_idle(&self, holds: Vec<String>, mut warnings: Vec<String>, vacuums: Vacuums) {
        let mut life = self.endpoint.life();
        let holds = if life.record.access == Access::Closed { Vec::new() } else { holds };
        let is_due = is_due(&life);
        let waits_for_storage = life.state == State::Starting && life.record.stays_awake;
        // From here on, new connections wait for the next start.
        life.must_suspend |=
            is_due && holds.is_empty() && !waits_for_storage && matches!(vacuums, Vacuums::Done | Vacuums::OutOfTime);
        if is_due || idle_limit(&life).is_some() && life.record.stays_awake {
            warnings.extend(holds);
        }
        let earlier = std::mem::replace(&mut life.warnings, warnings.clone());
        drop(life);
        news(&warnings, &earlier).for_each(|warning| self.say(Level::Warn, warning));
    }

    fn renew_if_due(&mut self) {
        if self.renewed.elapsed() >= RENEW_EVERY {
            let renewed = self.endpoint.context.provisioner.renew(&self.endpoint.record());
            self.renewal_failure = renewed.err().map(|error| format!("its token is not renewed: {error}"));
            self.renewed = Instant::now();
        }
    }

    /// Returns warnings about its memory.
    fn scale(&mut self) -> Result<Vec<String>> {
        let Some(sizing) = &mut self.sizing else { return Ok(Vec::new()) };
        let (wanted, now) = (self.endpoint.record().definition.size, (Instant::now(), sizing.group.usage()?));
        let ceiling_before = sizing.ceiling_mib;
        let last = std::mem::replace(&mut sizing.last, now);
        let seconds = (now.0 - last.0).as_secs_f64();
        let load = Load {
            millicpus: (now.1.cpu.saturating_sub(last.1.cpu).as_secs_f64() * 1000.0 / seconds) as u32,
            pinned_mib: (now.1.pinned_bytes >> 20).try_into().unwrap_or(u32::MAX),
            refaults_per_second: (now.1.refaults.saturating_sub(last.1.refaults) as f64 / seconds) as u64,
        };
        sizing.ceiling_mib = sizing.ceiling_mib.max(wanted.memory_mib.max);
        let share =
            sizing.scaler.look(Size { memory_mib: Range { max: sizing.ceiling_mib, ..wanted.memory_mib }, ..wanted }, load);
        let applied = sizing.apply(share);
        self.endpoint.life().share = applied.is_ok().then_some(share);
        applied?;
        let ceiling = sizing.ceiling_mib;
        if now.1.kills > last.1.kills {
            sizing.killed_at_mib = Some(ceiling_before);
        }
        let killed = sizing.killed_at_mib.filter(|mib| *mib == ceiling).map(|mib| {
            format!(
                "the kernel has ended a process, because the endpoint needed more than its {mib} MiB; raise its maximum memory"
            )
        });
        let too_large = (ceiling > wanted.memory_mib.max).then(|| format!("it may use up to {ceiling} MiB until its next start"));
        Ok(killed.into_iter().chain(too_large).collect())
    }

    fn stop(&self) -> Result<()> {
        self.endpoint.close_session();
        // The supervisor passes these on: a fast shutdown, and an immediate one. Postgres ends with it.
        let ends = |signal, patience| self.supervisor.as_ref().is_none_or(|supervisor| supervisor.end(signal, patience));
        if !ends(libc::SIGINT, FAST_STOP) {
            self.say(Level::Warn, "it does not stop, perhaps because no quorum of safekeepers answers: stopping it at once");
            _ = ends(libc::SIGQUIT, IMMEDIATE_STOP) || ends(libc::SIGKILL, IMMEDIATE_STOP);
        }
        self.clear()?;
        // An agent that was killed may have left a supervisor of which this one did not know.
        commands::stop(&self.specification, Stop::Immediate, IMMEDIATE_STOP)?;
        self.endpoint.keep_snapshot(&self.specification);
        let caches = self.specification.paths.data_dirs().into_iter().flat_map(|dir| CACHES.map(|name| dir.join(name)));
        // The next start removes whatever stays.
        caches.for_each(|cache| _ = files::remove_untrusted(&cache));
        Ok(())
    }

    /// Ends whatever still runs in the endpoint's name.
    fn clear(&self) -> Result<()> {
        pgbouncer::stop(&self.specification.paths)?;
        self.endpoint.group().map_or(Ok(()), |group| group.remove())
    }

    fn say(&self, level: Level, message: &str) {
        log::write(level, &format!("endpoint {}: {message}", self.specification.name));
    }
}

pub fn failed(error: Error) -> Ending {
    let later_placement = if let Error::LaterPlacement(later) = error { Some(later) } else { None };
    Ending { failure: Some(error.to_string()), may_pass: error.may_pass(), later_placement, ..Ending::default() }
}

/// How long the endpoint may run no query; for ever if `None`.
fn idle_limit(life: &Life) -> Option<Duration> {
    match life.record.access {
        Access::Closed => Some(quota::CLOSED_IDLE),
        _ => {
            let limit = Duration::from_secs(life.record.definition.suspend_after_seconds?.into());
            Some(if life.is_unvisited { limit.min(UNVISITED_IDLE) } else { limit })
        }
    }
}

fn is_due(life: &Life) -> bool {
    life.waiting == 0 && idle_limit(life).zip(life.last_used).is_some_and(|(limit, used)| used.elapsed() >= limit)
}

/// Numbers are ignored, because a warning that says how long its cause has lasted changes every second.
fn news<'a>(warnings: &'a [String], earlier: &'a [String]) -> impl Iterator<Item = &'a String> {
    let words = |text: &str| text.replace(|letter: char| letter.is_ascii_digit(), "");
    warnings.iter().filter(move |warning| !earlier.iter().any(|old| words(old) == words(warning)))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_warning_is_not_logged_again_because_its_duration_has_grown() {
        let (earlier, now) = (["no quorum for 9421 ms".into()], ["no quorum for 10429 ms".into(), "its disk is full".into()]);
        assert_eq!(Vec::from_iter(super::news(&now, &earlier)), [&now[1]]);
    }
}
