//! The routes of roles. They have no table: the branch's catalog says which exist.

use super::Changed;
use super::call::Call;
use crate::error::{Error, Result, found, quoted};
use crate::operation::{self, Plan, Step};
use crate::passwords::{self, Found};
use crate::store::rows;
use crate::{names, storage};
use axum::Json;
use ironpage_control_api::*;
use ironpage_storage_api::catalog::{self, Catalog};

/// List a branch's roles
///
/// This does not start the endpoint.
#[utoipa::path(get, path = "/v1/projects/{project}/branches/{branch}/roles", tag = "roles", params(Paging),
    responses((status = 200, description = "A page of roles.", body = Roles)))]
pub async fn list_roles(call: Call) -> Result<Json<Roles>> {
    let (page, (_, catalog)) = (call.page()?, present(&call).await?);
    let wanted =
        catalog.roles.iter().filter(|role| !names::is_reserved_role(&role.name) && Some(&role.name) > page.after.as_ref());
    let mut roles: Vec<_> = wanted.map(shown).collect();
    roles.sort_by(|one, other| one.name.cmp(&other.name));
    let next_cursor = page.cut(&mut roles, |role| role.name.clone());
    Ok(Json(Roles { roles, next_cursor }))
}

/// Create a role
#[utoipa::path(post, path = "/v1/projects/{project}/branches/{branch}/roles", tag = "roles", request_body = NewRole,
    responses((status = 201, description = "The role exists.", body = RoleChanged)))]
pub async fn create_role(call: Call) -> Changed<RoleChanged> {
    let NewRole { name, password, superuser, can_login, member_of } = call.body()?;
    let can_login = can_login != Some(false);
    let prepare = async {
        names::check_role(&name)?;
        member_of.iter().try_for_each(|role| names::check_granted_role(role))?;
        if !can_login && (password.is_some() || superuser == Some(true)) {
            return Err(Error::invalid("a role that cannot log in has no password, and is no superuser"));
        }
        let superuser = may_be_superuser(&call, superuser)?;
        if let Some((branch, catalog)) = settled(&call).await?
            && find(&catalog, &branch, &name).is_ok()
        {
            return Err(Error::new(
                Code::RoleExists,
                format!("branch {} already has a role {}", quoted(&branch.name), quoted(&name)),
            ));
        }
        let (db, _, branch) = call.lock_branch().await?;
        branch.writer()?;
        let (name, member_of) = (name.clone(), member_of.clone());
        let steps = if can_login {
            let verifier = passwords::add(&call.app, &db, &branch.id, &name, password.as_deref()).await?;
            vec![Step::CreateRole { name, verifier, superuser, member_of }]
        } else {
            vec![Step::CheckNoRole { name: name.clone() }, Step::CreateRoleWithoutLogin { name, member_of }]
        };
        Ok((db, Plan::on_branch(OperationKind::CreateRole, &branch, steps)))
    };
    let (status, operation) = call.change(prepare).await?;
    let role =
        Role { can_login, can_create_databases: can_login, has_password: false, ..new_role(&name, superuser == Some(true)) };
    Ok((status, Json(changed(&call, &operation, role).await?)))
}

/// Get a role
///
/// The route `connection` gives its password.
#[utoipa::path(get, path = "/v1/projects/{project}/branches/{branch}/roles/{role}", tag = "roles",
    responses((status = 200, description = "The role.", body = Role)))]
pub async fn get_role(call: Call) -> Result<Json<Role>> {
    let (branch, catalog) = present(&call).await?;
    Ok(Json(shown(find(&catalog, &branch, call.named("role"))?)))
}

/// Change a role's password or memberships
#[utoipa::path(patch, path = "/v1/projects/{project}/branches/{branch}/roles/{role}", tag = "roles", request_body = RoleChange,
    responses((status = 200, description = "The change applies.", body = RoleChanged)))]
pub async fn update_role(call: Call) -> Changed<RoleChanged> {
    let name = call.named("role");
    let prepare = async {
        let RoleChange { password, reset_password, grant, revoke } = call.body()?;
        let changes_memberships = !grant.is_empty() || !revoke.is_empty();
        if [password.is_some(), reset_password == Some(true), changes_memberships].into_iter().filter(|is| *is).count() != 1 {
            return Err(Error::invalid("give either password, or reset_password with true, or grant and revoke"));
        }
        grant.iter().chain(&revoke).try_for_each(|role| names::check_granted_role(role))?;
        check_exists(&call, name).await?;
        let (db, _, branch) = call.lock_branch().await?;
        branch.writer()?;
        let step = if changes_memberships {
            Step::ChangeMemberships { name: name.into(), grant, revoke }
        } else {
            Step::SetPassword {
                name: name.into(),
                verifier: passwords::add(&call.app, &db, &branch.id, name, password.as_deref()).await?,
            }
        };
        Ok((db, Plan::on_branch(OperationKind::UpdateRole, &branch, vec![step])))
    };
    let (status, operation) = call.change(prepare).await?;
    let branch = call.app.db().await?.branch_by_id(operation.branch_id()?).await?;
    let catalog = if branch.is_created { storage::catalog(&call.app, &branch, None).await? } else { Catalog::default() };
    let role = found(find(&catalog, &branch, name))?.map_or_else(|| new_role(name, false), shown);
    Ok((status, Json(changed(&call, &operation, role).await?)))
}

