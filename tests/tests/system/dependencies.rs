//! Dependencies between crates point one way, as ARCHITECTURE.md says.

use std::path::Path;

/// For each crate, the crates of Ironpage that it may use.
const ALLOWED: &[(&str, &[&str])] = &[
    ("layout", &[]),
    ("api", &["layout"]),
    ("io", &[]),
    ("safekeeper/consensus", &["layout"]),
    ("bucket/s3", &["io", "bucket"]),
    ("daemon", &["layout", "api", "io"]),
    ("bucket", &["layout", "api", "io"]),
    ("safekeeper", &["layout", "io", "daemon", "bucket", "consensus"]),
    ("pageserver", &["layout", "api", "io", "daemon", "bucket", "s3", "redo", "consensus"]),
    ("pageserver/redo", &["layout"]),
    ("compute-ext", &["layout", "consensus", "files"]),
    ("files", &["layout"]),
    ("client", &["layout", "consensus"]),
    ("host", &["layout", "api", "consensus", "client", "files"]),
    ("cli", &["layout", "api", "client", "host", "io", "bucket", "s3"]),
    ("follow", &["layout", "api", "consensus", "client"]),
    ("fuzz", &["layout", "redo", "pageserver"]),
    ("hw-bench", &["layout", "api", "io", "pageserver", "redo"]),
    ("sim", &["layout", "api", "io", "daemon", "bucket", "consensus", "safekeeper", "pageserver"]),
    ("tests", &[]),
];

#[test]
fn dependencies_point_one_way() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    for (folder, allowed) in ALLOWED {
        let manifest = std::fs::read_to_string(root.join(folder).join("Cargo.toml")).unwrap();
        let dependencies = manifest.split("[dependencies]").nth(1).unwrap_or("");
        // Crates that only tests use do not matter for the program.
        let dependencies = dependencies.split("[dev-dependencies]").next().unwrap_or("");
        for line in dependencies.lines() {
            if let Some(name) = line.strip_prefix("ironpage-").and_then(|rest| rest.split([' ', '.', '=']).next()) {
                assert!(allowed.contains(&name), "{folder} must not depend on {name}");
            }
        }
    }
}
