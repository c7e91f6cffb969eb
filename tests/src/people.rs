//! Organisations, people and keys of a control plane.

use crate::Platform;
use crate::http::Answer;
use crate::platform::text;
use serde_json::{Value, json};

pub const PASSWORD: &str = "correct horse battery";

/// Somebody with a session or a key.
#[derive(Clone)]
pub struct Caller<'p> {
    pub platform: &'p Platform,
    pub token: String,
}

impl Platform {
    /// An empty token means a stranger.
    pub fn caller(&self, token: &str) -> Caller<'_> {
        Caller { platform: self, token: token.into() }
    }

    /// Returns the new organisation's path.
    pub fn organisation(&self, name: &str) -> String {
        let made = self.caller(&self.key).must("POST", "/v1/organisations", json!({ "name": name }));
        format!("/v1/organisations/{}", text(&made["id"]))
    }

    /// Returns the link.
    pub fn invite(&self, organisation: &str, email: &str, role: &str) -> String {
        let made =
            self.caller(&self.key).must("POST", &format!("{organisation}/invitations"), json!({ "email": email, "role": role }));
        text(&made["link"]).into()
    }

    /// A new user with [`PASSWORD`], who has signed in.
    pub fn person(&self, organisation: &str, email: &str, role: &str) -> Caller<'_> {
        let body = json!({ "link": self.invite(organisation, email, role), "password": PASSWORD });
        self.caller(text(&self.caller("").must("POST", "/v1/sign-up", body)["token"]))
    }

    /// What `ironpage control new-link` prints.
    pub fn administrators_link(&self) -> String {
        String::from_utf8_lossy(&self.cluster.ironpage(&["control", "new-link"]).stdout).trim().into()
    }
}

impl<'p> Caller<'p> {
    pub fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &Value) -> Answer {
        let (bearer, body) = (format!("Bearer {}", self.token), if body.is_null() { String::new() } else { body.to_string() });
        let own = [("Authorization", bearer.as_str())];
        self.platform.request(method, path, &[&own[..usize::from(!self.token.is_empty())], headers].concat(), &body)
    }

    pub fn call(&self, method: &str, path: &str, body: Value) -> (u16, Value) {
        let answer = self.send(method, path, &[], &body);
        (answer.status, serde_json::from_str(&answer.body).unwrap_or(Value::String(answer.body)))
    }

    #[track_caller]
    pub fn must(&self, method: &str, path: &str, body: Value) -> Value {
        let (status, answer) = self.call(method, path, body);
        assert!((200..300).contains(&status), "{method} {path}: {status} {answer}");
        answer
    }

    #[track_caller]
    pub fn get(&self, path: &str) -> Value {
        self.must("GET", path, Value::Null)
    }

    /// Panics unless the answer has this status, and a message with these words.
    #[track_caller]
    pub fn is_refused(&self, method: &str, path: &str, body: Value, (status, words): (u16, &str)) {
        let (found, answer) = self.call(method, path, body);
        let has_words = answer["error"]["message"].as_str().is_some_and(|message| message.contains(words));
        assert!(found == status && has_words, "{method} {path}: {found} {answer}, instead of {status} {words}");
    }

    /// A new key of the organisation at this path.
    #[track_caller]
    pub fn key(&self, organisation: &str, request: Value) -> Caller<'p> {
        self.platform.caller(text(&self.must("POST", &format!("{organisation}/keys"), request)["secret"]))
    }
}
