//! The OpenAPI document: what the routes and types declare, and what is the same for all routes.

use super::call::KEY_BYTES_MAX;
use axum::http::Method;
use ironpage_control_api::{Failure, Waiting};
use serde_json::{Value, json};
use std::sync::LazyLock;
use utoipa::openapi::path::ParameterIn;
use utoipa::{IntoParams, OpenApi};

const DESCRIPTION: &str = "\
Projects, branches, endpoints, roles and databases of an Ironpage server.

A request that changes something is answered with an `operation`. The status is 202 while the operation runs, and 200 or 201 \
when it has succeeded. With `wait=true` the answer comes at its end, and is its error if it has failed. A failed operation leaves \
nothing behind.

In a path, a project or a branch is named by its id or its name. Write `/` in a name as `%2F`.";

const OPEN_ROUTES: [&str; 2] = ["/v1/health", "/v1/openapi.json"];

/// The name, the description and an example of each parameter in a path.
const PATH_PARAMETERS: [(&str, &str, &str); 6] = [
    ("project", "The id or name of a project.", "shop"),
    ("branch", "The id or name of a branch.", "main"),
    ("endpoint", "The id of an endpoint.", "ep-9d2hx7k4wn"),
    ("role", "The name of a role.", "app"),
    ("database", "The name of a database.", "app"),
    ("operation", "The id of an operation.", "op-w1r6b8n3fy"),
];

#[derive(OpenApi)]
#[openapi(components(schemas(Failure)))]
struct Shared;

pub fn document() -> &'static Value {
    static DOCUMENT: LazyLock<Value> = LazyLock::new(build);
    &DOCUMENT
}

/// The description of a route, whose path has the parameters in braces.
pub fn route(path: &str, method: &Method) -> &'static Value {
    let method = if method == Method::HEAD { "get".into() } else { method.as_str().to_lowercase() };
    &document()["paths"][path][method]
}

fn build() -> Value {
    let mut document = json!(super::routes().into_openapi().merge_from(Shared::openapi()));
    document["info"] = json!({
        "title": "Ironpage control plane",
        "version": "1",
        "description": DESCRIPTION,
        "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
    });
    let key = "The administrator's key, which `ironpage up --control` prints once.";
    document["components"]["securitySchemes"] = json!({ "key": { "type": "http", "scheme": "bearer", "description": key } });
    for (path, methods) in document["paths"].as_object_mut().into_iter().flatten() {
        for (method, route) in methods.as_object_mut().into_iter().flatten() {
            complete(path, method != "get", route);
        }
    }
    document
}

fn complete(path: &str, is_change: bool, route: &mut Value) {
    let in_path = PATH_PARAMETERS.iter().filter(|(name, ..)| path.contains(&format!("{{{name}}}")));
    let mut parameters: Vec<Value> = in_path
        .map(|(name, description, example)| {
            let schema = json!({ "type": "string", "minLength": 1 });
            json!({ "name": name, "in": "path", "required": true, "description": description, "schema": schema, "example": example })
        })
        .collect();
    parameters.extend(route["parameters"].as_array().into_iter().flatten().cloned());
    let mut failures = vec![(503, "Something that the server needs is down. Try again after `Retry-After` seconds.")];
    if !OPEN_ROUTES.contains(&path) {
        route["security"] = json!([{ "key": [] }]);
        failures.extend([
            (400, "The request does not follow this document."),
            (401, "The key is missing or not valid."),
            (403, "The token does not allow this."),
            (500, "The server has failed. Its log says more."),
        ]);
    }
    if is_change || !parameters.is_empty() {
        failures.extend([
            (404, "An object that the request names does not exist."),
            (409, "The present state does not allow this. The code says why."),
            (422, "A value cannot be used. The message says why."),
        ]);
    }
    if is_change {
        parameters.extend(Waiting::into_params(|| Some(ParameterIn::Query)).iter().map(|parameter| json!(parameter)));
        parameters.push(json!({
            "name": "Idempotency-Key",
            "in": "header",
            "required": false,
            "description": "A text of your choice, such as a UUID. A repeated request with the same key is answered with the first \
                one's operation, for seven days. Another request with it gets `idempotency_key_reused`.",
            "schema": { "type": "string", "minLength": 1, "maxLength": KEY_BYTES_MAX, "pattern": "^[!-~]+$" },
        }));
        let done = route["responses"].get("200").or(route["responses"].get("201")).cloned().unwrap_or_default();
        route["responses"]["202"] = json!({ "description": "The operation has not ended yet.", "content": done["content"] });
        failures.extend([
            (408, "The body came too slowly."),
            (413, "The body has more than 64 KiB."),
            (429, "The project has too many unfinished operations."),
        ]);
    }
    for (status, description) in failures {
        let content = json!({ "application/json": { "schema": { "$ref": "#/components/schemas/Failure" } } });
        route["responses"][status.to_string()] = json!({ "description": description, "content": content });
    }
    route["parameters"] = parameters.into();
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_checked_in_document_is_up_to_date() {
        let is_same = format!("{:#}\n", super::document()) == include_str!("../../../docs/control-openapi.json");
        assert!(is_same, "run `ironpage-control --openapi > docs/control-openapi.json`");
    }
}
