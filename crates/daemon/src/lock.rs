//! The lock on a data directory, so that two daemons never use the same one.

// The lock is taken before a core runs, so there is no ring yet that could do this I/O.
#![allow(clippy::disallowed_methods)]

use ironpage_io::fs::DataDir;
use std::fs::{OpenOptions, TryLockError};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long to wait for a killed process to disappear. Until the kernel has taken its ring apart, its writes in flight still
/// happen, and its ports are still taken.
const PATIENCE: Duration = Duration::from_secs(5);

/// Holds a data directory for this process. The kernel releases the lock when the process ends, for whatever reason. If the
/// directory is also passed to `ironpage_io::Config::data_dir`, the kernel releases it only after the last write of the process has
/// ended.
#[derive(Debug, Clone)]
pub struct DirLock {
    dir: Arc<DataDir>,
}

/// Why a directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LockError {
    #[error("data directory {}: another process uses it (its lock file {} is held); stop that one, or give this one another --dir", dir.display(), file.display())]
    Held { dir: PathBuf, file: PathBuf },
    #[error("data directory {}: {what}: {error}; create it, or make it writable for this user", dir.display())]
    Unusable { dir: PathBuf, what: &'static str, error: std::io::Error },
}

impl DirLock {
    /// Creates `dir` if it is missing, and takes its lock, the file `dir/lock`. If another process holds it, waits up to 5 s for
    /// that process to end. This blocks, so call it only during the start.
    pub fn acquire(dir: &Path) -> Result<DirLock, LockError> {
        DirLock::acquire_within(dir, PATIENCE)
    }

    /// The value for `ironpage_io::Config::data_dir`.
    pub fn dir(&self) -> Arc<DataDir> {
        self.dir.clone()
    }

    fn acquire_within(dir: &Path, patience: Duration) -> Result<DirLock, LockError> {
        let unusable = |what| move |error| LockError::Unusable { dir: dir.to_path_buf(), what, error };
        std::fs::create_dir_all(dir).map_err(unusable("cannot be created"))?;
        let path = dir.join("lock");
        let mut file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)
            .map_err(unusable("its lock file cannot be opened"))?;
        let deadline = Instant::now() + patience;
        loop {
            match file.try_lock() {
                Ok(()) => break,
                Err(TryLockError::WouldBlock) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(2)),
                Err(TryLockError::WouldBlock) => return Err(LockError::Held { dir: dir.to_path_buf(), file: path }),
                Err(TryLockError::Error(error)) => return Err(unusable("its lock file cannot be locked")(error)),
            }
        }
        // The process id only tells people which process to look for. The file may stay empty on a full disk.
        let _ = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
        Ok(DirLock { dir: Arc::new(DataDir::open(dir, file).map_err(unusable("cannot be opened"))?) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_conflict_names_the_holder() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("daemon");
        let held = DirLock::acquire(&dir).unwrap();
        let error = DirLock::acquire_within(&dir, Duration::from_millis(10)).unwrap_err();
        assert!(matches!(error, LockError::Held { .. }) && error.to_string().contains("--dir"));
        drop(held);
        DirLock::acquire(&dir).unwrap();
    }
}
