//! Socket operations through plain system calls.

use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::{Duration, Instant};

use super::posix::Posix;
use super::{Accepted, Handle, Shutdown, Sockets};
use crate::error::Errno;

// If a peer's host loses power or its network, the peer just goes silent. Keepalive ends such a connection after a minute;
// otherwise it would count towards a daemon's limit for hours. TCP_USER_TIMEOUT is no alternative, because it also ends
// connections to living peers that have not read anything for that long.

/// TCP_KEEPIDLE: seconds of silence before the kernel probes the peer.
const KEEPALIVE_IDLE_S: libc::c_int = 30;

/// TCP_KEEPINTVL: seconds between probes.
const KEEPALIVE_INTERVAL_S: libc::c_int = 10;

/// TCP_KEEPCNT: number of unanswered probes that ends the connection.
const KEEPALIVE_PROBES: libc::c_int = 3;

/// The kernel sends no probes while sent data is unacknowledged. Then the connection ends after 15 retransmissions
/// (net.ipv4.tcp_retries2), and the pauses between them double up to this limit. Before Linux 6.15 the limit is always 120 s, so
/// that takes a quarter of an hour.
const RETRANSMISSION_PAUSE_MAX_MS: libc::c_int = 5000;

/// From linux/tcp.h.
const TCP_RTO_MAX_MS: libc::c_int = 44;

/// How long a port that is in use may take to become free. The kernel ends the ring of a killed process in the background, and a
/// pending accept holds the port until then: up to 23 ms after the process was reaped, in 150 tries.
const PORT_PATIENCE: Duration = Duration::from_secs(1);

impl Sockets for Posix {
    fn listen_tcp(&mut self, address: SocketAddr, backlog: i32) -> Result<(Handle, SocketAddr), Errno> {
        // std sets SO_REUSEADDR, so a restarted daemon need not wait for old connections. SO_REUSEPORT stays off: a second daemon
        // on the same port must fail, instead of taking half of the connections.
        let listener = once_free(address)?;
        let local = listener.local_addr()?;
        Ok((listening(listener.into(), backlog)?, local))
    }

    fn listen_unix(&mut self, path: &Path, backlog: i32) -> Result<Handle, Errno> {
        let listener = match UnixListener::bind(path) {
            Err(error) if error.raw_os_error() == Some(libc::EADDRINUSE) && is_dead(path) => {
                std::fs::remove_file(path).and_then(|()| UnixListener::bind(path))
            }
            other => other,
        };
        listening(listener?.into(), backlog)
    }

    fn unlink_unix(&mut self, path: &Path) {
        let _ = std::fs::remove_file(path);
    }

    fn stream(&mut self, domain: libc::c_int) -> Result<Handle, Errno> {
        // Without SOCK_NONBLOCK, because the ring would return EAGAIN instead of waiting.
        // SAFETY: plain system call.
        let fd = unsafe { libc::socket(domain, libc::SOCK_STREAM | libc::SOCK_CLOEXEC, 0) };
        if fd < 0 {
            return Err(Errno::last());
        }
        // SAFETY: just created, owned by nobody else.
        Ok(Handle::kernel(unsafe { OwnedFd::from_raw_fd(fd) }))
    }

    fn accepted(&mut self, fd: RawFd) -> Accepted {
        // SAFETY: the kernel made the descriptor for an accept, and by contract nobody else knows it.
        let fd = unsafe { OwnedFd::from_raw_fd(fd) };
        let peer = std::net::TcpStream::from(fd);
        let address = peer.peer_addr();
        let fd = OwnedFd::from(peer);
        let peer = match address {
            Ok(address) => address.to_string(),
            // There is no internet address: it is a unix socket, or the peer is gone already.
            Err(_) => peer_process(&fd),
        };
        Accepted { handle: Handle::kernel(fd), peer }
    }

    fn tune_tcp(&mut self, handle: &Handle) {
        for (level, option, value) in [
            (libc::IPPROTO_TCP, libc::TCP_NODELAY, 1),
            (libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1),
            (libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, KEEPALIVE_IDLE_S),
            (libc::IPPROTO_TCP, libc::TCP_KEEPINTVL, KEEPALIVE_INTERVAL_S),
            (libc::IPPROTO_TCP, libc::TCP_KEEPCNT, KEEPALIVE_PROBES),
            (libc::IPPROTO_TCP, TCP_RTO_MAX_MS, RETRANSMISSION_PAUSE_MAX_MS),
        ] {
            set_option(handle.raw(), level, option, value);
        }
    }

    fn shutdown(&mut self, handle: &Handle, how: Shutdown) {
        let how = match how {
            Shutdown::Write => libc::SHUT_WR,
            Shutdown::Both => libc::SHUT_RDWR,
        };
        // SAFETY: plain system call on an open descriptor.
        unsafe { libc::shutdown(handle.raw(), how) };
    }
}

/// Binds to `address`. Blocking is acceptable, because daemons open their ports before they serve.
fn once_free(address: SocketAddr) -> std::io::Result<TcpListener> {
    let deadline = Instant::now() + PORT_PATIENCE;
    loop {
        match TcpListener::bind(address) {
            Err(error) if error.raw_os_error() == Some(libc::EADDRINUSE) && Instant::now() < deadline => {
                std::thread::sleep(Duration::from_millis(5));
            }
            result => return result,
        }
    }
}

fn listening(fd: OwnedFd, backlog: i32) -> Result<Handle, Errno> {
    // Calling listen again only changes the backlog, which std sets to 128.
    // SAFETY: plain system call on an open descriptor.
    if unsafe { libc::listen(fd.as_raw_fd(), backlog) } < 0 {
        return Err(Errno::last());
    }
    Ok(Handle::kernel(fd))
}

/// Whether nobody listens on the socket file.
fn is_dead(path: &Path) -> bool {
    matches!(UnixStream::connect(path), Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused)
}

fn peer_process(fd: &OwnedFd) -> String {
    let mut credentials = libc::ucred { pid: 0, uid: 0, gid: 0 };
    let mut len = size_of::<libc::ucred>() as libc::socklen_t;
    let place = std::ptr::from_mut(&mut credentials).cast();
    // SAFETY: place is writable for len bytes.
    let result = unsafe { libc::getsockopt(fd.as_raw_fd(), libc::SOL_SOCKET, libc::SO_PEERCRED, place, &mut len) };
    match result {
        0 if credentials.pid > 0 => format!("process {}", credentials.pid),
        _ => "a peer already gone".into(),
    }
}

/// Failures are ignored, because the options are hints and the connection works without them.
fn set_option(fd: RawFd, level: libc::c_int, option: libc::c_int, value: libc::c_int) {
    let len = size_of::<libc::c_int>() as libc::socklen_t;
    // SAFETY: value is readable for len bytes.
    unsafe { libc::setsockopt(fd, level, option, std::ptr::from_ref(&value).cast(), len) };
}
