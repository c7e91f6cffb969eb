//! The arguments of `ironpage init`, `ironpage machine` and `ironpage join`.

use super::address::parse_listen;
use super::bucket::{KeyArgs, StoreArgs};
use super::{size, time};
use ironpage_agent::machine::host::parse_host;
use ironpage_cluster::machines::Role;
use ironpage_layout::members::Zone;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

#[derive(clap::Subcommand)]
pub enum Command {
    /// Print a one-time token for `ironpage join`
    Invite {
        /// How long the token is valid
        #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = time::parse_ttl)]
        ttl: u64,
        /// The roles that the token allows
        #[arg(long, value_name = "ROLES", default_value = "all", value_parser = parse_roles)]
        roles: BTreeSet<Role>,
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
    /// Set the zone of a machine, and how much CPU and memory it may promise to endpoints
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
        /// Its rack or room; copies are spread over zones
        #[arg(long, value_name = "NAME|none", value_parser = parse_zone, group = "capacity")]
        zone: Option<ZoneChoice>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Move all endpoints and tenants off a machine, and give it no new ones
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
    /// all, or some of safekeeper, pageserver, compute, proxy and api with commas
    #[arg(long, value_name = "ROLES", value_parser = parse_roles)]
    pub roles: BTreeSet<Role>,
    /// Its rack or room; copies are spread over zones
    #[arg(long, value_name = "NAME|none", value_parser = parse_zone)]
    pub zone: Option<ZoneChoice>,
    /// Name of this machine in the cluster [default: its host name]
    #[arg(long, value_parser = parse_host)]
    pub name: Option<String>,
    /// Where other machines reach this one [default: its address towards the pageserver host, and port 25439]
    #[arg(long, value_name = "IP[:PORT]", value_parser = parse_listen)]
    pub listen: Option<(IpAddr, Option<u16>)>,
    /// Address of its SQL proxy [default: 0.0.0.0:25441]
    #[arg(long, value_name = "IP[:PORT]", value_parser = parse_listen)]
    pub proxy_listen: Option<(IpAddr, Option<u16>)>,
    /// Address of its API server [default: that of --listen, and port 25440]
    #[arg(long, value_name = "IP[:PORT]", value_parser = parse_listen)]
    pub control_listen: Option<(IpAddr, Option<u16>)>,
}

#[derive(clap::Args)]
#[command(mut_group("StoreArgs", |group| group.requires("bucket")))]
pub struct InitRequest {
    /// Permanent home of a new cluster's data
    #[arg(long, value_name = "s3://NAME/PREFIX")]
    pub bucket: Option<String>,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub key: KeyArgs,
    /// Where other machines reach this one [default: its address towards the store, and port 25439]
    #[arg(long, value_name = "IP[:PORT]", value_parser = parse_listen)]
    pub listen: Option<(IpAddr, Option<u16>)>,
    /// Its rack or room; copies are spread over zones
    #[arg(long, value_name = "NAME|none", value_parser = parse_zone)]
    pub zone: Option<ZoneChoice>,
    /// Prepare the machines for `ironpage restore`, because the bucket has a cluster that is lost
    #[arg(long, requires = "bucket")]
    pub for_restore: bool,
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

/// `None` takes a machine out of its zone.
#[derive(Clone, Copy)]
pub struct ZoneChoice(pub Option<Zone>);

fn parse_zone(text: &str) -> Result<ZoneChoice, &'static str> {
    (text != "none").then(|| text.parse()).transpose().map(ZoneChoice)
}

fn parse_roles(text: &str) -> Result<BTreeSet<Role>, &'static str> {
    let find = |name: &str| Role::OF_JOINED.into_iter().find(|role| role.name() == name.trim());
    let roles = if text == "all" { Some(Role::OF_JOINED.into()) } else { text.split(',').map(find).collect() };
    roles.ok_or("write all, or some of safekeeper, pageserver, compute, proxy and api with commas")
}
