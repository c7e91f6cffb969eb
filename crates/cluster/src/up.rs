//! `ironpage up`: starts the daemons, the followers and endpoint main, as far as they are down. Leaves alone what runs.

use crate::bucket::options::BucketOptions;
use crate::bucket::{self, choice};
use crate::cluster::lock::ClusterLock;
use crate::cluster::{Cluster, DEFAULT_PORT_BASE, LOCK_FILE};
use crate::control::health::ControlClient;
use crate::control::options::ControlOptions;
use crate::daemon_kind::Kind;
use crate::daemons::{self, Daemon, launch};
use crate::down::Uploads;
use crate::error::{Error, Result};
use crate::process_monitor::{self, ProcessMonitor};
use crate::processes::{self, report};
use crate::safekeeper::disk::replace_command;
use crate::safekeeper::finish;
use crate::safekeeper::shortfall::{self, Shortfall};
use crate::settings::cores::CoreOptions;
use crate::settings::safekeepers;
use crate::settings::scrub::Schedule;
use crate::{catalogue, certs, connstr, control, copied, down, endpoint, follow, installed, managed, pageserver, recover};
use ironpage_agent::machine::units::LOGS;
use ironpage_agent_wire::METADATA;
use ironpage_endpoint::api::Branch;
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::names::{MAIN, branch_in_words};
use ironpage_endpoint::process::Process;
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::state::State;
use ironpage_endpoint::sys::{Signals, Woken};
use ironpage_endpoint::user::Owner;
use ironpage_endpoint::{Error as EndpointError, interrupts, port, progress};
use ironpage_import::new_tenant;
use ironpage_import::template::Template;
use ironpage_layout::Major;
use ironpage_layout::bucket::Owner as BucketOwner;
use ironpage_telemetry::log::Format;
use ironpage_telemetry::traces::Collector;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How often `up` in the foreground checks that the whole cluster still runs.
const LOOK_EVERY: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// Stays until Ctrl-C, then stops everything.
    Foreground,
    /// Returns when everything is ready.
    Detach,
}

/// What to do about processes that die.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnDeath {
    Restart,
    /// Only report them: the user or another program restarts them.
    Report,
}

/// The options of `ironpage up`. `None` keeps a setting.
pub struct UpOptions {
    pub port_base: Option<u16>,
    pub config: Option<PathBuf>,
    pub postgres: Option<Major>,
    pub tls: bool,
    pub etcd: Option<Etcd>,
    pub log_format: Option<Format>,
    pub otlp_endpoint: Option<Traces>,
    pub cores: CoreOptions,
    pub scrub: Schedule,
    pub bucket: BucketOptions,
    pub control: ControlOptions,
}

#[derive(Clone)]
pub struct Traces(pub Option<Collector>);

/// The URLs of etcd's members, or `None` for a file.
#[derive(Clone)]
pub struct Etcd(pub Option<String>);

/// What `up` needs from its caller.
pub struct Hooks<'a> {
    pub control: &'a dyn ControlClient,
    /// Gets the connection string as soon as branch main is served.
    pub on_ready: &'a dyn Fn(&str),
}

