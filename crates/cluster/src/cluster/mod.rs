//! A cluster: its directory, and `cluster.json`, which has its ports, places and endpoints.

pub mod import_lock;
pub(crate) mod lock;
pub(crate) mod storage;
#[cfg(test)]
mod tests;

use crate::error::{Error, Result};
use crate::settings::bucket::{self, BUCKET_DIR, BucketSettings};
use crate::settings::file::{DirIdentity, FORMAT, FORMAT_WITH_KEY, FORMAT_WITH_MAP, FORMAT_WITHOUT_BUCKET, Settings};
use crate::settings::installation::{CONFIG_DIR, Installation};
use crate::settings::pageservers::{self, Pageservers};
use crate::settings::safekeepers::Set;
use crate::settings::telemetry::Telemetry;
use crate::settings::{cores, restore, scrub};
use ironpage_agent::machine::endpoint::Endpoint;
use ironpage_agent::machine::member::Member;
use ironpage_agent::machine::ports::{ENDPOINTS_MAX, ENDPOINTS_OFFSET, PAGESERVER_HTTP_OFFSET, PAGESERVER_OFFSET};
use ironpage_agent::machine::settings::{Listeners, Machine};
use ironpage_agent::machine::storage::Places;
use ironpage_agent::machine::{hosted, shutdown, units};
use ironpage_endpoint::api::Api;
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::names::{self, MAIN};
use ironpage_endpoint::random::random;
use ironpage_endpoint::user::Owner;
use ironpage_endpoint::{Error as EndpointError, port, sys};
use ironpage_layout::TenantId;
use ironpage_layout::bucket::Owner as BucketOwner;
use ironpage_layout::members::Roster;
use ironpage_map::Map;
use ironpage_storage_client::Peer;
use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use storage::OnDamage;

/// Further safekeepers take the offsets of endpoints, from the top.
const SAFEKEEPER_OFFSETS: [u16; 7] = [1, 2, 3, 6, 7, 8, 9];

/// In the directory of a cluster with `--tls`: its CA, and a link to what that has issued for the cluster.
pub(crate) const CA_DIR: &str = "authority";
/// Marks the logs of a joined machine, which stay when it becomes the pageserver host.
pub(crate) const RELAY_LOG: &str = "logs/relay.log";
pub(crate) const CREDENTIALS_LINK: &str = "credentials";

/// Commands that change the cluster lock this file.
pub(crate) const LOCK_FILE: &str = "cluster.lock";

/// First port if there is no `--port-base`. It is below the ports that the kernel gives to outgoing connections (32768 to 60999
/// by default): such a connection could hold the port of a daemon that is just being restarted.
pub(crate) const DEFAULT_PORT_BASE: u16 = 25432;

/// Name of the device model in a cluster's directory; `ironpage-bench hw --model` writes it.
pub(crate) const DEVICE_MODEL: &str = "device-model.toml";

/// A cluster's directory and settings. Nothing in it is locked; see [`Cluster::lock`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cluster {
    pub dir: PathBuf,
    pub settings: Settings,
}

impl Cluster {
    /// Opens the cluster in `dir`. Refuses a copy of another cluster's directory until `copied::make_independent` has made it a
    /// cluster of its own.
    pub fn open(dir: &Path) -> Result<Cluster> {
        Cluster::read(dir)?.placed()
    }

    /// Like [`Cluster::open`], but takes the spare if `cluster.json` needs a repair. The processes that keep the cluster running use this.
    pub fn open_or_spare(dir: &Path) -> Result<Cluster> {
        Cluster::load(dir, OnDamage::UseSpare)?.placed()
    }

    pub fn read(dir: &Path) -> Result<Cluster> {
        Cluster::load(dir, OnDamage::Refuse)
    }

    fn placed(mut self) -> Result<Cluster> {
        let here = DirIdentity::of(&self.dir)?;
        let settings = &mut self.settings;
        if !settings.place.is(&here) {
            return Err(Error::Copied { dir: self.dir, from: std::mem::take(&mut settings.place.dir) });
        }
        if settings.compute_dir == settings.place.dir {
            settings.compute_dir.clone_from(&self.dir);
        }
        settings.place = here;
        Ok(self)
    }

