//! File names, and whole small files.

use std::path::{Path, PathBuf};

use super::file::{File, Options};
use crate::IoBuf;
use crate::driver::Names;
use crate::error::{Errno, IoError};
use crate::executor::Core;
use crate::sched::Class;

fn named<T>(operation: &'static str, path: &Path, call: impl FnOnce(&mut dyn Names) -> Result<T, Errno>) -> Result<T, IoError> {
    Core::current().names(call).map_err(|errno| IoError::path(operation, path, errno))
}

/// Creates a directory and its parents. Succeeds if it exists. The directories are durable after [`sync_dir`] of their parents.
pub async fn create_dir_all(path: impl AsRef<Path>) -> Result<(), IoError> {
    let path = path.as_ref();
    named("create directory", path, |names| names.create_dir_all(path))
}

/// Like [`create_dir_all`], but the directory and all its parents survive a power loss. If an earlier process failed to flush
/// them, a file system without a journal does not report that. [`sync_dir_anew`] solves that, but has to write, which may not be
/// allowed in the parents.
pub async fn create_durable_dir(path: impl AsRef<Path>) -> Result<(), IoError> {
    let path = path.as_ref();
    create_dir_all(path).await?;
    for above in path.ancestors().skip(1) {
        match sync_dir(if above.as_os_str().is_empty() { Path::new(".") } else { above }).await {
            // Nothing was created in a directory that this process may not read, or whose file system cannot flush directories.
            Err(error) if matches!(error.errno(), Some(Errno(libc::EACCES | libc::EINVAL))) => {}
            flushed => flushed?,
        }
    }
    Ok(())
}

/// Renames a file or directory. Replaces a file at `to`. Durable after [`sync_dir`].
pub async fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<(), IoError> {
    let (from, to) = (from.as_ref(), to.as_ref());
    named("rename", from, |names| names.rename(from, to))
}

/// Removes a file. Durable after [`sync_dir`].
pub async fn remove_file(path: impl AsRef<Path>) -> Result<(), IoError> {
    let path = path.as_ref();
    named("remove", path, |names| names.remove_file(path))
}

/// Gives a file a second name on the same file system. Fails if `to` exists. Durable after [`sync_dir`].
pub async fn hard_link(from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<(), IoError> {
    let (from, to) = (from.as_ref(), to.as_ref());
    named("link", from, |names| names.hard_link(from, to))
}

/// Removes a directory. Fails unless it is empty.
pub async fn remove_dir(path: impl AsRef<Path>) -> Result<(), IoError> {
    let path = path.as_ref();
    named("remove directory", path, |names| names.remove_dir(path))?;
    Core::current().directories.forget(path);
    Ok(())
}

/// Removes a directory with everything in it. After an error, some of it may be gone.
pub async fn remove_dir_all(path: impl AsRef<Path>) -> Result<(), IoError> {
    let path = path.as_ref();
    named("remove directory", path, |names| names.remove_dir_all(path))?;
    // A directory that is created there later is a different one, so forget failed flushes.
    Core::current().directories.forget(path);
    Ok(())
}

/// Flushes a directory: files that were created, renamed or removed in it before stay so after a power loss.
///
/// If this fails once, it fails with [`IoError::Poisoned`] for this directory as long as the core lives, unless the directory is
/// removed. The kernel reports a loss only once, and would then report success for names that are lost.
pub async fn sync_dir(path: impl AsRef<Path>) -> Result<(), IoError> {
    sync_dir_as(Class::Wal, path.as_ref()).await
}

/// Like [`sync_dir`], for a directory that another process left behind. That process may not have flushed anything. Or its flush
/// failed: then a file system without a journal takes some names for written that are not, until something else changes in the
/// directory. So this function changes something.
pub async fn sync_dir_anew(path: impl AsRef<Path>) -> Result<(), IoError> {
    let path = path.as_ref();
    let mark = path.join("flush.tmp");
    match File::open(&mark, Options { write: true, create: true, ..Options::default() }).await {
        Ok(_) => remove_file(&mark).await?,
        // A full disk must not keep anyone from using the files that are there.
        Err(error) if error.is_no_space() => {}
        Err(error) => return Err(error),
    }
    sync_dir(path).await
}

async fn sync_dir_as(class: Class, path: &Path) -> Result<(), IoError> {
    let core = Core::current();
    let flushed = core.directories.open(path).await?.with_class(class).sync_data().await;
    core.directories.tidy();
    flushed
}

/// Names (not paths) of the entries of a directory, sorted.
pub async fn read_dir(path: impl AsRef<Path>) -> Result<Vec<String>, IoError> {
    let path = path.as_ref();
    named("list directory", path, |names| names.read_dir(path))
}

pub async fn exists(path: impl AsRef<Path>) -> Result<bool, IoError> {
    let path = path.as_ref();
    named("look up", path, |names| names.exists(path))
}

/// What a name stands for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Entry {
    Directory,
    File { length: u64 },
}

/// Looks up a name, and follows symbolic links.
pub async fn entry(path: impl AsRef<Path>) -> Result<Entry, IoError> {
    let path = path.as_ref();
    named("look up", path, |names| names.entry(path))
}

