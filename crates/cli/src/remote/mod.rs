//! The commands for the projects of a control plane: at a server, or in a cluster on this machine (docs/guides/remote-cli.md).
//!
//! `target` decides where a command goes, from the login and the directory's link. `ironpage_control_client` sends the requests.
//! The other modules have one group of subcommands each.

mod accounts;
mod branch;
mod branch_list;
mod catalog;
mod checkout;
mod connect;
mod deleted;
mod diff;
mod endpoint;
mod endpoint_name;
pub mod health;
mod history;
mod import;
mod login;
mod mask;
mod postgres;
mod project;
mod project_members;
mod settings;
mod status;
mod target;
mod usage;

use crate::arguments::{Arguments, Command};
use crate::error::{Error, Result};
use crate::output::health::Health;
use crate::output::{self, Format};
use ironpage_agent::machine::member::Member;
use ironpage_control_client::link::Link;
use ironpage_control_client::login::Login;
use std::process::ExitCode;
use target::{Kind, Target};

/// Runs the command if it is for a control plane. `None` if it is for a cluster on this machine.
pub fn run(arguments: &Arguments) -> Result<Option<ExitCode>> {
    if arguments.project.is_some() && arguments.tenant.is_some() {
        return Err(Error::Refused("give --project or --tenant, not both".into()));
    }
    if matches!(arguments.subcommand, Command::Follow { .. }) && Member::is_in(arguments.dir()) {
        return Ok(None);
    }
    if import::run(arguments)? {
        return Ok(Some(ExitCode::SUCCESS));
    }
    match (&arguments.subcommand, Kind::of(&arguments.subcommand)) {
        (Command::Login { url, ca }, _) => login::login(url, ca.as_deref()).map(|()| Some(ExitCode::SUCCESS)),
        (Command::Logout, _) => login::logout().map(|()| Some(ExitCode::SUCCESS)),
        (_, Kind::Machine) if arguments.project.is_some() => Err(Error::Refused(
            "this command works on a cluster of this machine, and takes no --project. A project's tenant has its id as its name"
                .into(),
        )),
        (_, Kind::Machine) => Ok(None),
        (_, kind) => Target::of(arguments, kind)?.map(|target| run_at(target, arguments)).transpose(),
    }
}

/// Whether a login or a link sends commands in this directory to a control plane. One that cannot be used counts too.
pub fn is_configured() -> bool {
    !matches!(Login::find(), Ok(None)) || !matches!(Link::find(), Ok(None))
}

fn run_at(mut target: Target, arguments: &Arguments) -> Result<ExitCode> {
    let subcommand = &arguments.subcommand;
    // SQL can change anything, and a user beside a local cluster may expect it to run there.
    if subcommand.is_change() || matches!(subcommand, Command::Psql { .. }) && arguments.dir().exists() {
        output::target::control_plane(&target.client.url.to_string());
    }
    if matches!(subcommand, Command::Status { .. }) {
        target.client = target.client.without_retries();
    }
    let scope = || target.scope(None);
    match subcommand {
        Command::Branch { subcommand } => return branch::run(&scope()?, subcommand),
        Command::Status { check, json, .. } => {
            let health = status::status(&target, Format::of(*json))?;
            return Ok(ExitCode::from(u8::from(*check && health == Health::Bad)));
        }
        Command::Project { subcommand } => project::run(&target, subcommand)?,
        Command::Metering(subcommand) => usage::run(&target, subcommand)?,
        Command::Accounts(subcommand) => accounts::run(&target, subcommand)?,
        Command::Tenant { subcommand } => project::run(&target, &subcommand.into())?,
        Command::Endpoint { subcommand } => endpoint::run(&scope()?, subcommand)?,
        Command::Role(request) => catalog::role(&scope()?, request)?,
        Command::Database(request) => catalog::database(&scope()?, request)?,
        Command::Mask(request) => mask::run(&scope()?, request)?,
        Command::Setting(request) => postgres::setting(&scope()?, request)?,
        Command::Extension(request) => postgres::extension(&target, request)?,
        Command::Link(request) => checkout::link(&target, request)?,
        Command::Checkout(request) => checkout::checkout(&target, request)?,
        Command::Psql { branch, choice, arguments } => connect::psql(&scope()?, branch.as_deref(), choice, arguments)?,
        Command::Connstr { branch, choice, all_proxies, .. } => {
            let proxies = if *all_proxies { connect::Proxies::All } else { connect::Proxies::One };
            connect::connstr(&scope()?, branch.as_deref(), choice, proxies)?
        }
        Command::Lsn { branch, timestamp, json } => history::lsn(&scope()?, branch, *timestamp, Format::of(*json))?,
        Command::Timestamp { branch, lsn, json } => history::timestamp(&scope()?, branch, *lsn, Format::of(*json))?,
        _ => {
            return Err(Error::Refused(
                "export reads pages from the storage daemons, which the control plane does not offer. Use pg_dump with the string \
                 from `ironpage connstr`. Or, on the server, run `ironpage --dir DIR --tenant PROJECT_ID export BRANCH OUT` with a \
                 name from `ironpage --dir DIR --tenant PROJECT_ID branch list`"
                    .into(),
            ));
        }
    }
    Ok(ExitCode::SUCCESS)
}
