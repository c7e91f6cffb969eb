//! Control planes of earlier releases. `tests/released/make-control.sh` records the next one.

use super::clusters::unpack;
use super::read;
use ironpage_tests::platform::text;
use ironpage_tests::{Cluster, Platform};
use serde_json::json;
use std::path::Path;

#[test]
fn control_planes_of_earlier_releases_keep_their_projects_and_finish_their_operations() {
    let entries = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("released")).unwrap().flatten();
    let notes: Vec<_> = entries.map(|entry| entry.path()).filter(|path| path.extension().is_some_and(|it| it == "txt")).collect();
    assert!(!notes.is_empty());
    for note in notes {
        let cluster = Cluster::prepare("released-control");
        unpack(&note.with_extension("tar.zst"), &cluster.dir);
        let platform = Platform::on(cluster, &[]);
        let uri = read(&note).lines().nth(1).unwrap().replace(":26009/", &format!(":{}/", platform.proxy_port()));
        assert_eq!(platform.sql(&uri, "table t"), "dev");
        assert_eq!(platform.get("/v1/projects/shop/branches/dev/endpoints")["endpoints"][0]["settings"]["max_connections"], 7);
        // A project's operations run in order, so this one ends after the unfinished one.
        platform.must("POST", "/v1/projects/shop/branches", &json!({ "name": "new" }));
        let unfinished = platform.get("/v1/projects/shop/branches/unfinished/connection");
        assert_eq!(platform.sql(text(&unfinished["uri"]), "table t"), "main");
        assert_eq!(platform.get("/v1/check")["differences"], json!([]));
        // This release had no meter. Its layers count from the upgrade on, and the megabytes of WAL that it wrote do not.
        if note.ends_with("control-2026-12-26.txt") {
            let usage = &platform.get("/v1/projects/shop/usage?branch=main&step=month")["usage"][0];
            assert!(usage["data_bytes"].as_u64() > Some(1 << 20) && usage["wal_bytes"].as_u64() < Some(1 << 20), "{usage}");
        }
    }
}
