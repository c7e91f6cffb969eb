//! A stock cluster that runs a workload, and a copy of its initial state.

use crate::datadir::DataDir;
use ironpage_layout::Major;
use ironpage_pageserver::worker::{Worker, WorkerConfig, pin};
use ironpage_redo::Postgres;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use tempfile::TempDir;

const SETTINGS: &str = "
full_page_writes = off
wal_level = replica
fsync = off
max_wal_size = 4GB
wal_keep_size = 4GB
max_prepared_transactions = 8
allow_in_place_tablespaces = on
track_commit_timestamp = on
listen_addresses = ''
shared_buffers = 16MB
autovacuum_naptime = 1s
autovacuum_vacuum_threshold = 10
autovacuum_vacuum_scale_factor = 0.02
";

pub struct Scratch {
    pub dir: PathBuf,
    temp: TempDir,
    /// After initdb, before the first start.
    pub initial: DataDir,
    /// After the workload and a clean stop.
    pub primary: DataDir,
}

impl Scratch {
    pub fn new(name: &str, workload: impl FnOnce(&Scratch)) -> Scratch {
        Scratch::with(name, &Setup::default(), workload)
    }

    pub fn with(name: &str, setup: &Setup, workload: impl FnOnce(&Scratch)) -> Scratch {
        let temp = TempDir::with_prefix(format!("ironpage-{name}-")).unwrap();
        let dir = temp.path().to_path_buf();
        if let Some((uid, gid)) = unprivileged() {
            std::os::unix::fs::chown(&dir, Some(uid), Some(gid)).unwrap();
        }
        let (initial, primary) = (dir.join("initial"), dir.join("primary"));
        run(program("initdb")
            .arg("-D")
            .arg(&initial)
            .args(["-U", "postgres", "--no-sync", "-A", "trust", "--locale=C", "-E", "UTF8"])
            .args(setup.checksums.initdb_option()));
        let settings = format!("{SETTINGS}unix_socket_directories = '{}'\n{}", dir.display(), setup.settings);
        fs::write(initial.join("postgresql.auto.conf"), with_usable_compression(&settings)).unwrap();
        copy(&initial, &primary);
        let scratch = Scratch { dir, temp, initial: DataDir(initial), primary: DataDir(primary) };
        scratch.serve(workload);
        scratch
    }

    /// Runs the server while `workload` works on it.
    fn serve(&self, workload: impl FnOnce(&Scratch)) {
        let log = self.dir.join("primary.log");
        let control = |action: &str| {
            let mut command = program("pg_ctl");
            command.arg("-D").arg(&self.primary.0).arg("-l").arg(&log).args(["-s", "-w", "-t", "60", action]);
            command
        };
        run(&mut control("start"));
        let stop = StopOnDrop(control("stop"));
        workload(self);
        drop(stop);
    }

    pub fn client(&self, name: &str) -> Command {
        self.program(&bindir().join(name))
    }

    /// A command for any program, with the server's address in its environment.
    pub fn program(&self, path: &Path) -> Command {
        let mut command = program_at(path);
        command.env("PGHOST", &self.dir).env("PGUSER", "postgres");
        command
    }

    /// Runs a script in psql, statement by statement, because VACUUM and CREATE DATABASE cannot run in a transaction.
    pub fn sql(&self, database: &str, sql: &str) {
        let script = self.dir.join("script.sql");
        fs::write(&script, with_usable_compression(sql)).unwrap();
        run(self
            .client("psql")
            .args(["-X", "-q", "-v", "ON_ERROR_STOP=1", "-o", "/dev/null", "-d", database, "-f"])
            .arg(&script));
    }
}

/// Settings of a cluster besides the common ones.
#[derive(Default)]
pub struct Setup {
    pub checksums: Checksums,
    /// Lines for its configuration. The last line with a name counts.
    pub settings: &'static str,
}

/// Whether a cluster has data checksums.
#[derive(Clone, Copy, Default)]
pub enum Checksums {
    /// As initdb decides: on since 18.
    #[default]
    Usual,
    On,
    Off,
}

