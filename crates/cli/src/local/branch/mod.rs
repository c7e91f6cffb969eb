//! `ironpage branch` for a cluster on this machine.

mod create;
mod delete;
mod list;
mod rewind;

use crate::arguments::branch::Command;
use crate::error::{Error, Result, needs_project};
use crate::output::tree::Shape;
use crate::output::{self, Format, branch};
use ironpage_agent::machine::hosted;
use ironpage_cluster::branch::{diff, rename};
use ironpage_cluster::cluster::Cluster;
use ironpage_cluster::connstr;
use ironpage_endpoint::api::{ApiCode, Reach};
use ironpage_endpoint::names::{self, MAIN, check_name};
use std::path::Path;
use std::process::ExitCode;

/// Exit code if `branch diff` fails: 1, which other commands use, means that the schemas differ.
pub const DIFF_FAILED: u8 = 2;

pub fn run(dir: &Path, tenant: &str, subcommand: &Command) -> Result<ExitCode> {
    if !matches!(subcommand, Command::List { .. } | Command::Diff { .. })
        && let Ok(cluster) = Cluster::open(dir)
    {
        hosted::refuse_change(&cluster.machine(), tenant)?;
    }
    match subcommand {
        Command::Create { protect: true, .. } | Command::Create { keep_passwords: true, .. } | Command::Set { .. } => {
            return Err(needs_project("--protect and --keep-passwords"));
        }
        Command::Create { schema_only, masked, unmasked, .. } if *schema_only || *masked || *unmasked => {
            return Err(needs_project("--schema-only, --masked and --unmasked"));
        }
        Command::Create { name, from, at, ttl, if_not_exists, json, .. } => {
            check_name(name)?;
            let (cluster, from) = (Cluster::open(dir)?, from.as_deref().unwrap_or(MAIN));
            match create::create(&cluster, tenant, create::Wanted { name, from, at: *at, ttl_seconds: *ttl }, Format::of(*json)) {
                Err(Error::Cluster(error)) if error.has_code(ApiCode::Exists) && *if_not_exists => {
                    create::show_existing(&cluster, tenant, name, Format::of(*json))?;
                }
                created => created?,
            }
        }
        Command::List { deleted: true, .. } | Command::Undelete { .. } | Command::Purge { .. } => {
            return Err(needs_project("deleted branches that can be undeleted"));
        }
        Command::List { tree, json, .. } => list::list(&Cluster::open(dir)?, tenant, Shape::of(*tree), Format::of(*json))?,
        Command::Delete { name, recursive, keep_children, if_exists, json, .. } => {
            let (mut cluster, _lock) = Cluster::locked(dir)?;
            let reach = if *keep_children { Reach::KeepChildren } else { Reach::of(*recursive) };
            match delete::run(&mut cluster, tenant, name, reach, Format::of(*json)) {
                Err(Error::Cluster(error)) if error.has_code(ApiCode::NotFound) && *if_exists => {
                    delete::show_missing(&cluster, tenant, name, Format::of(*json))?;
                }
                deleted => deleted?,
            }
        }
        Command::Rename { old, new, json } => {
            check_name(new)?;
            let (mut cluster, _lock) = Cluster::locked(dir)?;
            let (old, branch) = rename::rename(&mut cluster, tenant, old, new)?;
            output::renamed(Format::of(*json), &branch, &names::branch_in_words(tenant, &old), new)?;
        }
        Command::Reset { name, recursive, json } => {
            let (mut cluster, _lock) = Cluster::locked(dir)?;
            rewind::reset(&mut cluster, tenant, name, Reach::of(*recursive), Format::of(*json))?;
        }
        Command::Restore { confirm: Some(_), .. } => return Err(needs_project("protection and --confirm")),
        Command::Restore { name, at, json, .. } => {
            let (mut cluster, _lock) = Cluster::locked(dir)?;
            rewind::restore(&mut cluster, tenant, name, *at, Format::of(*json))?;
        }
        Command::Diff { a, b, user, json } => {
            return branch::print_difference(
                &diff::diff(dir, tenant, [a, b], user.as_deref().unwrap_or(connstr::USER))?,
                Format::of(*json),
            );
        }
    }
    Ok(ExitCode::SUCCESS)
}