    fn load(dir: &Path, on_damage: OnDamage) -> Result<Cluster> {
        let missing = || if Member::is_in(dir) { Error::Joined } else { Error::NoCluster(dir.to_path_buf()) };
        let dir = fs::canonicalize(dir).map_err(|_| missing())?;
        let path = dir.join(storage::SETTINGS_FILE);
        let mut settings = storage::read(&dir, on_damage)?.ok_or_else(missing)?;
        if !(FORMAT_WITHOUT_BUCKET..=FORMAT_WITH_KEY).contains(&settings.format) {
            let why =
                format!("it has format {}, this release reads {FORMAT_WITHOUT_BUCKET} to {FORMAT_WITH_KEY}", settings.format);
            return Err(EndpointError::Damaged { path, why }.into());
        }
        if settings.format < FORMAT {
            // Until the first `up` or the restore was complete, the safekeepers may not have started, and no commit was made.
            let was_ready = settings.has_main && settings.restore.is_none();
            settings.safekeepers = Set::founding();
            settings.safekeepers.list.iter_mut().for_each(|entry| entry.was_ready = was_ready);
        }
        if let Some(roster) = settings.installation.as_ref().and_then(|installation| installation.read_roster().ok()) {
            settings.safekeepers = Set::of_roster(&roster);
        }
        settings.safekeepers.check(ENDPOINTS_OFFSET + ENDPOINTS_MAX).map_err(|why| EndpointError::Damaged { path, why })?;
        Ok(Cluster { dir, settings })
    }

    /// Prepares a new cluster: makes its directory, but leaves it to the caller to save `cluster.json`. Refuses a directory that
    /// has other files.
    pub fn create(dir: &Path, port_base: u16, owner: &Owner) -> Result<Cluster> {
        DirBuilder::new().recursive(true).mode(0o755).create(dir).at("create directory", dir)?;
        let dir = fs::canonicalize(dir).at("find", dir)?;
        // The default bucket may be all that is left of a cluster.
        let is_bucket = |entry: &fs::DirEntry| entry.file_name() == BUCKET_DIR && entry.path().join(BucketOwner::PREFIX).is_dir();
        let is_storage = |entry: &fs::DirEntry| {
            entry.path() == Places::new(&dir, false).config && Places::new(&dir, false).credentials().is_dir()
        };
        let is_of_member = |entry: &fs::DirEntry| entry.file_name() == "logs" && dir.join(RELAY_LOG).exists();
        let mut entries = fs::read_dir(&dir).at("list", &dir)?.flatten().filter(|it| !is_bucket(it) && !is_of_member(it));
        if entries.any(|entry| {
            ![LOCK_FILE, DEVICE_MODEL, "lost+found"].iter().any(|ours| entry.file_name() == *ours) && !is_storage(&entry)
        }) {
            return Err(Error::ForeignDirectory(dir));
        }
        let mut tenant = TenantId::default();
        random(&mut tenant.0)?;
        let compute_dir = compute_dir(&dir, owner)?;
        let (has_main, endpoints) = (false, Vec::new());
        let settings = Settings {
            format: FORMAT,
            place: DirIdentity::of(&dir)?,
            copy: None,
            port_base,
            tenant,
            compute_dir,
            has_main,
            endpoints,
            safekeepers: Set::founding(),
            pageservers: None,
            cores: cores::Choice::default(),
            scrub: scrub::Schedule::default(),
            bucket: None,
            restore: None,
            restored_to_us: None,
            tls: false,
            telemetry: Telemetry::default(),
            installation: None,
            control: None,
        };
        let mut cluster = Cluster { dir, settings };
        cluster.check_ports()?;
        cluster.endpoint_for(MAIN, MAIN, MAIN)?;
        Ok(cluster)
    }

    pub fn save(&self) -> Result<()> {
        storage::write(&self.dir, &self.settings)
    }

    pub(crate) fn save_bucket(&mut self, bucket: BucketSettings) -> Result<()> {
        let format = if bucket.encryption_key.is_some() { FORMAT_WITH_KEY } else { FORMAT };
        (self.settings.format, self.settings.bucket) = (format.max(self.settings.format), Some(bucket));
        self.save()
    }

    /// Gives the cluster a map, if it has none, and locks earlier releases out. The caller saves.
    pub(crate) fn pageservers_mut(&mut self) -> &mut Pageservers {
        self.settings.format = FORMAT_WITH_MAP.max(self.settings.format);
        self.settings.pageservers.get_or_insert_default()
    }

