//! Control planes of earlier releases. `tests/released/make-control.sh` records the next one.

use super::clusters::unpack;
use super::read;
use ironpage_tests::people::PASSWORD;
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
        // The first role of an existing project becomes its owner.
        platform.sql(&uri, "create role reader; grant select on t to reader; create extension pg_stat_statements");
        assert_eq!(platform.sql(&uri, "select pg_has_role('ironpage_owner', 'usage'), current_setting('is_superuser')"), "t|off");
        assert_eq!(platform.get("/v1/projects/shop/branches/dev/endpoints")["endpoints"][0]["settings"]["max_connections"], 7);
        // A project's operations run in order, so this one ends after the unfinished one.
        platform.must("POST", "/v1/projects/shop/branches", &json!({ "name": "new" }));
        let unfinished = platform.get("/v1/projects/shop/branches/unfinished/connection");
        assert_eq!(platform.sql(text(&unfinished["uri"]), "table t"), "main");
        assert_eq!(platform.get("/v1/check")["differences"], json!([]));
        assert_eq!(platform.get("/v1/projects/shop")["organisation"], "default");
        if let [_, _, key, time, seconds] = read(&note).lines().collect::<Vec<_>>()[..] {
            check_accounts_and_usage(&platform, key, time, seconds.parse().unwrap());
        }
        if note.ends_with("control-2026-12-30-roles.txt") {
            assert_eq!(platform.get("/v1/projects/shop/members")["members"][1]["role"], "admin");
            assert_eq!(platform.get("/v1/projects/shop/endpoints")["endpoints"][0]["settings"]["max_cpu"], 1.0);
        }
        if note.ends_with("control-2026-12-31-imports.txt") {
            let child = platform.must("POST", "/v1/projects/shop/branches", &json!({ "name": "child", "parent": "imported" }));
            assert_eq!(platform.sql(text(&child["connection"]["uri"]), "select current_user, * from t"), "chief|imported");
        }
        // This release had no meter. Its layers count from the upgrade on, and the megabytes of WAL that it wrote do not.
        if note.ends_with("control-2026-12-26.txt") {
            let usage = &platform.get("/v1/projects/shop/usage?branch=main&step=month")["usage"][0];
            assert!(usage["data_bytes"].as_u64() > Some(1 << 20) && usage["wal_bytes"].as_u64() < Some(1 << 20), "{usage}");
        }
    }
}

fn check_accounts_and_usage(platform: &Platform, key: &str, time: &str, collected_seconds: u64) {
    let session = platform.caller("").must("POST", "/v1/sign-in", json!({ "email": "ada@example.com", "password": PASSWORD }));
    let (owner, key) = (platform.caller(text(&session["token"])), platform.caller(key));
    assert!(owner.get("/v1/organisations/default/audit?action=create_key")["entries"][0]["status"] == 201);
    assert!(key.get("/v1/projects/shop/quotas")["quotas"].as_array().unwrap().iter().any(|quota| quota["limit"] == 50));
    let hour =
        &key.get(&format!("/v1/projects/shop/usage?branch=dev&step=hour&from={time}&to={}:59:59Z", &time[..13]))["usage"][0];
    assert!(hour["compute_seconds"].as_u64() >= Some(collected_seconds + 3) && hour["wal_bytes"].as_u64() > Some(0), "{hour}");
    assert_eq!(owner.get(&format!("/v1/organisations/default/statements/{}", &time[..7]))["prices"]["compute_hour"], "3600");
}
