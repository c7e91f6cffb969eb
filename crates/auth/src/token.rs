//! Tokens: PASETO v4.public, whose claims are a [`Scope`] and an expiry. Keys are stored as PASERK, one per line.

use crate::error::{Denied, Error};
use crate::file;
use ironpage_layout::{Lsn, TenantId, TimelineId};
use ironpage_storage_api::text;
use pasetors::keys::{AsymmetricKeyPair, AsymmetricPublicKey, AsymmetricSecretKey, Generate};
use pasetors::paserk::FormatAsPaserk;
use pasetors::token::{Public, UntrustedToken};
use pasetors::version4::{PublicToken, V4};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::Path;
use std::time::SystemTime;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Part of what is signed, so that a token which the same key has signed for another product is worthless here.
const AUDIENCE: &[u8] = b"ironpage";

/// The access that a token grants.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Scope {
    /// Everything that the command line does.
    Admin,
    /// Only `/metrics`.
    Metrics,
    /// The endpoint that writes to a branch.
    Branch(Branch),
    /// A read-only endpoint.
    Snapshot(Snapshot),
    /// A read replica. It reads the pages and the WAL of a branch, and has no term.
    Replica(Replica),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Replica {
    #[serde(with = "text")]
    pub tenant: TenantId,
    /// As in [`Branch`].
    pub name: String,
    #[serde(with = "text")]
    pub timeline: TimelineId,
    /// The name of its lease.
    pub endpoint: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Branch {
    #[serde(with = "text")]
    pub tenant: TenantId,
    /// The holder may look this name up, to learn that it leads to another timeline now.
    pub name: String,
    #[serde(with = "text")]
    pub timeline: TimelineId,
    /// The ancestor whose WAL the branch's first start copies. `None` after that start.
    pub inherits: Option<PointInTime>,
}

/// A snapshot gets a new timeline whenever it is made again, so the token names what it shows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Snapshot {
    #[serde(with = "text")]
    pub tenant: TenantId,
    pub name: String,
    pub of: PointInTime,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PointInTime {
    #[serde(with = "text")]
    pub timeline: TimelineId,
    #[serde(with = "text")]
    pub lsn: Lsn,
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Scope::Admin => f.write_str("administration"),
            Scope::Metrics => f.write_str("metrics"),
            Scope::Branch(branch) => write!(f, "branch '{}' (timeline {})", branch.name, branch.timeline),
            Scope::Snapshot(snapshot) => write!(f, "snapshot '{}' at {}", snapshot.name, snapshot.of.lsn),
            Scope::Replica(replica) => write!(f, "replica '{}' of branch '{}'", replica.endpoint, replica.name),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Claims {
    pub scope: Scope,
    pub expires: SystemTime,
    /// The joined machine that holds the token. The token ends with that machine's removal.
    pub machine: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct Payload {
    exp: String,
    scope: Scope,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    machine: Option<u64>,
}

/// A time as in RFC 3339, in whole seconds.
pub fn in_words(time: SystemTime) -> String {
    OffsetDateTime::from(time).replace_nanosecond(0).ok().and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_default()
}

/// The token in the value of an HTTP header `Authorization`. Empty if there is none.
pub fn of_header(value: &[u8]) -> &[u8] {
    let parts = value.trim_ascii().split_at_checked(7).filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"Bearer "));
    parts.map_or(&[], |(_, token)| token.trim_ascii())
}

fn paserk(key: &impl FormatAsPaserk) -> String {
    let mut text = String::new();
    FormatAsPaserk::fmt(key, &mut text).expect("a string takes any text");
    text + "\n"
}

/// The secret key that signs tokens.
pub struct Signer(AsymmetricSecretKey<V4>);

impl Signer {
    pub fn generate() -> Result<Signer, Error> {
        let pair = AsymmetricKeyPair::<V4>::generate();
        Ok(Signer(pair.map_err(|error| Error::Make { what: "a signing key", why: format!("{error:?}") })?.secret))
    }

    pub fn read(path: &Path) -> Result<Signer, Error> {
        let text = file::read(path)?.ok_or_else(|| Error::Missing { path: path.into() })?;
        let key = AsymmetricSecretKey::try_from(file::text(&text).trim());
        key.map(Signer).map_err(|_| Error::Unusable { path: path.into(), why: "it has no key that begins with k4.secret".into() })
    }

    /// The content of its file.
    pub fn secret_line(&self) -> String {
        paserk(&self.0)
    }

    /// Its line in `token-keys.pub`, with which servers check tokens.
    pub fn public_line(&self) -> String {
        paserk(&AsymmetricPublicKey::<V4>::try_from(&self.0).expect("a secret key contains its public key"))
    }

    pub fn sign(&self, claims: &Claims) -> Result<String, Error> {
        let failed = |why: String| Error::Make { what: "a token", why };
        let payload =
            serde_json::to_vec(&Payload { exp: in_words(claims.expires), scope: claims.scope.clone(), machine: claims.machine });
        let payload = payload.map_err(|error| failed(error.to_string()))?;
        PublicToken::sign(&self.0, &payload, None, Some(AUDIENCE)).map_err(|error| failed(format!("{error:?}")))
    }
}

/// The public keys whose tokens count.
#[derive(Default)]
pub struct Verifier(Vec<AsymmetricPublicKey<V4>>);

impl Verifier {
    /// `None` unless the text has one or more keys, and nothing else.
    pub fn parse(text: &str) -> Option<Verifier> {
        let keys: Vec<_> = text.split_whitespace().map(|line| line.try_into().ok()).collect::<Option<_>>()?;
        (!keys.is_empty()).then_some(Verifier(keys))
    }

    /// The claims of a token with a valid signature, even if it has expired.
    pub fn open(&self, token: &[u8]) -> Result<Claims, Denied> {
        if token.is_empty() {
            return Err(Denied::NoToken);
        }
        let open = || {
            let token = UntrustedToken::<Public, V4>::try_from(std::str::from_utf8(token).ok()?).ok()?;
            let trusted = self.0.iter().find_map(|key| PublicToken::verify(key, &token, None, Some(AUDIENCE)).ok())?;
            let Payload { exp, scope, machine } = serde_json::from_str(trusted.payload()).ok()?;
            Some(Claims { scope, machine, expires: OffsetDateTime::parse(&exp, &Rfc3339).ok()?.into() })
        };
        open().ok_or(Denied::Forged)
    }

    pub fn verify(&self, token: &[u8], now: SystemTime) -> Result<Claims, Denied> {
        match self.open(token)? {
            Claims { expires, .. } if expires <= now => Err(Denied::Expired { at: in_words(expires) }),
            claims => Ok(claims),
        }
    }
}
