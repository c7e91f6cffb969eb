//! Starts the daemon, and serves until it is stopped.

use crate::api;
use crate::branches::{BranchError, Branches};
use crate::mirror::BucketOptions;
use crate::placement::{MapOptions, PlacementError, Placements, refuse_map_in};
use crate::pool::{Pool, PoolError, watch_roster};
use crate::service::Service;
use crate::store::StoreConfig;
use crate::timeline::TimelinesConfig;
use crate::worker::{Places, Programs, Worker, WorkerConfig, WorkerError};
use ironpage_daemon::cli::Address;
use ironpage_daemon::lock::{DirLock, LockError};
use ironpage_daemon::scrub::Pace;
use ironpage_daemon::{error, http, info, watchdog};
use ironpage_io::futures::{First, race};
use ironpage_io::net::Listener;
use ironpage_io::time::sleep;
use ironpage_io::{IoError, fs};
use ironpage_layout::NodeId;
use ironpage_layout::metadata::JOURNAL_FILE;
use ironpage_telemetry::notice::{self, Notice};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Subdirectory of the data directory from which the redo worker runs. Tenants' directories are named after ids, so none has this
/// name.
const PROGRAMS_DIR: &str = "redo-worker";
const DIRECTORY_CHECK_PERIOD: Duration = Duration::from_secs(1);

/// What the daemon is started with.
#[derive(Clone, Debug)]
pub struct Config {
    pub node: NodeId,
    pub listen: Address,
    pub http_listen: Option<Address>,
    pub dir: PathBuf,
    pub safekeepers: Safekeepers,
    pub postgres: Places,
    pub cores: usize,
    /// A tenant gets another core for about this many bytes.
    pub bytes_per_core: u64,
    /// Bytes of WAL kept in memory before they go to layer files.
    pub memory_layer_bytes: usize,
    /// With fewer free bytes on the disk, history is dropped early. `None` for the default.
    pub free_bytes_min: Option<u64>,
    pub bucket: Option<BucketOptions>,
    /// Without a cluster map, this pageserver has all tenants.
    pub map: Option<MapOptions>,
    /// With more bytes of layer files, some are evicted.
    pub layer_bytes_max: Option<u64>,
    /// File that describes the disk's performance. If it is missing, a built-in model is used.
    pub device_model: Option<PathBuf>,
    pub scrub: Pace,
    pub bucket_scrub: Pace,
}

#[derive(Clone, Debug)]
pub enum Safekeepers {
    Fixed(Vec<Address>),
    /// The file of a roster.
    Roster(PathBuf),
    /// The same, and all pageservers read this one file. So the cluster map needs no list.
    SharedRoster(PathBuf),
    /// Only the cluster map has the list.
    FromMap,
}