pub fn up(dir: &Path, options: &UpOptions, mode: Mode, on_death: OnDeath, hooks: &Hooks<'_>) -> Result<()> {
    // If the start fails, keep the lock until everything is stopped again. Otherwise another command could use the cluster in
    // between.
    let (signals, programs, lock) = begin(dir)?;
    let ran_before = matches!(Cluster::open(dir).as_ref().map(processes::first_running), Ok(Ok(Some(_))));
    let uploads = Cluster::open(dir).map_or(Uploads::Complete, |cluster| Uploads::of(&cluster));
    let undo = |cluster: &Cluster| if ran_before { down::down(cluster) } else { down::undo_start(cluster, uploads) };
    let outcome = start(dir, options, &programs, &signals, hooks);
    // An installed cluster outlives the terminal.
    let mode = if Cluster::open(dir).is_ok_and(|cluster| cluster.installed().is_some()) { Mode::Detach } else { mode };
    // The other machines run on without their host, and a stop would end their endpoints too.
    let is_in_use = ran_before || Cluster::open(dir).is_ok_and(|cluster| cluster.machine().manages_storage());
    match (mode, outcome) {
        (Mode::Foreground, Ok(cluster)) => {
            let monitor = match on_death {
                OnDeath::Restart => Some(ProcessMonitor::begin(&cluster)?),
                OnDeath::Report => process_monitor::dismiss(&cluster).map(|()| None)?,
            };
            drop(lock);
            stay(&cluster, &programs, monitor, &signals)
        }
        (Mode::Detach, Ok(cluster)) if on_death == OnDeath::Restart => process_monitor::spawn(&cluster, &programs),
        (_, Ok(cluster)) => process_monitor::dismiss(&cluster),
        // With `--detach`, leave a cluster alone that is in use. In the foreground, Ctrl-C always stops everything.
        (_, Err(Error::Endpoint(EndpointError::Interrupted))) if mode == Mode::Foreground || !is_in_use => {
            progress::line("interrupted: stopping the cluster");
            if let Ok(cluster) = Cluster::open(dir) {
                undo(&cluster)?;
            }
            Err(EndpointError::Interrupted.into())
        }
        // The commands that repair this need the daemons.
        (_, Err(error @ (Error::MajorityLost(_) | Error::Unrecovered(_)))) => {
            let cluster = Cluster::open(dir)?;
            match on_death {
                OnDeath::Restart => process_monitor::spawn(&cluster, &programs)?,
                OnDeath::Report => process_monitor::dismiss(&cluster)?,
            }
            progress::line("the other daemons keep running until `ironpage down`");
            Err(error)
        }
        (Mode::Foreground, Err(error)) if !ran_before => {
            if let Ok(cluster) = Cluster::open(dir) {
                progress::line("the start failed: stopping the cluster again");
                // Report the first failure, not one of the cleanup.
                let _ = undo(&cluster);
            }
            Err(error)
        }
        // The operator may start the failed endpoint by hand, and then has a complete cluster without another `up`. A refused
        // option changes nothing about a running cluster.
        (Mode::Detach, Err(error)) if on_death == OnDeath::Restart && (!ran_before || matches!(error, Error::Endpoint(_))) => {
            if let Ok(cluster) = Cluster::open(dir)
                && matches!(daemons::pageserver(&cluster).process(), Ok(Some(_)))
                && let Err(error) = process_monitor::spawn(&cluster, &programs)
            {
                progress::line(&format!("warning: {error}"));
            }
            Err(error)
        }
        (_, Err(error)) => Err(error),
    }
}

/// Makes and locks the directory of a cluster that is about to start.
pub(crate) fn begin(dir: &Path) -> Result<(Signals, Programs, ClusterLock)> {
    let programs = Programs::find()?;
    copied::check(dir)?;
    copied::make_independent(dir)?;
    DirBuilder::new().recursive(true).mode(0o755).create(dir).at("create directory", dir)?;
    // The lock comes first, so that Ctrl-C ends the wait for it.
    let lock = Cluster::lock(dir)?;
    Ok((interrupts::catch()?, programs, lock))
}

/// Undoes [`begin`] if no cluster was made: removes the lock file, and the directory too if nothing else is in it.
pub(crate) fn remove_unused(dir: &Path) {
    if let Err(Error::NoCluster(_)) = Cluster::open(dir) {
        let _ = fs::remove_file(dir.join(LOCK_FILE)).and_then(|()| fs::remove_dir(dir));
    }
}

