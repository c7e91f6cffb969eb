//! Signs people in at a provider of OpenID Connect, with an authorization code and PKCE (RFC 7636).
//!
//! The server stores nothing about an attempt. The browser keeps it, signed with a key that ends with this process.

use super::{id_token, secrets};
use crate::app::App;
use crate::error::{Error, Result, quoted, with_causes};
use crate::sealing::{self, Keys};
use crate::tls::{self, Accept};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ironpage_control_api::{Attempt, AttemptResult, Code, Provider};
use reqwest::{Client, RequestBuilder};
use ring::digest::{SHA256, digest};
use ring::hmac;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::sync::LazyLock;
use std::time::Duration;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use url::{Host, Url, form_urlencoded};

pub const ATTEMPT_SECONDS: i64 = 600;
const PATIENCE: Duration = Duration::from_secs(10);
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// The claims that say whether an address is verified. The first one that is present counts.
const VERIFIED: [&str; 2] = ["email_verified", "xms_edov"];
const GOOGLE: &str = "https://accounts.google.com";

static ATTEMPT_KEY: LazyLock<Option<hmac::Key>> =
    LazyLock::new(|| hmac::Key::generate(hmac::HMAC_SHA256, &ring::rand::SystemRandom::new()).ok());

/// What the person wants besides signing in.
#[derive(Serialize, Deserialize)]
pub enum Purpose {
    SignIn,
    Accept {
        link_hash: String,
    },
    /// Connects the provider's account to the user of this session.
    Connect {
        session_hash: String,
    },
}

#[derive(Serialize, Deserialize)]
struct Pending {
    purpose: Purpose,
    issuer: String,
    state: String,
    nonce: String,
    verifier: String,
    expires: i64,
}

/// A person, as the provider knows them.
pub struct Identity {
    pub issuer: String,
    pub subject: String,
    pub email: Option<String>,
    pub is_email_verified: bool,
    /// The claim `hd`: the domain of the Google Workspace that manages the account.
    pub hosted_domain: Option<String>,
    pub name: Option<String>,
}

impl Identity {
    /// Anybody can make a private Google account with an address at work. It stays verified after they have left, and has no `hd`.
    pub fn is_managed_in(&self, domains: &[String]) -> bool {
        match &self.hosted_domain {
            Some(own) => domains.iter().any(|domain| domain.eq_ignore_ascii_case(own)),
            None if self.issuer.trim_end_matches('/') == GOOGLE => {
                self.email.as_ref().is_some_and(|email| email.to_lowercase().ends_with("@gmail.com"))
            }
            None => true,
        }
    }
}

