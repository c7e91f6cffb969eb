//! Options for measurements that use a whole cluster.

use crate::frame::Output;
use crate::version;
use std::path::{Path, PathBuf};

#[derive(clap::Args, Clone)]
pub struct Options {
    /// Directory with the binaries to measure: `ironpage`, `safekeeper`, `pageserver` [default: where this program is].
    #[arg(long, default_value_os_t = beside(), hide_default_value = true, value_name = "DIR")]
    pub bin_dir: PathBuf,
    /// Directory for data of both sides; made, and removed afterwards. Must be on the disk to measure.
    #[arg(long, default_value = "/var/tmp/ironpage-bench", value_name = "DIR")]
    pub dir: PathBuf,
    /// Where stock Postgres's programs are; both sides use them [default: those of PG_CONFIG, or the oldest installed version].
    #[arg(long, default_value_os_t = version::default_bindir(), hide_default_value = true, value_parser = version::choose_in, value_name = "DIR")]
    pub postgres_bindir: PathBuf,
    /// Longest timed run, in seconds.
    #[arg(long, default_value_t = 30, value_name = "N")]
    pub seconds: u64,
    /// First of 100 free ports on 127.0.0.1.
    #[arg(long, default_value_t = 26320, value_name = "N")]
    pub port_base: u16,
    #[command(flatten)]
    pub output: Output,
}

/// The directory that this program was started from.
fn beside() -> PathBuf {
    let program = std::env::current_exe().unwrap_or_default();
    program.parent().map(Path::to_path_buf).unwrap_or_default()
}