/// Delete a role
///
/// Refused while the role owns a database or other objects, or has privileges on them.
#[utoipa::path(delete, path = "/v1/projects/{project}/branches/{branch}/roles/{role}", tag = "roles",
    responses((status = 200, description = "The role is deleted.", body = Deleted)))]
pub async fn delete_role(call: Call) -> Changed<Deleted> {
    let prepare = async {
        let name = call.named("role");
        check_exists(&call, name).await?;
        let (db, _, branch) = call.lock_branch().await?;
        check_keeps_all(&branch, "role")?;
        Ok((db, Plan::on_branch(OperationKind::DeleteRole, &branch, vec![Step::DropRole { name: name.into() }])))
    };
    let (status, operation) = call.change(prepare).await?;
    Ok((status, Json(operation.shown_as_deletion())))
}

/// Refuses to delete a role or a database where that is not possible.
pub fn check_keeps_all(branch: &rows::Branch, what: &str) -> Result<()> {
    if branch.protected {
        let name = quoted(&branch.name);
        let message = format!("branch {name} is protected, so no {what} of it can be deleted. Set protected to false first");
        return Err(Error::new(Code::Protected, message));
    }
    branch.writer().map(drop)
}

pub fn may_be_superuser(call: &Call, wanted: Option<bool>) -> Result<bool> {
    if wanted == Some(true) && !call.caller.is_administrator {
        let why = "only an administrator of the server can create a superuser, because that can run programs on the server";
        return Err(Error::new(Code::Forbidden, why));
    }
    if wanted == Some(true) && !call.app.settings.is_isolated {
        return Err(Error::invalid(
            "this server allows no superusers, because its endpoints share one system user. Run `ironpage up --control` as root to isolate them",
        ));
    }
    Ok(wanted == Some(true))
}

/// The branch that the path names, with its roles and databases.
pub async fn present(call: &Call) -> Result<(rows::Branch, Catalog)> {
    let (_, branch) = call.branch().await?;
    branch.check_created()?;
    let catalog = storage::catalog(&call.app, &branch, None).await?;
    Ok((branch, catalog))
}

/// The same, unless unfinished operations may still change them. Then only the operation can tell whether a request fits.
pub async fn settled(call: &Call) -> Result<Option<(rows::Branch, Catalog)>> {
    let (project, branch) = call.branch().await?;
    let query = "SELECT id FROM unfinished WHERE project_id = $1 AND branch_id = $2 LIMIT 1";
    let is_settled =
        branch.is_created && call.app.db().await?.column::<String>(query, &[&project.id, &branch.id]).await?.is_empty();
    if is_settled { present(call).await.map(Some) } else { Ok(None) }
}

pub async fn check_exists(call: &Call, name: &str) -> Result<()> {
    match settled(call).await? {
        Some((branch, catalog)) => find(&catalog, &branch, name).map(drop),
        // Postgres would shorten a long name, perhaps to that of another role.
        None => names::check_role(name).map_err(|_| Error::not_found(format!("the branch has no role {}", quoted(name)))),
    }
}

pub fn find<'a>(catalog: &'a Catalog, branch: &rows::Branch, name: &str) -> Result<&'a catalog::Role> {
    let role = catalog.roles.iter().find(|role| role.name == name && !names::is_reserved_role(name));
    role.ok_or_else(|| Error::not_found(format!("branch {} has no role {}", quoted(&branch.name), quoted(name))))
}

async fn changed(call: &Call, operation: &operation::Row, role: Role) -> Result<RoleChanged> {
    let Some(Step::CreateRole { verifier, .. } | Step::SetPassword { verifier, .. }) = operation.steps.first() else {
        return Ok(RoleChanged { role, password: None, operation: operation.shown() });
    };
    let password = match passwords::find(&call.app, operation.branch_id()?, &role.name, Some(verifier)).await? {
        Found::Known(known) if !super::connection::is_withheld(call, &operation.project_id, &known).await? => {
            Some(known.password)
        }
        Found::Known(_) | Found::Unknown => None,
        Found::Unreadable(message) => return Err(Error::conflict(message)),
    };
    let role = Role { has_password: true, ..role };
    Ok(RoleChanged { role, password, operation: operation.shown() })
}

fn new_role(name: &str, superuser: bool) -> Role {
    Role { name: name.into(), superuser, can_login: true, can_create_databases: true, has_password: true }
}

fn shown(role: &catalog::Role) -> Role {
    Role {
        name: role.name.clone(),
        superuser: role.superuser,
        can_login: role.can_login,
        can_create_databases: role.create_databases,
        has_password: role.verifier.is_some(),
    }
}
