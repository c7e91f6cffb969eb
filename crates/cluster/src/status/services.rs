//! The control plane's part of the status.

use super::model::ProcessStatus;
use super::problems::Problem;
use crate::cluster::Cluster;
use crate::control::agent;
use crate::control::health::{self, ControlClient};
use crate::daemons::ANSWER_TIMEOUT;
use crate::error::Result;
use crate::{managed, processes};
use ironpage_agent::machine::service::Service;
use ironpage_agent::machine::settings::Machine;
use ironpage_agent::machine::storage::daemons;
use ironpage_agent::machine::{hosted, secret_keys, service_files};
use ironpage_agent_wire::machines::MachineReport;
use ironpage_agent_wire::service::SOCKET;
use ironpage_agent_wire::{Report, State};
use ironpage_layout::members::{Roster, Zone};
use std::os::unix::net::UnixStream;

/// Adds the services and what is wrong with them. Returns notes.
pub fn collect(
    cluster: &Cluster,
    client: &dyn ControlClient,
    processes: &mut Vec<ProcessStatus>,
    problems: &mut Vec<Problem>,
    machines: &mut Vec<MachineReport>,
) -> Result<Vec<String>> {
    let machine = cluster.machine();
    let (mut notes, mut warnings, mut has_agent) = (Vec::new(), Vec::new(), false);
    let way_out = "`ironpage restart` refuses until then";
    problems.extend(daemons::check_key(&machine).err().map(|error| Problem::new("daemons' key", error.to_string(), way_out)));
    for service in Service::all(&machine) {
        let (process, name, log) = (service.process(&machine)?, service.name(), service.log(&machine));
        let (state, phase) = match process.as_ref().map(|process| (process.pid, health::check(service, &machine, client))) {
            Some((_, Ok(()))) => ("running", "running"),
            Some((pid, Err(why))) => {
                let way_out = match ironpage_endpoint::process::all_frozen().iter().any(|it| it.pid == pid) {
                    true => format!("A signal has stopped it: run `kill -CONT {pid}`"),
                    false => format!("Its log is {}", log.display()),
                };
                problems.push(Problem::new(name, format!("is not ready: {why}"), way_out));
                ("starting", "starting")
            }
            None if processes::first_running(cluster)?.is_some() => {
                problems.push(Problem::new(name, "is down", format!("`ironpage up` starts it; its log is {}", log.display())));
                ("dead", "dead")
            }
            None => ("dead", "stopped"),
        };
        if service == Service::Agent && state == "running" {
            has_agent = true;
            let reports = agent::reports(&machine).unwrap_or_default();
            problems.extend(reports.iter().filter(|report| report.state == State::Failed).map(|report| {
                let what = format!("does not start: {}", report.message.as_deref().unwrap_or_default());
                Problem::new(format!("endpoint {}", report.definition.id), what, "Its next connection tries again")
            }));
            notes = agent::notes(&reports);
            if machine.relay().is_some() {
                *machines = agent::machines(&machine).unwrap_or_else(|error| {
                    problems.push(Problem::new("machines", format!("cannot be listed: {error}"), "Run `ironpage restart`"));
                    Vec::new()
                });
                notes.extend(of_machines(&machine, machines, &reports, problems));
            }
        }
        if matches!(service, Service::Proxy | Service::Relay) && has_agent {
            let socket = service.dir(&machine).join(SOCKET);
            problems.extend(UnixStream::connect(&socket).err().map(|error| {
                let what = format!("cannot reach the agent at {} ({error}), so logins wait", socket.display());
                Problem::new(name, what, "`ironpage restart` makes the socket again")
            }));
        }
        if service == Service::Control {
            let faults = secret_keys::faults(&machine).into_iter();
            problems.extend(faults.map(|(what, way_out)| Problem::new("secret key", what, way_out)));
            let login = service_files::local_login(&machine).ok().flatten().filter(|_| state == "running");
            warnings = login.and_then(|login| client.warnings(&login, ANSWER_TIMEOUT).ok()).unwrap_or_default();
        }
        let listen = service.listen(&machine);
        processes.push(ProcessStatus {
            kind: name,
            name: name.into(),
            pid: process.map(|process| process.pid),
            state,
            phase,
            cores: None,
            listen: listen.iter().map(ToString::to_string).collect(),
            metrics: listen.filter(|_| service == Service::Control).map(|address| cluster.metrics_url(address)),
            data_dir: service.dir(&machine),
            log,
            read_only_at: None,
            orphaned: false,
            project: None,
            counters: Default::default(),
            remark: String::new(),
        });
    }
    Ok([notes, warnings].concat())
}

/// Adds the problems of the other machines, and of the endpoints there. Returns notes.
fn of_machines(machine: &Machine, all: &[MachineReport], endpoints: &[Report], problems: &mut Vec<Problem>) -> Vec<String> {
    let mut notes = super::outlook::notes(all);
    notes.extend(crowded_zone(&machine.roster).map(|zone| format!("zone {zone} has so many safekeepers that its loss would stop commits or starts. Give the cluster three zones of about the same size")));
    notes.extend(
        managed::lost_safekeepers(machine)
            .map(|id| format!("safekeeper-{id} is on a removed machine. {}", managed::GET_SUCCESSOR)),
    );
    let tenants: Vec<_> = hosted::elsewhere(machine).into_iter().map(|endpoint| endpoint.tenant).collect();
    let outages = (!tenants.is_empty()).then(|| agent::ask(machine, async |agent| agent.outages(tenants).await).ok()).flatten();
    for (index, report) in all.iter().enumerate() {
        let subject = format!("machine {}", report.name);
        problems.extend(super::outlook::problems(report));
        notes.extend(report.is_draining.then(|| format!("{subject} gets no endpoints until its drain is cancelled")));
        if index == 0 {
            continue;
        }
        notes.extend(
            (!report.endpoints.is_empty()).then(|| format!("endpoints that are awake on {subject}: {}", report.endpoints.len())),
        );
        for (endpoint, what) in outages.iter().flatten().filter_map(|text| text.split_once(": ")) {
            if report.problems.is_empty() && report.endpoints.iter().any(|id| endpoint.ends_with(id.as_str())) {
                problems.push(Problem::new(endpoint, what, format!("Run `ironpage status --local` on {subject}")));
            }
        }
        let there = endpoints.iter().filter(|it| it.machine.as_ref() == Some(&report.name) && report.load.is_some());
        problems.extend(there.filter(|it| it.state == State::Starting).filter_map(|it| {
            Some(Problem::new(format!("endpoint {}", it.definition.id), it.message.as_ref()?, format!("Its log is on {subject}")))
        }));
    }
    notes
}

/// A zone with half of all safekeepers. The tenants' generation records need a majority of all, and so may a branch.
fn crowded_zone(roster: &Roster) -> Option<Zone> {
    let zones = Vec::from_iter(roster.safekeepers.iter().filter(|line| !line.is_leaving).map(|line| line.zone));
    zones.iter().flatten().copied().find(|zone| 2 * zones.iter().filter(|other| **other == Some(*zone)).count() >= zones.len())
}
