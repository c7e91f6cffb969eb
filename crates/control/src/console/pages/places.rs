//! The groups of pages: those of the server, an organisation, a project and a branch. Each group has its tabs.
//!
//! A page of an object has the object's path in the API, without `/v1`.

use crate::console::frame::{Frame, Refusal};
use crate::console::text;
use crate::console::visit::Visit;
use ironpage_control_api::{Branch, Endpoint, EndpointKind, MemberRole, Organisation, Origin, Project, Quotas};

pub async fn server(visit: &Visit) -> Result<Frame, Refusal> {
    let tabs =
        [("Users", ""), ("Machines", "/machines"), ("Audit log", "/audit"), ("Prices", "/prices"), ("Settings", "/settings")];
    Ok(Frame { tabs: below("/server", tabs), role: MemberRole::Owner, ..visit.frame("Server").await? })
}

pub async fn organisation(visit: &Visit) -> Result<(Frame, Organisation, String), Refusal> {
    let mut f = visit.frame("").await?;
    let organisation = enter(visit, &mut f, &visit.named("organisation")).await?;
    let path = format!("/organisations/{}", organisation.id);
    f.tabs = below(&path, [("Projects", ""), ("Members", "/members"), ("Keys", "/keys"), ("Usage", "/usage")]);
    f.tabs.extend(below(&path, [("Audit log", "/audit")]).into_iter().filter(|_| organisation.role >= MemberRole::Admin));
    f.tabs.extend(below(&path, [("Settings", "/settings")]).into_iter().filter(|_| organisation.role == MemberRole::Owner));
    Ok((f, organisation, path))
}

pub async fn project(visit: &Visit) -> Result<(Frame, Project, String), Refusal> {
    let mut f = visit.frame("").await?;
    let project: Project = visit.api.get(&format!("/projects/{}", visit.named("project"))).await?;
    let organisation = enter(visit, &mut f, &project.organisation_id).await?;
    let path = format!("/projects/{}", project.id);
    descend(&mut f, format!("/organisations/{}", organisation.id), &project.name);
    f.role = project.role.unwrap_or(organisation.role);
    f.tabs = below(&path, [("Branches", ""), ("Usage", "/usage")]);
    if f.is_admin() {
        f.tabs.extend(below(&path, [("Members", "/members"), ("Settings", "/settings")]));
    }
    Ok((f, project, path))
}

pub async fn branch(visit: &Visit) -> Result<(Frame, Branch, String), Refusal> {
    let (mut f, _, above) = project(visit).await?;
    let branch: Branch = visit.api.get(&format!("{above}/branches/{}", visit.named("branch"))).await?;
    let path = format!("{above}/branches/{}", branch.id);
    descend(&mut f, above, &branch.name);
    // The pages offer only what the API will allow.
    if branch.protected && !f.is_admin() {
        f.role = MemberRole::Viewer;
    }
    let tabs = [
        ("Overview", ""),
        ("SQL", "/sql"),
        ("Tables", "/tables"),
        ("Queries", "/queries"),
        ("Log", "/log"),
        ("Metrics", "/metrics"),
        ("Schema diff", "/schema"),
        ("Roles and databases", "/roles"),
        ("Masking", "/masking"),
        ("Restore", "/restore"),
        ("Settings", "/settings"),
    ];
    let is_followed = branch.origin == Some(Origin::Follow);
    let is_offered = |(label, _): &(&str, &str)| match *label {
        "SQL" | "Tables" | "Queries" | "Log" | "Restore" => f.is_developer() && !is_followed,
        "Schema diff" | "Masking" | "Settings" => f.is_developer(),
        _ => true,
    };
    f.tabs = below(&path, tabs.into_iter().filter(is_offered));
    Ok((f, branch, path))
}

/// The endpoint that the query names, or else the read-write one, or else the first.
pub fn chosen_endpoint<'a>(visit: &Visit, all: &'a [Endpoint]) -> Option<&'a Endpoint> {
    all.iter().min_by_key(|it| (it.id != visit.query.text("endpoint"), it.kind != EndpointKind::ReadWrite))
}

/// The first is the default of [`chosen_endpoint`].
pub fn endpoint_choices(all: &[Endpoint]) -> Vec<(String, String)> {
    let (writer, others): (Vec<_>, Vec<_>) = all.iter().partition(|it| it.kind == EndpointKind::ReadWrite);
    writer.iter().chain(&others).map(|it| (it.id.clone(), format!("{}, {}", it.id, text::word(it.kind)))).collect()
}

/// Adds what the quotas of this organisation or project have to say. A page is useful without that.
pub async fn warn_of_quotas(visit: &Visit, f: &mut Frame, path: &str) {
    let Ok(Quotas { quotas, warnings, .. }) = visit.api.get(&format!("{path}/quotas")).await else { return };
    f.warnings
        .extend(warnings.iter().chain(quotas.iter().flat_map(|quota| &quota.message)).map(|warning| text::sentence(warning)));
}

async fn enter(visit: &Visit, f: &mut Frame, organisation: &str) -> Result<Organisation, Refusal> {
    let organisation: Organisation = visit.api.get(&format!("/organisations/{organisation}")).await?;
    (f.title, f.role) = (organisation.name.clone(), organisation.role);
    Ok(organisation)
}

/// The present title becomes a link to `path`.
fn descend(f: &mut Frame, path: String, title: &str) {
    let label = std::mem::replace(&mut f.title, title.into());
    f.crumbs.push((label, path));
}

fn below(path: &str, tabs: impl IntoIterator<Item = (&'static str, &'static str)>) -> Vec<(&'static str, String)> {
    tabs.into_iter().map(|(label, end)| (label, format!("{path}{end}"))).collect()
}