/// Why the daemon did not start, or had to end.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error(transparent)]
    Worker(#[from] WorkerError),
    #[error("cannot listen on {address}, another process may use the port; give another {option}: {error}")]
    Listen { option: &'static str, address: String, error: IoError },
    #[error("data directory {}: {error}", dir.display())]
    Timelines { dir: PathBuf, error: Box<BranchError> },
    #[error(
        "data directory {}: {error}. If the bucket is intact, it and the safekeepers can replace this directory: check its disk, move it away, and start the pageserver again. Keep the directory until that recovery has succeeded",
        dir.display()
    )]
    Damaged { dir: PathBuf, error: Box<BranchError> },
    #[error("data directory {}: {error}. This pageserver has no bucket to recover from, so restore its files from a copy", dir.display())]
    DamagedWithoutBucket { dir: PathBuf, error: Box<BranchError> },
    #[error(
        "data directory {} has lost its file {JOURNAL_FILE} while the pageserver ran. Put its disk back, or move away what is left: a pageserver with an empty directory recovers from the bucket",
        dir.display()
    )]
    Vanished { dir: PathBuf },
    #[error(transparent)]
    Pool(#[from] PoolError),
    #[error(transparent)]
    Placement(#[from] PlacementError),
    #[error(transparent)]
    Bucket(#[from] ironpage_s3::Error),
    #[error(transparent)]
    Model(#[from] ironpage_io::sched::model::ModelError),
    #[error(transparent)]
    Io(#[from] IoError),
    #[error(transparent)]
    Core(#[from] ironpage_io::Error),
}

/// Serves until SIGTERM or SIGINT. Nothing needs to be flushed then: what is not in layer files is read
/// again from the safekeepers. Only the bucket gets a few seconds for the last WAL.
// Everything before `ironpage_io::run` blocks, because there is no ring yet.
#[allow(clippy::disallowed_methods)]
pub fn run(config: Config) -> Result<(), Error> {
    let lock = DirLock::acquire(&config.dir)?;
    // The path must be absolute, because the worker is started in another directory.
    let dir = std::path::absolute(config.dir.join(PROGRAMS_DIR)).map_err(|error| WorkerError::File {
        what: "find",
        path: config.dir.clone(),
        error: error.to_string(),
    })?;
    let (programs, version) = Programs::find(config.postgres.clone(), dir)?;
    let model = ironpage_daemon::core::device_model(config.device_model.as_deref())?;
    ironpage_daemon::core::report_huge_pages();
    let core = ironpage_io::Config {
        data_dir: Some(lock.dir()),
        model,
        on_stall: Some(ironpage_daemon::core::report_stall),
        ..ironpage_io::Config::default()
    };
    ironpage_io::run(core, || serve(config, &lock, WorkerConfig::of(programs), version))?
}

async fn serve(config: Config, lock: &DirLock, worker: WorkerConfig, version: String) -> Result<(), Error> {
    let mut shutdown = std::pin::pin!(ironpage_io::signal::shutdown());
    ironpage_io::cores::start(config.cores).await?;
    let worker = Worker::new(worker);
    worker.check().await?;
    let placements = match config.map {
        Some(options) => Some(options.open(&config.dir).await?),
        None => refuse_map_in(&config.dir).await.map(|()| None)?,
    };
    let pool = match race(open_pool(config.safekeepers, placements.clone()), &mut shutdown).await {
        First::Left(pool) => pool?,
        First::Right(signal) => return end_start(&worker, signal),
    };
    let store = StoreConfig {
        memory_bytes_max: config.memory_layer_bytes,
        bytes_per_core: config.bytes_per_core,
        free_bytes_min: config.free_bytes_min,
        layer_bytes_max: config.layer_bytes_max,
        bucket: config.bucket.map(|options| options.open(&config.dir, placements)).transpose()?,
        scrub: config.scrub,
        bucket_scrub: config.bucket_scrub,
        ..StoreConfig::default()
    };
    let timelines = TimelinesConfig { dir: config.dir.clone(), store };
    notice::send(Notice::Status, "opening the data directory, or filling it from the bucket; the log says more");
    let has_bucket = timelines.store.bucket.is_some();
    // A recovery may wait for the bucket for ever.
    let branches = match race(Branches::open(timelines, worker.clone(), pool), &mut shutdown).await {
        First::Left(opened) => opened.map_err(|error| match error.is_local_damage() {
            true if has_bucket => Error::Damaged { dir: config.dir.clone(), error: Box::new(error) },
            true => Error::DamagedWithoutBucket { dir: config.dir.clone(), error: Box::new(error) },
            false => Error::Timelines { dir: config.dir.clone(), error: Box::new(error) },
        })?,
        First::Right(signal) => return end_start(&worker, signal),
    };
    let listener = listen("--listen", &config.listen)?;
    let http = config.http_listen.as_ref().map(|address| listen("--http-listen", address)).transpose()?;
    info!(
        "pageserver {}, redo by PostgreSQL {version}, {} timelines in {}",
        config.node,
        branches.timelines().all().len(),
        config.dir.display()
    );
    branches.clean_stops().remove_leftovers(branches.timelines()).await;
    branches.mirrors().mark_not_uploaded().await;
    branches.start();
    drop(ironpage_io::spawn(api::hand_over_findings(branches.clone())));
    check_other_versions(&branches, &worker);
    let service = Service::new(config.node, branches.clone());
    let port = listener.local_addr().map(|address| address.port());
    let api = http.map(|listener| {
        info!("HTTP on {}", listener.name());
        ironpage_io::spawn(http::serve(listener, http::Limits::default(), api::handler(service.clone(), &config.dir, port)))
    });
    info!("listening on {}", listener.name());
    let serving = ironpage_io::spawn(async move { service.serve(listener).await });
    let troubles = branches.troubles().clone();
    let feeding = ironpage_io::spawn(watchdog::feed(async move || troubles.all()));
    let signal = match race(shutdown, wait_until_vanished(&config.dir, lock)).await {
        First::Left(signal) => signal?,
        First::Right(()) => {
            worker.stop();
            return Err(Error::Vanished { dir: config.dir });
        }
    };
    feeding.abort();
    notice::send(Notice::Stopping, "uploading the last WAL");
    serving.abort();
    if let Some(api) = api {
        api.abort();
    }
    branches.mirrors().drain(&branches).await;
    worker.stop();
    info!("stopped by {signal:?}");
    Ok(())
}

fn end_start(worker: &Worker, signal: Result<impl std::fmt::Debug, IoError>) -> Result<(), Error> {
    worker.stop();
    info!("stopped by {:?} during the start", signal?);
    Ok(())
}

/// A pageserver without a list of its own waits here for that of the cluster map.
async fn open_pool(safekeepers: Safekeepers, placements: Option<Placements>) -> Result<Pool, Error> {
    let (mut pool, placements) = (Pool::default(), placements.filter(|_| !matches!(safekeepers, Safekeepers::SharedRoster(_))));
    match (safekeepers, placements.clone()) {
        (Safekeepers::Fixed(addresses), _) => pool = Pool::from(addresses),
        (Safekeepers::FromMap, _) => notice::send(Notice::Status, "reading the cluster map; the log says more"),
        (Safekeepers::Roster(path), Some(placements)) => watch_roster(path, move |it| placements.set_own_roster(it)).await?,
        (Safekeepers::Roster(path) | Safekeepers::SharedRoster(path), _) => {
            let pool = pool.clone();
            watch_roster(path, move |roster| pool.set(roster)).await?;
        }
    }
    if let Some(placements) = placements {
        placements.supply(&pool).await;
    }
    Ok(pool)
}

/// Returns once the directory was removed, emptied, moved or replaced. Open files would hide that, and later changes would leave a
/// partial directory, which does not recover by itself. Errors of the disk prove nothing.
async fn wait_until_vanished(dir: &Path, lock: &DirLock) {
    while !lock.dir().has_vanished() && !matches!(fs::exists(dir.join(JOURNAL_FILE)).await, Ok(false)) {
        sleep(DIRECTORY_CHECK_PERIOD).await;
    }
}

/// Logs at once if the Postgres of some timelines is missing. The other timelines are served anyway.
fn check_other_versions(branches: &Branches, worker: &Worker) {
    let majors: BTreeSet<_> = branches.timelines().all().iter().map(|timeline| timeline.major()).collect();
    for worker in majors.into_iter().map(|major| worker.for_major(major)) {
        drop(ironpage_io::spawn(async move {
            if let Err(error) = worker.check_installed().await {
                error!("some pages of the branches of Postgres {} cannot be read: {error}", worker.major());
            }
        }));
    }
}

fn listen(option: &'static str, address: &Address) -> Result<Listener, Error> {
    Listener::bind_tcp(address.socket).map_err(|error| Error::Listen { option, address: address.text.clone(), error })
}
