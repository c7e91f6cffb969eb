//! An open file.

use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::class::SharedClass;
use super::io::{Kind, transfer};
use super::poison::Shared;
use crate::IoBuf;
use crate::buf::ALIGNMENT;
use crate::driver::Names;
use crate::error::{Errno, IoError};
use crate::executor::Core;
use crate::sched::Class;
use crate::time::sleep;

/// How to open a file. By default it can be neither read nor written: set `read`, `write` or both.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    pub read: bool,
    pub write: bool,
    /// O_CREAT, mode 0600.
    pub create: bool,
    /// O_CREAT | O_EXCL: the file must not exist.
    pub create_new: bool,
    /// O_TRUNC
    pub truncate: bool,
    /// O_DIRECT: offsets and lengths must be multiples of the device's block size. [`ALIGNMENT`] always is one.
    pub direct: bool,
    /// O_DSYNC: a write ends once it is durable.
    pub dsync: bool,
    /// The class of the file's operations, unless [`File::with_class`] sets another.
    pub class: Class,
}

/// An open file. Clones share it, including its poisoning. It is closed when the last clone is dropped and the last operation on
/// it has ended.
///
/// **Poisoning.** After a write or sync has failed, every later write and sync of this `File` fails with [`IoError::Poisoned`]
/// and the first reason. Reads still work.
///
/// **Dropped futures.** An operation in flight runs to its end in the kernel, which keeps using the buffer and the file. So a
/// dropped write may have happened in part. Later operations on its range and later syncs wait for it, and if it fails, the file
/// is poisoned.
#[derive(Clone)]
pub struct File {
    pub(super) shared: Rc<Shared>,
    class: SharedClass,
}

/// Attempts without progress before a transfer gives up.
const IDLE_TRIES_MAX: u32 = 16;

/// Size of the pieces in which zeros are written.
const ZERO_BYTES: usize = 1 << 20;

/// How long an open waits for a descriptor if the process or the machine has none left.
const DESCRIPTOR_WAIT: Duration = Duration::from_secs(10);
const DESCRIPTOR_TRY: Duration = Duration::from_millis(10);

/// Opens something, and waits if there is no free descriptor. Connections come and go and free their descriptors, so a temporary
/// shortage must not stop the writing of WAL.
async fn with_descriptor<T>(open: impl Fn(&mut dyn Names) -> Result<T, Errno>) -> Result<T, Errno> {
    let core = Core::current();
    let until = core.now() + DESCRIPTOR_WAIT;
    loop {
        match core.names(&open) {
            Err(Errno(libc::EMFILE | libc::ENFILE)) if core.now() < until => sleep(DESCRIPTOR_TRY).await,
            opened => return opened,
        }
    }
}

impl File {
    pub async fn open(path: impl AsRef<Path>, options: Options) -> Result<Self, IoError> {
        let path: Arc<Path> = path.as_ref().into();
        let core = Core::current();
        match with_descriptor(|names| names.open(&path, &options)).await {
            Ok(handle) => {
                let shared = Rc::new(Shared::new(handle, path, options.direct, options.dsync));
                Ok(Self { shared, class: SharedClass::new(options.class) })
            }
            Err(Errno(libc::EINVAL)) if options.direct => {
                let filesystem = core.names(|names| names.filesystem(&path));
                Err(IoError::DirectUnsupported { path, filesystem })
            }
            Err(errno) => Err(IoError::Path { operation: "open", path, errno }),
        }
    }

    pub(super) async fn open_dir(path: &Path) -> Result<Self, IoError> {
        let opened = with_descriptor(|names| names.open_dir(path)).await;
        let handle = opened.map_err(|errno| IoError::path("open directory", path, errno))?;
        Ok(Self { shared: Rc::new(Shared::new(handle, path.into(), false, false)), class: SharedClass::new(Class::default()) })
    }

    /// Whether this is the only reference: there is no clone, and no operation in flight.
    pub(super) fn is_sole(&self) -> bool {
        Rc::strong_count(&self.shared) == 1
    }

    /// The same file, with another class for its operations.
    pub fn with_class(&self, class: Class) -> Self {
        self.with_shared_class(&SharedClass::new(class))
    }

    /// The same file, but its operations use the value that `class` has when they begin. So background work can speed up once
    /// somebody waits for it.
    pub fn with_shared_class(&self, class: &SharedClass) -> Self {
        Self { shared: self.shared.clone(), class: class.clone() }
    }

    pub fn class(&self) -> Class {
        self.class.get()
    }

    pub fn path(&self) -> &Path {
        &self.shared.path
    }

    /// Whether a write or sync has failed; see [`File`].
    pub fn is_poisoned(&self) -> bool {
        self.shared.is_poisoned()
    }

