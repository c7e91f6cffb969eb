//! What one core knows of its traffic with another. A state machine without queues or threads.

use std::collections::VecDeque;

/// Bytes that a core may have sent to another one, which has not taken them yet. A sender that waits for room exceeds this by at
/// most what it sends between two waits.
pub const QUEUE_BYTES_MAX: usize = 1 << 20;
/// Bytes that a core may reserve for replies from another one. A larger reply is allowed if it is the only one.
pub const REPLY_BYTES_MAX: usize = 8 << 20;
/// A batch of this size is sent before the end of the turn, so that the receiver can work meanwhile.
const BATCH_BYTES: usize = 64 << 10;
/// The receiver reports what it has taken with its own next batch. From this much on, it sends a batch only for that.
const REPORTED_BYTES: usize = QUEUE_BYTES_MAX / 4;

/// Messages from one core to another.
pub(super) struct Batch<M> {
    pub messages: Vec<M>,
    pub bytes: usize,
    /// Bytes that the sender has taken from the receiver since its last batch.
    pub taken: usize,
}

pub(super) struct Link<M> {
    next: Batch<M>,
    /// Bytes of the next batch, and of all that were sent and not reported as taken.
    queued: usize,
    /// Number of messages in the next batch that can wait for others, and their bytes.
    patient: (usize, usize),
    reserved: usize,
    /// The tickets of the requests that wait for a reservation, oldest first.
    waiting: VecDeque<u64>,
}

impl<M> Link<M> {
    pub fn new() -> Link<M> {
        Link {
            next: Batch { messages: Vec::new(), bytes: 0, taken: 0 },
            queued: 0,
            patient: (0, 0),
            reserved: 0,
            waiting: VecDeque::new(),
        }
    }

    pub fn push(&mut self, bytes: usize, message: M) {
        self.next.messages.push(message);
        self.next.bytes += bytes;
        self.queued += bytes;
    }

    /// Adds a message that is no reason to send a batch, until such messages fill one. It takes no room in the queue.
    pub fn push_patient(&mut self, bytes: usize, message: M) {
        self.next.messages.push(message);
        self.patient = (self.patient.0 + 1, self.patient.1 + bytes);
    }

    pub fn has_room(&self) -> bool {
        self.queued < QUEUE_BYTES_MAX
    }

    pub fn is_batch_full(&self) -> bool {
        self.next.bytes >= BATCH_BYTES
    }

    /// The batch to send, if there is a reason to send one.
    pub fn take_batch(&mut self) -> Option<Batch<M>> {
        let is_due =
            self.next.messages.len() > self.patient.0 || self.patient.1 >= BATCH_BYTES || self.next.taken >= REPORTED_BYTES;
        is_due.then(|| self.take_all())
    }

    pub fn take_all(&mut self) -> Batch<M> {
        self.patient = (0, 0);
        std::mem::replace(&mut self.next, Batch { messages: Vec::new(), bytes: 0, taken: 0 })
    }

    /// Accounts for a batch from the other core.
    pub fn received(&mut self, batch: &Batch<M>) {
        self.next.taken += batch.bytes;
        self.queued -= batch.taken;
    }

    /// Reserves if there is space, and if no request has waited longer. `ticket` is the one with which this request waits.
    pub fn try_reserve(&mut self, bytes: usize, ticket: Option<u64>) -> bool {
        let is_granted = self.waiting.front().copied() == ticket
            && (self.reserved == 0 || self.reserved.saturating_add(bytes) <= REPLY_BYTES_MAX);
        self.reserved += if is_granted { bytes } else { 0 };
        is_granted
    }

    pub fn begin_waiting(&mut self, ticket: u64) {
        self.waiting.push_back(ticket);
    }

    pub fn end_waiting(&mut self, ticket: u64) {
        self.waiting.retain(|waiting| *waiting != ticket);
    }

    /// Gives back a reservation. Returns whether any request waits.
    pub fn release(&mut self, bytes: usize) -> bool {
        self.reserved -= bytes;
        !self.waiting.is_empty()
    }
}
