//! The locks that commands hold while they change a cluster.
//!
//! Every such command holds the cluster's lock. One that starts or stops daemons then takes the lock on restarts too. The process
//! monitor needs only that second lock to restart a daemon, so a command that waits for the pageserver does not keep it dead.

use super::{Cluster, LOCK_FILE};
use crate::error::{Error, Result};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::{files, process, progress, sys};
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

const RESTARTS_LOCK_FILE: &str = "run/restarts.lock";
const PATIENCE: Duration = Duration::from_secs(120);
/// How long a command waits for a lock before it says so.
const SILENCE: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(20);

/// The right to change a cluster, held until dropped.
pub struct ClusterLock {
    _restarts: Option<RestartsLock>,
    _file: File,
}

/// The right to start and stop daemons and services, held until dropped.
pub struct RestartsLock(#[expect(dead_code, reason = "its drop unlocks")] File);

impl ClusterLock {
    /// Waits until the process monitor has finished a restart.
    fn with_restarts(self, dir: &Path) -> Result<ClusterLock> {
        // A new cluster has no `run` yet, and no process monitor. If the file cannot be made, the process monitor cannot lock it
        // either.
        let Some(file) = open_restarts(dir) else { return Ok(self) };
        wait_for_lock(&file, &dir.join(RESTARTS_LOCK_FILE), dir)?;
        Ok(ClusterLock { _restarts: Some(RestartsLock(file)), ..self })
    }
}

/// Locks `file`, which is at `path`. If that takes long, it tells the user which process has the lock.
fn wait_for_lock(file: &File, path: &Path, dir: &Path) -> Result<()> {
    let (began, mut has_told) = (Instant::now(), false);
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(()),
            Err(fs::TryLockError::WouldBlock) if began.elapsed() < PATIENCE => std::thread::sleep(PAUSE),
            Err(fs::TryLockError::WouldBlock) => return Err(Error::Locked(dir.to_path_buf())),
            Err(fs::TryLockError::Error(error)) => return Err(error).at("lock", path).map_err(Error::from),
        }
        if !has_told && began.elapsed() >= SILENCE {
            let is_frozen = |pid| process::all_frozen().iter().any(|it| it.pid == pid);
            let holder = match holder(path) {
                Some(pid) if is_frozen(pid) => format!(". A signal has stopped it: run `kill -CONT {pid}`"),
                Some(pid) => format!(" (pid {pid})"),
                None => String::new(),
            };
            progress::line(&format!("waiting for another `ironpage` command that works on this cluster{holder}"));
            has_told = true;
        }
    }
}

/// The process that has locked the file at `path`, if we may see its open files.
fn holder(path: &Path) -> Option<i32> {
    let identity = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let wanted = identity(path)?;
    let has_open = |pid: &i32| {
        let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        files.any(|file| identity(&file.path()) == Some(wanted))
    };
    // A line is like `1: FLOCK ADVISORY WRITE PID MAJOR:MINOR:INODE 0 EOF`, proc_locks(5). On btrfs and overlayfs, stat(2) reports
    // another device, so the process's open files decide.
    let (locks, inode) = (fs::read_to_string("/proc/locks").ok()?, format!(":{}", wanted.1));
    let pid_of = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, "FLOCK", _, _, pid, file, ..] if file.ends_with(&inode) => pid.parse().ok(),
        _ => None,
    };
    locks.lines().filter_map(pid_of).find(has_open)
}

fn open_restarts(dir: &Path) -> Option<File> {
    File::options().write(true).create(true).truncate(false).mode(0o600).open(dir.join(RESTARTS_LOCK_FILE)).ok()
}

impl Cluster {
    /// Opens the cluster in `dir`, and locks it against other commands that change it. The process monitor still restarts daemons and
    /// services, so the caller must not start or stop any, nor change the safekeepers.
    pub fn locked(dir: &Path) -> Result<(Cluster, ClusterLock)> {
        // Check this first: the lock would put a file into a directory that is no cluster.
        Cluster::open(dir)?;
        let lock = Cluster::lock_settings(dir)?;
        Ok((Cluster::open(dir)?, lock))
    }

    /// Like [`Cluster::locked`], for a command that starts or stops daemons.
    pub fn locked_with_daemons(dir: &Path) -> Result<(Cluster, ClusterLock)> {
        let (cluster, lock) = Cluster::locked(dir)?;
        Ok((cluster, lock.with_restarts(dir)?))
    }

    /// Locks the cluster in `dir`, which must exist, and its restarts. Waits up to 120 s for other commands to finish.
    pub fn lock(dir: &Path) -> Result<ClusterLock> {
        Cluster::lock_settings(dir)?.with_restarts(dir)
    }

    /// `None` while a command may start or stop daemons.
    pub(crate) fn try_lock_restarts(dir: &Path) -> Option<RestartsLock> {
        open_restarts(dir).filter(|file| file.try_lock().is_ok()).map(RestartsLock)
    }

    fn lock_settings(dir: &Path) -> Result<ClusterLock> {
        if let Ok(settings) = fs::metadata(dir.join("cluster.json"))
            && settings.uid() != sys::user()
            && owner_of_new_files(dir) != Some(settings.uid())
        {
            return Err(Error::OtherOwner { dir: dir.to_path_buf(), owner: user_name(settings.uid()) });
        }
        let path = dir.join(LOCK_FILE);
        loop {
            let file = File::options().write(true).create(true).truncate(false).open(&path).at("open", &path)?;
            // Hide the file from other users, because reading it is enough to take the lock. Ignore a file system without modes.
            let _ = file.set_permissions(fs::Permissions::from_mode(0o600));
            wait_for_lock(&file, &path, dir)?;
            // The previous holder may have deleted the lock file, as `destroy` does. Then this lock protects nothing: open the new
            // file.
            if files::is_at(&file, &path) {
                return Ok(ClusterLock { _restarts: None, _file: file });
            }
        }
    }

    /// The process that has locked the cluster.
    pub(crate) fn lock_holder(&self) -> Option<i32> {
        holder(&self.dir.join(LOCK_FILE))
    }

    /// Locks the cluster and its restarts. `None` if another command has locked it, or if its lock file is gone.
    pub(crate) fn try_lock(dir: &Path) -> Result<Option<ClusterLock>> {
        let path = dir.join(LOCK_FILE);
        let file = match File::options().write(true).open(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            opened => opened.at("open", &path)?,
        };
        match file.try_lock() {
            Ok(()) if files::is_at(&file, &path) => ClusterLock { _restarts: None, _file: file }.with_restarts(dir).map(Some),
            Ok(()) | Err(fs::TryLockError::WouldBlock) => Ok(None),
            Err(fs::TryLockError::Error(error)) => Err(error).at("lock", &path).map_err(Error::from),
        }
    }
}

/// The user's name in a form that `sudo -u` takes.
fn user_name(uid: u32) -> String {
    let (passwd, id) = (fs::read_to_string("/etc/passwd").unwrap_or_default(), uid.to_string());
    let line = passwd.lines().find(|line| line.split(':').nth(2) == Some(&id));
    line.and_then(|line| line.split(':').next()).map_or_else(|| format!("'#{id}'"), str::to_string)
}

/// The user who owns new files in `dir`. Some file systems give all files to one user, whoever makes them.
fn owner_of_new_files(dir: &Path) -> Option<u32> {
    let path = dir.join(format!("owner-{}", std::process::id()));
    let file = File::options().write(true).create_new(true).open(&path).ok()?;
    let _ = fs::remove_file(&path);
    file.metadata().ok().map(|file| file.uid())
}
