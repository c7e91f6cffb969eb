//! Starts a program without copying this process.
//!
//! fork(2) copies the page tables. That takes 15 to 32 ms per GiB of memory and blocks the core. std's `Command` uses posix_spawn
//! instead, but it forks as soon as it has a `pre_exec` hook (`Command::posix_spawn` in library/std/src/sys/process/unix/unix.rs),
//! and PR_SET_PDEATHSIG needs such a hook. So this module does what glibc's posix_spawn does (sysdeps/unix/sysv/linux/spawni.c): it
//! calls clone(2) with CLONE_VM and CLONE_VFORK. The child runs in this process's memory, on its own stack, until it executes its
//! program. The calling thread is suspended until then.

use std::ffi::{CString, OsStr, c_char, c_int, c_void};
use std::io::ErrorKind;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;

use super::{Spawn, Stderr};
use crate::error::Errno;

/// Size of the child's stack. execvpe(3) needs room for a path, and for the arguments if it has to run a shell script.
const STACK_BYTES: usize = 64 << 10;
/// The highest signal number.
const SIGNALS_MAX: c_int = 64;

/// A started child and this process's ends of its pipes.
pub(super) struct Started {
    pub pid: libc::pid_t,
    pub stdin: OwnedFd,
    pub stdout: OwnedFd,
    pub stderr: Option<OwnedFd>,
}

/// Everything the child needs. It is prepared before the clone, because the child must not allocate: another thread may hold the
/// allocator's lock.
struct Plan {
    program: CString,
    argv: Strings,
    envp: Strings,
    dir: Option<CString>,
    /// The descriptors that become 0, 1 and 2 in the child; all are above 2. `None` keeps this process's own.
    stdio: [Option<RawFd>; 3],
    parent: libc::pid_t,
    /// Written by the child if it could not execute the program.
    errno: c_int,
}

/// A null-terminated array of C strings, as execve(2) takes it.
struct Strings {
    _strings: Vec<CString>,
    /// Point into `_strings`; the last one is null.
    pointers: Vec<*const c_char>,
}

impl Strings {
    fn new(strings: Vec<CString>) -> Strings {
        let pointers = strings.iter().map(|string| string.as_ptr()).chain([std::ptr::null()]).collect();
        Strings { _strings: strings, pointers }
    }
}

/// Starts the program, on all CPUs of this process. The kernel kills the child when the calling thread ends.
pub(super) fn start(spawn: &Spawn) -> Result<Started, Errno> {
    let (child_stdin, stdin) = pipe()?;
    let (stdout, child_stdout) = pipe()?;
    let (stderr, child_stderr) = match spawn.stderr {
        Stderr::Inherit => (None, None),
        Stderr::Pipe => pipe().map(|(read, write)| (Some(read), Some(write)))?,
        Stderr::Null => (None, Some(null()?)),
    };
    let program = c_string(spawn.program.as_os_str())?;
    let arguments = spawn.args.iter().map(|argument| c_string(argument));
    let argv = std::iter::once(Ok(program.clone())).chain(arguments).collect::<Result<_, _>>()?;
    let mut plan = Plan {
        program,
        argv: Strings::new(argv),
        envp: Strings::new(environment(spawn)?),
        dir: spawn.current_dir.as_ref().map(|dir| c_string(dir.as_os_str())).transpose()?,
        stdio: [Some(child_stdin.as_raw_fd()), Some(child_stdout.as_raw_fd()), child_stderr.as_ref().map(AsRawFd::as_raw_fd)],
        parent: std::process::id() as libc::pid_t,
        errno: 0,
    };
    let pid = crate::cores::unpinned(|| clone_and_execute(&mut plan))?;
    Ok(Started { pid, stdin, stdout, stderr })
}

/// The child's environment: the variables of `spawn`, and this process's other variables unless `env_clear` is set.
fn environment(spawn: &Spawn) -> Result<Vec<CString>, Errno> {
    let is_replaced = |name: &OsStr| spawn.env.iter().any(|(key, _)| key == name);
    let own = std::env::vars_os().filter(|(name, _)| !spawn.env_clear && !is_replaced(name));
    let named = spawn.env.iter().filter(|(name, _)| !name.is_empty()).cloned();
    let joined = own.chain(named).map(|(mut name, value)| {
        name.push("=");
        name.push(value);
        c_string(&name)
    });
    joined.collect()
}

fn c_string(text: &OsStr) -> Result<CString, Errno> {
    CString::new(text.as_bytes()).map_err(|_| Errno(libc::EINVAL))
}

/// Creates a pipe and returns its reading and writing end, both close-on-exec.
fn pipe() -> Result<(OwnedFd, OwnedFd), Errno> {
    let mut fds = [0; 2];
    // SAFETY: `fds` has room for both.
    if unsafe { libc::pipe2(fds.as_mut_ptr(), libc::O_CLOEXEC) } < 0 {
        return Err(Errno::last());
    }
    // SAFETY: just created, owned by nobody else.
    let [read, write] = fds.map(|fd| unsafe { OwnedFd::from_raw_fd(fd) });
    Ok((above_standard(read)?, above_standard(write)?))
}

