//! The formats of Postgres: WAL, pg_control, pages, SLRUs. Reading never panics, whatever the bytes.

pub mod bytes;
pub mod checksum;
pub mod collation;
pub mod control;
pub mod logical_message;
pub mod mask;
pub mod page;
pub mod replication_origin;
pub mod rmgr;
pub mod settings;
pub mod slru;
pub mod version;
pub mod wal;
pub mod xact;
