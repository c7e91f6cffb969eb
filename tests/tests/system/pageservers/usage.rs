//! Usage is counted once, wherever a project's tenant is.

use super::{MINUTE, move_to, owner};
use crate::control::usage::processes::{WRITE, figure, wal};
use ironpage_tests::{Platform, wait_until};
use std::collections::BTreeMap;
use std::fs;

#[test]
fn usage_is_counted_once_through_moves_takeovers_and_restarts() {
    let platform = &Platform::up("pageservers-usage", &[]);
    let (cluster, shop) = (&platform.cluster, &platform.project("shop"));
    let tenant = shop.path.rsplit('/').next().unwrap();
    let check = || {
        platform.sql(&shop.uri, WRITE);
        platform.suspend(shop);
        let is_equal = |name, wanted| figure(platform, name) == BTreeMap::from([("main".to_string(), wanted)]);
        wait_until("all WAL is counted, and none twice", MINUTE, || is_equal("wal_bytes", wal(platform, shop, "main")));
        let id = cluster.status().branches.into_iter().find(|branch| branch.tenant == tenant).unwrap().id;
        let dirs = fs::read_dir(cluster.dir.join(format!("pageserver-{}", owner(cluster, tenant)))).unwrap().flatten();
        let dirs: Vec<_> = dirs.map(|tenant| tenant.path().join(&id).join("layers")).collect();
        let listed = || cluster.json(&["--tenant", tenant, "branch", "list"])[0]["disk_size"].as_u64().unwrap();
        assert!(dirs.iter().any(|dir| dir.exists()) && listed() > 0);
        wait_until("the stored bytes are those of the owner", MINUTE, || is_equal("stored_bytes", listed()));
    };
    check();
    cluster.must(&["pageserver", "add"]);
    // The control plane's own tables move too.
    move_to(cluster, "control", 2);
    for to in [2, 1, 2] {
        platform.sql(&shop.uri, WRITE);
        move_to(cluster, tenant, to);
        (0..4).for_each(|_| assert!(figure(platform, "stored_bytes")["main"] > 0, "a move has hidden the stored bytes"));
    }
    check();
    // A start begins with a census, which lacks the other pageserver's tenants.
    cluster.kill(&cluster.nth("pageserver", 0));
    platform.start();
    check();
    // The dead pageserver comes back, and reports the end of a tenant that lives on.
    cluster.kill(&cluster.nth("pageserver", 1));
    cluster.must(&["pageserver", "drain", "2", "--force"]);
    platform.sql(&shop.uri, WRITE);
    platform.start();
    check();
    let report = platform.get("/v1/organisations/default/usage?step=hour");
    assert!(report["warnings"][0].is_null(), "{report}");
}
