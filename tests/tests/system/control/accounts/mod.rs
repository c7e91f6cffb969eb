//! Organisations, users, roles, keys, limits and the audit log.

mod audit;
mod matrix;
mod members;
mod project_roles;
mod protection;
mod provider;
mod sign_in;
mod sql;

use ironpage_tests::people::{Caller, PASSWORD};
use ironpage_tests::platform::text;
use ironpage_tests::{Platform, Project};
use serde_json::{Value, json};

const NONE: Value = Value::Null;

fn project_in(platform: &Platform, organisation: &str, name: &str) -> Project {
    platform.project_from(&json!({ "name": name, "organisation": organisation.rsplit('/').next() }))
}

fn sign_in<'p>(platform: &'p Platform, email: &str, password: &str) -> Caller<'p> {
    platform
        .caller(text(&platform.caller("").must("POST", "/v1/sign-in", json!({ "email": email, "password": password }))["token"]))
}

/// One field of each item of a list.
fn column<'a>(list: &'a Value, field: &str) -> Vec<&'a str> {
    list.as_array().unwrap().iter().map(|item| item[field].as_str().unwrap_or("-")).collect()
}
