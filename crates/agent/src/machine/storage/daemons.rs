//! Makes this machine's storage daemons agree with their settings. It never deletes the data of a safekeeper or a pageserver.

use super::config::Config;
use super::{Kind, Places, etcd, orders};
use crate::machine::access::Access;
use crate::machine::registry::Registry;
use crate::machine::runner::Runner;
use crate::machine::settings::Machine;
use crate::machine::{member, probe};
use ironpage_agent_wire::machines::MachineId;
use ironpage_agent_wire::storage::{DaemonSettings, StorageApplication, StorageSettings, StorageState};
use ironpage_auth::credentials::{IDENTITY, POSTGRES_IDENTITY, REMOVED_MACHINES, SIGNING_KEY};
use ironpage_auth::{ca, certificate};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::process::Process;
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::{Error, Result, sys};
use ironpage_layout::lsn::WAL_SEGMENT_SIZE;
use std::collections::BTreeSet;
use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The end of the reason why a safekeeper does not work.
pub const LOST: &str = "is missing, empty or an outdated copy";
const STOP_PATIENCE: Duration = Duration::from_secs(30);
/// As in ironpage-etcd.service. The clean stop of an etcd can hang while a peer is silent, and a kill loses nothing.
const ETCD_STOP_PATIENCE: Duration = Duration::from_secs(10);

pub struct Daemons<'m> {
    machine: &'m Machine,
    places: Places,
    pub settings: StorageSettings,
}

/// Makes the daemons' key, unless there is one, and finds the daemons that the machine has already.
pub fn application(places: &Places) -> Result<StorageApplication> {
    let (_lock, id) = (places.lock()?, |kind| Config::read(places, kind).map(|config| config.id()));
    let public_key = ca::public_key(&member::key_in(&places.key())?).expect("the key was checked");
    Ok(StorageApplication {
        public_key,
        safekeeper: id(Kind::Safekeeper)?,
        pageserver: id(Kind::Pageserver)?,
        has_etcd: etcd::program().is_some(),
    })
}

/// The daemons' certificate and key. Their own file has a second copy of the key.
pub(crate) fn identity(places: &Places, settings: &StorageSettings) -> Result<Vec<u8>> {
    let copies = [places.key(), places.credentials().join(IDENTITY)];
    copies.iter().find_map(|path| pair(&settings.certificate, path)).map(String::into_bytes).ok_or_else(|| lost_key(places))
}

/// The certificate with the key from this file, if that is intact and belongs to it.
fn pair(certificate: &str, path: &Path) -> Option<String> {
    let pem = fs::read_to_string(path).ok()?;
    let key = &pem[pem.find("-----BEGIN PRIVATE")?..];
    // The check of the pair accepts a key that it cannot parse.
    ca::public_key(key)?;
    Some(format!("{certificate}{key}")).filter(|pair| certificate::check_pair(pair.as_bytes()).is_ok())
}

fn lost_key(places: &Places) -> Error {
    Error::Refused(format!(
        "{} is lost. Remove the machine with --force and let it join again, or on the pageserver host, run `ironpage init`",
        places.key().display()
    ))
}

/// Fails if the file with the daemons' key is damaged. They still work with their second copy, but that is the last one.
pub fn check_key(machine: &Machine) -> Result<()> {
    let of_host = || Some(Registry::read(machine).ok()?.storage?.site(MachineId::HOST)?.certificate.clone());
    let certificate = match &machine.member {
        Some(member) => member.cluster.storage.as_ref().map(|settings| settings.certificate.clone()),
        None => machine.manages_storage().then(of_host).flatten(),
    };
    let (places, Some(certificate)) = (machine.places(), certificate.filter(|pem| !pem.is_empty())) else { return Ok(()) };
    let (key, copy) = (places.key(), places.credentials().join(IDENTITY));
    if pair(&certificate, &key).is_some() {
        return Ok(());
    }
    pair(&certificate, &copy).ok_or_else(|| lost_key(&places))?;
    let [to, from] = [&key, &copy].map(|path| path.to_string_lossy().replace('\'', r"'\''"));
    Err(Error::Refused(format!(
        "{} is damaged or missing. Get it back from its second copy with `(umask 077; sed -n '/BEGIN PRIVATE/,$p' '{from}' >'{to}')`",
        key.display()
    )))
}

