//! The ports of a cluster's own programs, and requests to them in both protocols.

use crate::bad_input::frames::{ADMIN, ERROR, HELLO, HELLO_REPLY, Identity, Reply, frame, id};
use crate::time_travel::beside::parent;
use ironpage_tests::{Cluster, tls};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// The code of an `Error` frame for a client without a fitting token.
pub const DENIED: u16 = 12;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    Frames,
    Http,
}

#[derive(Clone, Debug)]
pub struct Listener {
    /// The kind and the name of its process in the status.
    pub kind: String,
    pub name: String,
    pub protocol: Protocol,
    pub address: String,
    pub pid: i32,
}

/// All listeners but those of Postgres and the control plane. The supervisor of an endpoint serves its metrics.
pub fn all(cluster: &Cluster) -> Vec<Listener> {
    of_kinds(cluster, |kind| !["agent", "proxy", "control"].contains(&kind))
}

/// Looks at no other process, because the endpoints of a shared cluster come and go.
fn of_kinds(cluster: &Cluster, is_wanted: impl Fn(&str) -> bool) -> Vec<Listener> {
    let mut all = Vec::new();
    let status = cluster.json(&["status"]);
    for process in
        status["processes"].as_array().unwrap().iter().filter(|it| it["pid"].is_i64() && is_wanted(it["kind"].as_str().unwrap()))
    {
        let text = |name: &str| process[name].as_str().unwrap_or_else(|| panic!("no {name} in {process}")).to_string();
        let (kind, pid, url) = (text("kind"), process["pid"].as_i64().unwrap() as i32, text("metrics"));
        let address = url.strip_prefix("https://").and_then(|rest| rest.strip_suffix("/metrics")).expect(&url).into();
        let pid = if kind == "postgres" { parent(pid) } else { pid };
        let http = Listener { kind, name: text("name"), protocol: Protocol::Http, address, pid };
        if http.kind != "postgres" {
            let address = process["listen"][0].as_str().unwrap().into();
            all.push(Listener { protocol: Protocol::Frames, address, ..http.clone() });
        }
        all.push(http);
    }
    all
}

pub fn first(cluster: &Cluster, kind: &str, protocol: Protocol) -> Listener {
    of_kinds(cluster, |it| it == kind).into_iter().find(|it| it.protocol == protocol).unwrap()
}

impl std::fmt::Display for Listener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {} ({:?})", self.kind, self.name, self.protocol)
    }
}

impl Listener {
    pub fn connect(&self) -> TcpStream {
        let socket = TcpStream::connect(&self.address).unwrap_or_else(|error| panic!("{self}: {error}"));
        socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        socket.set_nodelay(true).unwrap();
        socket
    }

    pub fn secured(&self, client: &tls::Client) -> tls::Stream {
        let host = self.address.rsplit_once(':').unwrap().0;
        client.shake_hands(self.connect(), host).unwrap_or_else(|error| panic!("{self}: {error}"))
    }

    /// Sends the first request of this listener's protocol: a hello for `branch`, or a scrape.
    pub fn knock(&self, mut stream: impl Read + Write, branch: Identity, token: &str) -> Outcome {
        match self.protocol {
            Protocol::Frames => match call(&mut stream, &hello(branch, ADMIN, token)) {
                Some(Reply { kind: HELLO_REPLY, .. }) => Outcome::Served,
                Some(reply) => Outcome::Denied(denial(stream, &reply)),
                None => Outcome::Closed,
            },
            Protocol::Http => match http(stream, "GET /metrics", token, "") {
                (200, body) if body.contains("# TYPE ironpage_") => Outcome::Served,
                (401 | 403, body) if !body.contains("ironpage_") => Outcome::Denied(body),
                (0, _) => Outcome::Closed,
                other => panic!("{self}: {other:?}"),
            },
        }
    }

    pub fn http(&self, client: &tls::Client, request: &str, token: &str, body: &str) -> (u16, String) {
        http(self.secured(client), request, token, body)
    }
}

#[derive(PartialEq, Eq, Debug)]
pub enum Outcome {
    Served,
    /// The client got this reason, and nothing else.
    Denied(String),
    /// The connection ended without an answer.
    Closed,
}

/// What a hello says to name a branch of tenant main.
pub fn identity(cluster: &Cluster, branch: &str) -> Identity {
    identity_in(cluster, "main", branch)
}

pub fn identity_in(cluster: &Cluster, tenant: &str, branch: &str) -> Identity {
    let branches = cluster.status().branches;
    let branch = branches.iter().find(|it| it.tenant == tenant && it.name == branch).unwrap();
    let tenants = cluster.json(&["tenant", "list"]);
    let tenant = tenants.as_array().unwrap().iter().find(|it| it["name"] == tenant).unwrap();
    let (tenant, timeline) = (id(tenant["id"].as_str().unwrap()), id(&branch.id));
    Identity { tenant, timeline, system_id: 0, postgres_version: 0 }
}

pub fn hello(identity: Identity, role: u16, token: &str) -> Vec<u8> {
    let mut payload = identity.hello(role)[32..].to_vec();
    payload[52..56].copy_from_slice(&(token.len() as u32).to_le_bytes());
    frame(HELLO, 0, &[&payload, token.as_bytes()].concat())
}

/// Sends a frame, and returns the next one. `None` at the end of the connection.
pub fn call(stream: &mut (impl Read + Write), request: &[u8]) -> Option<Reply> {
    // If the server has closed the connection already, the read shows it.
    let _ = stream.write_all(request).and_then(|()| stream.flush());
    let mut head = [0; 32];
    stream.read_exact(&mut head).inspect_err(assert_is_no_timeout).ok()?;
    assert_eq!(&head[..4], b"IRPG");
    let mut payload = vec![0; u32::from_le_bytes(head[8..12].try_into().unwrap()) as usize];
    stream.read_exact(&mut payload).unwrap();
    Some(Reply {
        kind: u16::from_le_bytes([head[4], head[5]]),
        term: u64::from_le_bytes(head[24..].try_into().unwrap()),
        payload,
    })
}

/// The reason in a reply that must be a denial, and must be the connection's last.
pub fn denial(stream: impl Read + Write, reply: &Reply) -> String {
    assert_eq!(reply.kind, ERROR, "{reply:?}");
    let (code, why) = reply.error("a denial");
    assert_eq!((code, exchange(stream, b"")), (DENIED, vec![]), "{why}");
    why
}

/// Sends bytes, and returns all that comes until the connection ends.
pub fn exchange(mut stream: impl Read + Write, request: &[u8]) -> Vec<u8> {
    let _ = stream.write_all(request).and_then(|()| stream.flush());
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer).inspect_err(assert_is_no_timeout);
    answer
}

fn assert_is_no_timeout(error: &std::io::Error) {
    assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "the server neither answers nor closes the connection");
}

/// `request` is a method and a path. Returns the status, which is 0 without an answer, and the body.
pub fn http(stream: impl Read + Write, request: &str, token: &str, body: &str) -> (u16, String) {
    let header = if token.is_empty() { String::new() } else { format!("Authorization: Bearer {token}\r\n") };
    let request = format!("{request} HTTP/1.1\r\nHost: x\r\n{header}Content-Length: {}\r\n\r\n{body}", body.len());
    let answer = String::from_utf8_lossy(&exchange(stream, request.as_bytes())).into_owned();
    let Some((head, body)) = answer.split_once("\r\n\r\n") else {
        assert_eq!(answer, "");
        return (0, answer);
    };
    (head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect(head), body.into())
}
