//! `ironpage safekeeper`: changes which safekeepers a cluster has. docs/operations/safekeepers.md is the manual.
//!
//! A command (`resize`, `replace`, `abandon`) makes one `change` to the list in `cluster.json`, from which the roster is derived.
//! The pageserver then moves the branches, and `moves` shows how far it is. `finish` removes what is no longer needed. The
//! process monitor and `up` call it too, so a command may be killed at any moment.
//!
//! `disk` makes and removes a safekeeper's directory, and `survey` tells which safekeepers work. `shortfall` finds the branches
//! whose majority is lost, and `losses` says what remains of them. `damage` protects the last good copy of a WAL segment.

pub mod abandon;
pub mod change;
mod completion;
mod damage;
pub(crate) mod disk;
pub(crate) mod finish;
pub mod list;
pub mod losses;
pub(crate) mod moves;
pub mod on_machines;
pub mod replace;
pub mod resize;
pub(crate) mod shortfall;
pub(crate) mod survey;
