//! File names and metadata through plain system calls. They are rare and short, so they may block the core.

use std::os::fd::{FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

use super::{Handle, Names};
use crate::error::Errno;
use crate::fs::{DataDir, Entry, Options, Space, Stat};

/// From linux/magic.h.
const EXT4: u32 = 0xef53;

#[derive(Default)]
pub(crate) struct Posix {
    pub data_dir: Option<Arc<DataDir>>,
}

impl Posix {
    /// Returns the path, unless it is in a data directory that has vanished.
    fn changeable<'a>(&self, path: &'a Path) -> Result<&'a Path, Errno> {
        self.data_dir.as_ref().map_or(Ok(()), |dir| dir.check(path)).map(|()| path)
    }
}

impl Names for Posix {
    fn open(&mut self, path: &Path, options: &Options) -> Result<Handle, Errno> {
        let access = match (options.read, options.write) {
            (_, false) => libc::O_RDONLY,
            (false, true) => libc::O_WRONLY,
            (true, true) => libc::O_RDWR,
        };
        let mut flags = access | libc::O_CLOEXEC;
        for (wanted, flag) in [
            (options.create, libc::O_CREAT),
            (options.create_new, libc::O_CREAT | libc::O_EXCL),
            (options.truncate, libc::O_TRUNC),
            (options.direct, libc::O_DIRECT),
            (options.dsync, libc::O_DSYNC),
        ] {
            if wanted {
                flags |= flag;
            }
        }
        open(if options.write { self.changeable(path)? } else { path }, flags)
    }

    fn open_dir(&mut self, path: &Path) -> Result<Handle, Errno> {
        open(path, libc::O_RDONLY | libc::O_DIRECTORY | libc::O_CLOEXEC)
    }

    fn size(&mut self, handle: &Handle) -> Result<u64, Errno> {
        // SAFETY: all zeros is a valid stat.
        let mut stat: libc::stat = unsafe { std::mem::zeroed() };
        // SAFETY: the descriptor is open and stat is a valid place to write to.
        let result = unsafe { libc::fstat(handle.raw(), &mut stat) };
        if result < 0 { Err(Errno::last()) } else { Ok(stat.st_size as u64) }
    }

    fn set_len(&mut self, handle: &Handle, len: u64) -> Result<(), Errno> {
        let len = i64::try_from(len).map_err(|_| Errno(libc::EFBIG))?;
        loop {
            // SAFETY: plain system call on an open descriptor.
            if unsafe { libc::ftruncate(handle.raw(), len) } == 0 {
                return Ok(());
            }
            match Errno::last() {
                Errno(libc::EINTR) => {}
                errno => return Err(errno),
            }
        }
    }

    fn punch(&mut self, handle: &Handle, offset: u64, len: u64) -> Result<(), Errno> {
        let number = |value| i64::try_from(value).map_err(|_| Errno(libc::EFBIG));
        let (mode, offset, len) = (libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE, number(offset)?, number(len)?);
        loop {
            // SAFETY: plain system call on an open descriptor.
            if unsafe { libc::fallocate(handle.raw(), mode, offset, len) } == 0 {
                return Ok(());
            }
            match Errno::last() {
                Errno(libc::EINTR) => {}
                errno => return Err(errno),
            }
        }
    }

    fn rename(&mut self, from: &Path, to: &Path) -> Result<(), Errno> {
        Ok(std::fs::rename(self.changeable(from)?, self.changeable(to)?)?)
    }

    fn remove_file(&mut self, path: &Path) -> Result<(), Errno> {
        Ok(std::fs::remove_file(self.changeable(path)?)?)
    }

    fn hard_link(&mut self, from: &Path, to: &Path) -> Result<(), Errno> {
        Ok(std::fs::hard_link(from, self.changeable(to)?)?)
    }

    fn entry(&mut self, path: &Path) -> Result<Entry, Errno> {
        let metadata = std::fs::metadata(path)?;
        Ok(if metadata.is_dir() { Entry::Directory } else { Entry::File { length: metadata.len() } })
    }

    fn stat(&mut self, path: &Path) -> Result<Stat, Errno> {
        let path = c_path(path)?;
        // This asks for no times. Since Linux 6.13, a query of them makes the next write store a new time in the inode
        // (`fill_mg_cmtime` in fs/stat.c).
        let wanted = libc::STATX_INO | libc::STATX_SIZE;
        // SAFETY: all zeros is a valid statx.
        let mut stat: libc::statx = unsafe { std::mem::zeroed() };
        // SAFETY: path is a NUL-terminated string, and stat is a valid place to write to.
        if unsafe { libc::statx(libc::AT_FDCWD, path.as_ptr(), 0, wanted, &mut stat) } < 0 {
            return Err(Errno::last());
        }
        Ok(Stat { device: (stat.stx_dev_major, stat.stx_dev_minor), inode: stat.stx_ino, length: stat.stx_size })
    }

