//! What an endpoint is, and where its cluster listens.

use crate::api::{Api, text};
use crate::error::Result;
use crate::paths::Paths;
use crate::port;
use crate::user::Owner;
use ironpage_layout::members::Roster;
use ironpage_layout::{Lsn, TenantId, TimelineId};
use ironpage_storage_client::Peer;
use ironpage_telemetry::log::Format;
use ironpage_telemetry::traces::Collector;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// A moment in history. It stays the same, whatever happens to the branch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Point {
    #[serde(with = "text")]
    pub timeline: TimelineId,
    #[serde(with = "text")]
    pub lsn: Lsn,
}

/// The state of its branch that a read-only endpoint shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum View {
    /// The newest state of its branch: it is a read replica.
    Head,
    #[serde(untagged)]
    At(Point),
}

impl View {
    pub fn point(self) -> Option<Point> {
        if let View::At(point) = self { Some(point) } else { None }
    }
}

/// How an endpoint serves clients on other machines.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Remote {
    pub listen: IpAddr,
    /// Postgres's certificate and key.
    pub identity: PathBuf,
}

/// What keeps an endpoint apart from the others, if its users are not trusted. It listens only on its unix socket.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Confinement {
    /// The user that Postgres runs as.
    pub owner: Owner,
    /// The files through which Postgres joins its control groups. Those that are missing are left out.
    pub groups: Vec<PathBuf>,
    /// Postgres's settings for the endpoint's size. They override those of the branch.
    pub settings: Vec<(&'static str, String)>,
    /// The credentials with which the supervisor serves metrics. Postgres must not have their key.
    pub metrics_credentials: Option<PathBuf>,
    /// Where the supervisor records for how long Postgres ran. `None` if nobody pays for it.
    pub runs: Option<crate::runs::Runs>,
    /// The upper half of its terms. It grows when the endpoint is taken from a machine that does not answer. `None` on a single machine.
    pub placement: Option<u32>,
}

/// Everything that a supervisor must know to run an endpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Specification {
    pub name: String,
    /// Name of the tenant that has the branch.
    pub tenant: String,
    /// The tenant's id, if the writer knows it; otherwise the pageserver is asked.
    pub tenant_id: Option<TenantId>,
    pub branch: String,
    /// `None` if the endpoint writes to its branch.
    pub at: Option<View>,
    /// Tells a copied cluster from its original, whose subscriptions it must not take over.
    pub copy: Option<u32>,
    /// Where Postgres listens.
    pub address: SocketAddr,
    /// The safekeepers of the cluster. A branch's record says which of them keep it.
    pub roster: Roster,
    pub pageserver: Peer,
    /// The same pageserver, where its HTTP API listens.
    pub pageserver_http: Peer,
    pub paths: Paths,
    /// The directory with its token and certificates. `None` in a cluster without TLS.
    pub credentials: Option<PathBuf>,
    /// How it serves clients on other machines, if it does.
    pub remote: Option<Remote>,
    /// Takes the place of the branch's pg_hba.conf. It belongs to the endpoint, so no child of the branch inherits it.
    pub hba: Option<PathBuf>,
    /// Where its supervisor serves `/metrics`.
    pub metrics: SocketAddr,
    pub log_format: Format,
    /// Where its traces go.
    pub collector: Option<Collector>,
    pub confinement: Option<Confinement>,
}

impl Specification {
    /// The moment that it shows, if that is fixed.
    pub fn point(&self) -> Option<Point> {
        self.at?.point()
    }

    /// The user that Postgres runs as.
    pub fn owner(&self) -> Result<Owner> {
        self.confinement.as_ref().map_or_else(Owner::of_postgres, |confinement| Ok(confinement.owner.clone()))
    }

    /// Fails if Postgres could not listen at its address.
    pub fn check_port(&self) -> Result<()> {
        match self.confinement {
            Some(_) => Ok(()),
            None => port::check_free(self.address.port(), &format!("endpoint '{}'", self.name)),
        }
    }

    pub(crate) fn placement(&self) -> Option<u32> {
        self.confinement.as_ref()?.placement
    }

    /// Whether a primary needs a read lease, because another machine or agent could take its branch over.
    pub(crate) fn needs_lease(&self) -> bool {
        self.placement().is_some() || self.roster.safekeepers.iter().any(|safekeeper| !safekeeper.address.ip().is_loopback())
    }

    fn substitute(&self) -> Option<[Peer; 2]> {
        crate::detour::substitute(self.credentials.as_ref()?.parent()?)
    }

    /// The pageserver to ask first. That changes while the pageserver host is away, so ask for it before each request.
    pub(crate) fn present_pageserver(&self) -> Peer {
        self.substitute().map_or_else(|| self.pageserver.clone(), |[pages, _]| pages)
    }

    fn present_api(&self) -> Peer {
        self.substitute().map_or_else(|| self.pageserver_http.clone(), |[_, api]| api)
    }

    pub fn api(&self) -> Api {
        Api::new(self.present_api())
    }

    pub fn api_with_patience(&self, answer: Duration) -> Api {
        Api::with_patience(self.present_api(), answer)
    }
}

/// Returns the endpoint's present specification. A supervisor asks before each start, because the branch may have been renamed,
/// and fails if the endpoint no longer exists.
pub type Source = Arc<dyn Fn() -> Result<Specification> + Send + Sync>;
