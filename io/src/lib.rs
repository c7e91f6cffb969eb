//! One io_uring per core: executor, direct file I/O, sockets and timers. In the daemons, only this crate talks to the kernel.
//!
//! [`run`] turns the calling thread into a core: a single-threaded executor on top of one [`driver::Driver`]. Everything that a
//! task awaits becomes an operation in the core's slab. The slab owns the buffer and the file until the kernel's last completion.
//! So dropping a future never frees memory that the kernel may still write to.
//!
//! - [`driver`]: the interface to the ring or the simulator, which submit operations, reap completions, tell the time and draw
//!   random numbers. All code above it is the same for both.
//! - [`executor`]: tasks, the operation slab, timers, and the start and end of a core.
//! - [`cores`]: the other cores of a daemon, and messages to them.
//! - [`metrics`]: queue depths, latencies, and tasks that hold their core for too long.
//! - [`sched`]: decides which file operation begins next.
//! - [`fs`], [`net`], [`process`], [`signal`], [`time`], [`backoff`]: what tasks use.
//! - [`sync`]: queues and events between the tasks of a core, and the doorbell for other threads. [`futures`]: several at once in one
//!   task.
//! - [`buf`]: page-aligned buffers for direct I/O. [`collections`]: hash tables without random numbers.
//! - `memory`: makes an idle daemon give its free memory back.
//!
//! Invariant: tasks never leave their core. Only the messages of [`cores`], [`sync::doorbell`]s and wakers cross threads.

// In this crate, std's blocking calls are the implementation and not a mistake.
#![allow(clippy::disallowed_methods)]

pub mod backoff;
pub mod buf;
pub mod collections;
pub mod cores;
pub mod driver;
mod error;
pub mod executor;
pub mod fs;
pub mod futures;
mod memory;
pub mod metrics;
pub mod net;
pub mod process;
pub mod sched;
pub mod signal;
pub mod sync;
pub mod time;

pub use buf::IoBuf;
pub use error::{Errno, Error, IoError};
pub use executor::{Aborted, Config, JoinHandle, open_files_max, random, run, run_on, run_with, spawn, spawn_named, yield_now};
