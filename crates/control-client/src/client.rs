//! Requests to the control plane's API. They are repeated while the server restarts, and a change still happens only once.

use crate::error::{Error, Result};
use crate::https::{Https, Unanswered, Url};
use ironpage_control_api::{Code, Deleted, Failure, Operation, OperationState, PREFER_REASONS, Problem};
use ironpage_endpoint::escape::{percent_encode, printable};
use ironpage_endpoint::progress;
use ironpage_endpoint::random::random;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::{Duration, Instant};
use ureq::http::Method;

/// How long a request is repeated, from its first failure on.
const PATIENCE: Duration = Duration::from_secs(45);
/// A shorter failure is not reported. It is usual just after `ironpage up`.
const QUIET: Duration = Duration::from_millis(1500);
/// How often an unchanged reason for a wait is printed.
const REMIND_EVERY: Duration = Duration::from_secs(50);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// A list may have this many pages of 1,000 items.
const PAGES_MAX: usize = 1000;
/// The server's advice names the fields of its API. Users of the command line need the options.
const OPTIONS: [(&str, &str); 8] = [
    ("in \"confirm\"", "after --confirm"),
    ("in \"name\"", "after --as"),
    ("recursive=true", "--recursive"),
    ("\"recursive\": true", "--recursive"),
    ("\"backdate\": true", "--backdate"),
    ("keep_children=true", "--keep-children"),
    ("Set protected to false, or expires_at to null", "Add --unprotect or --no-ttl"),
    ("Set protected to false first", "Run its `set` command with --unprotect first"),
];

pub struct Client {
    pub url: Url,
    https: Https,
    authorization: String,
    patience: Duration,
}

impl Client {
    pub fn new(url: Url, https: Https, key: &str) -> Result<Client> {
        if key.is_empty() || key.len() > 4096 || !key.bytes().all(|byte| byte.is_ascii_graphic()) {
            let why = "the key is empty or has characters that no key has: it begins with ipa_, or with ipk_ if `ironpage up --control` printed it";
            return Err(Error::Refused(why.into()));
        }
        Ok(Client { url, https, authorization: format!("Bearer {key}"), patience: PATIENCE })
    }

    /// For commands that should report at once that the server is down.
    pub fn without_retries(self) -> Client {
        Client { patience: Duration::ZERO, ..self }
    }

