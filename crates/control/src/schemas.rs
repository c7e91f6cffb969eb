//! Reads and compares the schemas of any branch at any point in time, as a client of the API.

use crate::client::{Api, escaped};
use crate::error::{Error, Result, quoted};
use crate::names;
use axum::http::Method;
use ironpage_control_api::{Branch, BranchCreated, Code, Data, MaskingRules, NewBranch, Schema};
use serde_json::{Value, json};
use std::time::Duration;

/// The server deletes a temporary branch after this time, in case this process is killed.
const COPY_TTL_SECONDS: u32 = 600;
/// After this time a diff is still correct, but may not be the shortest.
const DIFF_TIME: Duration = Duration::from_secs(5);

/// Without either, it is the present.
#[derive(Default)]
pub struct Point {
    pub lsn: Option<String>,
    pub time: Option<String>,
}

/// A temporary branch stands in for the past, for a branch without an endpoint, and for one that may be protected. A developer
/// may copy that, but may not hold up its migrations with pg_dump's locks.
pub async fn read(api: &Api, branch: &Branch, point: &Point, database: &str) -> Result<String> {
    let branches = format!("/projects/{}/branches", branch.project_id);
    let dump =
        async |id: &str| Ok(api.get::<Schema>(&format!("{branches}/{id}/schema?database={}", escaped(database))).await?.sql);
    let is_present = point.lsn.is_none() && point.time.is_none();
    if is_present && branch.endpoint_id.is_some() && !branch.protected && branch.backup_of.is_none() {
        return dump(&branch.id).await;
    }
    let MaskingRules { rules } = api.get(&format!("{branches}/{}/masking-rules", branch.id)).await?;
    let new = NewBranch {
        name: names::new_id("schema")?,
        parent: Some(branch.id.clone()),
        at_lsn: point.lsn.clone(),
        at_time: point.time.clone(),
        data: (!rules.is_empty()).then_some(Data::None),
        ttl_seconds: Some(COPY_TTL_SECONDS),
        ..NewBranch::default()
    };
    let BranchCreated { branch: copy, .. } = api.change(Method::POST, &branches, json!(new)).await?;
    let text: Result<String> = dump(&copy.id).await;
    // If this fails, the branch expires.
    let _ = api.change::<Value>(Method::DELETE, &format!("{branches}/{}", copy.id), Value::Null).await;
    text.map_err(|error| match error.code {
        Code::NotFound => Error::new(error.code, error.message.replace(&quoted(&copy.name), &quoted(&branch.name))),
        _ => error,
    })
}

/// A unified diff. Empty if the texts are equal.
pub async fn difference(labels: [String; 2], [old, new]: [String; 2]) -> Result<String> {
    let compare = move || {
        similar::TextDiff::configure()
            .timeout(DIFF_TIME)
            .diff_lines(&old, &new)
            .unified_diff()
            .header(&labels[0], &labels[1])
            .to_string()
    };
    Ok(tokio::task::spawn_blocking(compare).await?)
}