fn null() -> Result<OwnedFd, Errno> {
    // SAFETY: the path is a C string.
    let fd = unsafe { libc::open(c"/dev/null".as_ptr(), libc::O_RDWR | libc::O_CLOEXEC) };
    if fd < 0 {
        return Err(Errno::last());
    }
    // SAFETY: just created, owned by nobody else.
    above_standard(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Moves a descriptor above 2. If this process has closed its own standard descriptors, a new pipe may get their numbers, and the
/// child would overwrite it while it sets up its own.
fn above_standard(fd: OwnedFd) -> Result<OwnedFd, Errno> {
    if fd.as_raw_fd() > libc::STDERR_FILENO {
        return Ok(fd);
    }
    // SAFETY: plain system call on a descriptor that is open.
    let copy = unsafe { libc::fcntl(fd.as_raw_fd(), libc::F_DUPFD_CLOEXEC, libc::STDERR_FILENO + 1) };
    if copy < 0 {
        return Err(Errno::last());
    }
    // SAFETY: just created, owned by nobody else.
    Ok(unsafe { OwnedFd::from_raw_fd(copy) })
}

fn clone_and_execute(plan: &mut Plan) -> Result<libc::pid_t, Errno> {
    let mut stack: Vec<MaybeUninit<u128>> = Vec::with_capacity(STACK_BYTES / size_of::<u128>());
    let top = stack.as_mut_ptr().wrapping_add(stack.capacity()).cast::<c_void>();
    // SAFETY: sigfillset initialises `all`, and pthread_sigmask writes `before`. The child has its own stack, whose top is aligned to
    // 16 bytes. `plan` and the stack outlive the child's use of them, because clone returns only after the child has executed its
    // program or ended (CLONE_VFORK).
    let pid = unsafe {
        // Otherwise a signal handler of this process could run in the child and change this process's memory.
        let (mut all, mut before) = (std::mem::zeroed::<libc::sigset_t>(), std::mem::zeroed::<libc::sigset_t>());
        libc::sigfillset(&mut all);
        libc::pthread_sigmask(libc::SIG_BLOCK, &all, &mut before);
        let flags = libc::CLONE_VM | libc::CLONE_VFORK | libc::SIGCHLD;
        let pid = libc::clone(child, top, flags, (&raw mut *plan).cast());
        let errno = Errno::last();
        libc::pthread_sigmask(libc::SIG_SETMASK, &before, std::ptr::null_mut());
        if pid < 0 {
            return Err(errno);
        }
        pid
    };
    // The read is volatile because the compiler does not know that the child wrote to `errno`.
    // SAFETY: `plan` is valid.
    match unsafe { (&raw const plan.errno).read_volatile() } {
        0 => Ok(pid),
        errno => {
            let _ = reap(pid, 0);
            Err(Errno(errno))
        }
    }
}

/// Reaps a child and returns its status as wait(2) encodes it. `None` if `options` has WNOHANG and the child still runs.
pub(super) fn reap(pid: libc::pid_t, options: c_int) -> Result<Option<c_int>, Errno> {
    loop {
        let mut status = 0;
        // SAFETY: `status` is a valid place to write to.
        match unsafe { libc::waitpid(pid, &mut status, options) } {
            0 => return Ok(None),
            1.. => return Ok(Some(status)),
            _ => {
                let error = std::io::Error::last_os_error();
                if error.kind() != ErrorKind::Interrupted {
                    return Err(error.into());
                }
            }
        }
    }
}

extern "C" fn child(plan: *mut c_void) -> c_int {
    // SAFETY: clone_and_execute passes a valid plan and does not touch it before this function has executed a program or exited.
    unsafe {
        let plan = plan.cast::<Plan>();
        let errno = execute(&*plan);
        (&raw mut (*plan).errno).write_volatile(errno);
        libc::_exit(127)
    }
}

/// Executes the program. Returns only on failure, with the errno.
///
/// # Safety
/// Call it only in the cloned child: it changes the process's signal handlers and descriptors.
unsafe fn execute(plan: &Plan) -> c_int {
    let errno = || std::io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO);
    // SAFETY: only system calls, with pointers that `plan` keeps valid.
    unsafe {
        libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
        // If the parent died before the prctl, no signal will come.
        if libc::getppid() != plan.parent {
            return libc::ESRCH;
        }
        for signal in 1..=SIGNALS_MAX {
            let mut action = std::mem::zeroed::<libc::sigaction>();
            let is_known = libc::sigaction(signal, std::ptr::null(), &mut action) == 0;
            // Ignored signals stay ignored, except SIGPIPE, which Rust's runtime ignores in this process.
            if is_known && (action.sa_sigaction != libc::SIG_IGN || signal == libc::SIGPIPE) {
                let default = std::mem::zeroed::<libc::sigaction>();
                libc::sigaction(signal, &default, std::ptr::null_mut());
            }
        }
        for (fd, own) in (0..).zip(plan.stdio) {
            if let Some(own) = own
                && libc::dup2(own, fd) < 0
            {
                return errno();
            }
        }
        if let Some(dir) = &plan.dir
            && libc::chdir(dir.as_ptr()) < 0
        {
            return errno();
        }
        let mut none = std::mem::zeroed::<libc::sigset_t>();
        libc::sigemptyset(&mut none);
        libc::sigprocmask(libc::SIG_SETMASK, &none, std::ptr::null_mut());
        libc::execvpe(plan.program.as_ptr(), plan.argv.pointers.as_ptr(), plan.envp.pointers.as_ptr());
    }
    errno()
}
