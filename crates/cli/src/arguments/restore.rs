//! The arguments of `ironpage restore`.

use super::bucket::{KeyArgs, LimitArgs, StoreArgs};
use super::cores::CoreArgs;
use super::time;
use ironpage_cluster::restore::request::Request;
use std::path::PathBuf;

/// The options that the file replaces, or that need daemons of our own.
const EXCLUDED: [&str; 15] = [
    "tls",
    "bucket",
    "s3_endpoint",
    "s3_region",
    "s3_credentials",
    "s3_ca",
    "s3_addressing",
    "at",
    "to",
    "grace_seconds",
    "max_layer_mib",
    "cores",
    "safekeeper_cores",
    "mib_per_core",
    "no_restart",
];

#[derive(clap::Args)]
pub struct RestoreArgs {
    /// Bucket of the cluster to bring back
    #[arg(
        long,
        value_name = "DIR|s3://NAME/PREFIX",
        required_unless_present = "config",
        default_value = "",
        hide_default_value = true
    )]
    pub bucket: String,
    /// Restore into newly installed daemons instead, from the bucket in this configuration of the pageserver
    #[arg(long, value_name = "FILE", conflicts_with_all = EXCLUDED)]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub key: KeyArgs,
    /// Take all branches back to a time, like 2026-11-22T14:00:00Z or '5 minutes ago' [default: as late as possible]
    #[arg(long, value_name = "TIME", value_parser = time::parse_time, allow_hyphen_values = true)]
    pub at: Option<i64>,
    /// Take the bucket although its cluster still runs; that cluster's later commits never reach the bucket
    #[arg(long, conflicts_with = "to")]
    pub take_over: bool,
    /// Copy the bucket here and restore from the copy, without disturbing the old cluster
    #[arg(long, value_name = "DIR|s3://NAME/PREFIX")]
    pub to: Option<String>,
    /// Exit with 0 although the old cluster had commits that it had not uploaded yet; damage in the bucket still fails
    #[arg(long)]
    pub allow_lag: bool,
    #[command(flatten)]
    pub limits: LimitArgs,
    /// First of the cluster's ports [default: 25432]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub port_base: Option<u16>,
    #[command(flatten)]
    pub cores: CoreArgs,
    /// Give the new cluster a CA, and use TLS and tokens; the bucket does not say whether the old one did
    #[arg(long)]
    pub tls: bool,
    /// Do not restart processes that die, for example because another program does
    #[arg(long)]
    pub no_restart: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

impl From<&RestoreArgs> for Request {
    fn from(args: &RestoreArgs) -> Self {
        Self {
            bucket: args.bucket.clone(),
            config: args.config.clone(),
            store: args.key.with(&args.store),
            at: args.at,
            take_over: args.take_over,
            to: args.to.clone(),
            allow_lag: args.allow_lag,
            limits: (&args.limits).into(),
            port_base: args.port_base,
            cores: (&args.cores).into(),
            tls: args.tls,
            no_restart: args.no_restart,
        }
    }
}
