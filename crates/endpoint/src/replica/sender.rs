//! Takes the place of a primary for a replica's WAL receiver, on a socket in the data directory. It serves one connection at a time.

use super::Progress;
use super::protocol::{self, Asked};
use super::source::WalSource;
use crate::error::{AtPath, Result};
use crate::paths::DataDir;
use ironpage_layout::Lsn;
use ironpage_layout::postgres::wal::standby::Seam;
use ironpage_storage_client::Identity;
use std::fs::File;
use std::io::{self, Write};
use std::net::Shutdown;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Postgres's processes run in the data directory, whose own path may be too long for a socket's address.
pub const CONNECTION_STRING: &str = "host=/proc/self/cwd port=1 user=replica";
const SOCKET: &str = ".s.PGSQL.1";

/// No further record is sent while this much WAL waits for replay on the replica's disk.
const UNAPPLIED_BYTES_MAX: u64 = 256 << 20;
/// The receiver keeps each message in memory.
const PIECE_BYTES_MAX: usize = 1 << 20;
/// How often the receiver is asked how far replay is: while it lags, and otherwise.
const ASK_EVERY: Duration = Duration::from_millis(20);
const KEEPALIVE_EVERY: Duration = Duration::from_secs(1);

/// Accepts connections until this is dropped.
pub struct Sender {
    /// The listening socket. Its shutdown ends a wait in `accept`, and the standard library only offers that for streams.
    listener: UnixStream,
}

struct Service {
    identity: Identity,
    seam: Seam,
    progress: Arc<Progress>,
}

impl Sender {
    pub fn start(
        data_dir: &DataDir,
        identity: Identity,
        seam: Seam,
        mut source: WalSource,
        progress: &Arc<Progress>,
    ) -> Result<Sender> {
        let (path, dir) = (data_dir.path.join(SOCKET), File::open(&data_dir.path).at("open", &data_dir.path)?);
        let listener = UnixListener::bind(format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd())).at("listen at", &path)?;
        if let Some((user, group)) = data_dir.owner.ids() {
            std::os::unix::fs::lchown(&path, Some(user), Some(group)).at("change the owner of", &path)?;
        }
        let sender = Sender { listener: OwnedFd::from(listener.try_clone().at("listen at", &path)?).into() };
        let service = Service { identity, seam, progress: progress.clone() };
        std::thread::spawn(move || {
            // After the socket's shutdown, `accept` fails with EINVAL.
            let is_open =
                |accepted: &io::Result<_>| !matches!(accepted, Err(error) if error.kind() == io::ErrorKind::InvalidInput);
            for accepted in listener.incoming().take_while(is_open) {
                // Postgres logs why a connection has ended, and makes another.
                let _ = accepted.and_then(|stream| service.serve(&stream, &mut source));
                source.disconnect();
                service.progress.note_disconnect();
                std::thread::sleep(ASK_EVERY);
            }
        });
        Ok(sender)
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        let _ = self.listener.shutdown(Shutdown::Both);
    }
}

impl Service {
    fn serve(&self, mut stream: &UnixStream, source: &mut WalSource) -> io::Result<()> {
        protocol::read_body(&mut stream)?;
        stream.write_all(&protocol::welcome(self.identity))?;
        loop {
            match protocol::read(&mut stream)? {
                Asked::IdentifySystem => stream.write_all(&protocol::system(self.identity, self.progress.sent()))?,
                Asked::StartReplication => break,
                _ => return Ok(()),
            }
        }
        // The receiver asks for whole segments. But it has all that is applied, and writes each piece where that belongs.
        source.seek(self.progress.applied());
        stream.write_all(&protocol::begin_stream())?;
        let connection = Connection { stream, writing: Mutex::new(()), is_open: AtomicBool::new(true) };
        std::thread::scope(|scope| {
            scope.spawn(|| connection.end_after(self.take_replies(stream)));
            scope.spawn(|| connection.end_after(self.ask_for_replies(&connection)));
            connection.end_after(self.send_wal(&connection, source));
        });
        Ok(())
    }

    fn send_wal(&self, connection: &Connection<'_>, source: &mut WalSource) -> io::Result<()> {
        let mut sent = Lsn::INVALID;
        while connection.is_open() {
            if sent.since(self.progress.applied()) > UNAPPLIED_BYTES_MAX {
                source.disconnect();
                std::thread::sleep(ASK_EVERY);
                continue;
            }
            let (begin, mut wal) = source.read();
            self.seam.apply(begin, &mut wal);
            sent = begin + wal.len() as u64;
            self.progress.note_sent(sent);
            for (at, piece) in (begin.0..).step_by(PIECE_BYTES_MAX).zip(wal.chunks(PIECE_BYTES_MAX)) {
                connection.send(&protocol::wal(Lsn(at), piece))?;
            }
        }
        Ok(())
    }

    fn take_replies(&self, stream: &UnixStream) -> io::Result<()> {
        let mut stream = io::BufReader::new(stream);
        loop {
            match protocol::read(&mut stream)? {
                Asked::Applied(lsn) => self.progress.note_applied(lsn),
                Asked::Xmin(xmin) => self.progress.note_xmin(xmin),
                _ => return Ok(()),
            }
        }
    }

    fn ask_for_replies(&self, connection: &Connection<'_>) -> io::Result<()> {
        let (began, mut asked) = (Instant::now(), Instant::now());
        while connection.is_open() {
            if began.elapsed() > KEEPALIVE_EVERY {
                self.progress.note_steady_connection();
            }
            std::thread::sleep(ASK_EVERY);
            if self.progress.applied() < self.progress.sent() || asked.elapsed() > KEEPALIVE_EVERY {
                asked = Instant::now();
                connection.send(&protocol::keepalive(self.progress.sent()))?;
            }
        }
        Ok(())
    }
}

/// A connection that three threads use. It ends for all when it ends for one.
struct Connection<'a> {
    stream: &'a UnixStream,
    writing: Mutex<()>,
    is_open: AtomicBool,
}

impl Connection<'_> {
    fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    fn send(&self, message: &[u8]) -> io::Result<()> {
        let _writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        { self.stream }.write_all(message)
    }

    fn end_after(&self, _outcome: io::Result<()>) {
        self.is_open.store(false, Ordering::Relaxed);
        let _ = self.stream.shutdown(Shutdown::Both);
    }
}
