//! `ironpage status` for a control plane: its projects, their endpoints, and what is wrong.

use super::target::{Scope, Target};
use super::{branch_list, endpoint, project};
use crate::error::{Result, unless};
use crate::output::health::{Health, verdict};
use crate::output::text::{quoted, word};
use crate::output::{self, Format};
use ironpage_cluster::status::replicas::{LAG_MAX, REPORT_TIME};
use ironpage_control_api::{
    Branch, BranchState, Code, Endpoint, EndpointKind, EndpointState, Operations, Outages, Project, Server,
};
use ironpage_control_client::{Error as ControlError, with_query};
use ironpage_endpoint::escape::printable;
use serde_json::{Value, json};
use std::time::Duration;

/// Shows the chosen project, or else all.
pub fn status(target: &Target, format: Format) -> Result<Health> {
    let server: Server = target.client.get("/v1/server")?;
    let chosen = target.chosen_project(None)?;
    let projects = chosen.clone().map_or_else(|| target.projects(), |project| Ok(vec![project]))?;
    let proxy = format!("{}:{}", server.proxy_host, server.proxy_port);
    let mut text = printable(&format!("control plane {} (Ironpage {}), SQL proxy {proxy}", target.client.url, server.version));
    let outages = outages(target, chosen.as_ref());
    let is_probed = outages.is_some();
    let (mut branches, mut endpoints, mut problems) = (Vec::new(), Vec::new(), outages.unwrap_or_default());
    let mut storage_answers = true;
    for project in &projects {
        let scope = Scope { target, project: project.clone() };
        // The project may have been deleted since it was listed.
        let found = unless(Code::NotFound, scope.branches().and_then(|branches| Ok((branches, endpoint::all(&scope)?))))?;
        let Some((its_branches, its_endpoints)) = found else { continue };
        let name = quoted(&project.name);
        text += &format!("\n\nproject {name} ({}), branches: {}", project.id, its_branches.len());
        for branch in &its_branches {
            if scope.is_checked_out(branch) {
                text += &format!(", checked out: {}", quoted(&branch.name));
            }
            branches.push(branch_list::as_json(&scope, branch));
        }
        text += &format!("\n{}", endpoint::in_table(&its_endpoints));
        for down in its_endpoints.iter().filter(|one| matches!(one.state, EndpointState::Failed | EndpointState::Unknown)) {
            let why = down.message.as_deref().unwrap_or("run `ironpage status --dir DIR` on the server");
            problems.push(format!("endpoint {} of project {name} has the state {}: {why}", down.id, word(down.state)));
        }
        problems.extend(replica_problems(&scope, &its_endpoints)?);
        endpoints.extend(its_endpoints);
        // Each further request to a silent storage would wait for its time limit.
        if storage_answers {
            match storage_problems(&scope, &its_branches) {
                Ok(found) => problems.extend(found),
                Err(error) => {
                    storage_answers = false;
                    problems.push(format!("the storage of project {name} does not answer: {error}"));
                }
            }
        }
    }
    let is_shown = |id: &String| projects.iter().any(|project| project.id == *id);
    for operation in target.client.get::<Operations>("/v1/operations")?.operations {
        if let Some(error) = operation.error.filter(|_| !operation.state.has_ended() && is_shown(&operation.project_id)) {
            problems.push(format!("operation {} ({}) is being retried: {}", operation.id, word(operation.kind), error.message));
        }
    }
    if projects.is_empty() {
        text += "\nthere is no project yet: `ironpage project create NAME` makes one";
    }
    let answer = json!({
        "url": target.client.url.to_string(),
        "server": server,
        "projects": projects.iter().map(project::as_json).collect::<Vec<_>>(),
        "branches": branches,
        "endpoints": endpoints,
        "problems": problems,
    });
    let first = if problems.is_empty() && !is_probed {
        "no endpoint or operation has failed; only `ironpage status` on the server checks the processes".into()
    } else {
        let subject = match (&chosen, problems.len()) {
            (Some(project), _) => format!("project {}", quoted(&project.name)),
            // The server may have problems that concern none of these projects.
            (None, 0) if !projects.is_empty() => "every project".into(),
            (None, _) => "the server".into(),
        };
        verdict(&subject, problems.len())
    };
    let first = problems.iter().fold(first, |lines, problem| lines + "\nproblem: " + &printable(problem));
    output::answer(format, &answer, || format!("{first}\n{text}"))?;
    Ok(if problems.is_empty() { Health::Good } else { Health::Bad })
}

/// A replica that has just started may not have reported its lag yet, so it gets a second look.
fn replica_problems(scope: &Scope<'_>, endpoints: &[Endpoint]) -> Result<Vec<String>> {
    let is_unreported =
        |it: &&Endpoint| it.kind == EndpointKind::Replica && it.state == EndpointState::Running && it.lag.is_none();
    let said =
        |replica: &Endpoint, what: &str| format!("replica {} of project {} {what}", replica.id, quoted(&scope.project.name));
    let mut problems = Vec::from_iter(endpoints.iter().filter_map(|replica| {
        let lag = Duration::from_millis(replica.lag.as_ref()?.milliseconds);
        (lag > LAG_MAX)
            .then(|| said(replica, &format!("may be {} s behind. A stop and a start begin at the newest state", lag.as_secs())))
    }));
    let silent = Vec::from_iter(endpoints.iter().filter(is_unreported).map(|replica| &replica.id));
    if !silent.is_empty() {
        std::thread::sleep(REPORT_TIME);
        let again = unless(Code::NotFound, endpoint::all(scope))?.unwrap_or_default();
        let still = again.iter().filter(is_unreported).filter(|replica| silent.contains(&&replica.id));
        problems.extend(still.map(|replica| said(replica, "runs, but its lag is unknown, so it may show an old state")));
    }
    Ok(problems)
}

/// What the server's probes find. `None` if the server is of an earlier release, which has none.
fn outages(target: &Target, project: Option<&Project>) -> Option<Vec<String>> {
    let path = with_query("/v1/outages", [("project", project.map(|project| project.id.as_str()))]);
    let with_way_out = |what| format!("{what}. `ironpage status --dir DIR` on the server says what to do");
    Some(match unless(Code::NotFound, target.client.get::<Outages>(&path)) {
        Ok(found) => found?.outages.into_iter().map(with_way_out).collect(),
        Err(error) => vec![format!("the server cannot probe its processes: {error}")],
    })
}

/// A list of branches only leaves out what the storage does not tell. A request that needs the storage fails with the reason.
fn storage_problems(scope: &Scope<'_>, branches: &[Branch]) -> Result<Vec<String>> {
    let is_unknown = |branch: &Branch| branch.state == BranchState::Ready && branch.storage.is_none();
    let mut problems = Vec::new();
    for branch in branches.iter().filter(|branch| is_unknown(branch)) {
        let (code, message) = match scope.client().get::<Value>(&scope.branch_path(branch, "databases")) {
            // The list did not wait long enough.
            Ok(_) => break,
            Err(ControlError::Server { code, message }) => (code, message),
            Err(error) => return Err(error.into()),
        };
        // An operation may have changed the branch meanwhile.
        if !unless(Code::NotFound, scope.branch(&branch.id))?.is_some_and(|now| is_unknown(&now)) {
            continue;
        }
        if code != Code::NotFound {
            problems.push(message);
            break;
        }
        let way_out = "If a recovery has lost it, `ironpage status --dir DIR` on the server says why. If it was purged before \
            a restore to an earlier time, delete it with --purge";
        problems.push(format!("the storage does not have {}: {message}. {way_out}", scope.in_words(branch)));
    }
    Ok(problems)
}
