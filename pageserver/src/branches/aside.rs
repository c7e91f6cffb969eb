//! Runs background work that may have to wait for the bucket in tasks of its own, so that other timelines get their turns.

use ironpage_io::sync::Permits;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

/// The tasks for one kind of work. Each `K`, such as a timeline, has at most one.
pub(super) struct Aside<K> {
    busy: Rc<RefCell<BTreeSet<K>>>,
    permits: Permits,
}

impl<K: Ord + Copy + 'static> Aside<K> {
    pub fn new(steps_at_once: usize) -> Aside<K> {
        Aside { busy: Rc::default(), permits: Permits::new(steps_at_once) }
    }

    pub fn is_busy(&self, key: K) -> bool {
        self.busy.borrow().contains(&key)
    }

    /// Repeats `step` in the background for as long as it returns true. Does nothing if `key` has a task already.
    pub fn start(&self, key: K, step: impl AsyncFn() -> bool + 'static) {
        if !self.busy.borrow_mut().insert(key) {
            return;
        }
        let (busy, permits) = (self.busy.clone(), self.permits.clone());
        drop(ironpage_io::spawn(async move {
            loop {
                let permit = permits.take().await;
                if !Box::pin(step()).await {
                    break;
                }
                drop(permit);
                // Otherwise this task would take the permit again before any other.
                ironpage_io::yield_now().await;
            }
            busy.borrow_mut().remove(&key);
        }));
    }
}
