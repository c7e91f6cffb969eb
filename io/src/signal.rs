//! Waiting for the signals that ask the process to stop, or to read its settings again.

use std::os::fd::{FromRawFd, OwnedFd};

use crate::driver::{Handle, NO_OFFSET, Op};
use crate::error::{Errno, IoError};
use crate::executor::{Operation, Payload};

/// The signal that arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// SIGTERM
    Terminate,
    /// SIGINT
    Interrupt,
}

struct Reading {
    info: Vec<u8>,
    handle: Handle,
}

impl Payload for Reading {}

/// Resolves at SIGTERM or SIGINT. The call itself, not the first poll, blocks these signals for this thread and for threads that
/// it starts later. So call it before starting threads: a thread that does not block the signals would receive them and end the
/// process. Child processes get the default back.
pub fn shutdown() -> impl Future<Output = Result<Signal, IoError>> {
    let handle = listen();
    async move { wait(handle?).await }
}

/// Calls `start` with all signals blocked. Threads that it starts inherit that, so they never take a signal away from [`shutdown`].
/// They also get all CPUs of the process, even if the calling core is pinned.
pub fn blocked<T>(start: impl FnOnce() -> T) -> T {
    // SAFETY: sigfillset initialises `all`, and pthread_sigmask writes `before`. It only fails for an unknown first argument.
    let before = unsafe {
        let (mut all, mut before): (libc::sigset_t, libc::sigset_t) = std::mem::zeroed();
        libc::sigfillset(&mut all);
        libc::pthread_sigmask(libc::SIG_BLOCK, &all, &mut before);
        before
    };
    let started = crate::cores::unpinned(start);
    // SAFETY: `before` was written above.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &before, std::ptr::null_mut()) };
    started
}

/// SIGHUP, for a thread that is no core.
pub struct Hangups(libc::sigset_t);

impl Hangups {
    /// Keeps SIGHUP from ending the process. Call this before any other thread starts.
    pub fn catch() -> Hangups {
        // SAFETY: sigemptyset initialises the set. pthread_sigmask only fails for an unknown first argument.
        unsafe {
            let mut set: libc::sigset_t = std::mem::zeroed();
            libc::sigemptyset(&mut set);
            libc::sigaddset(&mut set, libc::SIGHUP);
            libc::pthread_sigmask(libc::SIG_BLOCK, &set, std::ptr::null_mut());
            Hangups(set)
        }
    }

    /// Blocks the thread for at most `seconds`. Returns whether the signal has arrived.
    pub fn wait(&self, seconds: u32) -> bool {
        let limit = libc::timespec { tv_sec: seconds.into(), tv_nsec: 0 };
        // SAFETY: the set and the limit are initialised, and no details are asked for.
        unsafe { libc::sigtimedwait(&self.0, std::ptr::null_mut(), &limit) == libc::SIGHUP }
    }
}

fn failed(operation: &'static str, errno: Errno) -> IoError {
    IoError::Signal { operation, errno }
}

fn listen() -> Result<Handle, IoError> {
    // SAFETY: sigemptyset initialises the set; the rest are plain system calls on it.
    let fd = unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&mut set);
        libc::sigaddset(&mut set, libc::SIGTERM);
        libc::sigaddset(&mut set, libc::SIGINT);
        let errno = libc::pthread_sigmask(libc::SIG_BLOCK, &set, std::ptr::null_mut());
        if errno != 0 {
            return Err(failed("blocking SIGTERM and SIGINT", Errno(errno)));
        }
        libc::signalfd(-1, &set, libc::SFD_CLOEXEC)
    };
    if fd < 0 {
        return Err(failed("listening for SIGTERM and SIGINT", Errno::last()));
    }
    // SAFETY: just created, owned by nobody else.
    Ok(Handle::kernel(unsafe { OwnedFd::from_raw_fd(fd) }))
}

async fn wait(mut handle: Handle) -> Result<Signal, IoError> {
    const INFO: usize = size_of::<libc::signalfd_siginfo>();
    loop {
        let mut info = vec![0; INFO];
        let op = Op::Read { fd: handle.raw(), buf: info.as_mut_ptr(), len: INFO as u32, offset: NO_OFFSET };
        // SAFETY: the payload owns the descriptor and the bytes, whose heap memory stays in place.
        let (outcome, payload) = unsafe { Operation::submit(op, Reading { info, handle }) }.await;
        match Errno::check(outcome.result) {
            // ssi_signo is the first field.
            Ok(INFO) => {
                return Ok(match payload.info.first_chunk().map(|bytes| u32::from_ne_bytes(*bytes) as libc::c_int) {
                    Some(libc::SIGINT) => Signal::Interrupt,
                    _ => Signal::Terminate,
                });
            }
            Ok(_) => {}
            Err(errno) if errno.is_transient() => {}
            Err(errno) => return Err(failed("waiting for SIGTERM and SIGINT", errno)),
        }
        handle = payload.handle;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, run, spawn, yield_now};

    #[test]
    #[cfg_attr(miri, ignore = "needs a ring")]
    fn a_signal_to_this_thread_resolves() {
        run(Config::default(), || async {
            for (number, signal) in [(libc::SIGTERM, Signal::Terminate), (libc::SIGINT, Signal::Interrupt)] {
                let waiting = spawn(shutdown());
                yield_now().await;
                // Send it to this thread and not to the process, because the other threads of the test harness do not block it.
                // SAFETY: plain system call with our own thread's id.
                unsafe { libc::pthread_kill(libc::pthread_self(), number) };
                assert_eq!(waiting.await.unwrap().unwrap(), signal);
            }
        })
        .unwrap();
    }
}
