//! The addresses and files that a cluster gives an endpoint.

use super::{Cluster, ENDPOINTS_MAX, ENDPOINTS_OFFSET, Endpoint, MAIN};
use crate::endpoint::access::{HBA_FILE, SERVER_FILE};
use crate::{port, units};
use ironpage_host::paths::Paths;
use ironpage_host::{Remote, Specification};
use ironpage_trust::credentials::IDENTITY;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

impl Cluster {
    /// Where the endpoint listens for clients on this machine.
    pub fn endpoint_address(&self, endpoint: &Endpoint) -> SocketAddr {
        endpoint.remote.as_ref().and_then(|remote| remote.port).map_or(self.address(endpoint.port_offset), port::address)
    }

    /// All addresses of the endpoint.
    pub fn endpoint_addresses(&self, endpoint: &Endpoint) -> Vec<String> {
        let own = self.endpoint_address(endpoint);
        let remote = endpoint.remote.as_ref().map(|remote| SocketAddr::new(remote.listen, own.port())).filter(|it| *it != own);
        [own].into_iter().chain(remote).map(|address| address.to_string()).collect()
    }

    /// Where its supervisor serves `/metrics`. A cluster on one machine has no ports to spare, so it uses more of loopback.
    pub fn endpoint_metrics(&self, endpoint: &Endpoint) -> SocketAddr {
        let own = self.address(endpoint.port_offset).port();
        let above = own.saturating_add(ENDPOINTS_OFFSET + ENDPOINTS_MAX);
        match self.installed() {
            Some(installation) => SocketAddr::new(installation.http_listen.ip(), above),
            // Postgres may listen on all addresses of its port.
            None if endpoint.remote.is_some() => ([127, 0, 0, 3], above).into(),
            None => Cluster::metrics_beside(port::address(own)),
        }
    }

    /// The address for the metrics of a process that listens at `address` on loopback.
    pub fn metrics_beside(address: SocketAddr) -> SocketAddr {
        ([127, 0, 0, 2], address.port()).into()
    }

    /// Where the files of an endpoint are.
    pub fn paths(&self, endpoint: &Endpoint) -> Paths {
        let paths = Paths::new(&endpoint.name, &self.settings.compute_dir, &self.logs(), &self.run());
        if self.has_units() { paths.for_own_user(&Path::new(units::LOGS).join(&endpoint.name)) } else { paths }
    }

    /// The directory of `endpoint::access`.
    pub fn access_dir(&self, endpoint: &Endpoint) -> PathBuf {
        self.settings.compute_dir.join("access").join(&endpoint.name)
    }

    /// What the endpoint's supervisor must know.
    pub fn specification(&self, endpoint: &Endpoint) -> Specification {
        let (access, is_secure, watching) = (self.access_dir(endpoint), self.credentials().is_some(), &self.settings.watching);
        Specification {
            name: endpoint.name.clone(),
            tenant: endpoint.tenant.clone(),
            tenant_id: (endpoint.tenant == MAIN).then_some(self.settings.tenant),
            branch: endpoint.branch.clone(),
            at: endpoint.at,
            address: self.endpoint_address(endpoint),
            roster: self.roster(),
            pageserver: self.pageserver(),
            pageserver_http: self.pageserver_http(),
            paths: self.paths(endpoint),
            remote: endpoint.remote.as_ref().map(|remote| Remote {
                listen: remote.listen,
                identity: access.join(if remote.has_own_certificate { SERVER_FILE } else { IDENTITY }),
            }),
            hba: (is_secure || endpoint.remote.is_some()).then(|| access.join(HBA_FILE)),
            credentials: is_secure.then_some(access),
            metrics: self.endpoint_metrics(endpoint),
            log_format: watching.log_format.unwrap_or_default(),
            collector: watching.otlp_endpoint.clone(),
        }
    }
}
