//! Which Postgres an endpoint runs, and with which build of the extension.
//!
//! The extension is built for one minor release, because minor releases of distributions have changed the functions that it replaces.
//! An upgrade of the package puts a new server in place while endpoints run. Those go on; the next start
//!
//! 1. builds the extension for the new server, if its headers and a compiler are installed, or else
//! 2. runs a copy of the old server, which the last start under it saved.

use crate::error::{AtPath, Error, Result};
use crate::files::{self, Lasting};
use crate::installed::{pg_config, pg_config_program, server_version};
use crate::log;
use crate::paths::Paths;
use crate::programs::Programs;
use crate::sys;
use ironpage_layout::Major;
use ironpage_layout::postgres::version::release_in_words as in_words;
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

/// What stands before the version in the extension, see compute-ext/shim/ironpage.c.
const BUILT_FOR: &[u8] = b"ironpage is built for PostgreSQL ";
/// The directory beside our programs with the sources of the extension's part that depends on the server.
const SOURCES: &str = "extension";
/// The extension's part that does not depend on the server, compiled.
const LIBRARY: &str = "libironpage_compute.a";
/// Saved servers that are kept for each major version: that of running endpoints and the one before.
const SAVED_MAX: usize = 2;
/// Many endpoints may build at once, each within its own memory limit.
const BUILD_JOBS_MAX: usize = 2;
const PROGRESS_EVERY: Duration = Duration::from_secs(10);

/// The programs for a start, and what its user should know.
pub struct Choice {
    pub programs: Programs,
    pub warning: Option<String>,
}

/// Identifies a version of a file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Stamp {
    path: PathBuf,
    inode: (u64, u64),
    length: u64,
    changed: (i64, i64),
}

impl Stamp {
    pub(crate) fn of(path: PathBuf) -> Result<Stamp> {
        let file = fs::metadata(&path).at("look at", &path)?;
        let (inode, changed) = ((file.dev(), file.ino()), (file.ctime(), file.ctime_nsec()));
        Ok(Stamp { path, inode, length: file.len(), changed })
    }
}

/// A server and an extension that fit together. Finding that out takes 15 ms, so it is remembered.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Match {
    server: Stamp,
    extension: Stamp,
}

impl Match {
    fn of(programs: &Programs) -> Result<Match> {
        Ok(Match { server: Stamp::of(programs.postgres("postgres"))?, extension: Stamp::of(programs.extension.clone())? })
    }
}

/// Returns a server and an extension that fit together, made from what is installed. Calls `tell` before steps that take long.
pub fn choose(installed: &Programs, paths: &Paths, tell: impl FnMut(&str)) -> Result<Choice> {
    let dir = paths.servers();
    let (remembered, now) = (dir.join(format!("match-{}.json", installed.major)), Match::of(installed)?);
    let as_installed = |warning| Ok(Choice { programs: installed.clone(), warning });
    if files::read_json::<Match>(&remembered).is_ok_and(|known| known.as_ref() == Some(&now)) {
        return as_installed(None);
    }
    let server = server_version(&installed.postgres_bindir)?;
    // If an extension does not say which server it is built for, it has to find out itself whether it fits.
    let built_for = built_for(&installed.extension)?.unwrap_or(server);
    DirBuilder::new().recursive(true).mode(0o755).create(&dir).at("create directory", &dir)?;
    if built_for == server {
        files::write_json(&remembered, &now, Lasting::ThisBoot)?;
        return as_installed(None);
    }
    let extension = dir.join(format!("ironpage-{server}.so"));
    // A package gives its files the time at which it was built, so times cannot tell whether this build is current.
    let origin = extension.with_extension("json");
    let reason = match extension.exists() && files::read_json(&origin).is_ok_and(|known| known.as_ref() == Some(&now.extension)) {
        true => None,
        false => {
            let doing = format!("PostgreSQL is {} now: building the extension for it", in_words(server));
            with_progress(&doing, PROGRESS_EVERY, tell, || build(installed, server, &extension)).err()
        }
    };
    let Some(reason) = reason else {
        files::write_json(&origin, &now.extension, Lasting::ThisBoot)?;
        return Ok(Choice { programs: Programs { extension, ..installed.clone() }, warning: None });
    };
    let (new, old) = (in_words(server), in_words(built_for));
    let way_out = format!("install postgresql-server-dev-{}, gcc and make, then start the endpoint again", installed.major);
    let Some(postgres_bindir) = saved_bindir(&dir, built_for, &installed.postgres_bindir) else {
        return Err(Error::Missing {
            what: format!("an extension for PostgreSQL {new} (the present one is for {old}, of which no copy was saved)"),
            way_out: format!("{way_out} ({reason})"),
        });
    };
    let warning = format!("PostgreSQL was upgraded to {new}, and this endpoint still runs {old}: {way_out} ({reason})");
    Ok(Choice { programs: Programs { postgres_bindir, ..installed.clone() }, warning: Some(warning) })
}

