//! The routes of an organisation's members and invitations.

use super::call::Call;
use super::{Changed, created};
use crate::accounts::{Credential, links};
use crate::error::{Error, Result, found, quoted};
use crate::names;
use crate::store::Session;
use crate::values::Time;
use axum::Json;
use ironpage_control_api::*;
use serde::Deserialize;

const MEMBERS: &str = "SELECT m.*, u.email, u.name FROM members m JOIN users u ON u.id = m.user_id WHERE m.organisation_id = $1";
/// For each organisation.
const INVITATIONS_MAX: i64 = 1000;

#[derive(Deserialize)]
struct Row {
    user_id: String,
    email: String,
    name: String,
    role: MemberRole,
    joined_at: Time,
}

/// List an organisation's members
#[utoipa::path(get, path = "/v1/organisations/{organisation}/members", tag = "members", params(Paging),
    responses((status = 200, description = "A page of members.", body = Members)))]
pub async fn list_members(call: Call) -> Result<Json<Members>> {
    let (page, query) = (call.page()?, format!("{MEMBERS} AND u.email > coalesce($2, '') ORDER BY u.email LIMIT $3"));
    let mut rows: Vec<Row> = call.app.db().await?.all(&query, &[&call.named("organisation"), &page.after, &page.rows()]).await?;
    let next_cursor = page.cut(&mut rows, |row| row.email.clone());
    Ok(Json(Members { members: rows.into_iter().map(shown).collect(), next_cursor }))
}

/// Change a member's role
///
/// Only an owner makes or changes owners. With a lower role, the member's open invitations end, and so do higher roles in
/// projects.
#[utoipa::path(patch, path = "/v1/organisations/{organisation}/members/{user}", tag = "members", request_body = MemberChange,
    responses((status = 200, description = "The member.", body = Member)))]
pub async fn update_member(call: Call) -> Result<Json<Member>> {
    let (MemberChange { role }, db) = (call.body()?, call.lock_accounts().await?);
    let member = find(&call, &db, call.named("user")).await?;
    call.scope.require(role.max(member.role), "make or change an owner")?;
    if role < member.role {
        step_down(&call, &db, &member).await?;
        let higher: Vec<_> = MemberRole::ALL.into_iter().filter(|other| *other > role).map(MemberRole::name).collect();
        let statement = "DELETE FROM project_members WHERE organisation_id = $1 AND user_id = $2 AND role = ANY ($3)";
        db.change(statement, &[&call.named("organisation"), &member.user_id, &higher]).await?;
    }
    let statement = "UPDATE members SET role = $3 WHERE organisation_id = $1 AND user_id = $2";
    db.change(statement, &[&call.named("organisation"), &member.user_id, &role.name()]).await?;
    db.commit().await?;
    Ok(Json(shown(Row { role, ..member })))
}

/// Remove a member
///
/// Every member can leave. Removing another needs an admin, or an owner for an owner. The member's own keys and open invitations
/// end. Passwords of Postgres's roles stay as they are.
#[utoipa::path(delete, path = "/v1/organisations/{organisation}/members/{user}", tag = "members",
    responses((status = 200, description = "The member is removed.", body = Done)))]
pub async fn remove_member(call: Call) -> Result<Json<Done>> {
    let (organisation_id, db) = (call.named("organisation"), call.lock_accounts().await?);
    let member = find(&call, &db, call.named("user")).await?;
    if !(matches!(call.caller.credential, Credential::Session { .. }) && call.caller.id == member.user_id) {
        call.scope.require(member.role.max(MemberRole::Admin), "remove this member")?;
    }
    step_down(&call, &db, &member).await?;
    for table in ["keys", "members"] {
        db.change(
            &format!("DELETE FROM {table} WHERE organisation_id = $1 AND user_id = $2"),
            &[&organisation_id, &member.user_id],
        )
        .await?;
    }
    db.commit().await?;
    Ok(Json(Done {}))
}

/// Keeps the last owner, and ends the invitations with which the member could come back in the old role.
async fn step_down(call: &Call, db: &Session, member: &Row) -> Result<()> {
    let organisation_id = call.named("organisation");
    let owners: Vec<Row> = db.all(&format!("{MEMBERS} AND m.role = 'owner' LIMIT 2"), &[&organisation_id]).await?;
    if member.role == MemberRole::Owner && owners.len() == 1 {
        return Err(Error::conflict(format!("{} is the only owner. Make another member an owner first", quoted(&member.email))));
    }
    db.change("DELETE FROM links WHERE organisation_id = $1 AND by_user_id = $2", &[&organisation_id, &member.user_id])
        .await
        .map(drop)
}

