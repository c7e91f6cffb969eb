//! The audit log: its entries, and its routes.

use super::call::Call;
use crate::accounts::secrets;
use crate::error::Result;
use crate::names;
use crate::values::Time;
use axum::Json;
use axum::http::StatusCode;
use ironpage_control_api::{AuditEntries, AuditEntry, AuditFilter, Paging};
use ironpage_telemetry::log::{self, Level};
use serde::Deserialize;
use serde_json::{Map, Value};

/// The log leaves out every text whose field has one of these in its name. SQL often contains passwords and data.
const SECRET_FIELDS: [&str; 3] = ["password", "secret", "sql"];
const HIDDEN: &str = "(not recorded)";
/// A longer text is cut off.
const TEXT_CHARACTERS_MAX: usize = 300;

/// What only the handler finds out.
#[derive(Clone, Default)]
pub struct Remarks {
    /// The id and the address of a user who signs in.
    pub actor: Option<(String, String)>,
    pub organisation_id: Option<String>,
    pub project: Option<(String, String)>,
    pub target: Option<String>,
    pub operation_id: Option<String>,
}

pub struct Entry(String);

impl Entry {
    /// The entry is durable before the request has any effect, so no crash hides a change.
    pub async fn begin(call: &Call, action: &str, allowed: &Result<()>) -> Result<Entry> {
        let (id, caller, scope) = (names::new_id("au")?, &call.caller, &call.scope);
        let (actor_id, actor) = (!caller.id.is_empty()).then_some((&caller.id, &caller.name)).unzip();
        let (project_id, project) = scope.project.clone().unzip();
        let in_scope = ["organisation", "project", "branch", "deleted_project", "deleted_branch"];
        let others = call.input.path.iter().filter(|(name, _)| !in_scope.contains(&name.as_str()));
        let branch = scope.branch.iter().map(|branch| format!("branch {}", branch.name));
        let target =
            branch.chain(others.map(|(kind, name)| format!("{kind} {}", shortened(name)))).collect::<Vec<_>>().join(", ");
        // The whole body of a sign-in is secret: people also type their password where the address belongs. The body of a
        // refused request is left out so that a viewer cannot fill the log.
        let given = [&call.input.query, &call.input.body].into_iter().filter(|_| actor_id.is_some() && allowed.is_ok());
        let fields = given.filter_map(Value::as_object).flatten().filter(|(name, _)| !["wait", "link"].contains(&name.as_str()));
        let details = without_secrets(&Value::Object(fields.map(|(name, value)| (name.clone(), value.clone())).collect()));
        let statement = "INSERT INTO audit (id, actor_id, actor, address, action, organisation_id, project_id, project, target, details) \
            VALUES ($1, $2, $3, $4, $5, $6, $7, $8, nullif($9, ''), $10)";
        let (address, organisation_id) = (call.address.to_string(), scope.organisation.as_ref().map(|it| &it.id));
        let db = call.app.db().await?;
        db.note(
            statement,
            &[&id, &actor_id, &actor, &address, &action, &organisation_id, &project_id, &project.flatten(), &target, &details],
        )
        .await?;
        Ok(Entry(id))
    }

    /// The request has had its effect, so the client gets its answer even if this fails.
    pub async fn finish(self, call: &Call, status: StatusCode) {
        let Remarks { actor, organisation_id, project, target, operation_id } = call.remarks().clone();
        let ((actor_id, actor), (project_id, project)) = (actor.unzip(), project.unzip());
        let statement = "UPDATE audit SET status = $2, actor_id = coalesce($3, actor_id), actor = coalesce($4, actor), \
            organisation_id = coalesce($5, organisation_id), project_id = coalesce($6, project_id), project = coalesce($7, project), \
            target = coalesce($8, target), operation_id = $9 WHERE id = $1";
        let status = i32::from(status.as_u16());
        let noted = async {
            let db = call.app.db().await?;
            db.note(
                statement,
                &[&self.0, &status, &actor_id, &actor, &organisation_id, &project_id, &project, &target, &operation_id],
            )
            .await
        };
        if let Err(error) = noted.await {
            log::write(Level::Warn, &format!("the audit log lacks the status {status} of its entry {}: {error}", self.0));
        }
    }
}

fn without_secrets(value: &Value) -> Value {
    let field = |(name, value): (&String, &Value)| match value.is_string() && SECRET_FIELDS.iter().any(|word| name.contains(word))
    {
        true => (name.clone(), HIDDEN.into()),
        false => (name.clone(), without_secrets(value)),
    };
    match value {
        Value::Object(fields) => fields.iter().map(field).collect::<Map<_, _>>().into(),
        Value::Array(items) => items.iter().take(100).map(without_secrets).collect(),
        Value::String(text) => shortened(text).into(),
        other => other.clone(),
    }
}

/// People paste a key where its id belongs, above all when it has leaked.
fn shortened(text: &str) -> String {
    if secrets::is_in(text) {
        return HIDDEN.into();
    }
    text.chars().take(TEXT_CHARACTERS_MAX).chain(text.chars().nth(TEXT_CHARACTERS_MAX).map(|_| '…')).collect()
}

/// Read an organisation's audit log
#[utoipa::path(get, path = "/v1/organisations/{organisation}/audit", tag = "audit", params(AuditFilter, Paging),
    responses((status = 200, description = "A page of entries.", body = AuditEntries)))]
pub async fn list_audit(call: Call) -> Result<Json<AuditEntries>> {
    list(&call, Some(&call.organisation()?.id)).await
}

/// Read the whole audit log
///
/// It also has sign-ins, and changes of users and of the server's settings.
#[utoipa::path(get, path = "/v1/audit", tag = "audit", params(AuditFilter, Paging),
    responses((status = 200, description = "A page of entries.", body = AuditEntries)))]
pub async fn list_server_audit(call: Call) -> Result<Json<AuditEntries>> {
    list(&call, None).await
}

async fn list(call: &Call, organisation_id: Option<&str>) -> Result<Json<AuditEntries>> {
    #[derive(Deserialize)]
    struct Row {
        sequence: i64,
        at: Time,
        entry: AuditEntry,
    }
    let (page, AuditFilter { actor, action, project }) = (call.page()?, call.query()?);
    let query = "SELECT sequence, at, audit AS entry FROM audit WHERE ($1::text IS NULL OR organisation_id = $1) \
        AND ($2::text IS NULL OR lower($2) IN (actor_id, lower(actor)) \
            OR actor_id LIKE 'ky-%' AND right(actor, length($2) + 4) = ' of ' || lower($2)) AND ($3::text IS NULL OR action = $3) \
        AND ($4::text IS NULL OR $4 IN (project_id, project)) AND sequence < $5 ORDER BY sequence DESC LIMIT $6";
    let before = page.after_number()?.unwrap_or(i64::MAX);
    let mut rows: Vec<Row> =
        call.app.db().await?.all(query, &[&organisation_id, &actor, &action, &project, &before, &page.rows()]).await?;
    let next_cursor = page.cut(&mut rows, |row| row.sequence);
    Ok(Json(AuditEntries {
        entries: rows.into_iter().map(|row| AuditEntry { at: row.at.0, ..row.entry }).collect(),
        next_cursor,
    }))
}