impl Checksums {
    fn initdb_option(self) -> Option<&'static str> {
        const OFF: &str = "--no-data-checksums";
        // The option exists only in versions that have checksums by default.
        let is_known = || String::from_utf8_lossy(&program("initdb").arg("--help").output().unwrap().stdout).contains(OFF);
        match self {
            Checksums::Usual => None,
            Checksums::On => Some("--data-checksums"),
            Checksums::Off => is_known().then_some(OFF),
        }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.temp.disable_cleanup(std::thread::panicking());
    }
}

struct StopOnDrop(Command);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        let status = self.0.status();
        assert!(std::thread::panicking() || status.is_ok_and(|status| status.success()), "the server did not stop");
    }
}

/// The path of the redo worker's library, which is built if it is missing or old.
pub fn redo_library() -> PathBuf {
    static MADE: std::sync::Once = std::sync::Once::new();
    let (source, name) = (Path::new(env!("CARGO_MANIFEST_DIR")).join("redo-worker"), major().library("redo"));
    MADE.call_once(|| run(Command::new("make").arg("-s").arg("-C").arg(&source).arg(format!("SO={name}"))));
    source.join(name)
}

/// A redo worker whose program is copied to a directory below `dir`.
pub fn worker(dir: &Path) -> Worker {
    let program = pin(&bindir().join("postgres"), &redo_library(), &dir.join("redo-worker")).unwrap();
    Worker::new(WorkerConfig::new(major(), program))
}

pub fn copy(from: &Path, to: &Path) {
    run(Command::new("cp").arg("-a").arg(from).arg(to));
}

/// Asks the pg_config that PG_CONFIG names. That chooses the server under test.
pub fn pg_config(what: &str) -> String {
    let output = Command::new(std::env::var_os("PG_CONFIG").unwrap_or("pg_config".into())).arg(what).output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_string()
}

pub fn bindir() -> PathBuf {
    PathBuf::from(pg_config("--bindir"))
}

/// The version of the server under test.
pub fn major() -> Major {
    static MAJOR: std::sync::OnceLock<Major> = std::sync::OnceLock::new();
    // "PostgreSQL 17.4 (Debian 17.4-1)"
    *MAJOR.get_or_init(|| pg_config("--version").split([' ', '.']).nth(1).unwrap().parse().unwrap())
}

/// The methods for `wal_compression` that the server under test was built without.
pub fn missing_compressions() -> impl Iterator<Item = &'static str> {
    let options = pg_config("--configure");
    ["lz4", "zstd"].into_iter().filter(move |method| !options.contains(&format!("--with-{method}")))
}

/// Puts pglz in the place of those methods.
fn with_usable_compression(text: &str) -> String {
    missing_compressions().fold(text.into(), |text, method| text.replace(method, "pglz"))
}

/// The record types of the server under test.
pub fn postgres() -> &'static Postgres {
    Postgres::of(major())
}

/// A command for a program of Postgres, which runs as a user that Postgres accepts.
pub fn program(name: &str) -> Command {
    program_at(&bindir().join(name))
}

fn program_at(path: &Path) -> Command {
    let mut command = Command::new(path);
    command.env("LC_ALL", "C").current_dir("/");
    if let Some((uid, gid)) = unprivileged() {
        command.uid(uid).gid(gid);
    }
    command
}

/// The ids of the user `postgres` if this runs as root, otherwise `None`.
fn unprivileged() -> Option<(u32, u32)> {
    let id = |flag: &str, user: &[&str]| {
        let output = Command::new("id").arg(flag).args(user).output().unwrap();
        String::from_utf8(output.stdout).unwrap().trim().parse::<u32>().ok()
    };
    (id("-u", &[]) == Some(0)).then(|| (id("-u", &["postgres"]).unwrap(), id("-g", &["postgres"]).unwrap()))
}

/// Runs a command, which must succeed.
pub fn run(command: &mut Command) {
    let output = command.stdin(Stdio::null()).output().unwrap();
    assert!(output.status.success(), "{command:?}: {} {}", output.status, String::from_utf8_lossy(&output.stderr));
}
