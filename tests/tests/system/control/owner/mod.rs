//! Tests the rights and the limits of a project's owner, who is not a superuser.

mod api;
mod cron;
mod dumps;
mod escapes;
mod imports;
mod replication;
mod rights;
mod settings;

use ironpage_tests::{Platform, Project};
use serde_json::{Value, json};

/// Sets and resets settings of Postgres through the API. Returns the status and the answer.
fn change_settings(platform: &Platform, project: &Project, set: &[(&str, &str)], reset: &[&str]) -> (u16, Value) {
    let set: Vec<_> = set.iter().map(|(name, value)| json!({ "name": name, "value": value })).collect();
    platform.call("PATCH", &format!("{}/settings?wait=true", project.branch_path), &json!({ "set": set, "reset": reset }))
}

/// The same connection string with another database.
fn in_database(uri: &str, name: &str) -> String {
    uri.replacen("/app?", &format!("/{name}?"), 1)
}

#[track_caller]
fn is_refused(platform: &Platform, uri: &str, sql: &str, words: &str) {
    let outcome = platform.try_sql(uri, sql);
    assert!(outcome.as_ref().is_err_and(|error| error.contains(words)), "{sql}: {outcome:?}");
}
