//! Sends requests to etcd's JSON gateway, which versions 3.4 to 3.6 serve below `/v3` (etcd.io/docs, "Why gRPC gateway").
//!
//! The gateway writes bytes in base64 and 64-bit numbers as text, and leaves out fields that have their default value.

use crate::StoreError;
use base64::prelude::{BASE64_STANDARD, Engine};
use ironpage_auth::ForeignTrust;
use ironpage_daemon::cli::Address;
use ironpage_daemon::http::Method;
use ironpage_daemon::http::client::{self, Answer, CONNECT_TIMEOUT, Call};
use ironpage_daemon::transport::Channel;
use ironpage_io::net::Stream;
use ironpage_io::time::timeout;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};
use std::cell::Cell;
use std::error::Error;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// How long one member may take to answer. etcd needs about a second to elect a leader.
const ANSWER_MAX: Duration = Duration::from_secs(3);
const SHOWN_CHARS_MAX: usize = 200;

/// One member's client URL.
#[derive(Clone, Debug)]
pub struct Url {
    pub is_tls: bool,
    pub address: Address,
}

impl std::str::FromStr for Url {
    type Err = String;

    fn from_str(text: &str) -> Result<Url, String> {
        let (is_tls, rest) = match text.trim().split_once("://") {
            Some(("https", rest)) => (true, rest),
            Some(("http", rest)) => (false, rest),
            _ => return Err(format!("'{text}' is no URL of etcd: write one like https://10.0.0.1:2379")),
        };
        Ok(Url { is_tls, address: rest.trim_end_matches('/').parse()? })
    }
}

impl std::fmt::Display for Url {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}://{}", if self.is_tls { "https" } else { "http" }, self.address)
    }
}

/// The URLs of all members. Clones share the list, so a reload of the settings reaches a store that is in use.
#[derive(Clone, Default, Debug)]
pub struct Urls(Arc<Mutex<Vec<Url>>>);

impl Urls {
    /// Ignores an empty list, because a pageserver cannot give up its map while it runs.
    pub fn set(&self, urls: &[Url]) {
        if !urls.is_empty() {
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) = urls.to_vec();
        }
    }

    pub fn get(&self) -> Vec<Url> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

pub struct Gateway {
    pub urls: Urls,
    trust: Option<ForeignTrust>,
    /// The index of the member that is asked first.
    preferred: Cell<usize>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Transaction {
    pub header: Header,
    pub succeeded: bool,
    pub responses: Vec<Response>,
}

#[derive(Default, Deserialize)]
pub struct Header {
    #[serde(deserialize_with = "number")]
    pub revision: u64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Response {
    pub response_range: Range,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Range {
    pub kvs: Vec<Pair>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Pair {
    #[serde(deserialize_with = "bytes")]
    pub value: Vec<u8>,
}

fn number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
}

fn bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    BASE64_STANDARD.decode(String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
}

pub fn encoded(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

impl Gateway {
    pub fn new(urls: Urls, trust: Option<ForeignTrust>) -> Gateway {
        assert!(!urls.get().is_empty(), "the settings are checked before");
        Gateway { urls, trust, preferred: Cell::new(0) }
    }

    /// Tries each member in turn. A transaction that writes must have a condition that keeps it from taking effect twice.
    pub async fn transact(&self, conditions: &[Value], operations: &[Value]) -> Result<Transaction, StoreError> {
        let (request, mut failures) = (json!({ "compare": conditions, "success": operations }), Vec::new());
        let urls = self.urls.get();
        let first = self.preferred.get() % urls.len();
        for index in (first..urls.len()).chain(0..first) {
            let url = &urls[index];
            let ask = async {
                Ok::<Transaction, Box<dyn Error>>(serde_json::from_slice(
                    &self.send(url, "/v3/kv/txn", &request).await?.whole().await?,
                )?)
            };
            let late = |_| Err(format!("no answer within {} s", ANSWER_MAX.as_secs()).into());
            match timeout(ANSWER_MAX, ask).await.unwrap_or_else(late) {
                Ok(answer) => {
                    self.preferred.set(index);
                    return Ok(answer);
                }
                Err(error) => failures.push(format!("{url}: {error}")),
            }
        }
        failures.sort();
        Err(StoreError::Unreachable(failures.join("; ")))
    }

    /// Returns when the key changes after `revision`, or when the watch ends for any other reason. The caller limits the time.
    pub async fn watch(&self, key: &str, revision: u64) -> Result<(), StoreError> {
        let urls = self.urls.get();
        let url = &urls[self.preferred.get() % urls.len()];
        let request = json!({ "create_request": { "key": encoded(key), "start_revision": (revision + 1).to_string() } });
        let watch = async {
            let (mut answer, mut lines) = (self.send(url, "/v3/watch", &request).await?, Vec::new());
            // The first line only confirms the watch.
            while lines.iter().filter(|byte| **byte == b'\n').count() < 2 {
                if !answer.read(&mut lines).await? {
                    return Err("it has ended the watch".into());
                }
            }
            Ok(())
        };
        watch.await.map_err(|error: Box<dyn Error>| StoreError::Unreachable(format!("{url}: {error}")))
    }

    async fn send(&self, url: &Url, target: &str, request: &Value) -> Result<Answer, Box<dyn Error>> {
        let stream = Stream::connect_tcp(url.address.socket, CONNECT_TIMEOUT).await?;
        let host = url.address.text.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']));
        let call = Call { method: Method::POST, target, body: &serde_json::to_vec(request)?, forwarded: None };
        let exchange = async {
            let channel = match self.trust.as_ref().filter(|_| url.is_tls) {
                Some(trust) => Channel::connect_with(stream, trust.connect(host)).await?,
                None if url.is_tls => return Err("restart the pageserver, so that it uses etcd_ca".into()),
                None => Channel::plain(stream),
            };
            Ok::<_, Box<dyn Error>>(client::send(channel, &url.address.text, &call).await?)
        };
        // With TLS 1.3, a client learns that its certificate is refused only when the connection ends.
        let hint = if url.is_tls { " (if this lasts, check etcd_ca, etcd_cert and etcd_key)" } else { "" };
        let answer = exchange.await.map_err(|error| format!("{error}{hint}"))?;
        if answer.status == 200 {
            return Ok(answer);
        }
        let (status, body) = (answer.status, answer.whole().await?);
        let message = serde_json::from_slice::<Value>(&body).ok().and_then(|error| Some(error["message"].as_str()?.to_string()));
        let message = message.unwrap_or_else(|| String::from_utf8_lossy(&body).into());
        let shown: String = message.trim().chars().take(SHOWN_CHARS_MAX).flat_map(char::escape_debug).collect();
        Err(format!("it answers, but refuses the request with status {status}: {shown}").into())
    }
}
