//! The last error of each task, for the status and the log.

use super::MirrorError;
use ironpage_daemon::{info, warn};
use ironpage_io::time::{Instant, now};
use ironpage_layout::TimelineId;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

/// Shorter failures are normal, for example while daemons start.
const LASTING: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Task {
    Heartbeat,
    Wal(TimelineId),
    Publish,
    Metadata,
    Bundles,
    Keys,
    Conversion,
    Audit,
    Deletion,
    Trim,
    Move,
    Repair,
    Generation,
}

pub(super) struct Problems {
    /// Whose problems they are.
    pub subject: String,
    all: RefCell<BTreeMap<Task, Problem>>,
}

struct Problem {
    text: String,
    since: Instant,
    is_lasting: bool,
}

impl Problems {
    pub fn of(subject: String) -> Problems {
        Problems { subject, all: RefCell::default() }
    }

    /// Takes the error of an attempt that began at `begun`.
    pub fn begin(&self, task: Task, error: &MirrorError, begun: Instant) {
        let (mut all, text) = (self.all.borrow_mut(), format!("{}: {error}", self.subject));
        let is_logged = all.values().any(|other| other.is_lasting && other.text == text);
        let problem = all.entry(task).or_insert(Problem { text: String::new(), since: begun, is_lasting: false });
        let is_final = error.is_final() || matches!(error, MirrorError::Taken { .. });
        // A key does not come back by itself, and a check right after a start must not miss its absence.
        if is_final || !problem.is_lasting && (error.lacks_key() || problem.since + LASTING <= now()) {
            problem.is_lasting = true;
            if !is_logged {
                warn!("{text}");
            }
        }
        problem.text = text;
    }

    /// For a failure that the operator has been told of already.
    pub fn begin_lasting(&self, task: Task, error: &MirrorError) {
        self.begin(task, error, now());
        self.all.borrow_mut().entry(task).and_modify(|problem| problem.is_lasting = true);
    }

    pub fn end(&self, task: Task) {
        let mut all = self.all.borrow_mut();
        if let Some(problem) =
            all.remove(&task).filter(|problem| problem.is_lasting && all.values().all(|other| !other.is_lasting))
        {
            info!("{}: uploads and deletions work again, after {} s", self.subject, problem.since.elapsed().as_secs());
        }
    }

    pub fn clear(&self) {
        self.all.borrow_mut().clear();
    }

    /// Whether uploads have failed for a while, or no quorum answers.
    pub fn stop_uploads(&self) -> bool {
        self.all.borrow().iter().any(|(task, problem)| match task {
            Task::Generation => true,
            Task::Heartbeat | Task::Wal(_) | Task::Publish => problem.is_lasting,
            Task::Metadata | Task::Bundles | Task::Audit | Task::Deletion | Task::Trim | Task::Move | Task::Repair => false,
            Task::Keys | Task::Conversion => false,
        })
    }

    /// The last error of a task that still fails.
    pub fn of_task(&self, task: Task) -> Option<String> {
        self.all.borrow().get(&task).map(|problem| problem.text.clone())
    }

    /// The same without the subject.
    pub fn cause(&self, task: Task) -> Option<String> {
        Some(self.of_task(task)?.strip_prefix(&self.subject)?.strip_prefix(": ")?.into())
    }

    pub fn lasting(&self) -> Vec<String> {
        let mut texts: Vec<_> =
            self.all.borrow().values().filter(|problem| problem.is_lasting).map(|problem| problem.text.clone()).collect();
        texts.dedup();
        texts
    }
}
