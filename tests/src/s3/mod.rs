//! An S3 server with faults that a test switches on and off. It runs in the test's process, on loopback, and keeps objects in memory.
//!
//! Keys in this interface are relative to [`Server::url`], like those in docs/internals/bucket-design.md.

mod api;
mod connection;
mod faults;
mod objects;
mod signature;
mod tls;
mod wire;

pub use faults::{Fault, Rule, Verb};
pub use objects::Deletions;
pub use tls::Certificate;

use objects::Objects;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tempfile::TempDir;

pub const BUCKET: &str = "ironpage";
pub const ACCESS_KEY: &str = "IRONPAGETESTKEY";
pub const SECRET_KEY: &str = "test/secret+of0the1loopback2store";
const PREFIX: &str = "cluster/";
const LOG_ENTRIES_MAX: usize = 1 << 20;

/// A request that the server has handled.
#[derive(Clone, Debug)]
pub struct Logged {
    pub verb: Verb,
    /// For a listing, the prefix.
    pub key: String,
    /// `None` if the request got no answer.
    pub status: Option<u16>,
    /// In the bodies of the request and its answer.
    pub bytes: usize,
    /// The SHA-256 that the client gave for the request's body.
    pub digest: String,
    /// Whether the host name, and not the path, named the bucket.
    pub had_virtual_host: bool,
    pub had_condition: bool,
    pub had_checksum: bool,
    pub faults: Vec<Fault>,
}

#[derive(Default)]
struct State {
    objects: Objects,
    /// The parts of unfinished multipart uploads, by key.
    uploads: BTreeMap<String, BTreeMap<u32, objects::Content>>,
    /// By key and version id.
    versions: BTreeMap<(String, String), objects::Content>,
    archived: BTreeSet<String>,
    rules: faults::Rules,
    late: Vec<wire::Request>,
    log: VecDeque<Logged>,
    secret: String,
    tls: Option<Arc<rustls::ServerConfig>>,
    stopped: bool,
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<State>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Stops when it is dropped, so declare it before the cluster that uses it.
pub struct Server {
    address: SocketAddr,
    state: Shared,
    credentials_dir: TempDir,
}

impl Server {
    pub fn start() -> Server {
        Server::start_at("127.0.0.1")
    }

    /// For a test with a network of its own.
    pub fn start_at(ip: &str) -> Server {
        let listener = TcpListener::bind((ip, 0)).unwrap();
        let credentials_dir = TempDir::with_prefix("ironpage-s3-").unwrap();
        let server = Server { address: listener.local_addr().unwrap(), state: Shared::default(), credentials_dir };
        server.change_secret(SECRET_KEY);
        let state = server.state.clone();
        std::thread::spawn(move || connection::accept(&listener, &state));
        server
    }

    /// Other prefixes in [`BUCKET`] work too, but [`Server::objects`] does not show them.
    pub fn url(&self) -> String {
        format!("s3://{BUCKET}/{}", PREFIX.trim_end_matches('/'))
    }

    pub fn endpoint(&self) -> String {
        format!("{}://{}", if self.state.lock().tls.is_some() { "https" } else { "http" }, self.address)
    }

    /// New connections get TLS with this certificate.
    pub fn use_tls(&self, certificate: &Certificate) {
        self.state.lock().tls = Some(certificate.server_config().into());
    }

    pub fn credentials(&self) -> PathBuf {
        self.credentials_dir.path().join("keys")
    }

    /// `--bucket URL --s3-endpoint URL --s3-credentials FILE`
    pub fn arguments(&self) -> [String; 6] {
        let credentials = self.credentials().display().to_string();
        ["--bucket", &self.url(), "--s3-endpoint", &self.endpoint(), "--s3-credentials", &credentials].map(String::from)
    }

    /// Accepts only this secret key from now on, and writes it to the file of [`Server::credentials`].
    pub fn change_secret(&self, secret: &str) {
        self.state.lock().secret = secret.into();
        std::fs::write(self.credentials(), credentials_file(secret)).unwrap();
    }

