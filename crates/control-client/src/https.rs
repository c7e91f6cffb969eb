//! HTTPS to the control plane: ureq, with a TLS connection of our own for each request.

use crate::error::{Error, Result};
use crate::pinned::Pinned;
use ironpage_storage_client::http_transport;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::fmt;
use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;
use ureq::http::{Method, Request, Uri};

/// How long a connect and each step of a handshake may take.
const CONNECT: Duration = Duration::from_secs(10);
/// The server answers a request that waits for its operation after 60 seconds.
pub const ANSWER: Duration = Duration::from_secs(90);
const ANSWER_BYTES_MAX: u64 = 16 << 20;

/// The address of a control plane: `https://HOST[:PORT][/PATH]`, without a final slash.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Url {
    host: String,
    port: u16,
    path: String,
}

impl Url {
    /// The errors do not repeat the text, because it may be a key in the wrong place.
    pub fn parse(text: &str) -> Result<Url> {
        let wrong = |why: &str| Error::Refused(format!("the server's URL {why}. Give one like https://db.example.com:8443"));
        if text.starts_with("ipk_") || text.contains('@') {
            return Err(wrong("has a key or a password in it"));
        }
        let text = if text.contains("://") { text.to_string() } else { format!("https://{text}") };
        let uri: Uri = text.parse().map_err(|_| wrong("cannot be read"))?;
        if uri.scheme_str() != Some("https") {
            return Err(wrong("must begin with https://, because the key is never sent without TLS"));
        }
        let authority = uri.authority().filter(|_| uri.query().is_none() && !text.contains('#'));
        let authority = authority.ok_or_else(|| wrong("must have a host, and no query"))?;
        let port = if authority.as_str() == authority.host() { Some(443) } else { authority.port_u16() };
        let host = authority.host().trim_matches(['[', ']']).to_ascii_lowercase();
        ServerName::try_from(host.as_str()).map_err(|_| wrong("has no valid host name"))?;
        let port = port.filter(|port| *port > 0).ok_or_else(|| wrong("has no valid port"))?;
        let path = uri.path().trim_end_matches('/');
        Ok(Url { host, port, path: path.strip_suffix("/v1").unwrap_or(path).into() })
    }

    pub fn host(&self) -> &str {
        &self.host
    }

    fn without_scheme(&self) -> String {
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        if self.port == 443 { format!("{host}{}", self.path) } else { format!("{host}:{}{}", self.port, self.path) }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "https://{}", self.without_scheme())
    }
}

/// Why a request got no answer.
pub(crate) enum Unanswered {
    /// The server may be restarting.
    Broken(String),
    /// Another attempt would end in the same way.
    Lasting(String),
}