impl<'m> Daemons<'m> {
    /// `None` unless `init` or `join` has given the machine storage daemons.
    pub fn of(machine: &'m Machine) -> Result<Option<Daemons<'m>>> {
        let settings = match &machine.member {
            Some(member) => member.cluster.storage.clone(),
            None if machine.manages_storage() => orders::of(machine, &Registry::read(machine)?, MachineId::HOST)?,
            None => None,
        };
        Ok(settings.map(|settings| Daemons { machine, places: machine.places(), settings }))
    }

    /// The daemons that should run. The cluster manager runs the pageserver of the host.
    pub fn wanted(&self) -> Vec<(Kind, SocketAddr)> {
        let address = |kind| match kind {
            Kind::Etcd => self.settings.etcd.as_ref().map(|etcd| etcd.client),
            Kind::Pageserver if self.machine.member.is_none() => None,
            _ => self.daemon(kind).filter(|daemon| !daemon.is_retired).map(|daemon| daemon.listen),
        };
        Kind::ALL.into_iter().filter_map(|kind| Some((kind, address(kind)?))).collect()
    }

    fn daemon(&self, kind: Kind) -> Option<&DaemonSettings> {
        if kind == Kind::Safekeeper { self.settings.safekeeper.as_ref() } else { self.settings.pageserver.as_ref() }
    }

    /// Writes the files that differ, and stops the daemons that have left or get a successor. Goes on after a failure.
    pub fn configure(&self) -> Result<()> {
        let _lock = self.places.lock()?;
        let steps = [
            // The stop of an etcd with a frozen peer takes long, and that peer may be the machine to refuse.
            self.write_file(REMOVED_MACHINES),
            self.configure_etcd(),
            self.write_credentials(),
            self.configure_daemon(Kind::Safekeeper),
            self.configure_daemon(Kind::Pageserver),
        ];
        steps.into_iter().collect()
    }

    fn write_credentials(&self) -> Result<()> {
        self.settings.files.keys().filter(|name| !name.contains('/')).try_for_each(|name| self.write_file(name))?;
        self.put(IDENTITY, &identity(&self.places, &self.settings)?)
    }

    fn write_file(&self, name: &str) -> Result<()> {
        self.settings.files.get(name).map_or(Ok(()), |text| self.put(name, text.0.as_bytes()))
    }

    fn put(&self, name: &str, bytes: &[u8]) -> Result<()> {
        let mode = if [SIGNING_KEY, POSTGRES_IDENTITY].contains(&name) { 0o600 } else { 0o640 };
        Access::in_place(self.places.credentials(), mode).put(name, bytes).map(drop)
    }

    fn configure_etcd(&self) -> Result<()> {
        let (path, wanted) = (self.places.file(Kind::Etcd), self.settings.etcd.as_ref());
        let text = wanted.map(|settings| etcd::text(&self.places, settings).into_bytes());
        if fs::read(&path).ok() == text {
            return Ok(());
        }
        retire(self.machine, Kind::Etcd)?;
        self.remove_etcd_data(wanted.map(|etcd| etcd.name.as_str()))?;
        // etcd reads its CA only when it starts, which it can once this file is there.
        self.write_credentials()?;
        text.map_or_else(|| files::remove_if_there(&path), |text| files::replace(&path, &text, 0o644, Lasting::Durable))
    }

    fn configure_daemon(&self, kind: Kind) -> Result<()> {
        let Some(settings) = self.daemon(kind) else { return Ok(()) };
        let (mut config, path) = (Config::read(&self.places, kind)?, self.places.file(kind));
        // A registry from an old backup must not bring a replaced safekeeper back.
        if let Some(id) = config.id().filter(|id| kind == Kind::Safekeeper && *id > settings.id) {
            return Err(Error::Refused(format!(
                "{} has the id {id}, and the cluster expects {}. Correct the file if you have edited it, or else run `ironpage init` on the pageserver host",
                path.display(),
                settings.id
            )));
        }
        if kind == Kind::Pageserver && self.machine.member.is_none() && config.get("roster").is_none() {
            return Err(Error::Refused(format!("{} is missing or incomplete. Put it back from a copy", path.display())));
        }
        if settings.is_retired || config.id().is_some_and(|id| id != settings.id) {
            retire(self.machine, kind)?;
        }
        config.take(settings);
        config.save()
    }

    /// Returns the process, and whether it is new. It may not answer yet.
    pub fn start(&self, kind: Kind, programs: &Programs) -> Result<(Process, bool)> {
        let (_lock, runner) = (self.places.lock()?, runner(self.machine, kind));
        if let Some(process) = runner.process()? {
            return Ok((process, false));
        }
        let command = || {
            if kind == Kind::Etcd {
                let (path, is_variable) = (self.places.file(kind), |line: &&str| !line.starts_with('#'));
                let text = fs::read_to_string(&path).at("read", &path)?;
                let mut command = Command::new(etcd::program().unwrap_or("etcd".into()));
                command.env_clear().envs(text.lines().filter(is_variable).filter_map(|line| line.split_once('=')));
                return Ok(command);
            }
            let mut command = Command::new(if kind == Kind::Safekeeper { &programs.safekeeper } else { &programs.pageserver });
            command.arg("--config").arg(self.places.file(kind)).arg("--log").arg(&runner.log);
            if kind == Kind::Pageserver {
                command.env("PATH", programs.postgres_path());
            }
            Ok(command)
        };
        Ok((runner.spawn(command)?, true))
    }

    /// Has the pageserver read the addresses of etcd again. Returns false if it is too young for that.
    pub fn reload_pageserver(&self) -> Result<bool> {
        let Some(process) = runner(self.machine, Kind::Pageserver).process()? else { return Ok(true) };
        // SIGHUP ends a process that does not block it yet. A daemon does that before it starts a thread (io/src/signal.rs).
        let is_ready = fs::read_dir(format!("/proc/{}/task", process.pid)).is_ok_and(|threads| threads.count() > 1);
        Ok(is_ready && process.hold().is_some_and(|held| held.signal(libc::SIGHUP).is_ok()))
    }

    /// Why a daemon does not work.
    pub fn check(&self, kind: Kind, address: SocketAddr) -> Option<String> {
        match kind {
            Kind::Safekeeper if let Some(dir) = Config::read(&self.places, kind).ok().and_then(|it| it.lost_dir()) => {
                Some(format!("{} {LOST}", dir.display()))
            }
            _ if !matches!(runner(self.machine, kind).process(), Ok(Some(_))) => Some("it is down".into()),
            Kind::Etcd => etcd::check(&self.places, address).err().map(|error| error.to_string()),
            _ => TcpStream::connect_timeout(&address, probe::PATIENCE).err().map(|_| format!("it does not listen at {address}")),
        }
    }

    pub fn state(&self) -> StorageState {
        let problem = |(kind, address): (Kind, SocketAddr)| {
            let (why, log) = (self.check(kind, address)?, runner(self.machine, kind).log);
            let repair = match kind {
                Kind::Safekeeper => format!(" If its data is lost, run `ironpage safekeeper replace {}`", self.daemon(kind)?.id),
                Kind::Etcd => " It also needs free disk space, and the links to the other storage machines. If its data is lost, run `ironpage pageserver rebuild-map --new-etcd`".into(),
                Kind::Pageserver => " If it ends at each start, the last line there has the cause and the repair".into(),
            };
            Some((
                kind.name().to_string(),
                format!(
                    "has a problem with its {}: {why}. `ironpage up` there starts it, or `ironpage restart` if it hangs. Its log is {}.{repair}",
                    kind.name(),
                    log.display()
                ),
            ))
        };
        let safekeeper = Config::read(&self.places, Kind::Safekeeper).ok().filter(Config::has_known_disk).and_then(|it| it.id());
        let (mut down, problems): (BTreeSet<_>, _) = self.wanted().into_iter().filter_map(problem).unzip();
        // The safekeeper reports a full disk itself.
        let space = Config::read(&self.places, Kind::Safekeeper).ok().and_then(|it| sys::free_space(&it.path("dir")?).ok());
        down.extend(space.filter(|free| *free < WAL_SEGMENT_SIZE).map(|_| Kind::Safekeeper.name().into()));
        StorageState { safekeeper, problems, down }
    }

    /// Stops the daemons for good, and deletes their keys. Returns the directories with their data.
    pub fn remove(&self) -> Result<Vec<PathBuf>> {
        let (_lock, mut kept) = (self.places.lock()?, Vec::new());
        for kind in Kind::ALL.into_iter().rev() {
            retire(self.machine, kind)?;
            kept.extend(Config::read(&self.places, kind).ok().and_then(|config| config.path("dir")));
            // With its file, a machine that joins again keeps its safekeeper.
            if kind != Kind::Safekeeper {
                files::remove_if_there(&self.places.file(kind))?;
            }
        }
        let earlier = [IDENTITY, etcd::AUTHORITY, etcd::IDENTITY].into_iter().chain(orders::SHARED_FILES.map(|(_, name)| name));
        let names = self.settings.files.keys().map(String::as_str).filter(|name| !name.contains('/')).chain(earlier);
        names
            .map(|name| self.places.credentials().join(name))
            .chain([self.places.key()])
            .try_for_each(|it| files::remove_if_there(&it))?;
        self.remove_etcd_data(None).map(|()| kept)
    }

    fn remove_etcd_data(&self, except: Option<&str>) -> Result<()> {
        let all = fs::read_dir(self.places.data(Kind::Etcd)).into_iter().flatten().flatten();
        let mut earlier = all.filter(|it| it.path().join("member").is_dir() && it.file_name().to_str() != except);
        earlier.try_for_each(|entry| files::remove_untrusted(&entry.path()))
    }
}

pub fn runner(machine: &Machine, kind: Kind) -> Runner {
    // The cluster manager has this name for the pid file of the host's pageserver.
    let is_first = kind == Kind::Pageserver && machine.member.is_none() && !machine.has_units;
    Runner::new(machine, if is_first { "pageserver-1" } else { kind.name() })
}

/// Returns whether it ran. The machine need not have the daemon's package.
pub fn stop(machine: &Machine, kind: Kind) -> Result<bool> {
    let runner = runner(machine, kind);
    let ran = runner.process()?.is_some();
    if ran || runner.unit.as_ref().is_none_or(|unit| unit.has_died()) {
        runner.stop(if kind == Kind::Etcd { ETCD_STOP_PATIENCE } else { STOP_PATIENCE })?;
    }
    Ok(ran)
}

/// Stops a daemon, and keeps it from starting at the next boot.
fn retire(machine: &Machine, kind: Kind) -> Result<()> {
    runner(machine, kind).unit.iter().filter(|unit| unit.is_enabled()).try_for_each(|unit| unit.disable())?;
    stop(machine, kind).map(drop)
}
