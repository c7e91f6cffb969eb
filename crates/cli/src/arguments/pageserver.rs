//! The arguments of `ironpage pageserver`.

use clap::Subcommand;
use ironpage_cluster::pageserver::moves::Wait;
use std::path::PathBuf;

#[derive(Subcommand)]
pub enum Command {
    /// List the pageservers with their load, and the tenants that are moving
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Start another pageserver on this machine; it gets new tenants, and `rebalance` gives it existing ones
    Add {
        /// Existing directory in which the pageserver gets a directory of its own [default: the cluster's]
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Move all tenants off a pageserver, and give it no new ones
    Drain {
        /// Number of the pageserver
        #[arg(value_parser = parse_id)]
        id: u64,
        /// Do not wait for the pageserver, because it is down. No commit is lost, but unlogged tables may be
        #[arg(long)]
        force: bool,
        /// End the drain instead: the pageserver keeps what it still has, and takes tenants again
        #[arg(long, conflicts_with_all = ["force", "no_wait"])]
        cancel: bool,
        #[command(flatten)]
        options: MoveArgs,
    },
    /// Move tenants until the pageservers have about the same load
    Rebalance {
        /// Only show which tenants would move
        #[arg(long, conflicts_with = "no_wait")]
        dry_run: bool,
        #[command(flatten)]
        options: MoveArgs,
    },
    /// Take a drained pageserver out of the cluster; if it is on this machine, stop it and delete its directory
    Remove {
        /// Number of the pageserver
        #[arg(value_parser = parse_id)]
        id: u64,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Write the cluster map anew after etcd or its file has lost it, from the pageservers' copies and the safekeepers
    RebuildMap {
        /// First replace the etcd that `ironpage init` has started, because a member has lost its data
        #[arg(long)]
        new_etcd: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

#[derive(clap::Args)]
pub struct MoveArgs {
    /// Return once the moves are ordered; `ironpage pageserver list` shows their progress
    #[arg(long)]
    pub no_wait: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

impl MoveArgs {
    pub fn wait(&self) -> Wait {
        if self.no_wait { Wait::No } else { Wait::UntilDone }
    }
}

/// Takes `2` or `pageserver-2`.
pub fn parse_id(text: &str) -> Result<u64, &'static str> {
    text.strip_prefix("pageserver-").unwrap_or(text).parse().map_err(|_| "write the number of a pageserver, like 2")
}