fn configure(dir: &Path, options: &UpOptions, programs: &Programs, signals: &Signals) -> Result<Cluster> {
    let owner = &Owner::of_postgres()?;
    options.postgres.map(Programs::of).transpose()?;
    let mut cluster = match Cluster::open(dir) {
        Err(Error::NoCluster(_)) if options.config.is_some() => {
            Cluster::create(dir, options.port_base.unwrap_or(DEFAULT_PORT_BASE), owner)?
        }
        Err(Error::NoCluster(_)) => create(dir, options.port_base, owner)?,
        Ok(cluster) if options.config.is_some() && cluster.installed().is_none() => {
            return Err(Error::Refused(format!(
                "the cluster in {} has its own daemons: choose another --dir",
                cluster.dir.display()
            )));
        }
        opened => moved(opened?, options.port_base)?,
    };
    if let Some(plan) = &cluster.settings.restore {
        return Err(plan.refusal());
    }
    if let Some(file) = options.config.clone().or_else(|| Some(cluster.installed()?.config.clone())) {
        let has_own = options.tls || options.log_format.is_some() || options.otlp_endpoint.is_some() || options.cores.are_given();
        if has_own || !options.scrub.is_default() || options.etcd.is_some() || options.bucket != BucketOptions::default() {
            return Err(Error::Refused(format!("an installed cluster takes such settings from {}: edit that", file.display())));
        }
        installed::read_installation(&mut cluster, &file)?;
        options.control.apply(&mut cluster)?;
        return Ok(cluster);
    }
    programs.check_daemons()?;
    let wants_tls = options.tls || options.control.control;
    if wants_tls
        && !cluster.settings.tls
        && let Some(name) = processes::first_running(&cluster)?
    {
        return Err(Error::Refused(format!("cannot turn TLS on while {name} runs: run `ironpage down` first")));
    }
    let etcd = cluster.settings.pageservers.as_ref().and_then(|pageservers| pageservers.etcd.clone());
    let new_etcd = options.etcd.clone().map(|Etcd(urls)| urls).filter(|urls| *urls != etcd);
    if new_etcd.is_some()
        && let Some(name) = processes::first_running(&cluster)?
    {
        return Err(Error::Refused(format!(
            "cannot change where the cluster map is kept while {name} runs: run `ironpage down` first"
        )));
    }
    new_etcd.iter().flatten().try_for_each(|urls| pageserver::check_etcd(urls))?;
    options.control.apply(&mut cluster)?;
    choice::apply(&mut cluster, &options.bucket, signals)?;
    if let Some(urls) = new_etcd {
        if cluster.is_of_earlier_release() {
            return Err(Error::Refused("the cluster is of an earlier release: start it once without --etcd".into()));
        }
        cluster.pageservers_mut().etcd = urls;
    }
    let settings = &mut cluster.settings;
    settings.cores.apply(options.cores);
    settings.scrub = options.scrub.or(settings.scrub);
    settings.tls |= wants_tls;
    settings.telemetry.log_format = options.log_format.or(settings.telemetry.log_format);
    options.otlp_endpoint.iter().for_each(|Traces(collector)| settings.telemetry.otlp_endpoint.clone_from(collector));
    Ok(cluster)
}

