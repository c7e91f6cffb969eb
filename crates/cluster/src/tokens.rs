//! `ironpage tokens`: signs tokens for people and programs, and renews those of endpoints.

use crate::cluster::{CREDENTIALS_LINK, Cluster};
use crate::error::{Error, Result};
use crate::settings::installation::CONFIG_DIR;
use crate::{certs, place};
use ironpage_agent::machine::access::{self, Renew};
use ironpage_agent::machine::hosted;
use ironpage_auth::credentials::{AUTHORITIES, SIGNING_KEY, TOKEN};
use ironpage_auth::renewal::TTL_SECONDS_MAX;
use ironpage_auth::token::{Signer, in_words};
use ironpage_auth::{Claims, Scope};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::progress;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// What a new token allows.
pub enum Grant<'a> {
    Admin,
    Metrics,
    Branch { tenant: &'a str, branch: &'a str },
}

/// Signs a token. With `out`, also writes it into that directory, beside the CA's certificate.
pub fn issue(dir: &Path, grant: Grant<'_>, ttl_seconds: u64, out: Option<&Path>) -> Result<String> {
    if ttl_seconds > TTL_SECONDS_MAX {
        return Err(Error::Refused("a token is valid for 3650d at most: give a shorter --ttl".into()));
    }
    let keys = find_keys(dir)?;
    let scope = match grant {
        Grant::Branch { tenant, branch } => {
            let cluster = Cluster::open(dir)?;
            let place = place::find(&cluster, tenant, branch)?;
            access::scope_of(&cluster.api(), place.tenant, &place.branch)?
        }
        Grant::Admin => Scope::Admin,
        Grant::Metrics => Scope::Metrics,
    };
    let claims = Claims { scope, expires: SystemTime::now() + Duration::from_secs(ttl_seconds), machine: None };
    let token = Signer::read(&keys.join(SIGNING_KEY))?.sign(&claims)?;
    progress::line(&format!("the token is for {}, and valid until {}", claims.scope, in_words(claims.expires)));
    let Some(out) = out else { return Ok(token) };
    DirBuilder::new().recursive(true).mode(0o700).create(out).at("create directory", out)?;
    let authorities = fs::read(keys.join(AUTHORITIES)).at("read", &keys.join(AUTHORITIES))?;
    files::replace(&out.join(AUTHORITIES), &authorities, 0o644, Lasting::Durable)?;
    files::replace(&out.join(TOKEN), format!("{token}\n").as_bytes(), 0o600, Lasting::Durable)?;
    Ok(token)
}

/// The directory with the signing key.
fn find_keys(dir: &Path) -> Result<PathBuf> {
    let places = match Cluster::open(dir) {
        Ok(cluster) => vec![cluster.credentials().ok_or_else(without_tls)?, certs::default_dir(dir)],
        Err(_) => vec![certs::default_dir(dir), Path::new(CONFIG_DIR).join(CREDENTIALS_LINK)],
    };
    places.iter().find(|place| place.join(SIGNING_KEY).exists()).cloned().ok_or_else(|| {
        let (first, second) = (places[0].display(), places[1].display());
        Error::Refused(format!("there is no readable {SIGNING_KEY} in {first} or {second}: run this where the CA is"))
    })
}

fn without_tls() -> Error {
    Error::Refused("this cluster uses no tokens: `ironpage up --tls` turns them on".into())
}

/// Renews all tokens, even if some fail. `show` gets each endpoint's name, and when its token expires.
pub fn renew(dir: &Path, show: impl Fn(&str, Option<SystemTime>) -> Result<()>) -> Result<()> {
    let (cluster, _lock) = Cluster::locked(dir)?;
    cluster.credentials().ok_or_else(without_tls)?;
    let endpoints = [cluster.all_endpoints(), hosted::elsewhere(&cluster.machine())].concat();
    let renewed = endpoints.iter().map(|endpoint| {
        access::refresh(&cluster.machine(), endpoint, Renew::Now)?;
        show(&endpoint.name, access::claims(&cluster.machine(), endpoint).map(|claims| claims.expires))
    });
    renewed.fold(Ok(()), Result::and)
}
