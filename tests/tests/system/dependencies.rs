//! Dependencies between crates, and between the modules of some crates, point one way, as ARCHITECTURE.md says.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// For each crate, the crates of Ironpage that it may use.
const ALLOWED: &[(&str, &[&str])] = &[
    ("layout", &[]),
    ("crates/storage-api", &["layout"]),
    ("crates/pg-catalog", &["layout"]),
    ("crates/auth", &["layout", "storage-api"]),
    ("crates/telemetry", &[]),
    ("io", &[]),
    ("safekeeper/consensus", &["layout"]),
    ("crates/s3", &["layout", "io", "bucket"]),
    ("crates/daemon", &["layout", "storage-api", "io", "telemetry", "auth"]),
    ("crates/map", &["layout", "storage-api"]),
    ("crates/map-store", &["map", "io", "daemon", "auth"]),
    ("crates/bucket", &["layout", "storage-api", "io"]),
    ("safekeeper", &["layout", "io", "daemon", "bucket", "consensus", "storage-api", "telemetry", "auth"]),
    (
        "pageserver",
        &[
            "layout",
            "storage-api",
            "pg-catalog",
            "io",
            "daemon",
            "bucket",
            "map",
            "map-store",
            "s3",
            "redo",
            "consensus",
            "telemetry",
            "auth",
        ],
    ),
    ("pageserver/redo", &["layout"]),
    ("compute-ext", &["layout", "consensus", "branch-files", "auth"]),
    ("crates/branch-files", &["layout"]),
    ("crates/storage-client", &["layout", "consensus", "auth", "storage-api"]),
    ("crates/endpoint", &["layout", "storage-api", "consensus", "storage-client", "branch-files", "telemetry", "auth"]),
    ("crates/import", &["endpoint", "layout", "pg-catalog", "storage-api", "storage-client"]),
    (
        "crates/cluster",
        &[
            "agent",
            "agent-wire",
            "auth",
            "bucket",
            "endpoint",
            "import",
            "io",
            "layout",
            "map",
            "s3",
            "storage-api",
            "storage-client",
            "telemetry",
        ],
    ),
    (
        "crates/cli",
        &[
            "agent",
            "auth",
            "cluster",
            "control-api",
            "control-client",
            "endpoint",
            "env-file",
            "import",
            "io",
            "layout",
            "relay",
            "s3",
            "storage-api",
            "telemetry",
        ],
    ),
    ("crates/failover", &[]),
    ("crates/agent-wire", &["failover", "layout", "storage-api", "telemetry"]),
    (
        "crates/agent",
        &[
            "agent-wire",
            "auth",
            "bucket",
            "endpoint",
            "failover",
            "import",
            "io",
            "layout",
            "s3",
            "storage-api",
            "storage-client",
            "telemetry",
        ],
    ),
    ("crates/relay", &["agent-wire", "telemetry"]),
    ("crates/pool", &[]),
    ("crates/proxy", &["storage-api", "agent-wire", "pool", "telemetry"]),
    ("crates/control-api", &[]),
    ("crates/control-client", &["control-api", "endpoint", "storage-client"]),
    ("crates/env-file", &["control-api", "endpoint", "import"]),
    (
        "crates/control",
        &["layout", "storage-api", "agent-wire", "storage-client", "control-api", "endpoint", "telemetry", "auth"],
    ),
    ("crates/follow", &["layout", "storage-api", "consensus", "storage-client", "telemetry"]),
    ("tests/fuzz", &["layout", "redo", "pageserver"]),
    ("hw-bench", &["layout", "storage-api", "io", "pageserver", "redo", "storage-client"]),
    (
        "tests/sim",
        &["layout", "storage-api", "io", "daemon", "bucket", "map", "map-store", "consensus", "safekeeper", "pageserver"],
    ),
    ("tests", &[]),
];

