//! What a supervisor tells about its endpoint: metrics and traces. docs/operations/monitoring.md says how to use them.
//!
//! The extension sends `report`s over a socket that Postgres inherits. The `listener` answers scrapes with a `page`, also while
//! Postgres is down. Nothing here may keep an endpoint from starting, so every failure is a warning.

mod listener;
mod page;
mod report;

use crate::log::{self, Level};
use crate::replica::Progress;
use crate::specification::Specification;
use crate::state::Phase;
use crate::sys;
use ironpage_layout::TimelineId;
use ironpage_telemetry::traces;
use report::{Message, Numbers};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// What a scrape shows.
struct Observed {
    endpoint: Specification,
    phase: Phase,
    /// How often this supervisor has started Postgres.
    starts: u64,
    /// The last report of the present Postgres, and when it came.
    numbers: Option<(Numbers, Instant)>,
    replica: Option<Arc<Progress>>,
}

#[derive(Clone)]
pub struct Monitor(Arc<Mutex<Observed>>);

impl Monitor {
    /// Serves the endpoint's metrics until this process ends.
    pub fn start(endpoint: &Specification) -> Monitor {
        let observed = Observed { endpoint: endpoint.clone(), phase: Phase::Starting, starts: 0, numbers: None, replica: None };
        let monitor = Monitor(Arc::new(Mutex::new(observed)));
        let (serving, endpoint) = (monitor.clone(), endpoint.clone());
        let serve = move || listener::serve(&endpoint, &|credentials| page::text(&serving.observed(), credentials));
        if let Err(error) = std::thread::Builder::new().name("metrics".into()).spawn(serve) {
            log::write(Level::Warn, &format!("this endpoint has no metrics: cannot start a thread: {error}"));
        }
        monitor
    }

    fn observed(&self) -> MutexGuard<'_, Observed> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn note(&self, phase: Phase) {
        self.observed().phase = phase;
    }

    /// Call this after [`Monitor::link`].
    pub(crate) fn show_replica(&self, progress: &Arc<Progress>) {
        self.observed().replica = Some(progress.clone());
    }

    /// The safekeepers that the last report calls unconnected.
    pub fn unconnected(&self) -> Vec<SocketAddr> {
        let observed = self.observed();
        let safekeepers = observed.numbers.iter().flat_map(|(numbers, _)| &numbers.safekeepers);
        safekeepers.filter(|(_, it)| !it.is_connected).filter_map(|(address, _)| address.parse().ok()).collect()
    }

    /// The time that read leases of the present Postgres have covered, with the rest of the last one. `None` if it has had none.
    pub fn leased(&self) -> Option<Duration> {
        let micros = *self.observed().numbers.as_ref()?.0.values.get("leased_us")?;
        (micros > 0).then(|| Duration::from_micros(micros))
    }

    /// Prepares for the reports of the Postgres that is about to start on `timeline`.
    pub fn link(&self, endpoint: &Specification, timeline: TimelineId) -> Link {
        traces::export_to(endpoint.collector.as_ref(), "ironpage-endpoint");
        let mut observed = self.observed();
        *observed = Observed {
            endpoint: endpoint.clone(),
            phase: observed.phase,
            starts: observed.starts + 1,
            numbers: None,
            replica: None,
        };
        let (monitor, start, name) = (self.clone(), observed.starts, endpoint.name.clone());
        let socket = sys::message_pair().and_then(|(ours, theirs)| {
            let receive = move || monitor.receive(&ours, start, (&name, timeline));
            std::thread::Builder::new().name("reports".into()).spawn(receive).map(|_| theirs)
        });
        let warn = |error: &io::Error| log::write(Level::Warn, &format!("Postgres cannot report its metrics: {error}"));
        let settings = [
            format!("ironpage.log_format={}", endpoint.log_format),
            format!("ironpage.tracing={}", endpoint.collector.is_some()),
            format!("ironpage.report_socket={}", socket.as_ref().map_or(-1, AsRawFd::as_raw_fd)),
        ];
        Link { socket: socket.inspect_err(warn).ok(), settings }
    }

    /// Takes in the messages of one start, until all its processes have ended.
    fn receive(&self, socket: &UnixDatagram, start: u64, (name, timeline): (&str, TimelineId)) {
        let mut bytes = vec![0; report::BYTES_MAX + 1];
        loop {
            let length = match socket.recv(&mut bytes) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Ok(0) | Err(_) => return,
                Ok(length) => length,
            };
            match Message::parse(&bytes[..length]) {
                Some(Message::Numbers(numbers)) => {
                    let mut observed = self.observed();
                    if observed.starts == start {
                        observed.numbers = Some((numbers, Instant::now()));
                    }
                }
                Some(Message::Statement(statement)) => traces::record(|| statement.span(name, timeline)),
                None => {}
            }
        }
    }
}

/// Postgres's end of the connection to the [`Monitor`].
pub struct Link {
    socket: Option<OwnedFd>,
    settings: [String; 3],
}

impl Link {
    /// Call this after [`sys::in_own_session`], which would close the socket.
    pub fn hand_to(self, postgres: &mut Command) {
        postgres.args(self.settings.iter().flat_map(|setting| ["-c", setting]));
        if let Some(socket) = self.socket {
            sys::inherits(postgres, socket);
        }
    }
}