/// From the provider's configuration (OpenID Connect Discovery 1.0, section 3).
#[derive(Deserialize)]
pub struct Configuration {
    pub issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

/// The provider, with its secret.
pub fn of(app: &App) -> Result<Provider> {
    let missing =
        || Error::conflict("this server has no provider of OpenID Connect. An administrator can add one in its settings");
    let preferences = app.preferences.borrow().clone();
    let mut provider = preferences.provider.ok_or_else(missing)?;
    if let Some(sealed) = &preferences.sealed_client_secret {
        let reset = "let an administrator give the secret again in the server's settings";
        let opened = Keys::read(&app.dir).open(sealed, sealing::Purpose::ClientSecret(&provider));
        provider.client_secret = Some(opened.map_err(|why| Error::conflict(why.message("the provider's client secret", reset)))?);
    }
    Ok(provider)
}

pub async fn begin(app: &App, purpose: Purpose) -> Result<Attempt> {
    let provider = of(app)?;
    let configuration = discover(&provider).await?;
    let (state, nonce, verifier) = (secrets::new("")?, secrets::new("")?, secrets::new("")?);
    let mut url = address(&configuration.authorization_endpoint)?;
    url.query_pairs_mut().extend_pairs([
        ("response_type", "code"),
        ("scope", "openid email profile"),
        ("client_id", &provider.client_id),
        ("redirect_uri", &app.redirect_uri()),
        ("state", &state),
        ("nonce", &nonce),
        ("code_challenge", &URL_SAFE_NO_PAD.encode(digest(&SHA256, verifier.as_bytes()))),
        ("code_challenge_method", "S256"),
    ]);
    let expires = jiff::Timestamp::now().as_second() + ATTEMPT_SECONDS;
    let pending = URL_SAFE_NO_PAD.encode(serde_json::to_vec(&Pending {
        purpose,
        issuer: provider.issuer,
        state,
        nonce,
        verifier,
        expires,
    })?);
    Ok(Attempt { url: url.into(), attempt: format!("{pending}.{}", seal(&pending)?) })
}

pub async fn finish(app: &App, result: &AttemptResult) -> Result<(Identity, Purpose)> {
    let provider = of(app)?;
    let (pending, given_seal) = result.attempt.split_once('.').unwrap_or_default();
    let pending =
        URL_SAFE_NO_PAD.decode(pending).ok().filter(|_| seal(pending).is_ok_and(|seal| secrets::are_equal(&seal, given_seal)));
    let pending = pending.and_then(|bytes| serde_json::from_slice::<Pending>(&bytes).ok()).filter(|pending| {
        pending.state == result.state && pending.issuer == provider.issuer && pending.expires > jiff::Timestamp::now().as_second()
    });
    let pending =
        pending.ok_or_else(|| refused("this sign-in took too long, or began in another browser. Begin again".into()))?;

    let (client, configuration) = (client(&provider)?, discover(&provider).await?);
    let request = token_request(&client, &provider, &configuration, [&result.code, &pending.verifier, &app.redirect_uri()])?;
    let tokens = fetch(request).await.map_err(|why| refused(format!("the provider gives no token: {why}")))?;
    let keys = fetch(client.get(address(&configuration.jwks_uri)?)).await;
    let keys = keys.map_err(|why| Error::unavailable(format!("cannot get the provider's keys: {why}")))?;
    let expected = id_token::Expected { issuer: &configuration.issuer, client_id: &provider.client_id, nonce: &pending.nonce };
    let claims = id_token::verify(tokens["id_token"].as_str().unwrap_or_default(), &keys, &expected);
    let mut claims = claims.map_err(|why| refused(format!("the provider's token is refused: {why}")))?;
    let subject = claims["sub"].as_str().filter(|subject| (1..=255).contains(&subject.len()) && !subject.contains('\0'));
    let subject = subject.ok_or_else(|| refused("the provider's token names no account".into()))?.to_string();

    // In this flow, a provider need not put the address into the token (Core 1.0, section 5.4). Okta puts it there, but says only in
    // the user info whether it is verified.
    let is_incomplete = claims["email"].is_null() || is_verified(&claims).is_none();
    if let Some(endpoint) = configuration.userinfo_endpoint.as_ref().filter(|_| is_incomplete) {
        let more = fetch(client.get(address(endpoint)?).bearer_auth(tokens["access_token"].as_str().unwrap_or_default())).await;
        more.iter().for_each(|more| complete(&mut claims, more));
    }
    let text = |name: &str| claims[name].as_str().map(String::from);
    let identity = Identity {
        issuer: configuration.issuer,
        subject,
        email: text("email"),
        is_email_verified: is_verified(&claims) == Some(true),
        hosted_domain: text("hd"),
        name: text("name"),
    };
    Ok((identity, pending.purpose))
}

/// `None` if the claims do not say. Entra ID has no `email_verified`, but can tell that the owner of the address's domain is verified.
fn is_verified(claims: &Value) -> Option<bool> {
    let claim = VERIFIED.iter().map(|name| &claims[name]).find(|claim| !claim.is_null())?;
    Some(*claim == true || *claim == "true" || *claim == "1")
}

/// Adds what the token lacks from the user info. A verification counts only for the address that it came with.
fn complete(claims: &mut Value, info: &Value) {
    let lowercase = |claims: &Value| claims["email"].as_str().map(str::to_lowercase);
    if info["sub"] != claims["sub"] || lowercase(claims).is_some_and(|own| Some(own) != lowercase(info)) {
        return;
    }
    for name in VERIFIED.into_iter().chain(["email"]) {
        claims[name] = info[name].clone();
    }
    for name in ["name", "hd"] {
        if claims[name].is_null() {
            claims[name] = info[name].clone();
        }
    }
}

pub async fn discover(provider: &Provider) -> Result<Configuration> {
    let issuer = provider.issuer.trim_end_matches('/');
    let url = address(&format!("{issuer}/.well-known/openid-configuration"))?;
    let unusable = |why: String| Error::unavailable(format!("cannot use the provider's configuration at {url}: {why}"));
    let found = fetch(client(provider)?.get(url.clone())).await.map_err(unusable)?;
    let configuration: Configuration = serde_json::from_value(found).map_err(|error| unusable(error.to_string()))?;
    if configuration.issuer.trim_end_matches('/') != issuer {
        return Err(unusable(format!("it is that of the issuer {}", quoted(&configuration.issuer))));
    }
    Ok(configuration)
}

fn token_request(
    client: &Client,
    provider: &Provider,
    configuration: &Configuration,
    [code, verifier, redirect_uri]: [&str; 3],
) -> Result<RequestBuilder> {
    let mut request = client.post(address(&configuration.token_endpoint)?);
    let mut form =
        vec![("grant_type", "authorization_code"), ("code", code), ("code_verifier", verifier), ("redirect_uri", redirect_uri)];
    let methods = configuration.token_endpoint_auth_methods_supported.as_ref();
    let takes_header = methods.is_none_or(|methods| methods.iter().any(|method| method == "client_secret_basic"));
    // RFC 6749, section 2.3.1.
    let encoded = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
    match provider.client_secret.as_deref().filter(|secret| !secret.is_empty()) {
        Some(secret) if takes_header => request = request.basic_auth(encoded(&provider.client_id), Some(encoded(secret))),
        Some(secret) => form.extend([("client_id", provider.client_id.as_str()), ("client_secret", secret)]),
        None => form.push(("client_id", &provider.client_id)),
    }
    Ok(request.form(&form))
}

fn client(provider: &Provider) -> Result<Client> {
    let authorities = match &provider.certificate_authority {
        Some(pem) => CertificateDer::pem_slice_iter(pem.as_bytes())
            .map(|certificate| certificate.ok())
            .collect::<Option<Vec<_>>>()
            .map(tls::authorities)
            .filter(|found| !found.is_empty())
            .ok_or_else(|| Error::invalid("certificate_authority has no certificate in PEM format"))?,
        None => tls::system_authorities(),
    };
    let failed = |why: String| Error::invalid(format!("cannot prepare TLS for the provider: {why}"));
    let tls = tls::config(Accept::SignedBy(authorities)).map_err(|error| failed(error.to_string()))?;
    let builder = Client::builder().timeout(PATIENCE).redirect(reqwest::redirect::Policy::none());
    builder.tls_backend_preconfigured(tls).build().map_err(|error| failed(with_causes(&error)))
}

/// Secrets travel to these addresses, so they need TLS unless they are on this machine.
fn address(text: &str) -> Result<Url> {
    let is_local = |url: &Url| match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(ip)) => ip.is_loopback(),
        Some(Host::Ipv6(ip)) => ip.is_loopback(),
        None => false,
    };
    let url = Url::parse(text).ok().filter(|url| url.scheme() == "https" || url.scheme() == "http" && is_local(url));
    url.ok_or_else(|| Error::invalid(format!("the provider's address {} must begin with https://", quoted(text))))
}

