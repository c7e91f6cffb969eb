//! Queues and events between the tasks of one core, and the [`doorbell`] through which other threads reach it. All except the
//! doorbell use `Rc` and need no atomic operations. The code that several threads share is also tested with loom (`model`).

mod channel;
pub mod doorbell;
pub(crate) mod mailbox;
mod notify;
mod oneshot;
mod permits;
pub(crate) mod primitives;
mod watch;

pub use channel::{Receiver, SendError, Sender, TrySendError, channel};
pub use doorbell::doorbell;
pub use notify::{Notified, Notify};
pub use oneshot::{OneReceiver, OneSender, oneshot};
pub use permits::{Permit, Permits};
pub use watch::Watch;

// Loom switches stacks by hand, which Miri does not support.
#[cfg(all(test, not(miri)))]
mod model;
#[cfg(test)]
mod tests;
