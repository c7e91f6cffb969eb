//! The findings about each disk that has data of this machine: whether it is there, its free space, and its encryption.

use super::{Finding, Level, existing, fail, ok, warn};
use crate::cluster::Cluster;
use crate::daemons;
use crate::luks::{self, Disk};
use ironpage_agent::machine::member::Member;
use ironpage_agent::machine::storage::Kind;
use ironpage_agent::machine::storage::config::Config;
use ironpage_endpoint::{progress, sys};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Free space below which `doctor` warns.
const SPACE_WARN_BYTES: u64 = 10 << 30;
const SPACE_FAIL_BYTES: u64 = 1 << 30;
const IF_UNMOUNTED: &str = "If a disk is not mounted, mount it before `ironpage up`. Otherwise see `ironpage status`";

pub struct Places {
    /// The directories of the cluster, its endpoints and its daemons.
    local: Vec<PathBuf>,
    /// The bucket, if it is a directory.
    bucket: Option<PathBuf>,
    key_file: Option<PathBuf>,
    wants_encryption: bool,
    /// About directories that are gone. They are not among the above, because the disk below their mount point is not theirs.
    lost: Vec<Finding>,
}

impl Places {
    pub fn of(dir: &Path) -> Places {
        let (cluster, mut local) = (Cluster::open_or_spare(dir).ok(), vec![dir.to_path_buf()]);
        let bucket = cluster.as_ref().and_then(|cluster| crate::installed::bucket_location(cluster).ok()?);
        let mut lost = Vec::new();
        if let Some(cluster) = &cluster {
            local.push(cluster.settings.compute_dir.clone());
            for daemon in daemons::all(cluster).into_iter().filter(|daemon| !daemon.is_elsewhere()) {
                match daemon.fault().or_else(|| daemon.missing_data_dir()).map(|fault| fault.in_words(&daemon.dir)) {
                    Some(fault) => lost.push(fail("disk", format!("{} {fault}. {IF_UNMOUNTED}", daemon.name()))),
                    None => local.push(daemon.dir),
                }
            }
        }
        let key_file = bucket.as_ref().and_then(|bucket| bucket.key_file.clone());
        let mut wants_encryption = key_file.is_some();
        if let Ok(member) = Member::open(dir) {
            let (machine, mut configs) = (member.machine(), Vec::new());
            let own = machine.places();
            configs.extend([Kind::Safekeeper, Kind::Pageserver].into_iter().filter_map(|kind| Config::read(&own, kind).ok()));
            wants_encryption |= configs.iter().any(|config| config.get("encryption_key").is_some());
            for config in &configs {
                match config.lost_dir() {
                    Some(dir) => lost
                        .push(fail("disk", format!("the safekeeper cannot use its data in {}. {IF_UNMOUNTED}", dir.display()))),
                    None => local.extend(config.path("dir")),
                }
            }
            local.push(machine.compute_dir.clone());
        }
        let mut bucket = bucket.and_then(|bucket| bucket.directory());
        // Only a warning, because the first start makes this directory.
        if let Some(dir) = bucket.take_if(|dir| matches!(dir.try_exists(), Ok(false))) {
            lost.push(warn("disk", format!("the bucket's directory {} is missing. {IF_UNMOUNTED}", dir.display())));
        }
        Places { local, bucket, key_file, wants_encryption, lost }
    }

    /// One finding for each lost directory, and for the space of each file system.
    pub fn space(&self) -> Vec<Finding> {
        let (mut devices, dirs) = (BTreeSet::new(), self.local.iter().chain(&self.bucket).map(|place| existing(place)));
        let dirs = dirs.filter(|dir| devices.insert(fs::metadata(dir).ok().map(|it| it.dev())));
        self.lost.iter().cloned().chain(dirs.map(|dir| space(&dir))).collect()
    }

    /// One finding for each disk. Only the bucket is encrypted by Ironpage itself.
    pub fn encryption(&self) -> Vec<Finding> {
        let unreadable = self.key_file.as_deref().and_then(|path| ironpage_s3::KeyFile::read(path).err());
        let plain_bucket = self.bucket.as_ref().filter(|_| self.key_file.is_none());
        let mut disks = BTreeMap::<Disk, Vec<String>>::new();
        for place in self.local.iter().chain(plain_bucket).map(|place| std::path::absolute(place).unwrap_or(place.clone())) {
            let on_disk = disks.entry(luks::disk_of(&existing(&place))).or_default();
            if !on_disk.iter().any(|above| place.starts_with(above)) {
                on_disk.push(place.display().to_string());
            }
        }
        for area in luks::swap_areas() {
            disks.entry(luks::disk_of(&area)).or_default().push(format!("swap in {}", area.display()));
        }
        let level = if self.wants_encryption { Level::Warn } else { Level::Ok };
        let finding = |(disk, places): (Disk, Vec<String>)| {
            let (what, places) = ("encryption", places.join(", "));
            match disk {
                Disk::Encrypted => ok(what, format!("dm-crypt under {places}")),
                Disk::Plain(name) => Finding {
                    level,
                    what,
                    text: format!("{name} is not encrypted, and has {places}: LUKS would protect a stolen disk"),
                },
                Disk::Unknown => {
                    Finding { level, what, text: format!("not known for {places}, where no block device can be asked") }
                }
            }
        };
        let unreadable =
            unreadable.map(|error| fail("encryption", format!("no pageserver starts without its key file: {error}")));
        unreadable.into_iter().chain(disks.into_iter().map(finding)).collect()
    }
}

fn space(dir: &Path) -> Finding {
    match sys::free_space(dir) {
        Ok(_) if sys::is_mounted_read_only(dir) => fail(
            "disk",
            format!("{} is on a read-only file system: look for disk errors in `dmesg`, and mount it for writing", dir.display()),
        ),
        Ok(bytes) => {
            let text = format!("{} free in {}", progress::bytes(bytes), dir.display());
            match bytes {
                0..SPACE_FAIL_BYTES => fail("disk space", format!("{text}: free some space, WAL alone needs more")),
                SPACE_FAIL_BYTES..SPACE_WARN_BYTES => warn(
                    "disk space",
                    format!(
                        "{text}: add space before it is full. On a disk with both the pageserver and the bucket, history is dropped early when space runs low"
                    ),
                ),
                _ => ok("disk space", text),
            }
        }
        Err(error) => fail("disk space", format!("cannot find out how much is free in {}: {error}", dir.display())),
    }
}
