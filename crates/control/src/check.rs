//! The checker: compares the tables with the storage and with the agent's definitions, both ways. It changes nothing.

use crate::app::App;
use crate::error::{Result, found, quoted};
use crate::store::rows;
use crate::{definitions, names, storage};
use ironpage_agent_wire::METADATA;
use ironpage_control_api::{Check, Difference, DifferenceKind, ProjectState};
use ironpage_endpoint::lease;
use ironpage_storage_api::{BranchState, Kind};
use std::collections::BTreeSet;

/// Differences, each with the id of its project.
#[derive(Default)]
struct Findings(Vec<(String, Difference)>);

impl Findings {
    fn add(&mut self, project_id: &str, kind: DifferenceKind, object: &str, message: String) {
        self.0.push((project_id.into(), Difference { kind, object: object.into(), message }));
    }
}

pub async fn run(app: &App) -> Result<Check> {
    use DifferenceKind::*;
    let db = app.db().await?;
    // A project is compared only if all its operations had ended by now. A request's transaction takes less than five minutes,
    // so an operation that commits later is among the recent ones.
    let recently: Vec<String> = db.column("SELECT now() - interval '5 min'", &[]).await?;
    let ended = "SELECT id FROM operations WHERE finished_at > $1::text::timestamptz";
    let ended: Vec<String> = db.column(ended, &[&recently.first()]).await?;
    let projects: Vec<rows::Project> = db.all("SELECT * FROM stored_projects", &[]).await?;
    let endpoints: Vec<rows::Endpoint> = db.all(rows::ENDPOINTS, &[]).await?;
    drop(db);

    let mut findings = Findings::default();
    let mut tenants = storage::ask_cluster(app, |api| api.tenants()).await?;
    // Tenants with other names belong to the cluster's owner.
    tenants.retain(|tenant| tenant.state != BranchState::Deleting && names::is_id("pr", &tenant.name));
    for project in &projects {
        let (id, name) = (&project.id, quoted(&project.name));
        if project.state == ProjectState::Creating && app.db().await?.branches(id).await?.iter().any(rows::Branch::awaits_data) {
            tenants.retain(|tenant| tenant.name != *id);
            continue;
        }
        if project.state != ProjectState::Ready {
            findings.add(id, Unfinished, id, format!("project {name} ({id}) is unfinished, but no operation works on it"));
        }
        let Some(index) = tenants.iter().position(|tenant| tenant.name == *id) else {
            findings.add(id, Missing, id, format!("the storage has no tenant {id} for project {name}"));
            continue;
        };
        if tenants.swap_remove(index).history_seconds != Some(project.history_seconds.into()) {
            findings.add(id, Differs, id, format!("the storage has another retention period for project {name} ({id})"));
        }
        compare_branches(app, project, &mut findings).await?;
    }
    for tenant in tenants {
        let name = &tenant.name;
        findings.add(name, Unknown, name, format!("the storage has a tenant {name} that belongs to no project"));
    }

    let mut defined = definitions::defined(app).await?;
    defined.remove(METADATA);
    for endpoint in &endpoints {
        let (project_id, id) = (&endpoint.project_id, &endpoint.id);
        match defined.remove(id) {
            None => findings.add(project_id, Missing, id, format!("the agent does not know endpoint {id}")),
            Some(definition) if definition != definitions::of(app, endpoint)? => {
                findings.add(project_id, Differs, id, format!("the agent has another definition of endpoint {id}"));
            }
            Some(_) => {}
        }
        if !endpoint.is_created {
            findings.add(project_id, Unfinished, id, format!("endpoint {id} is unfinished, but no operation works on it"));
        }
    }
    for (id, definition) in defined {
        findings.add(&definition.tenant, Unknown, &id, format!("the agent has an endpoint {id} that the tables do not know"));
    }

    let query = "SELECT project_id FROM operations \
        WHERE finished_at IS NULL OR (finished_at > $1::text::timestamptz AND id <> ALL ($2))";
    let busy: BTreeSet<String> = app.db().await?.column(query, &[&recently.first(), &ended]).await?.into_iter().collect();
    let settled = findings.0.into_iter().filter(|(project_id, _)| !busy.contains(project_id));
    Ok(Check { differences: settled.map(|(_, difference)| difference).collect(), skipped_projects: busy.into_iter().collect() })
}

async fn compare_branches(app: &App, project: &rows::Project, findings: &mut Findings) -> Result<()> {
    use DifferenceKind::*;
    let rows = app.db().await?.stored_branches(&project.id).await?;
    let mut stored = found(storage::branches(app, &project.id).await)?.unwrap_or_default();
    let endpoints = app.db().await?.endpoints_below(&project.id, std::slice::from_ref(&project.id)).await?;
    let is_held = |name: &str| endpoints.iter().any(|endpoint| name.strip_prefix(lease::PREFIX) == Some(&endpoint.id));
    stored.retain(|branch| match branch.kind {
        // A snapshot holds the moment of a read-only endpoint, or expires by itself.
        Kind::Snapshot => branch.expires_at_us.is_none() && !is_held(&branch.name),
        kind => kind != Kind::Archive,
    });
    let (project_id, project) = (&project.id, quoted(&project.name));
    for row in &rows {
        if row.awaits_data() {
            stored.retain(|branch| branch.name != row.storage_name);
            continue;
        }
        let (id, name) = (&row.id, format!("branch {} ({}) of project {project}", quoted(&row.name), row.id));
        if !row.is_created {
            findings.add(project_id, Unfinished, id, format!("{name} is unfinished, but no operation works on it"));
        }
        let parent =
            rows.iter().find(|parent| row.stored_parent_id.as_ref() == Some(&parent.id)).map(|parent| &parent.storage_name);
        match stored.iter().position(|branch| branch.name == row.storage_name).map(|index| stored.swap_remove(index)) {
            None => findings.add(project_id, Missing, id, format!("the storage does not have {name}")),
            Some(branch) if branch.parent.as_ref() != parent => {
                findings.add(project_id, Differs, id, format!("the storage has another parent for {name}"));
            }
            Some(_) => {}
        }
    }
    for branch in stored {
        let message =
            format!("the storage has a branch '{}' in tenant {project_id} that project {project} does not know", branch.name);
        findings.add(project_id, Unknown, &branch.name, message);
    }
    Ok(())
}
