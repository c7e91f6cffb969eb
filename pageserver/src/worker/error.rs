//! Errors of the redo worker.

use super::PageTag;
use ironpage_layout::Major;
use std::path::PathBuf;
use std::time::Duration;

/// Why redo failed. The error concerns one page, or the worker's program.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum WorkerError {
    #[error("redo worker: cannot {what} {}: {error}", path.display())]
    File { what: &'static str, path: PathBuf, error: String },
    #[error("{} is not an ELF file with a build id: {way_out}", path.display())]
    NoBuildId { path: PathBuf, way_out: &'static str },
    #[error(
        "{} is PostgreSQL {found}; Ironpage supports {}: give the directory of one of them as --postgres-bindir",
        path.display(),
        Major::all_in_words()
    )]
    Version { path: PathBuf, found: String },
    #[error(
        "{} does not exist: give the directory of PostgreSQL's programs as --postgres-bindir (pg_config --bindir says which)",
        path.display()
    )]
    NoPostgres { path: PathBuf },
    #[error("{} does not exist: build it (./dev build), and give it or the one beside it as --redo-library", path.display())]
    NoLibrary { path: PathBuf },
    #[error(
        "the pageserver cannot find PostgreSQL {0}, which replays some of its WAL records: install postgresql-{0}. If its programs \
         are in an unusual place, add that to the PATH and run `ironpage restart`, or name it in --more-postgres-bindirs"
    )]
    NotInstalled(Major),
    #[error("redo worker {program} does not start: {error}")]
    Start { program: String, error: String },
    #[error(
        "redo worker {program} ended before its first answer ({status}): \
         check that redo.so was built for this postgres (make -C pageserver/redo-worker); it says why on stderr"
    )]
    Unusable { program: String, status: String },
    #[error("{page}: redo of {record} failed: {message}")]
    Redo { page: PageTag, record: String, message: String },
    #[error("{page}: {record} found the page uninitialised: a base image or an earlier record is missing")]
    Invalid { page: PageTag, record: String },
    #[error("{page}: {records} ended the redo worker ({status})")]
    Died { page: PageTag, records: String, status: String },
    #[error("{page}: {records} took the redo worker more than {after:?}; it was killed")]
    Timeout { page: PageTag, records: String, after: Duration },
    #[error("{page}: {record} has {bytes} bytes, more than the redo worker takes")]
    RecordTooLong { page: PageTag, record: String, bytes: usize },
    #[error("redo worker: its answer makes no sense")]
    BadReply,
    #[error("redo worker: stopped, the pageserver is going down")]
    Stopped,
}

impl WorkerError {
    /// Whether another process may succeed. If a process died, nobody can tell whether the record or a lack of memory was the
    /// cause.
    pub fn may_pass(&self) -> bool {
        matches!(
            self,
            WorkerError::Start { .. }
                | WorkerError::NotInstalled(_)
                | WorkerError::NoLibrary { .. }
                | WorkerError::File { .. }
                | WorkerError::Unusable { .. }
                | WorkerError::Died { .. }
                | WorkerError::Timeout { .. }
                | WorkerError::BadReply
        )
    }
}