/// Starts the cluster, whose lock the caller holds, and reports how to connect to it.
fn start(dir: &Path, options: &UpOptions, programs: &Programs, signals: &Signals, hooks: &Hooks<'_>) -> Result<Cluster> {
    let owner = Owner::of_postgres()?;
    let host = Cluster::open(dir).ok().filter(|cluster| cluster.machine().manages_storage());
    let is_first = host.as_ref().is_some_and(|cluster| cluster.machine().is_new);
    if let Some(cluster) = host {
        managed::start_host(&cluster, programs, signals, hooks.control)?;
        if is_first {
            managed::check_machines(&cluster.machine())?;
            if let Some(file) = managed::plan(&cluster.machine())?.filter(|plan| plan.awaits_restore).and(cluster.installed()) {
                return Err(Error::Refused(format!(
                    "these machines are prepared for a restore: run `ironpage restore --config {}`",
                    file.config.display()
                )));
            }
            managed::wait_for_plan(&cluster.machine(), Some(signals), "too few safekeepers have started", |plan| {
                plan.has_roster
            })?;
        }
    }
    let map_was_in = Cluster::open(dir).ok().and_then(|cluster| place_of_map(&cluster));
    let mut cluster = configure(dir, options, programs, signals).inspect_err(|_| remove_unused(dir))?;
    bucket::refuse_if_left(&cluster)?;
    // Write `cluster.json` first. Without it, no command knows that the other files in the directory are a cluster's.
    cluster.save()?;
    cluster.make_directories()?;
    if cluster.settings.tls {
        certs::provide(&cluster)?;
    }
    cluster.log_in()?;
    let logs = if cluster.has_units() { format!("the journal and {}", LOGS).into() } else { cluster.logs() };
    progress::line(&format!("cluster in {}, logs in {}", cluster.dir.display(), logs.display()));
    if cluster.computes_elsewhere() {
        let (elsewhere, name) = (cluster.settings.compute_dir.display(), &owner.name);
        progress::line(&format!(
            "data directories are in {elsewhere}, because Postgres runs as user {name}, who cannot enter the cluster's directory"
        ));
    }
    match cluster.installed() {
        Some(_) => installed::check_safekeepers(&cluster)?,
        None => bucket::tell(&cluster),
    }
    let earlier = daemons::last_recovery(&cluster);
    start_daemons(&mut cluster, programs, signals)?;
    if let Some(recovery) = daemons::last_recovery(&cluster).filter(|last| Some(last) != earlier.as_ref()) {
        progress::line("the pageserver's directory was empty, and was filled from the bucket");
        recovery.damage.iter().chain(&recovery.losses).for_each(|loss| progress::line(&format!("WARNING: {loss}")));
    }
    if map_was_in.is_some() && map_was_in != place_of_map(&cluster) {
        match pageserver::rebuild_map(&cluster) {
            Ok(_) => progress::line("the cluster map is in its new place"),
            Err(error) => progress::line(&format!("WARNING: {error}. Then run `ironpage pageserver rebuild-map`")),
        }
    }
    if is_first {
        managed::wait_for_etcd(&cluster.machine(), Some(signals))?;
    }
    if cluster.settings.pageservers.is_some() || cluster.installed().is_some() {
        pageserver::share_roster_or_warn(&cluster);
        pageserver::wait_until_listed(&cluster, signals)?.inspect(|why| progress::line(&format!("WARNING: {why}")));
        pageserver::succeed_earlier_hosts(&cluster, signals)?;
        managed::wait_for_failover(&cluster, &[MAIN, METADATA], programs, signals, hooks.control)?;
        [MAIN, METADATA].into_iter().try_for_each(|tenant| pageserver::wait_until_attached(&cluster, tenant, signals))?;
    }
    finish::if_moved(&mut cluster, programs)?;
    let (shortfall, unrecovered) = (tell_of_lost(&cluster)?, recover::unrecovered(&cluster)?);
    let mut main_started = Ok(());
    if !shortfall.as_ref().is_some_and(|shortfall| holds_up_main(&cluster, shortfall)) {
        let has_main = !recover::holds_up(&unrecovered, &cluster, MAIN);
        if has_main {
            create_main(&mut cluster, options.postgres, &owner)?;
        }
        follow::start_all(&cluster)?;
        // Projects do not depend on tenant main.
        match if has_main { start_main(&cluster, programs, signals, hooks.on_ready) } else { Ok(()) } {
            Err(error @ Error::Unrecovered(_)) => main_started = Err(error),
            started => started?,
        }
        if !recover::holds_up(&unrecovered, &cluster, METADATA) {
            control::start(&cluster, &options.control, programs, signals, hooks.control)?;
        }
    }
    if is_first {
        managed::wait_for_machines(&cluster.machine(), signals)?;
    }
    // Without its list of machines, the host has not started its safekeeper, and reaches no other machine.
    managed::plan(&cluster.machine())?;
    match shortfall {
        Some(shortfall) => Err(Error::MajorityLost(shortfall.in_words(&cluster))),
        None => main_started.and(recover::verdict(&unrecovered)).map(|()| cluster),
    }
}

