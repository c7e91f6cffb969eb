//! The subcommands and options of the command line.

pub mod accounts;
mod address;
pub mod branch;
mod bucket;
pub mod catalog;
pub mod certs;
pub mod checkout;
pub mod config;
pub mod connect;
pub mod control;
mod cores;
pub mod encryption;
pub mod endpoint;
mod endpoint_settings;
pub mod explain;
pub mod failover;
pub mod import;
pub mod machine;
pub mod mask;
pub mod pageserver;
pub mod postgres;
pub mod project;
pub mod restore;
pub mod s3;
pub mod safekeeper;
pub mod scrub;
mod size;
pub mod tenant;
pub mod time;
pub mod tokens;
pub mod up;
pub mod usage;
pub mod verify;

use catalog::{DatabaseCommand, RoleCommand};
use clap::{Parser, Subcommand};
use ironpage_cluster::cluster::Cluster;
use ironpage_cluster::settings::installation::INSTALLED_DIR;
use ironpage_endpoint::api;
use ironpage_endpoint::names::MAIN;
use ironpage_layout::Lsn;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// Disaggregated storage for a stock PostgreSQL
#[derive(Parser)]
#[command(name = "ironpage", version)]
pub struct Arguments {
    /// Directory of the cluster [default: ./.ironpage, or if that does not exist, the installed cluster of this machine]
    #[arg(long, global = true, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Tenant to work on [default: main; for follow: one named after the source's host]
    #[arg(long, global = true, value_name = "NAME")]
    pub tenant: Option<String>,
    /// Project of a control plane to work on [default: IRONPAGE_PROJECT, the linked one, or the only one]
    #[arg(long, global = true, value_name = "NAME")]
    pub project: Option<String>,
    #[command(subcommand)]
    pub subcommand: Command,
}

