//! Wraps with the transit engine of Vault or OpenBao, which keeps one key for each tenant and never gives it out.
//!
//! Ironpage never deletes such a key: a copy of the bucket, or a cluster that was restored from it, may still need it.

use crate::answer::cause;
use crate::credentials::read_text;
use crate::threads::Threads;
use crate::tls;
use base64::prelude::{BASE64_STANDARD, Engine};
use ironpage_bucket::Failure;
use ironpage_bucket::encryption::Occasion;
use ironpage_layout::TenantId;
use reqwest::{Client, StatusCode, Url};
use serde_json::{Value, json};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The beginning of the labels of what Vault has wrapped.
pub(super) const LABEL: &str = "vault-";
const ANSWER_MAX: Duration = Duration::from_secs(10);
const ANSWER_BYTES_MAX: usize = 16 << 20;
const QUOTED_CHARS_MAX: usize = 300;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Settings {
    pub address: String,
    pub token: Token,
    pub ca: Option<PathBuf>,
    pub namespace: Option<String>,
    pub mount: String,
    pub key_prefix: String,
    /// A change makes every pageserver rotate its tenants' keys.
    pub rotation: u32,
}

impl Settings {
    pub fn has_same_keys(&self, other: &Settings) -> bool {
        let [own, other] = [self, other].map(|it| (&it.address, &it.namespace, &it.mount, &it.key_prefix));
        own == other
    }
}

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Token {
    Text(String),
    /// It is read for each request, so Vault Agent may renew it.
    File(PathBuf),
}

pub(super) struct Vault {
    settings: Settings,
    http: Client,
    threads: Threads,
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Returns it without a slash at the end.
pub(super) fn check_address(text: &str) -> Result<String, &'static str> {
    let is_bare = |url: &Url| url.username().is_empty() && url.password().is_none() && url.path() == "/" && url.query().is_none();
    match Url::parse(text).ok().filter(is_bare) {
        Some(url) if url.scheme() == "https" || url.scheme() == "http" && is_loopback(&url) => {
            Ok(url.origin().ascii_serialization())
        }
        Some(url) if url.scheme() == "http" => {
            Err("needs https unless it is on this machine, because keys go over the connection")
        }
        _ => Err("must look like https://HOST[:PORT]"),
    }
}

impl Vault {
    pub fn new(settings: &Settings) -> Result<Vault, String> {
        let tls = tls::config(settings.ca.as_deref()).map_err(|error| match error {
            crate::Error::Ca { file, problem } => format!("cannot use VAULT_CACERT {}: {problem}", file.display()),
            other => other.to_string(),
        })?;
        let mut builder =
            Client::builder().redirect(reqwest::redirect::Policy::none()).timeout(ANSWER_MAX).tls_backend_preconfigured(tls);
        if Url::parse(&settings.address).is_ok_and(|url| is_loopback(&url)) {
            builder = builder.no_proxy();
        }
        let (http, threads) = (builder.build().map_err(|error| cause(&error))?, Threads::start().map_err(|it| it.to_string())?);
        Ok(Vault { settings: settings.clone(), http, threads })
    }

    /// Vault creates the tenant's key at the first encryption. A rotation needs that key to exist.
    pub async fn wrap(&self, tenant: TenantId, secret: &[u8], occasion: Occasion) -> Result<String, Failure> {
        let name = self.key_name(tenant);
        let encrypt = async || {
            let body = json!({ "plaintext": BASE64_STANDARD.encode(secret) });
            self.field(self.post(format!("encrypt/{name}"), body).await?, "ciphertext")
        };
        let first = encrypt().await?;
        if occasion == Occasion::First {
            return Ok(first);
        }
        self.post(format!("keys/{name}/rotate"), json!({})).await?;
        encrypt().await
    }

    pub async fn unwrap(&self, tenant: TenantId, text: &str) -> Result<Vec<u8>, Failure> {
        let answer = self.post(format!("decrypt/{}", self.key_name(tenant)), json!({ "ciphertext": text })).await?;
        BASE64_STANDARD.decode(self.field(answer, "plaintext")?).map_err(|_| self.garbled())
    }

    fn key_name(&self, tenant: TenantId) -> String {
        format!("{}{tenant}", self.settings.key_prefix)
    }

    fn field(&self, answer: Value, name: &str) -> Result<String, Failure> {
        answer["data"][name].as_str().map(String::from).ok_or_else(|| self.garbled())
    }

    fn garbled(&self) -> Failure {
        Failure::Refused(format!("{} does not answer like Vault's transit engine: check VAULT_ADDR", self.settings.address))
    }

    async fn post(&self, path: String, body: Value) -> Result<Value, Failure> {
        let (settings, http, threads) = (self.settings.clone(), self.http.clone(), self.threads);
        threads
            .run(async move {
                let token = threads.block(read_token(settings.token)).await?;
                let (address, path) = (settings.address, format!("{}/{path}", settings.mount));
                let mut request = http.post(format!("{address}/v1/{path}")).header("x-vault-token", token).body(body.to_string());
                if let Some(namespace) = settings.namespace {
                    request = request.header("x-vault-namespace", namespace);
                }
                let silent =
                    |error: reqwest::Error| Failure::Passing(format!("cannot reach Vault at {address}: {}", cause(&error)));
                let (mut response, mut bytes) = (request.send().await.map_err(silent)?, Vec::new());
                while let Some(more) = response.chunk().await.map_err(silent)?.filter(|_| bytes.len() < ANSWER_BYTES_MAX) {
                    bytes.extend(more);
                }
                judge(response.status(), serde_json::from_slice(&bytes).unwrap_or_default(), (&address, &path))
            })
            .await
    }
}

async fn read_token(token: Token) -> Result<String, Failure> {
    match token {
        Token::Text(text) => Ok(text),
        Token::File(path) => {
            let failed = |why| Failure::Refused(format!("cannot read Vault's token in {}: {why}", path.display()));
            read_text(&path).map(|text| text.trim().into()).map_err(failed)
        }
    }
}

fn judge(status: StatusCode, answer: Value, (address, path): (&str, &str)) -> Result<Value, Failure> {
    if status.is_success() {
        return Ok(answer);
    }
    let errors = answer["errors"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let said: String =
        errors.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ").chars().take(QUOTED_CHARS_MAX).collect();
    let text = format!("Vault at {address} answers {} to {path}: {}", status.as_u16(), said.escape_debug());
    Err(match status {
        // The key is deleted, is another one with the same name, or no longer has that version.
        StatusCode::BAD_REQUEST if path.contains("/decrypt/") && !said.is_empty() => Failure::NoKey(text),
        StatusCode::FORBIDDEN => {
            Failure::Refused(format!("{text}. Check that the token is valid, and that its policy allows this"))
        }
        StatusCode::NOT_FOUND => Failure::Refused(format!("{text}. Check TRANSIT_MOUNT, and `vault secrets enable transit`")),
        _ if status.is_redirection() => {
            Failure::Refused(format!("{text}. Give the address of the active server, or of a load balancer"))
        }
        _ => Failure::Passing(text),
    })
}
