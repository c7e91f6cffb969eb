//! Tasks that hold a core for too long. Meanwhile all other tasks wait, and so do completions.

use std::fmt;
use std::panic::Location;
use std::time::Duration;

use crate::time::Instant;

/// A task that runs for longer than this without an await stalls its core.
pub const STALL: Duration = Duration::from_millis(1);
/// Time between two reports.
pub(super) const REPORT_PAUSE: Duration = Duration::from_secs(60);
/// A stall this many times longer than the longest one in the last report is reported at once.
const MUCH_LONGER: u32 = 4;

/// How a task is named in reports.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TaskName {
    Named(&'static str),
    /// The place in the source where the task was spawned.
    Spawned(&'static Location<'static>),
}

impl TaskName {
    /// The name without spaces, for the names of counters.
    pub(super) fn label(&self) -> String {
        match self {
            TaskName::Named(name) => name.replace(' ', "_"),
            TaskName::Spawned(at) => format!("{}:{}", at.file().replace(' ', "_"), at.line()),
        }
    }
}

impl fmt::Display for TaskName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TaskName::Named(name) => write!(f, "task {name}"),
            TaskName::Spawned(at) => write!(f, "the task spawned at {}:{}", at.file(), at.line()),
        }
    }
}

impl fmt::Debug for TaskName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A task that held its core for too long, once or several times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stall {
    pub task: TaskName,
    /// The longest stall by the wall clock. The kernel may have run something else during that time.
    pub held: Duration,
    /// Number of times that the task ran for longer than [`STALL`].
    pub count: u64,
}

impl Stall {
    fn add(&mut self, held: Duration) {
        self.held = self.held.max(held);
        self.count += 1;
    }
}

impl fmt::Display for Stall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} held its core for {:?}", self.task, self.held)?;
        match self.count {
            0..=1 => Ok(()),
            count => write!(f, ", the longest of {count} times over {STALL:?}"),
        }
    }
}

/// The tasks that held the core. The number of entries is limited by the number of task names and of places that spawn tasks.
#[derive(Default)]
pub(crate) struct Stalls {
    /// All stalls since the start of the core, and those since the last report.
    all: Vec<Stall>,
    unreported: Vec<Stall>,
    /// Time of the last report, and the longest stall in it.
    reported: Option<(Instant, Duration)>,
    /// A caller was told when the next report is due, and has not come back for it yet.
    awaited: bool,
}

/// When the next report is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    Now,
    At(Instant),
    /// An earlier caller has been told already.
    Awaited,
}

impl Stalls {
    /// Records that a task held the core until now. Returns when to report.
    pub(crate) fn add(&mut self, now: Instant, task: TaskName, held: Duration) -> Report {
        for stalls in [&mut self.all, &mut self.unreported] {
            match stalls.iter_mut().find(|stall| stall.task == task) {
                Some(stall) => stall.add(held),
                None => stalls.push(Stall { task, held, count: 1 }),
            }
        }
        match self.reported {
            Some((last, longest)) if now < last + REPORT_PAUSE && held < longest * MUCH_LONGER => {
                if std::mem::replace(&mut self.awaited, true) { Report::Awaited } else { Report::At(last + REPORT_PAUSE) }
            }
            _ => Report::Now,
        }
    }

    /// Returns a report that was announced for now.
    pub(crate) fn report_awaited(&mut self, now: Instant) -> Vec<Stall> {
        self.awaited = false;
        self.report(now)
    }

    /// Returns the unreported stalls, longest first.
    pub(crate) fn report(&mut self, now: Instant) -> Vec<Stall> {
        let stalls = sorted(std::mem::take(&mut self.unreported));
        if let Some(longest) = stalls.first() {
            self.reported = Some((now, longest.held));
        }
        stalls
    }

    /// All stalls since the start of the core, longest first.
    pub(crate) fn all(&self) -> Vec<Stall> {
        sorted(self.all.clone())
    }
}

/// The stalls of two cores, with one entry for each task, longest first.
pub(super) fn merged(mut stalls: Vec<Stall>, others: Vec<Stall>) -> Vec<Stall> {
    for other in others {
        match stalls.iter_mut().find(|stall| stall.task == other.task) {
            Some(stall) => (stall.held, stall.count) = (stall.held.max(other.held), stall.count + other.count),
            None => stalls.push(other),
        }
    }
    sorted(stalls)
}

fn sorted(mut stalls: Vec<Stall>) -> Vec<Stall> {
    stalls.sort_by_key(|stall| std::cmp::Reverse(stall.held));
    stalls
}
