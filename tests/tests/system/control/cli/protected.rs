//! Tests the commands in a project whose default branch is protected.

use super::*;
use ironpage_tests::platform::text;
use serde_json::json;

#[test]
fn a_developer_links_and_compares_with_a_protected_main_and_an_admin_restores_it() {
    let platform = Platform::shared();
    let (organisation, [admin, developer]) = (platform.organisation("guarded"), ["admin", "developer"].map(User::new));
    for (user, role) in [(&admin, "admin"), (&developer, "developer")] {
        let request = json!({ "name": role, "role": role });
        let key = platform.caller(&platform.key).must("POST", &format!("{organisation}/keys"), request);
        user.login(&url(platform), platform, text(&key["secret"])).success();
    }
    admin.must(&["project", "create", "shop"]);
    admin.sql(&[], "create table t(i int)");
    admin.must(&["branch", "set", "main", "--protect"]);

    assert!(developer.must(&["link", "shop"]).contains("ironpage checkout -b NAME"));
    assert!(!developer.cwd.join(".env").exists());
    developer.must(&["checkout", "-b", "mine"]);
    developer.sql(&[], "alter table t add note text");
    let diff = developer.run(&["branch", "diff", "main", "mine"]);
    assert!(diff.code == Some(1) && diff.out.contains("+    note text"), "{}\n{}", diff.out, diff.err);
    assert_eq!(developer.json(&["branch", "list"]).as_array().unwrap().len(), 2);
    developer.is_refused(&["checkout", "main"], "protected");

    let before = admin.sql(&[], "select pg_current_wal_flush_lsn()");
    admin.sql(&[], "drop table t");
    admin.is_refused(&["branch", "restore", "main", "--at", &before], "repeat its name after --confirm");
    admin.must(&["branch", "restore", "main", "--at", &before, "--confirm", "main"]);
    assert_eq!(admin.sql(&[], "select count(*) from t"), "0");

    platform.person(&organisation, "ada@guarded.test", "viewer");
    assert_eq!(admin.json(&["project", "grant", "ada@guarded.test", "--role", "admin"])["role"], "admin");
    assert_eq!(admin.json(&["project", "members"])[0]["organisation_role"], "viewer");
    assert!(admin.must(&["project", "revoke", "ada@guarded.test"]).contains("has the role viewer"));
}