#[derive(Subcommand)]
pub enum Command {
    /// Create the cluster if there is none, and start whatever is down: daemons, followers and endpoint main
    Up {
        /// Return when everything is ready, instead of staying until Ctrl-C
        #[arg(long)]
        detach: bool,
        /// Do not restart processes that die, for example because another program does
        #[arg(long)]
        no_restart: bool,
        #[command(flatten)]
        options: up::UpArgs,
    },
    /// Restart the processes of a running cluster one after the other, for example after an upgrade
    Restart,
    /// Rebuild a whole cluster from its bucket in an empty directory, and start it
    Restore {
        #[command(flatten)]
        request: restore::RestoreArgs,
    },
    /// Stop everything and keep the data
    Down,
    /// Stop everything and delete all data, except a bucket outside the cluster's directory
    Destroy {
        /// Do not ask for confirmation if the cluster is running
        #[arg(long)]
        yes: bool,
    },
    /// Show what runs, what is wrong, and the position of each branch
    Status {
        /// Exit with 1 if anything is wrong
        #[arg(long)]
        check: bool,
        /// On a joined machine: show only its own processes
        #[arg(long)]
        local: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Check whether this machine can run a cluster, and say how to fix what is missing
    Doctor,
    /// Check and show the configuration files of daemons
    Config {
        #[command(subcommand)]
        subcommand: config::Command,
    },
    /// Look after the control plane on this machine
    Control {
        #[command(subcommand)]
        subcommand: control::Command,
    },
    /// Send commands for projects, branches and endpoints to a server; the key comes from a prompt, stdin or IRONPAGE_KEY
    Login {
        /// Address of its control plane, like https://db.example.com:8443
        url: String,
        /// CA of its certificate, if that is a private one: credentials/ca.crt in the cluster's directory
        #[arg(long, value_name = "FILE")]
        ca: Option<PathBuf>,
    },
    /// Remove the server's key from this machine
    Logout,
    /// Create, list, change and delete the projects of a control plane
    Project {
        #[command(subcommand)]
        subcommand: project::Command,
    },
    #[command(flatten)]
    Accounts(accounts::Command),
    #[command(flatten)]
    Metering(usage::Command),
    /// Tie this directory to a project, and write its connection strings to .env
    Link(checkout::LinkRequest),
    /// Switch this directory to a branch of its project, and write its connection strings to .env
    Checkout(checkout::CheckoutRequest),
    /// Create, list and delete the roles of a project's branch, and reset their passwords
    Role(catalog::Request<RoleCommand>),
    /// Create, list and delete the databases of a project's branch
    Database(catalog::Request<DatabaseCommand>),
    /// List and change the settings of Postgres on a project's branch, including preloaded libraries
    Setting(catalog::Request<postgres::SettingCommand>),
    /// List and change the rules that mask the rows of a project's branch in its new branches
    Mask(catalog::Request<mask::Command>),
    /// List and change the extensions that the owners of projects may use; for administrators
    Extension(postgres::ExtensionRequest),
    /// Run the private certificate authority (CA)
    Certs(certs::Request),
    /// Make and rotate the key of an encrypted bucket
    Encryption {
        #[command(subcommand)]
        subcommand: encryption::Command,
    },
    /// Issue and renew tokens
    Tokens {
        #[command(subcommand)]
        subcommand: tokens::Command,
    },
    /// Print the completions for a shell
    Completions { shell: clap_complete::Shell },
    /// Test an S3-compatible store
    S3 {
        #[command(subcommand)]
        subcommand: s3::Command,
    },
    /// List, add, remove and replace safekeepers, while the cluster runs
    Safekeeper {
        #[command(subcommand)]
        subcommand: safekeeper::Command,
    },
    /// List, add, drain and remove pageservers, and even out their load
    Pageserver {
        #[command(subcommand)]
        subcommand: pageserver::Command,
    },
    /// Make this server the first machine of a cluster that others can join, or convert one that was installed by hand
    Init(machine::InitRequest),
    /// Invite, list, drain and remove the machines of a cluster
    Machine {
        #[command(subcommand)]
        subcommand: machine::Command,
    },
    /// Make this machine part of a cluster, with a token from `ironpage machine invite`
    Join(machine::JoinRequest),
    /// Show which losses of a machine the cluster would survive, or pause its automatic failover
    Failover(failover::Request),
    /// Show which machines have failed or come back, and what has moved because of that
    Events(failover::EventsRequest),
    /// Start, stop, delete and list endpoints: Postgres servers that run on a branch
    Endpoint {
        #[command(subcommand)]
        subcommand: endpoint::Command,
    },
    /// Import a stock Postgres into a tenant, or with --project into a new or existing project
    Import {
        /// Data directory of a server that was shut down, base backup (directory or tar), or postgres://USER@HOST
        #[arg(value_name = "DIR|TAR|postgres://...")]
        source: String,
        /// Tenant to import into; created if there is none of that name [default: one named after the source]
        #[arg(long, value_name = "NAME")]
        tenant: Option<String>,
        /// Branch to create
        #[arg(long, value_name = "NAME", default_value = MAIN)]
        branch: String,
        /// Directory for the temporary copy of a backup or a running server [default: beside the endpoints' data directories]
        #[arg(long, value_name = "DIR")]
        scratch: Option<PathBuf>,
        /// The source's postgresql.conf, if it is outside the data directory, like /etc/postgresql/17/main/postgresql.conf
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
        #[command(flatten)]
        into: import::IntoProject,
    },
    /// Write a branch as a data directory that stock Postgres starts with
    Export {
        /// Branch to export
        branch: String,
        /// Directory to write, new or empty; tablespaces go to OUT_tablespaces
        out: PathBuf,
        /// Point in time of the branch to export: an LSN, a time, or '5 minutes ago' [default: now]
        #[arg(long, value_name = "LSN|TIMESTAMP", value_parser = time::parse_at, allow_hyphen_values = true)]
        at: Option<api::At>,
    },
    /// Create, list, rename, reset, restore, compare and delete branches
    Branch {
        #[command(subcommand)]
        subcommand: branch::Command,
    },
    /// Create, list, move and delete tenants, and set how much history they keep
    Tenant {
        #[command(subcommand)]
        subcommand: tenant::Command,
    },
    /// Show what the pageserver stores for a branch: files, live data, history and pending compaction
    Layers {
        /// Name or id of the branch
        #[arg(default_value = MAIN)]
        branch: String,
        /// List all files instead of the largest
        #[arg(long)]
        all: bool,
        /// Verify every checksum in the files that the branch reads, also while the cluster is stopped
        #[arg(long, conflicts_with = "all")]
        check: bool,
        /// Print JSON, with all files
        #[arg(long)]
        json: bool,
    },
    /// Check all layers, objects in the bucket and WAL now, and repair damage from good copies; exit with 1 if some remains
    Scrub(scrub::Request),
    /// Show how the pageserver answers a read
    Explain {
        #[command(subcommand)]
        subcommand: explain::Command,
    },
    /// Print the LSN of a branch just before the first commit after a time
    Lsn {
        /// Name or id of the branch
        branch: String,
        /// Time, like 2026-11-22T14:00:00Z or '5 minutes ago'
        #[arg(value_parser = time::parse_time, allow_hyphen_values = true)]
        timestamp: i64,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Print the time of a branch's last commit at or before an LSN
    Timestamp {
        /// Name or id of the branch
        branch: String,
        /// LSN, like 0/1500028
        lsn: Lsn,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Copy a running Postgres into a tenant or project and follow its WAL, so that you can branch it
    Follow {
        /// Connection string of the server, as libpq takes it; leave it out to go on with what --tenant or --project followed before
        #[arg(value_name = "CONNINFO", conflicts_with = "stop")]
        source: Option<String>,
        /// Name for the physical replication slot at the server [default: ironpage_TENANT_NUMBER]
        #[arg(long, value_name = "NAME", conflicts_with = "stop")]
        slot: Option<String>,
        /// Stay in the foreground, and log to standard error
        #[arg(long, conflicts_with = "stop")]
        foreground: bool,
        /// Stop following into this tenant or project, and keep the received data
        #[arg(long, value_name = "NAME")]
        stop: Option<String>,
        /// Also drop the replication slot; following cannot go on after that
        #[arg(long, requires = "stop")]
        drop_slot: bool,
        /// Stop for good without dropping the slot, because the server is gone
        #[arg(long, requires = "stop", conflicts_with = "drop_slot")]
        forget_slot: bool,
        /// With --project: the branch to create [default: main]
        #[arg(long, value_name = "NAME", conflicts_with = "stop")]
        branch: Option<String>,
        #[command(flatten)]
        into: import::IntoProject,
    },
    /// Compare the pages on a followed server's disk with the same pages redone from its WAL
    Verify {
        #[command(flatten)]
        request: verify::Request,
    },
    /// Restart processes that die, until `ironpage down`
    #[command(hide = true)]
    Keep { postgres_bindir: Option<PathBuf> },
    /// Run psql on a branch
    Psql {
        /// Branch to connect to [default: the checked-out one, or else main]
        branch: Option<String>,
        /// Arguments for psql
        #[arg(last = true, value_name = "PSQL ARGUMENTS")]
        arguments: Vec<OsString>,
        #[command(flatten)]
        choice: connect::Choice,
    },
    /// Print the connection string of a branch
    Connstr {
        /// Branch to connect to [default: the checked-out one, or else main]
        branch: Option<String>,
        /// For a project: list all proxies in it, for drivers that try several hosts
        #[arg(long)]
        all_proxies: bool,
        /// Print the one for other machines, after `endpoint set --listen`
        #[arg(long)]
        remote: bool,
        #[command(flatten)]
        choice: connect::Choice,
    },
}

impl Arguments {
    pub fn dir(&self) -> &Path {
        let (here, installed) = (Path::new("./.ironpage"), Path::new(INSTALLED_DIR));
        let is_installed = match &self.subcommand {
            Command::Up { options, .. } if options.config.is_some() => true,
            Command::Init(_) | Command::Join(_) => true,
            Command::Restore { request } => request.config.is_some(),
            _ => !here.exists() && Cluster::is_installed_in(installed),
        };
        self.dir.as_deref().unwrap_or(if is_installed { installed } else { here })
    }
}

impl Command {
    /// Whether a user's command changes a cluster or a control plane. Such a command says which one it acts on.
    pub fn is_change(&self) -> bool {
        use accounts::Command::{Audit, Key, Member, Organisation, User};
        use usage::Command::{Prices, Quota, Statement, Usage};
        match self {
            Self::Up { .. } | Self::Restart | Self::Restore { .. } | Self::Down | Self::Destroy { .. } => true,
            Self::Import { .. } | Self::Follow { .. } => true,
            Self::Branch { subcommand } => !matches!(subcommand, branch::Command::List { .. } | branch::Command::Diff { .. }),
            Self::Endpoint { subcommand } => {
                !matches!(subcommand, endpoint::Command::List { .. } | endpoint::Command::Supervise { .. })
            }
            Self::Tenant { subcommand } => !matches!(subcommand, tenant::Command::List { .. }),
            Self::Safekeeper { subcommand } => !matches!(subcommand, safekeeper::Command::List { .. }),
            Self::Pageserver { subcommand } => {
                !matches!(subcommand, pageserver::Command::List { .. } | pageserver::Command::Rebalance { dry_run: true, .. })
            }
            Self::Control { subcommand } => {
                !matches!(subcommand, control::Command::Agent { .. } | control::Command::Relay | control::Command::Serve { .. })
            }
            Self::Machine { subcommand } => !matches!(subcommand, machine::Command::List { .. }),
            Self::Failover(request) => request.subcommand.is_some(),
            Self::Tokens { subcommand } => matches!(subcommand, tokens::Command::Renew),
            Self::Project { subcommand } => !matches!(
                subcommand,
                project::Command::List { .. }
                    | project::Command::Members { .. }
                    | project::Command::UndeletePeriod { period: None, .. }
            ),
            Self::Checkout(request) => request.create,
            Self::Role(request) => !matches!(request.subcommand, RoleCommand::List),
            Self::Database(request) => !matches!(request.subcommand, DatabaseCommand::List),
            Self::Setting(request) => !matches!(request.subcommand, postgres::SettingCommand::List),
            Self::Mask(request) => !matches!(request.subcommand, mask::Command::List),
            Self::Extension(request) => !matches!(request.subcommand, postgres::ExtensionCommand::List),
            Self::Accounts(Organisation(request)) => !matches!(request.subcommand, accounts::OrganisationCommand::List),
            Self::Accounts(Member(within)) => !matches!(within.request.subcommand, accounts::MemberCommand::List),
            Self::Accounts(Key(within)) => !matches!(within.request.subcommand, accounts::KeyCommand::List),
            Self::Accounts(User(request)) => !matches!(request.subcommand, accounts::UserCommand::List),
            Self::Metering(Quota(request)) => request.subcommand.is_some(),
            Self::Metering(Prices(request)) => request.subcommand.is_some(),
            // These write only to places that their arguments or their output name.
            Self::Init(_) | Self::Join(_) | Self::Events(_) | Self::Encryption { .. } => false,
            Self::Login { .. } | Self::Logout | Self::Link(_) | Self::Certs(_) | Self::Export { .. } | Self::S3 { .. } => false,
            Self::Accounts(Audit(_)) | Self::Metering(Usage(_) | Statement(_)) => false,
            Self::Status { .. } | Self::Doctor | Self::Config { .. } | Self::Layers { .. } | Self::Explain { .. } => false,
            Self::Lsn { .. } | Self::Timestamp { .. } | Self::Verify { .. } | Self::Psql { .. } | Self::Connstr { .. } => false,
            Self::Completions { .. } | Self::Keep { .. } | Self::Scrub(_) => false,
        }
    }

    /// Whether the command needs the credentials of an existing cluster. `up` finds them itself, and a supervisor has its own.
    pub fn logs_in(&self) -> bool {
        let is_supervisor = matches!(self, Command::Endpoint { subcommand: endpoint::Command::Supervise { .. } });
        let is_apart =
            matches!(self, Command::Config { .. } | Command::Certs(_) | Command::Completions { .. } | Command::S3 { .. });
        !is_supervisor
            && !matches!(self, Command::Encryption { subcommand } if !subcommand.needs_cluster())
            && !is_apart
            && !matches!(self, Command::Up { .. } | Command::Init(_) | Command::Down | Command::Destroy { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn clap_definitions_are_valid_and_tenant_is_global() {
        Arguments::command().debug_assert();
        let arguments = Arguments::try_parse_from(["ironpage", "--tenant", "a", "branch", "list", "--json"]).unwrap();
        assert_eq!(arguments.tenant.as_deref(), Some("a"));
        let arguments =
            Arguments::try_parse_from(["ironpage", "branch", "create", "b", "--at", "0/15", "--tenant", "a"]).unwrap();
        assert_eq!(arguments.tenant.as_deref(), Some("a"));
        let Command::Import { tenant, .. } =
            Arguments::try_parse_from(["ironpage", "import", "d", "--tenant", "a"]).unwrap().subcommand
        else {
            panic!("no import")
        };
        assert_eq!(tenant.as_deref(), Some("a"));
    }
}
