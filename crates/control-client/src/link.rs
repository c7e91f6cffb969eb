//! The file `.ironpage-link`: the project and branch that commands in a directory, and below it, work on. It has no secrets.

use crate::error::{Error, Result};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::escape::printable;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::sys;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const FILE_NAME: &str = ".ironpage-link";
const BYTES_MAX: u64 = 64 << 10;

#[derive(Clone, Serialize, Deserialize)]
pub struct Link {
    /// The directory that has the file.
    #[serde(skip)]
    pub dir: PathBuf,
    #[serde(flatten)]
    pub home: Home,
    pub project: Named,
    pub branch: Named,
    /// The role and the database for `.env`, unless they are the project's first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database: Option<String>,
}

/// The control plane that has a project. A link's URL is only compared, so a cloned repository cannot send the key elsewhere.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Home {
    Server(String),
    /// The directory of a cluster on this machine.
    Cluster(PathBuf),
}

impl fmt::Display for Home {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&printable(&match self {
            Home::Server(url) => url.clone(),
            Home::Cluster(dir) => format!("the cluster in {}", dir.display()),
        }))
    }
}

/// The id counts, so a link outlasts a rename. The name is for people.
#[derive(Clone, Serialize, Deserialize)]
pub struct Named {
    pub id: String,
    pub name: String,
}

impl Link {
    /// The link of the current directory, or of the nearest parent that has one.
    pub fn find() -> Result<Option<Link>> {
        let Ok((here, owner)) = std::env::current_dir().and_then(|here| Ok((here, fs::metadata(".")?.uid()))) else {
            return Ok(None);
        };
        // Anybody can write to a parent like /tmp. A link there would redirect other users' commands, and receive their passwords.
        let is_trusted = |file: fs::Metadata| file.is_file() && [0, sys::user(), owner].contains(&file.uid());
        let is_linked = |dir: &&Path| fs::symlink_metadata(dir.join(FILE_NAME)).is_ok_and(is_trusted);
        let Some(dir) = here.ancestors().find(is_linked) else { return Ok(None) };
        let (path, mut bytes) = (dir.join(FILE_NAME), Vec::new());
        File::open(&path).and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes)).at("read", &path)?;
        let damaged =
            |error| Error::Refused(format!("{} is damaged ({error}): remove it, and run `ironpage link`", path.display()));
        Ok(Some(Link { dir: dir.into(), ..serde_json::from_slice(&bytes).map_err(damaged)? }))
    }

    pub fn path(&self) -> PathBuf {
        self.dir.join(FILE_NAME)
    }

    pub fn save(&self) -> Result<()> {
        Ok(files::write_json(&self.path(), self, Lasting::Durable)?)
    }
}