async fn find(call: &Call, db: &Session, id_or_email: &str) -> Result<Row> {
    let (query, key) = (format!("{MEMBERS} AND $2 IN (u.id, u.email)"), id_or_email.to_ascii_lowercase());
    let member: Option<Row> = db.first(&query, &[&call.named("organisation"), &key]).await?;
    let member = member.ok_or_else(|| Error::not_found(format!("the organisation has no member {}", quoted(id_or_email))))?;
    call.remarks().target = Some(format!("user {}", member.email));
    Ok(member)
}

fn shown(Row { user_id, email, name, role, joined_at }: Row) -> Member {
    Member { user_id, email, name, role, joined_at: joined_at.0 }
}

#[derive(Deserialize)]
struct InvitationRow {
    id: String,
    sequence: i64,
    email: String,
    role: MemberRole,
    expires_at: Time,
}

/// List open invitations
#[utoipa::path(get, path = "/v1/organisations/{organisation}/invitations", tag = "members", params(Paging),
    responses((status = 200, description = "A page of invitations.", body = Invitations)))]
pub async fn list_invitations(call: Call) -> Result<Json<Invitations>> {
    let (page, db) = (call.page()?, call.app.db().await?);
    let query =
        "SELECT * FROM links WHERE organisation_id = $1 AND expires_at > now() AND sequence > $2 ORDER BY sequence LIMIT $3";
    let mut rows: Vec<InvitationRow> =
        db.all(query, &[&call.named("organisation"), &page.after_number()?.unwrap_or(0), &page.rows()]).await?;
    let next_cursor = page.cut(&mut rows, |row| row.sequence);
    let shown = |InvitationRow { id, email, role, expires_at, .. }| Invitation { id, email, role, expires_at: expires_at.0 };
    Ok(Json(Invitations { invitations: rows.into_iter().map(shown).collect(), next_cursor }))
}

/// Invite a person
///
/// The answer has a one-time link that lasts seven days. Give it to that person yourself.
#[utoipa::path(post, path = "/v1/organisations/{organisation}/invitations", tag = "members", request_body = NewInvitation,
    responses((status = 201, description = "The invitation.", body = InvitationCreated)))]
pub async fn create_invitation(call: Call) -> Changed<InvitationCreated> {
    let NewInvitation { email, role } = call.body()?;
    call.scope.require(role, "invite an owner")?;
    let (email, db) = (names::email(&email)?, call.lock_accounts().await?);
    if found(find(&call, &db, &email).await)?.is_some() {
        return Err(Error::conflict(format!("{} is a member already. Change the member's role instead", quoted(&email))));
    }
    let organisation = db.organisation(call.named("organisation")).await?;
    let query = "SELECT count(*) FROM links WHERE organisation_id = $1 AND expires_at > now()";
    if db.column::<i64>(query, &[&organisation.id]).await?.pop() >= Some(INVITATIONS_MAX) {
        return Err(Error::conflict(format!("the organisation has {INVITATIONS_MAX} open invitations. Delete some first")));
    }
    let links::Made { id, url, expires_at } =
        links::make(&call.app, &db, &call.caller, &email, Some((&organisation.id, role))).await?;
    db.commit().await?;
    created(InvitationCreated { invitation: Invitation { id, email, role, expires_at }, link: url })
}

/// Withdraw an invitation
#[utoipa::path(delete, path = "/v1/organisations/{organisation}/invitations/{invitation}", tag = "members",
    responses((status = 200, description = "Its link no longer works.", body = Done)))]
pub async fn delete_invitation(call: Call) -> Result<Json<Done>> {
    let (id, db) = (call.named("invitation"), call.lock_accounts().await?);
    let query = "SELECT * FROM links WHERE organisation_id = $1 AND id = $2";
    let invitation: Option<InvitationRow> = db.first(query, &[&call.named("organisation"), &id]).await?;
    let invitation = invitation.ok_or_else(|| Error::not_found(format!("the organisation has no invitation {}", quoted(id))))?;
    call.remarks().target = Some(format!("invitation of {}", invitation.email));
    db.change("DELETE FROM links WHERE id = $1", &[&id]).await?;
    db.commit().await?;
    Ok(Json(Done {}))
}
