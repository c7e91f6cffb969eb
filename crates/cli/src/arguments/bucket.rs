//! The arguments of several commands that choose a bucket.

use super::{size, time};
use ironpage_cluster::bucket::options::{BucketOptions, StoreOptions};
use ironpage_cluster::settings::bucket::Limits;
use ironpage_s3::Addressing;
use std::path::PathBuf;

#[derive(clap::Args)]
#[group(skip)]
pub struct BucketArgs {
    /// Permanent home of all data; remembered. A stopped cluster moves to a new one [default: `bucket` in the cluster's directory]
    #[arg(long, value_name = "DIR|s3://NAME/PREFIX")]
    pub bucket: Option<String>,
    /// Do not copy the present bucket, because it is lost or was taken over. Only evicted layers are fetched from it
    #[arg(long, requires = "bucket")]
    pub abandon_bucket: bool,
    /// Also give up evicted layers that cannot be fetched. Branches that need them can no longer be read completely
    #[arg(long, requires = "abandon_bucket")]
    pub abandon_layers: bool,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub key: KeyArgs,
    #[command(flatten)]
    pub limits: LimitArgs,
}

impl From<&BucketArgs> for BucketOptions {
    fn from(args: &BucketArgs) -> Self {
        Self {
            bucket: args.bucket.clone(),
            abandon_bucket: args.abandon_bucket,
            abandon_layers: args.abandon_layers,
            store: args.key.with(&args.store),
            limits: (&args.limits).into(),
        }
    }
}

#[derive(clap::Args)]
pub struct StoreArgs {
    /// Address of the store, like https://s3.example.com:9000 [default: Amazon S3 in --s3-region]
    #[arg(long, value_name = "URL")]
    pub s3_endpoint: Option<String>,
    /// Region that requests are signed for
    #[arg(long, value_name = "REGION")]
    pub s3_region: Option<String>,
    /// File with the store's keys [default: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or the systemd credential ironpage-s3]
    #[arg(long, value_name = "FILE")]
    pub s3_credentials: Option<PathBuf>,
    /// PEM file with the store's private CA or self-signed certificate [default: the system's certificates]
    #[arg(long, value_name = "FILE")]
    pub s3_ca: Option<PathBuf>,
    /// Whether requests name the bucket in the path or in the host name [default: path with --s3-endpoint]
    #[arg(long, value_name = "path|virtual-host")]
    pub s3_addressing: Option<Addressing>,
}

impl From<&StoreArgs> for StoreOptions {
    fn from(args: &StoreArgs) -> Self {
        Self {
            s3_endpoint: args.s3_endpoint.clone(),
            s3_region: args.s3_region.clone(),
            s3_credentials: args.s3_credentials.clone(),
            s3_ca: args.s3_ca.clone(),
            s3_addressing: args.s3_addressing,
            encryption_key: None,
        }
    }
}

#[derive(clap::Args)]
pub struct KeyArgs {
    /// Key file of an encrypted bucket, from `ironpage encryption create-key`; a cluster remembers it, and encrypts all its objects
    #[arg(long, value_name = "FILE")]
    pub encryption_key: Option<PathBuf>,
}

impl KeyArgs {
    pub fn with(&self, store: &StoreArgs) -> StoreOptions {
        StoreOptions { encryption_key: self.encryption_key.clone(), ..store.into() }
    }
}

#[derive(clap::Args)]
pub struct LimitArgs {
    /// For how long the store may still lose what it has acknowledged; remembered [default: 6m, or 0 for a directory]
    #[arg(long = "bucket-grace", value_name = "DURATION", value_parser = parse_grace)]
    pub grace_seconds: Option<u32>,
    /// Total size of layer files, like 500GiB, above which the least recently used ones stay only in the bucket; remembered
    #[arg(long = "max-layer-size", value_name = "SIZE", value_parser = size::parse_mib)]
    pub max_layer_mib: Option<u32>,
}

impl From<&LimitArgs> for Limits {
    fn from(args: &LimitArgs) -> Self {
        Self { grace_seconds: args.grace_seconds, max_layer_mib: args.max_layer_mib }
    }
}

fn parse_grace(text: &str) -> std::result::Result<u32, &'static str> {
    time::parse_duration(text).map_err(|_| "give hours, minutes or whole seconds, like 1h, 6m or 30s, or 0")
}
