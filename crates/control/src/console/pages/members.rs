//! An organisation's members and invitations, and the members' roles in a project.

use super::places;
use crate::console::frame::{Frame, Page};
use crate::console::text;
use crate::console::visit::{Done, Visit, unknown_form};
use askama::Template;
use axum::http::Method;
use ironpage_control_api::{Invitation, InvitationCreated, Member, MemberRole, ProjectMember};
use serde_json::{Value, json};

pub async fn members(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "members.html")]
    struct Shown<'a> {
        f: &'a Frame,
        members: Vec<Member>,
        invitations: Vec<Invitation>,
        own_id: String,
    }
    let ((mut f, organisation, path), api, form) = (places::organisation(&visit).await?, &visit.api, &visit.form);
    let (members, invitations, id) = (format!("{path}/members"), format!("{path}/invitations"), text::escaped(form.text("id")));
    let own_id = f.me.as_ref().map(|me| me.id.clone()).unwrap_or_default();
    let work = async {
        match visit.action() {
            "invite" => {
                let new = json!({ "email": form.text("email"), "role": form.text("role") });
                let made: InvitationCreated = api.send(Method::POST, &invitations, new).await?;
                let said = format!(
                    "Give this link to {}. It works once, for seven days, and is not shown again.",
                    made.invitation.email
                );
                Ok(Done::saying(said).with_secret(&made.link))
            }
            "withdraw" => {
                api.send::<Value>(Method::DELETE, &format!("{invitations}/{id}"), Value::Null).await?;
                Ok(Done::saying("The invitation is withdrawn."))
            }
            "role" => {
                let member: Member =
                    api.send(Method::PATCH, &format!("{members}/{id}"), json!({ "role": form.text("role") })).await?;
                Ok(Done::saying(format!("{} now has the role {}.", member.email, member.role)))
            }
            "remove" => {
                api.send::<Value>(Method::DELETE, &format!("{members}/{id}"), Value::Null).await?;
                Ok(match id == own_id {
                    true => Done::saying(format!("You have left {}.", organisation.name)).at("/organisations".into()),
                    false => Done::saying("The member is removed. Reset the passwords of database roles that this person knows."),
                })
            }
            _ => unknown_form(),
        }
    };
    visit.act(&mut f, work).await?;
    let invitations = if f.is_admin() { api.list(&invitations, "invitations").await? } else { Vec::new() };
    f.show(Shown { f: &f, members: api.list(&members, "members").await?, invitations, own_id })
}

pub async fn of_project(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "project_members.html")]
    struct Shown<'a> {
        f: &'a Frame,
        members: Vec<ProjectMember>,
    }
    let ((mut f, project, path), api, form) = (places::project(&visit).await?, &visit.api, &visit.form);
    let members = format!("{path}/members");
    let work = async {
        let one = format!("{members}/{}", text::escaped(form.text("id")));
        let member: ProjectMember = match visit.action() {
            "role" => api.send(Method::PUT, &one, json!({ "role": form.text("role") })).await?,
            "remove" => api.send(Method::DELETE, &one, Value::Null).await?,
            _ => return unknown_form(),
        };
        Ok(Done::saying(format!("{} now has the role {} in {}.", member.email, member.role, project.name)))
    };
    visit.act(&mut f, work).await?;
    f.show(Shown { f: &f, members: api.list(&members, "members").await? })
}
