//! The directory in which a process finds its credentials. Each file is replaced as a whole, and takes effect for new connections.
//!
//! ```text
//! ca.crt           the trusted CAs
//! identity.pem     certificate and key of a server; one file, so that nobody reads half of a new pair
//! token-keys.pub   the public keys with which a server checks tokens
//! token            the token that a client presents, unless its identity is a daemon's
//! removed-machines the ids of the machines whose certificates and tokens a server refuses, one on each line
//! ```

use crate::certificate;
use crate::error::{Denied, Error};
use crate::file::{read, text};
use crate::rights::Rights;
use crate::session::{Session, TlsError};
use crate::token::{Claims, Verifier};
use rustls::client::Resumption;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

pub const AUTHORITIES: &str = "ca.crt";
pub const IDENTITY: &str = "identity.pem";
pub const TOKEN_KEYS: &str = "token-keys.pub";
pub const TOKEN: &str = "token";
pub const REMOVED_MACHINES: &str = "removed-machines";
/// Only on a machine that runs endpoints: the key that signs their tokens, and the identity that they show their clients.
pub const SIGNING_KEY: &str = "token.key";
pub const POSTGRES_IDENTITY: &str = "postgres.pem";

/// A snapshot of the directory's content.
pub struct Credentials {
    client: Arc<ClientConfig>,
    server: Option<Arc<ServerConfig>>,
    verifier: Verifier,
    is_daemon: bool,
    /// The ids of the removed machines, with their names in certificates.
    removed: BTreeMap<u64, ServerName<'static>>,
    files: Files,
}

#[derive(PartialEq, Eq)]
struct Files {
    authorities: Vec<u8>,
    identity: Option<Vec<u8>>,
    token_keys: Option<Vec<u8>>,
    token: Vec<u8>,
    removed: Vec<u8>,
}

impl Files {
    fn read(dir: &Path) -> Result<Files, Error> {
        Ok(Files {
            authorities: read(&dir.join(AUTHORITIES))?.ok_or_else(|| Error::Missing { path: dir.join(AUTHORITIES) })?,
            identity: read(&dir.join(IDENTITY))?,
            token_keys: read(&dir.join(TOKEN_KEYS))?,
            token: text(&read(&dir.join(TOKEN))?.unwrap_or_default()).trim().into(),
            removed: read(&dir.join(REMOVED_MACHINES))?.unwrap_or_default(),
        })
    }
}