/// The etcd of a cluster that has a map, and the cluster's name there.
fn place_of_map(cluster: &Cluster) -> Option<Option<(String, Option<BucketOwner>)>> {
    let owner = cluster.settings.bucket.as_ref().map(|bucket| bucket.owner);
    Some(cluster.settings.pageservers.as_ref()?.etcd.clone().map(|urls| (urls, owner)))
}

/// Warns of lost safekeepers, and returns what has no majority without them.
fn tell_of_lost(cluster: &Cluster) -> Result<Option<Shortfall>> {
    let lost: Vec<_> = daemons::safekeepers(cluster).into_iter().filter_map(|daemon| Some((daemon.fault()?, daemon))).collect();
    if lost.is_empty() && cluster.settings.safekeepers.is_settled() {
        return Ok(None);
    }
    let shortfall = Shortfall::find(cluster, &catalogue::branches(cluster)?);
    for (fault, daemon) in lost {
        let way_out = shortfall::way_out(cluster, &daemon, &fault, shortfall.as_ref());
        progress::line(&format!("WARNING: {} {}. {way_out}", daemon.name(), fault.in_words(&daemon.dir)));
    }
    Ok(shortfall)
}

/// Whether the start of endpoint main could wait for lost safekeepers. A first start needs those of the branch's ancestor.
fn holds_up_main(cluster: &Cluster, shortfall: &Shortfall) -> bool {
    let branch = cluster.endpoint(MAIN).ok().and_then(|main| cluster.api().find_branch(&main.tenant, &main.branch).ok()?);
    let lacks = |branch: Branch| branch.safekeepers.is_empty() || shortfall.branches.iter().any(|other| other.id == branch.id);
    shortfall.has_registers || branch.is_some_and(lacks)
}

fn start_main(cluster: &Cluster, programs: &Programs, signals: &Signals, on_ready: &dyn Fn(&str)) -> Result<()> {
    let main = cluster.endpoint(MAIN).cloned().ok();
    // The branch of endpoint main may have been renamed.
    let (tenant, branch) = cluster.endpoint(MAIN).map_or((MAIN, MAIN), |main| (main.tenant.as_str(), main.branch.as_str()));
    if main.as_ref().is_none_or(|main| main.at.is_none())
        && let Some(other) = connstr::serving(cluster, tenant, branch).filter(|endpoint| endpoint.name != MAIN)
    {
        // Endpoint main would fence the other endpoint.
        progress::line(&format!(
            "endpoint {} already runs on {}, so endpoint main is not started",
            other.name,
            branch_in_words(tenant, branch)
        ));
        on_ready(&connstr::of(cluster, other));
        return Ok(());
    }
    let Some(main) = main else {
        // Endpoint main was deleted together with its branch.
        progress::line("there is no endpoint main any more: `ironpage endpoint start NAME --branch B` starts another");
        return Ok(());
    };
    let was_up = State::read(&cluster.machine().paths(&main))?.is_some_and(|state| state.is_up());
    let state = endpoint::start(cluster, &main, programs, signals)?;
    let pid = state.postmaster.map(|postmaster| postmaster.pid).unwrap_or_default();
    report(MAIN_ENDPOINT, if was_up { "runs" } else { "started" }, pid, &cluster.machine().endpoint_address(&main).to_string());
    if (tenant, branch) != (MAIN, MAIN) {
        progress::line(&format!("endpoint main serves {}", branch_in_words(tenant, branch)));
    }
    on_ready(&connstr::of(cluster, &main));
    Ok(())
}

pub(crate) fn create(dir: &Path, port_base: Option<u16>, owner: &Owner) -> Result<Cluster> {
    let cluster = Cluster::create(dir, port_base.unwrap_or(DEFAULT_PORT_BASE), owner)?;
    check_ports(&cluster)?;
    Ok(cluster)
}