    pub fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.read(self.request(&Method::GET, path, None, "")?)
    }

    /// For an answer that is not JSON.
    pub fn get_text(&self, path: &str) -> Result<String> {
        self.text_within(self.patience, &Method::GET, path, None, "")
    }

    /// All pages of a list whose items are in `field`.
    pub fn list<T: DeserializeOwned>(&self, path: &str, field: &str) -> Result<Vec<T>> {
        let (mut all, mut cursor) = (Vec::new(), None);
        for _ in 0..PAGES_MAX {
            let page: Value = self.get(&with_query(path, [("limit", Some("1000")), ("cursor", cursor.as_deref())]))?;
            all.extend(self.read::<Vec<T>>(page[field].clone())?);
            cursor = page["next_cursor"].as_str().map(String::from);
            if cursor.is_none() {
                return Ok(all);
            }
        }
        Err(self.strange(&format!("its list of {field} has no end")))
    }

    pub fn post<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T> {
        self.read(self.change(&Method::POST, path, &json(body)?)?)
    }

    /// A POST without a body.
    pub fn order<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.read(self.change(&Method::POST, path, "")?)
    }

    pub fn patch<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T> {
        self.read(self.change(&Method::PATCH, path, &json(body)?)?)
    }

    pub fn delete(&self, path: &str) -> Result<Deleted> {
        self.read(self.change(&Method::DELETE, path, "")?)
    }

    /// A change that has no operation. It is sent only once, because a repetition would make a second key or invitation.
    pub fn send<T: DeserializeOwned>(&self, method: Method, path: &str, body: &impl Serialize) -> Result<T> {
        // This waits for a server that is starting.
        self.get::<Value>("/v1/me")?;
        self.read(self.request_within(Duration::ZERO, &method, path, None, &json(body)?)?)
    }

    /// Returns the server's answer once the operation has succeeded.
    fn change(&self, method: &Method, path: &str, body: &str) -> Result<Value> {
        let mut key = [0; 16];
        random(&mut key)?;
        let key = format!("{:032x}", u128::from_le_bytes(key));
        let send = || self.request(method, &with_query(path, [("wait", Some("true"))]), Some(&key), body);
        let answer = send()?;
        let mut operation: Operation = self.read(answer["operation"].clone())?;
        let mut told = None::<(String, Instant)>;
        while !operation.state.has_ended() {
            let step = operation.step.as_deref().unwrap_or("waiting for its turn");
            let why = operation.error.as_ref().map(|error| format!(" ({})", error.message)).unwrap_or_default();
            let line = printable(&format!("operation {}: {step}{why}. It goes on even after Ctrl-C", operation.id));
            if told.as_ref().is_none_or(|(last, at)| *last != line || at.elapsed() >= REMIND_EVERY) {
                progress::line(&line);
                told = Some((line, Instant::now()));
            }
            std::thread::sleep(PAUSE_MIN);
            operation = self.get(&format!("/v1/operations/{}?wait=true", escape(&operation.id)))?;
        }
        match (operation.state, operation.error) {
            // The first answer shows the objects as they were while the operation ran. The repetition changes nothing.
            (OperationState::Succeeded, _) if told.is_some() => Ok(send().unwrap_or(answer)),
            (OperationState::Succeeded, _) => Ok(answer),
            (_, Some(problem)) => Err(self.refusal(problem)),
            (_, None) => Err(self.strange("its operation has failed without a reason")),
        }
    }

    fn request(&self, method: &Method, path: &str, idempotency_key: Option<&str>, body: &str) -> Result<Value> {
        self.request_within(self.patience, method, path, idempotency_key, body)
    }

    fn request_within(
        &self,
        patience: Duration,
        method: &Method,
        path: &str,
        idempotency_key: Option<&str>,
        body: &str,
    ) -> Result<Value> {
        let text = self.text_within(patience, method, path, idempotency_key, body)?;
        serde_json::from_str(&text).map_err(|_| self.strange("its answer is not JSON"))
    }

    fn text_within(
        &self,
        patience: Duration,
        method: &Method,
        path: &str,
        idempotency_key: Option<&str>,
        body: &str,
    ) -> Result<String> {
        let mut headers =
            vec![("authorization", self.authorization.as_str()), ("accept", "application/json"), ("prefer", PREFER_REASONS)];
        headers.extend(idempotency_key.map(|key| ("idempotency-key", key)));
        let (mut failed_at, mut pause, mut has_told) = (None, PAUSE_MIN, false);
        loop {
            let why = match self.https.send(method, path, &headers, body) {
                Ok((200..300, text)) => return Ok(text),
                Ok((status, text)) => match serde_json::from_str(&text).map(|failure: Failure| failure.error) {
                    Ok(Problem { code: Code::Unavailable | Code::Busy | Code::RateLimited, message }) => printable(&message),
                    Ok(problem) => return Err(self.refusal(problem)),
                    // A reverse proxy answers like this while the server is down.
                    Err(_) if matches!(status, 502..=504) => format!("HTTP status {status}"),
                    // The SQL proxy speaks HTTP too, and its errors have Postgres's fields.
                    Err(_) if serde_json::from_str(&text).is_ok_and(|error: Value| error["severity"].is_string()) => {
                        return Err(self.strange(
                            "this is the port of the SQL proxy. `ironpage status` on the server shows that of `control`",
                        ));
                    }
                    Err(_) => return Err(self.strange(&format!("it answers with HTTP status {status}"))),
                },
                Err(Unanswered::Broken(why)) => why,
                Err(Unanswered::Lasting(why)) => return Err(Error::Refused(format!("cannot reach {}: {why}", self.url))),
            };
            let failing = failed_at.get_or_insert_with(Instant::now).elapsed();
            if failing >= QUIET && !std::mem::replace(&mut has_told, true) {
                progress::line(&format!("{} is not available: {why}. Trying again for {} s", self.url, patience.as_secs()));
            }
            if failing >= patience {
                let outcome =
                    if method != Method::GET { ". If it has received the request, it may still carry it out" } else { "" };
                return Err(Error::Refused(format!("{} is not available: {why}{outcome}", self.url)));
            }
            std::thread::sleep(pause);
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    fn read<T: DeserializeOwned>(&self, answer: Value) -> Result<T> {
        serde_json::from_value(answer).map_err(|error| self.strange(&format!("its answer cannot be read ({error})")))
    }

    fn refusal(&self, Problem { code, message }: Problem) -> Error {
        let message = match code {
            Code::Unauthorized => {
                format!(
                    "{0} does not accept the key: check IRONPAGE_KEY, or run `ironpage login {0}` ({1})",
                    self.url,
                    printable(&message)
                )
            }
            _ => OPTIONS.iter().fold(printable(&message), |message, (field, option)| message.replace(field, option)),
        };
        Error::Server { code, message }
    }

    fn strange(&self, why: &str) -> Error {
        Error::Refused(printable(&format!("{} is no Ironpage control plane that this program understands: {why}", self.url)))
    }
}

/// Asks once whether the server can work. This needs no key.
pub fn check_health(https: &Https) -> Result<()> {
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

/// The path of the object `name` in a collection.
pub fn member(collection: &str, name: &str) -> Result<String> {
    if name.is_empty() {
        return Err(Error::Refused("a name is empty: check the arguments, and the variables in them".into()));
    }
    Ok(format!("{collection}/{}", escape(name)))
}

/// Adds the parameters that have a value.
pub fn with_query<const N: usize>(path: &str, parameters: [(&str, Option<&str>); N]) -> String {
    let given = parameters.into_iter().filter_map(|(name, value)| Some((name, value?)));
    given.fold(path.to_string(), |path, (name, value)| {
        format!("{path}{}{name}={}", if path.contains('?') { '&' } else { '?' }, escape(value))
    })
}

/// Dots are escaped too, so that a name like `..` stays a name.
fn escape(text: &str) -> String {
    percent_encode(text.as_bytes(), b"-_")
}

fn json(body: &impl Serialize) -> Result<String> {
    serde_json::to_string(body).map_err(|error| Error::Refused(format!("cannot write the request as JSON: {error}")))
}
