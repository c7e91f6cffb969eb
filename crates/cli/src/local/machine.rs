//! `ironpage init`, `ironpage machine` and `ironpage join`.

use crate::arguments::machine::{Command, InitRequest, JoinRequest};
use crate::error::Result;
use crate::output::{self, Format, text};
use crate::remote::health::HttpsClient;
use ironpage_agent::machine::registry::Drain;
use ironpage_cluster::cluster::Cluster;
use ironpage_cluster::error::Error as ClusterError;
use ironpage_cluster::machines::{self, Invite, MachineLoad, MachineReport, Role, init, join};
use ironpage_endpoint::escape::printable;
use ironpage_endpoint::progress::{self, bytes};
use ironpage_layout::postgres::version::release_in_words;
use std::path::Path;
use std::time::Duration;

/// Number of endpoints that the text names for each machine. JSON has all.
const NAMED_MAX: usize = 8;

pub fn run(dir: &Path, subcommand: &Command) -> Result<()> {
    let cluster = Cluster::open(dir).map_err(|error| match error {
        ClusterError::NoCluster(dir) => ClusterError::Refused(format!(
            "there is no cluster in {}: on the machine that is to be the pageserver host, run `ironpage init` first. `--dir DIR` names another place",
            dir.display()
        )),
        other => other,
    })?;
    let how = |force: &bool| if *force { Drain::Forced } else { Drain::Planned };
    match subcommand {
        Command::Invite { ttl, roles, listen, authority } => {
            let request = Invite {
                life: Duration::from_secs(*ttl),
                roles: roles.clone(),
                listen: *listen,
                authority: authority.as_deref(),
            };
            let (token, address) = machines::invite(dir, &request, &HttpsClient)?;
            progress::line(&format!(
                "the token works once. On the new machine, run `ironpage join {address} --token-file FILE --roles {}`",
                Role::list(
                    &roles.iter().copied().filter(|role| !role.is_storage() || cluster.machine().manages_storage()).collect()
                )
            ));
            output::line(&token)
        }
        Command::List { json } => {
            let all = machines::list(&cluster)?;
            output::answer(Format::of(*json), &all, || in_words(&all))
        }
        Command::Set { name, cpus, memory, zone, json } => {
            let report = machines::change_policy(&cluster, name, |policy| {
                policy.zone = zone.map_or(policy.zone, |given| given.0);
                policy.millicpus = cpus.map_or(policy.millicpus, |given| given.0);
                policy.memory_mib = memory.map_or(policy.memory_mib, |given| given.0);
            })?;
            if zone.is_some() && report.roles.contains(&Role::Pageserver) {
                progress::line("note: its pageserver takes the zone at the next `ironpage restart` there");
            }
            output::answer(Format::of(*json), &report, || in_words(std::slice::from_ref(&report)))
        }
        Command::Drain { name, cancel: true, json, .. } => {
            let report = machines::cancel_drain(&cluster, name)?;
            output::answer(Format::of(*json), &report, || format!("machine {name} is in service again"))
        }
        Command::Drain { name, force, no_wait, json, .. } => {
            progress::line("checking the machines first; until the drain is ordered, Ctrl-C may leave it undone");
            let begun = machines::begin_drain(&cluster, name, how(force))?;
            progress::line("the drain is ordered, and goes on without this command");
            let report = if *no_wait { begun } else { machines::wait_for_drain(&cluster, name, how(force))? };
            let state = if report.movable() == 0 { "drained" } else { "draining" };
            output::answer(Format::of(*json), &report, || {
                format!("machine {name} is {state}, and gets no endpoints until `ironpage machine drain {name} --cancel`")
            })
        }
        Command::Remove { name, force, json } => {
            machines::remove(&cluster, name, how(force))?;
            output::deleted(Format::of(*json), name, || {
                format!("machine {name} is removed. `ironpage destroy` there deletes its key and caches")
            })
        }
    }
}

pub fn init(dir: &Path, request: &InitRequest) -> Result<()> {
    let (&InitRequest { listen, zone, for_restore, .. }, store) = (request, request.key.with(&request.store));
    let request = init::Request { bucket: request.bucket.as_deref(), store, listen, zone: zone.and_then(|it| it.0), for_restore };
    output::line(&init::init(dir, &request, &HttpsClient)?)
}

pub fn join(dir: &Path, request: &JoinRequest) -> Result<()> {
    let &JoinRequest { ref address, ref token_file, listen, proxy_listen, control_listen, .. } = request;
    let (roles, name, zone) = (request.roles.clone(), request.name.as_deref(), request.zone.and_then(|it| it.0));
    let member = join::join(
        dir,
        &join::Request { address, token_file, roles, name, listen, proxy_listen, control_listen, zone },
        &HttpsClient,
    )?;
    output::line(&format!("machine {} has joined as {}", member.own.name, Role::list(&member.own.roles)))
}

pub(super) fn in_words(all: &[MachineReport]) -> String {
    let head = ["NAME", "STATE", "ZONE", "RUNS", "ENDPOINTS", "CPUS PROMISED", "MEMORY PROMISED", "IDLE", "POSTGRES", "PROXY"];
    let deputy = ironpage_cluster::status::outlook::deputy(all);
    let has_deputy = deputy.is_some();
    let mut lines = vec![text::table(head, all.iter().map(|report| cells(report, has_deputy)))];
    lines.extend(deputy);
    for MachineReport { name, endpoints, .. } in all.iter().filter(|it| !it.endpoints.is_empty()) {
        let named = Vec::from_iter(endpoints.iter().take(NAMED_MAX).map(|id| id.as_str())).join(", ");
        lines.push(format!("awake on {name}: {named}{}", if endpoints.len() > NAMED_MAX { ", ..." } else { "" }));
    }
    lines.extend(all.iter().flat_map(|it| it.problems.iter().map(|problem| format!("! {}: {}", it.name, printable(problem)))));
    lines.join("\n")
}

fn cells(report: &MachineReport, has_deputy: bool) -> [String; 10] {
    let mut roles = report.roles.clone();
    if has_deputy {
        roles.remove(&Role::Scheduler);
        roles.extend(report.failover.is_scheduler.then_some(Role::Scheduler));
    }
    let (cpus, memory) = (|millicpus: u64| millicpus as f64 / 1000.0, |mib: u64| bytes(mib << 20));
    let of_load = |cell: &dyn Fn(&MachineLoad) -> String| report.load.as_ref().map_or("-".into(), cell);
    [
        report.name.clone(),
        report.failover.verdict.as_deref().unwrap_or(report.state()).replace('_', " "),
        report.zone.map_or("-".into(), |zone| zone.to_string()),
        Vec::from_iter(
            roles.iter().filter(|it| !it.is_storage()).map(|it| it.name()).chain(report.daemons.iter().map(String::as_str)),
        )
        .join(","),
        report.endpoints.len().to_string(),
        of_load(&|load| format!("{} of {}", cpus(report.promised.millicpus), cpus(load.capacity.millicpus))),
        of_load(&|load| format!("{} of {}", memory(report.promised.memory_mib), memory(load.capacity.memory_mib))),
        of_load(&|load| format!("{:.1} CPUs, {}", cpus(load.idle.millicpus), memory(load.idle.memory_mib))),
        of_load(&|load| Vec::from_iter(load.postgres.iter().map(|version| release_in_words(*version))).join(",")),
        report.proxy.map_or("-".into(), |address| address.to_string()),
    ]
}
