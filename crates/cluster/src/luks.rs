//! Finds out whether a directory or a swap area lies on dm-crypt, which LUKS uses.
//!
//! A mapping of dm-crypt has a UUID that begins with `CRYPT-`. LVM and RAID are encrypted if all devices below them are.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

const BLOCK_DEVICES: &str = "/sys/dev/block";

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Disk {
    Encrypted,
    /// With the kernel's name of the device.
    Plain(String),
    /// ZFS, NFS and overlays have no block device that could be asked.
    Unknown,
}

/// `path` must exist. It may be a block device itself.
pub fn disk_of(path: &Path) -> Disk {
    let in_sysfs = |path: &Path| {
        let metadata = fs::metadata(path).ok()?;
        let number = if metadata.file_type().is_block_device() { metadata.rdev() } else { metadata.dev() };
        fs::canonicalize(format!("{BLOCK_DEVICES}/{}:{}", libc::major(number), libc::minor(number))).ok()
    };
    // btrfs gives its files a device number of its own.
    let device = in_sysfs(path).or_else(|| in_sysfs(&mount_source(path)?));
    device.map_or(Disk::Unknown, |device| judge(&device))
}

/// The swap files and partitions that are in use, except those in memory.
pub fn swap_areas() -> Vec<PathBuf> {
    let table = fs::read_to_string("/proc/swaps").unwrap_or_default();
    let names = table.lines().skip(1).filter_map(|line| line.split_whitespace().next());
    names.filter(|name| !name.starts_with("/dev/zram")).map(unescaped).collect()
}

fn unescaped(field: &str) -> PathBuf {
    field.replace("\\040", " ").into()
}

fn mount_source(path: &Path) -> Option<PathBuf> {
    let (path, table) = (fs::canonicalize(path).ok()?, fs::read_to_string("/proc/self/mounts").ok()?);
    let mounts = table.lines().filter_map(|line| {
        let mut fields = line.split(' ').map(unescaped);
        fields.next().zip(fields.next())
    });
    let (source, _) = mounts.filter(|(_, point)| path.starts_with(point)).max_by_key(|(_, point)| point.as_os_str().len())?;
    source.starts_with("/dev").then_some(source)
}

/// `device` is its directory in sysfs.
fn judge(device: &Path) -> Disk {
    let uuid = fs::read_to_string(device.join("dm/uuid")).unwrap_or_default();
    // cryptsetup also makes mappings that only check integrity.
    if uuid.starts_with("CRYPT-") && !["CRYPT-VERITY", "CRYPT-INTEGRITY", "CRYPT-SUBDEV"].iter().any(|it| uuid.starts_with(it)) {
        return Disk::Encrypted;
    }
    let below = fs::read_dir(device.join("slaves")).into_iter().flatten().flatten();
    let worst = below.map(|entry| judge(&entry.path())).max();
    worst.unwrap_or_else(|| Disk::Plain(device.file_name().unwrap_or_default().to_string_lossy().into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_encrypted_only_if_every_device_below_it_is() {
        let sysfs = tempfile::tempdir().unwrap();
        let device = |name: &str, uuid: &str, below: &[&str]| {
            let dir = sysfs.path().join(name);
            ["dm", "slaves"].iter().for_each(|part| fs::create_dir_all(dir.join(part)).unwrap());
            fs::write(dir.join("dm/uuid"), uuid).unwrap();
            below.iter().for_each(|it| std::os::unix::fs::symlink(sysfs.path().join(it), dir.join("slaves").join(it)).unwrap());
            judge(&dir)
        };
        let plain = device("sda", "", &[]);
        assert_eq!(plain, Disk::Plain("sda".into()));
        assert_eq!(device("dm-0", "CRYPT-LUKS2-0123-data\n", &["sda"]), Disk::Encrypted);
        assert_eq!(device("dm-1", "LVM-0123\n", &["dm-0"]), Disk::Encrypted);
        assert_eq!(device("dm-2", "LVM-4567\n", &["dm-0", "sda"]), plain);
        assert_eq!(device("dm-3", "CRYPT-INTEGRITY-data\n", &["sda"]), plain);
    }
}
