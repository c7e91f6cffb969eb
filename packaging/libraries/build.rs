//! Builds the two libraries of each installed version of Postgres with their own Makefiles, and lists the files that the program embeds.
//!
//! All output goes to OUT_DIR, because the sources may be cargo's shared checkout of the repository.
#![allow(clippy::disallowed_methods)]

use ironpage_layout::Major;
use std::collections::BTreeMap;
use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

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

    // This Makefile writes beside its sources.
    fs::create_dir_all(&redo)?;
    for (name, path) in files_in(&repository.join("pageserver/redo-worker"))? {
        fs::copy(path, redo.join(name))?;
    }
    // With the archive and the C sources, an endpoint rebuilds the extension after an upgrade of Postgres.
    let mut files = vec![("libironpage_compute.a".to_string(), out.join("target/release/libironpage_compute.a"))];
    let mut share_dirs = Vec::new();
    for (major, pg_config) in pg_configs()? {
        share_dirs.push(ask(&pg_config, "--sharedir")?);
        let (postgres, target) = (format!("PG_CONFIG={pg_config}"), format!("TARGET_DIR={}", out.join("target").display()));
        let [ours, worker] = ["ironpage", "redo"].map(|name| major.library(name));
        make(&extension, &[&postgres, "PROFILE=release", &target, &format!("SO={}", out.join(&ours).display())])?;
        make(&redo, &[&postgres, &format!("SO={worker}"), "--always-make"])?;
        files.extend([(ours.clone(), out.join(ours)), (worker.clone(), redo.join(worker))]);
    }
    println!("cargo::rustc-env=POSTGRES_SHAREDIRS={}", share_dirs.join(":"));
    for (name, path) in files_in(&extension)? {
        if name == "Makefile" || name.ends_with(".control") || name.ends_with(".sql") {
            files.push((format!("extension/{name}"), path));
        }
    }
    files.extend(files_in(&extension.join("shim"))?.into_iter().map(|(name, path)| (format!("extension/shim/{name}"), path)));
    let entries: String = files.iter().map(|(name, path)| format!("({name:?}, include_bytes!({path:?})),\n")).collect();
    Ok(fs::write(out.join("files.rs"), format!("&[\n{entries}]\n"))?)
}

/// The `pg_config` of each supported version whose headers are installed. That of `PG_CONFIG` must be among them.
fn pg_configs() -> Result<BTreeMap<Major, String>> {
    let usual = Major::ALL.into_iter().flat_map(Major::usual_bindirs).map(|dir| format!("{dir}/pg_config"));
    let mut found: BTreeMap<_, _> = std::iter::once("pg_config".into()).chain(usual).filter_map(|it| usable(it).ok()).collect();
    match env::var("PG_CONFIG") {
        Ok(chosen) => found.extend([usable(chosen)?]),
        Err(_) if found.is_empty() => found.extend([usable("pg_config".into())?]),
        Err(_) => {}
    }
    Ok(found)
}

fn usable(pg_config: String) -> Result<(Major, String)> {
    let version = ask(&pg_config, "--version")?;
    let major: Major =
        version.split([' ', '.']).nth(1).unwrap_or_default().parse().map_err(|error| format!("{pg_config}: {error}"))?;
    if !Path::new(&ask(&pg_config, "--includedir-server")?).join("postgres.h").is_file() {
        return Err(format!("the headers of {version} are missing: install postgresql-server-dev-{major}").into());
    }
    Ok((major, pg_config))
}

fn ask(pg_config: &str, question: &str) -> Result<String> {
    let output = Command::new(pg_config).arg(question).output();
    let output =
        output.map_err(|error| format!("cannot run {pg_config}: {error}; install postgresql-server-dev-N, or set PG_CONFIG"))?;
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
