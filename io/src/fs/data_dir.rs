//! A daemon's data directory, which may be moved or unmounted while the daemon runs.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::error::Errno;

/// A core with this in its [`Config`](crate::Config) changes names below the path only while the path leads to the same directory.
/// Otherwise it would report files as durable that the directory lacks when its disk is back.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// No other directory gets its inode while it is open.
    opened: File,
    lock: File,
}

impl DataDir {
    /// `lock` stays open until the last operation of each core has ended. That holds even if the process is killed: the kernel takes
    /// a ring apart some time after its process is gone, and until then writes in flight still happen. This blocks.
    pub fn open(path: &Path, lock: File) -> std::io::Result<DataDir> {
        Ok(DataDir { path: path.into(), opened: File::open(path)?, lock })
    }

    /// Whether the path leads nowhere, or to another directory. Errors of the disk prove nothing.
    pub fn has_vanished(&self) -> bool {
        match (std::fs::metadata(&self.path), self.opened.metadata()) {
            (Ok(found), Ok(opened)) => (found.dev(), found.ino()) != (opened.dev(), opened.ino()),
            (Err(error), _) => error.kind() == std::io::ErrorKind::NotFound,
            (Ok(_), Err(_)) => false,
        }
    }

    pub(crate) fn lock(&self) -> &File {
        &self.lock
    }

    /// Call this before a change of the name `path`. The error is not ENOENT, which callers take for a removal that is done.
    pub(crate) fn check(&self, path: &Path) -> Result<(), Errno> {
        if path.starts_with(&self.path) && self.has_vanished() { Err(Errno(libc::ESTALE)) } else { Ok(()) }
    }
}

#[cfg(all(test, not(miri)))]
mod tests {
    use super::*;
    use crate::{Config, fs};

    #[test]
    fn nothing_is_written_in_place_of_a_vanished_data_directory() {
        let temp = tempfile::tempdir().unwrap();
        let [dir, away, beside] = ["data", "away", "data-2"].map(|name| temp.path().join(name));
        std::fs::create_dir(&dir).unwrap();
        let data_dir = Some(DataDir::open(&dir, File::create(dir.join("lock")).unwrap()).unwrap().into());
        let changes =
            async || [fs::create_dir_all(dir.join("a/b")).await.is_ok(), fs::write_atomic(dir.join("c"), b"c").await.is_ok()];
        let run = crate::run(Config { data_dir, ..Config::default() }, async || {
            std::fs::rename(&dir, &away).unwrap();
            assert_eq!((changes().await, dir.exists()), ([false; 2], false));
            fs::create_dir_all(&beside).await.unwrap();

            // An unmount uncovers another directory.
            std::fs::create_dir_all(dir.join("other")).unwrap();
            assert_eq!(changes().await, [false; 2]);
            assert!(fs::remove_dir_all(dir.join("other")).await.is_err());
            assert_eq!(fs::read_dir(&dir).await.unwrap(), ["other"]);

            std::fs::remove_dir_all(&dir).unwrap();
            std::fs::rename(&away, &dir).unwrap();
            assert_eq!(changes().await, [true; 2]);
        });
        run.unwrap();
    }
}
