//! The programs and libraries a cluster is made of, and where they are.

use crate::error::{Error, Result};
use crate::installed::{self, Server};
use ironpage_layout::Major;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// Every file that a cluster needs to run one major version of Postgres.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Programs {
    pub ironpage: PathBuf,
    pub safekeeper: PathBuf,
    pub pageserver: PathBuf,
    /// Preloaded into the stock `postgres` that replays WAL for the pageserver.
    pub redo_library: PathBuf,
    /// The extension, loaded by every endpoint.
    pub extension: PathBuf,
    /// Where `postgres`, `initdb` and `psql` are.
    pub postgres_bindir: PathBuf,
    pub major: Major,
}

impl Programs {
    /// Finds the programs of the version that `PG_CONFIG` names, or else of the newest installed version that we have an extension
    /// for. Says which file is missing otherwise.
    pub fn find() -> Result<Programs> {
        if let Some(chosen) = Server::chosen()? {
            return Programs::with(chosen);
        }
        let mut found = installed::all()?.into_iter().rev().map(Programs::with);
        let newest = found.next().unwrap_or_else(|| Err(installed::none()));
        newest.or_else(|error| found.find(Result::is_ok).unwrap_or(Err(error)))
    }

    /// The programs of that version. Ours lie beside this program; the extension may be where Postgres looks instead.
    pub fn of(major: Major) -> Result<Programs> {
        Programs::with(Server::of(major)?)
    }

    /// These programs if they are of that version, and otherwise those that are.
    pub fn for_major(&self, major: Major) -> Result<Programs> {
        if self.major == major { Ok(self.clone()) } else { Programs::of(major) }
    }

    /// A PATH with all installed versions of Postgres, for a daemon that does not read PG_CONFIG.
    pub fn postgres_path(&self) -> OsString {
        let others = installed::all().unwrap_or_default().into_iter().map(|server| server.bindir);
        std::env::join_paths([self.postgres_bindir.clone()].into_iter().chain(others)).unwrap_or_default()
    }

    /// As [`find`](Self::find), unless the caller knows Postgres's directory.
    pub fn with_postgres(bindir: Option<&Path>) -> Result<Programs> {
        bindir.map_or_else(Programs::find, |bindir| Programs::with(Server::at(bindir.into())?))
    }

    fn with(Server { major, bindir: postgres_bindir }: Server) -> Result<Programs> {
        let ironpage = std::env::current_exe().map_err(|source| Error::Program { program: "/proc/self/exe".into(), source })?;
        let beside = ironpage.parent().unwrap_or(Path::new("/")).to_path_buf();
        let name = major.library("ironpage");
        let of_postgres = || installed::pg_config(&postgres_bindir, "--pkglibdir").map(|dir| Path::new(&dir).join("ironpage.so"));
        let extension = Some(beside.join(&name)).filter(|path| path.is_file()).or_else(of_postgres).filter(|path| path.is_file());
        let way_out = || {
            format!(
                "`./dev build` makes it if postgresql-server-dev-{major} is installed, and the package postgresql-{major}-ironpage \
                 has it; the README lists what `cargo install` needs"
            )
        };
        Ok(Programs {
            extension: extension
                .ok_or_else(|| Error::Missing { what: format!("{name} in {}", beside.display()), way_out: way_out() })?,
            safekeeper: beside.join("safekeeper"),
            pageserver: beside.join("pageserver"),
            redo_library: beside.join(major.library("redo")),
            postgres_bindir,
            major,
            ironpage,
        })
    }

    /// Checks that this machine has the daemons too.
    pub fn check_daemons(&self) -> Result<()> {
        let lacking = [&self.safekeeper, &self.pageserver, &self.redo_library].into_iter().find(|path| !path.is_file());
        let name = |path: &Path| path.file_name().unwrap_or_default().display().to_string();
        lacking.map_or(Ok(()), |path| Err(missing(&name(path), path.parent().unwrap_or(path))))
    }

    pub fn postgres(&self, program: &str) -> PathBuf {
        self.postgres_bindir.join(program)
    }
}

pub fn missing(name: &str, dir: &Path) -> Error {
    let package = match name {
        "safekeeper" => "ironpage-safekeeper",
        "ironpage-control" | "ironpage-proxy" => "ironpage-control",
        _ => "ironpage-pageserver",
    };
    let way_out =
        format!("`./dev build` makes it, and the package {package} has it; the README lists what `cargo install` needs");
    Error::Missing { what: format!("{name} in {}", dir.display()), way_out }
}
