//! The arguments of `ironpage branch`.

use super::time;
use clap::{ArgGroup, Subcommand};
use ironpage_endpoint::api::At;

#[derive(Subcommand)]
pub enum Command {
    /// Create a branch: a writable copy of another branch, as it is now or was in the past
    Create {
        /// Name of the new branch
        name: String,
        /// Branch to copy [default: the checked-out one, or else main]
        #[arg(long, value_name = "B")]
        from: Option<String>,
        /// Point in time of that branch to start from: an LSN, a time, or '5 minutes ago' [default: now]
        #[arg(long, value_name = "LSN|TIMESTAMP", value_parser = time::parse_at, allow_hyphen_values = true)]
        at: Option<At>,
        /// Delete the branch automatically after this time, like 7d, 12h or 30m
        #[arg(long, value_name = "TIME", value_parser = time::parse_ttl, allow_hyphen_values = true)]
        ttl: Option<u64>,
        /// Succeed if there is a branch of this name, and leave it as it is
        #[arg(long)]
        if_not_exists: bool,
        /// Refuse to delete or reset it, and to restore it without --confirm; only for projects
        #[arg(long, conflicts_with = "ttl")]
        protect: bool,
        /// Keep the passwords of its parent, instead of giving it its own; only for projects
        #[arg(long)]
        keep_passwords: bool,
        /// Copy no rows, only the schema; only for projects
        #[arg(long, group = "data")]
        schema_only: bool,
        /// Copy the rows through the parent's masking rules, as is the default if it has any; only for projects
        #[arg(long, group = "data")]
        masked: bool,
        /// Keep the original rows despite masking rules; only for a project's admins
        #[arg(long, group = "data")]
        unmasked: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// List the branches of a tenant
    List {
        /// Show each branch below the one it was made from, and which branch it reads from if that is another
        #[arg(long)]
        tree: bool,
        /// List the deleted branches that can be undeleted instead; only for projects
        #[arg(long, conflicts_with = "tree")]
        deleted: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Set the expiry of a project's branch, or protect it
    #[command(group = ArgGroup::new("change").required(true).multiple(true).args(["ttl", "no_ttl", "protect", "unprotect"]))]
    Set {
        /// Name or id of the branch [default: the checked-out one, or else the project's default]
        name: Option<String>,
        /// Delete the branch automatically after this time from now, like 7d, 12h or 30m
        #[arg(long, value_name = "TIME", value_parser = time::parse_ttl, allow_hyphen_values = true)]
        ttl: Option<u64>,
        /// Never delete it automatically
        #[arg(long, conflicts_with = "ttl")]
        no_ttl: bool,
        /// Refuse to delete or reset it, and to restore it without --confirm
        #[arg(long, conflicts_with = "ttl")]
        protect: bool,
        /// Allow that again
        #[arg(long, conflicts_with = "protect")]
        unprotect: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Delete a branch or a backup, and its history; only a project's branch that has been protected can be undeleted
    Delete {
        /// Name or id of the branch
        name: String,
        /// Also delete the branches made from it, and those made from them; in a project, also their backups
        #[arg(long)]
        recursive: bool,
        /// Keep the branches made from it, with all their data; they have no parent to be reset to afterwards
        #[arg(long, conflicts_with = "recursive")]
        keep_children: bool,
        /// Succeed if there is no such branch
        #[arg(long)]
        if_exists: bool,
        /// Delete it for good, even if it has been protected
        #[arg(long)]
        purge: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Bring back a project's deleted branch that has been protected; it is protected again
    Undelete {
        /// Name or id of the deleted branch
        name: String,
        /// Name under which it comes back [default: its last one]
        #[arg(long = "as", value_name = "NAME")]
        new_name: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove a project's deleted branch for good, before its time for an undelete ends
    Purge {
        /// Name or id of the deleted branch
        name: String,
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
    /// Take a branch back in time (point-in-time restore); its present state is kept as a backup branch
    Restore {
        /// Name or id of the branch
        name: String,
        /// Point in time to go back to: an LSN, a time, or '5 minutes ago'
        #[arg(long, value_name = "LSN|TIMESTAMP", value_parser = time::parse_at, allow_hyphen_values = true)]
        at: At,
        /// The branch's name again; a protected branch of a project needs it
        #[arg(long, value_name = "NAME")]
        confirm: Option<String>,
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
        /// Role to connect as, on both branches [default: the superuser postgres; in a project, the owner of each database]
        #[arg(long, value_name = "NAME")]
        user: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}
