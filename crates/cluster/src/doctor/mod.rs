//! `ironpage doctor`: checks whether this machine can run a cluster, and says how to fix what is missing.

mod disks;

use crate::cluster::{Cluster, DEFAULT_PORT_BASE, DEVICE_MODEL, storage};
use crate::daemons;
use crate::error::Error;
use ironpage_endpoint::Error as EndpointError;
use ironpage_endpoint::installed::{self, Server, pg_config, server_version};
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::state::State;
use ironpage_endpoint::user::Owner;
use ironpage_endpoint::{port, sys};
use ironpage_io::sched::DeviceModel;
use ironpage_layout::postgres::version::release_in_words;
use std::fs;
use std::path::{Path, PathBuf};

/// If a process may lock less memory than this, the daemons' rings may not fit.
const MEMLOCK_MIN_BYTES: u64 = 1 << 20;

/// One line of the report.
#[derive(Clone)]
pub struct Finding {
    pub level: Level,
    pub what: &'static str,
    pub text: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Level {
    Ok,
    Warn,
    Fail,
}

fn ok(what: &'static str, text: impl Into<String>) -> Finding {
    Finding { level: Level::Ok, what, text: text.into() }
}

fn warn(what: &'static str, text: impl Into<String>) -> Finding {
    Finding { level: Level::Warn, what, text: text.into() }
}

fn fail(what: &'static str, text: impl Into<String>) -> Finding {
    Finding { level: Level::Fail, what, text: text.into() }
}

/// `6.18.2-foo` as (6, 18).
fn parse_release(text: &str) -> Option<(u32, u32)> {
    let mut parts = text.split(|c: char| !c.is_ascii_digit());
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

fn kernel() -> Finding {
    let text = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let text = text.trim();
    match parse_release(text) {
        Some(release) if release >= (6, 1) => ok("kernel", text),
        _ => fail("kernel", format!("'{text}': Linux 6.1 or later is needed; Debian 12's own kernel will do")),
    }
}

fn io_uring() -> Finding {
    match sys::io_uring_allowed() {
        Ok(()) => ok("io_uring", "allowed"),
        Err(error) => {
            let setting = fs::read_to_string("/proc/sys/kernel/io_uring_disabled").unwrap_or_default();
            let setting = setting.trim();
            let way_out = match setting {
                "1" | "2" => format!("kernel.io_uring_disabled is {setting}: `sysctl kernel.io_uring_disabled=0` allows it"),
                _ => "no sysctl forbids it, so perhaps a container's seccomp profile does".to_string(),
            };
            fail("io_uring", format!("refused ({error}). {way_out}"))
        }
    }
}

/// `dir`, or the nearest directory above it that exists.
fn existing(dir: &Path) -> PathBuf {
    let absolute = std::path::absolute(dir).unwrap_or_else(|_| dir.to_path_buf());
    absolute.ancestors().find(|path| path.is_dir()).unwrap_or(Path::new("/")).to_path_buf()
}

fn direct_io(dir: &Path) -> Finding {
    let dir = existing(dir);
    match sys::direct_io_works(&dir) {
        Ok(()) => ok("direct I/O", format!("works in {}", dir.display())),
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => fail(
            "direct I/O",
            format!("cannot create a file in {}: choose a directory that you may write to with --dir", dir.display()),
        ),
        Err(error) if error.kind() == std::io::ErrorKind::StorageFull => fail(
            "direct I/O",
            format!(
                "cannot write a file in {}: the disk has no free space or no free inodes (see `df` and `df -i`)",
                dir.display()
            ),
        ),
        Err(error) => fail(
            "direct I/O",
            format!("does not work in {} ({error}): choose --dir on ext4, xfs or btrfs, not on an overlay", dir.display()),
        ),
    }
}

/// The daemons need locked memory only for their rings: a few hundred KiB each. The pageserver maps indexes if it gets more.
fn memlock() -> Finding {
    match sys::memlock_limit() {
        Ok(Some(limit)) if limit < MEMLOCK_MIN_BYTES => {
            let limit = limit >> 10;
            warn("memlock", format!("{limit} KiB may be too little for the daemons' rings; raise memlock in limits.conf to 8192"))
        }
        Ok(Some(limit)) => ok("memlock", format!("{} KiB", limit >> 10)),
        Ok(None) => ok("memlock", "unlimited"),
        Err(error) => warn("memlock", format!("cannot read the limit: {error}")),
    }
}

fn device_model(dir: &Path) -> Finding {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_path_buf());
    let model = dir.join(DEVICE_MODEL);
    if model.exists() {
        return match DeviceModel::load(&model) {
            Ok(_) => ok("device model", format!("{}, which daemons read when they start", model.display())),
            Err(error) => fail("device model", format!("no daemon starts until you replace or delete this file: {error}")),
        };
    }
    let text = format!(
        "none: background I/O is limited as for a modest disk. `ironpage-bench hw --only disk --dir {} --model {}` measures this one",
        dir.join("hw").display(),
        model.display()
    );
    warn("device model", text)
}

fn user(dir: &Path) -> Finding {
    let dir = existing(dir);
    match Owner::of_postgres() {
        Ok(owner) if !sys::is_root() => ok("user", format!("Postgres runs as {}", owner.name)),
        Ok(owner) if owner.can_enter(&dir) => ok("user", format!("Postgres will run as '{}'", owner.name)),
        Ok(owner) => {
            let text = format!(
                "Postgres will run as '{}', who cannot enter {}: its data goes below /var/lib/ironpage",
                owner.name,
                dir.display()
            );
            ok("user", text)
        }
        Err(error) => fail("user", error.to_string()),
    }
}

fn postgres() -> Vec<Finding> {
    match installed::any().and_then(|_| installed::all()) {
        Ok(all) => all.iter().flat_map(server).collect(),
        Err(error) => vec![fail("postgres", error.to_string())],
    }
}

fn server(Server { major, bindir }: &Server) -> Vec<Finding> {
    let mut findings = vec![match server_version(bindir) {
        Ok(version) => ok("postgres", format!("{} in {}", release_in_words(version), bindir.display())),
        Err(error) => fail("postgres", error.to_string()),
    }];
    findings.extend(["initdb", "psql"].into_iter().filter(|name| !bindir.join(name).is_file()).map(|name| {
        let packages = format!("postgresql-{major} and postgresql-client-{major}");
        fail("postgres", format!("{name} is missing in {}: reinstall {packages}", bindir.display()))
    }));
    findings.push(match pg_config(bindir, "--includedir-server").filter(|dir| Path::new(dir).join("postgres.h").is_file()) {
        Some(dir) => ok("headers", dir),
        None => warn(
            "headers",
            format!("none: after an update of Postgres the extension cannot be rebuilt; install postgresql-server-dev-{major}"),
        ),
    });
    // If no version can be used, the finding about the extension says so.
    if let (Ok(_), Err(error)) = (Programs::find(), Programs::of(*major).and_then(|programs| programs.check_daemons())) {
        findings.push(warn("postgres", format!("tenants cannot use version {major}: {error}")));
    }
    findings
}

fn programs() -> Finding {
    match Programs::find().and_then(|programs| programs.check_daemons().map(|()| programs)) {
        Ok(programs) => ok("extension", programs.extension.display().to_string()),
        Err(error) => fail("extension", error.to_string()),
    }
}

/// Reports only a `cluster.json` or a spare that needs a repair.
fn settings(dir: &Path) -> Option<Finding> {
    let was_cluster = ["run/keeper.json", "pageserver-1"].iter().any(|name| dir.join(name).exists());
    let text = match Cluster::read(dir) {
        Ok(cluster) => {
            let text = "cluster.spare.json is missing, damaged or outdated: `ironpage up --detach` writes it again";
            return (!storage::has_spare(&cluster.dir)).then(|| warn("settings", text));
        }
        Err(Error::NoCluster(_)) if was_cluster => {
            "cluster.json and its spare are gone: put a copy back, or restore the cluster from its bucket".into()
        }
        Err(error @ (Error::Refused(_) | Error::Endpoint(EndpointError::Damaged { .. }))) => error.to_string(),
        Err(_) => return None,
    };
    Some(fail("settings", text))
}

fn ports(dir: &Path) -> Vec<Finding> {
    let Ok(cluster) = Cluster::open_or_spare(dir) else {
        let base = DEFAULT_PORT_BASE;
        return match (base..base + 6).find_map(|port| port::check_free(port, "a new cluster").err()) {
            Some(error) => vec![warn("ports", error.to_string())],
            None => vec![ok("ports", format!("{base} to {} are free", base + 5))],
        };
    };
    let mut wanted: Vec<(u16, String)> = Vec::new();
    for daemon in daemons::all(&cluster).iter().filter(|daemon| daemon.process().is_ok_and(|process| process.is_none())) {
        wanted.extend(daemon.ports(&cluster).into_iter().map(|port| (port, daemon.name().to_string())));
    }
    for endpoint in &cluster.settings.endpoints {
        let state = State::read(&cluster.machine().paths(endpoint)).ok().flatten();
        let lives = state.is_some_and(|state| state.postmaster.is_some_and(|postmaster| postmaster.is_alive()));
        if !lives {
            wanted.push((cluster.machine().endpoint_address(endpoint).port(), format!("endpoint '{}'", endpoint.name)));
        }
    }
    let busy: Vec<Finding> = wanted
        .iter()
        .filter_map(|(port, name)| port::check_free(*port, name).err())
        .map(|error| fail("ports", error.to_string()))
        .collect();
    if busy.is_empty() { vec![ok("ports", format!("free or ours, from {} on", cluster.settings.port_base))] } else { busy }
}

pub fn examine(dir: &Path) -> Vec<Finding> {
    let (mut findings, places) = (vec![kernel(), io_uring(), direct_io(dir), memlock()], disks::Places::of(dir));
    findings.extend(places.space());
    findings.extend([device_model(dir), user(dir)]);
    findings.extend(places.encryption());
    findings.extend(postgres());
    findings.push(programs());
    findings.extend(settings(dir));
    findings.extend(ports(dir));
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_releases_are_compared_by_number() {
        assert_eq!(parse_release("6.18.2-x86_64"), Some((6, 18)));
        assert!(parse_release("5.10.0-28-amd64").unwrap() < (6, 1) && parse_release("6.1.0-9-amd64").unwrap() >= (6, 1));
        assert_eq!(parse_release("linux"), None);
    }
}
