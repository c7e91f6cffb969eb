//! The arguments of `ironpage control`, and those of `ironpage up` for the control plane.

use super::address::parse_listen;
use ironpage_agent::machine::host;
use ironpage_cluster::control::options::ControlOptions;
use std::net::IpAddr;
use std::path::PathBuf;

#[derive(clap::Subcommand)]
pub enum Command {
    /// Print a new key for the administrator; the old one stops working
    NewKey,
    /// Print a one-time link at which you become an administrator of the console, or choose a new password
    NewLink,
    /// Suspend all endpoints of the control plane; each wakes at its next connection, or soon if it must stay awake
    Suspend,
    /// Run the endpoints of the control plane, with scale to zero and autoscaling
    #[command(hide = true)]
    Agent { postgres_bindir: Option<std::path::PathBuf> },
    /// Let other machines reach the agent; --dir is the directory of this service
    #[command(hide = true)]
    Relay,
    /// Serve the command line of a joined machine, whose connection is the standard input
    #[command(hide = true)]
    Serve { machine: u64 },
}

#[derive(clap::Args)]
#[group(skip)]
#[command(next_help_heading = "Control plane")]
pub struct ControlArgs {
    /// Also run the control plane and the SQL proxy; implies --tls; remembered, like the flags below
    #[arg(long)]
    pub control: bool,
    /// Address of the control plane's API [default: 127.0.0.1, and the port base plus 8]
    #[arg(long, value_name = "IP[:PORT]", value_parser = parse_listen)]
    pub control_listen: Option<(IpAddr, Option<u16>)>,
    /// Address of the SQL proxy [default: 127.0.0.1, and the port base plus 9]
    #[arg(long, value_name = "IP[:PORT]", value_parser = parse_listen)]
    pub proxy_listen: Option<(IpAddr, Option<u16>)>,
    /// Domain that leads to this machine, with all names below it; each endpoint gets the host name ID.DOMAIN
    #[arg(long, value_name = "DOMAIN|none", value_parser = parse_domain)]
    pub domain: Option<String>,
    /// Addresses or networks of load balancers, with commas; their connections to a proxy must use the PROXY protocol
    #[arg(long, value_name = "NETWORKS|none", value_parser = parse_networks)]
    pub proxy_protocol_from: Option<Networks>,
    /// Certificate of the API and the proxy, in PEM format; the file is copied [default: one from the cluster's CA]
    #[arg(long, value_name = "FILE|none")]
    pub tls_cert: Option<PathBuf>,
    /// Key of that certificate, without a passphrase
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
    /// File with the postgresql:// URL of a database for the control plane's tables; it is copied [default: an endpoint]
    #[arg(long, value_name = "FILE")]
    pub control_database: Option<PathBuf>,
}

impl From<&ControlArgs> for ControlOptions {
    fn from(args: &ControlArgs) -> Self {
        Self {
            control: args.control,
            control_listen: args.control_listen,
            proxy_listen: args.proxy_listen,
            domain: args.domain.clone(),
            load_balancers: args.proxy_protocol_from.clone(),
            tls_cert: args.tls_cert.clone(),
            tls_key: args.tls_key.clone(),
            control_database: args.control_database.clone(),
        }
    }
}

/// clap takes a `Vec` for a repeated option, but not behind an alias.
type Networks = Vec<ipnet::IpNet>;

fn parse_networks(text: &str) -> Result<Networks, &'static str> {
    let parse = |text: &str| text.parse().ok().or(text.parse::<IpAddr>().ok().map(Into::into));
    let networks: Option<_> = text.split(',').filter(|_| text != "none").map(|part| parse(part.trim())).collect();
    networks.ok_or("write addresses or networks, like 10.0.0.9,10.0.1.0/28, or none")
}

fn parse_domain(text: &str) -> std::result::Result<String, String> {
    let domain = host::parse_host(text.trim_start_matches("*.").trim_end_matches('.'))?.to_ascii_lowercase();
    domain.parse::<IpAddr>().map_or(Ok(domain), |_| Err("write a name like db.example.com; an address needs no --domain".into()))
}
