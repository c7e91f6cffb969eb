//! The routes that give members another role in one project.

use super::call::Call;
use crate::error::{Error, Result, quoted};
use crate::store::Session;
use axum::Json;
use ironpage_control_api::*;

/// `$1` is the organisation, and `$2` the project.
const MEMBERS: &str = "SELECT m.user_id, u.email, u.name, coalesce(r.role, m.role) AS role, m.role AS organisation_role, \
        given.role AS project_role \
    FROM members m JOIN users u ON u.id = m.user_id \
    LEFT JOIN project_members given ON given.user_id = m.user_id AND given.project_id = $2 \
    LEFT JOIN project_roles r ON r.user_id = m.user_id AND r.project_id = $2 WHERE m.organisation_id = $1";

/// List the members' roles in a project
#[utoipa::path(get, path = "/v1/projects/{project}/members", tag = "members", params(Paging),
    responses((status = 200, description = "A page of members.", body = ProjectMembers)))]
pub async fn list_project_members(call: Call) -> Result<Json<ProjectMembers>> {
    let (page, query) = (call.page()?, format!("{MEMBERS} AND u.email > coalesce($3, '') ORDER BY u.email LIMIT $4"));
    let (organisation_id, project_id) = (call.named("organisation"), call.named("project"));
    let mut members: Vec<ProjectMember> =
        call.app.db().await?.all(&query, &[&organisation_id, &project_id, &page.after, &page.rows()]).await?;
    let next_cursor = page.cut(&mut members, |member| member.email.clone());
    Ok(Json(ProjectMembers { members, next_cursor }))
}

/// Give a member a role in a project
///
/// In this project, it replaces the member's role in the organisation, whether it is higher or lower. It also limits the member's
/// own keys. Admins and owners of the organisation keep their role.
#[utoipa::path(put, path = "/v1/projects/{project}/members/{user}", tag = "members", request_body = MemberChange,
    responses((status = 200, description = "The member.", body = ProjectMember)))]
pub async fn set_project_role(call: Call) -> Result<Json<ProjectMember>> {
    let (MemberChange { role }, db) = (call.body()?, call.lock_accounts().await?);
    if role == MemberRole::Owner {
        return Err(Error::invalid("only an organisation has owners. The roles in a project are viewer, developer and admin"));
    }
    let (project, member) = (db.lock_project(call.named("project")).await?, find(&call, &db).await?);
    if member.organisation_role >= MemberRole::Admin {
        let (email, role) = (quoted(&member.email), member.organisation_role);
        let why = format!("{email} is an {role} of the organisation, and so of all its projects. Lower that role first");
        return Err(Error::conflict(why));
    }
    let statement =
        "INSERT INTO project_members VALUES ($1, $2, $3, $4) ON CONFLICT (project_id, user_id) DO UPDATE SET role = $4";
    db.change(statement, &[&project.id, &project.organisation_id, &member.user_id, &role.name()]).await?;
    finish(&call, db).await
}

/// Remove a member's role in a project
///
/// The member's role in the organisation then counts in this project again.
#[utoipa::path(delete, path = "/v1/projects/{project}/members/{user}", tag = "members",
    responses((status = 200, description = "The member.", body = ProjectMember)))]
pub async fn remove_project_role(call: Call) -> Result<Json<ProjectMember>> {
    let db = call.lock_accounts().await?;
    let statement = "DELETE FROM project_members WHERE project_id = $1 AND user_id = $2";
    db.change(statement, &[&call.named("project"), &find(&call, &db).await?.user_id]).await?;
    finish(&call, db).await
}

async fn finish(call: &Call, db: Session) -> Result<Json<ProjectMember>> {
    let member = find(call, &db).await?;
    db.commit().await?;
    Ok(Json(member))
}

async fn find(call: &Call, db: &Session) -> Result<ProjectMember> {
    let (query, user) = (format!("{MEMBERS} AND $3 IN (u.id, u.email)"), call.named("user"));
    let member = db.first(&query, &[&call.named("organisation"), &call.named("project"), &user.to_ascii_lowercase()]).await?;
    let missing = || Error::not_found(format!("the organisation has no member {}. Invite that person first", quoted(user)));
    let member: ProjectMember = member.ok_or_else(missing)?;
    call.remarks().target = Some(format!("user {}", member.email));
    Ok(member)
}
