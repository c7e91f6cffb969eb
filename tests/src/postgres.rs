//! The versions of Postgres that tests use. `PG_CONFIG` names the one that a run is about.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// The supported major versions, oldest first.
pub const MAJORS: [u32; 4] = [15, 16, 17, 18];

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

/// The supported versions that this machine has or can download, oldest first.
pub fn available() -> &'static [u32] {
    static AVAILABLE: LazyLock<Vec<u32>> = LazyLock::new(|| {
        let has = |major: &u32| *major == self::major() || script("has", *major).status().unwrap().success();
        MAJORS.into_iter().filter(has).collect()
    });
    &AVAILABLE
}

/// Whether this run's server has an optional library, like `icu`.
pub fn is_built_with(library: &str) -> bool {
    let header = Path::new(&said(Command::new(program("pg_config")).arg("--includedir-server"))).join("pg_config.h");
    std::fs::read_to_string(header).unwrap().contains(&format!("#define USE_{} 1", library.to_uppercase()))
}

fn script(verb: &str, major: u32) -> Command {
    let mut command = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("postgres.sh"));
    command.arg(verb).arg(major.to_string());
    command
}

/// The programs of an [`available`] version. The first call may download them.
pub fn bindir_of(major: u32) -> PathBuf {
    if major == self::major() {
        return bindir().into();
    }
    said(&mut script("bindir", major)).into()
}
