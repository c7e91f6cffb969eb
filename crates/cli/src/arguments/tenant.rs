//! The arguments of `ironpage tenant`.

use super::pageserver::{MoveArgs, parse_id};
use super::time;
use clap::Subcommand;
use ironpage_layout::Major;

#[derive(Subcommand)]
pub enum Command {
    /// Create a tenant, with an empty database cluster on its branch main
    Create {
        /// Name of the new tenant
        name: String,
        /// Its major version of Postgres [default: that of PG_CONFIG, or else that of tenant main]
        #[arg(long, value_name = "VERSION")]
        postgres: Option<Major>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// List all tenants
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Set how much history a tenant keeps
    Set {
        /// Name or id of the tenant
        name: String,
        /// Retention period: how far back its branches can be read, branched and restored, like 7d, 12h, 1m (a minute), 30s
        /// or 0. A shorter period deletes older history within seconds, unless a slot or a replica needs it; a longer
        /// one brings nothing back
        #[arg(long, value_name = "DURATION", value_parser = time::parse_duration, allow_hyphen_values = true)]
        history: u32,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Move a tenant to another pageserver, while its endpoints keep running
    Move {
        /// Name or id of the tenant
        name: String,
        /// Number of the pageserver; the one that it comes from calls a move off [default: chosen by free space and load]
        #[arg(long, value_name = "PAGESERVER", value_parser = parse_id)]
        to: Option<u64>,
        /// Do not wait for the present pageserver, because it is down. No commit is lost, but unlogged tables may be
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        options: MoveArgs,
    },
    /// Try again to recover a tenant that damage in the bucket has kept from coming back
    Recover {
        /// Name or id of the tenant
        name: String,
        /// Go on with what is left, and delete the rest for good. Without this option, a recovery that would lose data stops and says what
        #[arg(long)]
        accept_loss: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Delete a tenant
    Delete {
        /// Name or id of the tenant
        name: String,
        /// Also delete all its branches
        #[arg(long)]
        recursive: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}
