//! Takes work that any core can do off the first core, which has all the work that only one core can do.

use super::{CoreId, call, count, current, local, local_or_default, post};
use crate::futures::{First, race};
use crate::sync::{OneSender, oneshot};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// With fewer cores, the one helper would have more work than the first core.
const CORES_MIN: usize = 3;

#[derive(Default)]
struct Jobs {
    /// On the first core: how many jobs it has given away.
    given: Cell<usize>,
    /// On a helper: its jobs by their numbers. Dropping the sender ends the job.
    running: RefCell<BTreeMap<usize, OneSender<()>>>,
}

/// Runs `work` on one of the other cores, which take turns. It runs on the caller's core if that is not the first, or if the daemon
/// has few cores. If the future is dropped, so is the work, but on a helper that happens a little later.
pub async fn on_helper<F>(work: impl FnOnce() -> F + Send + 'static) -> F::Output
where
    F: Future<Output: Send> + 'static,
{
    if current() != CoreId::FIRST || count() < CORES_MIN {
        return work().await;
    }
    let jobs = local_or_default::<Jobs>();
    let number = jobs.given.replace(jobs.given.get() + 1);
    let helper = CoreId::of(1 + number % (count() - 1));
    let unfinished = Unfinished { helper, number };
    let job = async move || {
        let (jobs, (sender, given_up)) = (local_or_default::<Jobs>(), oneshot());
        jobs.running.borrow_mut().insert(number, sender);
        let First::Left(result) = race(work(), given_up).await else { return None };
        jobs.running.borrow_mut().remove(&number);
        Some(result)
    };
    let result = call(helper, job).await;
    std::mem::forget(unfinished);
    result.expect("only a job whose caller is gone is given up")
}

struct Unfinished {
    helper: CoreId,
    number: usize,
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        let number = self.number;
        post(self.helper, 0, move || drop(local::<Jobs>().and_then(|jobs| jobs.running.borrow_mut().remove(&number))));
    }
}
