//! The forms of `deleted.html`, which the lists of projects and of branches include.

use crate::console::text;
use crate::console::visit::{Done, Visit};
use crate::error::Result;
use axum::http::Method;
use serde_json::{Value, json};

/// Carries out the form, if it is one of these. `list` is the API's path of the deleted objects.
pub async fn act(visit: &Visit, list: &str) -> Option<Result<Done>> {
    let path = format!("{list}/{}", text::escaped(visit.form.text("id")));
    let (method, path, body, said) = match visit.action() {
        "undelete" => (Method::POST, path + "/undelete", json!({ "name": visit.form.given("as") }), "It is back."),
        "purge" => (Method::DELETE, path, Value::Null, "It is deleted for good."),
        _ => return None,
    };
    Some(visit.api.operate(method, &path, body).await.map(|_| Done::saying(said)))
}

/// The notice for the API's answer to a deletion.
pub fn notice(name: &str, answer: &Value) -> Done {
    Done::saying(match answer["purge_at"].is_string() {
        true => format!("{name} is deleted. This page lists what can be undeleted."),
        false => format!("{name} is deleted."),
    })
}