const MAIN_ENDPOINT: &str = "endpoint main";

/// Checks that all ports that `up` needs are free, before anything is created.
fn check_ports(cluster: &Cluster) -> Result<()> {
    if let Ok(main) = cluster.endpoint(MAIN) {
        port::check_free(cluster.machine().endpoint_address(main).port(), "endpoint 'main'")?;
    }
    for daemon in daemons::all(cluster) {
        daemon.ports(cluster).into_iter().try_for_each(|port| port::check_free(port, daemon.name()))?;
    }
    Ok(())
}

/// Moves the cluster to another range of ports if the user asks for one. Refuses that while anything runs.
pub(crate) fn moved(mut cluster: Cluster, port_base: Option<u16>) -> Result<Cluster> {
    let Some(base) = port_base.filter(|base| *base != cluster.settings.port_base) else { return Ok(cluster) };
    if cluster.machine().manages_storage() {
        return Err(Error::Refused("a cluster that `ironpage init` has set up keeps its ports".into()));
    }
    if let Some(name) = processes::first_running(&cluster)? {
        let old = cluster.settings.port_base;
        return Err(Error::Refused(format!(
            "cannot move the cluster's ports from {old} to {base} while {name} runs: run `ironpage down` first"
        )));
    }
    let old = std::mem::replace(&mut cluster.settings.port_base, base);
    cluster.settings.control.iter_mut().for_each(|control| control.follow_port_base(old, base));
    cluster.check_ports()?;
    check_ports(&cluster)?;
    Ok(cluster)
}

/// Starts the daemons that are down, except for lost safekeepers.
pub(crate) fn start_daemons(cluster: &mut Cluster, programs: &Programs, signals: &Signals) -> Result<()> {
    let is_new = |cluster: &Cluster, daemon: &Daemon| {
        daemon.kind == Kind::Safekeeper && cluster.settings.safekeepers.get(daemon.id).is_some_and(|entry| !entry.was_ready)
    };
    // A killed command may have left a process on the port of a lost safekeeper, or a roster that is out of date.
    finish::finish(cluster, None, programs)?;
    let (mut started, mut failed) = (Vec::<(Daemon, Process)>::new(), 0);
    for daemon in daemons::all(cluster).into_iter().filter(|daemon| daemon.fault().is_none() && !daemon.is_elsewhere()) {
        match daemon.process()? {
            Some(process) if daemon.recovering().is_some() || cluster.settings.restore.is_some() || is_new(cluster, &daemon) => {
                started.push((daemon, process))
            }
            // A killed command may have left the pageserver in the middle of its start, and the next steps call its API.
            Some(process) if daemon.kind == Kind::Pageserver && daemon.refuses_connections() => {
                progress::line("waiting for the pageserver, which an earlier command has started");
                started.push((daemon, process));
            }
            Some(process) => report(daemon.name(), "runs", process.pid, &daemon.peer.address.to_string()),
            None => {
                if cluster.is_of_earlier_release() {
                    // The process monitor of that release cannot read the new format.
                    process_monitor::dismiss(cluster)?;
                }
                cluster.prepare_for_daemons()?;
                if let Some(fault) = daemon.missing_data_dir() {
                    progress::line(&format!(
                        "WARNING: {} {}, so it makes the directory anew and recovers its tenants from the bucket. If its disk is only \
                         not mounted, run `ironpage down`, remove the new directory, and mount the disk",
                        daemon.name(),
                        fault.in_words(&daemon.dir)
                    ));
                }
                match launch::spawn(&daemon, cluster, programs) {
                    Ok(process) => started.push((daemon, process)),
                    Err(error) => go_on_without(cluster, &daemon, error, &mut failed)?,
                }
            }
        }
    }
    for (daemon, process) in &started {
        if daemon.kind == Kind::Pageserver {
            check_recoverable(cluster)?;
        }
        if let Err(error) = daemon.wait_ready(process, signals) {
            go_on_without(cluster, daemon, error, &mut failed)?;
            continue;
        }
        if is_new(cluster, daemon) {
            cluster.settings.safekeepers.update(daemon.id, |entry| entry.was_ready = true);
            cluster.save()?;
        }
        report(daemon.name(), "started", process.pid, &daemon.peer.address.to_string());
    }
    for daemon in daemons::all(cluster).iter().filter(|_| cluster.installed().is_none()) {
        let Some(process) = daemon.process()? else { continue };
        let (settings, name) = (&cluster.settings, daemon.name());
        let notes =
            [settings.cores.restart_note(name, daemon.kind, &process), settings.scrub.restart_note(name, daemon.kind, &process)];
        notes.iter().flatten().for_each(|note| progress::line(note));
    }
    Ok(())
}

