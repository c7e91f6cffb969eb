//! The interface between a core and whatever carries out its operations.
//!
//! A [`Driver`] submits operations, reaps completions, tells the time, draws random numbers and manages file names. [`ring`]
//! implements it with the kernel, and [`simulator`] in memory, from a seed. The executor, the operation slab, poisoning and the
//! resumption of short I/O lie above the interface, and do not know which driver they run on.

use std::any::Any;
use std::fmt;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::path::Path;
use std::pin::Pin;
use std::time::SystemTime;

use crate::error::Errno;
use crate::fs::{Entry, Options, Space, Stat};
use crate::sched::Kind;
use crate::time::Instant;

#[cfg(test)]
pub(crate) mod both;
pub(crate) mod posix;
mod posix_sockets;
pub(crate) mod random;
pub mod ring;
pub mod simulator;

/// The offset for reads and writes on descriptors that have none: pipes, signalfds, eventfds.
pub const NO_OFFSET: u64 = u64::MAX;

/// One operation. Its pointers and descriptors are raw. The slab that submits it owns what they refer to.
#[derive(Clone, Copy, Debug)]
pub enum Op {
    Read {
        fd: RawFd,
        buf: *mut u8,
        len: u32,
        offset: u64,
    },
    Write {
        fd: RawFd,
        buf: *const u8,
        len: u32,
        offset: u64,
    },
    /// A write, followed by an fdatasync if the whole write succeeded. It completes in two parts.
    WriteSync {
        fd: RawFd,
        buf: *const u8,
        len: u32,
        offset: u64,
    },
    /// fdatasync.
    Sync {
        fd: RawFd,
    },
    /// `ready` is a hint from the last completion. Without it, wait for data before trying to receive.
    Recv {
        fd: RawFd,
        buf: *mut u8,
        len: u32,
        ready: bool,
    },
    Send {
        fd: RawFd,
        buf: *const u8,
        len: u32,
    },
    Accept {
        fd: RawFd,
    },
    Connect {
        fd: RawFd,
        address: *const libc::sockaddr,
        len: libc::socklen_t,
    },
    /// Waits until the descriptor is ready for any of `events` (POLLIN, POLLOUT).
    Poll {
        fd: RawFd,
        events: u32,
    },
}

impl Op {
    /// Number of completions that the driver will deliver.
    pub fn parts(&self) -> u8 {
        if matches!(self, Self::WriteSync { .. }) { 2 } else { 1 }
    }

    /// The kind of load on a device, and the number of bytes moved.
    pub(crate) fn load(&self) -> (Kind, u32) {
        match self {
            Self::Read { len, .. } => (Kind::Read, *len),
            Self::Write { len, .. } | Self::WriteSync { len, .. } => (Kind::Write, *len),
            _ => (Kind::Sync, 0),
        }
    }

    /// Whether the operation may wait for ever, so that it must be cancelled if it is abandoned. File operations always end, and
    /// cancelling a write would only make its outcome less certain.
    pub fn is_unbounded(&self) -> bool {
        match self {
            Self::Read { offset, .. } | Self::Write { offset, .. } => *offset == NO_OFFSET,
            Self::WriteSync { .. } | Self::Sync { .. } => false,
            Self::Recv { .. } | Self::Send { .. } | Self::Accept { .. } | Self::Connect { .. } | Self::Poll { .. } => true,
        }
    }
}

/// Identifies a submitted operation: the slot in the slab, and how often that slot was used before.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, PartialOrd, Ord)]
pub struct Token {
    /// Below `u32::MAX`.
    pub slot: u32,
    /// Below 2^31.
    pub generation: u32,
}

/// A part of an operation has ended.
#[derive(Clone, Copy, Debug)]
pub struct Completion {
    pub token: Token,
    /// 0, or 1 for the fdatasync of a [`Op::WriteSync`].
    pub part: u8,
    /// A count of bytes or a descriptor, or a negated errno.
    pub result: i32,
    /// The socket had more data after this [`Op::Recv`].
    pub more_ready: bool,
}

/// The submission queue is full. Reap completions, then try again.
#[derive(Debug)]
pub struct Full;

/// How long [`Driver::turn`] may block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Do not block. Completions may be left for a later turn.
    Submit,
    /// Do not block.
    Poll,
    /// Block until a completion arrives.
    Completion,
    /// Block until a completion arrives, or until this instant.
    Until(Instant),
}

/// An open file, socket or pipe of a driver. It is closed when dropped.
pub struct Handle {
    raw: RawFd,
    _owner: Owner,
}

enum Owner {
    Kernel {
        _fd: OwnedFd,
    },
    /// Dropping the guard tells the driver.
    Driver {
        _guard: Box<dyn Any>,
    },
}

impl Handle {
    pub fn kernel(fd: OwnedFd) -> Self {
        Self { raw: fd.as_raw_fd(), _owner: Owner::Kernel { _fd: fd } }
    }

    /// A descriptor that only its driver knows. Closing it drops `guard`.
    pub fn driver(raw: RawFd, guard: Box<dyn Any>) -> Self {
        Self { raw, _owner: Owner::Driver { _guard: guard } }
    }

    pub(crate) fn is_of_kernel(&self) -> bool {
        matches!(self._owner, Owner::Kernel { .. })
    }

    pub fn raw(&self) -> RawFd {
        self.raw
    }
}

impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_of_kernel() { "kernel" } else { "driver" };
        write!(f, "Handle({} {kind})", self.raw)
    }
}

