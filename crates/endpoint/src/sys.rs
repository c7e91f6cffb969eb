//! The calls to the kernel and the C library that std does not have. The only unsafe code of this crate.

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::Mode;
use rustix::io::{Errno, FdFlags};
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use rustix::pipe::PipeFlags;
use rustix::process::{Pid, PidfdFlags, Resource, Signal};
use std::ffi::{CStr, CString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, IntoRawFd, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::{Duration, Instant};

/// Where `needle` first occurs in `bytes`. Each start searches megabytes, and the C library is fast in an unoptimised build too.
pub(crate) fn find(bytes: &[u8], needle: &[u8]) -> Option<usize> {
    // SAFETY: memmem only reads the two slices, within their lengths.
    let found = unsafe { libc::memmem(bytes.as_ptr().cast(), bytes.len(), needle.as_ptr().cast(), needle.len()) };
    (!found.is_null()).then(|| found.addr() - bytes.as_ptr().addr())
}

/// The user who owns what we create.
pub fn user() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// Whether we may become any user.
pub fn is_root() -> bool {
    user() == 0
}

/// Makes sure that Postgres's user can reach files and directories that root creates from here on, whatever mask root's
/// shell has. Other users run Postgres as themselves, and keep their mask.
pub fn open_to_postgres() {
    if is_root() {
        rustix::process::umask(Mode::WGRP | Mode::WOTH);
    }
}

/// Whether the C library has a locale of this name, as Postgres asks it (check_locale, utils/adt/pg_locale.c).
pub fn has_locale(name: &str) -> bool {
    let Ok(name) = CString::new(name) else { return false };
    // SAFETY: the name ends with a zero and is only read; no locale is given to be changed.
    let locale = unsafe { libc::newlocale(libc::LC_ALL_MASK, name.as_ptr(), std::ptr::null_mut()) };
    if locale.is_null() {
        return false;
    }
    // SAFETY: newlocale has just made it, and nobody uses it.
    unsafe { libc::freelocale(locale) };
    true
}

/// Version of the C library, which Postgres takes for that of its collations (get_collation_actual_version, utils/adt/pg_locale.c).
pub fn libc_version() -> String {
    // SAFETY: it takes nothing and returns a string that is never changed or freed.
    unsafe { CStr::from_ptr(libc::gnu_get_libc_version()) }.to_string_lossy().into_owned()
}

/// Gives the child a session of its own, so that a terminal's Ctrl-C and hangup do not reach it. It only keeps our
/// standard input, output and error. Other files may be a script's lock, or a pipe whose reader waits for its end, and
/// a daemon would hold them for days.
pub fn in_own_session(command: &mut Command) -> &mut Command {
    // SAFETY: setsid and close_range are async-signal-safe and touch nothing the parent shares. close_range only marks files to be
    // closed by exec: std still reports a failed exec through one.
    unsafe {
        command.pre_exec(|| {
            rustix::process::setsid()?;
            if libc::close_range(3, libc::c_uint::MAX, libc::CLOSE_RANGE_CLOEXEC as libc::c_int) == -1 {
                return Err(io::Error::last_os_error());
            }
            Ok(())
        })
    }
}

/// The child gets `signal` once the thread that spawned it is gone: a postmaster does not outlive its supervisor.
/// Set after the change of user, which would clear it (prctl(2), PR_SET_PDEATHSIG).
pub fn dies_with_us(command: &mut Command, signal: i32) -> &mut Command {
    let parent = rustix::process::getpid();
    // SAFETY: prctl, getppid and _exit are async-signal-safe and touch nothing the parent shares.
    unsafe {
        command.pre_exec(move || {
            rustix::process::set_parent_process_death_signal(Some(named_signal(signal)?))?;
            if rustix::process::getppid() != Some(parent) {
                libc::_exit(1);
            }
            Ok(())
        })
    }
}

/// Fails for 0 and for real-time signals. It does not allocate, so it may run between fork and exec.
fn named_signal(number: i32) -> Result<Signal, Errno> {
    Signal::from_named_raw(number).ok_or(Errno::INVAL)
}

/// Set-user-id programs give the child and its descendants no rights (prctl(2), PR_SET_NO_NEW_PRIVS).
pub fn gains_no_privileges(command: &mut Command) -> &mut Command {
    // SAFETY: prctl is async-signal-safe, and only sets a flag of the child.
    unsafe { command.pre_exec(|| Ok(rustix::thread::set_no_new_privs(true)?)) }
}

/// The child joins control groups by writing 0 to these files. That works after its change of user, because the kernel checks the
/// rights of whoever opened a file (__cgroup_procs_write, kernel/cgroup/cgroup.c).
pub fn joins(command: &mut Command, groups: Vec<File>) -> &mut Command {
    // SAFETY: the closure only calls write, which is async-signal-safe, and allocates nothing.
    unsafe { command.pre_exec(move || groups.iter().try_for_each(|mut group| io::Write::write_all(&mut group, b"0"))) }
}

/// The child keeps `file` under its present number, and we close it together with `command`.
pub fn inherits(command: &mut Command, file: OwnedFd) -> &mut Command {
    // SAFETY: fcntl is async-signal-safe, and only changes a flag of the child's own descriptor.
    unsafe { command.pre_exec(move || Ok(rustix::io::fcntl_setfd(&file, FdFlags::empty())?)) }
}

/// Two connected sockets that keep messages apart. Unlike with datagrams, the first receives 0 bytes once all copies of the second
/// are closed.
pub fn message_pair() -> io::Result<(UnixDatagram, OwnedFd)> {
    let (first, second) = rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    Ok((first.into(), second))
}

/// Lets as many connections wait for `accept` as the kernel allows. With std's 128, a burst of others would delay a client by a second.
pub fn lengthen_backlog(listener: &std::net::TcpListener) {
    // If the call fails, the old length stays.
    let _ = rustix::net::listen(listener, libc::SOMAXCONN);
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wanted {
    Read,
    Write,
}

/// Waits until a socket is ready or has failed, for at most `timeout`. Says for each whether it is. A signal ends the wait.
pub fn ready_sockets<'a>(sockets: impl Iterator<Item = (BorrowedFd<'a>, Wanted)>, timeout: Option<Duration>) -> Vec<bool> {
    let events = |wanted| if wanted == Wanted::Read { PollFlags::IN } else { PollFlags::OUT };
    let mut polled: Vec<_> = sockets.map(|(fd, wanted)| PollFd::from_borrowed_fd(fd, events(wanted))).collect();
    // A timeout that is too long for the kernel means no limit.
    let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
    // After a failure or a signal, no socket is marked as ready.
    let _ = rustix::event::poll(&mut polled, timeout.as_ref());
    polled.iter().map(|fd| !fd.revents().is_empty()).collect()
}