/// Returns `error` unless a safekeeper has failed at its start, and every branch can do without it. `failed` counts those.
fn go_on_without(cluster: &Cluster, daemon: &Daemon, error: Error, failed: &mut usize) -> Result<()> {
    let has_failed = matches!(error, Error::Endpoint(EndpointError::DiedAtStart { .. }) | Error::NotReady { .. });
    if has_failed && cluster.added_pageservers().iter().any(|entry| daemon.kind == Kind::Pageserver && entry.id == daemon.id) {
        progress::line(&format!("WARNING: {error}"));
        progress::line(&format!(
            "going on without {}. Its tenants wait for it, unless `ironpage pageserver drain {} --force` gives them to the others",
            daemon.name(),
            daemon.id
        ));
        return Ok(());
    }
    if daemon.kind != Kind::Safekeeper || !has_failed {
        return Err(error);
    }
    // It has found out that its disk is an outdated copy. The warning comes with those of the lost ones.
    if daemon.fault().is_some() {
        return Ok(());
    }
    *failed += 1;
    let set = &cluster.settings.safekeepers;
    let lost = daemons::safekeepers(cluster).iter().filter(|other| other.fault().is_some()).count();
    if !set.get(daemon.id).is_some_and(|entry| entry.was_ready) {
        return Err(error);
    }
    let name = daemon.name();
    if *failed + lost > set.copies / 2 {
        progress::line(&format!(
            "too few safekeepers are left without {name}. Repair its disk, or copy its directory to another with `cp -a`. If its \
             data cannot be read, move {} away, and run `ironpage up` again",
            daemon.dir.display()
        ));
        return Err(error);
    }
    progress::line(&format!("WARNING: {error}"));
    progress::line(&format!("going on without {name}. If its disk is broken, run {}", replace_command(daemon)));
    Ok(())
}

/// A pageserver without a journal must recover, and would wait forever for registers whose majority is lost.
fn check_recoverable(cluster: &Cluster) -> Result<()> {
    let Some(shortfall) = Shortfall::find(cluster, &[]).filter(|_| cluster.settings.has_main) else { return Ok(()) };
    if daemons::pageserver(cluster).recovering().is_none() && !catalogue::journal(cluster)?.tenants.is_empty() {
        return Ok(());
    }
    Err(Error::MajorityLost(format!(
        "the pageserver's directory is empty, and it cannot be filled without {}. If a disk is only not mounted, mount it and run \
         the command again. Otherwise {}",
        safekeepers::names(&shortfall.lost),
        shortfall::restore_in_words(cluster)
    )))
}