#[test]
fn dependencies_point_one_way() {
    let root = root();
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

#[test]
fn the_table_lists_every_crate_of_the_workspace() {
    let manifest = std::fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let members = manifest.split_once("\nmembers = [").unwrap().1.split_once(']').unwrap().0;
    let expand = |member: &str| member.strip_suffix("/*").map_or(vec![root().join(member)], |dir| entries(&root().join(dir)));
    let crates = members.split('"').skip(1).step_by(2).flat_map(expand).filter(|dir| dir.join("Cargo.toml").is_file());
    let listed: BTreeSet<_> = ALLOWED.iter().map(|(folder, _)| root().join(folder)).collect();
    let differing = &BTreeSet::from_iter(crates) ^ &listed;
    assert!(differing.is_empty(), "ALLOWED and the workspace disagree about {differing:?}");
}

#[test]
fn top_level_modules_do_not_import_each_other_in_a_circle() {
    // Each crate comes with a module that it certainly imports, to prove that the search finds imports.
    for (folder, known) in [
        ("crates/agent", "record"),
        ("crates/auth", "error"),
        ("crates/cli", "error"),
        ("crates/cluster", "error"),
        ("crates/import", "error"),
    ] {
        let mut imports = Imports::new();
        for path in entries(&root().join(folder).join("src")) {
            imports.entry(path.file_stem().unwrap().to_str().unwrap().into()).or_default().extend(imports_below(&path, 1));
        }
        assert!(imports.values().any(|used| used.contains(known)), "no imports were found in {folder}");
        // A re-export in the crate's root would hide which module an item comes from.
        for name in imports.values().flatten() {
            assert!(imports.contains_key(name), "{folder} uses `crate::{name}`: name the module that defines it");
        }
        assert_eq!(in_circles(imports), Imports::new(), "these modules of {folder} form a circle");
    }
}

#[test]
fn circles_are_found_through_grouped_and_relative_imports() {
    let circle = |last: &str| {
        let modules = [("a", "use crate::{d::{self, c},\n b::B};"), ("b", "super::c::run();"), ("c", last), ("d", "")];
        in_circles(modules.map(|(name, code)| (name.into(), imports_of(code, 1))).into()).into_keys().collect::<String>()
    };
    assert_eq!(circle("use crate::a;"), "abc");
    assert_eq!(circle("// crate::a\nuse crate::c::Own;"), "");
}

/// For each top-level module of a crate, the modules that it names.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// Removes modules that import no other, or that no other imports, until only circles are left.
fn in_circles(mut imports: Imports) -> Imports {
    loop {
        let before = imports.clone();
        imports.retain(|name, used| {
            used.retain(|other| other != name && before.contains_key(other));
            !used.is_empty() && before.values().any(|used| used.contains(name))
        });
        if imports == before {
            return imports;
        }
    }
}

fn imports_below(path: &Path, depth: usize) -> BTreeSet<String> {
    if path.is_file() {
        return imports_of(&std::fs::read_to_string(path).unwrap(), depth);
    }
    entries(path).iter().flat_map(|entry| imports_below(entry, depth + usize::from(!entry.ends_with("mod.rs")))).collect()
}

/// The names that a file takes from the crate's root, which is `depth` modules above it. Its unit tests do not count.
fn imports_of(file: &str, depth: usize) -> BTreeSet<String> {
    let lines = file.lines().take_while(|line| *line != "mod tests {").filter(|line| !line.trim_start().starts_with("//"));
    let code = lines.collect::<Vec<_>>().join("\n").replace(&"super::".repeat(depth), "crate::");
    let first_word = |text: &str| text.trim_start().chars().take_while(|c| c.is_alphanumeric() || "_*".contains(*c)).collect();
    let mut names: BTreeSet<String> = BTreeSet::new();
    for path in code.split("crate::").skip(1) {
        names.insert(first_word(path));
        let mut braces = 0;
        for (at, character) in path.char_indices() {
            braces += i32::from(character == '{') - i32::from(character == '}');
            match (braces, character) {
                (0, _) => break,
                (1, '{' | ',') => _ = names.insert(first_word(&path[at + 1..])),
                _ => {}
            }
        }
    }
    names.remove("");
    names
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
}
