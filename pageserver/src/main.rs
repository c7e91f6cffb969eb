//! Command line of the pageserver.

use clap::Parser;
use ironpage_auth::ForeignTrust;
use ironpage_daemon::cli::{Address, parse_addresses, parse_cores, parse_node_id};
use ironpage_daemon::exit;
use ironpage_daemon::scrub::{Pace, ScrubSettings};
use ironpage_daemon::settings::{self, Common, Settings};
use ironpage_daemon::transport::check_listener;
use ironpage_layout::NodeId;
use ironpage_layout::bucket::Owner;
use ironpage_layout::members::{Roster, Zone};
use ironpage_map::Pageserver;
use ironpage_map_store::etcd::{Url, Urls};
use ironpage_pageserver::daemon::{Config, Safekeepers, run};
use ironpage_pageserver::mirror::BucketOptions;
use ironpage_pageserver::placement::{MapOptions, StoreOptions};
use ironpage_pageserver::worker::Places;
use ironpage_s3::{Addressing, Location};
use ironpage_telemetry::traces::{self, Collector};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::Duration;

/// Follows the setting `etcd`.
static ETCD: LazyLock<Urls> = LazyLock::new(Urls::default);

/// Serves any page at any LSN, out of the WAL that safekeepers keep.
#[derive(Parser)]
#[command(name = "ironpage-pageserver", version)]
struct Arguments {
    /// Number of this pageserver in its cluster, 1 or more.
    #[arg(long, value_parser = parse_node_id)]
    id: NodeId,
    /// Where to listen.
    #[arg(long, value_name = "HOST:PORT")]
    listen: Address,
    /// Where the HTTP API listens; there is none if not given.
    #[arg(long, value_name = "HOST:PORT")]
    http_listen: Option<Address>,
    /// Directory of the data; created if it is missing.
    #[arg(long)]
    dir: PathBuf,
    /// The safekeepers whose WAL is read, if they never change. Each keeps all timelines.
    #[arg(long, value_name = "HOST:PORT,...", conflicts_with = "roster")]
    safekeepers: Option<String>,
    /// A file that names the safekeepers. Whenever it changes, timelines and generation records move to match it. With a cluster
    /// map, only the pageserver host needs it.
    #[arg(long, value_name = "FILE", required_unless_present_any = ["safekeepers", "etcd", "map"])]
    roster: Option<PathBuf>,
    /// Says that all pageservers read this same --roster, so that the cluster map need not pass it on.
    #[arg(long, requires = "roster")]
    shared_roster: bool,
    /// Directory of PostgreSQL's programs: `pg_config --bindir` says which. The oldest installed version if not given.
    #[arg(long, value_name = "DIR")]
    postgres_bindir: Option<PathBuf>,
    /// Directories with the programs of other major versions. The pageserver searches /usr/lib/postgresql, /usr/pgsql-N and the
    /// PATH by itself.
    #[arg(long, value_name = "DIR,...", value_delimiter = ',')]
    more_postgres_bindirs: Vec<PathBuf>,
    /// The library that makes the `postgres` of --postgres-bindir a redo worker; beside this program if not given. Those for other
    /// versions must lie beside it.
    #[arg(long, value_name = "FILE")]
    redo_library: Option<PathBuf>,
    /// Number of threads that do the work, or `all` for one on each CPU that the process may use. It can change at any start.
    #[arg(long, value_name = "N", default_value = "all", value_parser = parse_cores)]
    cores: usize,
    /// A tenant gets another core for about this much data. With 0, every tenant uses all cores.
    #[arg(long, value_name = "MIB", default_value_t = 256)]
    mib_per_core: u32,
    /// Memory for WAL that is not yet in layer files, in MiB.
    #[arg(long, value_name = "MIB", default_value_t = 256, value_parser = clap::value_parser!(u32).range(8..=65_536))]
    memory_layer_mib: u32,
    /// With less free space on the disk of --dir, layers are evicted, or the oldest history is dropped early unless the bucket is
    /// elsewhere. A twentieth of the disk if not given, but at most 5 GiB; with 0, no history is dropped.
    #[arg(long, value_name = "MIB")]
    min_free_mib: Option<u32>,
    /// The permanent home of all data: s3://NAME/PREFIX, or a directory. An empty --dir is filled from it. Without a bucket, the
    /// safekeepers keep all WAL.
    #[arg(long, value_name = "URL", requires = "bucket_owner")]
    bucket: Option<String>,
    /// This cluster's name in the bucket: 1, or one more than the last owner's number for a restore, then '-' and 32 random
    /// hexadecimal digits.
    #[arg(long, value_name = "EPOCH-ID", requires = "bucket")]
    bucket_owner: Option<Owner>,
    /// The address of the store; Amazon's if not given.
    #[arg(long, value_name = "URL", requires = "bucket")]
    s3_endpoint: Option<String>,
    /// The region that requests are signed for.
    #[arg(long, value_name = "REGION", requires = "bucket")]
    s3_region: Option<String>,
    /// A file with the store's keys. If not given, they come from the environment or from the systemd credential ironpage-s3.
    #[arg(long, value_name = "FILE", requires = "bucket")]
    s3_credentials: Option<PathBuf>,
    /// A PEM file with the store's private CA or self-signed certificate. If not given, the system's certificates are trusted.
    #[arg(long, value_name = "FILE", requires = "bucket")]
    s3_ca: Option<PathBuf>,
    /// Where requests name the bucket: path or virtual-host. With --s3-endpoint, path if not given.
    #[arg(long, value_name = "STYLE", requires = "bucket")]
    s3_addressing: Option<Addressing>,
    /// A key file, with which everything that the bucket has of tenants is encrypted. If not given, the systemd credential
    /// ironpage-key is used, if there is one.
    #[arg(long, value_name = "FILE", requires = "bucket")]
    encryption_key: Option<PathBuf>,
    /// For how long the store may still lose what it has acknowledged. 360 for a store and 0 for a directory if not given.
    #[arg(long, value_name = "SECONDS", requires = "bucket")]
    bucket_grace_seconds: Option<u32>,
    /// Says that all safekeepers use the disk of --dir. Otherwise they keep all WAL if the bucket is on that disk.
    #[arg(long, requires = "bucket")]
    safekeepers_share_disk: bool,
    /// The etcd members that keep the cluster map, which says which pageserver has each tenant. Without a map, this one has all.
    #[arg(long, value_name = "URL,...", value_delimiter = ',', requires = "bucket")]
    etcd: Vec<Url>,
    /// A PEM file with the CA of etcd's certificates.
    #[arg(long, value_name = "FILE", requires = "etcd")]
    etcd_ca: Option<PathBuf>,
    /// A PEM file with the certificate that this pageserver shows to etcd.
    #[arg(long, value_name = "FILE", requires = "etcd_ca")]
    etcd_cert: Option<PathBuf>,
    /// A PEM file with that certificate's key, unless the same file has it.
    #[arg(long, value_name = "FILE", requires = "etcd_cert")]
    etcd_key: Option<PathBuf>,
    /// A file that keeps the cluster map instead of etcd, if all pageservers are on this machine.
    #[arg(long, value_name = "FILE", requires = "bucket", conflicts_with = "etcd")]
    map: Option<PathBuf>,
    /// The IP address at which endpoints and other pageservers reach this one; that of --listen if not given.
    #[arg(long, value_name = "IP")]
    advertise: Option<IpAddr>,
    /// The rack or room of this machine. Its tenants get their secondaries in another zone.
    #[arg(long, value_name = "NAME")]
    zone: Option<Zone>,
    /// With more layer files than this, the least recently used ones stay only in the bucket. They also do if the disk runs low.
    #[arg(long, value_name = "MIB", requires = "bucket")]
    max_layer_mib: Option<u32>,
    #[command(flatten)]
    scrub: ScrubSettings,
    /// Like --scrub-days, for the objects in the bucket. Each pass downloads all of them.
    #[arg(long, value_name = "DAYS", default_value_t = 30)]
    bucket_scrub_days: u16,
    /// What the disk of --dir can do, as `ironpage-bench hw` writes it.
    #[arg(long, value_name = "FILE")]
    device_model: Option<PathBuf>,
    /// A page read that takes this long is logged, with the request id of its statement. With 0, every read is.
    #[arg(long, value_name = "MS", default_value_t = 1000)]
    slow_read_ms: u32,
    /// The collector that gets traces by OTLP over HTTP, like http://127.0.0.1:4318.
    #[arg(long, value_name = "URL")]
    otlp_endpoint: Option<Collector>,
    #[command(flatten)]
    common: Common,
}

