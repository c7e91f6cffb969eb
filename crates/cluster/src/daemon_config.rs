//! `ironpage config`: checks and shows the configuration files of daemons. The daemon itself reads them, so the answer is
//! what its start would find.

use crate::bucket;
use crate::daemon_kind::Kind;
use crate::error::{Error, Result};
use crate::settings::installation::CONFIG_DIR;
use ironpage_endpoint::{Error as EndpointError, programs};
use ironpage_s3::{KeyFile, Location};
use std::collections::BTreeMap;
use std::net::ToSocketAddrs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

pub fn default_file(kind: Kind) -> PathBuf {
    Path::new(CONFIG_DIR).join(format!("{}.toml", kind.name()))
}

/// Checks a file, and returns the settings that have a value.
pub fn values(kind: Kind, file: &Path) -> Result<BTreeMap<String, String>> {
    ask(kind, file, &["--check-config"])?;
    let shown: BTreeMap<String, serde_json::Value> = serde_json::from_str(&ask(kind, file, &["--show-config", "json"])?)
        .map_err(|error| Error::Refused(format!("the {} is of another release: {error}", kind.name())))?;
    let values = shown.into_iter().filter_map(|(name, setting)| Some((name, setting["value"].as_str()?.to_string()))).collect();
    check_places(&values).map_err(|why| Error::Refused(format!("{}: {why}", file.display())))?;
    Ok(values)
}

pub(crate) fn bucket_location(values: &BTreeMap<String, String>) -> Option<Location> {
    let text = |name: &str| values.get(name).cloned();
    let [credentials, ca, key_file] = ["s3_credentials", "s3_ca", "encryption_key"].map(|name| text(name).map(Into::into));
    let addressing = text("s3_addressing").and_then(|text| text.parse().ok());
    Some(Location {
        url: text("bucket")?,
        endpoint: text("s3_endpoint"),
        region: text("s3_region"),
        credentials,
        ca,
        addressing,
        key_file,
    })
}

/// Finds what a daemon only notices when it opens its ports, its files and its bucket. By then, a restart has stopped the old one.
fn check_places(values: &BTreeMap<String, String>) -> std::result::Result<(), String> {
    let address = |name: &str| values.get(name)?.to_socket_addrs().ok()?.next();
    if let Some((one, other)) = address("listen").zip(address("http_listen"))
        && one.port() == other.port()
        && (one.ip() == other.ip() || one.ip().is_unspecified() || other.ip().is_unspecified())
    {
        return Err("listen and http_listen have the same port: change one of them".into());
    }
    let path = |name: &str| values.get(name).map(Path::new);
    let needed = [
        ("log", path("log").and_then(Path::parent).map(PathBuf::from)),
        ("postgres_bindir", path("postgres_bindir").map(|dir| dir.join("postgres"))),
        ("s3_ca", path("s3_ca").map(PathBuf::from)),
        ("redo_library", path("redo_library").map(PathBuf::from)),
    ];
    if let Some((name, Some(path))) = needed.iter().find(|(_, path)| path.as_ref().is_some_and(|path| !path.exists())) {
        return Err(format!("{name} needs {}, which does not exist", path.display()));
    }
    path("encryption_key").map(KeyFile::read).transpose().map_err(|error| error.to_string())?;
    // Without a file, the keys of a store come from the daemon's environment, which is not ours.
    let location = bucket_location(values).filter(|it| it.credentials.is_some() || it.directory().is_some());
    location.map_or(Ok(()), |location| bucket::run(async { Ok(location.open().map(drop)?) }).map_err(|error| error.to_string()))
}

pub fn ask(kind: Kind, file: &Path, flags: &[&str]) -> Result<String> {
    let own = std::env::current_exe().map_err(|source| EndpointError::Program { program: "/proc/self/exe".into(), source })?;
    let program = own.with_file_name(kind.name());
    if !program.is_file() {
        return Err(programs::missing(kind.name(), own.parent().unwrap_or(&own)).into());
    }
    let output = Command::new(&program).arg("--config").arg(file).args(flags).stdin(Stdio::null()).output();
    let output = output.map_err(|source| EndpointError::Program { program, source })?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(Error::Refused(said.split_once(" ERROR ").map_or(&*said, |(_, message)| message).trim().into()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_finds_settings_that_would_fail_at_startup() {
        let check = |settings: &str| {
            let pairs = settings.split(' ').filter_map(|setting| setting.split_once('='));
            check_places(&pairs.map(|(name, value)| (name.into(), value.into())).collect())
        };
        assert_eq!(check("listen=127.0.0.1:1 http_listen=127.0.0.2:1 log=/x.log bucket=s3://name/prefix"), Ok(()));
        for (settings, reason) in [
            ("listen=0.0.0.0:1 http_listen=127.0.0.1:1", "same port"),
            ("log=/nowhere/x.log", "log needs /nowhere"),
            ("postgres_bindir=/nowhere", "/nowhere/postgres"),
            ("bucket=name/prefix s3_endpoint=http://127.0.0.1:9", "is a directory"),
            ("bucket=s3://name/prefix s3_endpoint=127.0.0.1:9 s3_credentials=/nowhere", "not an HTTP URL"),
            ("bucket=s3://name/prefix s3_endpoint=http://127.0.0.1:9 s3_credentials=/nowhere", "/nowhere"),
        ] {
            assert!(check(settings).is_err_and(|why| why.contains(reason)), "{settings}: {:?}", check(settings));
        }
    }
}
