//! Command line of the safekeeper.

use clap::Parser;
use ironpage_daemon::cli::{Address, parse_cores, parse_node_id};
use ironpage_daemon::exit;
use ironpage_layout::NodeId;
use std::path::PathBuf;
use std::process::ExitCode;

/// Makes WAL durable, by quorum with its peers.
#[derive(Parser)]
struct Arguments {
    /// Number of this safekeeper in its cluster, 1 or more.
    #[arg(long, value_parser = parse_node_id)]
    id: NodeId,
    /// Where to listen.
    #[arg(long, value_name = "HOST:PORT")]
    listen: Address,
    /// Directory of the data; created if it is missing.
    #[arg(long)]
    dir: PathBuf,
    /// This safekeeper has run before, so refuse a directory that is missing or empty.
    #[arg(long)]
    known_disk: bool,
    /// The other safekeepers, from which missing WAL is pulled. Those with an id also check that this disk is no outdated copy.
    #[arg(long, value_name = "[ID=]HOST:PORT,...", default_value = "")]
    peers: String,
    /// Number of threads that do the work, or `all` for one on each CPU that the process may use. It can change at any start.
    #[arg(long, value_name = "N", default_value = "all", value_parser = parse_cores)]
    cores: usize,
    /// What the disk of --dir can do, as `ironpage-bench hw` writes it.
    #[arg(long, value_name = "FILE")]
    device_model: Option<PathBuf>,
    /// Where the log goes instead of standard error. A file that has become long is renamed FILE.1, and another begins.
    #[arg(long, value_name = "FILE")]
    log: Option<PathBuf>,
}

fn main() -> ExitCode {
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => {
            let _ = error.print();
            return ExitCode::from(u8::from(error.use_stderr()));
        }
    };
    exit::code(start(arguments))
}

fn start(arguments: Arguments) -> anyhow::Result<()> {
    ironpage_daemon::cli::begin_log(arguments.log.as_deref()).map_err(anyhow::Error::msg)?;
    let (peers, addresses) = ironpage_safekeeper::peers::parse(&arguments.peers, arguments.id).map_err(anyhow::Error::msg)?;
    if arguments.known_disk {
        ironpage_safekeeper::identity::check_known_disk(&arguments.dir, arguments.id)?;
    }
    let Arguments { id, listen, dir, device_model, cores, .. } = arguments;
    Ok(ironpage_safekeeper::run(ironpage_safekeeper::Config { node: id, listen, dir, peers, addresses, device_model, cores })?)
}
