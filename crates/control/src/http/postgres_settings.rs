//! The routes of the settings of Postgres on a branch.

use super::Changed;
use super::call::Call;
use crate::error::{Error, Result, quoted};
use crate::operation::{Plan, Step};
use crate::postgres_settings::{self, allowed};
use crate::sql::Postgres;
use axum::Json;
use ironpage_control_api::*;

/// Get a branch's settings of Postgres
///
/// This starts the branch's read-write endpoint.
#[utoipa::path(get, path = "/v1/projects/{project}/branches/{branch}/settings", tag = "branches",
    responses((status = 200, description = "The settings.", body = PostgresSettings)))]
pub async fn get_postgres_settings(call: Call) -> Result<Json<PostgresSettings>> {
    let (_, branch) = call.branch().await?;
    branch.check_stays()?;
    if branch.state != BranchState::Ready {
        return Err(Error::unavailable(format!("branch {} is being created, reset or restored", quoted(&branch.name))));
    }
    // Each look takes one of the endpoint's few connections for superusers.
    let _one_at_a_time = call.app.metrics_locks.lock(branch.writer()?).await;
    postgres_settings::read(&Postgres::observer(&call.app, &branch).await?).await.map(Json)
}

/// Change a branch's settings of Postgres
///
/// This includes `shared_preload_libraries`. Most settings apply at once. The others are in `pending_restart` until the endpoint has
/// been stopped and started.
#[utoipa::path(patch, path = "/v1/projects/{project}/branches/{branch}/settings", tag = "branches",
    request_body = PostgresSettingsChange,
    responses((status = 200, description = "The settings are changed.", body = PostgresSettingsChanged)))]
pub async fn update_postgres_settings(call: Call) -> Changed<PostgresSettingsChanged> {
    let prepare = async {
        let allowed_extensions = call.app.preferences.borrow().allowed_extensions();
        let change = allowed::check(call.body()?, &allowed_extensions)?;
        let (db, _, branch) = call.lock_branch().await?;
        branch.writer()?;
        Ok((db, Plan::on_branch(OperationKind::UpdateBranch, &branch, vec![Step::NoteSettings, Step::ChangeSettings { change }])))
    };
    let (status, operation) = call.change(prepare).await?;
    Ok((status, Json(PostgresSettingsChanged { operation: operation.shown() })))
}