    /// Reads until `buf` is full (its length does not change), and returns the number of bytes read. That is less than the length
    /// only at the end of the file.
    pub async fn read_at(&self, buf: IoBuf, offset: u64) -> (Result<usize, IoError>, IoBuf) {
        self.shared.wait_for_fences(range(offset, buf.len())).await;
        let (mut buf, mut done, mut tries) = (buf, 0, 0);
        while done < buf.len() {
            let (result, back, _) = transfer(&self.shared, &self.class, Kind::Read, buf, offset, done, None).await;
            buf = back;
            let end = match result {
                Ok(0) => break,
                Ok(count) => done + count,
                Err(error) => match self.retry(error, &mut tries) {
                    Ok(()) => continue,
                    Err(error) => return (Err(error), buf),
                },
            };
            // A direct read cannot continue inside a block. At the end of the file the read is complete; otherwise it reads the
            // block again.
            let begin = if self.shared.direct && end < buf.len() { end - end % ALIGNMENT } else { end };
            if begin == end {
                (done, tries) = (end, 0);
            } else if self.is_end(offset + end as u64) {
                return (Ok(end), buf);
            } else if tries < IDLE_TRIES_MAX {
                done = begin;
                tries += 1;
            } else {
                return (Err(self.no_progress(Kind::Read, offset, done)), buf);
            }
        }
        (Ok(done), buf)
    }

    /// Reads until `buf` is full. If the file ends before that, returns [`IoError::UnexpectedEof`].
    pub async fn read_exact_at(&self, buf: IoBuf, offset: u64) -> (Result<(), IoError>, IoBuf) {
        let (result, buf) = self.read_at(buf, offset).await;
        let result = match result {
            Ok(got) if got == buf.len() => Ok(()),
            Ok(got) => Err(IoError::UnexpectedEof { path: self.shared.path.clone(), offset, wanted: buf.len(), got }),
            Err(error) => Err(error),
        };
        (result, buf)
    }

    /// Writes all of `buf`. It is durable only after [`sync_data`](Self::sync_data), or with [`Options::dsync`].
    pub async fn write_all_at(&self, buf: IoBuf, offset: u64) -> (Result<(), IoError>, IoBuf) {
        self.write(Kind::Write, false, buf, offset).await
    }

    /// Writes all of `buf` and flushes the file. On success, these bytes and those of all writes that had returned before survive
    /// a power loss. This takes one trip to the kernel: the flush is linked to the write, and does not run if the write fails.
    ///
    /// With [`Options::dsync`], it is a single write and makes only its own bytes durable. Whoever writes to the file through
    /// another descriptor must flush that one.
    pub async fn write_durable_at(&self, buf: IoBuf, offset: u64) -> (Result<(), IoError>, IoBuf) {
        let kind = if self.shared.dsync { Kind::Write } else { Kind::WriteSync };
        self.write(kind, true, buf, offset).await
    }

    async fn write(&self, kind: Kind, durable: bool, buf: IoBuf, offset: u64) -> (Result<(), IoError>, IoBuf) {
        let shared = &self.shared;
        let mut turn = None;
        if durable {
            shared.wait_for_fences(0..u64::MAX).await;
            turn = Some(shared.begin_sync().await);
        } else {
            shared.wait_for_fences(range(offset, buf.len())).await;
        }
        if let Err(error) = shared.check(kind.name()) {
            return (Err(error), buf);
        }
        let (mut buf, mut done, mut tries) = (buf, 0, 0);
        while done < buf.len() {
            let (result, back, turn_back) = transfer(shared, &self.class, kind, buf, offset, done, turn).await;
            (buf, turn) = (back, turn_back);
            match result {
                Ok(count) => {
                    // Direct I/O continues at a block boundary, so it writes the beginning of that block again.
                    let kept = match done + count {
                        all if all == buf.len() || !shared.direct => all,
                        part => part - part % ALIGNMENT,
                    };
                    if kept > done {
                        let gained = kept - done;
                        done = kept;
                        tries = 0;
                        let is_background = self.class().is_background() && !durable && !shared.dsync;
                        if is_background
                            && Core::current().is_flush_due(gained)
                            && let Err(error) = self.sync_data().await
                        {
                            return (Err(error), buf);
                        }
                    } else if tries < IDLE_TRIES_MAX {
                        tries += 1;
                    } else {
                        let error = self.no_progress(kind, offset, done);
                        shared.poison(&error);
                        return (Err(error), buf);
                    }
                }
                Err(error) => {
                    if let Err(error) = self.retry(error, &mut tries) {
                        return (Err(error), buf);
                    }
                }
            }
        }
        // An overlapping write may have failed meanwhile. Then the data may not be durable, so return that error.
        let result = if durable { shared.check(kind.name()) } else { Ok(()) };
        (result, buf)
    }