impl Settings for Arguments {
    const DAEMON: &str = "pageserver";
    const RELOADABLE: &[&str] = &["slow_read_ms", "otlp_endpoint", "etcd"];

    fn common(&self) -> &Common {
        &self.common
    }

    // No core runs yet.
    #[allow(clippy::disallowed_methods)]
    fn check(&self) -> Result<(), String> {
        check_listener("listen", &self.listen)?;
        self.http_listen.iter().try_for_each(|address| check_listener("http_listen", address))?;
        self.map()?;
        ironpage_daemon::core::check_device_model(self.device_model.as_deref())?;
        if let Safekeepers::Roster(path) | Safekeepers::SharedRoster(path) = self.safekeepers()? {
            let text =
                std::fs::read(&path).map_err(|error| format!("cannot read the safekeeper list {}: {error}", path.display()))?;
            let roster = String::from_utf8_lossy(&text).parse::<Roster>();
            roster.map_err(|error| format!("the safekeeper list {} is wrong: {error}", path.display()))?;
        }
        Ok(())
    }

    fn apply(&self) {
        ETCD.set(&self.etcd);
        ironpage_pageserver::service::log_reads_from(Duration::from_millis(self.slow_read_ms.into()));
        traces::export_to(self.otlp_endpoint.as_ref(), "ironpage-pageserver");
    }
}

