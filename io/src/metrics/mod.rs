//! The metrics of a core: queues, latencies and stalls. The core counts them in plain cells, and whoever reports them reads
//! those.

mod daemon;
mod histogram;
mod stall;

use std::time::Duration;

pub use daemon::{CoreSnapshot, snapshot_of_all};
pub use histogram::Histogram;
pub(crate) use stall::{Report, Stalls};
pub use stall::{STALL, Stall, TaskName};

use crate::executor::Core;
use crate::sched::{Class, Ticket};

/// Number of tasks whose stalls are listed in a daemon's status: those with the longest ones.
const STALLED_MAX: usize = 10;

/// Counters of a core.
#[derive(Default)]
pub(crate) struct Metrics {
    classes: [ClassMetrics; Class::COUNT],
    pub(crate) stalls: Stalls,
    pub(crate) turns: u64,
    pub(crate) polls: u64,
    /// Operations that had to wait because the queue of their class was full.
    pub(crate) waits_for_room: u64,
    /// Messages and replies from other cores.
    pub(crate) messages: u64,
    pub(crate) room_waits: u64,
    pub(crate) reply_waits: u64,
}

#[derive(Clone, Default)]
struct ClassMetrics {
    bytes: u64,
    /// Time in the scheduler.
    waited: Histogram,
    /// Time in the device.
    took: Histogram,
}

impl Metrics {
    pub(crate) fn completed(&mut self, ticket: &Ticket, took: Duration) {
        let class = &mut self.classes[ticket.class.index()];
        class.bytes += u64::from(ticket.bytes);
        class.waited.record(ticket.released.saturating_duration_since(ticket.submitted));
        class.took.record(took);
    }
}

/// The metrics of a core, or of all cores of a daemon, at one moment.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Snapshot {
    /// One entry per class, most urgent first.
    pub classes: [ClassSnapshot; Class::COUNT],
    /// Operations of all kinds that the kernel is working on, including those on sockets.
    pub in_flight: u64,
    /// File operations that the driver has no room for yet.
    pub backlog: u64,
    pub tasks: u64,
    pub turns: u64,
    /// How often tasks were polled.
    pub polls: u64,
    pub waits_for_room: u64,
    /// Tasks that held the core for longer than [`STALL`], longest stall first.
    pub stalls: Vec<Stall>,
    /// Thousandths of the device's time that background operations get at the moment.
    pub background_share: u64,
    /// One entry per core. Only [`snapshot_of_all`] fills it.
    pub cores: Vec<CoreSnapshot>,
    /// For each class, the times in the scheduler and in the device. Only [`snapshot_of_all`] fills it.
    pub times: Vec<(Histogram, Histogram)>,
}

/// The file operations of one class. `queued` and `in_flight` are current values, the others count since the start of the core.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct ClassSnapshot {
    pub queued: u64,
    pub in_flight: u64,
    pub operations: u64,
    pub bytes: u64,
    /// 99th percentile of the time in the scheduler.
    pub wait_p99: Duration,
    /// Time in the device.
    pub device_p50: Duration,
    pub device_p99: Duration,
    pub device_max: Duration,
}

/// The current metrics of this thread's core.
pub fn snapshot() -> Snapshot {
    let core = Core::current();
    let mut snapshot = core.snapshot();
    let metrics = core.metrics();
    snapshot.describe(&metrics.classes);
    snapshot.turns = metrics.turns;
    snapshot.polls = metrics.polls;
    snapshot.waits_for_room = metrics.waits_for_room;
    snapshot.stalls = metrics.stalls.all();
    snapshot
}

impl Snapshot {
    /// Fills in the totals and latencies of each class.
    fn describe(&mut self, classes: &[ClassMetrics; Class::COUNT]) {
        for (class, of) in classes.iter().zip(&mut self.classes) {
            of.operations = class.took.count();
            of.bytes = class.bytes;
            of.wait_p99 = class.waited.quantile(990);
            of.device_p50 = class.took.quantile(500);
            of.device_p99 = class.took.quantile(990);
            of.device_max = class.took.max();
        }
    }

    /// The counters for a daemon's status. Their names begin with `io_` and end with the unit; a task's name follows a colon.
    /// Classes without any operations are left out. A snapshot of all cores also has `cores`, and `core_N_cpu_us` and
    /// `core_N_messages` for each core.
    pub fn counters(&self) -> Vec<(String, u64)> {
        let us = |duration: Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let mut counters: Vec<(String, u64)> = [
            ("io_in_flight", self.in_flight),
            ("io_backlog", self.backlog),
            ("io_tasks", self.tasks),
            ("io_turns", self.turns),
            ("io_polls", self.polls),
            ("io_waits_for_room", self.waits_for_room),
            ("io_stalls", self.stalls.iter().map(|stall| stall.count).sum()),
            ("io_stall_us_max", us(self.stalls.first().map_or(Duration::ZERO, |longest| longest.held))),
            ("io_background_share_permille", self.background_share),
        ]
        .map(|(name, value)| (name.to_string(), value))
        .into();
        for stall in self.stalls.iter().take(STALLED_MAX) {
            counters.push((format!("io_stalls:{}", stall.task.label()), stall.count));
            counters.push((format!("io_stall_us_max:{}", stall.task.label()), us(stall.held)));
        }
        for (class, of) in Class::ALL.into_iter().zip(&self.classes) {
            if of.operations == 0 && of.queued == 0 && of.in_flight == 0 {
                continue;
            }
            let values = [
                ("queued", of.queued),
                ("in_flight", of.in_flight),
                ("operations", of.operations),
                ("bytes", of.bytes),
                ("wait_us_p99", us(of.wait_p99)),
                ("device_us_p50", us(of.device_p50)),
                ("device_us_p99", us(of.device_p99)),
                ("device_us_max", us(of.device_max)),
            ];
            counters.extend(values.map(|(name, value)| (format!("io_{class}_{name}"), value)));
        }
        if !self.cores.is_empty() {
            counters.push(("cores".to_string(), self.cores.len() as u64));
            counters.push(("cores_room_waits".to_string(), self.cores.iter().map(|core| core.room_waits).sum()));
            counters.push(("cores_reply_waits".to_string(), self.cores.iter().map(|core| core.reply_waits).sum()));
        }
        for (number, core) in self.cores.iter().enumerate() {
            counters.push((format!("core_{number}_cpu_us"), us(core.cpu)));
            counters.push((format!("core_{number}_messages"), core.messages));
        }
        counters
    }
}

#[cfg(test)]
mod tests;
