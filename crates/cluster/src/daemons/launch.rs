//! Builds a daemon's command line, and starts it.

use super::directory::file_system;
use super::earlier::Earlier;
use super::{Daemon, Runner, safekeepers};
use crate::cluster::Cluster;
use crate::daemon_kind::Kind;
use crate::daemons;
use crate::error::{Error, Result};
use crate::settings::bucket::BucketSettings;
use crate::settings::pageservers::MAP_FILES;
use crate::settings::safekeepers::Set;
use ironpage_agent::machine::settings::Machine;
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::process::{Process, spawn_with_pid_file};
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::progress;
use ironpage_endpoint::sys::Signals;
use ironpage_endpoint::{installed, port};
use ironpage_s3::Location;
use std::ffi::OsString;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::process::Command;

const SHARE_DISK: &str = "--safekeepers-share-disk";
const MAP: &str = "--map";
const ETCD: &str = "--etcd";

/// Returns once the new process is ready.
pub fn restart(cluster: &Cluster, daemon: &Daemon, programs: &Programs, signals: &Signals) -> Result<()> {
    daemon.stop()?;
    daemon.wait_ready(&spawn(daemon, cluster, programs)?, signals)?;
    progress::line(&format!("{} restarted", daemon.name()));
    Ok(())
}

/// Whether a pageserver's process was started with a cluster map.
pub fn has_map(process: &Process) -> bool {
    daemons::has_option(process, MAP) || daemons::has_option(process, ETCD)
}

/// The directories of other versions of Postgres that the pageserver would not find by itself, as a list with commas.
fn unusual_bindirs(programs: &Programs) -> Result<Option<String>> {
    let others = installed::all()?.into_iter().filter(|server| server.major != programs.major);
    let unusual = others.map(|server| (server.major.usual_bindirs(), server.bindir.display().to_string()));
    let dirs: Vec<_> = unusual.filter(|(usual, dir)| !usual.contains(dir)).map(|(_, dir)| dir).collect();
    Ok((!dirs.is_empty()).then(|| dirs.join(",")))
}

/// Starts the daemon, after [`Cluster::prepare_for_daemons`]. It may not answer yet when this returns.
pub fn spawn(daemon: &Daemon, cluster: &Cluster, programs: &Programs) -> Result<Process> {
    let pid_file = match &daemon.runner {
        Runner::Us { pid_file } => pid_file,
        Runner::Systemd(unit) => return Ok(unit.enable_and_start()?),
        Runner::Elsewhere => return Err(Error::Refused(format!("{} runs on another machine: start it there", daemon.name()))),
    };
    let mut command = Command::new(&programs.pageserver);
    match cluster.installed() {
        Some(installation) => {
            command.arg("--config").arg(&installation.config).arg("--log").arg(&daemon.log).env("PATH", programs.postgres_path());
        }
        None => command = prepare(daemon, cluster, programs)?,
    }
    Ok(spawn_with_pid_file(command.current_dir("/"), &daemon.log, pid_file)?)
}

