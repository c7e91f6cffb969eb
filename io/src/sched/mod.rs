//! Decides which file operation may use the disk next.
//!
//! Every file operation has a [`Class`] and passes through the [`Scheduler`] of its core. The scheduler is a state machine that
//! knows neither files nor drivers: it takes operations and the time, and returns the operations that may begin. So the ring and
//! the simulator run the same code, and tests check its promises on their own clock.
//!
//! - **WAL** always begins at once. No operation of another class goes before it.
//! - **Page reads** come next, as many at once as the device can make use of.
//! - **Background** operations (flush, compaction, scrub) share the device time that a token bucket lets through. Each class has
//!   a weight, so that none starves. While there are page reads or WAL, the bucket is small and few pieces are in flight at a
//!   time. The scheduler learns how much to let through from how long the reads take: as much as keeps their 99th percentile
//!   within twice the value without background ([`model`] has that value).
//!
//! Data that background operations write is flushed as they go ([`FLUSH_EVERY`]).
//!
//! Queues are bounded. An operation is only created once the queue of its class has room. Code that must not wait asks
//! [`try_room`].
//!
//! All of this holds for a daemon as a whole. Its cores have one budget, learn and pause together, and divide the depth of page
//! reads among them. `cores::disk` carries what the schedulers must know of each other.

pub(crate) mod baseline;
mod bucket;
mod class;
pub(crate) mod learner;
pub mod model;
mod scheduler;

pub use class::{Class, Kind};
pub use model::DeviceModel;
pub(crate) use scheduler::shared;
pub use scheduler::{Request, Scheduler, Ticket};

pub use crate::executor::room::{QueueFull, room, try_room};

/// Bytes that the background operations of a daemon write, in total, before they are flushed. A device with a volatile cache does
/// little else while it flushes, and the flush of the next commit includes everything that is in the cache. On virtual disks that
/// the host caches in memory, reads and commits have stalled for 0.4 s. If there is nothing to flush, these flushes cost nothing.
pub const FLUSH_EVERY: u64 = 8 << 20;

#[cfg(test)]
mod tests;
