//! A queue from any thread to the one task of a core that empties it.

use super::primitives::{AtomicBool, Ordering, SegQueue};
use std::future::poll_fn;
use std::sync::OnceLock;
use std::task::{Poll, Waker};

/// Neighbours in an array must not share a cache line.
#[repr(align(128))]
pub(super) struct Inbox<T> {
    queue: SegQueue<T>,
    /// The waker of the task. It never changes, so senders need no lock for it.
    waker: OnceLock<Waker>,
    /// Whether the waker is set. Both sides use a read-modify-write, so either the sender sees the waker, or the task sees the
    /// item.
    is_open: AtomicBool,
}

impl<T> Inbox<T> {
    pub fn new() -> Self {
        Self { queue: SegQueue::new(), waker: OnceLock::new(), is_open: AtomicBool::new(false) }
    }

    pub fn push(&self, item: T) {
        self.queue.push(item);
        self.wake();
    }

    /// Wakes the task, unless it has not run yet.
    pub fn wake(&self) {
        if self.is_open.fetch_or(false, Ordering::AcqRel) {
            self.waker.get().expect("the waker is set first").wake_by_ref();
        }
    }

    /// Waits for the oldest item. Only one task may ever call this.
    pub async fn next(&self) -> T {
        poll_fn(|cx| {
            if self.waker.get().is_none() {
                self.waker.get_or_init(|| cx.waker().clone());
                self.is_open.swap(true, Ordering::AcqRel);
            }
            self.queue.pop().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    pub fn clear(&self) {
        while self.queue.pop().is_some() {}
    }
}
