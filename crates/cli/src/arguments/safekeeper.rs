//! The arguments of `ironpage safekeeper`.

use clap::Subcommand;
use ironpage_cluster::safekeeper::change::Wait;
use ironpage_endpoint::api::Member;
use std::path::PathBuf;

#[derive(Subcommand)]
pub enum Command {
    /// List the safekeepers, and show how far a change has come
    List {
        /// First wait until all branches are on their assigned safekeepers
        #[arg(long)]
        wait: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Add a safekeeper, and spread the branches over all
    Add {
        /// After `ironpage init`: the machine of the new safekeeper
        #[arg(long, value_name = "MACHINE", conflicts_with = "data_dir")]
        on: Option<String>,
        /// Keep each branch on this many safekeepers from now on, and add as many as that needs
        #[arg(long, value_name = "3|5", value_parser = parse_copies)]
        copies: Option<usize>,
        #[command(flatten)]
        disks: Disks,
        #[command(flatten)]
        options: ChangeArgs,
    },
    /// Move all branches off a safekeeper, and then delete it
    Remove {
        /// Number or name of the safekeeper, like 2 or safekeeper-2
        #[arg(value_name = "N", value_parser = parse_id)]
        id: Member,
        /// Keep each branch on this many safekeepers from now on
        #[arg(long, value_name = "3|5", value_parser = parse_copies)]
        copies: Option<usize>,
        #[command(flatten)]
        options: ChangeArgs,
    },
    /// Put a new safekeeper in the place of one that runs, is down, or has lost its disk
    Replace {
        /// After `ironpage init`: the machine of the new safekeeper [default: that of the old one]
        #[arg(long, value_name = "MACHINE", conflicts_with = "data_dir")]
        on: Option<String>,
        /// Number or name of the safekeeper, like 2 or safekeeper-2
        #[arg(value_name = "N", value_parser = parse_id)]
        id: Member,
        #[command(flatten)]
        disks: Disks,
        #[command(flatten)]
        options: ChangeArgs,
    },
    /// Go on after a majority of safekeepers was lost for good, and give up the commits that only they had
    Abandon {
        /// Numbers or names of the lost safekeepers
        #[arg(value_name = "N", required = true, value_parser = parse_id)]
        ids: Vec<Member>,
        /// Do not ask for the cluster's name
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        disks: Disks,
        #[command(flatten)]
        options: ChangeArgs,
    },
}

#[derive(clap::Args)]
pub struct Disks {
    /// Existing directory in which the new safekeeper gets its own; once for each new safekeeper [default: the cluster's]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Vec<PathBuf>,
}

#[derive(clap::Args, Clone, Copy)]
pub struct ChangeArgs {
    /// Return at once, instead of waiting until the branches have moved
    #[arg(long)]
    pub no_wait: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

impl ChangeArgs {
    pub fn wait(&self) -> Wait {
        if self.no_wait { Wait::No } else { Wait::UntilMoved }
    }
}

fn parse_id(text: &str) -> std::result::Result<Member, String> {
    let id = text.strip_prefix("safekeeper-").unwrap_or(text).parse().ok().filter(|id| *id > 0);
    id.ok_or_else(|| "write a safekeeper's number or name, like 2 or safekeeper-2; `ironpage safekeeper list` shows them".into())
}

fn parse_copies(text: &str) -> std::result::Result<usize, String> {
    match text {
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("write 3, which survives one failure, or 5, which survives two".into()),
    }
}