/// How the server is recognised.
pub enum Trust<'a> {
    /// Its certificate is for the URL's host, and from this authority (PEM) or else from one that the system trusts.
    Authority(Option<&'a str>),
    /// It shows exactly this certificate (PEM), whatever names that has.
    Certificate(&'a [u8]),
}

pub struct Https {
    url: Url,
    agent: ureq::Agent,
}

impl Https {
    /// `patience` limits each request.
    pub fn new(url: &Url, trust: Trust<'_>, patience: Duration) -> Result<Https> {
        let refused = |error: &dyn fmt::Display| Error::Refused(format!("cannot set up TLS for {url}: {error}"));
        // ring has no post-quantum key exchange. crates/auth/ makes the same choice, and says why.
        #[allow(deprecated)]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let algorithms = provider.signature_verification_algorithms;
        let tls = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let tls = match (tls.map_err(|error| refused(&error))?, trust) {
            (tls, Trust::Authority(authority)) => tls.with_root_certificates(roots(authority)?),
            (tls, Trust::Certificate(pem)) => {
                let certificate = CertificateDer::from_pem_slice(pem).map_err(|error| refused(&error))?;
                tls.dangerous().with_custom_certificate_verifier(Arc::new(Pinned { certificate, algorithms }))
            }
        };
        let (tls, name) =
            (tls.with_no_client_auth(), ServerName::try_from(url.host().to_string()).map_err(|error| refused(&error))?);
        let config = ureq::Agent::config_builder()
            .timeout_global(Some(patience))
            .user_agent(concat!("ironpage/", env!("CARGO_PKG_VERSION")));
        let dialer = Dialer { url: url.clone(), name, tls: Arc::new(tls), patience: CONNECT.min(patience) };
        Ok(Https { url: url.clone(), agent: http_transport::agent(config, move || dialer.connect(), StreamOwned::get_ref) })
    }

    /// Returns the status and the body of the answer.
    pub(crate) fn send(
        &self,
        method: &Method,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> std::result::Result<(u16, String), Unanswered> {
        let send = || {
            // The scheme only tells ureq to leave TLS to us.
            let request = Request::builder().method(method).uri(format!("http://{}{path}", self.url.without_scheme()));
            let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
            let mut response = match body {
                "" if method != Method::POST => self.agent.run(request.body(())?)?,
                "" => self.agent.run(request.body("")?)?,
                json => self.agent.run(request.header("content-type", "application/json").body(json)?)?,
            };
            let text = response.body_mut().with_config().limit(ANSWER_BYTES_MAX).lossy_utf8(true).read_to_string()?;
            Ok((response.status().as_u16(), text))
        };
        send().map_err(|error| match error {
            ureq::Error::Io(error) => explain(&error),
            ureq::Error::Timeout(_) => Unanswered::Broken("it takes too long".into()),
            ureq::Error::Protocol(_) => Unanswered::Lasting("it does not speak HTTP. Is this the port of the SQL proxy?".into()),
            other => Unanswered::Lasting(other.to_string()),
        })
    }
}

fn roots(authority: Option<&str>) -> Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    let Some(pem) = authority else {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        return Ok(roots);
    };
    match roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten()) {
        (0, _) => {
            Err(Error::Refused("the CA file has no certificate in PEM format: use credentials/ca.crt of the cluster".into()))
        }
        _ => Ok(roots),
    }
}

fn explain(error: &io::Error) -> Unanswered {
    use rustls::CertificateError::{BadSignature, UnknownIssuer};
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature)) => Unanswered::Lasting(
            "its certificate is from an unknown CA. If the server has its own, copy credentials/ca.crt from the cluster's \
             directory, and give it to `ironpage login --ca FILE` or in IRONPAGE_CA"
                .into(),
        ),
        Some(rustls::Error::InvalidMessage(_)) => Unanswered::Lasting("it does not speak TLS: check the port".into()),
        Some(error) => Unanswered::Lasting(error.to_string()),
        None if error.kind() == io::ErrorKind::WouldBlock => Unanswered::Broken("it takes too long".into()),
        None if error.kind() == io::ErrorKind::UnexpectedEof => Unanswered::Broken("it closed the connection".into()),
        // A name that does not resolve has no error number.
        None if error.raw_os_error().is_none() && error.kind() != io::ErrorKind::TimedOut => {
            Unanswered::Lasting(error.to_string())
        }
        None => Unanswered::Broken(error.to_string()),
    }
}

struct Dialer {
    url: Url,
    name: ServerName<'static>,
    tls: Arc<ClientConfig>,
    patience: Duration,
}

impl Dialer {
    fn connect(&self) -> io::Result<StreamOwned<ClientConnection, TcpStream>> {
        let mut socket = Err(io::Error::other("its host name has no address"));
        for address in (self.url.host.as_str(), self.url.port).to_socket_addrs()? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&address, self.patience));
        }
        let mut socket = socket?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(self.patience))?;
        let mut session = ClientConnection::new(self.tls.clone(), self.name.clone()).map_err(io::Error::other)?;
        while session.is_handshaking() {
            session.complete_io(&mut socket)?;
        }
        Ok(StreamOwned::new(session, socket))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_normalised() {
        for (text, url) in [
            ("DB.example.com", "https://db.example.com"),
            ("https://db.example.com:443/", "https://db.example.com"),
            ("https://[::1]:8443/v1/", "https://[::1]:8443"),
            ("127.0.0.1:8443/ironpage", "https://127.0.0.1:8443/ironpage"),
        ] {
            assert_eq!(Url::parse(text).unwrap().to_string(), url);
        }
    }

    #[test]
    fn a_bad_url_is_refused_without_being_printed() {
        let bad = ["", "http://secret", "ipk_secret", "https://a:secret@b", "secret:99999", "secret:0", "a?secret", "secret b"];
        for text in bad {
            assert!(!Url::parse(text).unwrap_err().to_string().contains("secret"), "{text}");
        }
    }
}