    /// Returns Ok if the failed operation did nothing and may be tried again, otherwise the error to report.
    fn retry(&self, error: IoError, tries: &mut u32) -> Result<(), IoError> {
        match error.errno() {
            Some(errno) if errno.is_transient() && *tries < IDLE_TRIES_MAX => {
                *tries += 1;
                Ok(())
            }
            Some(errno) if errno.is_transient() && !matches!(error, IoError::File { operation: "read", .. }) => {
                self.shared.poison(&error);
                Err(error)
            }
            Some(Errno(libc::EINVAL)) if self.shared.direct => Err(self.misaligned(error)),
            _ => Err(error),
        }
    }

    fn is_end(&self, offset: u64) -> bool {
        // If the size is unknown, the next read will tell.
        let size = Core::current().names(|names| names.size(&self.shared.handle));
        size.is_ok_and(|size| offset >= size)
    }

    fn no_progress(&self, kind: Kind, offset: u64, done: usize) -> IoError {
        IoError::NoProgress { operation: kind.name(), path: self.shared.path.clone(), offset: offset + done as u64 }
    }

    /// Explains an EINVAL of direct I/O, which usually means a wrong alignment.
    fn misaligned(&self, error: IoError) -> IoError {
        let alignment = ALIGNMENT as u64;
        match error {
            IoError::File { operation, path, offset, len, .. }
                if !offset.is_multiple_of(alignment) || !len.is_multiple_of(alignment) =>
            {
                IoError::Misaligned { operation, path, offset, len, alignment }
            }
            error => error,
        }
    }

    /// Flushes the file. On success, the bytes of all writes that had returned before survive a power loss, and so does the file
    /// size that they need.
    pub async fn sync_data(&self) -> Result<(), IoError> {
        self.shared.wait_for_fences(0..u64::MAX).await;
        let turn = self.shared.begin_sync().await;
        self.shared.check(Kind::Sync.name())?;
        let (result, _, turn) = transfer(&self.shared, &self.class, Kind::Sync, IoBuf::default(), 0, 0, Some(turn)).await;
        drop(turn);
        result?;
        self.shared.check(Kind::Sync.name())
    }

    /// Sets the size. New bytes read as zeros and take no space. The change is not durable until the next sync.
    pub async fn set_len(&self, len: u64) -> Result<(), IoError> {
        self.shared.wait_for_fences(0..u64::MAX).await;
        self.shared.check("truncate")?;
        Core::current().names(|names| names.set_len(&self.shared.handle, len)).map_err(|errno| IoError::File {
            operation: "truncate",
            path: self.shared.path.clone(),
            offset: len,
            len: 0,
            errno,
        })
    }

    /// Gives back the space of these bytes, which read as zeros from now on. The size stays. Not durable by itself.
    pub async fn punch(&self, bytes: Range<u64>) -> Result<(), IoError> {
        self.shared.wait_for_fences(bytes.clone()).await;
        self.shared.check("punch")?;
        let (offset, len) = (bytes.start, bytes.end.saturating_sub(bytes.start));
        Core::current().names(|names| names.punch(&self.shared.handle, offset, len)).map_err(|errno| IoError::File {
            operation: "punch",
            path: self.shared.path.clone(),
            offset,
            len,
            errno,
        })
    }

    pub async fn size(&self) -> Result<u64, IoError> {
        Core::current()
            .names(|names| names.size(&self.shared.handle))
            .map_err(|errno| IoError::path("stat", &self.shared.path, errno))
    }

    /// Writes zeros, so that later writes to this range need no new blocks, and their flushes need not write metadata. The zeros
    /// are not durable until the next sync.
    pub async fn fill_zeros(&self, offset: u64, len: u64) -> Result<(), IoError> {
        let (mut position, end) = (offset, offset + len);
        let mut buf = IoBuf::zeroed(ZERO_BYTES.min(usize::try_from(len).unwrap_or(ZERO_BYTES)));
        while position < end {
            let piece = (end - position).min(buf.capacity() as u64).min(ZERO_BYTES as u64);
            buf.truncate(piece as usize);
            let (result, back) = self.write_all_at(buf, position).await;
            result?;
            buf = back;
            position += piece;
        }
        Ok(())
    }
}

impl std::fmt::Debug for File {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("File").field("path", &self.shared.path).field("poisoned", &self.is_poisoned()).finish()
    }
}

fn range(offset: u64, len: usize) -> Range<u64> {
    offset..offset.saturating_add(len as u64)
}
