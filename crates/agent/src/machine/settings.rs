//! A machine's own settings, and the addresses, users and files that follow from them for each endpoint.

use super::control::ControlSettings;
use super::endpoint::{Endpoint, HBA_FILE, SERVER_FILE};
use super::member::Member;
use super::ports::{ENDPOINTS_MAX, ENDPOINTS_OFFSET, PAGESERVER_OFFSET};
use super::storage::Places;
use super::units::{self, Unit};
use crate::cgroups::Cgroup;
use crate::record::{Record, Records};
use ironpage_agent_wire::machines::MachineId;
use ironpage_auth::credentials::IDENTITY;
use ironpage_endpoint::files::Lasting;
use ironpage_endpoint::names::MAIN;
use ironpage_endpoint::paths::Paths;
use ironpage_endpoint::user::Owner;
use ironpage_endpoint::{Confinement, Error, Remote, Result, Specification, commands, files, port, sys};
use ironpage_import::context::Context;
use ironpage_layout::TenantId;
use ironpage_layout::members::Roster;
use ironpage_storage_client::Peer;
use ironpage_telemetry::log::Format;
use ironpage_telemetry::traces::Collector;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

/// The ids before this one, counted from the cluster's first, are for its services.
const FIRST_ENDPOINT_USER: u32 = 16;

/// All that the agent knows of its cluster. The cluster manager derives it from its own settings.
pub struct Machine {
    /// The cluster's directory, which supervisors get as `--dir`.
    pub dir: PathBuf,
    /// Parent of the endpoints' data directories and of the services' directories.
    pub compute_dir: PathBuf,
    pub logs: PathBuf,
    /// Directory of pid files, state files and locks.
    pub run: PathBuf,
    pub port_base: u16,
    pub main_tenant: TenantId,
    /// Whether the cluster waits for its first `ironpage up` after `ironpage init`. The roster may mean nothing until then.
    pub is_new: bool,
    /// See [`Specification::copy`].
    pub copy: Option<u32>,
    pub roster: Roster,
    pub pageserver: Peer,
    pub pageserver_http: Peer,
    /// The directory with this machine's certificates and keys. `None` without TLS.
    pub credentials: Option<PathBuf>,
    /// Where the CA is, if it is on this machine.
    pub ca_dir: PathBuf,
    /// `None` unless the pageserver has a configuration file.
    pub installation: Option<Listeners>,
    /// Whether systemd runs the processes.
    pub has_units: bool,
    pub log_format: Format,
    pub collector: Option<Collector>,
    pub control: Option<ControlSettings>,
    /// `None` on the pageserver host.
    pub member: Option<Box<Member>>,
    /// Set instead of that in the settings of a deputy's scheduler.
    pub deputy: Option<Box<Member>>,
}

/// Where an installed pageserver listens.
#[derive(Clone, Copy)]
pub struct Listeners {
    pub listen: SocketAddr,
    pub http_listen: SocketAddr,
}

impl Listeners {
    /// Whether the pageserver needs this port on every address of the machine.
    pub(crate) fn takes_everywhere(&self, port: u16) -> bool {
        [self.listen, self.http_listen].iter().any(|address| address.ip().is_unspecified() && address.port() == port)
    }
}

impl Machine {
    fn address(&self, offset: u16) -> SocketAddr {
        port::address(self.port_base + offset)
    }

    /// The agent's records of its endpoints.
    pub fn records(&self) -> Records {
        Records(
            self.dir.join("control").join("endpoints"),
            if self.deputy.is_some() { Lasting::ThisBoot } else { Lasting::Durable },
        )
    }

    pub fn id(&self) -> MachineId {
        self.member.as_ref().or(self.deputy.as_ref()).map_or(MachineId::HOST, |member| member.cluster.id)
    }

    pub fn import_context(&self) -> Context {
        Context {
            pageserver: self.pageserver.clone(),
            pageserver_http: self.pageserver_http.clone(),
            main_tenant: self.main_tenant,
            compute_dir: self.compute_dir.clone(),
            logs: self.logs.clone(),
        }
    }

