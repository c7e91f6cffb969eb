//! Asks the control plane on this machine whether it can work.

use super::https::{Https, Trust, Unanswered, Url};
use crate::control::LocalLogin;
use crate::error::{Error, Result};
use serde_json::Value;
use std::time::Duration;
use ureq::http::Method;

pub fn check(local: &LocalLogin, patience: Duration) -> Result<()> {
    let https = Https::new(&Url::parse(&local.url)?, Trust::Certificate(&local.identity), patience)?;
    match https.send(&Method::GET, "/v1/health", &[], "") {
        Ok((200, _)) => Ok(()),
        Ok((status, body)) => {
            let failure: Value = serde_json::from_str(&body).unwrap_or_default();
            Err(Error::Refused(
                failure["error"]["message"].as_str().map_or(format!("it answers with status {status}"), Into::into),
            ))
        }
        Err(Unanswered::Broken(why) | Unanswered::Lasting(why)) => Err(Error::Refused(why)),
    }
}
