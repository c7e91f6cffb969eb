//! A timeline that nobody uses parks its receiver, which then has no connection to a safekeeper (docs/decisions/0023).

use super::Timeline;
use std::rc::Rc;

/// An endpoint's connection. The receiver does not park while one exists.
pub struct Connected(Rc<Timeline>);

impl Timeline {
    pub fn connect(self: &Rc<Timeline>) -> Connected {
        self.connections.update(|count| count + 1);
        self.unpark();
        Connected(self.clone())
    }

    pub fn is_connected(&self) -> bool {
        self.connections.get() > 0
    }

    /// Whether no endpoint is connected, and all WAL that is known to be committed is ingested.
    pub fn may_park(&self) -> bool {
        self.connections.get() == 0 && self.store.last_record_lsn() >= self.committed_lsn()
    }

    /// Returns when the receiver is needed again.
    pub async fn park(&self) {
        self.is_parked.set(true);
        while self.is_parked.get() {
            self.receiver_woken().await;
        }
    }

    pub fn is_parked(&self) -> bool {
        self.is_parked.get()
    }

    pub fn unpark(&self) {
        if self.is_parked.get() {
            self.wake_receiver();
        }
    }
}

impl Drop for Connected {
    fn drop(&mut self) {
        self.0.connections.update(|count| count - 1);
    }
}