/// A descriptor of a process. Unlike a pid, it never comes to mean another one.
pub struct PidFd(OwnedFd);

impl PidFd {
    pub fn open(pid: i32) -> io::Result<PidFd> {
        // The pid may come from a damaged file, and rustix asserts that it is not negative.
        let pid = Pid::from_raw(pid.max(0)).ok_or(Errno::INVAL)?;
        Ok(PidFd(rustix::process::pidfd_open(pid, PidfdFlags::empty())?))
    }

    pub fn signal(&self, signal: i32) -> io::Result<()> {
        Ok(rustix::process::pidfd_send_signal(&self.0, named_signal(signal)?)?)
    }

    /// Waits until the process has ended, also if it is still a zombie, or until `timeout`. Returns whether it has ended.
    pub fn ended_within(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match poll(&[self.0.as_fd()], left) {
                Some(0) => return true,
                _ if Instant::now() >= deadline => return false,
                _ => {}
            }
        }
    }
}

/// Index of a descriptor that became readable; `None` after `timeout` or on a signal.
fn poll(fds: &[BorrowedFd<'_>], timeout: Duration) -> Option<usize> {
    ready_sockets(fds.iter().map(|fd| (*fd, Wanted::Read)), Some(timeout)).into_iter().position(|is_ready| is_ready)
}

static SIGNAL_PIPE: AtomicI32 = AtomicI32::new(-1);

extern "C" fn note_signal(signal: i32) {
    let fd = SIGNAL_PIPE.load(Ordering::Relaxed);
    let byte = signal as u8;
    // SAFETY: write is async-signal-safe; the byte lives on this stack. A full pipe already says that a signal came.
    unsafe {
        let errno = *libc::__errno_location();
        libc::write(fd, (&raw const byte).cast(), 1);
        *libc::__errno_location() = errno;
    }
}

/// Turns signals into bytes of a pipe, so that a wait can include them. There is one per process.
pub struct Signals(OwnedFd);

/// Why [`Signals::wait`] returned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Woken {
    Signal(i32),
    ProcessEnded,
    Timeout,
}

