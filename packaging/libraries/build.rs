//! Builds the two libraries with their own Makefiles, and lists the files that the program embeds.
//!
//! All output goes to OUT_DIR, because the sources may be cargo's shared checkout of the repository.
#![allow(clippy::disallowed_methods)]

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Debian's `pg_config` on the PATH belongs to the newest installed major version, which need not be 15.
const DEBIAN_PG_CONFIG: &str = "/usr/lib/postgresql/15/bin/pg_config";

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

fn main() {
    if let Err(error) = build() {
        // Cargo shows the messages of make only if this script fails.
        eprintln!("{error}");
        std::process::exit(1);
    }
}

fn build() -> Result<()> {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize()?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let (extension, redo) = (repository.join("compute-ext"), out.join("redo"));
    // A file that never exists makes this script run every time. make and cargo know best whether a library is out of date.
    println!("cargo::rerun-if-changed={}", out.join("never").display());

    let pg_config = pg_config()?;
    println!("cargo::rustc-env=POSTGRES_SHAREDIR={}", ask(&pg_config, "--sharedir")?);
    let postgres = format!("PG_CONFIG={pg_config}");
    let target = format!("TARGET_DIR={}", out.join("target").display());
    let library = format!("SO={}", out.join("ironpage.so").display());
    make(&extension, &[&postgres, "PROFILE=release", &target, &library])?;

    // This Makefile writes beside its sources.
    fs::create_dir_all(&redo)?;
    for (name, path) in files_in(&repository.join("pageserver/redo-worker"))? {
        fs::copy(path, redo.join(name))?;
    }
    make(&redo, &[&postgres, "--always-make"])?;

    let mut files = vec![
        ("ironpage.so".to_string(), out.join("ironpage.so")),
        ("redo.so".to_string(), redo.join("redo.so")),
        // With the archive and the C sources, an endpoint rebuilds ironpage.so after an upgrade of Postgres.
        ("libironpage_compute.a".to_string(), out.join("target/release/libironpage_compute.a")),
    ];
    for (name, path) in files_in(&extension)? {
        if name == "Makefile" || name.ends_with(".control") || name.ends_with(".sql") {
            files.push((format!("extension/{name}"), path));
        }
    }
    files.extend(files_in(&extension.join("shim"))?.into_iter().map(|(name, path)| (format!("extension/shim/{name}"), path)));
    let entries: String = files.iter().map(|(name, path)| format!("({name:?}, include_bytes!({path:?})),\n")).collect();
    Ok(fs::write(out.join("files.rs"), format!("&[\n{entries}]\n"))?)
}

/// The `pg_config` of a PostgreSQL 15 whose headers are installed.
fn pg_config() -> Result<String> {
    let default = if Path::new(DEBIAN_PG_CONFIG).is_file() { DEBIAN_PG_CONFIG } else { "pg_config" };
    let program = env::var("PG_CONFIG").unwrap_or_else(|_| default.into());
    let version = ask(&program, "--version")?;
    if !version.starts_with("PostgreSQL 15.") {
        return Err(format!("{program} is of {version}: set PG_CONFIG to the pg_config of PostgreSQL 15").into());
    }
    if !Path::new(&ask(&program, "--includedir-server")?).join("postgres.h").is_file() {
        return Err(format!("the headers of {version} are missing: install postgresql-server-dev-15").into());
    }
    Ok(program)
}

fn ask(pg_config: &str, question: &str) -> Result<String> {
    let output = Command::new(pg_config).arg(question).output();
    let output =
        output.map_err(|error| format!("cannot run {pg_config}: {error}; install postgresql-server-dev-15, or set PG_CONFIG"))?;
    Ok(String::from_utf8(output.stdout)?.trim().to_string())
}

fn make(dir: &Path, arguments: &[&str]) -> Result<()> {
    let status = Command::new("make").arg("-s").arg("-C").arg(dir).args(arguments).stdout(std::io::stderr()).status();
    if !status.map_err(|error| format!("cannot run make: {error}; install make and gcc"))?.success() {
        return Err(format!("make failed in {}", dir.display()).into());
    }
    Ok(())
}

/// The names and paths of the files directly in `dir`, sorted.
fn files_in(dir: &Path) -> Result<Vec<(String, PathBuf)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.path().is_file() {
            files.push((entry.file_name().to_string_lossy().into_owned(), entry.path()));
        }
    }
    files.sort();
    Ok(files)
}
