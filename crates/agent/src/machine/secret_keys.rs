//! Makes the control plane's secret keys, and keeps their copies (docs/decisions/0061-secrets-are-sealed-with-keys-beside-the-ca.md).
//!
//! Each key has a file of its own beside the CA, so that putting a saved key back overwrites no other. The control plane reads a
//! copy of all keys in its own directory. Nothing here overwrites a key's file, or takes a key out of a copy.

use super::secrets::random_bytes;
use super::service::Service;
use super::settings::Machine;
use ironpage_agent_wire::secret_keys::{DIR, KeyFile, SUFFIX, SecretKey};
use ironpage_agent_wire::service::SECRET_KEYS;
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::{Error, Result, progress};
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

const HEAD: &str =
    "# Ironpage's control plane encrypts stored passwords with this key. Keep a secret copy outside of the bucket.\n";

fn dir(machine: &Machine) -> PathBuf {
    machine.ca_dir.join(DIR)
}

fn copy(machine: &Machine) -> KeyFile {
    KeyFile::read(&Service::Control.dir(machine).join(SECRET_KEYS))
}

/// The intact keys in a directory, and its damaged files.
fn survey(dir: &Path) -> (KeyFile, Vec<PathBuf>) {
    let mut paths = Vec::from_iter(fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()));
    paths.retain(|path| path.to_string_lossy().ends_with(SUFFIX));
    paths.sort();
    let (mut all, mut damaged) = (KeyFile::default(), Vec::new());
    for path in paths {
        let file = KeyFile::read(&path);
        damaged.extend((file.has_damaged_line || file.keys.is_empty()).then_some(path));
        all.add(file.keys);
    }
    (all, damaged)
}

/// Returns the new text of the host's copy. Makes a key if there is no intact one.
pub(super) fn for_host(machine: &Machine) -> Result<String> {
    let (dir, mut copy) = (dir(machine), copy(machine));
    let (saved, damaged) = survey(&dir);
    for key in copy.keys.iter().filter(|key| !saved.keys.contains(key)) {
        // The copy keeps the control plane working, and `status` reports a failure.
        if let Ok(path) = save(&dir, key) {
            progress::line(&format!("warning: {} was missing, and is back from the control plane's copy", path.display()));
        }
    }
    copy.add(saved.keys);
    if copy.keys.is_empty() {
        for path in damaged {
            progress::line(&format!(
                "warning: {} is damaged: put it back from a backup. New secrets get another key",
                path.display()
            ));
        }
        let key = SecretKey(random_bytes()?);
        progress::line(&format!(
            "the control plane encrypts stored passwords with the new key {}. Back it up: it is not in the bucket, and a restore needs it",
            save(&dir, &key)?.display()
        ));
        copy.add([key]);
    }
    Ok(KeyFile { origin: Some(dir.display().to_string()), ..copy }.text())
}

/// Returns the new text of a deputy's copy. A host that comes from an old backup lacks keys, so the deputy keeps its own.
pub(super) fn for_deputy(machine: &Machine, sent: &str) -> String {
    let mut file = KeyFile::parse(sent.as_bytes());
    file.add(copy(machine).keys);
    file.text()
}

/// Saves the keys of a deputy that is about to become the host, because its backup may be older than they are.
pub fn take_over(deputy: &Machine, ca_dir: &Path) -> Result<()> {
    let dir = ca_dir.join(DIR);
    let (saved, _) = survey(&dir);
    copy(deputy).keys.iter().filter(|key| !saved.keys.contains(key)).try_for_each(|key| save(&dir, key).map(drop))
}

fn save(dir: &Path, key: &SecretKey) -> Result<PathBuf> {
    let path = dir.join(key.id() + SUFFIX);
    if path.symlink_metadata().is_ok() {
        return Err(Error::Refused(format!("{} is damaged: put it back from a backup, or move it away", path.display())));
    }
    DirBuilder::new().recursive(true).mode(0o700).create(dir).at("create directory", dir)?;
    files::replace(&path, format!("{HEAD}{}", key.line()).as_bytes(), 0o600, Lasting::Durable)?;
    dir.ancestors().take(2).try_for_each(files::sync_parent)?;
    Ok(path)
}

/// Returns the problems of the pageserver host's keys, each with its remedy.
pub fn faults(machine: &Machine) -> Vec<(String, &'static str)> {
    let dir = dir(machine);
    let (saved, damaged) = survey(&dir);
    let unsaved = copy(machine).keys.into_iter().filter(|key| !saved.keys.contains(key)).map(|key| dir.join(key.id() + SUFFIX));
    let missing = unsaved
        .filter(|path| !damaged.contains(path))
        .map(|path| (format!("{} is missing", path.display()), "`ironpage up` writes it again if its directory can be written"));
    let way_out = "Put it back from a backup. Without one, move it away and run `ironpage up`, which writes it again if the control \
        plane still has a copy";
    damaged.iter().map(|path| (format!("{} is damaged", path.display()), way_out)).chain(missing).collect()
}
