//! The daemon that makes WAL durable by quorum.
//!
//! `server` accepts connections and gives them to `proposer_service` (WAL in), `wal_service` (WAL out) or `admin`. `registry` has
//! the timelines. A `timeline` is an acceptor of `ironpage_consensus` with its `control` file and its `wal`. `recovery` pulls WAL
//! from peers if this safekeeper lacks it and the leader does not have it, after a `jump` if they have trimmed it. `agreement`
//! finds out with the peers what is committed when there is no leader. `registers` say which pageserver owns a tenant. Each
//! timeline lives on one core, its `home`, so nothing is locked. `status` and `metrics` add up what the cores report. `orders` move a timeline
//! to other members: a newcomer makes a `copy`, and a former member keeps only a `tombstone`. `peers` has their addresses.
//! `identity` finds out with the peers whether the disk is an outdated copy. `scrub` finds damaged WAL, and repairs it.

pub mod admin;
pub mod agreement;
pub mod context;
pub mod control;
pub mod copy;
pub mod deletion;
pub mod error;
pub mod home;
pub mod identity;
pub mod jump;
pub mod limits;
pub mod metrics;
pub mod orders;
pub mod pass;
pub mod peers;
pub mod places;
pub mod prefix;
pub mod proposer_service;
pub mod readers;
pub mod recovery;
pub mod registers;
pub mod registry;
pub mod scrub;
pub mod server;
pub mod status;
pub mod timeline;
pub mod tombstone;
pub mod wal;
pub mod wal_service;

use crate::context::Context;
use crate::error::{Error, Result};
use crate::identity::Identity;
use crate::peers::Peers;
use crate::registry::{Id, Registry};
use ironpage_daemon::cli::Address;
use ironpage_daemon::lock::DirLock;
use ironpage_daemon::scrub::Pace;
use ironpage_daemon::{http, info, warn, watchdog};
use ironpage_io::fs::{self, Durability};
use ironpage_io::futures::{First, race};
use ironpage_io::net::Listener;
use ironpage_io::{IoError, cores, spawn};
use ironpage_layout::NodeId;
use ironpage_layout::members::Addresses;
use ironpage_telemetry::notice::{self, Notice};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

/// What the daemon is started with.
#[derive(Clone, Debug)]
pub struct Config {
    pub node: NodeId,
    pub listen: Address,
    pub http_listen: Option<Address>,
    pub dir: PathBuf,
    /// All other safekeepers.
    pub peers: Vec<Address>,
    /// Those of `peers` whose ids are known.
    pub addresses: Addresses,
    /// File that describes the disk's performance. If it is missing, a built-in model is used.
    pub device_model: Option<PathBuf>,
    /// Number of cores, 1 or more. Nothing on disk depends on it.
    pub cores: usize,
    pub scrub: Pace,
}

/// Serves until SIGTERM or SIGINT.
pub fn run(config: Config) -> Result<()> {
    let lock = DirLock::acquire(&config.dir).map_err(Arc::new)?;
    let model = ironpage_daemon::core::device_model(config.device_model.as_deref())?;
    ironpage_daemon::core::report_huge_pages();
    let core = ironpage_io::Config {
        data_dir: Some(lock.dir()),
        model,
        on_stall: Some(ironpage_daemon::core::report_stall),
        ..ironpage_io::Config::default()
    };
    ironpage_io::run(core, || serve(config, ironpage_io::signal::shutdown()))
        .map_err(|error| Error::Core(ironpage_daemon::exit::chain(&error)))?
}

/// How WAL is flushed on the disk of `dir`.
async fn durability(dir: &Path) -> Durability {
    match fs::choose_durability(dir).await {
        Ok(choice) => {
            info!("WAL is made durable {choice}");
            choice.durability
        }
        Err(error) => {
            // This cannot be measured on a full disk, which still has WAL to serve.
            warn!("WAL is made durable by writes linked to fdatasync: what O_DSYNC costs could not be measured: {error}");
            Durability::default()
        }
    }
}

/// Serves until `shutdown` is ready, or until the disk turns out to be outdated or gone. No other process may use the directory.
pub async fn serve<T>(config: Config, shutdown: impl Future<Output = std::result::Result<T, IoError>>) -> Result<()> {
    fs::create_durable_dir(&config.dir).await?;
    let registry = start_cores(&config, durability(&config.dir).await).await?;
    let identity = Identity::begin(&config.dir, registry.context.clone()).await?;
    scrub::prepare(&registry, config.scrub);
    let finished = home::visit_all(async |registry| registry.finish_deletions().await).await;
    finished.into_iter().collect::<Result<()>>()?;
    let timelines: Arc<[Id]> = registry.list().await?.into();
    let listen = |address: &Address| {
        Listener::bind_tcp(address.socket).map_err(|error| Error::Listen { address: address.text.clone(), error })
    };
    let listener = listen(&config.listen)?;
    if let Some(listener) = config.http_listen.as_ref().map(listen).transpose()? {
        info!("metrics on {}", listener.name());
        registry.context.http_port.set(listener.local_addr().map(|address| address.port()));
        spawn(http::serve(listener, http::Limits::default(), metrics::handler(registry.clone())));
    }
    info!("safekeeper {} with {} timelines in {}, cores: {}", config.node, timelines.len(), config.dir.display(), config.cores);
    info!("listening on {}", listener.name());
    let scrubbing = spawn(scrub::run(registry.clone()));
    let server = spawn(server::run(listener, registry, identity.clone()));
    spawn(home::visit_all(async |registry| registry.upkeep().await));
    spawn(home::visit_all(async move |registry| registry.inspect(&timelines).await));
    let feeding = notice::is_wanted().then(|| spawn(report_to_systemd(identity.clone())));
    let end = race(identity.watch(), shutdown).await;
    server.abort();
    scrubbing.abort();
    feeding.inspect(|task| task.abort());
    notice::send(Notice::Stopping, "stopping");
    match end {
        // Nothing more may be written to a disk that cannot be trusted.
        First::Left(error) => return Err(error),
        First::Right(signal) => drop(signal?),
    }
    home::visit_all(async |registry| registry.settle().await).await;
    info!("stopped");
    Ok(())
}

async fn report_to_systemd(identity: Rc<Identity>) {
    // A rolling restart must not go on before this safekeeper votes again. But the first one of a cold cluster has no peer that
    // could confirm its disk, so this wait is short, and the status then says what is missing.
    let _ = identity.admitted().await;
    watchdog::feed(status::all_troubles).await;
}

/// Starts the cores, and gives each its registry. Returns that of the first.
async fn start_cores(config: &Config, durability: Durability) -> Result<Rc<Registry>> {
    cores::start(config.cores).await.map_err(|error| Error::Core(ironpage_daemon::exit::chain(&error)))?;
    let Config { node, listen, dir, peers, mut addresses, .. } = config.clone();
    if !listen.socket.ip().is_unspecified() && listen.socket.port() != 0 {
        addresses.entry(node).or_insert(listen.socket);
    }
    let begin = async move || {
        let context = Context::new(node, Peers::new(peers, addresses), durability);
        cores::set_local(Rc::new(Registry::new(&dir, Rc::new(context))));
    };
    cores::call_each(cores::all(), begin).await;
    Ok(home::registry())
}