/// Keeps reporting while `work` runs, because a command gives up on a start whose message stays the same.
fn with_progress<T: Send>(doing: &str, every: Duration, mut tell: impl FnMut(&str), work: impl FnOnce() -> T + Send) -> T {
    let (began, (done, result)) = (Instant::now(), mpsc::sync_channel(1));
    tell(doing);
    thread::scope(|scope| {
        scope.spawn(move || done.send(work()));
        loop {
            match result.recv_timeout(every) {
                Err(RecvTimeoutError::Timeout) => tell(&format!("{doing} ({} s so far)", began.elapsed().as_secs())),
                ended => return ended.expect("the work does not panic"),
            }
        }
    })
}

/// PG_VERSION_NUM of the server that an extension is for; `None` if it does not say so.
fn built_for(extension: &Path) -> Result<Option<u32>> {
    let bytes = fs::read(extension).at("read", extension)?;
    let found = sys::find(&bytes, BUILT_FOR).and_then(|at| bytes[at + BUILT_FOR.len()..].split(|byte| *byte == 0).next());
    Ok(found.and_then(|version| std::str::from_utf8(version).ok()?.parse().ok()))
}

/// Builds the extension against the headers of the installed server.
fn build(installed: &Programs, server: u32, to: &Path) -> std::result::Result<(), String> {
    let beside = installed.ironpage.parent().unwrap_or(Path::new("/"));
    let (sources, library) = (beside.join(SOURCES), beside.join(LIBRARY));
    if !sources.join("Makefile").is_file() || !library.is_file() {
        return Err(format!("{} or {} is missing", sources.display(), library.display()));
    }
    let headers = pg_config(&installed.postgres_bindir, "--includedir-server").unwrap_or_default();
    match headers_version(Path::new(&headers)) {
        Some(version) if version == server => {}
        Some(version) => return Err(format!("the installed headers are those of {}", in_words(version))),
        None => return Err("its headers are not installed".into()),
    }
    let mut temporary = to.as_os_str().to_owned();
    temporary.push(format!(".{}.tmp", std::process::id()));
    let temporary = PathBuf::from(temporary);
    let objects = temporary.with_extension("objects");
    let mut make = Command::new("make");
    make.arg(format!("-j{}", thread::available_parallelism().map_or(1, usize::from).min(BUILD_JOBS_MAX)));
    make.arg("-s").arg("-C").arg(&sources).arg("all");
    for (name, value) in [("PREBUILT", &library), ("OBJ_DIR", &objects), ("SO", &temporary)] {
        make.arg(format!("{name}={}", value.display()));
    }
    make.arg(format!("PG_CONFIG={}", pg_config_program(&installed.postgres_bindir).display()));
    let output = make.stdin(Stdio::null()).output();
    let _ = fs::remove_dir_all(&objects);
    let outcome = match output {
        Err(error) => Err(format!("cannot run make: {error}")),
        Ok(output) if !output.status.success() => {
            let said = String::from_utf8_lossy(&output.stderr).into_owned();
            Err(format!("it does not compile: {}", said.lines().next().unwrap_or_default()))
        }
        Ok(_) => fs::rename(&temporary, to).map_err(|error| format!("cannot write {}: {error}", to.display())),
    };
    if outcome.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    outcome
}

fn headers_version(headers: &Path) -> Option<u32> {
    let text = fs::read_to_string(headers.join("pg_config.h")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("#define PG_VERSION_NUM "))?;
    line.trim().parse().ok()
}

/// Keeps a copy of a server that has just proved to run, for the time after an upgrade. This takes a while, so nobody
/// should wait for it.
pub fn save(programs: &Programs, paths: &Paths) {
    if let Err(error) = try_save(programs, &paths.servers()) {
        log::write(
            log::Level::Warn,
            &format!("cannot save a copy of this PostgreSQL, which endpoints may need after an upgrade: {error}"),
        );
    }
}

