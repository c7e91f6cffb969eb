//! The write-ahead log: its pages, the stream of records on them, and the contents of a record.

mod blank;
pub mod build;
pub mod checkpoint;
pub mod page_header;
pub mod record;
pub mod standby;
pub mod stream;

pub use blank::blank;
pub use checkpoint::{CheckpointWal, CheckpointWalError};
pub use record::{DecodeRecordError, DecodedRecord};
pub use stream::{Next, Record, Verify, WalError, WalStream};

/// SizeOfXLogRecord (access/xlogrecord.h): bytes of the header that starts a record.
pub const RECORD_HEADER_SIZE: usize = 24;

/// Length limit for records. Postgres cannot allocate longer ones (XLogRecordMaxSize, access/xlogrecord.h).
pub const MAX_RECORD_SIZE: u32 = 1020 << 20;
