//! Every byte layout of Ironpage, and nothing else: no I/O, no clock, no async.
//!
//! `postgres` reads the formats of Postgres (pages, WAL, pg_control). `key` and `value` define what a pageserver stores, `file`
//! the files of a data directory that belong to a branch, `layer` is the pageserver's file format, `metadata` the journal of tenants
//! and branches, `bundle` what a clean stop keeps, `bucket` the objects in a bucket, `members` sets of safekeepers, and `wire` has
//! the frames that the processes exchange.

pub mod bucket;
pub mod bundle;
pub mod crc;
pub mod file;
pub mod history;
pub mod id;
pub mod key;
pub mod layer;
pub mod lsn;
pub mod members;
pub mod metadata;
pub mod postgres;
pub mod rel;
pub mod value;
pub mod wire;

pub use id::{ClusterId, NodeId, Slot, TenantId, Term, TimelineId};
pub use key::{Key, KeyKind};
pub use lsn::Lsn;
pub use postgres::version::Major;
pub use rel::{BlockNumber, Fork, Oid, RelTag};
pub use value::Value;