    /// The pageservers beside the first that the command line runs.
    pub(crate) fn added_pageservers(&self) -> &[pageservers::Entry] {
        self.settings.pageservers.as_ref().map_or(&[], |pageservers| &pageservers.added)
    }

    /// The first pageserver's copy of the cluster map. `None` if there is none, or it cannot be read.
    pub fn map(&self) -> Option<Map> {
        copy_of_map(&self.pageserver_dir())
    }

    pub(crate) fn save_restore_plan(&mut self, plan: &restore::Plan) -> Result<()> {
        self.settings.restore = Some(plan.clone());
        self.save()
    }

    /// Checks that the cluster's ports end below 65536.
    pub(crate) fn check_ports(&self) -> Result<()> {
        let last = self.settings.port_base.checked_add(ENDPOINTS_OFFSET + ENDPOINTS_MAX);
        last.filter(|_| self.settings.port_base > 0).map(|_| ()).ok_or(Error::PortRange(self.settings.port_base))
    }

    pub(crate) fn logs(&self) -> PathBuf {
        self.dir.join("logs")
    }

    /// Path of the disk's device model. The daemons read it if it exists.
    pub(crate) fn device_model(&self) -> PathBuf {
        self.dir.join(DEVICE_MODEL)
    }

    /// Directory of pid files, state files and locks, which mean nothing after the machine has restarted.
    pub fn run(&self) -> PathBuf {
        self.dir.join("run")
    }

    pub(crate) fn make_directories(&self) -> Result<()> {
        // Only their owner may read the logs: Postgres logs statements that fail, with the secrets in them.
        for (dir, mode) in [(self.logs(), 0o700), (self.run(), 0o755), (self.settings.compute_dir.clone(), 0o755)] {
            DirBuilder::new().recursive(true).mode(mode).create(&dir).at("create directory", &dir)?;
        }
        if self.settings.bucket.as_ref().is_some_and(|bucket| bucket.outside.is_none()) {
            bucket::create_root(&self.dir.join(BUCKET_DIR))?;
        }
        Ok(())
    }

    /// Whether the endpoints' files are outside the cluster's directory, because Postgres's user cannot enter that.
    pub(crate) fn computes_elsewhere(&self) -> bool {
        self.settings.compute_dir != self.dir
    }

    /// The id of the pageserver that commands and endpoints ask first.
    pub(crate) fn pageserver_id(&self) -> u64 {
        self.installed().and_then(|installation| installation.id).unwrap_or(pageservers::FIRST)
    }

    pub(crate) fn pageserver(&self) -> Peer {
        Peer {
            name: pageservers::name(self.pageserver_id()),
            address: self.installed().map_or(self.address(PAGESERVER_OFFSET), Installation::pages),
        }
    }

    pub(crate) fn pageserver_dir(&self) -> PathBuf {
        self.installed().map_or_else(|| self.dir.join(self.pageserver().name), |installation| installation.dir.clone())
    }

    /// Address of the same pageserver's HTTP API.
    pub(crate) fn pageserver_http(&self) -> Peer {
        Peer {
            name: pageservers::name(self.pageserver_id()),
            address: self.installed().map_or(self.address(PAGESERVER_HTTP_OFFSET), Installation::http),
        }
    }

    /// The pageserver's HTTP API, which knows the tenants and branches.
    pub fn api(&self) -> Api {
        Api::new(self.pageserver_http())
    }

    pub fn address(&self, offset: u16) -> SocketAddr {
        port::address(self.settings.port_base + offset)
    }

    /// Retired safekeepers count too, because their processes may still run.
    pub(crate) fn taken_offsets(&self) -> Vec<u16> {
        let safekeepers = self.settings.safekeepers.list.iter().map(|entry| entry.port_offset);
        let services =
            self.settings.control.iter().flat_map(|it| [it.api, it.proxy].into_iter().chain(it.relay)).map(|it| it.port());
        let chosen = self.settings.endpoints.iter().filter_map(|it| it.remote.as_ref()?.port).chain(services);
        let chosen = chosen.filter_map(|port| port.checked_sub(self.settings.port_base));
        let pageservers = self.added_pageservers().iter().flat_map(|entry| [entry.port_offset, entry.http_offset]);
        self.settings
            .endpoints
            .iter()
            .map(|endpoint| endpoint.port_offset)
            .chain(safekeepers)
            .chain(pageservers)
            .chain(chosen)
            .collect()
    }

