//! Keeps one Postgres running. Each endpoint that runs has one such process, which [`crate::commands::start`] starts.
//!
//! Each round wins a term, takes a base backup into a fresh data directory, starts Postgres, and waits for its end. A
//! crash begins the next round: at once, or after a pause if Postgres crashes again and again. But if another endpoint
//! took over the branch, this one stays down.

mod old_dirs;
mod watch;

use crate::api::{ApiCode, Kind};
use crate::basebackup;
use crate::beside::beside;
use crate::branch_files::{self, BranchFiles};
use crate::branch_watcher::BranchWatcher;
use crate::clean_stop;
use crate::commands::RELOAD;
use crate::control;
use crate::creation;
use crate::error::{Error, Result};
use crate::failure;
use crate::launcher::{self, Record, Rule, Won};
use crate::lease::{self, Renewal};
use crate::library;
use crate::log;
use crate::monitor::Monitor;
use crate::paths::DataDir;
use crate::place::Place;
use crate::postgres;
use crate::process::Process;
use crate::programs::Programs;
use crate::readonly;
use crate::server::{self, Choice};
use crate::settings;
use crate::specification::{Point, Source, Specification};
use crate::state::{self, Phase, State, SupervisorLock};
use crate::sys::{Signals, Woken};
use crate::ticket::{Mode, SUBSCRIPTIONS_MARKER, Subscriptions, Ticket, marker_text};
use crate::user::Owner;
use crate::wal;
use ironpage_layout::file::known::KnownFiles;
use ironpage_layout::wire::ErrorCode;
use ironpage_layout::{Lsn, Term};
use ironpage_storage_client::{Contacts, Identity};
use ironpage_telemetry::notice::{self, Notice};
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Starts that may fail in a row before the endpoint is given up.
const FAILED_STARTS_MAX: u32 = 3;
/// Settings that a confined endpoint leaves out before it gives up.
const LEFT_OUT_MAX: usize = 8;
const RESET_ADVICE: &str = ". If a setting is the cause, `--reset-setting NAME` starts the endpoint without it";
/// Longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Longest pause after a crash.
const CRASH_PAUSE_MAX: Duration = Duration::from_secs(10);
/// How long Postgres must have run for its crashes to be counted anew.
const STEADY: Duration = Duration::from_secs(30);
/// How long a postmaster whose supervisor was killed may take to end.
const LEFTOVER_STOP: Duration = Duration::from_secs(10);
/// How much of Postgres's log is searched for the reason of a failed start.
const START_LOG_BYTES_MAX: u64 = 1 << 20;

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
    };
    let installed = Programs::with_postgres(postgres_bindir)?;
    let mut supervisor = Supervisor {
        owner: endpoint.owner()?,
        programs: installed.clone(),
        installed,
        source,
        monitor: Monitor::start(&endpoint),
        endpoint,
        signals,
        lock,
        state,
        record: Record::default(),
        untold: false,
        unkept: None,
        reset: if let Begin::Start { reset } = &begin { reset.clone() } else { Vec::new() },
        left_out: None,
        clearing: None,
        whole_dirs: Vec::new(),
        primary: None,
    };
    let mut rule = Rule::TakeOver;
    if let (Begin::Resume, Some(previous)) = (begin, &previous) {
        rule = Rule::StayFenced;
        // Keep the last term: if this supervisor is killed too while it starts, the endpoint still counts as one that ran.
        (supervisor.state.timeline, supervisor.state.term) = (previous.timeline, previous.term);
        // That directory may say how far the last Postgres had acknowledged commits.
        supervisor.state.data_dir.clone_from(&previous.data_dir);
        supervisor.record = Record::of_term(Term(previous.term));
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
            log::write(log::Level::Error, &error.to_string());
            supervisor.say(Phase::Failed, &error.to_string());
        }
    }
    match outcome {
        Err(Error::Interrupted) => Ok(()),
        outcome => outcome,
    }
}

