//! The routes of masking rules, and the plan for a branch that does not get all its parent's rows.

use super::call::Call;
use crate::copy::rules;
use crate::error::{Error, Result, quoted};
use crate::operation::{Plan, Step};
use crate::store::{Session, rows};
use crate::values::PointInTime;
use crate::{names, passwords, storage};
use axum::Json;
use ironpage_control_api::*;

/// Get a branch's masking rules
///
/// A backup without rules of its own shows those of its branch.
#[utoipa::path(get, path = "/v1/projects/{project}/branches/{branch}/masking-rules", tag = "branches",
    responses((status = 200, description = "The rules.", body = MaskingRules)))]
pub async fn get_masking_rules(call: Call) -> Result<Json<MaskingRules>> {
    Ok(Json(MaskingRules { rules: rules::in_effect(&call.app.db().await?, call.named("branch")).await? }))
}

/// Change a branch's masking rules
///
/// While a branch has rules, its new branches are masked, unless an admin asks for all data. Existing branches stay as they are.
/// Each creation compares the rules with the tables, and fails if one does not fit.
#[utoipa::path(patch, path = "/v1/projects/{project}/branches/{branch}/masking-rules", tag = "branches", request_body = MaskingChange,
    responses((status = 200, description = "The new rules.", body = MaskingRules)))]
pub async fn update_masking_rules(call: Call) -> Result<Json<MaskingRules>> {
    let (db, _, branch) = call.lock_branch().await?;
    let rules = rules::change(&db, &branch, call.body()?).await?;
    db.commit().await?;
    Ok(Json(MaskingRules { rules }))
}

/// Decides which rows a new branch of `parent` gets. Also returns the rules that mask them.
pub async fn choose(call: &Call, db: &Session, parent: &rows::Branch, new: &NewBranch) -> Result<(Data, Vec<MaskingRule>)> {
    let (rules, name) = (rules::in_effect(db, &parent.id).await?, quoted(&parent.name));
    let data = new.data.unwrap_or(if rules.is_empty() { Data::All } else { Data::Masked });
    match data {
        Data::All => check_may_have_all(call, db, &parent.id).await.map(|()| (data, Vec::new())),
        Data::Masked if rules.is_empty() => {
            Err(Error::conflict(format!("branch {name} has no masking rules. An admin adds them with `ironpage mask set`")))
        }
        _ if new.keep_passwords == Some(true) || new.no_endpoint == Some(true) => Err(Error::invalid(format!(
            "a masked or schema-only branch of {name} needs a read-write endpoint, and cannot keep its parent's passwords"
        ))),
        // The rules were written for the present tables, and know nothing of a column that was dropped. A backup without rules
        // of its own is such an earlier state too.
        Data::Masked if new.at_lsn.is_some() || new.at_time.is_some() || !parent.has_masking_rules => {
            call.scope.require(MemberRole::Admin, "mask a backup or an earlier state of a branch").map(|()| (data, rules))
        }
        Data::Masked => Ok((data, rules)),
        Data::None => Ok((data, Vec::new())),
    }
}

/// Refuses a moment that the history lacks. Before its own start, a branch has the history of its ancestors, whose rules count there.
pub async fn check_point(call: &Call, branch: &rows::Branch, at: PointInTime) -> Result<()> {
    // Otherwise the operation checks the moment.
    let point = if branch.state == BranchState::Ready { Some(storage::point(&call.app, branch, at).await?) } else { None };
    let query = "WITH RECURSIVE above AS (SELECT b.* FROM branches b JOIN branches own ON b.id = own.parent_id WHERE own.id = $1 \
        UNION SELECT b.* FROM branches b JOIN above a ON b.id IN (a.parent_id, a.backup_of)) SELECT id FROM above WHERE masking_rules <> '[]'";
    if call.app.db().await?.column::<String>(query, &[&branch.id]).await?.is_empty() {
        return Ok(());
    }
    match point {
        Some(point) if point.lsn >= storage::branch(&call.app, branch).await?.start_lsn => Ok(()),
        _ => call
            .scope
            .require(MemberRole::Admin, "get an earlier state of a branch that has masking rules, also through its child"),
    }
}

/// For a creation and a reset.
pub async fn check_may_have_all(call: &Call, db: &Session, parent_id: &str) -> Result<()> {
    match rules::in_effect(db, parent_id).await?.is_empty() {
        true => Ok(()),
        false => call.scope.require(MemberRole::Admin, "get the unmasked rows of a branch that has masking rules"),
    }
}

/// Makes the new row of `branch`, which has an endpoint, that of a copy, and adds its source.
pub async fn plan_copy(
    call: &Call,
    db: &Session,
    branch: &rows::Branch,
    at: Option<PointInTime>,
    (data, rules): (Data, Vec<MaskingRule>),
) -> Result<Plan> {
    let (source_id, parent_id) = (names::new_id("br")?, branch.parent_id.clone().unwrap_or_default());
    let statement = "INSERT INTO branches (id, storage_name, name, project_id, parent_id, source_of) \
        SELECT $1, $1, 'source-of-' || id, project_id, parent_id, id FROM branches WHERE id = $2";
    db.change(statement, &[&source_id, &branch.id]).await?;
    db.inherit_source(&source_id, &parent_id).await?;
    // It is idle while the copy builds its indexes.
    let settings = EndpointSettings { suspend_seconds: 0, ..db.endpoint_by_id(branch.writer()?).await?.settings };
    db.insert_endpoint(&names::new_id("ep")?, &source_id, None, &settings).await?;
    passwords::inherit(&call.app, db, branch).await?;
    let statement = "UPDATE branches SET data = $2::jsonb #>> '{}', copied_from = parent_id, parent_id = NULL, source_id = NULL \
        WHERE id = $1";
    db.change(statement, &[&branch.id, &serde_json::to_value(data)?]).await?;
    let steps = vec![
        Step::Define,
        Step::CreateSource { source_id: source_id.clone(), parent_id, at },
        Step::CreateEmptyBranch { source_id: source_id.clone() },
        Step::Copy { source_id: source_id.clone(), rules },
        Step::EraseSource { source_id: source_id.clone() },
        Step::Open,
    ];
    let (holds, endpoint_id) = (vec![branch.id.clone(), source_id], branch.endpoint_id.clone());
    let creates = holds.iter().cloned().chain(endpoint_id.clone()).collect();
    Ok(Plan { creates, holds, endpoint_id, ..Plan::on_branch(OperationKind::CreateBranch, branch, steps) })
}
