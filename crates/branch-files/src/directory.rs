//! A data directory, read without following links.

use ironpage_layout::file::{FILE_BYTES_MAX, FILES_BYTES_MAX, FILES_MAX, FilePath};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Most names that one look at a data directory reads. If there are more, removed files go unnoticed.
const ENTRIES_MAX: usize = 1 << 16;
/// Most directories below one another.
const DEPTH_MAX: usize = 16;
/// Every data directory has these, and Postgres cannot work without them.
pub(crate) const ESSENTIALS: [&str; 4] = ["postgresql.conf", "pg_hba.conf", "PG_VERSION", "global"];
/// A running server has these too. Ironpage itself removes those of a stopped one, to free their space.
pub(crate) const CACHES: [&str; 7] = ["base", "pg_multixact", "pg_subtrans", "pg_tblspc", "pg_twophase", "pg_wal", "pg_xact"];

/// A directory that is held open. Its contents are reached through the open handle, even if its name leads elsewhere by now.
pub struct Directory {
    handle: File,
}

/// A file that belongs to the branch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Found {
    /// Relative to the data directory, see [`FilePath`].
    pub path: Vec<u8>,
    pub stamp: Stamp,
}

/// Changes whenever a file does, except for two changes within one tick of the clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stamp {
    inode: (u64, u64),
    pub mode: u32,
    pub length: u64,
    /// Times in seconds and nanoseconds since 1970: `modified` when the bytes changed, `changed` when the bytes or the mode did.
    modified: (i64, i64),
    pub changed: (i64, i64),
}

/// What is in a data directory.
#[derive(Default)]
pub struct Listing {
    pub files: Vec<Found>,
    /// Names that cannot be kept, and why.
    pub odd: Vec<(Vec<u8>, String)>,
    /// Something could not be listed, so there may be files that are not in `files`.
    pub is_partial: bool,
    entries: usize,
}

impl Stamp {
    fn of(metadata: &fs::Metadata) -> Stamp {
        Stamp {
            inode: (metadata.dev(), metadata.ino()),
            mode: metadata.mode(),
            length: metadata.len(),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
        }
    }
}

impl Directory {
    pub fn open(path: &Path) -> io::Result<Directory> {
        let flags = libc::O_DIRECTORY | libc::O_NOFOLLOW;
        Ok(Directory { handle: File::options().read(true).custom_flags(flags).open(path)? })
    }

    /// A path to `name` in this directory. Only its last part can be a link.
    pub(crate) fn below(&self, name: &OsStr) -> PathBuf {
        Path::new("/proc/self/fd").join(self.handle.as_raw_fd().to_string()).join(name)
    }

    /// Lists all files that belong to the branch, and the names that cannot be kept.
    pub fn list(&self) -> Listing {
        let mut listing = Listing::default();
        self.list_into(&mut Vec::new(), 0, &mut listing);
        listing
    }

