//! An endpoint of this machine: one with a port, or one that the agent runs.

use crate::record::Record;
use ironpage_endpoint::api::Branch;
use ironpage_endpoint::{Point, View};

use serde::{Deserialize, Serialize};
use std::net::IpAddr;

pub(crate) const HBA_FILE: &str = "pg_hba.conf";
/// The part of pg_hba.conf that the user gave.
pub const RULES_FILE: &str = "remote.hba";
pub const SERVER_FILE: &str = "server.pem";

/// A Postgres that may run on a branch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Endpoint {
    pub name: String,
    /// Name of the tenant whose branch it is.
    pub tenant: String,
    pub branch: String,
    /// `None` if the endpoint writes to its branch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<View>,
    pub port_offset: u16,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote: Option<RemoteSettings>,
    /// The agent's record, if the endpoint belongs to the control plane. It has no port then.
    #[serde(skip)]
    pub hosted: Option<Record>,
}

impl Endpoint {
    pub fn hosted(record: Record) -> Endpoint {
        let definition = &record.definition;
        Endpoint {
            name: definition.id.to_string(),
            tenant: definition.tenant.clone(),
            branch: definition.branch.clone(),
            at: definition
                .at
                .map(|view| view.point().map_or(View::Head, |at| View::At(Point { timeline: at.timeline, lsn: at.lsn }))),
            port_offset: 0,
            remote: None,
            hosted: Some(record),
        }
    }

    /// The point in time that it shows, if that is fixed.
    pub fn point(&self) -> Option<Point> {
        self.at?.point()
    }

    pub fn is_replica(&self) -> bool {
        self.at == Some(View::Head)
    }

    pub fn with_remote(&self, remote: Option<RemoteSettings>) -> Endpoint {
        Endpoint { remote, ..self.clone() }
    }

    /// Whether the endpoint is on this branch. A read-only endpoint stays with the timeline that it shows, even if the branch is
    /// renamed. Other endpoints stay with the name.
    pub fn is_on(&self, branch: &Branch) -> bool {
        match self.point() {
            Some(point) => branch.id == point.timeline,
            None => branch.tenant == self.tenant && branch.name == self.branch,
        }
    }
}

/// How an endpoint serves clients on other machines.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RemoteSettings {
    pub listen: IpAddr,
    /// `None` for the endpoint's own port in the cluster's range, which never changes either.
    pub port: Option<u16>,
    /// The name in connection strings.
    pub host: Option<String>,
    pub has_own_certificate: bool,
}
