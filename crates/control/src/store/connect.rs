//! Connects to the database of the tables: the endpoint `control`, or the server that `database.url` names.

use super::{Link, down};
use crate::error::{Result, with_causes};
use crate::tls::{self, Accept};
use ironpage_agent_wire::service::DATABASE_URL;
use ironpage_agent_wire::{Agent, EndpointId};
use std::path::Path;
use tokio_postgres::Config;
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;

/// An operation's row must be durable before its steps begin. A dead process's transaction must not keep its locks.
const SESSION: &str = "SET search_path = ironpage_control, pg_catalog; SET idle_in_transaction_session_timeout = '60s'; \
    SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off'";

pub async fn open(dir: &Path) -> Result<Link> {
    let link = match std::fs::read_to_string(dir.join(DATABASE_URL)) {
        Ok(url) => external(url.trim()).await.map_err(|why| down(&format!("{DATABASE_URL}: {why}")))?,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            crate::sql::connect(&Agent::new(dir), &EndpointId::of_metadata()).await.map_err(|error| down(&error.message))?
        }
        Err(error) => return Err(down(&format!("cannot read {DATABASE_URL}: {error}"))),
    };
    link.client.batch_execute(SESSION).await.map_err(super::failed)?;
    Ok(link)
}

async fn external(url: &str) -> std::result::Result<Link, String> {
    let (url, trust) = split_trust(url);
    let mut config: Config = url.parse().map_err(|error| with_causes(&error))?;
    config.application_name("ironpage-control");
    let tls = MakeRustlsConnect::new(tls_config(trust)?);
    let (client, connection) = config.connect(tls).await.map_err(|error| with_causes(&error))?;
    Ok(Link::new(client, connection))
}

#[derive(PartialEq, Debug)]
enum Trust {
    /// Encrypts without checking the certificate, like libpq with `prefer` and `require`.
    Anyone,
    System,
    File(String),
}

/// tokio-postgres knows neither `verify-ca`, `verify-full` nor `sslrootcert`, so this takes them out of the URL.
fn split_trust(url: &str) -> (String, Trust) {
    let Some((start, query)) = url.rsplit_once('?') else { return (url.into(), Trust::Anyone) };
    let (mut kept, mut verifies, mut file) = (Vec::new(), false, None);
    for parameter in query.split('&') {
        match parameter.split_once('=') {
            Some(("sslmode", "verify-ca" | "verify-full")) => {
                verifies = true;
                kept.push("sslmode=require");
            }
            Some(("sslrootcert", "system")) => verifies = true,
            Some(("sslrootcert", path)) => file = Some(Trust::File(path.replace("%2F", "/").replace("%2f", "/"))),
            _ => kept.push(parameter),
        }
    }
    (format!("{start}?{}", kept.join("&")), file.unwrap_or(if verifies { Trust::System } else { Trust::Anyone }))
}

fn tls_config(trust: Trust) -> std::result::Result<ClientConfig, String> {
    let accept = match trust {
        Trust::Anyone => Accept::Anyone,
        Trust::System => Accept::SignedBy(tls::system_authorities()),
        Trust::File(path) => {
            let certificates = CertificateDer::pem_file_iter(&path).map_err(|error| format!("cannot read {path}: {error}"))?;
            Accept::SignedBy(tls::authorities(certificates.flatten()))
        }
    };
    tls::config(accept).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio_postgres::config::SslMode;

    #[test]
    fn a_url_that_asks_for_verification_requires_tls() {
        let cases = [
            ("", Trust::Anyone, SslMode::Prefer),
            ("?sslmode=require", Trust::Anyone, SslMode::Require),
            ("?sslmode=verify-full&connect_timeout=3", Trust::System, SslMode::Require),
            ("?sslrootcert=%2Fetc/ca.crt&sslmode=verify-ca", Trust::File("/etc/ca.crt".into()), SslMode::Require),
        ];
        for (query, trust, mode) in cases {
            let (url, found) = split_trust(&format!("postgresql://u:p@h/d{query}"));
            assert_eq!((found, url.parse::<Config>().unwrap().get_ssl_mode()), (trust, mode));
        }
    }
}
