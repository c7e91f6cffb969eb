//! The commands for a cluster on this machine. Each calls the libraries, and prints what they return.

pub mod branch;
mod certs;
mod config;
mod control;
mod destroy;
mod doctor;
mod encryption;
mod endpoint;
mod explain;
mod failover;
mod forwarding;
mod history;
mod layers;
mod machine;
mod member;
mod pageserver;
mod psql;
mod remains;
mod restore;
mod s3;
mod safekeeper;
mod scrub;
mod status;
mod tenant;
mod tokens;
mod up;
pub mod verify;

use crate::arguments::{self, Arguments, Command};
use crate::error;
use crate::output::health::Health;
use crate::output::{self, Format};
use crate::remote::health::HttpsClient;
use clap::CommandFactory;
use ironpage_agent::machine::member::Member;
use ironpage_cluster::cluster::Cluster;
use ironpage_cluster::machines::session;
use ironpage_cluster::up::{Mode, OnDeath};
use ironpage_cluster::{connstr, copied, down, follow, place, process_monitor, restart};
use ironpage_endpoint::api::Kind;
use ironpage_endpoint::names::MAIN;
use ironpage_endpoint::progress;
use ironpage_import::{export, import};
use ironpage_layout::TenantId;
use std::process::ExitCode;

pub fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let dir = arguments.dir();
    if Member::is_in(dir)
        && let Some(code) = member::run(arguments)?
    {
        return Ok(code);
    }
    if let Some(cluster) = Cluster::open_or_spare(dir).ok().filter(|_| arguments.subcommand.logs_in()) {
        cluster.log_in()?;
    }
    let named = arguments.tenant.as_deref().unwrap_or(MAIN);
    let tenant: &str = match named.parse::<TenantId>() {
        Ok(_) if !Member::is_in(dir) => &place::tenant_name(&Cluster::open(dir)?, named)?,
        _ => named,
    };
    match &arguments.subcommand {
        Command::Up { detach, no_restart, options } => {
            let mode = if *detach { Mode::Detach } else { Mode::Foreground };
            up::run(dir, options, mode, if *no_restart { OnDeath::Report } else { OnDeath::Restart })?;
        }
        Command::Restore { request } => restore::run(dir, request)?,
        Command::Restart => restart::restart(dir, &HttpsClient)?,
        Command::Config { subcommand } => config::run(subcommand)?,
        Command::Control { subcommand } => control::run(dir, subcommand)?,
        Command::Certs(request) => certs::run(dir, request)?,
        Command::Tokens { subcommand } => tokens::run(dir, tenant, subcommand)?,
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut Arguments::command(), "ironpage", &mut script);
            output::print(&String::from_utf8_lossy(&script))?;
        }
        Command::Login { .. }
        | Command::Logout
        | Command::Project { .. }
        | Command::Accounts(_)
        | Command::Metering(_)
        | Command::Link(_)
        | Command::Checkout(_)
        | Command::Role(_)
        | Command::Setting(_)
        | Command::Mask(_)
        | Command::Extension(_)
        | Command::Database(_) => {
            unreachable!("`remote::run` takes these commands")
        }
        Command::Keep { postgres_bindir } => process_monitor::run(dir, postgres_bindir.as_deref())?,
        Command::Down => {
            let (cluster, _lock) = Cluster::locked_with_daemons(dir)?;
            // Only the warnings need the daemons' answers, so damaged credentials do not prevent a stop.
            let _ = cluster.log_in();
            ironpage_cluster::encryption::warn_before_stop(&cluster);
            down::down(&cluster)?;
        }
        Command::Destroy { yes } => {
            copied::make_independent(dir)?;
            if !yes {
                destroy::confirm(&Cluster::open(dir)?)?;
            }
            let (cluster, _lock) = Cluster::locked_with_daemons(dir)?;
            ironpage_cluster::destroy::destroy(&cluster)?;
        }
        Command::Status { check, json, .. } => {
            let health = status::status(&Cluster::open(dir)?, Format::of(*json))?;
            if *check && health == Health::Bad {
                return Ok(ExitCode::from(1));
            }
        }
        Command::Scrub(_) if arguments.tenant.is_some() => {
            return Err(error::Error::Refused("a scrub checks all tenants: leave out --tenant".into()).into());
        }
        Command::Scrub(request) => scrub::run(&Cluster::open(dir)?, request)?,
        Command::Encryption { .. } if arguments.tenant.is_some() => {
            return Err(error::Error::Refused("the key file is for all tenants: leave out --tenant".into()).into());
        }
        Command::Encryption { subcommand } => return Ok(encryption::run(dir, subcommand)?),
        Command::Doctor => return Ok(doctor::doctor(dir)?),
        Command::S3 { subcommand } => s3::run(subcommand)?,
        Command::Safekeeper { subcommand } => safekeeper::run(dir, subcommand)?,
        Command::Pageserver { subcommand } => pageserver::run(dir, subcommand)?,
        Command::Machine { subcommand } => machine::run(dir, subcommand)?,
        Command::Failover(request) => failover::run(dir, request)?,
        Command::Events(request) => failover::events(dir, request)?,
        Command::Init(request) => machine::init(dir, request)?,
        Command::Join(request) => machine::join(dir, request)?,
        Command::Import { into, .. } | Command::Follow { into, .. } if *into != Default::default() => {
            return Err(error::needs_project("--organisation, --role and --database").into());
        }
        Command::Follow { branch: Some(_), .. } => return Err(error::needs_project("--branch").into()),
        Command::Import { source, tenant, branch, scratch, config, .. } => {
            let context = session::machine_in(dir)?.import_context();
            let tenant = &tenant.clone().map_or_else(|| import::tenant_for(&context, source), Ok)?;
            import::import(
                &context,
                import::Request {
                    source,
                    tenant,
                    branch,
                    shown_as: None,
                    scratch: scratch.as_deref(),
                    config: config.as_deref(),
                },
            )?;
        }
        Command::Export { branch, out, at } => {
            let context = session::machine_in(dir)?.import_context();
            match at.is_none().then(|| Cluster::open(dir)) {
                Some(Ok(cluster)) => follow::warn_if_behind(&cluster, tenant, branch),
                Some(Err(_)) if context.api().branch(tenant, branch).is_ok_and(|it| it.kind == Kind::Follow) => {
                    progress::line("warning: the followed server may have later commits: `ironpage status` shows its follower");
                }
                _ => {}
            }
            let path = export::export(&context, export::Request { tenant, branch, at: *at, out })?;
            output::line(&path.display().to_string())?;
        }
        Command::Endpoint { subcommand } => endpoint::run(dir, arguments.tenant.is_some().then_some(tenant), subcommand)?,
        Command::Branch { subcommand } => return Ok(branch::run(dir, tenant, subcommand)?),
        Command::Tenant { subcommand } => tenant::run(dir, subcommand)?,
        Command::Layers { branch, check: true, json, .. } => {
            layers::check(&Cluster::open(dir)?, tenant, branch, Format::of(*json))?
        }
        Command::Layers { branch, all, json, .. } => {
            let largest = (!all && !json).then_some(layers::LISTED_BY_DEFAULT);
            layers::layers(&Cluster::open(dir)?, tenant, branch, largest, Format::of(*json))?;
        }
        Command::Explain { subcommand: arguments::explain::Command::Page(request) } => {
            explain::page(&Cluster::open(dir)?, tenant, request)?
        }
        Command::Lsn { branch, timestamp, json } => {
            history::lsn(&Cluster::open(dir)?, tenant, branch, *timestamp, Format::of(*json))?;
        }
        Command::Timestamp { branch, lsn, json } => {
            history::timestamp(&Cluster::open(dir)?, tenant, branch, *lsn, Format::of(*json))?;
        }
        Command::Follow { stop: Some(stopped), drop_slot, forget_slot, .. } => {
            follow::stop(dir, stopped, follow::Slot::of_flags(*drop_slot, *forget_slot))?;
        }
        Command::Follow { source, slot, foreground, .. } => {
            let (source, slot) = (source.as_deref(), slot.as_deref());
            let tenant: &str = match arguments.tenant {
                Some(_) => tenant,
                None => &follow::tenant_for(&Cluster::open(dir)?, source)?,
            };
            let destination = follow::Destination::OwnTenant;
            follow::follow(dir, follow::Request { source, tenant, slot, foreground: *foreground, destination })?;
        }
        Command::Verify { request } => verify::verify(&Cluster::open(dir)?, tenant, request)?,
        Command::Psql { choice, .. } | Command::Connstr { choice, .. } if *choice != Default::default() => {
            return Err(error::needs_project("--pooled, --role and --database").into());
        }
        Command::Psql { branch, arguments, .. } => {
            psql::psql(&Cluster::open(dir)?, tenant, branch.as_deref().unwrap_or(MAIN), arguments)?
        }
        Command::Connstr { all_proxies: true, .. } => return Err(error::needs_project("--all-proxies").into()),
        Command::Connstr { branch, remote, .. } => {
            let cluster = Cluster::open(dir)?;
            let endpoint = connstr::endpoint_of(&cluster, tenant, branch.as_deref().unwrap_or(MAIN))?;
            output::line(&if *remote { connstr::remote(&cluster, endpoint)? } else { connstr::of(&cluster, endpoint) })?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
