//! Keeps the agent's definitions of endpoints equal to the tables.
//!
//! A definition is only ever sent under the endpoint's lock, from a row that was read under it. So a slow request or
//! reconciliation cannot overwrite a newer definition, or bring a deleted endpoint back. Its number gives the same order
//! between two processes.

use crate::app::App;
use crate::error::{Error, Result, found};
use crate::store::rows;
use crate::{deleted, fault, settings, storage};
use ironpage_agent_wire::{self as wire, Adoption, Definition, EndpointId, Gate, Ownership, Pool, Range, Size};
use ironpage_control_api::{Code, PoolMode};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Sends the present definition. Does nothing if the endpoint is deleted.
pub async fn send(app: &Arc<App>, id: &str) -> Result<()> {
    let (app, id) = (app.clone(), id.to_string());
    // A task of its own keeps the lock until the agent has answered, even if the caller's client disconnects.
    let task = tokio::spawn(async move {
        let _lock = app.endpoint_locks.lock(&id).await;
        let number = app.agent.number().await?;
        let Some(row) = found(app.store.session().await?.endpoint_by_id(&id).await)? else { return Ok(()) };
        Ok(fault::around("a definition", app.agent.define(number, of(&app, &row)?)).await?)
    });
    task.await?
}

/// Sends the definitions of all endpoints below these ids.
pub async fn send_below(app: &Arc<App>, project_id: &str, ids: &[String]) -> Result<()> {
    let endpoints = app.db().await?.endpoints_below(project_id, ids).await?;
    for endpoint in endpoints {
        send(app, &endpoint.id).await?;
    }
    Ok(())
}

/// Like [`send_below`], for a deletion, which must end. If the agent refuses a definition, it loses that endpoint.
pub async fn send_or_withdraw(app: &Arc<App>, project_id: &str, ids: &[String]) -> Result<()> {
    let endpoints = app.db().await?.endpoints_below(project_id, ids).await?;
    for endpoint in endpoints {
        match send(app, &endpoint.id).await {
            Err(error) if error.code != Code::Unavailable => app.agent.remove(&agent_id(&endpoint.id)?).await?,
            result => result?,
        }
    }
    Ok(())
}

/// Stops an endpoint, and deletes its files and its row.
pub async fn remove(app: &App, id: &str) -> Result<()> {
    let _lock = app.endpoint_locks.lock(id).await;
    match fault::around("the removal of an endpoint", app.agent.remove(&agent_id(id)?)).await {
        Err(error) if error.code() != wire::Code::NoEndpoint => Err(error.into()),
        _ => {
            app.db().await?.change("DELETE FROM endpoints WHERE id = $1", &[&id]).await?;
            // Another process may have read the row meanwhile. If this fails, the checker finds its definition.
            let _ = app.agent.remove(&agent_id(id)?).await;
            Ok(())
        }
    }
}

/// Sends every definition that the agent lacks or has in another form, and returns their number.
pub async fn reconcile(app: &Arc<App>) -> Result<usize> {
    let (number, defined) = (app.agent.number().await?, defined(app).await?);
    let rows: Vec<rows::Endpoint> = app.store.session().await?.all(rows::ENDPOINTS, &[]).await?;
    let (mut sent, mut failure) = (0, None);
    for row in rows {
        if defined.get(&row.id) != Some(&of(app, &row)?) {
            match send(app, &row.id).await {
                Ok(()) => sent += 1,
                Err(error) => failure = Some(Error::new(error.code, format!("endpoint {}: {error}", row.id))),
            }
        }
    }
    failure.map_or(Ok(()), Err)?;
    if let Some(number) = number {
        app.agent.reconciled(number).await?;
    }
    Ok(sent)
}

/// Removes the agent's endpoints that have neither a row nor a branch. An old copy of its records brings such ones back.
pub async fn remove_deleted(app: &Arc<App>) -> Result<()> {
    let mut unknown = defined(app).await?;
    let known: Vec<String> = app.store.session().await?.column("SELECT id FROM endpoints", &[]).await?;
    known.iter().map(String::as_str).chain([wire::METADATA]).for_each(|id| _ = unknown.remove(id));
    for Definition { id, tenant, branch, .. } in unknown.into_values() {
        if storage::ask_cluster(app, move |api| api.find_branch(&tenant, &branch)).await?.is_none() {
            app.agent.remove(&id).await?;
        }
    }
    Ok(())
}

/// What the agent has, by id.
pub async fn defined(app: &App) -> Result<BTreeMap<String, Definition>> {
    let reports = app.agent.report(None).await?.into_iter();
    Ok(reports.map(|report| (report.definition.id.to_string(), report.definition)).collect())
}

pub fn agent_id(id: &str) -> Result<EndpointId> {
    id.parse().map_err(Error::internal)
}

pub fn of(app: &App, row: &rows::Endpoint) -> Result<Definition> {
    let (wanted, allowed_extensions) = (row.largest.applied_to(&row.settings), app.preferences.borrow().allowed_extensions());
    let mode = match wanted.pool_mode {
        PoolMode::Transaction => wire::PoolMode::Transaction,
        PoolMode::Session => wire::PoolMode::Session,
    };
    let adoption = row.source_id.clone().map(|source_id| Adoption {
        source_id,
        first_database: row.first_database.clone(),
        first_database_is_new: row.first_database_is_new,
        first_role_is_new: row.first_role_is_new,
    });
    Ok(Definition {
        id: agent_id(&row.id)?,
        tenant: row.project_id.clone(),
        branch: row.storage_name.clone(),
        at: row.moment,
        gate: if row.is_held && row.purge_at.is_none() { Gate::Held } else { Gate::Open },
        size: Size {
            millicpus: Range { min: settings::millicpus(wanted.min_cpu), max: settings::millicpus(wanted.max_cpu) },
            memory_mib: Range { min: wanted.min_memory_mib, max: wanted.max_memory_mib },
        },
        suspend_after_seconds: Some(wanted.suspend_seconds).filter(|seconds| *seconds > 0),
        allowed_networks: settings::networks(&wanted.allowed_ips)?,
        connections_max: wanted.max_connections,
        pool: Pool { mode, size: wanted.pool_size, clients_max: wanted.max_pooled_connections },
        restrictions: deleted::restriction(row).map_or_else(|| row.restrictions.clone(), |closed| vec![closed]),
        ownership: Some(Ownership { first_role: row.first_role.clone(), allowed_extensions, adoption }),
    })
}
