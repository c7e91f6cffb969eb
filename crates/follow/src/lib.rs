//! Follow mode: copies a stock Postgres elsewhere, the source, by a base backup, and then follows its WAL.
//!
//! ```text
//! source ── BASE_BACKUP ──> backup/ ──────> pageserver     once, as of the backup's redo position S
//! source ── WAL from S on, from a slot ──> stream ──> log ──> leader ──> safekeepers ──> pageserver
//!        <── slot moves to commit_lsn ────────────────────────┘
//! ```
//!
//! The follower is the proposer of its timeline: WAL is committed once a quorum has it. The slot at the source only
//! moves forward over committed WAL, and keeps the rest, so the follower can be killed at any time.
//!
//! Besides that, `verify` compares the source's own files with the pages that its WAL gives.
// This crate blocks, and no simulator runs it: it is not part of a daemon.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod backup;
pub mod checksums;
pub mod config;
pub mod error;
pub mod follower;
pub mod import;
pub mod lag;
pub mod leader;
pub mod lineage;
pub mod locale;
pub mod log;
pub mod members;
pub mod metadata;
pub mod pq;
pub mod progress;
pub mod settings;
pub mod slot;
pub mod source;
pub mod state;
pub mod stream;
pub mod suitability;
pub mod verify;
pub mod wal;

pub use error::{Error, Result};