async fn fetch(request: RequestBuilder) -> std::result::Result<Value, String> {
    let failed = |error: reqwest::Error| with_causes(&error.without_url());
    let (mut response, mut bytes) = (request.header("accept", "application/json").send().await.map_err(failed)?, Vec::new());
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() > ANSWER_BYTES_MAX {
            return Err("its answer has more than 1 MiB".into());
        }
    }
    let answer: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    match answer["error_description"].as_str().or(answer["error"].as_str()) {
        Some(error) => Err(format!("it says {}", quoted(error))),
        None if !response.status().is_success() => Err(format!("it answers with status {}", response.status())),
        None if !answer.is_object() => Err("its answer is no JSON object".into()),
        None => Ok(answer),
    }
}

fn seal(pending: &str) -> Result<String> {
    let key = ATTEMPT_KEY.as_ref().ok_or_else(|| Error::internal("the kernel gives no random bytes"))?;
    Ok(URL_SAFE_NO_PAD.encode(hmac::sign(key, pending.as_bytes())))
}

fn refused(why: String) -> Error {
    Error::new(Code::Unauthorized, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_private_google_account_with_an_address_at_work_is_not_managed_there() {
        let is_managed = |issuer: &str, email: &str, hosted_domain: Option<&str>| {
            let (issuer, email, hosted_domain) = (issuer.into(), Some(email.into()), hosted_domain.map(String::from));
            let identity = Identity { issuer, subject: "1".into(), email, is_email_verified: true, hosted_domain, name: None };
            identity.is_managed_in(&["acme.test".into(), "gmail.com".into()])
        };
        let domains = [Some("Acme.test"), Some("other.test"), None];
        assert_eq!(domains.map(|domain| is_managed(GOOGLE, "ada@acme.test", domain)), [true, false, false]);
        assert!(is_managed(GOOGLE, "ada@gmail.com", None) && is_managed("https://login.acme.test", "ada@acme.test", None));
    }
}
