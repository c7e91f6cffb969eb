//! The arguments of `ironpage machine` and `ironpage join`.

use super::address::parse_listen;
use super::{size, time};
use ironpage_agent::machine::host::parse_host;
use ironpage_cluster::machines::Role;
use std::net::IpAddr;
use std::path::PathBuf;

#[derive(clap::Subcommand)]
pub enum Command {
    /// Print a one-time token for `ironpage join`
    Invite {
        /// How long the token is valid
        #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = time::parse_ttl)]
        ttl: u64,
        /// Where other machines reach this one; remembered [default: the pageserver's address, and the port base plus 7]
        #[arg(long, value_name = "IP[:PORT]", value_parser = parse_listen)]
        listen: Option<(IpAddr, Option<u16>)>,
        /// Directory of the CA; remembered [default: that of a cluster with --tls, or else /etc/ironpage/authority]
        #[arg(long, value_name = "DIR")]
        authority: Option<PathBuf>,
    },
    /// List the machines with their load, and the endpoints that are awake on each
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Set how much CPU and memory a machine may promise to endpoints
    #[command(group(clap::ArgGroup::new("capacity").required(true).multiple(true)))]
    Set {
        /// Name of the machine
        name: String,
        /// Number of CPUs, or `auto` for all that it has
        #[arg(long, value_name = "CPUS|auto", group = "capacity", value_parser = parse_cpus)]
        cpus: Option<Amount>,
        /// Size like 48G, or `auto` for 70 % of its memory
        #[arg(long, value_name = "SIZE|auto", group = "capacity", value_parser = parse_memory)]
        memory: Option<Amount>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Move all endpoints off a machine, and give it no new ones
    Drain {
        /// Name of the machine
        name: String,
        /// Also take them away if it does not answer; their unlogged tables are then lost
        #[arg(long)]
        force: bool,
        /// Give it endpoints again
        #[arg(long, conflicts_with_all = ["force", "no_wait"])]
        cancel: bool,
        /// Return at once
        #[arg(long)]
        no_wait: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Drain a machine, and take it out of the cluster
    Remove {
        /// Name of the machine
        name: String,
        /// Also if it does not answer
        #[arg(long)]
        force: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

#[derive(clap::Args)]
pub struct JoinRequest {
    /// Address of the pageserver host, as `ironpage machine invite` has printed it
    #[arg(value_name = "HOST[:PORT]")]
    pub address: String,
    /// File with the token from that command, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub token_file: PathBuf,
    /// compute, proxy, or both with a comma
    #[arg(long, value_name = "ROLES", required = true, value_delimiter = ',', value_parser = parse_role)]
    pub roles: Vec<Role>,
    /// Name of this machine in the cluster [default: its host name]
    #[arg(long, value_parser = parse_host)]
    pub name: Option<String>,
    /// Where other machines reach this one [default: its address towards the pageserver host, and port 25439]
    #[arg(long, value_name = "IP[:PORT]", value_parser = parse_listen)]
    pub listen: Option<(IpAddr, Option<u16>)>,
    /// Address of its SQL proxy [default: 0.0.0.0:25441]
    #[arg(long, value_name = "IP[:PORT]", value_parser = parse_listen)]
    pub proxy_listen: Option<(IpAddr, Option<u16>)>,
}

/// Thousandths of a CPU, or MiB. `None` lets the hardware decide.
#[derive(Clone, Copy)]
pub struct Amount(pub Option<u64>);

const AUTO: &str = "auto";

fn parse_cpus(text: &str) -> Result<Amount, &'static str> {
    let millicpus = text.parse().ok().filter(|cpus| (0.0..=1e6).contains(cpus)).map(|cpus: f64| (cpus * 1000.0).round() as u64);
    (millicpus.is_some() || text == AUTO).then_some(Amount(millicpus)).ok_or("give a number of CPUs, like 0.5 or 32, or auto")
}

fn parse_memory(text: &str) -> Result<Amount, &'static str> {
    (text != AUTO).then(|| size::parse_mib(text).map(u64::from)).transpose().map(Amount)
}

fn parse_role(text: &str) -> Result<Role, &'static str> {
    let found = [Role::Compute, Role::Proxy].into_iter().find(|role| role.name() == text.trim());
    found.ok_or("the roles are compute and proxy; docs/operations/servers.md says how to add safekeepers and pageservers")
}
