//! The cores of a daemon, and all communication between them.
//!
//! Cores share no mutable data. A core sends another one a function, which runs there with that core's own data ([`local`]).
//!
//! - Messages from one core to another run in the order in which they were sent. That includes replies. But a reply only
//!   wakes the caller, so later messages may run before the caller continues.
//! - A core collects its messages, and sends them in batches: at the end of its turn, or once a batch is full.
//! - A receiver never waits for anything before it takes a batch. So every queue drains, even if all are full in a cycle.
//! - A sender of much data waits for [`room`]. A request with a large reply first [`reserve`]s space for it.
//!
//! `link` does the accounting, `exchange` moves the batches to each core's `inbox`, `threads` starts and ends the cores, `cpus`
//! pins them, `socket` moves a connection, `kept` lets another core own a value that cannot move, and `helpers` spreads work that
//! any core can do. `disk` is the one exception to messages: the cores' schedulers share a few atomics, so that none has to wait for
//! another core. (The limits of the buffer pools in [`crate::buf`] are shared in the same way.)

mod cpus;
mod disk;
mod exchange;
mod helpers;
mod inbox;
mod kept;
mod link;
mod socket;
#[cfg(test)]
mod tests;
mod threads;

pub(crate) use cpus::unpinned;
pub(crate) use disk::Seat;
#[cfg(test)]
pub(crate) use disk::SharedDisk;
pub(crate) use exchange::Exchange;
pub use exchange::{Call, Reservation};
pub use helpers::on_helper;
pub use kept::Kept;
pub use link::{QUEUE_BYTES_MAX, REPLY_BYTES_MAX};
pub use socket::Socket;
pub use threads::{CORES_MAX, available, start};
pub(crate) use threads::{FILES_PER_CORE, Threads};

use crate::executor::Core;
use crate::sync::primitives;
use std::any::{Any, TypeId};
use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;

/// One of the cores of a daemon. They are numbered from 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct CoreId(u16);

impl CoreId {
    /// The core that runs the daemon's main function.
    pub const FIRST: CoreId = CoreId(0);

    /// The core with this number, which must be below [`count`].
    pub fn of(index: usize) -> CoreId {
        assert!(index < CORES_MAX, "there is no core {index}");
        CoreId(index as u16)
    }

    /// The core with this number, counted around: after the last core comes the first again.
    pub fn nth(number: usize) -> CoreId {
        CoreId((number % count()) as u16)
    }

    /// For tests that run no cores.
    #[cfg(test)]
    pub(crate) fn of_test(number: usize) -> CoreId {
        CoreId(number as u16)
    }

    pub fn index(self) -> usize {
        self.0.into()
    }

    pub fn is_current(self) -> bool {
        self == current()
    }
}

impl fmt::Display for CoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The core on which the caller runs.
pub fn current() -> CoreId {
    Core::current().exchange.id()
}

/// Number of cores that the daemon has. It is 1 until [`start`].
pub fn count() -> usize {
    Core::current().exchange.count()
}

pub fn all() -> impl Iterator<Item = CoreId> + Clone + use<> {
    (0..count() as u16).map(CoreId)
}

/// Makes core `to` run `message`, which carries about `bytes` of data. This never waits. Does nothing if the current core is
/// ending, so it may be called in a `Drop`.
pub fn post(to: CoreId, bytes: usize, message: impl FnOnce() + Send + 'static) {
    if let Some(core) = Core::try_current() {
        core.exchange.post(to, bytes, Box::new(message));
    }
}

/// Gives buffers of about `bytes` back to the core that has made them, with a later batch. Each core has its own pool of buffers,
/// which would otherwise drain into those of the others.
pub fn drop_on(owner: CoreId, bytes: usize, buffers: impl Send + 'static) {
    Core::current().exchange.drop_on(owner, bytes, buffers);
}

/// Waits until the queue to core `to` holds less than [`QUEUE_BYTES_MAX`].
pub async fn room(to: CoreId) {
    let core = Core::current();
    core.metrics().room_waits += u64::from(!core.exchange.has_room(to));
    core.exchange.wait_until(|exchange| exchange.has_room(to)).await
}

/// Sends the messages for core `to` at once. They then run there before any message that another core sends in response to
/// something that this core does later.
pub fn send_now(to: CoreId) {
    if let Some(core) = Core::try_current() {
        core.exchange.send(to);
    }
}

/// Makes core `to` run `work`, and returns its result. The request is queued before this returns, and `work` runs up to its first
/// wait before the next message does. It runs to its end even if the returned future is dropped.
///
/// Each waiting task has one reply under way, so small replies need no limit. For large ones, see [`reserve`].
pub fn call<F>(to: CoreId, work: impl FnOnce() -> F + Send + 'static) -> Call<F::Output>
where
    F: Future<Output: Send> + 'static,
{
    Core::current().exchange.call(to, work)
}

/// Runs `work` on each of `cores` at the same time, and returns the results in the same order.
pub fn call_each<F, W, I>(cores: I, work: W) -> impl Future<Output = Vec<F::Output>> + use<F, W, I>
where
    F: Future<Output: Send> + 'static,
    W: FnOnce() -> F + Clone + Send + 'static,
    I: IntoIterator<Item = CoreId>,
{
    let calls: Vec<_> = cores.into_iter().map(|core| call(core, work.clone())).collect();
    async move {
        let mut results = Vec::with_capacity(calls.len());
        for call in calls {
            results.push(call.await);
        }
        results
    }
}

/// Waits until replies of `bytes` more may come from core `from`, and keeps that space until the result is dropped. Requests get
/// space in the order in which they asked.
///
/// Never reserve while serving a call that has a reservation: two cores could then wait for each other. The outer reservation
/// covers the calls that it causes.
pub async fn reserve(from: CoreId, bytes: usize) -> Reservation {
    Core::current().exchange.reserve(from, bytes).await
}

/// The values of one core, by their types.
#[derive(Default)]
pub(crate) struct Locals(RefCell<Vec<(TypeId, Rc<dyn Any>)>>);

impl Locals {
    /// Drops the values, newest first. Returns whether there were any.
    pub(crate) fn clear(&self) -> bool {
        let values = self.0.take();
        let had_any = !values.is_empty();
        values.into_iter().rev().for_each(drop);
        had_any
    }
}

/// Gives the current core a value that messages can find with [`local`]. It replaces an earlier value of the same type, and lives
/// until the core ends.
pub fn set_local<T: 'static>(value: Rc<T>) {
    let core = Core::current();
    let mut values = core.locals.0.borrow_mut();
    let replaced: Vec<_> = values.extract_if(.., |(kind, _)| *kind == TypeId::of::<T>()).collect();
    values.push((TypeId::of::<T>(), value));
    drop(values);
    drop(replaced);
}

/// The current core's value of this type. `None` if it has none, or is ending.
pub fn local<T: 'static>() -> Option<Rc<T>> {
    let core = Core::try_current()?;
    let value = core.locals.0.borrow().iter().find(|(kind, _)| *kind == TypeId::of::<T>())?.1.clone();
    value.downcast().ok()
}

/// Like [`local`], but gives the core the default value if it has none.
pub fn local_or_default<T: Default + 'static>() -> Rc<T> {
    local().unwrap_or_else(|| {
        let value = Rc::<T>::default();
        set_local(value.clone());
        value
    })
}