    pub fn control(&self) -> Result<&ControlSettings> {
        let none = || Error::Refused("this cluster has no control plane: `ironpage up --control` starts one".into());
        self.control.as_ref().ok_or_else(none)
    }

    /// Where its relay listens. `None` in a cluster that has invited no machine.
    pub fn relay(&self) -> Option<SocketAddr> {
        self.control.as_ref()?.relay
    }

    /// Whether this is a pageserver host on which `ironpage init` has run.
    pub fn manages_storage(&self) -> bool {
        self.control.as_ref().is_some_and(|control| control.manages_storage)
    }

    pub fn places(&self) -> Places {
        Places::new(&self.dir, self.has_units)
    }

    /// The unit that runs the endpoint, if there is one. The agent starts hosted endpoints itself.
    pub(crate) fn unit_of(&self, endpoint: &Endpoint) -> Option<Unit> {
        (self.has_units && endpoint.hosted.is_none()).then(|| Unit::endpoint(&endpoint.name))
    }

    /// The user that the endpoint's Postgres runs as.
    pub(crate) fn owner_of(&self, endpoint: &Endpoint) -> Result<Owner> {
        match &endpoint.hosted {
            Some(record) => Ok(owner(self, record)),
            None if self.has_units => units::user_of(&endpoint.name),
            None => Owner::of_postgres(),
        }
    }

    /// Where the endpoint listens for clients on this machine.
    pub fn endpoint_address(&self, endpoint: &Endpoint) -> SocketAddr {
        if endpoint.hosted.is_some() {
            return port::address(crate::socket::POSTGRES_PORT);
        }
        endpoint.remote.as_ref().and_then(|remote| remote.port).map_or(self.address(endpoint.port_offset), port::address)
    }

    /// Connects to the unix socket of an endpoint, which asks for no password.
    pub fn connect(&self, endpoint: &Endpoint) -> Result<UnixStream> {
        let (user, name) = (self.owner_of(endpoint)?.ids().map_or_else(sys::user, |(user, _)| user), &endpoint.name);
        let path = self
            .paths(endpoint)
            .socket_dir()
            .unwrap_or_default()
            .join(format!(".s.PGSQL.{}", self.endpoint_address(endpoint).port()));
        crate::sql::connect(&path, user).map_err(|error| {
            Error::Refused(format!("cannot connect to endpoint {name} ({error}): `ironpage endpoint start {name}` starts it"))
        })
    }

    /// All addresses of the endpoint.
    pub fn endpoint_addresses(&self, endpoint: &Endpoint) -> Vec<String> {
        if endpoint.hosted.is_some() {
            return Vec::new();
        }
        let own = self.endpoint_address(endpoint);
        let remote = endpoint.remote.as_ref().map(|remote| SocketAddr::new(remote.listen, own.port())).filter(|it| *it != own);
        [own].into_iter().chain(remote).map(|address| address.to_string()).collect()
    }

    /// Where its supervisor serves `/metrics`. A cluster on one machine has no ports to spare, so it uses more of loopback.
    pub fn endpoint_metrics(&self, endpoint: &Endpoint) -> SocketAddr {
        let above = |offset| self.address(offset).port().saturating_add(ENDPOINTS_OFFSET + ENDPOINTS_MAX);
        if let Some([high, low]) = endpoint.hosted.as_ref().map(|record| record.number.to_be_bytes()) {
            // A joined machine owns only the port of its relay, which listens at one address.
            let offset = if self.member.is_some() { 0 } else { PAGESERVER_OFFSET };
            let port = if self.pageserver_takes_its_port_everywhere() { above(offset) } else { self.address(offset).port() };
            return ([127, 1, high, low], port).into();
        }
        match self.installation {
            Some(installation) => SocketAddr::new(installation.http_listen.ip(), above(endpoint.port_offset)),
            // Postgres may listen on all addresses of its port.
            None if endpoint.remote.is_some() => ([127, 0, 0, 3], above(endpoint.port_offset)).into(),
            None => Machine::metrics_beside(self.address(endpoint.port_offset)),
        }
    }

