//! A limit on how many tasks do something at once.

use super::Notify;
use std::cell::Cell;
use std::rc::Rc;

/// A number of permits that the tasks of a core share.
#[derive(Clone)]
pub struct Permits {
    shared: Rc<Shared>,
}

struct Shared {
    free: Cell<usize>,
    freed: Notify,
}

/// Given back when dropped.
pub struct Permit {
    shared: Rc<Shared>,
}

impl Permits {
    pub fn new(count: usize) -> Permits {
        Permits { shared: Rc::new(Shared { free: Cell::new(count), freed: Notify::new() }) }
    }

    /// Waits until a permit is free, and takes it.
    pub async fn take(&self) -> Permit {
        loop {
            let freed = self.shared.freed.notified();
            if self.shared.free.get() > 0 {
                self.shared.free.set(self.shared.free.get() - 1);
                return Permit { shared: self.shared.clone() };
            }
            freed.await;
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.shared.free.set(self.shared.free.get() + 1);
        // Waking all would cost quadratic time when thousands of tenants wait.
        self.shared.freed.notify_one();
    }
}
