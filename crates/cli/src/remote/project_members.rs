//! `ironpage project members`, `grant` and `revoke`.

use super::target::Scope;
use crate::error::Result;
use crate::output::text::{quoted, table};
use crate::output::{self, Format};
use ironpage_control_api::{Done, MemberChange, MemberRole, ProjectMember};
use ironpage_control_client::{Method, member};

pub fn list(scope: &Scope<'_>, format: Format) -> Result<()> {
    let members: Vec<ProjectMember> = scope.client().list(&scope.path("members"), "members")?;
    let row = |it: &ProjectMember| [it.email.clone(), it.name.clone(), it.role.to_string(), it.organisation_role.to_string()];
    output::answer(format, &members, || table(["EMAIL", "NAME", "ROLE", "IN THE ORGANISATION"], members.iter().map(row)))
}

/// `None` removes the role that was given for the project.
pub fn set(scope: &Scope<'_>, email: &str, role: Option<MemberRole>, format: Format) -> Result<()> {
    let path = member(&scope.path("members"), email)?;
    let changed: ProjectMember = match role {
        Some(role) => scope.client().send(Method::PUT, &path, &MemberChange { role })?,
        None => scope.client().send(Method::DELETE, &path, &Done {})?,
    };
    output::answer(format, &changed, || {
        format!("{} has the role {} in project {}", quoted(&changed.email), changed.role, quoted(&scope.project.name))
    })
}
