//! Limits the connections whose clients have not said yet who they are.
//!
//! A plain limit would let idle connections keep everybody else out. So if all slots are taken, the oldest connection must go.
//! A real client needs a few milliseconds, and is long past this stage by then.

use ironpage_io::futures::{First, race};
use ironpage_io::sync::Notify;
use ironpage_io::time::{Instant, now, sleep_until};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Slots for each listener. A connection in its TLS handshake can occupy about 80 KiB.
pub const UNAUTHENTICATED_MAX: usize = 512;
/// No connection is closed sooner. Further ones wait in the kernel meanwhile.
const GRACE: Duration = Duration::from_millis(100);

/// Number of connections that were closed to make room.
pub(crate) static EVICTED: AtomicU64 = AtomicU64::new(0);

pub struct Unauthenticated {
    slots: Rc<Slots>,
    max: usize,
    last: Cell<u64>,
}

/// By the order of arrival.
type Slots = RefCell<BTreeMap<u64, (Instant, Rc<Notify>)>>;

/// A slot, which is free again when this is dropped.
pub struct UnauthenticatedSlot {
    slots: Rc<Slots>,
    number: u64,
    evicted: Rc<Notify>,
    has_left: Cell<bool>,
}

impl Unauthenticated {
    pub fn new(max: usize) -> Unauthenticated {
        Unauthenticated { slots: Rc::default(), max, last: Cell::new(0) }
    }

    /// Takes a slot for a connection that was just accepted.
    pub async fn enter(&self) -> UnauthenticatedSlot {
        while let Some(since) = self.oldest_if_full() {
            if now() < since + GRACE {
                sleep_until(since + GRACE).await;
            } else if let Some((_, (_, evicted))) = self.slots.borrow_mut().pop_first() {
                EVICTED.fetch_add(1, Ordering::Relaxed);
                evicted.notify_all();
            }
        }
        let (number, evicted) = (self.last.get() + 1, Rc::new(Notify::new()));
        self.last.set(number);
        self.slots.borrow_mut().insert(number, (now(), evicted.clone()));
        UnauthenticatedSlot { slots: self.slots.clone(), number, evicted, has_left: Cell::new(false) }
    }

    fn oldest_if_full(&self) -> Option<Instant> {
        let slots = self.slots.borrow();
        slots.values().next().filter(|_| slots.len() >= self.max).map(|(since, _)| *since)
    }
}

impl UnauthenticatedSlot {
    /// Runs `work`. `None` if the connection must make room first.
    pub async fn unless_evicted<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let evicted = async {
            while self.has_left.get() || self.slots.borrow().contains_key(&self.number) {
                self.evicted.notified().await;
            }
        };
        match race(work, evicted).await {
            First::Left(done) => Some(done),
            First::Right(()) => None,
        }
    }

    /// Frees the slot, because the client is known now.
    pub fn leave(&self) {
        self.has_left.set(true);
        self.slots.borrow_mut().remove(&self.number);
    }
}

impl Drop for UnauthenticatedSlot {
    fn drop(&mut self) {
        self.leave();
    }
}
