//! The metrics of all cores of a daemon, added up.

use std::time::Duration;

use super::{ClassMetrics, Snapshot, snapshot, stall};
use crate::cores;
use crate::executor::Core;
use crate::sched::Class;

/// The work of one core since its start.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct CoreSnapshot {
    /// CPU time of the core's thread. Zero in the simulator.
    pub cpu: Duration,
    /// Messages and replies that the core has received from other cores.
    pub messages: u64,
    /// How often a task had to wait for room in a queue to another core, and for space for a reply.
    pub room_waits: u64,
    pub reply_waits: u64,
}

/// The current metrics of the whole daemon. This asks every other core, and does not wait if there is none.
pub async fn snapshot_of_all() -> Snapshot {
    let others = cores::call_each(cores::all().filter(|core| !core.is_current()), async || Part::of_this_core());
    let own = Part::of_this_core();
    let mut parts = others.await;
    parts.insert(cores::current().index(), own);
    let mut all = parts.into_iter().reduce(Part::merge).expect("a daemon has a core");
    all.snapshot.describe(&all.classes);
    all.snapshot.times = all.classes.into_iter().map(|class| (class.waited, class.took)).collect();
    all.snapshot
}

/// The metrics of some cores. The histograms are included, because quantiles cannot be added up.
struct Part {
    snapshot: Snapshot,
    classes: Box<[ClassMetrics; Class::COUNT]>,
}

impl Part {
    fn of_this_core() -> Part {
        let (core, mut snapshot) = (Core::current(), snapshot());
        let metrics = core.metrics();
        let (messages, room_waits, reply_waits) = (metrics.messages, metrics.room_waits, metrics.reply_waits);
        snapshot.cores.push(CoreSnapshot { cpu: core.threads.cpu_time(), messages, room_waits, reply_waits });
        Part { snapshot, classes: Box::new(metrics.classes.clone()) }
    }

    fn merge(mut self, other: Part) -> Part {
        for (class, more) in self.classes.iter_mut().zip(other.classes.iter()) {
            class.bytes += more.bytes;
            class.waited.merge(&more.waited);
            class.took.merge(&more.took);
        }
        let (sum, more) = (&mut self.snapshot, other.snapshot);
        for (class, more) in sum.classes.iter_mut().zip(more.classes) {
            class.queued += more.queued;
            class.in_flight += more.in_flight;
        }
        sum.in_flight += more.in_flight;
        sum.backlog += more.backlog;
        sum.tasks += more.tasks;
        sum.turns += more.turns;
        sum.polls += more.polls;
        sum.waits_for_room += more.waits_for_room;
        sum.stalls = stall::merged(std::mem::take(&mut sum.stalls), more.stalls);
        sum.background_share = sum.background_share.min(more.background_share);
        sum.cores.extend(more.cores);
        self
    }
}