/// Makes tenant main with branch main from the template, at the first `up` or after an earlier one was interrupted. Never makes
/// the tenant a second time: if the pageserver has lost its directory, the user must hear of it, not find an empty database.
fn create_main(cluster: &mut Cluster, postgres: Option<Major>, owner: &Owner) -> Result<()> {
    if cluster.installed().is_some() && !cluster.settings.has_main {
        installed::adopt_main(cluster)?;
    }
    let api = cluster.api();
    let tenant = match api.find_tenant(MAIN)? {
        Some(tenant) if tenant.id == cluster.settings.tenant => tenant,
        Some(tenant) => {
            return Err(EndpointError::Damaged {
                path: cluster.dir.join("cluster.json"),
                why: format!(
                    "the pageserver has tenant main with id {}, and this file says {}",
                    tenant.id, cluster.settings.tenant
                ),
            }
            .into());
        }
        None if cluster.settings.has_main => {
            return Err(Error::Refused(format!(
                "the pageserver does not know tenant main any more: its directory {} was lost or emptied. Run `ironpage down`, \
                 move its directory away and start again: an empty pageserver recovers from the bucket. If this error stays, \
                 restore the directory from a copy; if there is none, `ironpage destroy` gives up all data",
                cluster.pageserver_dir().display()
            )));
        }
        None => api.create_tenant(MAIN, Some(cluster.settings.tenant))?,
    };
    let may_be_lost = cluster.settings.has_main && daemons::last_recovery(cluster).is_some();
    if !new_tenant::is_complete(&tenant) && !may_be_lost {
        let programs = new_tenant::programs_of_new(&cluster.machine().import_context(), postgres)?;
        progress::line(&format!("the cluster uses Postgres {}", programs.major));
        new_tenant::complete(
            &cluster.machine().import_context(),
            &tenant,
            Template::of(&cluster.machine().import_context(), &programs, owner)?,
        )?;
    } else if let Some(asked) = postgres
        && api.find_branch(MAIN, MAIN)?.is_some_and(|main| Major::of(main.postgres_version) != Some(asked))
    {
        progress::line(&format!(
            "WARNING: --postgres only applies to a new cluster, so tenant main keeps its version. `ironpage tenant create NAME \
             --postgres {asked}` adds a tenant; docs/guides/postgres-versions.md describes upgrades"
        ));
    }
    if !cluster.settings.has_main {
        cluster.settings.has_main = true;
        cluster.save()?;
    }
    Ok(())
}

/// Waits for Ctrl-C, and then stops the cluster. Also returns if another command has stopped it.
fn stay(cluster: &Cluster, programs: &Programs, mut monitor: Option<ProcessMonitor>, signals: &Signals) -> Result<()> {
    progress::line("running; Ctrl-C stops everything, data stays");
    let mut missing: Vec<String> = Vec::new();
    loop {
        if let Woken::Signal(_) = signals.wait(None, LOOK_EVERY) {
            progress::line("stopping");
            let _lock = Cluster::lock(&cluster.dir)?;
            return down::down(&Cluster::open_or_spare(&cluster.dir)?);
        }
        // Other commands may have started or stopped something meanwhile, so read the cluster's files again.
        let opened =
            Cluster::open_or_spare(&cluster.dir).inspect_err(|error| progress::line(&process_monitor::last_words(error)));
        let Ok(now) = opened else { return Ok(()) };
        if let Some(monitor) = &mut monitor
            && let Some(_lock) = Cluster::try_lock(&now.dir)?
            && let Ok(mut locked) = Cluster::open_or_spare(&now.dir)
            && ProcessMonitor::is_ours(&locked)
        {
            monitor.look(&mut locked, programs);
        } else if let Some(monitor) = &mut monitor {
            monitor.look_beside_command(&now.dir, programs);
        }
        let down_now = processes::not_running(&now)?;
        if processes::first_running(&now)?.is_none() {
            progress::line("the cluster was stopped");
            return Ok(());
        }
        for (name, log) in down_now.iter().filter(|(name, _)| !missing.contains(name)) {
            let start = match name.strip_prefix("endpoint ") {
                Some(other) if other != MAIN => format!("ironpage endpoint start {other}"),
                _ => "ironpage up".to_string(),
            };
            progress::line(&format!("{name} is down; its log is {}; `{start}` starts it again", log.display()));
        }
        missing = down_now.into_iter().map(|(name, _)| name).collect();
    }
}
