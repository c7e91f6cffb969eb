//! The addresses and users of the control plane's services.

use super::host;
use ironpage_endpoint::random::random;
use ironpage_endpoint::{Result, port};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// Offsets from the cluster's port base.
pub const RELAY_OFFSET: u16 = 7;
pub const API_OFFSET: u16 = 8;
pub const PROXY_OFFSET: u16 = 9;
/// systemd leaves the ids from here to 0x7FFD_FFFF unused (its UIDS-GIDS.md). Each cluster takes a block of 65,536 by chance.
const USERS_START: u32 = 0x7000_0000;
const USER_BLOCKS: u32 = 0xFFE;

/// The address by which this machine reaches a listener.
pub fn reachable(address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() { port::address(address.port()) } else { address }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ControlSettings {
    pub api: SocketAddr,
    pub proxy: SocketAddr,
    pub domain: Option<String>,
    /// The first of the ids that its services and endpoints run as.
    pub first_user: u32,
    /// The networks whose connections to a proxy begin with a header of the PROXY protocol.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub load_balancers: Vec<ipnet::IpNet>,
    /// Where other machines reach this one. `None` before the first invitation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<SocketAddr>,
    /// The CA's directory, if it is not in its usual place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_dir: Option<std::path::PathBuf>,
    /// Whether `ironpage init` has put the agent in charge of the storage daemons.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub manages_storage: bool,
}

impl ControlSettings {
    /// The name by which clients reach a service that listens at `address`.
    pub fn host(&self, address: SocketAddr) -> String {
        let own = || if address.ip().is_unspecified() { host::host_name() } else { address.ip().to_string() };
        self.domain.clone().unwrap_or_else(own)
    }

    pub fn url(&self) -> String {
        let host = self.host(self.api);
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        format!("https://{host}:{}", self.api.port())
    }

    /// Keeps the default ports in their place when the cluster moves to other ports.
    pub fn follow_port_base(&mut self, old: u16, new: u16) {
        for (address, offset) in [(&mut self.api, API_OFFSET), (&mut self.proxy, PROXY_OFFSET)] {
            if address.port() == old + offset {
                address.set_port(new.saturating_add(offset));
            }
        }
    }

    pub fn choose_users(&mut self) -> Result<()> {
        random_first_user().map(|first| self.first_user = first)
    }
}

pub fn random_first_user() -> Result<u32> {
    let mut bytes = [0; 4];
    random(&mut bytes).map(|()| USERS_START + ((u32::from_le_bytes(bytes) % USER_BLOCKS) << 16))
}