impl Credentials {
    fn new(dir: &Path, files: Files) -> Result<Credentials, Error> {
        let unusable = |name: &str, why: &dyn ToString| Error::Unusable { path: dir.join(name), why: why.to_string() };
        let of_identity = |error: rustls::Error| unusable(IDENTITY, &error);
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&files.authorities).flatten());
        let (roots, provider) = (Arc::new(roots), Arc::new(certificate::provider()));
        let clients =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).allow_unauthenticated().build();
        let clients = clients.map_err(|_| unusable(AUTHORITIES, &"it has no certificate in PEM format"))?;
        let identity = files.identity.as_deref().map(|pem| {
            let chain: Vec<_> = CertificateDer::pem_slice_iter(pem).flatten().collect();
            let key = PrivateKeyDer::from_pem_slice(pem).ok().filter(|_| !chain.is_empty());
            Ok::<_, Error>((chain, key.ok_or_else(|| unusable(IDENTITY, &"it needs a certificate and its key in PEM format"))?))
        });
        let identity = identity.transpose()?;
        let daemon = identity.as_ref().filter(|(chain, _)| chain.first().is_some_and(certificate::is_of_daemon));
        let (versions, is_daemon) = ([&rustls::version::TLS13], daemon.is_some());

        let client = ClientConfig::builder_with_provider(certificate::client_provider().into())
            .with_protocol_versions(&versions)
            .map_err(of_identity)?;
        let mut client = match daemon {
            Some((chain, key)) => {
                client.with_root_certificates(roots).with_client_auth_cert(chain.clone(), key.clone_key()).map_err(of_identity)?
            }
            None => client.with_root_certificates(roots).with_no_client_auth(),
        };
        // A resumed session would skip the check of a certificate that has been replaced since.
        client.resumption = Resumption::disabled();
        let server = identity.map(|(chain, key)| {
            let server = ServerConfig::builder_with_provider(provider).with_protocol_versions(&versions)?;
            let mut server = server.with_client_cert_verifier(clients).with_single_cert(chain, key)?;
            (server.send_tls13_tickets, server.session_storage) = (0, Arc::new(NoServerSessionStorage {}));
            Ok(Arc::new(server))
        });
        let server = server.transpose().map_err(of_identity)?;
        let no_keys = || unusable(TOKEN_KEYS, &"each of its lines must be a key that begins with k4.public");
        let verifier = files.token_keys.as_deref().map(|keys| Verifier::parse(text(keys)).ok_or_else(no_keys)).transpose()?;
        let named = |id| Some((id, certificate::machine_name(id).try_into().ok()?));
        let removed: Option<_> =
            String::from_utf8_lossy(&files.removed).split_whitespace().map(|id| named(id.parse().ok()?)).collect();
        let removed = removed.ok_or_else(|| {
            unusable(REMOVED_MACHINES, &"each of its lines must be a number; remove it, and the agent writes it again")
        })?;
        Ok(Credentials { client: Arc::new(client), server, verifier: verifier.unwrap_or_default(), is_daemon, removed, files })
    }

    /// Checks that other daemons would accept these credentials, by a handshake with ourselves.
    fn check_daemon(&self, dir: &Path) -> Result<(), Error> {
        for (name, file) in [(IDENTITY, &self.files.identity), (TOKEN_KEYS, &self.files.token_keys)] {
            file.as_ref().ok_or_else(|| Error::Missing { path: dir.join(name) })?;
        }
        let shake_hands = || {
            let mut sides = [Session::client(self)?, Session::server(self)?];
            // TLS 1.3 has three flights, or five if the server asks for another key share (RFC 8446, 2.1).
            for from in [0, 1, 0, 1, 0] {
                let mut wire = Vec::new();
                sides[from].flush(&mut wire);
                sides[1 - from].receive(&wire, &mut Vec::new())?;
            }
            Ok(())
        };
        shake_hands().map_err(|error: TlsError| Error::Unusable { path: dir.join(IDENTITY), why: error.to_string() })
    }

    /// The token that a client presents. Empty if it has none, or needs none.
    pub fn token(&self) -> &[u8] {
        if self.is_daemon { &[] } else { &self.files.token }
    }

    /// The claims of this directory's own token, if it has a valid signature.
    pub fn claims(&self) -> Option<Claims> {
        self.verifier.open(&self.files.token).ok()
    }

    /// When the identity or its CA expires, whichever comes first.
    pub fn expiry(&self) -> Option<SystemTime> {
        let identity = certificate::expiry(self.files.identity.as_deref()?)?;
        Some(certificate::expiry(&self.files.authorities).map_or(identity, |authority| authority.min(identity)))
    }

    /// The rights of a client that has shown `token` in `session`, which is `None` if it does not use TLS.
    pub fn admit(&self, session: Option<&Session>, token: &[u8], now: SystemTime) -> Result<Rights, Denied> {
        match session.ok_or(Denied::Unencrypted)?.peer_certificate() {
            Some(peer) if certificate::has_any_name(peer, self.removed.values()) => Err(Denied::Removed),
            Some(peer) if certificate::is_of_daemon(peer) => Ok(Rights::All),
            _ => self.rights_of(token, now),
        }
    }

    /// The rights that a token gives.
    pub fn rights_of(&self, token: &[u8], now: SystemTime) -> Result<Rights, Denied> {
        match self.verifier.verify(token, now)? {
            Claims { machine: Some(id), .. } if self.removed.contains_key(&id) => Err(Denied::Removed),
            Claims { scope, .. } => Ok(Rights::Token(Box::new(scope))),
        }
    }
}

impl Session {
    /// Begins a connection to a daemon. Call [`Session::flush`] for its first bytes.
    pub fn client(credentials: &Credentials) -> Result<Session, TlsError> {
        Session::with_client_config(credentials.client.clone())
    }

    pub fn server(credentials: &Credentials) -> Result<Session, TlsError> {
        Session::with_server_config(credentials.server.clone())
    }
}

/// The last usable content of a directory of credentials.
pub struct Keyring {
    dir: PathBuf,
    is_of_daemon: bool,
    current: Mutex<Arc<Credentials>>,
}

impl Keyring {
    pub fn open(dir: &Path) -> Result<Keyring, Error> {
        let dir = std::path::absolute(dir).map_err(|error| Error::Read { path: dir.into(), why: error.to_string() })?;
        let current = Mutex::new(Arc::new(Credentials::new(&dir, Files::read(&dir)?)?));
        Ok(Keyring { dir, is_of_daemon: false, current })
    }

    /// Like [`Keyring::open`], but refuses now and later what other daemons would refuse.
    pub fn of_daemon(dir: &Path) -> Result<Keyring, Error> {
        let keyring = Keyring { is_of_daemon: true, ..Keyring::open(dir)? };
        keyring.current().check_daemon(&keyring.dir)?;
        Ok(keyring)
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn current(&self) -> Arc<Credentials> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Reads the files again, and returns whether they have changed. After an error, the earlier content stays. This blocks.
    pub fn reload(&self) -> Result<bool, Error> {
        let files = Files::read(&self.dir)?;
        if files == self.current().files {
            return Ok(false);
        }
        let new = Credentials::new(&self.dir, files)?;
        if self.is_of_daemon {
            new.check_daemon(&self.dir)?;
        }
        *self.current.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(new);
        Ok(true)
    }

    /// The present content, or the last usable one while somebody is copying files. This blocks.
    pub fn fresh(&self) -> Arc<Credentials> {
        let _ = self.reload();
        self.current()
    }
}
