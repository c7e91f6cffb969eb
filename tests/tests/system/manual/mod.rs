//! Checks the manual against the programs and the source tree, and makes its screenshot.

mod links;
mod moving;
mod screenshot;
mod tutorial;

use std::path::Path;

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// Reads a file of the repository at run time, so that an edited page needs no new build.
fn read(path: impl AsRef<Path>) -> String {
    let path = repository().join(path);
    let bytes = std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    String::from_utf8_lossy(&bytes).into_owned()
}
