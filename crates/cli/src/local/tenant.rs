//! `ironpage tenant` for a cluster on this machine.

use crate::arguments::tenant::Command;
use crate::error::Result;
use crate::output::{self, Format};
use ironpage_cluster::cluster::Cluster;
use ironpage_cluster::place::tenant_name;
use ironpage_cluster::recover::{self, Recovered};
use ironpage_cluster::{tenant, time};
use ironpage_endpoint::api::{Branch, Reach, Tenant};
use ironpage_endpoint::progress;
use ironpage_layout::Major;
use ironpage_storage_api::bucket::RecoverTenant;
use ironpage_storage_api::pageservers::MoveTenant;
use std::cmp::Ordering;

fn recover(cluster: &Cluster, name: &str, request: RecoverTenant, format: Format) -> Result<()> {
    let Some(answer) = recover::tenant(cluster, name, request)? else {
        let answer = Recovered { tenant: Some(cluster.api().tenant(name)?), ..Recovered::default() };
        return output::answer(format, &answer, || format!("tenant '{name}' is served, and needs no recovery"));
    };
    output::answer(format, &answer, || {
        let end = match &answer.tenant {
            Some(tenant) => format!("tenant '{}' is served again; `ironpage up` starts what has waited for it", tenant.name),
            None => format!("nothing of tenant '{name}' was left, so it is deleted"),
        };
        let notes = answer.damage.iter().map(|text| format!("note: {text}"));
        let mut lines: Vec<_> = notes.chain(answer.losses.iter().map(|loss| format!("! {loss}"))).chain([end]).collect();
        if !answer.rewind_commands.is_empty() {
            lines.push(
                "! `restore --at` was not applied to this tenant, so it has its latest state. To take it back, run these \
                 commands. A protected branch also needs `--confirm NAME`:"
                    .into(),
            );
            lines.extend(answer.rewind_commands.iter().map(|command| format!("    {command}")));
        }
        lines.join("\n")
    })?;
    Ok(recover::check_losses(cluster, name, &answer, request)?)
}

pub fn run(dir: &std::path::Path, subcommand: &Command) -> Result<()> {
    match subcommand {
        Command::Create { name, postgres, json } => {
            let (cluster, _lock) = Cluster::locked(dir)?;
            print_created(name, tenant::create(&cluster, name, *postgres)?, Format::of(*json))
        }
        Command::List { json } => list(&Cluster::open(dir)?, Format::of(*json)),
        Command::Set { name, history, json } => set(&Cluster::open(dir)?, name, *history, Format::of(*json)),
        Command::Move { name, to, force, options } => {
            super::pageserver::move_tenant(&Cluster::open(dir)?, name, MoveTenant { to: *to, force: *force }, options)
        }
        Command::Recover { name, accept_loss, json } => {
            recover(&Cluster::open(dir)?, name, RecoverTenant { accept_loss: *accept_loss }, Format::of(*json))
        }
        Command::Delete { name, recursive, json } => {
            let (mut cluster, _lock) = Cluster::locked(dir)?;
            let name = &tenant_name(&cluster, name)?;
            tenant::delete(&mut cluster, name, Reach::of(*recursive))?;
            output::deleted(Format::of(*json), name, || format!("tenant '{name}' is gone, with all its branches"))
        }
    }
}

fn list(cluster: &Cluster, format: Format) -> Result<()> {
    let tenants = cluster.api().tenants()?;
    recover::unrecovered(cluster)?.iter().for_each(|tenant| progress::line(&format!("WARNING: {tenant}")));
    output::answer(format, &tenants, || {
        let mut text = format!("{:<20} {:<32} {:>8} {:<8} {:<8} POSTGRES", "NAME", "ID", "BRANCHES", "STATE", "HISTORY");
        let names_pageservers = cluster.map().is_some();
        text += if names_pageservers { " PAGESERVER" } else { "" };
        for tenant in &tenants {
            let (state, history) = (tenant.state.to_string(), tenant.history_seconds.map_or("all".into(), time::duration));
            let majors = tenant.postgres_versions.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
            text += &format!("\n{:<20} {} {:>8} {state:<8} {history:<8} {majors}", tenant.name, tenant.id, tenant.branches);
            if let Some(id) = tenant.pageserver.filter(|_| names_pageservers) {
                text += &format!("{:width$} {id}", "", width = "POSTGRES".len().saturating_sub(majors.len()));
            }
        }
        text
    })
}

fn set(cluster: &Cluster, name: &str, history_seconds: u32, format: Format) -> Result<()> {
    let (before, tenant) = tenant::set_history(cluster, name, history_seconds)?;
    let before = before.history_seconds.unwrap_or(u64::MAX);
    output::answer(format, &tenant, || {
        let (now, earlier) = (u64::from(history_seconds), time::duration(before));
        let kept = if now == 0 { "no history".into() } else { format!("{} of history", time::duration(now)) };
        let effect = match now.cmp(&before) {
            Ordering::Equal => ", as before".into(),
            Ordering::Less => format!(
                " (before: {earlier})\nolder history is being deleted, and can no longer be read, branched or restored. Current \
                 data, existing branches and running read-only endpoints are not affected"
            ),
            Ordering::Greater => format!(" (before: {earlier})\nhistory that is already deleted does not come back"),
        };
        format!("tenant '{}' keeps {kept}{effect}", tenant.name)
    })
}

fn print_created(name: &str, (tenant, main, major): (Tenant, Branch, Major), format: Format) -> Result<()> {
    output::answer(format, &tenant, || {
        format!(
            "tenant '{name}' with branch main at {}, system identifier {}, Postgres {}\n\
             `ironpage --tenant {name} endpoint start NAME` starts a Postgres on it",
            main.start_lsn, main.system_id, major
        )
    })
}
