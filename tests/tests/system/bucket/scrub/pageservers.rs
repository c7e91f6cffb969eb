//! The files that only a cluster with several pageservers has, and findings of tenants that move.

use super::*;

/// Tenant main is on the second of two pageservers, and has a clean stop. Returns the file and the key of that.
fn stop_on_second(cluster: &Cluster, store: &Server) -> (PathBuf, String) {
    cluster.must(&["pageserver", "add"]);
    move_to(cluster, "main", 2);
    cluster.sql("create unlogged table u as select 1");
    cluster.must(&["endpoint", "stop", "main"]);
    wait_until("the clean stop is uploaded", MINUTE, || store.objects().keys().any(|key| key.contains("/clean-stops/")));
    wait_confirmed(cluster);
    (files_in(&cluster.nth("pageserver", 1).data_dir.join("clean-stops")).remove(0), newest(store, "/clean-stops/"))
}

#[test]
fn a_pass_repairs_a_clean_stop_and_the_layer_of_a_secondary() {
    let store = Server::start();
    let cluster = up_on(&store, "scrub-copies", Duration::ZERO);
    let (bundle, _) = stop_on_second(&cluster, &store);
    let secondary = cluster.nth("pageserver", 0).data_dir.join("secondary");
    // The secondary removes the old manifests once it has read the bucket's.
    wait_until("the secondary has only layers", MINUTE, || {
        let files = files_in(&secondary);
        !files.is_empty() && files.iter().all(|file| file.extension().is_some_and(|it| it == "layer"))
    });
    let layer = files_in(&secondary).into_iter().max_by_key(|file| file.metadata().unwrap().len()).unwrap();
    let files = [bundle, layer].map(|file| (fs::read(&file).unwrap(), file));
    files.iter().for_each(|(_, file)| invert(file, 100));
    let said = scrub(&cluster, 0);
    for (good, file) in &files {
        assert!(fs::read(file).unwrap() == *good && said.contains(file.to_str().unwrap()), "{}: {said}", file.display());
    }
    assert_clean(&cluster);
}

#[test]
fn findings_follow_their_tenant_to_its_new_owner() {
    let store = Server::start();
    let cluster = up_on(&store, "scrub-follow", Duration::ZERO);
    let (file, key) = stop_on_second(&cluster, &store);
    invert(&file, 100);
    let good = invert_object(&store, &key, 100);
    assert_says(&scrub(&cluster, 1), "2 files remain damaged");
    move_to(&cluster, "main", 1);
    let findings = || {
        let all: serde_json::Value = serde_json::from_str(&cluster.http("GET", "/v1/scrub", "").body).unwrap();
        let of = |it: &serde_json::Value| {
            Vec::from_iter(items(&it["findings"]).iter().map(|one| (it["node"].clone(), one["file"].clone())))
        };
        Vec::from_iter(items(&all["scrubs"]).iter().flat_map(of))
    };
    wait_until("only the new owner has the finding", MINUTE, || findings() == [(1.into(), key.as_str().into())]);
    cluster.must(&["restart"]);
    assert_says(&exits(1, cluster.command(&["status", "--check"])).concat(), "pageserver-1: has damaged data");
    store.put(&key, good);
    wait_until("the new owner has checked it again", 2 * MINUTE, || findings().is_empty());

    let foreign = r#"{"findings":[{"file":"owner","is_damage":true,"message":"","tables":[]}]}"#;
    assert_eq!(cluster.http("POST", "/v1/tenants/main/findings", foreign).status, 400);
}