    /// Moves the endpoints of a renamed branch to its new name, and saves that.
    pub(crate) fn rename_branch(&mut self, tenant: &str, old: &str, new: &str) -> Result<()> {
        let ours = |endpoint: &&mut Endpoint| endpoint.tenant == tenant && endpoint.branch == old;
        self.settings.endpoints.iter_mut().filter(ours).for_each(|endpoint| endpoint.branch = new.into());
        self.save()
    }

    /// Removes stopped endpoints, durably. Deletes their files first: if this is interrupted, `cluster.json` still names the
    /// endpoints, and the user can delete them again.
    pub(crate) fn forget_endpoints(&mut self, which: impl Fn(&Endpoint) -> bool) -> Result<()> {
        let (gone, stay): (Vec<_>, Vec<_>) = self.settings.endpoints.iter().cloned().partition(which);
        if gone.is_empty() {
            return Ok(());
        }
        gone.iter().try_for_each(|endpoint| shutdown::remove_files(&self.machine(), endpoint))?;
        self.settings.endpoints = stay;
        self.save()?;
        // Remove the locks last: a supervisor that waits for one of them then finds its endpoint gone.
        gone.iter().try_for_each(|endpoint| Ok(files::remove_if_there(&self.machine().paths(endpoint).lock)?))
    }

    pub fn endpoint(&self, name: &str) -> Result<&Endpoint> {
        let endpoints = &self.settings.endpoints;
        endpoints.iter().find(|endpoint| endpoint.name == name).ok_or_else(|| Error::NoEndpoint {
            name: name.to_string(),
            known: match endpoints.as_slice() {
                [] => ": there is none, `ironpage endpoint start NAME` makes one".into(),
                some => {
                    format!(
                        "; there is {}",
                        some.iter().map(|endpoint| format!("'{}'", endpoint.name)).collect::<Vec<_>>().join(", ")
                    )
                }
            },
        })
    }

    /// Replaces the endpoint of the same name by `changed`. The caller saves.
    pub(crate) fn update_endpoint(&mut self, changed: &Endpoint) {
        if let Some(endpoint) = self.settings.endpoints.iter_mut().find(|endpoint| endpoint.name == changed.name) {
            *endpoint = changed.clone();
        }
    }

    pub(crate) fn endpoints_of(&self, tenant: &str, branch: &str) -> impl Iterator<Item = &Endpoint> {
        self.settings.endpoints.iter().filter(move |endpoint| endpoint.tenant == tenant && endpoint.branch == branch)
    }

    /// The endpoint of that name. Makes a new one with the next free port if there is none. The caller saves.
    pub(crate) fn endpoint_for(&mut self, name: &str, tenant: &str, branch: &str) -> Result<Endpoint> {
        names::check_name(name)?;
        if let Ok(endpoint) = self.endpoint(name) {
            return match endpoint.tenant == tenant && endpoint.branch == branch {
                true => Ok(endpoint.clone()),
                false => Err(Error::OtherBranch {
                    name: name.into(),
                    branch: names::branch_in_words(&endpoint.tenant, &endpoint.branch),
                    wanted: names::branch_in_words(tenant, branch),
                }),
            };
        }
        hosted::refuse_change(&self.machine(), tenant)?;
        if hosted::find(&self.machine(), name)?.is_some() {
            return Err(Error::Refused(format!(
                "endpoint '{name}' belongs to the control plane: give --project, or another name"
            )));
        }
        if self.has_units() {
            units::check_name(name)?;
        }
        let taken = self.taken_offsets();
        let port_offset = match name {
            MAIN => 0,
            _ => (ENDPOINTS_OFFSET..ENDPOINTS_OFFSET + ENDPOINTS_MAX)
                .find(|offset| !taken.contains(offset))
                .ok_or_else(|| Error::Refused(format!("a cluster has {ENDPOINTS_MAX} endpoints at most")))?,
        };
        let (name, tenant, branch) = (name.into(), tenant.into(), branch.into());
        let endpoint = Endpoint { name, tenant, branch, at: None, port_offset, remote: None, hosted: None };
        self.settings.endpoints.push(endpoint.clone());
        Ok(endpoint)
    }

    /// The safekeepers that the cluster shall use.
    pub(crate) fn roster(&self) -> Roster {
        self.settings.safekeepers.roster(|offset| self.address(offset))
    }

