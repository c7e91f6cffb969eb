//! The problems that currently block a daemon's work, as shown in its status.
//!
//! A blocked task registers a problem, and holds its guard until it can continue. The status therefore lists only current
//! problems, each with the time when it began.

use ironpage_io::IoError;
use ironpage_io::time::wall_clock;
use ironpage_layout::wire::admin::Trouble;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::rc::Rc;
use std::time::UNIX_EPOCH;

/// The problems of one daemon. Clones share one list.
#[derive(Clone, Default)]
pub struct Problems(Rc<RefCell<BTreeMap<String, State>>>);

/// One problem, shared by all tasks that reported the same text.
struct State {
    /// Unix time, seconds.
    since: u64,
    holders: usize,
}

/// The guard of a problem. The problem ends when its last guard is dropped.
#[must_use = "the problem is over when this is dropped"]
pub struct Ongoing {
    problems: Problems,
    what: String,
}

impl Problems {
    /// Reports a problem until the returned guard is dropped. `what` describes it in a few words: see [`Trouble`].
    pub fn begin(&self, what: impl Into<String>) -> Ongoing {
        let what = what.into();
        let since = || wall_clock().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        let mut all = self.0.borrow_mut();
        all.entry(what.clone()).or_insert_with(|| State { since: since(), holders: 0 }).holders += 1;
        Ongoing { problems: self.clone(), what }
    }

    /// Like [`Problems::begin`], with a description of the disk error.
    pub fn begin_with_disk(&self, error: &IoError) -> Ongoing {
        self.begin(disk_in_words(error))
    }

    pub fn has(&self, what: &str) -> bool {
        self.0.borrow().contains_key(what)
    }

    /// The current problems, oldest first.
    pub fn all(&self) -> Vec<Trouble> {
        let all = self.0.borrow();
        let mut all: Vec<_> = all.iter().map(|(what, state)| Trouble { what: what.clone(), since: state.since }).collect();
        all.sort_by_key(|problem| problem.since);
        all
    }
}

impl Drop for Ongoing {
    fn drop(&mut self) {
        let mut all = self.problems.0.borrow_mut();
        if let Some(state) = all.get_mut(&self.what) {
            state.holders -= 1;
            if state.holders == 0 {
                all.remove(&self.what);
            }
        }
    }
}

/// Describes a disk error without its path, so that the same error on several files counts as one problem.
fn disk_in_words(error: &IoError) -> String {
    let Some(errno) = error.errno() else { return "disk fails".into() };
    match std::io::Error::from_raw_os_error(errno.0).kind() {
        ErrorKind::StorageFull => "disk full".into(),
        ErrorKind::QuotaExceeded => "disk quota exhausted".into(),
        ErrorKind::FileTooLarge => "limit on the size of files reached".into(),
        _ => format!("disk fails ({errno})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_io::Errno;
    use std::path::Path;

    #[test]
    fn a_problem_is_told_once_and_as_long_as_somebody_has_it() {
        let problems = Problems::default();
        const ENOSPC: Errno = Errno(28);
        let full = || IoError::Path { operation: "open", path: Path::new("/a").into(), errno: ENOSPC };
        let words = || problems.all().into_iter().map(|problem| problem.what).collect::<Vec<_>>();
        let (first, second) = (problems.begin_with_disk(&full()), problems.begin_with_disk(&full()));
        let since = problems.all()[0].since;
        assert!(since > 1_700_000_000);
        let other = problems.begin("disk fails");
        assert_eq!(words().len(), 2);
        drop((first, other));
        assert_eq!((words(), problems.all()[0].since), (vec!["disk full".to_string()], since));
        drop(second);
        assert!(words().is_empty());
    }
}