impl Arguments {
    fn map(&self) -> Result<Option<MapOptions>, String> {
        let store = match (&self.map, self.bucket_owner) {
            (Some(path), _) => StoreOptions::File(path.clone()),
            (None, Some(cluster)) if !self.etcd.is_empty() => {
                StoreOptions::Etcd { urls: ETCD.clone(), trust: self.etcd_trust()?, cluster }
            }
            _ => return Ok(None),
        };
        let http =
            self.http_listen.as_ref().ok_or("pageservers that share a cluster map use each other's API: set http_listen")?;
        let [address, http] =
            [&self.listen, http].map(|it| SocketAddr::new(self.advertise.unwrap_or(it.socket.ip()), it.socket.port()));
        if let Some(wrong) = [address, http].iter().find(|it| it.ip().is_unspecified() || it.port() == 0) {
            return Err(format!("others cannot reach this pageserver at {wrong}: set advertise to this machine's IP address"));
        }
        // Each machine would have a directory of its own, so a tenant could not move.
        if !address.ip().is_loopback() && self.bucket.as_ref().is_some_and(|url| !url.starts_with("s3://")) {
            return Err(
                "pageservers on several machines need a bucket in a store, like s3://NAME/PREFIX, and not a directory".into()
            );
        }
        Ok(Some(MapOptions {
            store,
            own: Pageserver { id: self.id, address, http, is_draining: false, has_failed: false, zone: self.zone },
        }))
    }

