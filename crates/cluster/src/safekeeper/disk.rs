//! A safekeeper's directory: how it is made on another disk and removed.
//!
//! Operators put these directories on disks of their own, with a symbolic link or a mount point in the cluster's directory.

use crate::cluster::Cluster;
use crate::daemons::Daemon;
use crate::daemons::directory::{give_up_mount_point, has_identity, is_mount_point, remove_or_empty};
use crate::error::{Error, Result};
use crate::settings::safekeepers::{self, Entry};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::{files, progress, sys};
use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

const LOCK_FILE: &str = "lock";

/// Whether somebody has chosen another place for the directory than the cluster's own disk.
pub fn is_apart(dir: &Path) -> bool {
    dir.is_symlink() || is_mount_point(dir)
}

/// The command that replaces a safekeeper, in backticks.
pub fn replace_command(daemon: &Daemon) -> String {
    if daemon.is_elsewhere() && !daemon.is_managed {
        return "the procedure \"Replace a safekeeper\" of docs/operations/by-hand.md".into();
    }
    format!("`ironpage safekeeper replace {}{}`", daemon.id, if is_apart(&daemon.dir) { " --data-dir DIR" } else { "" })
}

/// Checks a `--data-dir`, and returns the directory in it that safekeeper `name` will get. `None` if it is the cluster's own.
pub fn place_in(cluster: &Cluster, parent: &Path, name: &str) -> Result<Option<PathBuf>> {
    let refused = |why: String| Error::Refused(format!("cannot put {name} into {}: {why}", parent.display()));
    let found = fs::canonicalize(parent).map_err(|error| refused(format!("{error}. Mount its disk, or create the directory")))?;
    if found == cluster.dir {
        return Ok(None);
    }
    if found.starts_with(&cluster.dir) {
        return Err(refused(
            "it would be deleted with other files of the cluster. Choose a directory outside the cluster's".into(),
        ));
    }
    let is_safekeepers = |dir: &Path| dir.join(LOCK_FILE).is_file() && has_identity(dir);
    if let Some(other) = found.ancestors().find(|dir| is_safekeepers(dir)) {
        return Err(refused(format!(
            "it would be deleted with the safekeeper in {}. Choose a directory outside that one",
            other.display()
        )));
    }
    let own = found.join(name);
    if own.to_str().is_none() {
        return Err(refused("cluster.json cannot store the path, because it is not UTF-8".into()));
    }
    if own.symlink_metadata().is_ok() {
        return Err(refused(format!("{} exists, and may belong to another cluster. Choose another directory", own.display())));
    }
    sys::direct_io_works(&found)
        .map_err(|error| refused(format!("{error}. Choose a directory on ext4, xfs or btrfs that you may write to")))?;
    Ok(Some(own))
}

/// Makes the directory `outside`, and a link to it at `link`.
pub fn create_outside(outside: &Path, link: &Path) -> Result<()> {
    DirBuilder::new().mode(0o700).create(outside).at("create directory", outside)?;
    files::sync_parent(outside)?;
    symlink(outside, link).at("create the link", link)?;
    Ok(files::sync_parent(link)?)
}

/// Removes the directory of a stopped safekeeper. On other disks it deletes only data that is certainly the safekeeper's, and
/// says what it leaves.
pub fn remove(daemon: &Daemon, entry: &Entry) -> Result<()> {
    let (dir, name) = (&daemon.dir, daemon.name());
    // A refused directory may be the disk of another safekeeper.
    let is_own = daemon.fault().is_none();
    if let Ok(target) = fs::read_link(dir) {
        if is_own && entry.outside.as_ref() == Some(&target) {
            files::remove_if_there(&target)?;
        } else if dir.exists() {
            progress::line(&format!("{name} had a link to {}, which is left alone: delete it yourself", target.display()));
        }
    } else if !is_own && is_mount_point(dir) {
        give_up_mount_point(dir);
        return Ok(());
    }
    remove_or_empty(dir)
}

/// The links in a copy of a cluster that lead to safekeepers of the original in `from`.
pub fn shared_links(copy: &Cluster, from: &Path) -> Vec<PathBuf> {
    let is_shared = |name: &String| {
        let target = |dir: &Path| fs::canonicalize(dir.join(name)).ok();
        copy.dir.join(name).is_symlink() && target(&copy.dir).is_some_and(|ours| Some(ours) == target(from))
    };
    let names = copy.settings.safekeepers.list.iter().map(|entry| safekeepers::name(entry.id));
    names.filter(is_shared).map(|name| copy.dir.join(name)).collect()
}
