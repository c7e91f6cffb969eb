//! Runs endpoints on this machine: each is a stock Postgres on a branch, and its start is an election.
//!
//! A [`Specification`] says what an endpoint is and where its cluster listens; this crate does not care who wrote it. The
//! command line derives it from its `cluster.json`.
//!
//! [`supervisor`] is the process that keeps one Postgres running. It wins a term (`launcher`), fetches a base backup
//! (`basebackup`), writes the data directory (`wal`, `control`, `ticket`), and starts Postgres (`postgres`). A read-only
//! endpoint needs no term: `lease` holds the moment that it shows, and `readonly` writes its data directory. A `replica`
//! has no term either, and follows its branch. All other programs use [`commands`], which speak to the supervisor by signals and through its state file.

// This crate blocks, and no simulator runs it: it is not part of a daemon.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]
// These macros panic once standard output is closed.
#![warn(clippy::print_stdout, clippy::print_stderr)]

pub mod api;
pub mod basebackup;
mod beside;
mod branch_files;
mod branch_watcher;
mod clean_stop;
pub mod commands;
pub mod confine;
mod control;
mod creation;
pub mod detour;
pub mod dump;
pub mod error;
pub mod escape;
mod failure;
pub mod fence;
pub mod files;
mod forks;
pub mod installed;
pub mod interrupts;
mod launcher;
pub mod lease;
mod library;
pub mod log;
mod monitor;
pub mod names;
mod own_settings;
pub mod paths;
pub mod place;
pub mod port;
mod postgres;
pub mod process;
pub mod programs;
pub mod progress;
pub mod random;
mod readonly;
mod replica;
pub mod runs;
mod server;
mod settings;
mod settled;
mod shared_memory;
mod slots;
mod specification;
pub mod state;
pub mod supervisor;
pub mod sys;
mod ticket;
pub mod user;
mod wal;

pub use clean_stop::has_only_copy;
pub use error::{Error, Result};
pub use specification::{Confinement, Point, Remote, Source, Specification, View};
pub use ticket::SUBSCRIPTIONS_MARKER;