impl Signals {
    pub fn catch(signals: &[i32]) -> io::Result<Signals> {
        let (read_end, write_end) = rustix::pipe::pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
        // The write end stays open for the handler.
        SIGNAL_PIPE.store(write_end.into_raw_fd(), Ordering::Relaxed);
        for signal in signals {
            // SAFETY: the action is zeroed but for the handler, which is async-signal-safe; without SA_RESTART waits are cut short.
            let rc = unsafe {
                let mut action: libc::sigaction = std::mem::zeroed();
                action.sa_sigaction = note_signal as extern "C" fn(i32) as usize;
                libc::sigaction(*signal, &action, std::ptr::null_mut())
            };
            if rc == -1 {
                return Err(io::Error::last_os_error());
            }
        }
        Ok(Signals(read_end))
    }

    /// Returns a signal that has come, without waiting.
    pub fn take(&self) -> Option<i32> {
        let mut byte = [0u8];
        (rustix::io::read(&self.0, &mut byte) == Ok(1)).then_some(i32::from(byte[0]))
    }

    /// Waits for a signal, the end of `process`, or `timeout`.
    pub fn wait(&self, process: Option<&PidFd>, timeout: Duration) -> Woken {
        if let Some(signal) = self.take() {
            return Woken::Signal(signal);
        }
        let mut fds = vec![self.0.as_fd()];
        fds.extend(process.map(|process| process.0.as_fd()));
        let woken = poll(&fds, timeout);
        match self.take() {
            Some(signal) => Woken::Signal(signal),
            None if woken == Some(1) => Woken::ProcessEnded,
            None => Woken::Timeout,
        }
    }
}

/// Marks a System V shared memory segment of a killed postmaster for deletion. Processes that still use it keep it
/// until they end.
pub fn remove_shared_memory(id: i32) {
    // SAFETY: IPC_RMID ignores the buffer; a wrong id fails.
    unsafe {
        libc::shmctl(id, libc::IPC_RMID, std::ptr::null_mut());
    }
}

/// The first bytes of a System V shared memory segment; `None` if it is gone, shorter, or not that of `owner`.
pub fn read_shared_memory<const N: usize>(id: i32, owner: u32) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    // SAFETY: the segment is mapped read-only at an address of the kernel's choice, its size is checked before N bytes
    // are copied, and it is unmapped before the function returns; others may write to it, so the copy is of plain bytes.
    unsafe {
        let mut about: libc::shmid_ds = std::mem::zeroed();
        if libc::shmctl(id, libc::IPC_STAT, &mut about) == -1 || about.shm_segsz < N || about.shm_perm.uid != owner {
            return None;
        }
        let mapped = libc::shmat(id, std::ptr::null(), libc::SHM_RDONLY);
        if mapped as isize == -1 {
            return None;
        }
        std::ptr::copy_nonoverlapping(mapped.cast::<u8>(), bytes.as_mut_ptr(), N);
        libc::shmdt(mapped);
    }
    Some(bytes)
}

/// Bytes that we may still write to the file system of `path`.
pub fn free_space(path: &std::path::Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(stat.f_bavail * stat.f_frsize)
}

pub fn is_mounted_read_only(path: &std::path::Path) -> bool {
    rustix::fs::statvfs(path).is_ok_and(|stat| stat.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY))
}