/// Identifies a file, and gives its length. A later file may get the same numbers once this one is removed and closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stat {
    pub(crate) device: (u32, u32),
    pub(crate) inode: u64,
    pub length: u64,
}

/// Looks up the file with this name, and follows symbolic links. It is cheap enough to follow each flush.
pub async fn stat(path: impl AsRef<Path>) -> Result<Stat, IoError> {
    let path = path.as_ref();
    named("look up", path, |names| names.stat(path))
}

/// The size of a file system.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Space {
    /// Without the blocks that are reserved for root (`f_bavail` of statfs(2)).
    pub free_bytes: u64,
    pub total_bytes: u64,
}

/// Asks the file system that `path` lies on. Quotas of users and groups do not show.
pub async fn space(path: impl AsRef<Path>) -> Result<Space, IoError> {
    let path = path.as_ref();
    named("look up the free space of", path, |names| names.space(path))
}

/// Reads a whole file into memory. Has the class of WAL: as page reads, polls of a file would slow down background work all the time.
pub async fn read(path: impl AsRef<Path>) -> Result<Vec<u8>, IoError> {
    let file = File::open(path, Options { read: true, class: Class::Wal, ..Options::default() }).await?;
    let mut bytes = Vec::new();
    let mut buf = IoBuf::zeroed(usize::try_from(file.size().await?).unwrap_or(usize::MAX).clamp(1, 1 << 20));
    loop {
        let (result, back) = file.read_at(buf, bytes.len() as u64).await;
        let count = result?;
        bytes.extend_from_slice(back.get(..count).unwrap_or_default());
        if count < back.len() {
            return Ok(bytes);
        }
        buf = back;
    }
}

/// Replaces the contents of `path`. After a crash at any moment, the file has either the old or the new contents; on success it
/// has the new ones. Writes `path`.tmp, flushes it, renames it to `path` and flushes the directory. Has the class of WAL, because
/// somebody waits for it.
pub async fn write_atomic(path: impl AsRef<Path>, bytes: &[u8]) -> Result<(), IoError> {
    write_atomic_as(Class::Wal, path, bytes).await
}

/// Like [`write_atomic`], for a file of at most 512 bytes. If its length stays the same, it is overwritten in place, which needs no
/// free space on most file systems. A device writes a sector as a whole or not at all.
pub async fn write_sector(path: impl AsRef<Path>, bytes: &[u8]) -> Result<(), IoError> {
    let path = path.as_ref();
    assert!(bytes.len() <= 512, "{} bytes do not fit a sector", bytes.len());
    if exists(path).await? {
        let file = File::open(path, Options { write: true, class: Class::Wal, ..Options::default() }).await?;
        if file.size().await? == bytes.len() as u64 {
            file.write_durable_at(IoBuf::copy_of(bytes), 0).await.0?;
            // A killed process may have created the file without flushing its directory.
            return sync_dir(path.parent().unwrap_or(path)).await;
        }
    }
    write_atomic(path, bytes).await
}

/// Like [`write_atomic`], with any class.
pub async fn write_atomic_as(class: Class, path: impl AsRef<Path>, bytes: &[u8]) -> Result<(), IoError> {
    let path = path.as_ref();
    write_beside(class, path, bytes).await?;
    put_in_place(class, path).await
}

/// The first half of [`write_atomic`]: writes `path`.tmp. On an error, `path` is unchanged, and no other file is left that takes
/// space.
pub async fn write_beside(class: Class, path: impl AsRef<Path>, bytes: &[u8]) -> Result<(), IoError> {
    let temporary = temporary(path.as_ref());
    let file = new_file(&temporary, class).await?;
    let (mut result, _) = file.write_durable_at(IoBuf::copy_of(bytes), 0).await;
    if result.is_ok() && bytes.is_empty() {
        result = file.sync_data().await;
    }
    if result.is_err() {
        let _ = remove_file(&temporary).await;
    }
    result
}

/// Creates an empty file at `path`, replacing any file there. The old file is not reused, because the kernel may still be working on
/// an abandoned write to it.
async fn new_file(path: &Path, class: Class) -> Result<File, IoError> {
    let options = Options { write: true, create_new: true, class, ..Options::default() };
    match File::open(path, options).await {
        Err(error) if error.is_already_exists() => {
            remove_file(path).await?;
            File::open(path, options).await
        }
        opened => opened,
    }
}

/// The second half of [`write_atomic`]. After an error, `path` may have the old or the new contents. Only if the error
/// [is a refusal for lack of space](IoError::is_refused_for_space), `path` has the old contents, and `path`.tmp is removed.
pub async fn put_in_place(class: Class, path: impl AsRef<Path>) -> Result<(), IoError> {
    let path = path.as_ref();
    let temporary = temporary(path);
    if let Err(error) = rename(&temporary, path).await {
        if error.is_refused_for_space() {
            let _ = remove_file(&temporary).await;
        }
        return Err(error);
    }
    sync_dir_as(class, parent(path)).await
}

fn temporary(path: &Path) -> PathBuf {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    PathBuf::from(temporary)
}

fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}
