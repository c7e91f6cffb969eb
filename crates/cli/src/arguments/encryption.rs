//! The arguments of `ironpage encryption`.

use super::bucket::{KeyArgs, StoreArgs};
use std::path::PathBuf;

#[derive(clap::Subcommand)]
pub enum Command {
    /// Make a key file, which `up --encryption-key` and `init --encryption-key` take
    CreateKey {
        /// The new key file; keep it outside the cluster's directory
        file: PathBuf,
        /// A new file for a copy that outlives this machine, or - to print it. Without the key, the bucket cannot be restored
        #[arg(long, value_name = "FILE|-")]
        save_to: PathBuf,
    },
    /// Show which key wraps each tenant's keys, and what is not encrypted yet
    Status {
        /// Exit with 1 unless everything is encrypted, and needs only the newest key
        #[arg(long)]
        check: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Add a new key to the key file; the running pageservers then give every tenant new keys
    Rotate {
        /// A new file for a copy that outlives this machine, or - to print it. Not needed with Vault
        #[arg(long, value_name = "FILE|-")]
        save_to: Option<PathBuf>,
        /// The file to change [default: the one that the cluster's settings name]
        #[arg(long, value_name = "FILE")]
        key_file: Option<PathBuf>,
    },
    /// Take the old keys out of the key file, once no tenant needs them
    Retire {
        /// The file to change [default: the one that the cluster's settings name]
        #[arg(long, value_name = "FILE")]
        key_file: Option<PathBuf>,
    },
    /// Write one object of the bucket to a file, decrypted, for example for pg_waldump
    #[command(mut_group("StoreArgs", |group| group.requires("bucket")))]
    Decrypt {
        /// Its name in the bucket, like tenants/TENANT/TIMELINE/wal/SEGMENT.enc
        object: String,
        /// The new file
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
        /// The bucket to read [default: the cluster's]
        #[arg(long, value_name = "DIR|s3://NAME/PREFIX")]
        bucket: Option<String>,
        #[command(flatten)]
        store: StoreArgs,
        #[command(flatten)]
        key: KeyArgs,
    },
}

impl Command {
    pub fn needs_cluster(&self) -> bool {
        !matches!(self, Self::CreateKey { .. } | Self::Rotate { key_file: Some(_), .. } | Self::Decrypt { bucket: Some(_), .. })
    }
}
