//! The control plane's part of `ironpage up`'s flags, and of `cluster.json`.

use crate::cluster::Cluster;
use crate::endpoint::remote::read_identity;
use crate::error::{Error, Result};
use ironpage_agent::machine::control::{API_OFFSET, ControlSettings, PROXY_OFFSET};
use ironpage_agent::machine::service_files;
use ironpage_agent_wire::service::DATABASE_URL;
use ironpage_agent_wire::{EndpointId, METADATA};
use ironpage_auth::{certificate, token};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::files::{self, Lasting};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::SystemTime;

/// As the value of a flag, this brings back the default.
const NONE: &str = "none";

/// The options of `ironpage up` for the control plane. `None` keeps a setting.
#[derive(Default, PartialEq)]
pub struct ControlOptions {
    pub control: bool,
    pub control_listen: Option<(IpAddr, Option<u16>)>,
    pub proxy_listen: Option<(IpAddr, Option<u16>)>,
    pub domain: Option<String>,
    pub load_balancers: Option<Vec<ipnet::IpNet>>,
    pub tls_cert: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
    pub control_database: Option<PathBuf>,
}

impl ControlOptions {
    /// Checks the flags and their files, and notes them in the cluster's settings. The caller saves.
    pub fn apply(&self, cluster: &mut Cluster) -> Result<()> {
        let has_details = self.control_listen.is_some()
            || self.proxy_listen.is_some()
            || self.domain.is_some()
            || self.load_balancers.is_some();
        let mut settings = match cluster.settings.control.take() {
            Some(settings) => settings,
            None if self.control => first_settings(cluster)?,
            None if has_details || self.tls_cert.is_some() || self.control_database.is_some() => {
                return Err(Error::Refused(
                    "these flags are for the control plane, and this cluster has none: add --control".into(),
                ));
            }
            None => return Ok(()),
        };
        self.identity()?;
        self.database_url()?;
        let has_tables = cluster.machine().records().read(&EndpointId::of_metadata())?.is_some();
        if self.control_database.is_some() && has_tables {
            return Err(Error::Refused(
                "the control plane has its tables in an endpoint, and would lose its projects: --control-database only works at the \
                 first `up --control`"
                    .into(),
            ));
        }
        let ports_before = [settings.api.port(), settings.proxy.port()];
        for (address, given) in [(&mut settings.api, self.control_listen), (&mut settings.proxy, self.proxy_listen)] {
            *address = given.map_or(*address, |(ip, port)| SocketAddr::new(ip, port.unwrap_or(address.port())));
        }
        settings.domain = self.domain.clone().or(settings.domain).filter(|domain| domain != NONE);
        settings.load_balancers = self.load_balancers.clone().unwrap_or(settings.load_balancers);
        check_ports(cluster, &settings, ports_before)?;
        cluster.settings.control = Some(settings);
        Ok(())
    }

    pub fn identity(&self) -> Result<Option<Vec<u8>>> {
        let Some(certificate) = self.tls_cert.as_deref().filter(|_| !self.drops_identity()) else { return Ok(None) };
        let key = self.tls_key.as_deref().ok_or_else(|| Error::Refused("--tls-cert needs --tls-key".into()))?;
        let pem = read_identity((certificate, key))?;
        match certificate::expiry(&pem).filter(|end| *end < SystemTime::now()) {
            Some(end) => Err(Error::Refused(format!("{} has expired at {}", certificate.display(), token::in_words(end)))),
            None => Ok(Some(pem)),
        }
    }

    pub(crate) fn drops_identity(&self) -> bool {
        self.tls_cert.as_deref() == Some(NONE.as_ref())
    }

    pub(crate) fn database_url(&self) -> Result<Option<String>> {
        let Some(file) = &self.control_database else { return Ok(None) };
        if file.to_string_lossy().contains("://") {
            return Err(Error::Refused(
                "--control-database takes a file with the URL, because every user can read arguments".into(),
            ));
        }
        let text = std::fs::read_to_string(file).at("read", file)?;
        let url = text.trim_start_matches('\u{feff}').trim();
        match ["postgresql://", "postgres://"].iter().any(|scheme| url.starts_with(scheme)) && !url.contains('\n') {
            true => Ok(Some(url.into())),
            false => {
                Err(Error::Refused(format!("{} must have one line, like postgresql://USER:PASSWORD@HOST/DB", file.display())))
            }
        }
    }
}

fn first_settings(cluster: &Cluster) -> Result<ControlSettings> {
    if cluster.installed().is_some() && cluster.credentials().is_none() {
        return Err(Error::Refused("a control plane needs TLS and tokens: set `credentials` in the pageserver's file".into()));
    }
    if let Some(endpoint) = cluster.settings.endpoints.iter().find(|it| it.name == METADATA || it.tenant == METADATA) {
        return Err(Error::Refused(format!(
            "the control plane needs the name '{METADATA}' for a tenant and an endpoint, and endpoint '{}' uses it",
            endpoint.name
        )));
    }
    let local = |offset| SocketAddr::new(Ipv4Addr::LOCALHOST.into(), cluster.settings.port_base + offset);
    let mut settings = ControlSettings {
        api: local(API_OFFSET),
        proxy: local(PROXY_OFFSET),
        domain: None,
        first_user: 0,
        load_balancers: Vec::new(),
        relay: None,
        ca_dir: None,
        manages_storage: false,
    };
    settings.choose_users()?;
    Ok(settings)
}

/// The cluster's own settings have no control plane at this moment. Its services may be listening at `ports_before`.
fn check_ports(cluster: &Cluster, settings: &ControlSettings, ports_before: [u16; 2]) -> Result<()> {
    let own = [cluster.pageserver().address, cluster.pageserver_http().address].map(|address| address.port());
    let taken: Vec<_> =
        cluster.taken_offsets().into_iter().map(|offset| cluster.settings.port_base + offset).chain(own).collect();
    for (flag, address) in [("--control-listen", settings.api), ("--proxy-listen", settings.proxy)] {
        let (port, is_double) = (address.port(), settings.api.port() == settings.proxy.port());
        if taken.contains(&port) || is_double {
            return Err(Error::Refused(format!("port {port} belongs to another process of the cluster: give {flag} IP:PORT")));
        }
        let refusal = |error| Error::Refused(format!("cannot listen at {address}: {error}; give another {flag}"));
        std::net::TcpListener::bind((address.ip(), if ports_before.contains(&port) { 0 } else { port })).map_err(refusal)?;
    }
    Ok(())
}

/// Copies the files that the flags name.
pub(crate) fn take_given(cluster: &Cluster, options: &ControlOptions) -> Result<()> {
    let machine = cluster.machine();
    service_files::create_private_dirs(&machine)?;
    if options.drops_identity() {
        files::remove_if_there(&service_files::private(&machine, "own.pem"))?;
    }
    let given = [("own.pem", options.identity()?), (DATABASE_URL, options.database_url()?.map(String::into_bytes))];
    for (name, bytes) in given {
        bytes
            .map(|bytes| files::replace(&service_files::private(&machine, name), &bytes, 0o600, Lasting::Durable))
            .transpose()?;
    }
    Ok(())
}
