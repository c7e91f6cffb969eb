//! The version of Postgres that this run measures. Synthetic tenants have it too, because a pageserver only takes installed versions.

use ironpage_layout::Major;
use ironpage_layout::postgres::version::parse_version_line;
use ironpage_redo::Postgres;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

static MAJOR: OnceLock<Major> = OnceLock::new();

/// The programs of PG_CONFIG, or else those of the oldest installed version.
pub fn default_bindir() -> PathBuf {
    let chosen = std::env::var_os("PG_CONFIG").and_then(|pg_config| said(&pg_config, "--bindir")).map(PathBuf::from);
    let mut usual = Major::ALL.into_iter().flat_map(Major::usual_bindirs).map(PathBuf::from);
    chosen
        .or_else(|| usual.find(|dir| dir.join("postgres").is_file()))
        .unwrap_or_else(|| Major::OLDEST.usual_bindirs()[0].clone().into())
}

/// Parses `--postgres-bindir`, and chooses its version. A directory without a server is reported by the measurements that need one.
pub fn choose_in(bindir: &str) -> Result<PathBuf, String> {
    let line = said(Path::new(bindir).join("postgres").as_os_str(), "--version");
    if let Some(version) = line.as_deref().and_then(parse_version_line) {
        choose(Major::supporting(version).map_err(|error| error.to_string())?);
    }
    Ok(bindir.into())
}

/// The first choice counts.
pub fn choose(major: Major) {
    let _ = MAJOR.set(major);
}

pub fn major() -> Major {
    MAJOR.get().copied().unwrap_or(Major::OLDEST)
}

/// The version's WAL records.
pub fn records() -> &'static Postgres {
    Postgres::of(major())
}

fn said(program: &OsStr, argument: &str) -> Option<String> {
    let output = Command::new(program).arg(argument).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_string())
}