    /// The file from which the pageserver and the followers read the roster.
    pub(crate) fn roster_file(&self) -> PathBuf {
        self.installed().map_or_else(|| self.run().join("roster"), |installation| installation.roster.clone())
    }

    /// Saves another set of safekeepers, and passes it on to the pageserver and the followers.
    pub(crate) fn save_safekeepers(&mut self, set: Set) -> Result<()> {
        set.check(ENDPOINTS_OFFSET + ENDPOINTS_MAX).map_err(|why| Error::Refused(format!("cannot change the cluster: {why}")))?;
        self.settings.safekeepers = set;
        self.save()?;
        self.write_roster()
    }

    /// Whether this release has not started any of the cluster's daemons yet.
    pub(crate) fn is_of_earlier_release(&self) -> bool {
        self.settings.format < FORMAT
    }

    /// Comes before the start of a daemon: locks earlier releases out, and writes the roster. The caller holds the lock.
    pub(crate) fn prepare_for_daemons(&mut self) -> Result<()> {
        if self.is_of_earlier_release() {
            self.settings.format = FORMAT;
            self.save()?;
        }
        self.write_roster()
    }

    /// Brings the roster's file up to date. The caller holds the lock, so that no older roster replaces a newer one.
    pub(crate) fn write_roster(&self) -> Result<()> {
        let (path, text) = (self.roster_file(), self.roster().to_string());
        // The roster of an installed cluster is the operator's.
        if self.installed().is_some() || fs::read(&path).is_ok_and(|there| there == text.as_bytes()) {
            return Ok(());
        }
        Ok(files::replace(&path, text.as_bytes(), 0o644, Lasting::ThisBoot)?)
    }

    /// The port offset for a new safekeeper. Skips ports on which other programs listen.
    pub(crate) fn free_safekeeper_offset(&self) -> Result<u16> {
        let taken = self.taken_offsets();
        let mut offsets = SAFEKEEPER_OFFSETS.into_iter().chain((ENDPOINTS_OFFSET..ENDPOINTS_OFFSET + ENDPOINTS_MAX).rev());
        let is_free = |offset: &u16| !taken.contains(offset) && std::net::TcpListener::bind(self.address(*offset)).is_ok();
        let none = "none of the cluster's ports is free for another safekeeper: `ironpage endpoint delete NAME` frees one";
        offsets.find(is_free).ok_or_else(|| Error::Refused(none.into()))
    }

    /// The port offsets for a new pageserver.
    pub(crate) fn free_pageserver_offsets(&self) -> Result<[u16; 2]> {
        let (taken, offsets) = (self.taken_offsets(), (ENDPOINTS_OFFSET..ENDPOINTS_OFFSET + ENDPOINTS_MAX).rev());
        let mut free = offsets.filter(|it| !taken.contains(it) && std::net::TcpListener::bind(self.address(*it)).is_ok());
        let none = "the cluster has no two free ports for another pageserver: `ironpage endpoint delete NAME` frees one";
        free.next().zip(free.next()).map(|(high, low)| [low, high]).ok_or_else(|| Error::Refused(none.into()))
    }

    /// The flags that daemons and followers share.
    pub(crate) fn common_arguments(&self) -> Vec<OsString> {
        let credentials = self.credentials().map(|dir| ["--credentials".into(), dir.into()]);
        let format = self.settings.telemetry.log_format.map(|format| ["--log-format".into(), format.to_string().into()]);
        credentials.into_iter().chain(format).flatten().collect()
    }

    pub(crate) fn metrics_url(&self, mut address: std::net::SocketAddr) -> String {
        // No certificate is valid for 0.0.0.0.
        if address.ip().is_unspecified() {
            address.set_ip(std::net::Ipv4Addr::LOCALHOST.into());
        }
        format!("{}://{address}/metrics", if self.credentials().is_some() { "https" } else { "http" })
    }

    pub fn installed(&self) -> Option<&Installation> {
        self.settings.installation.as_ref()
    }

    /// Also true if the cluster cannot be opened, so that the command says why.
    pub fn is_installed_in(dir: &Path) -> bool {
        Cluster::open(dir)
            .map_or_else(|_| dir.join("cluster.json").exists() || Member::is_in(dir), |cluster| cluster.installed().is_some())
    }

    pub(crate) fn has_units(&self) -> bool {
        self.installed().is_some_and(|installation| installation.has_units)
    }

