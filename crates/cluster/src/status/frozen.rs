//! Finds processes that a signal has stopped, among those that `status` does not ask for an answer.

use super::problems::Problem;
use crate::cluster::Cluster;
use crate::follow::status::FollowerStatus;
use crate::process_monitor;
use ironpage_agent::machine::endpoint::Endpoint;
use ironpage_endpoint::process;
use ironpage_endpoint::state::State;

pub fn problems(cluster: &Cluster, endpoints: &[Endpoint], followers: &[FollowerStatus]) -> Vec<Problem> {
    let (frozen, mut problems) = (process::all_frozen(), Vec::new());
    let mut report = |subject: &str, what: &str, pid: i32| {
        if frozen.iter().any(|it| it.pid == pid) {
            problems.push(Problem::new(subject, format!("a signal has stopped {what}"), format!("Run `kill -CONT {pid}`")));
        }
    };
    if let Ok(Some(monitor)) = process_monitor::running(cluster) {
        report("restarts", "the process that starts others again", monitor.pid);
    }
    if let Some(pid) = cluster.lock_holder() {
        report("commands", "an `ironpage` command in the middle of its change, and other commands wait for it", pid);
    }
    for (tenant, pid) in followers.iter().filter_map(|follower| Some((&follower.tenant, follower.pid?))) {
        report(&format!("follower of tenant {tenant}"), "it, so its branch falls behind", pid);
    }
    for endpoint in endpoints {
        let Ok(Some(state)) = State::read(&cluster.machine().paths(endpoint)) else { continue };
        let subject = format!("endpoint {}", endpoint.name);
        if state.supervisor.is_alive() {
            report(&subject, "its supervisor", state.supervisor.pid);
        }
        let postmaster = state.postmaster.filter(|postmaster| postmaster.is_alive()).map(|postmaster| postmaster.pid);
        for child in frozen.iter().filter(|it| Some(it.parent) == postmaster) {
            report(&subject, "a process of its Postgres, so commits or queries may hang", child.pid);
        }
    }
    problems
}
