//! Fault points: places where a test ends the process like a crash. With the feature `fault-points`, the process aborts at the
//! point that the environment variable `IRONPAGE_FAULT` names, and `--list-fault-points` prints all of them. The whole-system
//! test of branches goes through the list. Without the feature, as in release builds, there are no fault points.

/// All fault points, in the order in which an operation passes them. Each lies between two steps of a change. After the next
/// start, the change must be either complete or absent.
pub const POINTS: [&str; 28] = [
    "import-journalled",
    "import-made",
    "import-active",
    "branch-create-journalled",
    "branch-create-made",
    "branch-create-active",
    "branch-reset-journalled",
    "branch-reset-made",
    "branch-reset-switched",
    "branch-restore-journalled",
    "branch-restore-made",
    "branch-restore-switched",
    "branch-delete-journalled",
    "branch-delete-removed",
    "branch-delete-forgotten",
    "branch-delete-gone",
    "tenant-delete-journalled",
    "tenant-delete-gone",
    "metadata-unwritten",
    "metadata-written",
    "metadata-rewritten",
    "compaction-written",
    "compaction-published",
    "ancestor-copied",
    "ancestor-left",
    "members-joint-journalled",
    "members-joint-announced",
    "members-final-journalled",
];

/// Aborts the process if the test chose this point.
#[cfg(feature = "fault-points")]
pub fn point(name: &'static str) {
    assert!(POINTS.contains(&name), "{name} is not in the list of fault points");
    if is_wanted(name) {
        ironpage_daemon::error!("fault point {name}: the process ends here");
        std::process::abort();
    }
}

#[cfg(not(feature = "fault-points"))]
#[inline(always)]
pub fn point(_name: &'static str) {}

/// Whether the test chose `name`. Code that rarely reaches a point uses this to go there at once. Some names are not in
/// [`POINTS`]: they change a behaviour instead of ending the process.
#[cfg(feature = "fault-points")]
pub fn is_wanted(name: &'static str) -> bool {
    std::env::var_os("IRONPAGE_FAULT").is_some_and(|wanted| wanted == name)
}

#[cfg(not(feature = "fault-points"))]
#[inline(always)]
pub fn is_wanted(_name: &'static str) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::POINTS;
    use std::path::Path;

    /// Each point in the list occurs in exactly one place in the code, and the code has no others.
    #[test]
    #[allow(clippy::disallowed_methods)]
    fn the_list_is_what_the_code_has() {
        fn walk(dir: &Path, found: &mut Vec<String>) {
            for entry in std::fs::read_dir(dir).unwrap().flatten() {
                let path = entry.path();
                if path.is_dir() {
                    walk(&path, found);
                } else if path.extension().is_some_and(|extension| extension == "rs") && !path.ends_with("fault.rs") {
                    let text = std::fs::read_to_string(&path).unwrap();
                    let calls = text.split("fault::point(\"").skip(1);
                    found.extend(calls.filter_map(|rest| rest.split('"').next()).map(String::from));
                }
            }
        }
        let mut found = Vec::new();
        walk(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &mut found);
        found.sort();
        let mut listed = POINTS.map(String::from);
        listed.sort();
        assert_eq!(found, listed);
    }
}
