//! A daemon's directory: which disk it is on, how it is removed, and whether a safekeeper has lost it.

use crate::error::Result;
use ironpage_endpoint::api::Member;
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::{files, progress};
use ironpage_layout::TenantId;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Safekeepers of earlier releases did not write this file.
const IDENTITY_FILE: &str = "identity";
/// A safekeeper that must never start again says why in this file.
const REFUSED_FILE: &str = "refused";
const REASON_CHARS_MAX: usize = 1000;

/// The file system on which a directory is, or would be created.
pub fn file_system(dir: &Path) -> Option<u64> {
    dir.ancestors().find_map(|dir| dir.metadata().ok()).map(|metadata| metadata.dev())
}

pub fn is_mount_point(dir: &Path) -> bool {
    let device = |path: &Path| fs::symlink_metadata(path).ok().map(|metadata| metadata.dev());
    device(dir).zip(dir.parent().and_then(device)).is_some_and(|(own, parent)| own != parent)
}

/// Removes a file or a directory, if there is one. A mount point cannot be removed, so it is only emptied.
pub fn remove_or_empty(path: &Path) -> Result<()> {
    if path.is_symlink() || !path.is_dir() || !is_mount_point(path) {
        return Ok(files::remove_if_there(path)?);
    }
    let entries = fs::read_dir(path).at("list", path)?.flatten().filter(|entry| entry.file_name() != "lost+found");
    entries.map(|entry| entry.path()).try_for_each(|path| files::remove_if_there(&path))?;
    give_up_mount_point(path);
    Ok(())
}

pub fn give_up_mount_point(dir: &Path) {
    // A btrfs subvolume looks like a mount point, and can be removed.
    if fs::remove_dir(dir).is_err() {
        progress::line(&format!("{} is a mount point that nothing uses any more: unmount and remove it", dir.display()));
    }
}

/// Why a safekeeper cannot run on its directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fault {
    Missing,
    Emptied,
    Unreadable(String),
    /// In the safekeeper's own words.
    Refused(String),
}

impl Fault {
    /// Looks at the directory of a safekeeper that has been ready.
    pub fn of(dir: &Path, id: Member) -> Option<Fault> {
        if let Some(refusal) = Fault::refusal(dir, id) {
            return Some(refusal);
        }
        let names = fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());
        let names: Vec<_> = match names {
            Ok(names) => names,
            // Other users may ask for the status, and cannot look inside.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return None,
            Err(error) if error.kind() == ErrorKind::NotFound => return Some(Fault::Missing),
            Err(error) => return Some(Fault::Unreadable(error.to_string())),
        };
        let is_data = |name: &str| name == IDENTITY_FILE || name.parse::<TenantId>().is_ok();
        (!names.iter().filter_map(|name| name.to_str()).any(is_data)).then_some(Fault::Emptied)
    }

    /// The file reads `safekeeper ID refuses to run in DIR: REASON. Run COMMAND`.
    pub fn refusal(dir: &Path, id: Member) -> Option<Fault> {
        let text = fs::read(dir.join(REFUSED_FILE)).ok()?;
        let text = String::from_utf8_lossy(&text).split_whitespace().collect::<Vec<_>>().join(" ");
        // Another safekeeper was given this disk by mistake. That does not keep its owner from starting.
        let refused = text.strip_prefix("safekeeper ").and_then(|rest| rest.split(' ').next()?.parse::<Member>().ok());
        if refused.is_some_and(|refused| refused != id) {
            return None;
        }
        // Only the command line knows whether `replace` is possible, so it gives the advice itself.
        let reason = text.split_once(": ").map_or(text.as_str(), |(_, reason)| reason).split(". Run `").next()?;
        Some(Fault::Refused(reason.chars().take(REASON_CHARS_MAX).collect()))
    }

    /// The safekeeper's state in one word.
    pub fn word(&self) -> &'static str {
        if matches!(self, Fault::Refused(_)) { "refused" } else { "lost" }
    }

    /// What is wrong, to stand after the safekeeper's name.
    pub fn in_words(&self, dir: &Path) -> String {
        let dir = dir.display();
        match self {
            Fault::Missing => format!("has lost its disk: {dir} is missing"),
            Fault::Emptied => format!("has lost its disk: {dir} has none of its data"),
            Fault::Unreadable(error) => format!("has lost its disk: {dir} cannot be read ({error})"),
            Fault::Refused(reason) => format!("refuses to run in {dir}: {reason}"),
        }
    }
}

/// Whether a safekeeper of this release has run on the directory.
pub fn has_identity(dir: &Path) -> bool {
    dir.join(IDENTITY_FILE).exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_lost_unless_it_has_a_safekeepers_data() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().join("safekeeper");
        assert_eq!(Fault::of(&dir, 2), Some(Fault::Missing));
        fs::write(&dir, "").unwrap();
        assert!(matches!(Fault::of(&dir, 2), Some(Fault::Unreadable(_))));
        fs::remove_file(&dir).unwrap();
        // A new file system, on which a safekeeper has tried to start.
        fs::create_dir_all(dir.join("lost+found")).unwrap();
        fs::write(dir.join("lock"), "7\n").unwrap();
        assert_eq!(Fault::of(&dir, 2), Some(Fault::Emptied));
        let tenant = dir.join("1".repeat(32));
        fs::create_dir(&tenant).unwrap();
        assert_eq!(Fault::of(&dir, 2), None, "earlier releases wrote no identity");
        fs::remove_dir(tenant).unwrap();
        fs::write(dir.join(IDENTITY_FILE), "").unwrap();
        assert_eq!(Fault::of(&dir, 2), None, "a new safekeeper may have no tenant yet");
        fs::write(dir.join(REFUSED_FILE), "safekeeper 2 refuses to run in /d: it is old. Run `ironpage`.\n").unwrap();
        assert_eq!(Fault::of(&dir, 2), Some(Fault::Refused("it is old".into())));
        assert_eq!(Fault::of(&dir, 3), None, "the disk is back with its owner");
    }
}
