//! The OpenAPI document: what the routes and types declare, and what is the same for all routes.

use super::access::{self, Need};
use super::call::KEY_BYTES_MAX;
use axum::http::Method;
use ironpage_control_api::{Failure, Waiting};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::sync::LazyLock;
use utoipa::openapi::path::ParameterIn;
use utoipa::{IntoParams, OpenApi};

const DESCRIPTION: &str = "\
Organisations, users, projects, branches, endpoints, roles and databases of an Ironpage server.

A request that changes a project is answered with an `operation`. The status is 202 while the operation runs, and 200 or 201 \
when it has succeeded. With `wait=true` the answer comes at its end, and is its error if it has failed. A failed operation leaves \
nothing behind.

In a path, an organisation, a project or a branch is named by its id or its name. Write `/` in a name as `%2F`.";

/// The name, the description and an example of each parameter in a path.
const PATH_PARAMETERS: &[(&str, &str, &str)] = &[
    ("organisation", "The id or name of an organisation.", "default"),
    ("user", "The id or email address of a user.", "ada@example.com"),
    ("invitation", "The id of an invitation.", "in-b5v8k1x4ts"),
    ("key", "The id of a key.", "ky-h2n6p9d3rw"),
    ("project", "The id or name of a project.", "shop"),
    ("branch", "The id or name of a branch.", "main"),
    ("deleted_project", "The id or last name of a deleted project.", "shop"),
    ("deleted_branch", "The id or last name of a deleted branch.", "staging"),
    ("endpoint", "The id of an endpoint.", "ep-9d2hx7k4wn"),
    ("role", "The name of a role.", "app"),
    ("database", "The name of a database.", "app"),
    ("month", "A month of UTC.", "2026-01"),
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

/// Whether the route is answered with an operation.
pub fn has_operation(path: &str, method: &str) -> bool {
    let is_safe = ["get", "head"].iter().any(|safe| method.eq_ignore_ascii_case(safe));
    let is_of_project = ["/v1/projects", "/v1/deleted-projects"].iter().any(|start| path.starts_with(start));
    !is_safe && is_of_project && !["/sql", "/quotas", "/masking-rules", "/members/{user}"].iter().any(|end| path.ends_with(end))
}

fn build() -> Value {
    let mut document = json!(super::routes().into_openapi().merge_from(Shared::openapi()));
    document["info"] = json!({
        "title": "Ironpage control plane",
        "version": "1",
        "description": DESCRIPTION,
        "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
    });
    let key = "An API key, the token of a session, or the administrator's key, which `ironpage up --control` prints once.";
    document["components"]["securitySchemes"] = json!({ "key": { "type": "http", "scheme": "bearer", "description": key } });
    for (path, methods) in document["paths"].as_object_mut().into_iter().flatten() {
        for (method, route) in methods.as_object_mut().into_iter().flatten() {
            complete(path, method, route);
        }
    }
    close_requests(&mut document);
    document
}

/// Says that no object of a request takes other fields, as `validation` checks. A type that answers have too cannot say so with
/// `deny_unknown_fields`, because the command line must read the answers of later servers.
fn close_requests(document: &mut Value) {
    let paths = document["paths"].as_object().into_iter().flat_map(Map::values);
    let routes = paths.filter_map(Value::as_object).flat_map(Map::values);
    let mut open = Vec::from_iter(routes.flat_map(|route| references(&route["requestBody"])));
    let mut seen = BTreeSet::new();
    while let Some(pointer) = open.pop() {
        if let Some(schema) = document.pointer_mut(&pointer).filter(|_| seen.insert(pointer)) {
            open.extend(references(schema));
            if schema.get("properties").is_some() {
                schema["additionalProperties"] = false.into();
            }
        }
    }
}

/// The JSON pointers of the schemas that `value` names.
fn references(value: &Value) -> Vec<String> {
    match value {
        Value::Object(fields) => match fields.get("$ref").and_then(Value::as_str) {
            Some(target) => vec![target.trim_start_matches('#').into()],
            None => fields.values().flat_map(references).collect(),
        },
        Value::Array(items) => items.iter().flat_map(references).collect(),
        _ => Vec::new(),
    }
}

fn complete(path: &str, method: &str, route: &mut Value) {
    let (is_change, need) = (method != "get", access::need(route["operationId"].as_str().unwrap_or_default()));
    let in_path = PATH_PARAMETERS.iter().filter(|(name, ..)| path.contains(&format!("{{{name}}}")));
    let mut parameters: Vec<Value> = in_path
        .map(|(name, description, example)| {
            let schema = json!({ "type": "string", "minLength": 1 });
            json!({ "name": name, "in": "path", "required": true, "description": description, "schema": schema, "example": example })
        })
        .collect();
    parameters.extend(route["parameters"].as_array().into_iter().flatten().cloned());
    let mut failures = vec![(503, "Something that the server needs is down. Try again after `Retry-After` seconds.")];
    if let Some(words) = need.and_then(Need::in_words) {
        route["security"] = json!([{ "key": [] }]);
        route["description"] = format!("{}\n\nNeeds {words}.", route["description"].as_str().unwrap_or_default()).trim().into();
    }
    if need != Some(Need::Nothing) {
        failures.extend([
            (400, "The request does not follow this document."),
            (401, "The key or the password is missing or not valid."),
            (403, "The caller may not do this."),
            (429, "There are too many requests or unfinished operations. Try again after `Retry-After` seconds."),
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
        failures.extend([(408, "The body came too slowly."), (413, "The body has more than 64 KiB.")]);
    }
    if has_operation(path, method) {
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
    fn every_route_says_who_may_call_it() {
        for route in super::document()["paths"].as_object().unwrap().values().flat_map(|path| path.as_object().unwrap().values())
        {
            assert!(super::access::need(route["operationId"].as_str().unwrap()).is_some(), "{}", route["operationId"]);
        }
    }

    #[test]
    fn objects_within_requests_take_no_other_fields() {
        let other_fields = |name: &str| super::document()["components"]["schemas"][name].get("additionalProperties").cloned();
        assert_eq!(["PostgresSetting", "Join", "Project"].map(other_fields), [Some(false.into()), Some(false.into()), None]);
    }

    #[test]
    fn the_checked_in_document_is_up_to_date() {
        let is_same = format!("{:#}\n", super::document()) == include_str!("../../../../docs/control-openapi.json");
        assert!(is_same, "run `ironpage-control --openapi > docs/control-openapi.json`");
    }
}
