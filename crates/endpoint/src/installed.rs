//! The versions of Postgres that this machine has.

use crate::error::{Error, Result};
use ironpage_layout::Major;
use ironpage_layout::postgres::version::parse_version_line;
use std::path::{Path, PathBuf};
use std::process::Command;

/// An installed major version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Server {
    pub major: Major,
    /// Where `postgres`, `initdb` and `psql` are.
    pub bindir: PathBuf,
}

impl Server {
    /// The server in `bindir`. Asking it for its version takes 10 ms, so a usual directory is trusted to have what its name says,
    /// also behind a link.
    pub fn at(bindir: PathBuf) -> Result<Server> {
        let program = bindir.join("postgres").canonicalize().unwrap_or_default();
        let dirs = [Some(bindir.as_path()), program.parent()];
        let is_usual = |major: &Major| major.usual_bindirs().iter().any(|usual| dirs.contains(&Some(Path::new(usual))));
        let major = match Major::ALL.into_iter().find(is_usual) {
            Some(major) => major,
            None => Major::supporting(server_version(&bindir)?)
                .map_err(|error| Error::Refused(format!("{}: {error}", bindir.display())))?,
        };
        Ok(Server { major, bindir })
    }

    /// The server that `PG_CONFIG` names, if that variable is set.
    pub fn chosen() -> Result<Option<Server>> {
        let Some(chosen) = std::env::var_os("PG_CONFIG").filter(|chosen| !chosen.is_empty()) else { return Ok(None) };
        let way_out = format!("point it to the pg_config of one of the versions {}, or unset it", Major::all_in_words());
        let Some(bindir) = run(Path::new(&chosen), "--bindir").map(PathBuf::from).filter(|dir| has_server(dir)) else {
            return Err(Error::Missing { what: format!("the server of PG_CONFIG={}", chosen.display()), way_out });
        };
        match Server::at(bindir) {
            Err(Error::Refused(why)) => Err(Error::Refused(format!("PG_CONFIG={}: {why}; {way_out}", chosen.display()))),
            found => found.map(Some),
        }
    }

    /// The server of that version: the one of `PG_CONFIG`, the one in a usual directory, or the first one in the PATH.
    pub fn of(major: Major) -> Result<Server> {
        let mut candidates = Server::chosen()?.into_iter().chain(usual()).chain(in_path());
        candidates.find(|server| server.major == major).ok_or_else(|| Error::Missing {
            what: format!("PostgreSQL {major}"),
            way_out: format!(
                "`apt-get install postgresql-{major}`, or add the directory of its programs to the PATH and, \
                 if the cluster runs, do `ironpage restart`"
            ),
        })
    }
}

/// One server for each installed version, oldest first.
pub fn all() -> Result<Vec<Server>> {
    let mut all: Vec<_> = Server::chosen()?.into_iter().chain(usual()).chain(in_path()).collect();
    all.sort_by_key(|server| server.major);
    all.dedup_by_key(|server| server.major);
    Ok(all)
}

/// The server for commands that work with any version, such as psql: the one of `PG_CONFIG`, or else the newest.
pub fn any() -> Result<Server> {
    Server::chosen()?.map_or_else(|| all()?.pop().ok_or_else(none), Ok)
}

pub(crate) fn none() -> Error {
    Error::Missing {
        what: format!("PostgreSQL (the supported versions are {})", Major::all_in_words()),
        way_out: "`apt-get install postgresql`, as `./dev` does".into(),
    }
}

fn usual() -> impl Iterator<Item = Server> {
    let dirs = |major: Major| major.usual_bindirs().map(|dir| Server { major, bindir: dir.into() });
    Major::ALL.into_iter().flat_map(dirs).filter(|server| has_server(&server.bindir))
}

fn in_path() -> impl Iterator<Item = Server> {
    let dirs: Vec<_> = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
    dirs.into_iter().filter(|dir| dir.is_absolute() && has_server(dir)).filter_map(|dir| Server::at(dir).ok())
}

fn has_server(dir: &Path) -> bool {
    dir.join("postgres").is_file()
}

/// PG_VERSION_NUM of the server in `bindir`, like 170004.
pub fn server_version(bindir: &Path) -> Result<u32> {
    let program = bindir.join("postgres");
    let text = run(&program, "--version").unwrap_or_default();
    parse_version_line(&text).ok_or_else(|| Error::Missing {
        what: format!("the version of {}", program.display()),
        way_out: format!("it answered '{text}' to --version; install a released version of PostgreSQL"),
    })
}

/// The `pg_config` that may belong to the server in `bindir`.
pub fn pg_config_program(bindir: &Path) -> PathBuf {
    let beside = bindir.join("pg_config");
    if beside.is_file() { beside } else { PathBuf::from("pg_config") }
}

/// One answer of the `pg_config` that belongs to the server in `bindir`, if it is installed.
pub fn pg_config(bindir: &Path, question: &str) -> Option<String> {
    let program = pg_config_program(bindir);
    let same = run(&program, "--bindir")? == bindir.to_string_lossy();
    run(&program, question).filter(|_| same)
}

fn run(program: &Path, argument: &str) -> Option<String> {
    let output = Command::new(program).arg(argument).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_string())
}