/// Overwrites parts of `argument` in this process's list of arguments, which everyone on the machine can read. No other
/// thread of ours may read the list meanwhile.
pub fn overwrite_arguments(argument: &[u8], parts: &[std::ops::Range<usize>]) {
    let Some((start, end)) = argument_area() else { return };
    // SAFETY: the kernel says that the arguments lie there: on the first stack, which stays mapped and writable. Nobody holds a
    // reference into them: std copies what it is asked for, and every access here is through the raw pointer.
    unsafe {
        let area = std::ptr::with_exposed_provenance_mut::<u8>(start);
        let length = end.saturating_sub(start);
        let is_at = |at: usize| (0..argument.len()).all(|index| area.add(at + index).read_volatile() == argument[index]);
        for at in (0..length.saturating_sub(argument.len())).filter(|at| is_at(*at)).collect::<Vec<_>>() {
            for index in parts.iter().cloned().flatten() {
                area.add(at + index).write_volatile(b'*');
            }
        }
    }
}

/// Where this process's arguments begin and end in memory: fields 48 and 49 of /proc/PID/stat, proc(5).
fn argument_area() -> Option<(usize, usize)> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let mut fields = stat.rsplit_once(") ")?.1.split_ascii_whitespace().skip(45).map(|field| field.parse().ok());
    Some((fields.next()??, fields.next()??)).filter(|(start, end)| start < end)
}

/// Makes a file at least `bytes` long, and reserves space for all of it. Zeros are only written if the file system
/// cannot reserve.
pub fn reserve(file: &std::fs::File, bytes: u64) -> io::Result<()> {
    // SAFETY: a plain call on an open descriptor.
    match unsafe { libc::posix_fallocate(file.as_raw_fd(), 0, bytes as libc::off_t) } {
        0 => Ok(()),
        errno => Err(io::Error::from_raw_os_error(errno)),
    }
}

/// Makes all that was written to the file system of `path` durable: one call for a tree of any size.
pub fn sync_file_system(path: &std::path::Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open(path)?)?)
}

/// Soft limit of locked memory in bytes; `None` if unlimited.
pub fn memlock_limit() -> io::Result<Option<u64>> {
    Ok(rustix::process::getrlimit(Resource::Memlock).current)
}

/// Whether io_uring_setup works for this process. `Err` has the kernel's reason.
pub fn io_uring_allowed() -> io::Result<()> {
    // struct io_uring_params is 120 bytes; zeros ask for the defaults.
    let mut params = [0u64; 15];
    // SAFETY: the kernel reads and writes 120 bytes at the pointer.
    let fd = unsafe { libc::syscall(libc::SYS_io_uring_setup, 1, params.as_mut_ptr()) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is new and nobody else owns it.
    drop(unsafe { OwnedFd::from_raw_fd(fd as i32) });
    Ok(())
}

/// Whether a file of this directory can be opened for direct I/O. Leaves nothing behind.
pub fn direct_io_works(dir: &std::path::Path) -> io::Result<()> {
    use std::os::unix::fs::OpenOptionsExt;
    let path = dir.join(format!(".direct-io-{}", std::process::id()));
    let opened: io::Result<File> = File::options().write(true).create_new(true).custom_flags(libc::O_DIRECT).open(&path);
    let _ = std::fs::remove_file(&path);
    opened.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pid_below_one_is_an_error() {
        for pid in [0, -1, i32::MIN] {
            assert_eq!(PidFd::open(pid).err().map(|error| error.kind()), Some(io::ErrorKind::InvalidInput));
        }
    }

    #[test]
    fn a_detached_child_inherits_only_the_standard_streams() {
        // As a shell's `exec 9>lock` leaves it to the programs that it starts.
        let inherited = rustix::io::dup(io::stdin()).unwrap();
        assert!(inherited.as_raw_fd() > 2);
        let mut child = in_own_session(Command::new("sleep").arg("1000")).spawn().unwrap();
        let open = || {
            let files = std::fs::read_dir(format!("/proc/{}/fd", child.id())).unwrap();
            files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect::<std::collections::BTreeSet<_>>()
        };
        // The program opens libraries and locales for a moment while it starts. An inherited file would stay open.
        let (begun, mut names) = (std::time::Instant::now(), open());
        while names.len() > 3 && begun.elapsed().as_secs() < 10 {
            names = open();
        }
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(Vec::from_iter(names), ["0", "1", "2"]);
    }
}