    /// Returns one of `names` that is missing. The directory is then damaged, or somebody deletes it as the cache that it is,
    /// and the branch must keep its files. Call this after [`Directory::list`], because a deletion may begin meanwhile.
    pub(crate) fn missing(&self, names: &[&'static str]) -> Option<&'static str> {
        names.iter().copied().find(|name| fs::symlink_metadata(self.below(name.as_ref())).is_err())
    }

    /// Whether nobody has begun to delete the directory, or to free its space.
    pub fn is_whole(&self) -> bool {
        self.missing(&ESSENTIALS).or_else(|| self.missing(&CACHES)).is_none()
    }

    fn list_into(&self, path: &mut Vec<u8>, depth: usize, listing: &mut Listing) {
        let entries = match fs::read_dir(self.below(OsStr::new("."))) {
            Ok(entries) if depth < DEPTH_MAX => entries,
            Ok(_) => return listing.skip(path, "more than 16 directories lie below one another".into()),
            Err(error) => return listing.skip(path, format!("the directory cannot be read: {error}")),
        };
        for entry in entries {
            listing.entries += 1;
            let name = match entry {
                Ok(_) if listing.entries > ENTRIES_MAX => {
                    return listing.skip(path, format!("the data directory has more than {ENTRIES_MAX} files of its own"));
                }
                Ok(entry) => entry.file_name(),
                Err(error) => return listing.skip(path, format!("the directory cannot be read: {error}")),
            };
            let length = path.len();
            if length > 0 {
                path.push(b'/');
            }
            path.extend_from_slice(name.as_bytes());
            self.list_one(&name, path, depth, listing);
            path.truncate(length);
        }
    }

    fn list_one(&self, name: &OsStr, path: &mut Vec<u8>, depth: usize, listing: &mut Listing) {
        let is_file_of_branch = FilePath::new(path).is_some();
        if !is_file_of_branch && !FilePath::may_lie_below(path) {
            return;
        }
        let at = self.below(name);
        match fs::symlink_metadata(&at) {
            Ok(metadata) if metadata.is_dir() && FilePath::may_lie_below(path) => match Directory::open(&at) {
                Ok(directory) => directory.list_into(path, depth + 1, listing),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => listing.skip(path, format!("the directory cannot be read: {error}")),
            },
            Ok(metadata) if metadata.is_file() && is_file_of_branch => {
                listing.files.push(Found { path: path.clone(), stamp: Stamp::of(&metadata) });
            }
            Ok(metadata) if metadata.is_symlink() => {
                listing.odd.push((path.clone(), "it is a link, and what it leads to may be elsewhere on another machine".into()));
            }
            // A socket, one of Postgres's own files, or a file that was removed meanwhile.
            _ => {}
        }
    }

    /// The bytes and the stamp of a file that belongs to the branch. `InvalidData` if it is larger than a branch keeps,
    /// or not a regular file.
    pub fn read(&self, path: FilePath<'_>) -> io::Result<(Vec<u8>, Stamp)> {
        match path.as_bytes().split(|byte| *byte == b'/').collect::<Vec<_>>().split_last() {
            Some((name, directories)) => self.read_below(directories, name, FILE_BYTES_MAX.into()),
            None => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    /// The bytes of a file at the top, of at most `bytes_max`.
    pub fn read_note(&self, name: &str, bytes_max: u64) -> io::Result<Vec<u8>> {
        Ok(self.read_below(&[], name.as_bytes(), bytes_max)?.0)
    }

    fn read_below(&self, directories: &[&[u8]], name: &[u8], bytes_max: u64) -> io::Result<(Vec<u8>, Stamp)> {
        if let Some((first, rest)) = directories.split_first() {
            return Directory::open(&self.below(OsStr::from_bytes(first)))?.read_below(rest, name, bytes_max);
        }
        let invalid = |why| Err(io::Error::new(io::ErrorKind::InvalidData, why));
        // Without O_NONBLOCK, opening a pipe would wait until somebody writes.
        let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
        let file = File::options().read(true).custom_flags(flags).open(self.below(OsStr::from_bytes(name)))?;
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return invalid("it is no file".to_string());
        }
        let mut bytes = Vec::with_capacity(metadata.len().min(bytes_max) as usize);
        (&file).take(bytes_max + 1).read_to_end(&mut bytes)?;
        if bytes.len() as u64 > bytes_max {
            return invalid(format!("it is larger than {} MB", bytes_max >> 20));
        }
        Ok((bytes, Stamp::of(&metadata)))
    }
}

impl Listing {
    /// Moves files beyond the limits of a branch from `files` to `odd`. Large ones are the first to go, as those are logs.
    pub fn keep_limits(&mut self) {
        self.files.sort_by(|one, other| (one.stamp.length, &one.path).cmp(&(other.stamp.length, &other.path)));
        let (mut count, mut bytes) = (0, 0);
        for found in std::mem::take(&mut self.files) {
            (count, bytes) = (count + 1, bytes + found.stamp.length);
            let why = if found.stamp.length > FILE_BYTES_MAX.into() {
                format!("it is larger than {} MB", FILE_BYTES_MAX >> 20)
            } else if bytes > FILES_BYTES_MAX {
                format!("all files together have more than {} MB", FILES_BYTES_MAX >> 20)
            } else if count > FILES_MAX {
                format!("there are more than {FILES_MAX} files")
            } else {
                self.files.push(found);
                continue;
            };
            self.odd.push((found.path, why));
        }
    }

    /// Whether there is something at `path`, kept or not.
    pub fn has(&self, path: &[u8]) -> bool {
        let is_below = |odd: &Vec<u8>| path.strip_prefix(&odd[..]).is_some_and(|rest| matches!(rest.first(), None | Some(b'/')));
        self.files.iter().any(|found| found.path == path) || self.odd.iter().any(|(odd, _)| is_below(odd))
    }

    fn skip(&mut self, path: &[u8], why: String) {
        self.is_partial = true;
        self.odd.push((path.to_vec(), why));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn symlinks_are_reported_and_never_followed() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path();
        fs::create_dir_all(root.join("data/log/old")).unwrap();
        fs::create_dir_all(root.join("data/base/5")).unwrap();
        fs::write(root.join("secret"), "secret").unwrap();
        for path in ["pg_hba.conf", "log/old/audit", "base/5/1259", "PG_VERSION"] {
            fs::write(root.join("data").join(path), path).unwrap();
        }
        symlink(root.join("secret"), root.join("data/server.key")).unwrap();
        symlink(root, root.join("data/elsewhere")).unwrap();
        let directory = Directory::open(&root.join("data")).unwrap();
        let listing = directory.list();
        let mut found: Vec<_> = listing.files.iter().map(|file| String::from_utf8_lossy(&file.path)).collect();
        found.sort();
        assert_eq!(found, ["log/old/audit", "pg_hba.conf"]);
        assert!(listing.odd.len() == 2 && !listing.is_partial, "{:?}", listing.odd);
        let read = |path: &str| directory.read(FilePath::new(path.as_bytes()).unwrap()).map(|(bytes, _)| bytes);
        assert_eq!(read("log/old/audit").unwrap(), b"log/old/audit");
        for path in ["server.key", "elsewhere/secret", "log", "log/none"] {
            assert!(read(path).is_err(), "{path}");
        }
        assert!(Directory::open(&root.join("data/elsewhere")).is_err());
    }
}
