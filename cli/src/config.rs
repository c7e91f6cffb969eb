//! `ironpage config`: checks and shows the configuration files of daemons. The daemon itself does the work, so the answer is
//! exactly what its start would find.

use crate::cluster::CONFIG_DIR;
use crate::daemons::Kind;
use crate::error::{Error, HostError, Result};
use crate::{output, programs};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

#[derive(clap::Subcommand)]
pub enum Verb {
    /// Check configuration files, and the certificates and other files that they name
    Check(Files),
    /// Print each setting, and whether it comes from the file, the environment or a default
    Show {
        #[command(flatten)]
        files: Files,
        /// Print JSON, one line for each file
        #[arg(long)]
        json: bool,
    },
}

#[derive(clap::Args)]
pub struct Files {
    /// Files to read [default: safekeeper.toml and pageserver.toml in /etc/ironpage, as far as they exist]
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The daemon that the files are for [default: the one in each file's name]
    #[arg(long, value_parser = ["safekeeper", "pageserver"])]
    daemon: Option<String>,
}

const KINDS: [Kind; 2] = [Kind::Safekeeper, Kind::Pageserver];

pub fn default_file(kind: Kind) -> PathBuf {
    Path::new(CONFIG_DIR).join(format!("{}.toml", kind.name()))
}

impl Files {
    fn find(&self) -> Result<Vec<(Kind, PathBuf)>> {
        let is_wanted = |kind: &Kind| self.daemon.as_ref().is_none_or(|name| name == kind.name());
        if self.files.is_empty() {
            let all = KINDS.into_iter().filter(is_wanted).map(|kind| (kind, default_file(kind)));
            let there: Vec<_> = all.filter(|(_, file)| file.exists()).collect();
            let none = || Error::Refused(format!("{CONFIG_DIR} has no safekeeper.toml or pageserver.toml: name the file"));
            return Some(there).filter(|there| !there.is_empty()).ok_or_else(none);
        }
        let with_kind = |file: &PathBuf| {
            let is_named = |kind: &Kind| file.file_name().is_some_and(|name| name.to_string_lossy().contains(kind.name()));
            let kind = KINDS.into_iter().filter(is_wanted).find(|kind| self.daemon.is_some() || is_named(kind));
            let unknown = || format!("say whose file {} is: --daemon safekeeper, or --daemon pageserver", file.display());
            Ok((kind.ok_or_else(|| Error::Refused(unknown()))?, file.clone()))
        };
        self.files.iter().map(with_kind).collect()
    }
}

pub fn run(verb: &Verb) -> Result<()> {
    match verb {
        Verb::Check(files) => files.find()?.into_iter().try_for_each(|(kind, file)| {
            output::print(&format!("{}: {}", file.display(), ask(kind, &file, &["--check-config"])?))
        }),
        Verb::Show { files, json } => files.find()?.into_iter().try_for_each(|(kind, file)| match json {
            true => output::print(&ask(kind, &file, &["--show-config", "json"])?),
            false => output::print(&format!("# {}\n{}", kind.name(), ask(kind, &file, &["--show-config", "toml"])?)),
        }),
    }
}

/// Checks a file, and returns the settings that have a value.
pub fn values(kind: Kind, file: &Path) -> Result<BTreeMap<String, String>> {
    ask(kind, file, &["--check-config"])?;
    let shown: BTreeMap<String, serde_json::Value> = serde_json::from_str(&ask(kind, file, &["--show-config", "json"])?)
        .map_err(|error| Error::Refused(format!("the {} is of another release: {error}", kind.name())))?;
    Ok(shown.into_iter().filter_map(|(name, setting)| Some((name, setting["value"].as_str()?.to_string()))).collect())
}

fn ask(kind: Kind, file: &Path, flags: &[&str]) -> Result<String> {
    let own = std::env::current_exe().map_err(|source| HostError::Program { program: "/proc/self/exe".into(), source })?;
    let program = own.with_file_name(kind.name());
    if !program.is_file() {
        return Err(programs::missing(kind.name(), own.parent().unwrap_or(&own)).into());
    }
    let output = Command::new(&program).arg("--config").arg(file).args(flags).stdin(Stdio::null()).output();
    let output = output.map_err(|source| HostError::Program { program, source })?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(Error::Refused(said.split_once(" ERROR ").map_or(&*said, |(_, message)| message).trim().into()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into())
}
