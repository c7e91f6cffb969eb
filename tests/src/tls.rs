//! A client's side of TLS, with whatever certificate a test wants to show.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

pub type Stream = StreamOwned<ClientConnection, TcpStream>;

#[derive(Clone)]
pub struct Client(Arc<ClientConfig>);

impl Client {
    /// A client that trusts the certificates in `authorities`. It shows the certificate and key in `identity`, if that is given.
    pub fn new(authorities: &Path, identity: Option<&Path>) -> Client {
        // The default, P-384, takes milliseconds, and tests make a connection for each request.
        Client::offering(rustls::NamedGroup::X25519, authorities, identity)
    }

    /// By default, Postgres 15 and 17 take only P-256 (`ssl_ecdh_curve`).
    pub fn of_postgres(authorities: &Path) -> Client {
        Client::offering(rustls::NamedGroup::secp256r1, authorities, None)
    }

    fn offering(group: rustls::NamedGroup, authorities: &Path, identity: Option<&Path>) -> Client {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(authorities));
        // rustls marks ring as deprecated because it has no post-quantum key exchange.
        #[allow(deprecated)]
        let mut provider = rustls::crypto::ring::default_provider();
        provider.kx_groups.retain(|offered| offered.name() == group);
        let builder = ClientConfig::builder_with_provider(provider.into()).with_protocol_versions(&[&rustls::version::TLS13]);
        let builder = builder.expect("ring has TLS 1.3").with_root_certificates(roots);
        let mut config = match identity {
            Some(file) => {
                let key = PrivateKeyDer::from_pem_file(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
                builder.with_client_auth_cert(certificates(file), key).expect("the key belongs to the certificate")
            }
            None => builder.with_no_client_auth(),
        };
        config.resumption = rustls::client::Resumption::disabled();
        Client(Arc::new(config))
    }

    /// Shakes hands with a server, whose certificate must be for `host`.
    pub fn shake_hands(&self, mut socket: TcpStream, host: &str) -> std::io::Result<Stream> {
        let mut session = self.session(host);
        while session.is_handshaking() || session.wants_write() {
            session.complete_io(&mut socket)?;
        }
        Ok(StreamOwned::new(session, socket))
    }

    /// The bytes with which this client begins a handshake.
    pub fn first_flight(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.session("localhost").write_tls(&mut bytes).expect("a vector takes any bytes");
        bytes
    }

    fn session(&self, host: &str) -> ClientConnection {
        ClientConnection::new(self.0.clone(), host.to_string().try_into().expect("a host name")).expect("a valid configuration")
    }
}

/// The certificates in a PEM file.
pub fn certificates(file: &Path) -> Vec<CertificateDer<'static>> {
    let all = CertificateDer::pem_file_iter(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    all.flatten().collect()
}

/// Whether the server has shown the certificate in a PEM file.
pub fn shows(stream: &Stream, file: &Path) -> bool {
    stream.conn.peer_certificates() == Some(&certificates(file))
}

/// The hello of a client that knows nothing newer than TLS 1.2 (RFC 5246, 7.4.1.2). A server of that version would accept it.
pub fn hello_of_tls_1_2() -> Vec<u8> {
    let sized = |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes()[..], bytes].concat();
    // Curves, point formats, signature algorithms and the extended master secret.
    let extensions = [(10, &[0, 4, 0, 29, 0, 23][..]), (11, &[1, 0]), (13, &[0, 4, 4, 3, 8, 4]), (23, &[])];
    let extensions = extensions.map(|(kind, content)| [vec![0, kind], sized(content)].concat()).concat();
    // The version, the random, no session, ECDHE with AES-GCM, no compression.
    let hello = [&[3, 3][..], &[7; 32], &[0], &sized(&[0xc0, 0x2b, 0xc0, 0x2f]), &[1, 0], &sized(&extensions)].concat();
    [vec![22, 3, 1], sized(&[vec![1, 0], sized(&hello)].concat())].concat()
}
