//! What earlier releases left on users' machines, and the commands and routes that users' scripts call. `tests/released/` has a
//! directory for each of those releases; `make.sh` there writes the next one.

mod clusters;
mod control;
mod encrypted;
pub mod faults;
mod interfaces;
mod pageservers;
mod safekeepers;
mod slots;
mod versions;

use std::path::{Path, PathBuf};

/// The directories of all releases, of which there is at least one.
fn releases() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("released");
    let entries = std::fs::read_dir(&root).unwrap_or_else(|error| panic!("{}: {error}", root.display()));
    let mut found: Vec<_> = entries.map(|entry| entry.unwrap().path()).filter(|path| path.is_dir()).collect();
    assert!(!found.is_empty(), "{} has no releases", root.display());
    found.sort();
    found
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
