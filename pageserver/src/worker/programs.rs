//! Finds the redo worker's program for each version of Postgres.
//!
//! A version is looked for when a timeline first needs it, so it may be installed while the pageserver runs.

// Finding and copying a program blocks. It happens before the core starts, or on a thread of its own.
#![allow(clippy::disallowed_methods)]

use super::{Program, WorkerError, pin};
use ironpage_io::time::sleep;
use ironpage_layout::Major;
use ironpage_layout::postgres::version::{parse_version_line, release_in_words};
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long `postgres --version` may take.
const ANSWER_MAX: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(2);

/// Where the programs are.
#[derive(Clone, Debug, Default)]
pub struct Places {
    /// The version that is checked at the start. Without it, that is the oldest one in the other directories.
    pub bindir: Option<PathBuf>,
    /// Directories of other versions, besides the usual ones.
    pub more_bindirs: Vec<PathBuf>,
    /// The library for the first version. Those of other versions lie beside it.
    pub library: Option<PathBuf>,
    /// Where the libraries are if `library` is not given.
    pub library_dir: PathBuf,
}

/// The programs that were found so far. Clones share them, also between cores.
#[derive(Clone, Debug)]
pub struct Programs {
    found: Arc<Mutex<BTreeMap<Major, Program>>>,
    search: Option<Arc<Search>>,
    /// The version of the program that was found first.
    pub(super) first: Major,
}

#[derive(Debug)]
struct Search {
    bindirs: Vec<PathBuf>,
    library_dir: PathBuf,
    /// Each version has a directory of copies in here.
    copies: PathBuf,
    /// Held while a version is copied.
    busy: Mutex<()>,
}

impl Programs {
    /// One program for one version, and no search for others.
    pub fn only(major: Major, program: Program) -> Programs {
        Programs { found: Arc::new(Mutex::new([(major, program)].into())), search: None, first: major }
    }

    /// Copies the first version into the absolute path `copies`, and returns its release too, like `17.4`. This blocks.
    pub fn find(places: Places, copies: PathBuf) -> Result<(Programs, String), WorkerError> {
        // A machine may have a version of Postgres that no library was built for.
        let mut majors = Major::ALL;
        majors.sort_by_key(|major| places.library.is_none() && !places.library_dir.join(major.library("redo")).is_file());
        let usual = majors.into_iter().flat_map(Major::usual_bindirs).map(PathBuf::from);
        let path = std::env::var_os("PATH").unwrap_or_default();
        let in_path = std::env::split_paths(&path).filter(|dir| dir.is_absolute());
        let bindirs: Vec<_> = places.more_bindirs.into_iter().chain(usual).chain(in_path).collect();
        let bindir = places.bindir.or_else(|| bindirs.iter().find(|dir| dir.join("postgres").is_file()).cloned());
        let postgres = bindir.unwrap_or_else(|| bindirs[0].clone()).join("postgres");
        if !postgres.is_file() {
            return Err(WorkerError::NoPostgres { path: postgres });
        }
        let (major, version) = version_of(&postgres)?;
        let library = places.library.unwrap_or_else(|| places.library_dir.join(major.library("redo")));
        let library_dir = library.parent().unwrap_or(Path::new(".")).to_path_buf();
        // Earlier releases kept their copies in this directory itself.
        for entry in std::fs::read_dir(&copies).into_iter().flatten().flatten() {
            let _ = std::fs::remove_file(entry.path());
        }
        let search = Search { bindirs, library_dir, copies, busy: Mutex::default() };
        let program = search.pin(major, &postgres, &library)?;
        Ok((Programs { search: Some(Arc::new(search)), ..Programs::only(major, program) }, release_in_words(version)))
    }

    /// Whether versions that were not found so far are looked for.
    pub(super) fn are_searched(&self) -> bool {
        self.search.is_some()
    }

    pub(super) async fn get(&self, major: Major) -> Result<Program, WorkerError> {
        if let Some(program) = lock(&self.found).get(&major) {
            return Ok(program.clone());
        }
        let (search, found) = (self.search.clone().ok_or(WorkerError::NotInstalled(major))?, self.found.clone());
        let failed = |error: String| WorkerError::Start { program: format!("of PostgreSQL {major}"), error };
        let thread = std::thread::Builder::new().name("find-postgres".into()).spawn(move || {
            let _busy = lock(&search.busy);
            // Another core may have found it meanwhile.
            let known = lock(&found).get(&major).cloned();
            let program = known.map_or_else(|| search.find(major), Ok)?;
            lock(&found).insert(major, program.clone());
            Ok(program)
        });
        let thread = thread.map_err(|error| failed(error.to_string()))?;
        while !thread.is_finished() {
            sleep(POLL).await;
        }
        thread.join().unwrap_or_else(|_| Err(failed("the search for it failed".into())))
    }
}

impl Search {
    fn find(&self, major: Major) -> Result<Program, WorkerError> {
        // A data directory that has vanished must not be made again.
        std::fs::metadata(&self.copies).map_err(|it| WorkerError::File {
            what: "find",
            path: self.copies.clone(),
            error: it.to_string(),
        })?;
        let mut candidates = self.bindirs.iter().map(|dir| dir.join("postgres"));
        let postgres = candidates.find(|path| path.is_file() && version_of(path).is_ok_and(|(found, _)| found == major));
        self.pin(major, &postgres.ok_or(WorkerError::NotInstalled(major))?, &self.library_dir.join(major.library("redo")))
    }

    fn pin(&self, major: Major, postgres: &Path, library: &Path) -> Result<Program, WorkerError> {
        if !library.is_file() {
            return Err(WorkerError::NoLibrary { path: library.to_path_buf() });
        }
        pin(postgres, library, &self.copies.join(major.to_string()))
    }
}

/// The major version of a server, and its PG_VERSION_NUM.
fn version_of(postgres: &Path) -> Result<(Major, u32), WorkerError> {
    let failed = |error: String| WorkerError::Start { program: postgres.display().to_string(), error };
    let mut command = Command::new(postgres);
    command.arg("--version").env("LC_ALL", "C").stdin(Stdio::null()).stdout(Stdio::piped());
    let mut child = command.spawn().map_err(|error| failed(error.to_string()))?;
    let deadline = Instant::now() + ANSWER_MAX;
    while child.try_wait().is_ok_and(|end| end.is_none()) {
        if Instant::now() > deadline {
            let _ = child.kill().and_then(|()| child.wait());
            return Err(failed("it does not answer to --version".into()));
        }
        std::thread::sleep(POLL);
    }
    let mut text = [0; 256];
    let length = child.stdout.take().and_then(|mut output| output.read(&mut text).ok()).unwrap_or(0);
    let version = parse_version_line(&String::from_utf8_lossy(&text[..length]));
    version.and_then(|version| Some((Major::of(version)?, version))).ok_or_else(|| WorkerError::Version {
        path: postgres.to_path_buf(),
        found: version.map_or("of unknown version".into(), release_in_words),
    })
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
