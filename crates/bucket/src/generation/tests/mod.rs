//! `network` has safekeepers in memory. `cases` checks single rules on them, and `model` all rules under random faults.

mod cases;
mod model;
mod network;

use std::cell::Cell;

thread_local! {
    static SKIPS_JOINT_STEP: Cell<bool> = const { Cell::new(false) };
}

pub(super) fn skips_joint_step() -> bool {
    SKIPS_JOINT_STEP.get()
}

/// Decodes the tests' metadata, which is never damaged.
fn as_it_is(bytes: &[u8]) -> Option<Vec<u8>> {
    Some(bytes.to_vec())
}