    /// If so, a listener at that port of any address could take it during a restart, and keep the pageserver from starting.
    pub(crate) fn pageserver_takes_its_port_everywhere(&self) -> bool {
        self.installation.is_some_and(|installation| installation.takes_everywhere(self.address(PAGESERVER_OFFSET).port()))
    }

    /// The address for the metrics of a process that listens at `address` on loopback.
    pub fn metrics_beside(address: SocketAddr) -> SocketAddr {
        ([127, 0, 0, 2], address.port()).into()
    }

    /// Whether any process of an endpoint runs.
    pub fn runs(&self, endpoint: &Endpoint) -> bool {
        commands::runs(&self.paths(endpoint))
    }

    /// Where the files of an endpoint are.
    pub fn paths(&self, endpoint: &Endpoint) -> Paths {
        let paths = Paths::new(&endpoint.name, &self.compute_dir, &self.logs, &self.run);
        if self.unit_of(endpoint).is_some() { paths.for_own_user(&Path::new(units::LOGS).join(&endpoint.name)) } else { paths }
    }

    /// The directory of the files that `access` writes.
    pub(crate) fn access_dir(&self, endpoint: &Endpoint) -> PathBuf {
        self.access_root().join(&endpoint.name)
    }

    pub(crate) fn access_root(&self) -> PathBuf {
        self.compute_dir.join("access")
    }

    /// The settings for the endpoint's supervisor.
    pub fn specification(&self, endpoint: &Endpoint) -> Specification {
        let (access, is_secure) = (self.access_dir(endpoint), self.credentials.is_some());
        Specification {
            name: endpoint.name.clone(),
            tenant: endpoint.tenant.clone(),
            tenant_id: (endpoint.tenant == MAIN).then_some(self.main_tenant),
            branch: endpoint.branch.clone(),
            at: endpoint.at,
            copy: self.copy,
            address: self.endpoint_address(endpoint),
            roster: self.roster.clone(),
            pageserver: self.pageserver.clone(),
            pageserver_http: self.pageserver_http.clone(),
            paths: self.paths(endpoint),
            remote: endpoint.remote.as_ref().map(|remote| Remote {
                listen: remote.listen,
                identity: access.join(if remote.has_own_certificate { SERVER_FILE } else { IDENTITY }),
            }),
            hba: (is_secure || endpoint.remote.is_some()).then(|| access.join(HBA_FILE)),
            credentials: is_secure.then_some(access),
            metrics: self.endpoint_metrics(endpoint),
            log_format: self.log_format,
            collector: self.collector.clone(),
            confinement: endpoint.hosted.as_ref().map(|record| confinement(self, record)),
        }
    }
}

pub(crate) fn cgroups_file(machine: &Machine) -> PathBuf {
    machine.run.join("groups.json")
}

/// The parent of the endpoints' cgroups, as the last agent chose it.
pub(crate) fn cgroups(machine: &Machine) -> Option<Cgroup> {
    files::read_json_of_this_boot(&cgroups_file(machine)).ok()?
}

fn owner(machine: &Machine, record: &Record) -> Owner {
    match machine.control.as_ref().filter(|_| sys::is_root()) {
        Some(control) => Owner::numbered(control.first_user + FIRST_ENDPOINT_USER + u32::from(record.number)),
        None => Owner::ourselves(),
    }
}

fn confinement(machine: &Machine, record: &Record) -> Confinement {
    Confinement {
        owner: owner(machine, record),
        groups: cgroups(machine).map(|groups| groups.of(record.id()).doors()).unwrap_or_default(),
        settings: crate::settings::of(record),
        metrics_credentials: machine.credentials.clone(),
        runs: (record.definition.tenant != ironpage_agent_wire::METADATA).then(|| machine.records().runs()),
        placement: machine.relay().filter(|_| record.assignment.is_some()).map(|_| record.placement),
    }
}
