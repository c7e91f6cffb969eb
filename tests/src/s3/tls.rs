//! Certificates for the server, made as operators make them.

use crate::stock::must;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::path::{Path, PathBuf};
use std::process::Command;

/// A certificate and its key, in files.
pub struct Certificate {
    pub file: PathBuf,
    pub key: PathBuf,
}

impl Certificate {
    /// Runs `openssl req -x509`. Unless `options` say otherwise, the certificate is self-signed, has CA:TRUE, and names no host.
    pub fn new(dir: &Path, name: &str, options: &[&str]) -> Certificate {
        let [file, key] = ["crt", "key"].map(|extension| dir.join(name).with_extension(extension));
        let mut command = Command::new("openssl");
        command.args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj".split(' ')).arg(format!("/CN={name}"));
        must(command.arg("-out").arg(&file).arg("-keyout").arg(&key).args(options));
        Certificate { file, key }
    }

    /// A certificate for 127.0.0.1 that this one signs.
    pub fn issue_for_loopback(&self, dir: &Path) -> Certificate {
        let [file, key] = [&self.file, &self.key].map(|path| path.to_str().expect("a path in UTF-8"));
        let extensions = ["-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=IP:127.0.0.1"];
        Certificate::new(dir, "loopback", &[["-CA", file, "-CAkey", key], extensions].concat())
    }

    /// Signs the certificate again, so that it ended a day ago.
    pub fn expired(self) -> Certificate {
        let file = self.file.with_extension("expired");
        must(
            Command::new("openssl")
                .args(["x509", "-days", "-1", "-in"])
                .arg(&self.file)
                .arg("-signkey")
                .arg(&self.key)
                .arg("-out")
                .arg(&file),
        );
        Certificate { file, ..self }
    }

    pub(super) fn server_config(&self) -> ServerConfig {
        let (chain, key) = (CertificateDer::from_pem_file(&self.file).unwrap(), PrivateKeyDer::from_pem_file(&self.key).unwrap());
        // crates/auth/src/credentials.rs says why this is ring.
        #[allow(deprecated)]
        let builder = ServerConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
        builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth().with_single_cert(vec![chain], key).unwrap()
    }
}
