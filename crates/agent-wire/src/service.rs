//! The directory of a service, which the service can read but not change.
//!
//! ```text
//! settings.json    its [`Settings`]
//! agent.sock       the agent listens here
//! server.pem       the certificate that clients see, and its key
//! ca.crt           the relay only: the CA of its clients
//! failed.json      the relay only: the machines whose connections to endpoints it must close
//! machine.pem      a joined machine's API server only: the certificate and key with which it calls the pageserver host
//! name.key         the proxy only: random bytes, from which it makes the salts of roles that do not exist
//! key.sha256       the control plane only: the SHA-256 of the administrator's key, in hexadecimal
//! link.sha256      the control plane only: the same of the one-time link for an administrator, and when that expires
//! secrets.key      the control plane only: a copy of its secret keys
//! database.url     the control plane only: its database, unless that is an endpoint
//! clients.crt      the control plane only: the authority that clients of the proxy need, unless it is a public one
//! ca.crt, token-keys.pub, token     the control plane only: its credentials for the pageserver
//! ```

use crate::machines::{MachineId, Relay};
use ironpage_storage_api::text;
use ironpage_telemetry::log::Format;
use rustix::process::{Gid, Resource, Rlimit, Uid, geteuid, getrlimit, setrlimit};
use rustix::thread::{set_no_new_privs, set_thread_gid, set_thread_groups, set_thread_uid};
use serde::{Deserialize, Serialize};
use std::io;
use std::net::SocketAddr;
use std::path::Path;

pub const SETTINGS: &str = "settings.json";
pub const SOCKET: &str = "agent.sock";
pub const IDENTITY: &str = "server.pem";
pub const AUTHORITY: &str = "ca.crt";
pub const MACHINE_IDENTITY: &str = "machine.pem";
pub const FAILED: &str = "failed.json";
pub const NAME_KEY: &str = "name.key";
pub const KEY_HASH: &str = "key.sha256";
pub const LINK_HASH: &str = "link.sha256";
/// A one-time link has this between the console's address and its secret.
pub const LINK_PATH: &str = "/join/";
pub const SECRET_KEYS: &str = "secrets.key";
pub const DATABASE_URL: &str = "database.url";
pub const CLIENT_AUTHORITY: &str = "clients.crt";

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Settings {
    /// Where the service listens.
    pub listen: SocketAddr,
    /// The user and group that it becomes if root has started it.
    pub user: Option<(u32, u32)>,
    /// Where people reach the control plane. An earlier release wrote none; the agent adds it when it starts.
    #[serde(default)]
    pub url: String,
    /// The name or address by which clients reach the proxy, and its port.
    pub proxy_host: String,
    pub proxy_port: u16,
    /// Whether each endpoint has a host name of its own, `ID.PROXY_HOST`. Otherwise clients name it in a connection option.
    pub has_domain: bool,
    pub pageserver_http: SocketAddr,
    /// Whether each endpoint runs as a user of its own. Otherwise a superuser could reach the others, so there must be none.
    pub is_isolated: bool,
    #[serde(with = "text")]
    pub log_format: Format,
    /// Connections to the proxy from these networks begin with a header of the PROXY protocol.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub load_balancers: Vec<ipnet::IpNet>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upstream: Option<Upstream>,
    /// The control plane only: the id of tenant main, which marks its tables. Without it, the control plane asks the pageserver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
}

/// Where the API server of a joined machine sends its clients, and that machine's id.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Upstream {
    pub relay: Relay,
    pub machine: MachineId,
}

/// The first step of a service: reads its settings, listens, and gives up root. No other thread may exist yet, because Linux
/// keeps the user for each thread.
pub fn begin(dir: &Path) -> io::Result<(Settings, std::net::TcpListener)> {
    let failed = |what: String| move |error: io::Error| io::Error::new(error.kind(), format!("cannot {what}: {error}"));
    let path = dir.join(SETTINGS);
    let read = std::fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice::<Settings>(&bytes)?));
    let settings = read.map_err(failed(format!("read {}, which `ironpage up --control` writes", path.display())))?;
    ironpage_telemetry::log::set_format(settings.log_format);
    ironpage_telemetry::notice::begin();
    let listener = std::net::TcpListener::bind(settings.listen).map_err(failed(format!("listen at {}", settings.listen)))?;
    // std allows only 128 waiting connections. The kernel lowers this number to its own limit.
    rustix::net::listen(&listener, i32::MAX)?;
    listener.set_nonblocking(true)?;
    allow_all_files()?;
    if let Some((user, group)) = settings.user.filter(|_| geteuid().is_root()) {
        become_user(user, group).map_err(failed(format!("become user {user}")))?;
    }
    Ok((settings, listener))
}

/// Raises the limit of open files as far as this process may.
pub fn allow_all_files() -> io::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    Ok(setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?)
}

fn become_user(user: u32, group: u32) -> io::Result<()> {
    set_thread_groups(&[])?;
    set_thread_gid(Gid::from_raw(group))?;
    set_thread_uid(Uid::from_raw(user))?;
    Ok(set_no_new_privs(true)?)
}
