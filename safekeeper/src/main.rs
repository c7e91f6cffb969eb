//! Command line of the safekeeper.

use clap::Parser;
use ironpage_daemon::cli::{Address, parse_cores, parse_node_id};
use ironpage_daemon::scrub::ScrubSettings;
use ironpage_daemon::settings::{self, Common, Settings};
use ironpage_daemon::transport::check_listener;
use ironpage_layout::NodeId;
use std::path::PathBuf;
use std::process::ExitCode;

/// Makes WAL durable, by quorum with its peers.
#[derive(Parser)]
#[command(name = "ironpage-safekeeper", version)]
struct Arguments {
    /// Number of this safekeeper in its cluster, 1 or more.
    #[arg(long, value_parser = parse_node_id)]
    id: NodeId,
    /// Where to listen.
    #[arg(long, value_name = "HOST:PORT")]
    listen: Address,
    /// Where `/metrics` is served; nowhere if not given.
    #[arg(long, value_name = "HOST:PORT")]
    http_listen: Option<Address>,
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
    #[command(flatten)]
    scrub: ScrubSettings,
    #[command(flatten)]
    common: Common,
}

impl Settings for Arguments {
    const DAEMON: &str = "safekeeper";

    fn common(&self) -> &Common {
        &self.common
    }

    fn check(&self) -> Result<(), String> {
        check_listener("listen", &self.listen)?;
        self.http_listen.iter().try_for_each(|address| check_listener("http_listen", address))?;
        ironpage_daemon::core::check_device_model(self.device_model.as_deref())?;
        ironpage_safekeeper::peers::parse(&self.peers, self.id).map(drop)
    }
}

fn main() -> ExitCode {
    settings::main(start)
}

fn start(arguments: Arguments) -> anyhow::Result<()> {
    let (peers, addresses) = ironpage_safekeeper::peers::parse(&arguments.peers, arguments.id).map_err(anyhow::Error::msg)?;
    if arguments.known_disk {
        ironpage_safekeeper::identity::check_known_disk(&arguments.dir, arguments.id)?;
    }
    let Arguments { id, listen, http_listen, dir, device_model, cores, scrub, .. } = arguments;
    Ok(ironpage_safekeeper::run(ironpage_safekeeper::Config {
        node: id,
        listen,
        http_listen,
        dir,
        peers,
        addresses,
        device_model,
        cores,
        scrub: scrub.pace(),
    })?)
}