    /// Adds a fault to those in force: `inject(Fault::Down)`, or `inject(Fault::Busy.rule().on(Verb::Put).one_in(3))`.
    pub fn inject(&self, rule: impl Into<Rule>) {
        self.state.lock().rules.add(rule.into());
    }

    /// Ends all faults. Late writes stay pending.
    pub fn heal(&self) {
        self.state.lock().rules.clear();
    }

    /// Carries out the requests that [`Fault::Late`] held back, and returns their number.
    pub fn execute_late_writes(&self) -> usize {
        let late = std::mem::take(&mut self.state.lock().late);
        for request in &late {
            let faults = self.state.lock().rules.draw(request);
            api::execute(&self.state, request, &faults);
        }
        late.len()
    }

    /// Forgets the writes of the `last` time, which is 6 minutes at most. Returns the keys that changed.
    pub fn power_cut(&self, last: Duration, deletions: Deletions) -> Vec<String> {
        self.power_cut_of(last, deletions, |_| true)
    }

    /// Like [`Server::power_cut`], only for the keys that `filter` accepts.
    pub fn power_cut_of(&self, last: Duration, deletions: Deletions, filter: impl Fn(&str) -> bool) -> Vec<String> {
        let changed = self.state.lock().objects.forget(last, deletions, |key| filter(relative(key)));
        changed.iter().map(|key| relative(key).into()).collect()
    }

    /// All keys, with the lengths of their objects.
    pub fn objects(&self) -> BTreeMap<String, u64> {
        self.state.lock().objects.list(PREFIX).map(|(key, length)| (relative(key).into(), length as u64)).collect()
    }

    pub fn get(&self, key: &str) -> Option<Vec<u8>> {
        self.state.lock().objects.get(&format!("{PREFIX}{key}")).map(|content| content.to_vec())
    }

    pub fn put(&self, key: &str, bytes: impl Into<Vec<u8>>) {
        self.state.lock().objects.set(&format!("{PREFIX}{key}"), Some(Arc::new(bytes.into())));
    }

    pub fn delete(&self, key: &str) {
        self.state.lock().objects.set(&format!("{PREFIX}{key}"), None);
    }

    /// Flips a bit in the middle of a stored object.
    pub fn damage(&self, key: &str) {
        let bytes = self.get(key).unwrap_or_else(|| panic!("there is no object {key} to damage"));
        self.put(key, faults::flipped(&bytes, bytes.len() / 2));
    }

    /// Moves an object to the storage class GLACIER, where it cannot be read.
    pub fn archive(&self, key: &str) {
        self.state.lock().archived.insert(format!("{PREFIX}{key}"));
    }

    pub fn empty_archive(&self) {
        self.state.lock().archived.clear();
    }

    /// The number of versions that [`Fault::Versioning`] has kept of an object.
    pub fn versions(&self, key: &str) -> usize {
        self.state.lock().versions.keys().filter(|(of, _)| relative(of) == key).count()
    }

    pub fn unfinished_uploads(&self) -> usize {
        self.state.lock().uploads.len()
    }

    /// Returns the log, oldest request first, and begins a new one.
    pub fn take_log(&self) -> Vec<Logged> {
        std::mem::take(&mut self.state.lock().log).into()
    }

    /// Counts requests in the log.
    pub fn count(&self, filter: impl Fn(&Logged) -> bool) -> usize {
        self.state.lock().log.iter().filter(|logged| filter(logged)).count()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        *self.state.lock() = State { stopped: true, ..State::default() };
        // Wakes the thread that accepts connections.
        let _ = TcpStream::connect(self.address);
    }
}

/// The text of a file for `--s3-credentials`.
pub fn credentials_file(secret: &str) -> String {
    format!("[default]\naws_access_key_id = {ACCESS_KEY}\naws_secret_access_key = {secret}\n")
}

fn relative(key: &str) -> &str {
    key.strip_prefix(PREFIX).unwrap_or(key)
}
