//! Adds the names of projects to the status. The storage and the agent know only their ids.

use super::model::Status;
use crate::cluster::Cluster;
use crate::control::health::ControlClient;
use crate::daemons::ANSWER_TIMEOUT;
use ironpage_agent::machine::{hosted, service_files};
use std::collections::BTreeMap;

/// Adds nothing while the control plane does not work.
pub fn add_names(cluster: &Cluster, client: &dyn ControlClient, status: &mut Status) {
    let is_ready = status.processes.iter().any(|process| process.kind == "control" && process.state == "running");
    let Some(login) = is_ready.then(|| service_files::local_login(&cluster.machine()).ok()?).flatten() else { return };
    let of_tenants = client.project_names(&login, ANSWER_TIMEOUT).unwrap_or_default();
    let of_endpoints =
        hosted::all(&cluster.machine()).into_iter().filter_map(|it| Some((it.name, of_tenants.get(&it.tenant)?.clone())));
    let names: BTreeMap<_, _> = of_endpoints.chain(of_tenants.clone()).collect();
    let named_in = |text: &str| text.split([' ', '\'', ':', '/', ',']).find_map(|word| names.get(word)).cloned();
    for process in &mut status.processes {
        process.project = names.get(&process.name).cloned();
    }
    for branch in &mut status.branches {
        branch.project = names.get(&branch.tenant).cloned();
    }
    for follower in &mut status.followers {
        follower.project = names.get(&follower.tenant).cloned();
    }
    for problem in &mut status.problems {
        problem.project = named_in(&problem.subject).or_else(|| named_in(&problem.what));
    }
    for notice in &mut status.report.notices {
        if let Some(name) = named_in(notice) {
            *notice += &format!(" (project '{name}')");
        }
    }
}
