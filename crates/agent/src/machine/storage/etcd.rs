//! This machine's member of etcd: its settings, and its health. The settings are environment variables, because etcd ignores those
//! that its version lacks.

use super::{Kind, Places};
use ironpage_agent_wire::storage::EtcdSettings;
use ironpage_auth::ForeignTrust;
use std::error::Error;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

/// Files in the directory of credentials.
pub const AUTHORITY: &str = "etcd-authority.crt";
pub const IDENTITY: &str = "etcd-identity.pem";
const PATIENCE: Duration = Duration::from_secs(3);
const ANSWER_BYTES_MAX: usize = 4096;

pub fn program() -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH")?).map(|dir| dir.join("etcd")).find(|path| path.is_file())
}

fn variables(places: &Places, settings: &EtcdSettings) -> Vec<(String, String)> {
    let (url, file) =
        (|address: &SocketAddr| format!("https://{address}"), |name| places.credentials().join(name).display().to_string());
    let all = [
        ("NAME", settings.peer.to_string()),
        ("DATA_DIR", places.data(Kind::Etcd).join(&settings.name).display().to_string()),
        ("INITIAL_CLUSTER_TOKEN", settings.name.clone()),
        ("INITIAL_CLUSTER", Vec::from_iter(settings.members.iter().map(|peer| format!("{peer}={}", url(peer)))).join(",")),
        ("LISTEN_CLIENT_URLS", url(&settings.client)),
        ("ADVERTISE_CLIENT_URLS", url(&settings.client)),
        ("LISTEN_PEER_URLS", url(&settings.peer)),
        ("INITIAL_ADVERTISE_PEER_URLS", url(&settings.peer)),
        // A machine with several addresses may connect from one that the certificate lacks.
        ("EXPERIMENTAL_PEER_SKIP_CLIENT_SAN_VERIFICATION", "true".into()),
        // A member that was cut off must not force an election when it is back. 3.5 made this the default.
        ("PRE_VOTE", "true".into()),
        ("AUTO_COMPACTION_RETENTION", "1h".into()),
        ("LOGGER", "zap".into()),
        ("LOG_LEVEL", "warn".into()),
    ];
    let tls = [
        ("CLIENT_CERT_AUTH", "true".into()),
        ("TRUSTED_CA_FILE", file(AUTHORITY)),
        ("CERT_FILE", file(IDENTITY)),
        ("KEY_FILE", file(IDENTITY)),
    ];
    let of_peers = tls.clone().map(|(name, value)| (format!("ETCD_PEER_{name}"), value));
    all.into_iter().chain(tls).map(|(name, value)| (format!("ETCD_{name}"), value)).chain(of_peers).collect()
}

/// The file for the unit's `EnvironmentFile=`.
pub(super) fn text(places: &Places, settings: &EtcdSettings) -> String {
    let lines = variables(places, settings).into_iter().map(|(name, value)| format!("{name}={value}\n"));
    "# The agent writes this file. Add other variables with `systemctl edit ironpage-etcd`.\n".to_string()
        + &String::from_iter(lines)
}

/// Succeeds if the member can read through a majority.
pub(super) fn check(places: &Places, address: SocketAddr) -> Result<(), Box<dyn Error>> {
    let [ca, identity] = [AUTHORITY, IDENTITY].map(|name| places.credentials().join(name));
    let mut session = ForeignTrust { ca, identity: Some((identity.clone(), identity)) }.connect(&address.ip().to_string())?;
    let (mut socket, mut wire, mut answer) = (TcpStream::connect_timeout(&address, PATIENCE)?, Vec::new(), Vec::new());
    socket.set_read_timeout(Some(PATIENCE))?;
    session.send(b"GET /health HTTP/1.1\r\nHost: etcd\r\nConnection: close\r\n\r\n", &mut wire)?;
    let mut bytes = [0; ANSWER_BYTES_MAX];
    while !answer.contains(&b'}') && answer.len() < ANSWER_BYTES_MAX {
        socket.write_all(&std::mem::take(&mut wire))?;
        let Ok(length @ 1..) = socket.read(&mut bytes) else { return Err("it does not answer".into()) };
        session.receive(&bytes[..length], &mut answer)?;
        session.flush(&mut wire);
    }
    if answer.starts_with(b"HTTP/1.1 200") { Ok(()) } else { Err("it reaches no majority of the members".into()) }
}
