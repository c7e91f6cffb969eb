//! The routes of operations.

use super::request::Request;
use super::{Answer, ok, shown};
use crate::client::escaped;
use crate::error::{Error, quoted};
use ironpage_control_api::{Operation, Operations};
use serde_json::json;

/// Neon's last page has a cursor too, which leads to an empty page.
const END: &str = "end";
const PAGE_DEFAULT: u32 = 100;

pub async fn list(mut request: Request) -> Answer {
    let limit = request.parameter("limit")?.unwrap_or(PAGE_DEFAULT);
    let cursor = request.parameter::<String>("cursor")?.unwrap_or_default();
    let backend = request.finish()?;
    let project = backend.project().await?;
    if cursor == END {
        return ok(json!({ "operations": [] }));
    }
    let path = format!("/operations?project={}&limit={limit}&cursor={}", project.id, escaped(&cursor));
    let Operations { operations, next_cursor } = backend.api.get(&path).await?;
    ok(json!({ "operations": shown::operations(&operations), "pagination": { "cursor": next_cursor.unwrap_or(END.into()) } }))
}

pub async fn get(request: Request) -> Answer {
    let backend = request.finish()?;
    let operation: Operation = backend.api.get(&format!("/operations/{}", backend.named("operation"))).await?;
    // The project may have been deleted, or be named instead of its id.
    if operation.project_id != backend.named("project") && operation.project_id != backend.project().await?.id {
        return Err(Error::not_found(format!("operation {} belongs to another project", quoted(&operation.id))).into());
    }
    ok(json!({ "operation": shown::operation(&operation) }))
}