/// Checks the ports of a daemon that has no configuration file, makes its directory, and returns its command.
fn prepare(daemon: &Daemon, cluster: &Cluster, programs: &Programs) -> Result<Command> {
    daemon.ports(cluster).into_iter().try_for_each(|port| port::check_free(port, daemon.name()))?;
    if !daemon.has_known_disk {
        DirBuilder::new().recursive(true).mode(0o700).create(&daemon.dir).at("create directory", &daemon.dir)?;
    }
    let mut command = Command::new(match daemon.kind {
        Kind::Safekeeper => &programs.safekeeper,
        Kind::Pageserver => &programs.pageserver,
    });
    let mut option = |name: &str, value: OsString| {
        command.arg(name).arg(value);
    };
    option("--id", daemon.id.to_string().into());
    option("--listen", daemon.peer.address.to_string().into());
    option("--dir", daemon.dir.clone().into());
    option("--log", daemon.log.clone().into());
    let device_model = cluster.device_model();
    if device_model.exists() {
        option("--device-model", device_model.into());
    }
    match daemon.kind {
        Kind::Safekeeper => {
            // A replacement starts while the roster still has its predecessor at the same address.
            let others = safekeepers(cluster).into_iter().filter(|other| other.peer.address != daemon.peer.address);
            let peers: Vec<_> = others.map(|other| format!("{}={}", other.id, other.peer.address)).collect();
            option("--http-listen", Machine::metrics_beside(daemon.peer.address).to_string().into());
            option("--peers", peers.join(",").into());
            command.args(daemon.has_known_disk.then_some("--known-disk"));
        }
        Kind::Pageserver => {
            daemon.http.iter().for_each(|http| option("--http-listen", http.address.to_string().into()));
            match cluster.settings.pageservers.as_ref().map(|pageservers| &pageservers.etcd) {
                Some(Some(urls)) => option(ETCD, urls.into()),
                Some(None) => option(MAP, cluster.dir.join(MAP_FILES[0]).into()),
                None => {}
            }
            // With a roster, the pageserver gives branches memberships, which would cut off processes of an earlier release.
            // While such processes run, the roster cannot have changed.
            let is_fixed = cluster.settings.safekeepers.serial == Set::founding().serial && Earlier::find(cluster)?.is_some();
            if is_fixed {
                let addresses: Vec<_> = safekeepers(cluster).iter().map(|other| other.peer.address.to_string()).collect();
                option("--safekeepers", addresses.join(",").into());
            } else {
                option("--roster", cluster.roster_file().into());
            }
            if let Some(collector) = &cluster.settings.telemetry.otlp_endpoint {
                option("--otlp-endpoint", collector.to_string().into());
            }
            option("--postgres-bindir", programs.postgres_bindir.clone().into());
            option("--redo-library", programs.redo_library.clone().into());
            if let Some(more) = unusual_bindirs(programs)? {
                option("--more-postgres-bindirs", more.into());
            }
            command.args((!is_fixed && cluster.settings.pageservers.is_some()).then_some("--shared-roster"));
            command.args(cluster.settings.bucket.iter().flat_map(|bucket| bucket_arguments(bucket, cluster, daemon)));
        }
    }
    command.args(cluster.settings.scrub.arguments(daemon.kind));
    command.args(cluster.settings.cores.arguments(daemon.kind)).args(cluster.common_arguments());
    Ok(command)
}

/// Whether all safekeepers that stay use the pageserver's disk. A link that leads nowhere stands for another disk.
fn safekeepers_share_disk(cluster: &Cluster, pageserver: &Daemon) -> bool {
    let (disk, staying) = (file_system(&pageserver.dir), cluster.settings.safekeepers.staying());
    let shares = |dir: &Path| file_system(dir) == disk && (dir.exists() || !dir.is_symlink());
    daemons::safekeepers(cluster).iter().filter(|daemon| staying.contains(&daemon.id)).all(|daemon| shares(&daemon.dir))
}

/// A note for the user if the running pageserver was told otherwise about the safekeepers' disks than a restart would tell it.
pub fn restart_note(cluster: &Cluster) -> Option<String> {
    let pageserver = daemons::pageserver(cluster);
    let (process, is_shared) = (pageserver.process().ok()??, safekeepers_share_disk(cluster, &pageserver));
    (cluster.settings.bucket.is_some() && daemons::has_option(&process, SHARE_DISK) != is_shared).then(|| {
        let (now, gain) = match is_shared {
            true => ("all safekeepers now use its disk", "they may keep more WAL than necessary"),
            false => ("a safekeeper now has another disk", "it does not watch the free space there"),
        };
        format!("note: the pageserver learns at its next start that {now}. Until `ironpage down` and `ironpage up`, {gain}")
    })
}

fn bucket_arguments(settings: &BucketSettings, cluster: &Cluster, pageserver: &Daemon) -> Vec<OsString> {
    let Location { url, endpoint, region, credentials, ca, addressing, key_file } = settings.location(&cluster.dir);
    let number = |number: Option<u32>| number.map(|number| number.to_string().into());
    let options: [(&str, Option<OsString>); 10] = [
        ("--bucket", Some(url.into())),
        ("--bucket-owner", Some(settings.owner.to_string().into())),
        ("--s3-endpoint", endpoint.map(Into::into)),
        ("--s3-region", region.map(Into::into)),
        ("--s3-credentials", credentials.map(Into::into)),
        ("--s3-ca", ca.map(Into::into)),
        ("--s3-addressing", addressing.map(|addressing| addressing.name().into())),
        ("--encryption-key", key_file.map(Into::into)),
        ("--bucket-grace-seconds", number(settings.limits.grace_seconds)),
        ("--max-layer-mib", number(settings.limits.max_layer_mib)),
    ];
    let given = options.into_iter().filter_map(|(name, value)| Some([name.into(), value?])).flatten();
    given.chain(safekeepers_share_disk(cluster, pageserver).then(|| SHARE_DISK.into())).collect()
}
