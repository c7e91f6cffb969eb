//! TLS to a server that is not one of ours, and so has its own CA and its own name.

use crate::certificate;
use crate::error::Error;
use crate::file::read;
use crate::session::{Session, TlsError};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The PEM files with which a client checks such a server, and proves its own identity.
#[derive(Clone, Debug)]
pub struct ForeignTrust {
    pub ca: PathBuf,
    /// A certificate and its key. Both may be in one file.
    pub identity: Option<(PathBuf, PathBuf)>,
}

impl ForeignTrust {
    /// Begins a connection to `host`. It reads the files each time, so a renewed certificate needs no restart. This blocks.
    pub fn connect(&self, host: &str) -> Result<Session, TlsError> {
        Session::with_server_name(Arc::new(self.config().map_err(TlsError::of)?), host)
    }

    pub fn check(&self) -> Result<(), Error> {
        self.config().map(drop)
    }

    fn config(&self) -> Result<ClientConfig, Error> {
        let unusable = |path: &Path, why: &dyn ToString| Error::Unusable { path: path.into(), why: why.to_string() };
        let pem = |path: &Path| read(path)?.ok_or_else(|| unusable(path, &"it does not exist"));
        let mut roots = RootCertStore::empty();
        if roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem(&self.ca)?).flatten()).0 == 0 {
            return Err(unusable(&self.ca, &"it has no certificate in PEM format"));
        }
        let config = ClientConfig::builder_with_provider(certificate::provider().into()).with_safe_default_protocol_versions();
        let config = config.map_err(|error| unusable(&self.ca, &error))?.with_root_certificates(roots);
        let Some((certificate, key)) = &self.identity else { return Ok(config.with_no_client_auth()) };
        let chain = CertificateDer::pem_slice_iter(&pem(certificate)?).flatten().collect();
        let key = PrivateKeyDer::from_pem_slice(&pem(key)?).map_err(|_| unusable(key, &"it has no key in PEM format"))?;
        config.with_client_auth_cert(chain, key).map_err(|error| unusable(certificate, &error))
    }
}
