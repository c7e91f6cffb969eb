//! Small files that are replaced as a whole: readers see the old or the new content, never a part.

use crate::error::{AtPath, Error, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::process::{Command, Stdio};

/// How long what was written must last.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lasting {
    /// A crash of the machine keeps it.
    Durable,
    /// The file describes processes, so a crash of the machine makes it useless.
    ThisBoot,
}

/// Replaces the file at `path` by one with these bytes and this mode, less the umask. No reader ever sees a part of it.
pub fn replace(path: &Path, bytes: &[u8], mode: u32, lasting: Lasting) -> Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{}.tmp", std::process::id()));
    let temporary = Path::new(&temporary);
    let write = |mut file: File| {
        file.write_all(bytes)?;
        if lasting == Lasting::Durable { file.sync_all() } else { Ok(()) }
    };
    // A killed process with the same pid may have left a file here, which may have another mode.
    let _ = fs::remove_file(temporary);
    let written = File::options().write(true).create_new(true).mode(mode).open(temporary).and_then(write).at("write", temporary);
    let replaced = written.and_then(|()| fs::rename(temporary, path).at("replace", path));
    if replaced.is_err() {
        let _ = fs::remove_file(temporary);
    }
    replaced?;
    if lasting == Lasting::Durable { sync_parent(path) } else { Ok(()) }
}

/// Makes the names in the directory of `path` durable.
pub fn sync_parent(path: &Path) -> Result<()> {
    let dir = path.parent().unwrap_or(Path::new("/"));
    File::open(dir).and_then(|dir| dir.sync_all()).at("sync", dir)
}

pub fn write_json<T: Serialize>(path: &Path, value: &T, lasting: Lasting) -> Result<()> {
    let mut text = serde_json::to_vec_pretty(value).map_err(|error| damaged(path, &error))?;
    text.push(b'\n');
    replace(path, &text, 0o666, lasting)
}

/// `None` if there is no such file.
pub fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    match fs::read(path) {
        Ok(text) => serde_json::from_slice(&text).map(Some).map_err(|error| damaged(path, &error)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).at("read", path),
    }
}

/// Reads the last `bytes_max` bytes of a file in a directory that Postgres's user can write to. That user could put a link to a
/// secret there, or a pipe that never ends.
pub fn read_untrusted(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut file = File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::other("it is not an ordinary file"));
    }
    file.seek(SeekFrom::Start(metadata.len().saturating_sub(bytes_max)))?;
    let mut bytes = Vec::new();
    file.take(bytes_max).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads a file that was written with [`Lasting::ThisBoot`]. A crash of the machine may leave any part of it. If it is
/// not JSON, nothing that it describes still runs.
pub fn read_json_of_this_boot<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    match read_untrusted(path, 1 << 20) {
        Ok(text) => match serde_json::from_slice(&text) {
            Err(error) if error.is_eof() || error.is_syntax() => Ok(None),
            parsed => parsed.map(Some).map_err(|error| damaged(path, &error)),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).at("read", path),
    }
}

fn damaged(path: &Path, error: &serde_json::Error) -> Error {
    Error::Damaged { path: path.to_path_buf(), why: error.to_string() }
}

/// Removes a file or a whole directory, if there is one.
pub fn remove_if_there(path: &Path) -> Result<()> {
    let removed = match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done.at("remove", path),
    }
}

/// The same for a tree that Postgres's user can write to. It may be so deep that std, which recurses, would overflow its stack.
pub fn remove_untrusted(path: &Path) -> Result<()> {
    remove_all_untrusted(&[path])
}

/// Removes several such trees with one process. Goes on after an error, and returns the first.
pub fn remove_all_untrusted(paths: &[impl AsRef<Path>]) -> Result<()> {
    let (mut trees, mut result) = (Vec::new(), Ok(()));
    for path in paths.iter().map(AsRef::as_ref) {
        match fs::remove_file(path) {
            Err(error) if error.kind() == io::ErrorKind::IsADirectory => trees.push(path),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            done => result = result.and(done.at("remove", path)),
        }
    }
    let Some(first) = trees.first() else { return result };
    let mut rm = Command::new("/bin/rm");
    let status = rm.args(["-rf", "--one-file-system", "--"]).args(&trees).stdin(Stdio::null()).stderr(Stdio::null()).status();
    let removed =
        status.and_then(|it| it.success().then_some(()).ok_or_else(|| io::Error::other(format!("`rm -rf` ends with {it}"))));
    result.and(removed.at("remove", trees.iter().find(|tree| tree.exists()).unwrap_or(first)))
}

/// Whether the open file is still the one at `path`.
pub fn is_at(file: &File, path: &Path) -> bool {
    let same = |(a, b): (fs::Metadata, fs::Metadata)| a.dev() == b.dev() && a.ino() == b.ino();
    file.metadata().ok().zip(fs::metadata(path).ok()).is_some_and(same)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_and_pipes_in_the_directories_of_postgres_are_not_read() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        fs::write(dir.join("file"), "secret").unwrap();
        std::os::unix::fs::symlink("file", dir.join("link")).unwrap();
        assert!(std::process::Command::new("mkfifo").arg(dir.join("pipe")).status().unwrap().success());
        assert_eq!(read_untrusted(&dir.join("file"), 3).unwrap(), b"ret");
        assert!(read_untrusted(&dir.join("link"), 99).is_err() && read_untrusted(&dir.join("pipe"), 99).is_err());
    }

    #[test]
    fn a_json_file_torn_by_a_crash_counts_as_missing() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("state.json");
        let read = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            read_json_of_this_boot::<Vec<u32>>(&path)
        };
        assert_eq!(read(b"[1, 2]").unwrap(), Some(vec![1, 2]));
        for torn in [&b""[..], b"[1, ", &[0; 6]] {
            assert_eq!(read(torn).unwrap(), None);
        }
        assert!(matches!(read(b"{}"), Err(Error::Damaged { .. })));
        fs::remove_file(&path).unwrap();
        assert_eq!(read_json_of_this_boot::<Vec<u32>>(&path).unwrap(), None);
    }
}
