//! The arguments of `ironpage up`.

use super::bucket::BucketArgs;
use super::control::ControlArgs;
use super::cores::CoreArgs;
use super::scrub::ScheduleArgs;
use ironpage_cluster::up::{Etcd, Traces, UpOptions};
use ironpage_layout::Major;
use ironpage_telemetry::log::Format;
use std::net::ToSocketAddrs;
use std::path::PathBuf;

/// The settings that the user asks for.
#[derive(clap::Args)]
#[group(skip)]
pub struct UpArgs {
    /// First of the cluster's ports; remembered for later starts [default: 25432]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub port_base: Option<u16>,
    /// Make this machine the pageserver host of an installed cluster, whose pageserver has this configuration; remembered
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The major version of Postgres of a new cluster [default: that of PG_CONFIG, or else the newest installed one]
    #[arg(long, value_name = "VERSION")]
    pub postgres: Option<Major>,
    /// Give the cluster a CA, and use TLS and tokens for all its connections; remembered
    #[arg(long)]
    pub tls: bool,
    /// Keep the cluster map in an etcd on this machine, like http://127.0.0.1:2379; remembered [default: a file, once there is a map]
    #[arg(long, value_name = "URL,...|none", value_parser = parse_etcd)]
    pub etcd: Option<Etcd>,
    /// The form of all logs; remembered, and taken by each process at its next start [default: text]
    #[arg(long, value_name = "text|json")]
    pub log_format: Option<Format>,
    /// The collector that gets traces, like http://127.0.0.1:4318; remembered, and taken by each process at its next start
    #[arg(long, value_name = "URL|none", value_parser = parse_collector)]
    pub otlp_endpoint: Option<Traces>,
    #[command(flatten)]
    pub cores: CoreArgs,
    #[command(flatten)]
    pub scrub: ScheduleArgs,
    #[command(flatten)]
    pub bucket: BucketArgs,
    #[command(flatten)]
    pub control: ControlArgs,
}

impl From<&UpArgs> for UpOptions {
    fn from(args: &UpArgs) -> Self {
        Self {
            port_base: args.port_base,
            config: args.config.clone(),
            postgres: args.postgres,
            tls: args.tls,
            etcd: args.etcd.clone(),
            log_format: args.log_format,
            otlp_endpoint: args.otlp_endpoint.clone(),
            cores: (&args.cores).into(),
            scrub: (&args.scrub).into(),
            bucket: (&args.bucket).into(),
            control: (&args.control).into(),
        }
    }
}

fn parse_collector(text: &str) -> std::result::Result<Traces, &'static str> {
    (text != "none").then(|| text.parse()).transpose().map(Traces)
}

fn parse_etcd(text: &str) -> std::result::Result<Etcd, &'static str> {
    let is_local = |url: &str| {
        let found = url.strip_prefix("http://").and_then(|address| address.trim_end_matches('/').to_socket_addrs().ok()?.next());
        found.is_some_and(|address| address.ip().is_loopback())
    };
    match text {
        "none" => Ok(Etcd(None)),
        _ if text.split(',').all(is_local) => Ok(Etcd(Some(text.into()))),
        _ => {
            Err("write URLs like http://127.0.0.1:2379. An etcd on other machines needs TLS, which an installed cluster can set")
        }
    }
}
