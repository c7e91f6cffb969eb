//! `ironpage role ...` and `ironpage database ...`. Each branch has its own roles and databases.

use super::target::Scope;
use crate::arguments::catalog::{DatabaseCommand, Request, RoleCommand};
use crate::error::Result;
use crate::output::text::{quoted, table, with_fields, yes_no};
use crate::output::{self, Format};
use ironpage_control_api::{Branch, Database, DatabaseChanged, NewDatabase, NewRole, Role, RoleChange, RoleChanged};
use ironpage_control_client::member;
use ironpage_endpoint::progress;
use serde_json::json;

pub fn role(scope: &Scope<'_>, request: &Request<RoleCommand>) -> Result<()> {
    let (branch, format) = (scope.branch_or_current(request.branch.as_deref())?, Format::of(request.json));
    let path = scope.branch_path(&branch, "roles");
    let change_membership = |name: &str, change: RoleChange, article: &str, role: &str| {
        let changed: RoleChanged = scope.client().patch(&member(&path, name)?, &change)?;
        output::answer(format, &changed.role, || {
            format!("role {} is {article} member of {} on {}", quoted(name), quoted(role), scope.in_words(&branch))
        })
    };
    let changed: RoleChanged = match &request.subcommand {
        RoleCommand::Create { name, superuser, no_login, member_of } => {
            let (superuser, can_login) = (superuser.then_some(true), no_login.then_some(false));
            let new = NewRole { name: name.clone(), password: None, superuser, can_login, member_of: member_of.clone() };
            let created: RoleChanged = scope.client().post(&path, &new)?;
            if *no_login {
                return output::answer(format, &created.role, || {
                    format!("made role {} on {}", quoted(name), scope.in_words(&branch))
                });
            }
            created
        }
        RoleCommand::Grant { role, to } => {
            return change_membership(to, RoleChange { grant: vec![role.clone()], ..RoleChange::default() }, "a", role);
        }
        RoleCommand::Revoke { role, from } => {
            return change_membership(
                from,
                RoleChange { revoke: vec![role.clone()], ..RoleChange::default() },
                "no direct",
                role,
            );
        }
        RoleCommand::ResetPassword { name } => {
            let changed = scope
                .client()
                .patch(&member(&path, name)?, &RoleChange { reset_password: Some(true), ..RoleChange::default() })?;
            if scope.is_checked_out(&branch) {
                progress::line("if .env has this role, run `ironpage link` in its directory to update it");
            }
            changed
        }
        RoleCommand::Delete { name } => return delete(scope, &branch, ("role", &path), name, format),
        RoleCommand::List => {
            let roles = roles(scope, &branch)?;
            let row = |role: &Role| {
                let [a, b, c, d] = [role.can_login, role.superuser, role.can_create_databases, role.has_password].map(yes_no);
                [role.name.clone(), a, b, c, d]
            };
            let head = ["NAME", "LOGIN", "SUPERUSER", "CREATEDB", "PASSWORD"];
            return output::answer(format, &roles, || table(head, roles.iter().map(row)));
        }
    };
    if format == Format::People {
        progress::line(&format!("role {} on {} has this password:", quoted(&changed.role.name), scope.in_words(&branch)));
    }
    let answer = with_fields(&changed.role, json!({ "password": changed.password }));
    output::answer(format, &answer, || changed.password.unwrap_or_default())
}

pub fn database(scope: &Scope<'_>, request: &Request<DatabaseCommand>) -> Result<()> {
    let (branch, format) = (scope.branch_or_current(request.branch.as_deref())?, Format::of(request.json));
    let path = scope.branch_path(&branch, "databases");
    match &request.subcommand {
        DatabaseCommand::Create { name, owner } => {
            let created: DatabaseChanged =
                scope.client().post(&path, &NewDatabase { name: name.clone(), owner: owner.clone() })?;
            output::answer(format, &created.database, || {
                let owner = quoted(&created.database.owner);
                format!("made database {} on {}, owned by role {owner}", quoted(name), scope.in_words(&branch))
            })
        }
        DatabaseCommand::Delete { name } => delete(scope, &branch, ("database", &path), name, format),
        DatabaseCommand::List => {
            let all = databases(scope, &branch)?;
            output::answer(format, &all, || table(["NAME", "OWNER"], all.iter().map(|one| [one.name.clone(), one.owner.clone()])))
        }
    }
}

fn delete(scope: &Scope<'_>, branch: &Branch, (noun, collection): (&str, &str), name: &str, format: Format) -> Result<()> {
    scope.client().delete(&member(collection, name)?)?;
    output::deleted(format, name, || format!("{noun} {} is deleted from {}", quoted(name), scope.in_words(branch)))
}

pub fn roles(scope: &Scope<'_>, branch: &Branch) -> Result<Vec<Role>> {
    Ok(scope.client().list(&scope.branch_path(branch, "roles"), "roles")?)
}

pub fn databases(scope: &Scope<'_>, branch: &Branch) -> Result<Vec<Database>> {
    Ok(scope.client().list(&scope.branch_path(branch, "databases"), "databases")?)
}
