//! The arguments of `ironpage endpoint`.

use super::address::parse_listen;
use super::endpoint_settings::Settings;
use super::time;
use clap::Subcommand;
use ironpage_agent::machine::host;
use ironpage_cluster::endpoint::remote::Request;
use ironpage_endpoint::api;
use std::net::IpAddr;
use std::path::PathBuf;

impl SetArgs {
    /// Whether it has an option that the endpoints of projects lack.
    pub fn is_for_tenants(&self) -> bool {
        self.listen.is_some()
            || self.hba.is_some()
            || self.tls_cert.is_some()
            || self.host.is_some()
            || self.local
            || self.restart
    }
}

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true)
    .args(["listen", "hba", "tls_cert", "host", "local"]).args(Settings::OPTIONS))]
pub struct SetArgs {
    /// Name of the endpoint
    pub name: String,
    /// Address of this machine for clients, or 0.0.0.0 for all; without a port, the endpoint keeps its own
    #[arg(long, value_name = "IP[:PORT]", value_parser = parse_listen)]
    pub listen: Option<(IpAddr, Option<u16>)>,
    /// Rules for these clients, as in pg_hba.conf, like `hostssl all app 10.0.0.0/8 scram-sha-256`; the file is copied
    #[arg(long, value_name = "FILE")]
    pub hba: Option<PathBuf>,
    /// Certificate that Postgres shows, in PEM format; the file is copied [default: the one from the cluster's CA]
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,
    /// Key of that certificate, without a passphrase
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
    /// Name of this machine in `connstr --remote` [default: its host name]
    #[arg(long, value_name = "HOST", value_parser = host::parse_host)]
    pub host: Option<String>,
    /// Serve only this machine again
    #[arg(long, conflicts_with_all = ["listen", "hba", "tls_cert", "host"])]
    pub local: bool,
    /// Restart the endpoint if it runs and its address changes; that ends its sessions
    #[arg(long)]
    pub restart: bool,
    #[command(flatten)]
    pub settings: Settings,
}

impl From<&SetArgs> for Request {
    fn from(args: &SetArgs) -> Self {
        Self {
            name: args.name.clone(),
            listen: args.listen,
            hba: args.hba.clone(),
            tls_cert: args.tls_cert.clone(),
            tls_key: args.tls_key.clone(),
            host: args.host.clone(),
            local: args.local,
            restart: args.restart,
        }
    }
}

#[derive(Subcommand)]
pub enum Command {
    /// Start an endpoint; it fences the one that writes to the branch now, unless --at or --replica makes it read-only
    Start {
        /// Name of the endpoint, which is created if it is new; in a project, its id or its branch
        name: String,
        /// Branch for a new endpoint [default: the branch called NAME if there is one, or else main]
        #[arg(long, value_name = "B")]
        branch: Option<String>,
        /// Fence the endpoint that writes to the branch now, even if --branch is not given
        #[arg(long)]
        take_over: bool,
        /// Show the branch read-only, as it was at an LSN, a time, or '5 minutes ago'; remembered for later starts
        #[arg(long, value_name = "LSN|TIMESTAMP", value_parser = time::parse_at, allow_hyphen_values = true)]
        at: Option<api::At>,
        /// Follow the branch as a read replica; remembered for later starts
        #[arg(long, conflicts_with_all = ["at", "take_over"])]
        replica: bool,
        /// Start without this setting of the branch's configuration, if it keeps Postgres from starting; can be repeated
        #[arg(long, value_name = "SETTING")]
        reset_setting: Vec<String>,
    },
    /// Let clients on other machines connect to an endpoint, with TLS and passwords; in a project, change its size and limits
    Set(SetArgs),
    /// Stop an endpoint
    Stop {
        /// Name of the endpoint
        name: String,
        /// Stop at once, and give up unlogged tables and the WAL that no quorum of safekeepers has acknowledged
        #[arg(long)]
        immediate: bool,
    },
    /// Put a stopped endpoint on another branch of its tenant; it keeps its address
    Move {
        /// Name of the endpoint
        name: String,
        /// Name or id of the branch
        branch: String,
    },
    /// Delete a stopped endpoint and its files; the branch stays
    Delete { name: String },
    /// List all endpoints of the cluster, or of a project
    List {
        /// Print JSON; only for projects
        #[arg(long)]
        json: bool,
    },
    /// Run an endpoint until it is stopped
    #[command(hide = true)]
    Supervise {
        name: String,
        postgres_bindir: Option<PathBuf>,
        /// Continue for a supervisor that was killed, unless another endpoint has taken over the branch
        #[arg(long)]
        resume: bool,
        /// Run in a unit of systemd
        #[arg(long)]
        unit: bool,
        #[arg(long)]
        reset_setting: Vec<String>,
    },
}