    fn etcd_trust(&self) -> Result<Option<ForeignTrust>, String> {
        // Anybody who can write the map can send endpoints and their tokens elsewhere.
        if let Some(url) = self.etcd.iter().find(|url| !url.is_tls && !url.address.socket.ip().is_loopback()) {
            return Err(format!("etcd at {url} is on another machine, so it needs TLS: use https, with etcd_ca and etcd_cert"));
        }
        if self.etcd_ca.is_none() && self.etcd.iter().any(|url| url.is_tls) {
            return Err("etcd with https needs etcd_ca, the CA of its certificates".into());
        }
        let identity = self.etcd_cert.clone().map(|cert| (cert.clone(), self.etcd_key.clone().unwrap_or(cert)));
        let trust = self.etcd_ca.clone().map(|ca| ForeignTrust { ca, identity });
        trust.iter().try_for_each(ForeignTrust::check).map_err(|error| error.to_string())?;
        Ok(trust)
    }

    fn safekeepers(&self) -> Result<Safekeepers, String> {
        match (&self.roster, parse_addresses(self.safekeepers.as_deref().unwrap_or_default())?) {
            (Some(path), _) if self.shared_roster => Ok(Safekeepers::SharedRoster(path.clone())),
            (Some(path), _) => Ok(Safekeepers::Roster(path.clone())),
            (None, _) if self.safekeepers.is_none() && self.map()?.is_some() => Ok(Safekeepers::FromMap),
            (None, none) if none.is_empty() => Err("--safekeepers is empty: name at least one, like 127.0.0.1:5440".into()),
            (None, addresses) => Ok(Safekeepers::Fixed(addresses)),
        }
    }
}

fn main() -> ExitCode {
    // Only builds for tests have this option. It lists the points where IRONPAGE_FAULT can end the process.
    #[cfg(feature = "fault-points")]
    if std::env::args_os().nth(1).is_some_and(|argument| argument == "--list-fault-points") {
        ironpage_pageserver::fault::POINTS.iter().for_each(|point| println!("{point}"));
        return ExitCode::SUCCESS;
    }
    settings::main(start)
}

fn start(arguments: Arguments) -> anyhow::Result<()> {
    let safekeepers = arguments.safekeepers().map_err(anyhow::Error::msg)?;
    let map = arguments.map().map_err(anyhow::Error::msg)?;
    let beside = std::env::current_exe().ok().and_then(|program| Some(program.parent()?.to_path_buf()));
    let bucket = arguments.bucket.zip(arguments.bucket_owner).map(|(url, owner)| BucketOptions {
        location: Location {
            url,
            endpoint: arguments.s3_endpoint,
            region: arguments.s3_region,
            credentials: arguments.s3_credentials,
            ca: arguments.s3_ca,
            addressing: arguments.s3_addressing,
            key_file: arguments.encryption_key,
        },
        owner,
        grace: arguments.bucket_grace_seconds.map(|seconds| Duration::from_secs(seconds.into())),
        safekeepers_share_disk: arguments.safekeepers_share_disk,
    });
    run(Config {
        node: arguments.id,
        listen: arguments.listen,
        http_listen: arguments.http_listen,
        dir: arguments.dir,
        safekeepers,
        postgres: Places {
            bindir: arguments.postgres_bindir,
            more_bindirs: arguments.more_postgres_bindirs,
            library: arguments.redo_library,
            library_dir: beside.unwrap_or_default(),
        },
        cores: arguments.cores,
        bytes_per_core: u64::from(arguments.mib_per_core) << 20,
        memory_layer_bytes: arguments.memory_layer_mib as usize * (1 << 20),
        free_bytes_min: arguments.min_free_mib.map(|mib| u64::from(mib) << 20),
        bucket,
        map,
        layer_bytes_max: arguments.max_layer_mib.map(|mib| u64::from(mib) << 20),
        device_model: arguments.device_model,
        scrub: arguments.scrub.pace(),
        bucket_scrub: Pace::of_days(arguments.bucket_scrub_days, arguments.scrub.scrub_mib_per_second),
    })
    .map_err(|error| anyhow::Error::msg(exit::chain(&error)))
}