fn try_save(programs: &Programs, dir: &Path) -> Result<()> {
    // Running the server to ask for its version would delay the first query.
    if built_for(&programs.extension)?.is_some_and(|version| dir.join(version.to_string()).exists()) {
        return Ok(());
    }
    let bindir = &programs.postgres_bindir;
    let version = server_version(bindir)?;
    let saved = dir.join(version.to_string());
    if bindir.starts_with(dir) || saved.exists() {
        return Ok(());
    }
    let temporary = dir.join(format!("{version}.{}.tmp", std::process::id()));
    files::remove_if_there(&temporary)?;
    // In the copy, every file has its full path. So Postgres finds its libraries and its share directory relative to
    // its program (make_relative_path, port/path.c).
    let parts = ["--pkglibdir", "--sharedir"].into_iter().filter_map(|question| pg_config(bindir, question)).map(PathBuf::from);
    let below = |path: &Path| temporary.join(path.strip_prefix("/").unwrap_or(path));
    let copied = copy(&bindir.join("postgres"), &below(bindir).join("postgres"))
        .and_then(|()| parts.into_iter().try_for_each(|part| copy(&part, &below(&part))));
    let done = copied.and_then(|()| fs::rename(&temporary, &saved).at("rename", &temporary));
    if done.is_err() {
        let _ = fs::remove_dir_all(&temporary);
    }
    done?;
    remove_old(dir, programs.major)
}

/// Where the saved server of that version has its programs. It was installed in the same place as the present one.
fn saved_bindir(dir: &Path, version: u32, installed: &Path) -> Option<PathBuf> {
    let bindir = dir.join(version.to_string()).join(installed.strip_prefix("/").ok()?);
    bindir.join("postgres").is_file().then_some(bindir)
}

fn remove_old(dir: &Path, major: Major) -> Result<()> {
    let names = fs::read_dir(dir).at("list", dir)?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let mut versions: Vec<u32> = names.filter_map(|name| name.parse().ok()).collect();
    versions.retain(|version| Major::of(*version) == Some(major));
    versions.sort_unstable_by(|a, b| b.cmp(a));
    versions.iter().skip(SAVED_MAX).try_for_each(|version| files::remove_if_there(&dir.join(version.to_string())))
}

/// Copies a file or a tree. Packages replace files by renaming, so a second name of the same file is as good as a copy, where the
/// file system and the kernel (fs.protected_hardlinks) allow one.
fn copy(from: &Path, to: &Path) -> Result<()> {
    let parent = to.parent().unwrap_or(Path::new("/"));
    DirBuilder::new().recursive(true).mode(0o755).create(parent).at("create directory", parent)?;
    let kind = fs::symlink_metadata(from).at("look at", from)?.file_type();
    if kind.is_symlink() {
        let target = fs::read_link(from).at("read", from)?;
        return symlink(target, to).at("create", to);
    }
    if !kind.is_dir() {
        return fs::hard_link(from, to).or_else(|_| fs::copy(from, to).map(drop)).at("copy", from);
    }
    DirBuilder::new().mode(0o755).create(to).at("create directory", to)?;
    for entry in fs::read_dir(from).at("list", from)? {
        let entry = entry.at("list", from)?;
        copy(&entry.path(), &to.join(entry.file_name()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_postgres_version_that_an_extension_was_built_for() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("ironpage.so");
        let with = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            built_for(&path).unwrap()
        };
        assert_eq!(with(b"\x7fELF\0ironpage is built for PostgreSQL 150018\0rest"), Some(150_018));
        assert_eq!(with(b"\x7fELF\0ironpage is built for PostgreSQL %d\0rest"), None);
        assert_eq!(with(b"none"), None);
    }

    #[test]
    fn a_long_build_keeps_reporting_its_progress() {
        let (said, heard) = mpsc::channel();
        let tell = |text: &str| _ = said.send(text.to_string());
        let texts: Vec<_> = with_progress("building", Duration::from_millis(1), tell, move || heard.iter().take(2).collect());
        assert!(texts[0] == "building" && texts[1].ends_with("s so far)"), "{texts:?}");
    }
}
