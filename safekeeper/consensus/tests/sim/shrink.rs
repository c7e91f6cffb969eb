//! Shrinks a failure: looks for a run with fewer faults and an earlier end that fails in the same way.

use super::{Diary, Faults, Plan, World};
use std::cell::{Cell, RefCell};
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;

/// Limit for the number of runs, so that the failure is reported in reasonable time.
const RUNS_MAX: usize = 300;

thread_local! {
    static QUIET: Cell<bool> = const { Cell::new(false) };
}

/// A run that failed.
pub struct Failure {
    plan: Plan,
    pub what: String,
    mischief: Diary,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}: {}", self.plan.seed, self.what)?;
        let Faults { loss, duplicate, reorder, duration_ms, .. } = self.plan.faults;
        writeln!(f, "    {duration_ms} ms, of a thousand messages {loss} lost, {duplicate} doubled, {reorder} late")?;
        self.mischief.iter().try_for_each(|(_, what)| writeln!(f, "    {what}"))
    }
}

/// Runs a plan and returns its outcome, or the failure.
pub fn run(plan: Plan) -> Result<super::Outcome, Box<Failure>> {
    let mischief = RefCell::new(Vec::new());
    let result = catch_unwind(AssertUnwindSafe(|| World::run(&plan, &mischief)));
    result.map_err(|payload| {
        let text = payload.downcast_ref::<String>().map(String::as_str).or(payload.downcast_ref::<&str>().copied());
        Box::new(Failure { plan, what: text.unwrap_or("a panic that says nothing").into(), mischief: mischief.into_inner() })
    })
}

/// The message without the parts that differ between runs, so that failures can be compared.
fn kind(what: &str) -> String {
    what.chars().take(60).filter(|letter| !letter.is_ascii_hexdigit()).collect()
}

/// Returns the same failure with as few faults as it can find.
pub fn shrink(failure: Failure) -> Failure {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if !QUIET.get() {
                before(info);
            }
        }));
    });
    QUIET.set(true);
    let least = search(failure);
    QUIET.set(false);
    least
}

fn search(mut best: Failure) -> Failure {
    let mut runs = 0;
    let mut fails = |best: &mut Failure, change: &dyn Fn(&mut Plan)| {
        let mut plan = best.plan.clone();
        change(&mut plan);
        runs += 1;
        if runs > RUNS_MAX {
            return false;
        }
        match run(plan) {
            Err(found) if kind(&found.what) == kind(&best.what) => {
                *best = *found;
                true
            }
            _ => false,
        }
    };
    let calmer: [fn(&mut Faults); 3] = [|it| it.loss = 0, |it| it.duplicate = 0, |it| it.reorder = 0];
    for calm in calmer {
        fails(&mut best, &|plan| calm(&mut plan.faults));
    }
    while best.plan.faults.duration_ms > 0 && fails(&mut best, &|plan| plan.faults.duration_ms = plan.faults.duration_ms * 4 / 5)
    {
    }
    // Leave out parts of the faults, large parts first.
    let mut part = best.mischief.len().div_ceil(2);
    while part > 0 {
        let mut from = 0;
        while from < best.mischief.len() {
            let numbers: Vec<u64> = best.mischief.iter().skip(from).take(part).filter_map(|(number, _)| *number).collect();
            if numbers.is_empty() || !fails(&mut best, &|plan| plan.without.extend(&numbers)) {
                from += part;
            }
        }
        part /= 2;
    }
    best
}
