//! The versions of Postgres that tests use. `PG_CONFIG` names the one that a run is about.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// The supported major versions, oldest first.
pub const MAJORS: [u32; 3] = [15, 17, 18];

static CHOSEN: LazyLock<(PathBuf, u32)> = LazyLock::new(|| {
    let pg_config = std::env::var_os("PG_CONFIG").expect("PG_CONFIG names the Postgres to test; ./dev test sets it");
    let version = said(Command::new(&pg_config).arg("--version"));
    let major = version.split([' ', '.']).nth(1).and_then(|major| major.parse().ok()).expect("a released Postgres");
    (said(Command::new(&pg_config).arg("--bindir")).into(), major)
});

fn said(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_string()
}

/// The programs of this run's version.
pub fn bindir() -> &'static Path {
    &CHOSEN.0
}

pub fn major() -> u32 {
    CHOSEN.1
}

/// A program of this run's version.
pub fn program(name: &str) -> PathBuf {
    bindir().join(name)
}

/// The file name of our library `name` for this run's version.
pub fn library(name: &str) -> String {
    if major() == MAJORS[0] { format!("{name}.so") } else { format!("{name}-{}.so", major()) }
}

/// The programs of any supported version. The first call may download them.
pub fn bindir_of(major: u32) -> PathBuf {
    if major == self::major() {
        return bindir().into();
    }
    said(Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("postgres.sh")).arg("bindir").arg(major.to_string())).into()
}
