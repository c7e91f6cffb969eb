//! Finds out who is asking. This is the only place that looks at credentials.

use crate::app::App;
use crate::error::{Error, Result};
use axum::extract::FromRequestParts;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use ironpage_agent_wire::service::KEY_HASH;
use ironpage_control_api::Code;
use ironpage_trust::token::{self, Verifier};
use ironpage_trust::{Denied, Scope, credentials};
use ring::digest::{SHA256, digest};
use ring::hmac;
use std::sync::Arc;
use std::time::SystemTime;

#[derive(Clone, Copy, PartialEq)]
pub enum Caller {
    /// Has the administrator's key, or the cluster's token for administration.
    Administrator,
    /// May only read the metrics.
    Monitor,
}

impl FromRequestParts<Arc<App>> for Caller {
    type Rejection = Error;

    /// The files are read for each request, so a replaced key stops working at once.
    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Caller> {
        let refused = |why: &str| Error::new(Code::Unauthorized, why);
        let given = parts.headers.get(AUTHORIZATION).map(|value| token::of_header(value.as_bytes())).unwrap_or_default();
        if given.is_empty() {
            return Err(refused("send the administrator's key in a header: `Authorization: Bearer KEY`"));
        }
        let read = |name| std::fs::read_to_string(app.dir.join(name)).unwrap_or_default();
        if are_equal(sha256(given).as_bytes(), read(KEY_HASH).trim().as_bytes()) {
            return Ok(Caller::Administrator);
        }
        match Verifier::parse(&read(credentials::TOKEN_KEYS)).unwrap_or_default().verify(given, SystemTime::now()) {
            Ok(Scope::Admin) => Ok(Caller::Administrator),
            Ok(Scope::Metrics) => Ok(Caller::Monitor),
            Ok(_) => Err(Error::new(Code::Forbidden, "the token of an endpoint does not open this API")),
            Err(Denied::Expired { at }) => Err(refused(&format!("the token has expired at {at}"))),
            Err(_) => Err(refused("the key is not valid on this server")),
        }
    }
}

impl Caller {
    pub fn check_administrator(self) -> Result<()> {
        match self {
            Caller::Administrator => Ok(()),
            Caller::Monitor => Err(Error::new(Code::Forbidden, "a token for metrics only opens /metrics")),
        }
    }
}

/// In hexadecimal.
pub fn sha256(bytes: &[u8]) -> String {
    digest(&SHA256, bytes).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Takes the same time wherever the two differ. ring offers that only as a part of HMAC.
fn are_equal(one: &[u8], other: &[u8]) -> bool {
    let key = hmac::Key::new(hmac::HMAC_SHA256, b"");
    hmac::verify(&key, one, hmac::sign(&key, other).as_ref()).is_ok()
}