/// Settings for the command line of Postgres.
type Settings = Vec<(&'static str, String)>;

fn log_left(why: &str, settings: &[String]) {
    if !settings.is_empty() {
        log::write(log::Level::Info, &format!("{why}: {}", settings.join(", ")));
    }
}

/// How a round ended; `ran` is how long Postgres accepted connections, if it ever did.
enum End {
    Stopped,
    Crashed { ran: Option<Duration>, how: String },
}

/// Crashes of Postgres under this supervisor.
#[derive(Default)]
struct Crashes {
    /// Starts in a row that never became ready.
    failed_starts: u32,
    /// Restarts since Postgres last ran for [`STEADY`].
    restarts: u32,
}

impl Crashes {
    /// Counts a crash. Returns how long to wait before the next start: not at all if Postgres ran well until then.
    fn count(&mut self, ran: Option<Duration>) -> Duration {
        self.failed_starts = if ran.is_some() { 0 } else { self.failed_starts + 1 };
        if ran.is_some_and(|ran| ran >= STEADY) {
            self.restarts = 0;
        }
        let pause = pause_after(self.restarts.max(self.failed_starts), CRASH_PAUSE_MAX);
        self.restarts += 1;
        pause
    }
}

fn bar_further_starts(data_dir: &DataDir) {
    if let Err(error) = postgres::bar_further_starts(&data_dir.path) {
        log::write(log::Level::Warn, &format!("a stock server could be started on the data directory: {error}"));
    }
}

/// How long to wait after so many failures in a row. Each failure doubles the time.
fn pause_after(failures: u32, longest: Duration) -> Duration {
    match failures {
        0 => Duration::ZERO,
        _ => Duration::from_millis(50 << failures.min(11)).min(longest),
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
            let End::Crashed { ran, how } = self.round(rule)? else { return Ok(()) };
            if ran.is_none()
                && let Some(blame) = self.blame_configuration(log_length)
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
            self.say(Phase::Starting, "restarting after a crash");
        }
    }

    /// What in its configuration kept Postgres from getting ready, if anything: another attempt would end the same way.
    fn blame_configuration(&self, log_length: u64) -> Option<failure::Blame> {
        let mut log = File::open(&self.endpoint.paths.log).ok()?;
        log.seek(SeekFrom::Start(log_length)).ok()?;
        let mut said = Vec::new();
        log.take(START_LOG_BYTES_MAX).read_to_end(&mut said).ok()?;
        failure::blame(&String::from_utf8_lossy(&said))
    }

    /// A confined endpoint starts without the setting, because its users have no other way in. For all others this returns an error.
    fn leave_out(&mut self, failure::Blame { setting, line }: failure::Blame) -> Result<()> {
        let name = &self.endpoint.name;
        let way_out = match (setting, &self.endpoint.confinement) {
            (Some(setting), Some(it)) if it.settings.iter().any(|(own, _)| *own == setting) => {
                format!("the endpoint's size may not fit the machine: `ironpage endpoint set {name}` changes it")
            }
            (Some(setting), Some(_)) if !self.reset.contains(&setting) && self.reset.len() < LEFT_OUT_MAX => {
                let warning = format!("{setting} was removed from the configuration, because Postgres did not start: {line}");
                log::write(log::Level::Warn, &warning);
                self.reset.push(setting);
                self.left_out = Some(warning);
                return Ok(());
            }
            (_, Some(_)) => "restore the branch to an LSN before the change".into(),
            (Some(setting), None) => {
                format!("`ironpage endpoint start {name} --reset-setting {setting}` starts without that setting")
            }
            (None, None) => {
                let dir = self.state.data_dir.as_deref().unwrap_or(&self.endpoint.paths.dir);
                format!("correct the file in {}, then run `ironpage endpoint start {name}`{RESET_ADVICE}", dir.display())
            }
        };
        Err(Error::Refused(format!("its configuration keeps Postgres from starting: {line}; {way_out}")))
    }

    fn round(&mut self, rule: Rule) -> Result<End> {
        match self.endpoint.at {
            Some(point) => self.read_only_round(point),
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

    fn read_only_round(&mut self, point: Point) -> Result<End> {
        let began = Instant::now();
        let (mut place, mut renewal) = self.lease(point)?;
        self.choose_server(&place)?;
        let data_dir = self.endpoint.paths.read_only_data_dir(&self.owner);
        self.keep_last_settings();
        self.remove_other_data_dirs(&data_dir);
        let mut attempts = 0;
        let prepared = loop {
            match readonly::prepare(&self.endpoint, &self.programs, &place, &data_dir, &self.reset) {
                // The snapshot expired while the pageserver was away.
                Err(_) if renewal.is_gone() => (place, renewal) = self.lease(point)?,
                Err(error) => self.wait_out(&error, &mut attempts)?,
                Ok(prepared) => break prepared,
            }
        };
        self.state.data_dir = Some(data_dir.path.clone());
        let backed_up = began.elapsed();
        self.endpoint.check_port()?;
        let link = self.monitor.link(&self.endpoint, place.branch.id);
        let child = postgres::start(&self.endpoint, &self.programs, &data_dir, prepared.settings, link)?;
        let is_ready = |ready: Instant| {
            let (lsn, all, first) = (point.lsn, (ready - began).as_millis(), backed_up.as_millis());
            log::write(
                log::Level::Info,
                &format!("ready after {all} ms, read-only at {lsn}: base backup {first}, postgres {}", all - first),
            );
        };
        self.watch(child, &data_dir, is_ready, || renewal.is_gone().then_some("its snapshot is gone"))
    }

    /// Returns the snapshot that this endpoint reads, and renews it from now on.
    fn lease(&mut self, point: Point) -> Result<(Place, Renewal)> {
        let mut attempts = 0;
        loop {
            let found = lease::obtain(&self.endpoint, point).and_then(|snapshot| self.find(&snapshot.name));
            match found {
                Err(error) if error.may_pass() => self.wait_out(&error, &mut attempts)?,
                done => {
                    let place = done?;
                    let renewal = Renewal::start(&self.endpoint, &place.branch);
                    return Ok((place, renewal));
                }
            }
        }
    }

    /// Deletes the snapshot. If that fails, the snapshot expires by itself.
    fn release_lease(&self) {
        if self.endpoint.at.is_none() || self.endpoint.confinement.is_some() {
            return;
        }
        if let Err(error) = lease::release(&self.endpoint) {
            log::write(log::Level::Warn, &format!("cannot delete the snapshot, which expires by itself: {error}"));
        }
    }

    fn primary_round(&mut self, rule: Rule) -> Result<End> {
        let began = Instant::now();
        let place = self.find_branch()?;
        self.choose_server(&place)?;
        if self.state.timeline.replace(place.branch.id) != Some(place.branch.id) {
            // Terms of one timeline say nothing about those of another.
            self.record = Record::default();
            self.tell();
        }
        let (won, mut members) = self.elect(&place, rule)?;
        let elected = began.elapsed();
        log::write(
            log::Level::Info,
            &format!("won term {} of branch '{}': WAL ends at {}", won.term, place.branch.name, won.start_lsn),
        );
        self.state.term = won.term.0;
        let data_dir = self.endpoint.paths.data_dir(won.term, &self.owner);
        self.clear_other_data_dirs(&data_dir);
        let mut settings = self.fill_data_dir(&place, &won, &mut members, &data_dir)?;
        self.remove_other_data_dirs(&data_dir);
        self.state.data_dir = Some(data_dir.path.clone());
        let backed_up = began.elapsed();
        // The ticket says how the walproposer counts these.
        settings.push(("ironpage.safekeepers", members.address_list()));
        let started = self.endpoint.check_port().and_then(|()| {
            let link = self.monitor.link(&self.endpoint, place.branch.id);
            postgres::start(&self.endpoint, &self.programs, &data_dir, settings, link)
        });
        // By now the data directory has the only copy of what the last stop kept.
        if let Some(Primary { identity, start, .. }) = self.primary.filter(|primary| started.is_err() && primary.took_over) {
            self.clean_stop(&data_dir, identity).keep(Some(start));
        }
        let child = started?;
        let is_ready = |ready: Instant| {
            let ms = |time: Duration| time.as_millis();
            log::write(
                log::Level::Info,
                &format!(
                    "ready after {} ms: election {}, base backup {}, postgres {}",
                    ms(ready - began),
                    ms(elected),
                    ms(backed_up - elected),
                    ms(ready - began - backed_up)
                ),
            );
        };
        let branch_watcher = BranchWatcher::start(&self.endpoint, &self.source, &place, &data_dir, members.expected.revision);
        self.watch(child, &data_dir, is_ready, || branch_watcher.stop_reason())
    }

    /// Finds the endpoint's branch. A reset or a restore may have put another timeline under its name.
    fn find_branch(&mut self) -> Result<Place> {
        let mut attempts = 0;
        loop {
            // The branch may have been renamed.
            self.endpoint = (self.source)()?;
            match self.place() {
                Err(error) if error.may_pass() => self.wait_out(&error, &mut attempts)?,
                Err(Error::Api { code: ApiCode::NotFound, .. }) => return Err(Error::BranchGone(self.endpoint.branch.clone())),
                done => return done,
            }
        }
    }

    /// Looks the branch up by its name. If there is none, takes the timeline of the last round: no endpoint hears of a
    /// rename over HTTP.
    fn place(&self) -> Result<Place> {
        match (self.find(&self.endpoint.branch), self.state.timeline) {
            (Err(Error::Api { code: ApiCode::NotFound, .. }), Some(timeline)) => match self.find(&timeline.to_string())? {
                // After a restore, the old timeline is a backup, and no longer the branch.
                place if matches!(place.branch.kind, Kind::Backup | Kind::Archive) => {
                    Err(Error::BranchGone(self.endpoint.branch.clone()))
                }
                place => Ok(place),
            },
            (found, _) => found,
        }
    }

    fn find(&self, branch: &str) -> Result<Place> {
        Place::find(&self.endpoint.api(), &self.endpoint.tenant, self.endpoint.tenant_id, branch)
    }

    /// Tries until it wins a term, and says what is missing. Also returns the newest members that it has heard of.
    fn elect(&mut self, place: &Place, rule: Rule) -> Result<(Won, Contacts)> {
        let (mut attempts, mut known) = (0, None);
        loop {
            match self.try_elect(place, rule, &mut known) {
                Ok(Some(elected)) => return Ok(elected),
                // The members have changed, which is no failure.
                Ok(None) => {}
                Err(error @ (Error::NoQuorum { .. } | Error::Endpoint(_))) => {
                    self.wait_out_unless_gone(&error, place, &mut attempts)?
                }
                Err(error) if error.may_pass() => self.wait_out(&error, &mut attempts)?,
                Err(error) => return Err(error),
            }
            if known.is_none() {
                self.refresh_roster();
            }
        }
    }

    /// One attempt. `known` carries the members from each attempt to the next.
    fn try_elect(&mut self, place: &Place, rule: Rule, known: &mut Option<Contacts>) -> Result<Option<(Won, Contacts)>> {
        let members = match known {
            Some(members) => {
                self.refresh(place, members);
                members
            }
            None => known.insert(creation::members(&self.endpoint, place)?),
        };
        let won = launcher::elect(&place.branch.name, members, place.identity(), rule, &mut self.record, &self.signals)?;
        Ok(won.map(|won| (won, members.clone())))
    }

    /// Takes in what the roster and the branch's record say now, as far as they can be read. Returns whether anything was new.
    fn refresh(&mut self, place: &Place, members: &mut Contacts) -> bool {
        let before = members.clone();
        let recorded = creation::present(&self.endpoint, place).and_then(|branch| creation::contacts(&self.endpoint, &branch));
        if let Some(recorded) = recorded.ok().filter(|it| it.expected.revision >= members.expected.revision) {
            members.expected = recorded.expected;
        }
        self.refresh_roster();
        members.addresses = self.endpoint.roster.addresses();
        *members != before
    }

    fn refresh_roster(&mut self) {
        if let Ok(now) = (self.source)() {
            self.endpoint.roster = now.roster;
        }
    }

    /// Pauses after a failed attempt, or returns an error if the branch no longer exists.
    fn wait_out_unless_gone(&mut self, error: &Error, place: &Place, attempts: &mut u32) -> Result<()> {
        if let Err(gone @ Error::BranchGone(_)) = creation::present(&self.endpoint, place) {
            return Err(gone);
        }
        self.wait_out(error, attempts)
    }

    /// Tries until the data directory is complete, and says what is missing.
    fn fill_data_dir(&mut self, place: &Place, won: &Won, members: &mut Contacts, data_dir: &DataDir) -> Result<Settings> {
        let mut attempts = 0;
        loop {
            match self.try_fill_data_dir(place, won, members, data_dir) {
                Err(Error::Daemon(ironpage_storage_client::Error::Remote { peer, source }))
                    if source.code == ErrorCode::Fenced =>
                {
                    return Err(Error::Fenced(format!("{peer}: {source}")));
                }
                // Commits exist after the end of the safekeepers' WAL. Only an operator can mend that.
                Err(Error::Daemon(error)) if error.code() == Some(ErrorCode::Exists) => return Err(Error::Daemon(error)),
                Err(Error::Interrupted) => return Err(Error::Interrupted),
                Err(error) => self.wait_out_unless_gone(&error, place, &mut attempts)?,
                done => return done,
            }
        }
    }

    fn try_fill_data_dir(&mut self, place: &Place, won: &Won, members: &mut Contacts, data_dir: &DataDir) -> Result<Settings> {
        let (lsn, system_id, identity) = (won.start_lsn, place.branch.system_id, place.identity());
        data_dir.create()?;
        basebackup::create_tree(data_dir, self.programs.major)?;
        let fetch = || basebackup::fetch(&self.endpoint.pageserver, identity, won.term, lsn, data_dir);
        let read = |members: &Contacts| wal::read(&members.peers(), identity, won.term, lsn.segment_start(), lsn);
        let (received, prefix) = beside(|| library::install_beside(&self.endpoint, &self.programs, fetch), || read(members));
        let received = received?;
        let prefix = prefix.or_else(|error| if self.refresh(place, members) { read(members) } else { Err(error) })?;
        control::write(data_dir, &received, lsn, system_id, &prefix)?;
        let files = self.write_files(place, won, data_dir, received.files.clone())?;
        let settings = postgres::settings_beside(&files, &received)?;
        let (marker, copy) = (files.text(SUBSCRIPTIONS_MARKER), self.endpoint.copy);
        // Releases up to 0.1 wrote no marker. Their endpoints have settings in the old place until the branch has them.
        let is_of_earlier_release =
            marker.is_none() && copy.is_none() && won.history.0.len() > 1 && self.endpoint.paths.auto_conf().exists();
        if is_of_earlier_release {
            files.add(SUBSCRIPTIONS_MARKER, &format!("{}\n", place.branch.id))?;
        }
        let is_own = marker.is_some_and(|id| id.trim() == marker_text(place.branch.id, copy)) || is_of_earlier_release;
        let ticket = Ticket {
            mode: Mode::Primary { term: won.term, history: won.history.clone(), voters: members.voters() },
            start_lsn: lsn,
            tenant: place.tenant,
            timeline: place.branch.id,
            system_id,
            subscriptions: if is_own { Subscriptions::Own } else { Subscriptions::Inherited },
            copy,
            followed: place.is_as_followed(&self.endpoint.api(), &data_dir.path)?,
        };
        ticket.write(&data_dir.path, &self.owner)?;
        let mut forks = received.forks;
        let took_over = self.clean_stop(data_dir, identity).take_over(lsn, &mut forks)?;
        forks.write(data_dir)?;
        self.primary = Some(Primary { identity, start: lsn, took_over });
        data_dir.hand_over()?;
        Ok(settings)
    }

    fn clean_stop<'a>(&'a self, data_dir: &'a DataDir, identity: Identity) -> clean_stop::Run<'a> {
        let Specification { paths, pageserver, .. } = &self.endpoint;
        clean_stop::Run { data_dir, paths, pageserver, identity, term: Term(self.state.term), signals: &self.signals }
    }

    /// Completes the files that belong to the branch. `received` came with the base backup.
    fn write_files<'a>(&self, place: &Place, won: &Won, data_dir: &'a DataDir, received: KnownFiles) -> Result<BranchFiles<'a>> {
        let (paths, timeline) = (&self.endpoint.paths, place.branch.id);
        let mut files = BranchFiles::new(data_dir, received);
        postgres::write_defaults(&mut files, data_dir)?;
        files.take_kept_settings(paths)?;
        if self.is_first_of_branch(place, won)? {
            let left = files.leave_out_settings(settings::is_of_a_machine)?;
            log_left("the branch does not take over settings that fit another machine", &left);
        }
        if let Some(last) = branch_files::last_primary(paths, timeline, &won.history) {
            files.take_unsaved(&last, &self.whole_dirs)?;
        }
        files.create_included_dirs()?;
        let left = files.leave_out_settings(|name| settings::is_among(name, &self.reset))?;
        log_left("left out of the branch's configuration, as asked for", &left);
        files.write_note(timeline, won.term)?;
        Ok(files)
    }

    /// Whether nobody has written to the branch yet, so that its files come from another branch. After a restore, they
    /// are its own.
    fn is_first_of_branch(&self, place: &Place, won: &Won) -> Result<bool> {
        let Some(ancestor) = place.branch.ancestor_id.filter(|_| won.history.0.len() == 1) else { return Ok(false) };
        Ok(!matches!(self.endpoint.api().ancestor(place.tenant, ancestor)?.kind, Kind::Backup | Kind::Archive))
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

    /// Creates the lock's file and the state again if somebody has removed them.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crashes_soon_after_a_start_are_followed_by_longer_and_longer_pauses() {
        let (mut crashes, soon) = (Crashes::default(), Some(Duration::from_secs(1)));
        let pauses: Vec<_> = (0..20).map(|_| crashes.count(soon)).collect();
        assert_eq!(pauses[..3], [0, 100, 200].map(Duration::from_millis));
        assert!(pauses.is_sorted() && pauses.last() == Some(&CRASH_PAUSE_MAX), "{pauses:?}");
        assert_eq!(crashes.failed_starts, 0);
        assert_eq!(crashes.count(Some(STEADY)), Duration::ZERO, "it ran well in between");
        assert_eq!(crashes.count(soon), Duration::from_millis(100));
    }

    #[test]
    fn only_starts_in_a_row_that_never_became_ready_are_failed_ones() {
        let mut crashes = Crashes::default();
        let failed = [None, None, Some(Duration::ZERO), None].map(|ran| {
            crashes.count(ran);
            crashes.failed_starts
        });
        assert_eq!(failed, [1, 2, 0, 1]);
    }
}
