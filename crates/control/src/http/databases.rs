//! The routes of databases. They have no table: the branch's catalog says which exist.

use super::call::Call;
use super::{Changed, roles};
use crate::error::{Error, Result, quoted};
use crate::operation::{Plan, Step};
use crate::store::rows;
use crate::{names, sql, storage};
use axum::Json;
use ironpage_control_api::*;
use ironpage_storage_api::catalog::{self, Catalog};

/// List a branch's databases
///
/// This does not start the endpoint.
#[utoipa::path(get, path = "/v1/projects/{project}/branches/{branch}/databases", tag = "databases", params(Paging),
    responses((status = 200, description = "A page of databases.", body = Databases)))]
pub async fn list_databases(call: Call) -> Result<Json<Databases>> {
    let (page, (_, catalog)) = (call.page()?, roles::present(&call).await?);
    let mut databases: Vec<_> = catalog.databases.iter().map(|database| shown(&catalog, database)).collect();
    databases.retain(|database| !names::is_reserved_database(&database.name) && Some(&database.name) > page.after.as_ref());
    databases.sort_by(|one, other| one.name.cmp(&other.name));
    let next_cursor = page.cut(&mut databases, |database| database.name.clone());
    Ok(Json(Databases { databases, next_cursor }))
}

/// Create a database
#[utoipa::path(post, path = "/v1/projects/{project}/branches/{branch}/databases", tag = "databases", request_body = NewDatabase,
    responses((status = 201, description = "The database exists.", body = DatabaseChanged)))]
pub async fn create_database(call: Call) -> Changed<DatabaseChanged> {
    let NewDatabase { name, owner } = call.body()?;
    let prepare = async {
        check_free(&call, &name).await?;
        let owner = owner.unwrap_or(call.branch().await?.1.first_role);
        roles::check_exists(&call, &owner).await?;
        let (db, _, branch) = call.lock_branch().await?;
        branch.writer()?;
        let steps = vec![Step::CheckNoDatabase { name: name.clone() }, Step::CreateDatabase { name, owner }];
        Ok((db, Plan::on_branch(OperationKind::CreateDatabase, &branch, steps)))
    };
    let (status, operation) = call.change(prepare).await?;
    let Some(Step::CreateDatabase { name, owner }) = operation.steps.last().cloned() else {
        return Err(Error::internal("the operation creates no database"));
    };
    Ok((status, Json(DatabaseChanged { database: Database { name, owner }, operation: operation.shown() })))
}

/// Get a database
#[utoipa::path(get, path = "/v1/projects/{project}/branches/{branch}/databases/{database}", tag = "databases",
    responses((status = 200, description = "The database.", body = Database)))]
pub async fn get_database(call: Call) -> Result<Json<Database>> {
    let (branch, catalog) = roles::present(&call).await?;
    Ok(Json(shown(&catalog, find(&catalog, &branch, call.named("database"))?)))
}

/// Rename a database, or change its owner
#[utoipa::path(patch, path = "/v1/projects/{project}/branches/{branch}/databases/{database}", tag = "databases",
    request_body = DatabaseChange,
    responses((status = 200, description = "The database is changed.", body = DatabaseChanged)))]
pub async fn update_database(call: Call) -> Changed<DatabaseChanged> {
    let (old, DatabaseChange { name, owner }) = (call.named("database"), call.body()?);
    let prepare = async {
        check_exists(&call, old).await?;
        if let Some(name) = name.as_ref().filter(|name| *name != old) {
            check_free(&call, name).await?;
        }
        if let Some(owner) = &owner {
            roles::check_exists(&call, owner).await?;
        }
        let (db, _, branch) = call.lock_branch().await?;
        branch.writer()?;
        if name.as_ref().is_some_and(|name| name != old) {
            branch.check_unprotected("given another name for a database")?;
        }
        let steps =
            vec![Step::NoteDatabase { name: old.into() }, Step::AlterDatabase { name: name.clone(), owner: owner.clone() }];
        Ok((db, Plan::on_branch(OperationKind::UpdateDatabase, &branch, steps)))
    };
    let (status, operation) = call.change(prepare).await?;
    let (name, branch) = (name.unwrap_or(old.into()), call.app.db().await?.branch_by_id(operation.branch_id()?).await?);
    let owner = match owner {
        Some(owner) => owner,
        None => {
            let catalog = if branch.is_created { storage::catalog(&call.app, &branch, None).await? } else { Catalog::default() };
            // The database has either name, or an earlier operation has yet to create it.
            let database = find(&catalog, &branch, &name).or_else(|_| find(&catalog, &branch, old));
            database.map(|database| shown(&catalog, database).owner).unwrap_or_default()
        }
    };
    Ok((status, Json(DatabaseChanged { database: Database { name, owner }, operation: operation.shown() })))
}

/// Delete a database
///
/// Its connections end. Within the retention period, a restore of the branch brings it back.
#[utoipa::path(delete, path = "/v1/projects/{project}/branches/{branch}/databases/{database}", tag = "databases",
    responses((status = 200, description = "The database is deleted.", body = Deleted)))]
pub async fn delete_database(call: Call) -> Changed<Deleted> {
    let prepare = async {
        let name = call.named("database");
        check_exists(&call, name).await?;
        let (db, _, branch) = call.lock_branch().await?;
        roles::check_keeps_all(&branch, "database")?;
        Ok((db, Plan::on_branch(OperationKind::DeleteDatabase, &branch, vec![Step::DropDatabase { name: name.into() }])))
    };
    let (status, operation) = call.change(prepare).await?;
    Ok((status, Json(operation.shown_as_deletion())))
}

async fn check_free(call: &Call, name: &str) -> Result<()> {
    names::check_database(name)?;
    match roles::settled(call).await? {
        Some((branch, catalog)) if find(&catalog, &branch, name).is_ok() => Err(sql::database_exists(name)),
        _ => Ok(()),
    }
}

async fn check_exists(call: &Call, name: &str) -> Result<()> {
    match roles::settled(call).await? {
        Some((branch, catalog)) => find(&catalog, &branch, name).map(drop),
        // Postgres would shorten a long name, perhaps to that of another database.
        None => names::check_database(name).map_err(|_| Error::not_found(format!("the branch has no database {}", quoted(name)))),
    }
}

pub fn find<'a>(catalog: &'a Catalog, branch: &rows::Branch, name: &str) -> Result<&'a catalog::Database> {
    let database = catalog.databases.iter().find(|database| database.name == name && !names::is_reserved_database(name));
    database.ok_or_else(|| Error::not_found(format!("branch {} has no database {}", quoted(&branch.name), quoted(name))))
}

fn shown(catalog: &Catalog, database: &catalog::Database) -> Database {
    let owner = catalog.roles.iter().find(|role| role.oid == database.owner);
    Database { name: database.name.clone(), owner: owner.map(|role| role.name.clone()).unwrap_or_default() }
}
