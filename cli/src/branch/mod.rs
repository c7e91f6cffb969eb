//! `ironpage branch ...`.
//!
//! The pageserver knows everything about branches. The verbs here ask it, and keep the endpoints of each branch in step.

mod create;
mod diff;
mod list;
pub mod remains;
mod remove;
mod rename;
mod rewind;

use crate::api::{At, Reach};
use crate::cluster::{Cluster, MAIN, check_name};
use crate::connstr;
use crate::error::Result;
use crate::moment;
use crate::output::Format;
use clap::Subcommand;
use std::path::Path;
use std::process::ExitCode;

#[derive(Subcommand)]
pub enum Verb {
    /// Create a branch: a writable copy of another branch, as it is now or was in the past
    Create {
        /// Name of the new branch
        name: String,
        /// Branch to copy
        #[arg(long, value_name = "B", default_value = MAIN)]
        from: String,
        /// Moment of that branch to start from: an LSN, a time, or '5 minutes ago' [default: now]
        #[arg(long, value_name = "LSN|TIMESTAMP", value_parser = moment::parse_at, allow_hyphen_values = true)]
        at: Option<At>,
        /// Delete the branch automatically after this time, like 7d, 12h or 30m
        #[arg(long, value_name = "TIME", value_parser = moment::parse_ttl, allow_hyphen_values = true)]
        ttl: Option<u64>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// List the branches of a tenant
    List {
        /// Show each branch below the one it was made from, and which branch it reads from if that is another
        #[arg(long)]
        tree: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Delete a branch or a backup, and its history
    Delete {
        /// Name or id of the branch
        name: String,
        /// Also delete the branches made from it, and those made from them
        #[arg(long)]
        recursive: bool,
        /// Keep the branches made from it, with all their data; they have no parent to be reset to afterwards
        #[arg(long, conflicts_with = "recursive")]
        keep_children: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Rename a branch
    Rename {
        /// Name or id of the branch
        old: String,
        /// New name
        new: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Replace a branch by its parent's present state; what was done on the branch is lost
    Reset {
        /// Name or id of the branch
        name: String,
        /// Also delete the branches made from it that need the lost data, and those made from them
        #[arg(long)]
        recursive: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Take a branch back to a moment of its past; its present state is kept as a backup branch
    Restore {
        /// Name or id of the branch
        name: String,
        /// Moment to go back to: an LSN, a time, or '5 minutes ago'
        #[arg(long, value_name = "LSN|TIMESTAMP", value_parser = moment::parse_at, allow_hyphen_values = true)]
        at: At,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Compare the schemas of two branches; exits with 0 if they are equal, 1 if they differ, 2 if that is unknown
    Diff {
        /// Name or id of the first branch
        a: String,
        /// Name or id of the second branch
        b: String,
        /// Superuser to connect as, on both branches
        #[arg(long, value_name = "NAME", default_value = connstr::USER)]
        user: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

/// Exit code if `branch diff` fails: 1, which other commands use, means that the schemas differ.
pub const DIFF_FAILED: u8 = 2;

pub fn run(dir: &Path, tenant: &str, verb: &Verb) -> Result<ExitCode> {
    if !matches!(verb, Verb::List { .. } | Verb::Diff { .. })
        && let Ok(cluster) = Cluster::open(dir)
    {
        crate::control::hosted::refuse_change(&cluster, tenant)?;
    }
    match verb {
        Verb::Create { name, from, at, ttl, json } => {
            check_name(name)?;
            create::create(
                &Cluster::open(dir)?,
                tenant,
                create::Wanted { name, from, at: *at, ttl_seconds: *ttl },
                Format::of(*json),
            )?;
        }
        Verb::List { tree, json } => {
            let shape = if *tree { list::Shape::Tree } else { list::Shape::Flat };
            list::list(&Cluster::open(dir)?, tenant, shape, Format::of(*json))?;
        }
        Verb::Delete { name, recursive, keep_children, json } => {
            let (mut cluster, _lock) = Cluster::locked(dir)?;
            let reach = if *keep_children { Reach::KeepChildren } else { Reach::of(*recursive) };
            remove::delete(&mut cluster, tenant, name, reach, Format::of(*json))?;
        }
        Verb::Rename { old, new, json } => {
            check_name(new)?;
            let (mut cluster, _lock) = Cluster::locked(dir)?;
            rename::rename(&mut cluster, tenant, old, new, Format::of(*json))?;
        }
        Verb::Reset { name, recursive, json } => {
            let (mut cluster, _lock) = Cluster::locked(dir)?;
            rewind::reset(&mut cluster, tenant, name, Reach::of(*recursive), Format::of(*json))?;
        }
        Verb::Restore { name, at, json } => {
            let (mut cluster, _lock) = Cluster::locked(dir)?;
            rewind::restore(&mut cluster, tenant, name, *at, Format::of(*json))?;
        }
        Verb::Diff { a, b, user, json } => return diff::diff(dir, tenant, [a, b], user, Format::of(*json)),
    }
    Ok(ExitCode::SUCCESS)
}

/// A branch with this id that was made from `parent` and reads from `ancestor`.
#[cfg(test)]
pub fn sample(id: u8, name: &str, parent: Option<u8>, ancestor: Option<u8>) -> crate::api::Branch {
    use ironpage_layout::TimelineId;
    let id_of = |id: Option<u8>| id.map(|id| TimelineId([id; 16]).to_string());
    let branch = serde_json::json!({
        "id": TimelineId([id; 16]).to_string(), "tenant": "main", "name": name, "kind": "branch", "state": "active",
        "parent": null, "parent_id": id_of(parent), "ancestor": null, "ancestor_id": id_of(ancestor),
        "start_lsn": "0/1", "readable_lsn": "0/1", "prev_record_lsn": "0/1", "system_id": "1", "postgres_version": 150_020,
        "created_at_us": 0, "expires_at_us": null, "safekeepers": [],
        "last_record_lsn": "0/1", "disk_consistent_lsn": "0/1", "logical_size": 0, "disk_size": 0
    });
    serde_json::from_value(branch).unwrap()
}