    /// The directory with this machine's certificates and keys. `None` in a cluster without TLS.
    pub(crate) fn credentials(&self) -> Option<PathBuf> {
        match self.installed() {
            Some(installation) => installation.credentials.clone(),
            None => self.settings.tls.then(|| self.dir.join(CREDENTIALS_LINK)),
        }
    }

    /// From now on, this process connects with the cluster's credentials.
    pub fn log_in(&self) -> Result<()> {
        ironpage_storage_client::transport::use_credentials(self.credentials().as_deref()).map_err(|error| match error {
            ironpage_auth::Error::Read { .. } if !sys::is_root() => Error::Refused(format!("{error}; try it with sudo")),
            other => other.into(),
        })
    }

    /// Refuses `what` in an installed cluster, and says what to do `instead`.
    pub(crate) fn refuse_if_installed(&self, what: &str, instead: &str) -> Result<()> {
        let refusal =
            || Error::Refused(format!("{what} does not work on an installed cluster: {instead}; see docs/operations/servers.md"));
        self.installed().map_or(Ok(()), |_| Err(refusal()))
    }

    /// The endpoints of `cluster.json`, and those of the control plane that run.
    pub(crate) fn all_endpoints(&self) -> Vec<Endpoint> {
        let machine = self.machine();
        let hosted = hosted::all(&machine).into_iter().filter(|endpoint| machine.runs(endpoint));
        self.settings.endpoints.iter().cloned().chain(hosted).collect()
    }

    /// The CA's directory. The CA need not be on this machine.
    pub fn ca_dir(&self) -> PathBuf {
        let usual = || if self.settings.tls { &self.dir } else { Path::new(CONFIG_DIR) }.join(CA_DIR);
        self.settings.control.as_ref().and_then(|control| control.ca_dir.clone()).unwrap_or_else(usual)
    }

    /// The settings with which this machine runs endpoints and services. Reads no file.
    pub fn machine(&self) -> Machine {
        Machine {
            dir: self.dir.clone(),
            compute_dir: self.settings.compute_dir.clone(),
            logs: self.logs(),
            run: self.run(),
            port_base: self.settings.port_base,
            main_tenant: self.settings.tenant,
            is_new: !self.settings.has_main && self.settings.control.as_ref().is_some_and(|control| control.manages_storage),
            copy: self.settings.copy,
            roster: self.roster(),
            pageserver: self.pageserver(),
            pageserver_http: self.pageserver_http(),
            credentials: self.credentials(),
            ca_dir: self.ca_dir(),
            installation: self.installed().map(|it| Listeners { listen: it.listen, http_listen: it.http_listen }),
            has_units: self.has_units(),
            log_format: self.settings.telemetry.log_format.unwrap_or_default(),
            collector: self.settings.telemetry.otlp_endpoint.clone(),
            control: self.settings.control.clone(),
            member: None,
            deputy: None,
        }
    }
}

pub(crate) fn compute_dir(dir: &Path, owner: &Owner) -> Result<PathBuf> {
    let compute_dir = if owner.can_enter(dir) { dir.to_path_buf() } else { outside(&DirIdentity::of(dir)?) };
    // The extension lies below this directory, and Postgres's dynamic_library_path separates directories by colons.
    if compute_dir.as_os_str().as_encoded_bytes().contains(&b':') {
        let why = format!("Postgres cannot load the extension from {}, because the path contains ':'", compute_dir.display());
        return Err(Error::Refused(format!("{why}: choose another directory with `--dir DIR`")));
    }
    Ok(compute_dir)
}

/// A directory for the endpoints of the cluster in `place` that any user can enter and that no other cluster has. Its name
/// depends on the inode too, because another cluster may be made at the path that this one had before it was renamed.
fn outside(place: &DirIdentity) -> PathBuf {
    use std::os::unix::ffi::OsStrExt;
    // FNV-1a with 64 bits. Two clusters practically never get the same hash.
    let hash = [place.dir.as_os_str().as_bytes(), &place.inode.to_le_bytes()]
        .concat()
        .iter()
        .fold(0xcbf2_9ce4_8422_2325u64, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3));
    Path::new("/var/lib/ironpage").join(format!("{hash:016x}"))
}

/// The cluster map in a pageserver's directory.
pub(crate) fn copy_of_map(dir: &Path) -> Option<Map> {
    Map::decode(&fs::read(dir.join(ironpage_map::FILE_NAME)).ok()?).ok()
}