    fn remove_dir(&mut self, path: &Path) -> Result<(), Errno> {
        Ok(std::fs::remove_dir(self.changeable(path)?)?)
    }

    fn remove_dir_all(&mut self, path: &Path) -> Result<(), Errno> {
        Ok(std::fs::remove_dir_all(self.changeable(path)?)?)
    }

    fn create_dir_all(&mut self, path: &Path) -> Result<(), Errno> {
        Ok(std::fs::create_dir_all(self.changeable(path)?)?)
    }

    fn read_dir(&mut self, path: &Path) -> Result<Vec<String>, Errno> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(path)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn exists(&mut self, path: &Path) -> Result<bool, Errno> {
        Ok(std::fs::exists(path)?)
    }

    fn space(&mut self, path: &Path) -> Result<Space, Errno> {
        let stat = statfs(path)?;
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize as u64);
        Ok(Space { free_bytes: bytes(stat.f_bavail), total_bytes: bytes(stat.f_blocks) })
    }

    fn filesystem(&mut self, path: &Path) -> String {
        filesystem(path).or_else(|| filesystem(path.parent()?)).unwrap_or_else(|| "an unknown file system".into())
    }

    /// ext4 overwrites blocks in place, and each fdatasync flushes the whole device (`ext4_sync_file` in fs/ext4/fsync.c). XFS and
    /// btrfs may write to new blocks. With `data=journal`, ext4 silently uses the page cache in spite of O_DIRECT, and then reports
    /// an alignment of 0 (`ext4_dio_alignment` in fs/ext4/inode.c).
    fn disk_of_shared_flushes(&mut self, handle: &Handle) -> Option<u64> {
        // SAFETY: all zeros is a valid statfs and a valid statx.
        let (mut filesystem, mut stat): (libc::statfs, libc::statx) = unsafe { std::mem::zeroed() };
        // SAFETY: the descriptor is open, the path is a NUL-terminated string, and both results are valid places to write to.
        let is_known = unsafe {
            libc::fstatfs(handle.raw(), &mut filesystem) == 0
                && libc::statx(handle.raw(), c"".as_ptr(), libc::AT_EMPTY_PATH, libc::STATX_DIOALIGN, &mut stat) == 0
        };
        let is_direct = stat.stx_mask & libc::STATX_DIOALIGN != 0 && stat.stx_dio_offset_align != 0;
        (is_known && is_direct && filesystem.f_type as u32 == EXT4).then(|| libc::makedev(stat.stx_dev_major, stat.stx_dev_minor))
    }
}

fn c_path(path: &Path) -> Result<std::ffi::CString, Errno> {
    std::ffi::CString::new(path.as_os_str().as_bytes()).map_err(|_| Errno(libc::EINVAL))
}

fn open(path: &Path, flags: libc::c_int) -> Result<Handle, Errno> {
    let path = c_path(path)?;
    loop {
        // SAFETY: path is a NUL-terminated string.
        let fd = unsafe { libc::open(path.as_ptr(), flags, 0o600 as libc::c_uint) };
        if fd >= 0 {
            // SAFETY: just opened, owned by nobody else.
            return Ok(Handle::kernel(unsafe { OwnedFd::from_raw_fd(fd) }));
        }
        match Errno::last() {
            Errno(libc::EINTR) => {}
            errno => return Err(errno),
        }
    }
}

fn statfs(path: &Path) -> Result<libc::statfs, Errno> {
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    let path = c_path(path)?;
    // SAFETY: all zeros is a valid statfs.
    let mut stat: libc::statfs = unsafe { std::mem::zeroed() };
    // SAFETY: path is NUL-terminated and stat a valid place to write to.
    if unsafe { libc::statfs(path.as_ptr(), &mut stat) } < 0 {
        return Err(Errno::last());
    }
    Ok(stat)
}

fn filesystem(path: &Path) -> Option<String> {
    // Numbers from linux/magic.h.
    Some(match statfs(path).ok()?.f_type as u32 {
        EXT4 => "ext4".into(),
        0x5846_5342 => "xfs".into(),
        0x9123_683e => "btrfs".into(),
        0x0102_1994 => "tmpfs".into(),
        0x794c_7630 => "overlayfs".into(),
        0x2fc1_2fc1 => "zfs".into(),
        0x6969 => "nfs".into(),
        0x6573_5546 => "fuse".into(),
        other => format!("a file system of type {other:#x}"),
    })
}
