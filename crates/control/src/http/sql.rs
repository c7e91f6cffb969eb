//! The routes that ask an endpoint's Postgres.

use super::call::Call;
use super::{connection, databases, roles};
use crate::error::{Error, Result, quoted};
use crate::script::{self, Login};
use crate::tools::Tools;
use crate::{definitions, sql};
use axum::Json;
use ironpage_control_api::*;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

const DUMP_TIME: Duration = Duration::from_secs(60);
static DUMPS: Semaphore = Semaphore::const_new(4);

/// Run SQL on a branch
///
/// The statements run in the read-write endpoint, which wakes for them, under its allow list. They are cancelled after 60 seconds.
/// An error of Postgres is part of an answer with status 200. Applications should use the proxy instead.
#[utoipa::path(post, path = "/v1/projects/{project}/branches/{branch}/sql", tag = "branches", request_body = Script,
    responses((status = 200, description = "The statements have run.", body = ScriptResult)))]
pub async fn run_sql(call: Call) -> Result<Json<ScriptResult>> {
    let (Script { sql, role, database, password }, (project, branch)) = (call.body()?, call.branch().await?);
    branch.check_stays()?;
    let endpoint = call.app.db().await?.endpoint(&project, branch.writer()?).await?;
    // While a branch is being made, its catalog is not checked, and the administrator needs no password.
    role.as_deref().map(crate::names::check_role).transpose()?;
    let known =
        connection::of(&call, &project, &branch, &endpoint, &ConnectionChoice { role, database, ..Default::default() }).await?;
    let missing = || {
        let (role, why) = (quoted(&known.role), known.note.as_deref().unwrap_or_default());
        Error::invalid(format!("the server has no password of role {role} for you. Give it as `password`. The reason: {why}"))
    };
    let password = password.or(known.password.clone()).ok_or_else(missing)?;
    let endpoint = definitions::agent_id(&endpoint.id)?;
    let login = Login { endpoint, role: known.role, database: known.database, password, client: call.address };
    script::run(&call.app, &project.organisation_id, login, &sql).await.map(Json)
}

/// Get the schema of a database
///
/// Runs pg_dump in the read-write endpoint, which wakes for it. For an earlier state, create a branch there.
#[utoipa::path(get, path = "/v1/projects/{project}/branches/{branch}/schema", tag = "branches", params(SchemaChoice),
    responses((status = 200, description = "The schema.", body = Schema)))]
pub async fn get_schema(call: Call) -> Result<Json<Schema>> {
    let (SchemaChoice { database }, (branch, catalog)) = (call.query()?, roles::present(&call).await?);
    branch.check_stays()?;
    let database = databases::find(&catalog, &branch, database.as_ref().unwrap_or(&branch.first_database))?.name.clone();
    let endpoint = call.app.db().await?.endpoint_by_id(branch.writer()?).await?;
    crate::usage::quota::check_start(&endpoint)?;
    let busy = || Error::new(Code::Busy, "too many schemas are being read. Try again");
    let _place = timeout(DUMP_TIME / 4, DUMPS.acquire()).await.map_err(|_| busy())?.map_err(|_| busy())?;
    let tools = Tools { app: &call.app, branch: &branch, login: sql::Login::administrator(&database) };
    let dump = timeout(DUMP_TIME, tools.dump_schema("plain")).await;
    let dump = dump.map_err(|_| Error::conflict("pg_dump takes over a minute. Run it yourself"))??;
    Ok(Json(Schema { sql: ironpage_endpoint::dump::comparable(&String::from_utf8_lossy(&dump)) }))
}

/// Get an endpoint's present metrics
///
/// This neither starts the endpoint nor keeps it awake.
#[utoipa::path(get, path = "/v1/projects/{project}/endpoints/{endpoint}/metrics", tag = "endpoints",
    responses((status = 200, description = "The metrics.", body = EndpointMetrics)))]
pub async fn get_endpoint_metrics(call: Call) -> Result<Json<EndpointMetrics>> {
    let postgres =
        sql::observe(&call.app, &definitions::agent_id(call.named("endpoint"))?, async |it| it.metrics().await).await?;
    Ok(Json(EndpointMetrics { postgres }))
}