/// Carries out the operations of a core.
///
/// # Safety
/// After a completion, the driver must not use the memory of that part any more, and the count must be at most the length that
/// was asked for. Callers rely on that when they free and read the memory.
pub unsafe trait Driver {
    /// Starts `op`. Its completions will carry `token`.
    ///
    /// # Safety
    /// Until the last of `op.parts()` completions has been reaped, every pointer in `op` must stay
    /// valid for its length (for writing, if the operation reads into it), nothing else may access
    /// that memory in conflict, and the descriptors must stay open.
    unsafe fn submit(&mut self, token: Token, op: &Op) -> Result<(), Full>;

    /// Asks for the end of an operation. Its completion still arrives, with ECANCELED if the request came in time.
    fn cancel(&mut self, token: Token) -> Result<(), Full>;

    /// Hands over what was submitted, and waits as `wait` says. May return early.
    fn turn(&mut self, wait: Wait) -> Result<(), Errno>;

    /// Appends the completions that have arrived.
    fn reap(&mut self, into: &mut Vec<Completion>);

    /// Number of operations that can be in flight at once without losing completions.
    fn capacity(&self) -> usize;

    fn now(&self) -> Instant;

    fn wall_clock(&self) -> SystemTime;

    fn random(&mut self) -> u64;

    /// Rare operations on names and metadata. They may block the core for a moment.
    fn names(&mut self) -> &mut dyn Names;

    /// Rare operations on sockets, which finish at once.
    fn sockets(&mut self) -> &mut dyn Sockets;

    /// Runs `main` on another core of the same program. Only the simulator does this; real cores are threads.
    fn start_core(&mut self, _main: Pin<Box<dyn Future<Output = ()>>>) {
        panic!("more cores need the simulator, or a first core that was started with ironpage_io::run");
    }
}

/// An accepted connection.
pub struct Accepted {
    pub handle: Handle,
    /// The other side, for messages.
    pub peer: String,
}

/// How [`Sockets::shutdown`] ends a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shutdown {
    /// Send nothing more. The peer sees the end of the stream.
    Write,
    /// Close both directions.
    Both,
}

/// Socket operations that do not go through the ring. Accept, connect, send and receive do.
pub trait Sockets {
    /// Opens a listening socket, and returns the address that it got. Port 0 takes any free port.
    fn listen_tcp(&mut self, address: SocketAddr, backlog: i32) -> Result<(Handle, SocketAddr), Errno>;
    /// Opens a listening unix socket. Replaces a socket file that a dead process left behind.
    fn listen_unix(&mut self, path: &Path, backlog: i32) -> Result<Handle, Errno>;
    /// Removes the file of a unix socket. Does nothing if there is none.
    fn unlink_unix(&mut self, path: &Path);
    /// A stream socket of AF_INET, AF_INET6 or AF_UNIX.
    fn stream(&mut self, domain: libc::c_int) -> Result<Handle, Errno>;
    /// Takes the descriptor that [`Op::Accept`] returned, which nobody else may know. Call it once for each.
    fn accepted(&mut self, fd: RawFd) -> Accepted;
    /// Sets no delay and keepalive on a connected TCP socket.
    fn tune_tcp(&mut self, handle: &Handle);
    /// Fails only if the socket is not connected any more, which is the wanted result anyway.
    fn shutdown(&mut self, handle: &Handle, how: Shutdown);
}

/// File names and metadata. These operations are rare enough to run at once instead of through the ring.
pub trait Names {
    fn open(&mut self, path: &Path, options: &Options) -> Result<Handle, Errno>;
    /// Opens a directory for [`Op::Sync`].
    fn open_dir(&mut self, path: &Path) -> Result<Handle, Errno>;
    fn size(&mut self, handle: &Handle) -> Result<u64, Errno>;
    fn set_len(&mut self, handle: &Handle, len: u64) -> Result<(), Errno>;
    /// The bytes there are zeros from now on, and take no space.
    fn punch(&mut self, handle: &Handle, offset: u64, len: u64) -> Result<(), Errno>;
    fn rename(&mut self, from: &Path, to: &Path) -> Result<(), Errno>;
    fn remove_file(&mut self, path: &Path) -> Result<(), Errno>;
    fn hard_link(&mut self, from: &Path, to: &Path) -> Result<(), Errno>;
    fn entry(&mut self, path: &Path) -> Result<Entry, Errno>;
    fn stat(&mut self, path: &Path) -> Result<Stat, Errno>;
    fn remove_dir(&mut self, path: &Path) -> Result<(), Errno>;
    fn remove_dir_all(&mut self, path: &Path) -> Result<(), Errno>;
    fn create_dir_all(&mut self, path: &Path) -> Result<(), Errno>;
    /// Names of the entries, sorted.
    fn read_dir(&mut self, path: &Path) -> Result<Vec<String>, Errno>;
    fn exists(&mut self, path: &Path) -> Result<bool, Errno>;
    fn space(&mut self, path: &Path) -> Result<Space, Errno>;
    /// Name of the file system that `path` or its directory lies on.
    fn filesystem(&mut self, path: &Path) -> String;
    /// The number of the disk of a file with O_DIRECT. An fdatasync of any file with this number must also make finished writes to
    /// this file durable, if they only replaced flushed bytes. `None` if that is not certain.
    fn disk_of_shared_flushes(&mut self, handle: &Handle) -> Option<u64>;
}
