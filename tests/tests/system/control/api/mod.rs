//! The control plane's HTTP API.

mod branches;
mod catalog;
mod input;
mod outages;
mod projects;

use super::MINUTE;
use ironpage_tests::platform::text;
use ironpage_tests::{Platform, Project, eventually};
use serde_json::{Value, json};

const NONE: Value = Value::Null;

/// Checks the status and the code of a refusal, and returns its message. A change is waited for.
#[track_caller]
fn refused(platform: &Platform, (method, path): (&str, &str), body: &Value, (status, code): (u16, &str)) -> String {
    let wait = if method == "GET" { "" } else { ["?wait=true", "&wait=true"][usize::from(path.contains('?'))] };
    let (got, answer) = platform.call(method, &format!("{path}{wait}"), body);
    assert_eq!((got, answer["error"]["code"].as_str()), (status, Some(code)), "{method} {path} {body}: {answer}");
    text(&answer["error"]["message"]).into()
}

/// The names in a list such as `branches`.
fn names(platform: &Platform, path: &str, list: &str) -> Vec<String> {
    let answer = platform.get(&format!("{path}/{list}"));
    answer[list].as_array().unwrap().iter().map(|item| text(&item["name"]).into()).collect()
}

/// The present moment of a branch, after all its commits.
fn lsn(platform: &Platform, branch: &Project) -> String {
    platform.sql(&branch.uri, "select pg_current_wal_flush_lsn()")
}

fn connection(platform: &Platform, branch: &Project, query: &str) -> Value {
    platform.get(&format!("{}/connection?{query}", branch.branch_path))
}

/// Other tests may be changing their own projects meanwhile.
fn assert_consistent(platform: &Platform, project: &Project) {
    let id = json!(project.path.rsplit('/').next());
    let check = eventually("the checker compares the project", MINUTE, || {
        Some(platform.get("/v1/check")).filter(|check| !check["skipped_projects"].as_array().unwrap().contains(&id))
    });
    assert_eq!(check["differences"], json!([]));
}
