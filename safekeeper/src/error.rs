//! What can go wrong in a safekeeper, and what the other side of a connection is told about it.

use ironpage_daemon::frames::FrameError;
use ironpage_daemon::lock::LockError;
use ironpage_io::IoError;
use ironpage_layout::members::Revision;
use ironpage_layout::postgres::wal::WalError;
use ironpage_layout::wire::{ErrorCode, RemoteError, WireError};
use ironpage_layout::{Lsn, NodeId, TenantId, Term, TimelineId};
use std::path::PathBuf;

pub type Result<T> = std::result::Result<T, Error>;

/// Says what was attempted, on what, and what to do. Cheap enough to clone: a stopped timeline tells everybody why.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error("safekeeper has no timeline {timeline} of tenant {tenant}: create it, or check the ids")]
    NotFound { tenant: TenantId, timeline: TimelineId },
    #[error("timeline {timeline} was deleted")]
    Deleted { timeline: TimelineId },
    #[error(
        "timeline {timeline} has moved away from this safekeeper (revision {revision} of its members): read the branch's members again"
    )]
    Left { timeline: TimelineId, revision: Revision },
    #[error("timeline {timeline} has not been copied to this safekeeper: {why}")]
    NotCopied { timeline: TimelineId, why: String },
    #[error("the address of safekeeper {node} is not known: add {node}=HOST:PORT to --peers")]
    NoAddress { node: NodeId },
    #[error("safekeeper {found} answers at {address}, not safekeeper {expected}: check --peers and the safekeeper list")]
    OtherPeer { address: String, expected: NodeId, found: NodeId },
    #[error("{copies} timelines wait to be copied, no more at once: try again")]
    TooManyCopies { copies: usize },
    #[error("data directory {} is missing or empty, although safekeeper {node} has run before: mount its disk, or if that is lost, run `ironpage safekeeper replace {node}`", dir.display())]
    EmptyDisk { dir: PathBuf, node: NodeId },
    #[error("data directory {} was removed, emptied or exchanged while safekeeper {node} ran: put its disk back, or {}", dir.display(), replaced(Some(*node)))]
    Vanished { dir: PathBuf, node: NodeId },
    #[error("{} is damaged, or of a later release: {}", path.display(), replaced(Some(*node)))]
    DamagedIdentity { path: PathBuf, node: NodeId },
    /// The disk is outdated, or that of another safekeeper. The text is that of the file `refused`.
    #[error("{text}")]
    Refused { text: String },
    #[error(
        "safekeeper {node} waits for one of its --peers to confirm that its disk is current: start one, or if all are lost for good, restart it without them"
    )]
    NotAdmitted { node: NodeId },
    #[error("timeline {timeline} exists with another {property}")]
    Exists { timeline: TimelineId, property: &'static str },
    #[error("timeline {timeline} belongs to system identifier {ours}, not {theirs}: this is another Postgres cluster")]
    OtherSystem { timeline: TimelineId, ours: u64, theirs: u64 },
    #[error(transparent)]
    PostgresVersion(#[from] ironpage_layout::postgres::version::Unsupported),
    #[error("timeline {timeline} cannot be created: {why}")]
    BadCreate { timeline: TimelineId, why: &'static str },
    #[error("control file {}: {why}; {}", path.display(), replaced(None))]
    DamagedControl { path: PathBuf, why: String },
    #[error("WAL of timeline {timeline} in {}: {why}", dir.display())]
    DamagedWal { timeline: TimelineId, dir: PathBuf, why: String },
    #[error("timeline {timeline}: WAL that does not decode was refused: {error}")]
    BadWal { timeline: TimelineId, error: WalError },
    #[error("timeline {timeline}: a record should stand at {at}, but zeros do: refused")]
    ZeroWal { timeline: TimelineId, at: Lsn },
    /// A write or flush failed: nothing more is acknowledged until a restart has looked at what is on disk.
    #[error(
        "timeline {timeline} stopped, nothing more is acknowledged: {error}; free space and restart this safekeeper, or if its disk is broken, {}",
        replaced(None)
    )]
    Stopped { timeline: TimelineId, error: IoError },
    /// Nothing is broken, and no flushed WAL was lost.
    #[error(
        "timeline {timeline}: nothing more is acknowledged until the disk has space: {error}; \
         free space, and it goes on by itself"
    )]
    NoRoom { timeline: TimelineId, error: IoError },
    #[error("{0}")]
    Io(#[from] IoError),
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("{0}")]
    Lock(#[from] std::sync::Arc<LockError>),
    #[error("{0}")]
    Consensus(#[from] ironpage_consensus::Error),
    #[error("{0}")]
    Malformed(#[from] WireError),
    #[error("a higher term is known: {known}, this is {asked}")]
    Fenced { known: Term, asked: Term },
    #[error("uncommitted WAL is only for followers of term {asked}, which is not accepted here yet (term {known})")]
    NotAccepted { known: Term, asked: Term },
    #[error("WAL from {asked} is not here: this safekeeper holds {start} to {end}")]
    OutOfRange { asked: Lsn, start: Lsn, end: Lsn },
    #[error("{what} is not allowed on this connection")]
    NotAllowed { what: String },
    #[error("{connections} connections are open, no more are taken")]
    TooManyConnections { connections: usize },
    #[error("{creations} timelines are being created, no more at once: try again")]
    TooManyCreations { creations: usize },
    #[error("this is a safekeeper: it does not serve pages; check the address")]
    WrongRole,
    /// Anybody who reaches the port can cause this.
    #[error("no valid hello: {0}")]
    Stranger(String),
    #[error("the connection is being closed")]
    Closed,
    #[error("the daemon is stopping")]
    Stopping,
    #[error("cannot listen on {address}: {error}; stop what uses the port, or choose another --listen")]
    Listen { address: String, error: IoError },
    #[error(transparent)]
    Model(#[from] ironpage_io::sched::model::ModelError),
    #[error("{0}")]
    Core(String),
}

/// Says what to do with a safekeeper whose files cannot be trusted. An empty directory or an older copy would have forgotten votes
/// and acknowledged WAL, and an election that counts this safekeeper could miss commits. A replacement has another id.
pub fn replaced(node: Option<NodeId>) -> String {
    match node {
        Some(node) => format!("replace this safekeeper with `ironpage safekeeper replace {node}`"),
        None => "replace this safekeeper with `ironpage safekeeper replace N`, where N is its id".to_string(),
    }
}

impl Error {
    /// Whether the error only says that the timeline is not here. That is normal while members change, and before a first write.
    pub fn is_absence(&self) -> bool {
        matches!(self, Error::NotFound { .. } | Error::Deleted { .. } | Error::NotCopied { .. })
    }

    /// Whether a file that should be here is wrong, unreadable, too short or missing.
    pub fn is_damage(&self) -> bool {
        match self {
            Error::DamagedControl { .. } | Error::DamagedWal { .. } => true,
            Error::Io(error) | Error::Stopped { error, .. } => {
                error.is_damage() || error.is_not_found() || matches!(error, IoError::UnexpectedEof { .. })
            }
            _ => false,
        }
    }

    /// The `Error` frame for the client, or `None` if the connection itself has failed.
    pub fn to_remote(&self) -> Option<RemoteError> {
        let code = match self {
            Error::NotFound { .. } | Error::Deleted { .. } | Error::NotCopied { .. } => ErrorCode::NotFound,
            Error::Exists { .. } => ErrorCode::Exists,
            Error::OtherSystem { .. } | Error::WrongRole | Error::Left { .. } | Error::OtherPeer { .. } => ErrorCode::Refused,
            Error::PostgresVersion(_) => ErrorCode::Unsupported,
            Error::DamagedControl { .. } | Error::DamagedWal { .. } | Error::BadWal { .. } | Error::ZeroWal { .. } => {
                ErrorCode::Corrupt
            }
            Error::Stopped { .. } | Error::NoRoom { .. } | Error::Io(_) | Error::Lock(_) => ErrorCode::Storage,
            Error::Frame(error) => return error.reply(),
            Error::Closed
            | Error::Stranger(_)
            | Error::EmptyDisk { .. }
            | Error::Vanished { .. }
            | Error::DamagedIdentity { .. }
            | Error::Refused { .. }
            | Error::Listen { .. }
            | Error::Model(_)
            | Error::Core(_) => return None,
            Error::Consensus(_) | Error::Malformed(_) | Error::NotAllowed { .. } | Error::BadCreate { .. } => ErrorCode::Protocol,
            Error::Fenced { .. } => ErrorCode::Fenced,
            Error::OutOfRange { .. } => ErrorCode::OutOfRange,
            Error::NotAccepted { .. }
            | Error::NotAdmitted { .. }
            | Error::NoAddress { .. }
            | Error::TooManyCopies { .. }
            | Error::TooManyConnections { .. }
            | Error::TooManyCreations { .. }
            | Error::Stopping => ErrorCode::Unavailable,
        };
        Some(RemoteError { code, message: self.to_string() })
    }
}
