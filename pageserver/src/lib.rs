//! The daemon that serves any page at any LSN.
//!
//! `receiver` reads committed WAL from the safekeepers into a `timeline`. The timeline's `ingest` splits it into versions of
//! keys, and puts them into a `store`: `memory` layers in front of `layers` on disk. `service` answers endpoints and the command
//! line. `reconstruct` builds pages from their versions in the store, natively or with the redo `worker`, a stock Postgres in a
//! sandbox. `mirror` keeps a copy of everything in the bucket, from which `recovery` fills an empty directory. `room`
//! evicts layers and limits writes, so that no disk fills up. `meter` records what each timeline stores and writes.
//! `scrub` reads the layers and the bucket's objects, and repairs damage.
//! `placement` says which tenants belong here and moves them, if a cluster has several pageservers.
//!
//! The first core runs all of this. Other cores decode WAL, hold pages in memory, answer reads, flush and compact: see
//! `store::parts` and `timeline::parts`. Cores only exchange messages, so nothing is locked.

pub mod api;
pub mod branches;
pub mod clean_stops;
pub mod daemon;
pub mod fault;
pub mod ingest;
pub mod layers;
pub mod memory;
pub mod metadata;
pub mod meter;
pub mod mirror;
pub mod page;
pub mod placement;
pub mod planted;
pub mod pool;
pub mod receiver;
pub mod reconstruct;
pub mod recovery;
pub mod room;
mod scope;
pub mod scrub;
pub mod service;
pub mod store;
pub mod timeline;
mod unanswered;
pub mod worker;
