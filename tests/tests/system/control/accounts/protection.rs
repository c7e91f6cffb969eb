//! Tests the restore of a protected branch, and what happens to the backups of restores.

use super::*;
use ironpage_tests::platform::as_role;

fn head(platform: &Platform, project: &Project) -> String {
    platform.sql(&project.uri, "select pg_current_wal_flush_lsn()")
}

#[test]
fn an_admin_restores_a_protected_branch_with_a_confirmation_and_no_old_password_comes_back() {
    let platform = Platform::shared();
    let organisation = platform.organisation("protected-restore");
    let shop = project_in(platform, &organisation, "shop");
    let [admin, ci] = ["admin", "developer"]
        .map(|role| platform.caller(&platform.key).key(&organisation, json!({ "name": role, "role": role })));
    platform.sql(&shop.uri, "create table t as select 1; create role web login password 'leakedleaked'");
    let (before, connection) = (head(platform, &shop), format!("{}/connection", shop.branch_path));
    platform.sql(&shop.uri, "drop table t");
    platform.must("PATCH", &shop.branch_path, &json!({ "protected": true }));
    platform.must("PATCH", &format!("{}/roles/app", shop.branch_path), &json!({ "reset_password": true }));
    platform.must("PATCH", &format!("{}/roles/web", shop.branch_path), &json!({ "reset_password": true }));
    let uri = text(&admin.get(&connection)["uri"]).to_string();

    let restore = format!("{}/restore?wait=true", shop.branch_path);
    admin.is_refused("POST", &restore, json!({ "at_lsn": before }), (409, "repeat its name"));
    admin.is_refused("POST", &restore, json!({ "at_lsn": before, "confirm": "dev" }), (422, "nothing was changed"));
    ci.is_refused("POST", &restore, json!({ "at_lsn": before, "confirm": "main" }), (403, "admin"));
    let restored = admin.must("POST", &restore, json!({ "at_lsn": before, "confirm": "main" }));
    assert_eq!(restored["branch"]["protected"], true);
    assert_eq!(platform.sql(&uri, "table t"), "1");
    for old in [shop.uri.clone(), as_role(&shop.uri, "web", "leakedleaked")] {
        assert!(platform.try_sql(&old, "select").is_err_and(|error| error.contains("password authentication failed")));
    }
    ci.is_refused("GET", &connection, NONE, (403, "protected"));
    ci.is_refused("DELETE", &format!("{}/branches/{}", shop.path, text(&restored["backup"]["id"])), NONE, (403, "backups"));
}

#[test]
fn a_backup_follows_the_expiry_of_its_branch_and_goes_with_a_recursive_deletion() {
    let platform = Platform::shared();
    let project = platform.project("backup-expiry");
    let branch = platform.branch(&project, &json!({ "name": "pr", "ttl_seconds": 3600 }));
    let [follows, apart] = ["follows", "apart"].map(|name| {
        platform.sql(&branch.uri, &format!("create table {name}()"));
        let request = json!({ "at_lsn": head(platform, &branch), "backup_name": name });
        platform.must("POST", &format!("{}/restore", branch.branch_path), &request);
        format!("{}/branches/{name}", project.path)
    });
    let expiry = |path: &str| platform.get(path)["expires_at"].clone();
    assert!(expiry(&follows).is_string() && expiry(&follows) == expiry(&branch.branch_path));

    platform.must("PATCH", &apart, &json!({ "expires_at": null }));
    platform.must("PATCH", &branch.branch_path, &json!({ "ttl_seconds": 7200 }));
    assert_eq!([expiry(&follows), expiry(&apart)], [expiry(&branch.branch_path), NONE]);

    platform.branch(&project, &json!({ "name": "below", "parent": "apart" }));
    platform.branch(&project, &json!({ "name": "child", "parent": "pr" }));
    for part in ["made from 'pr': 'child'.", "also takes its backups and their branches: 'follows', 'apart', 'below'"] {
        platform.caller(&platform.key).is_refused("DELETE", &branch.branch_path, NONE, (409, part));
    }
    platform.must("DELETE", &format!("{}?recursive=true", branch.branch_path), &NONE);
    assert_eq!(column(&platform.get(&format!("{}/branches", project.path))["branches"], "name"), ["main"]);
}

#[test]
fn a_developer_cannot_delete_the_backups_of_a_protected_branch_by_resetting_its_parent() {
    let platform = Platform::shared();
    let organisation = platform.organisation("protected-backups");
    let shop = project_in(platform, &organisation, "shop");
    let ci = platform.caller(&platform.key).key(&organisation, json!({ "name": "ci" }));
    let stage = platform.branch(&shop, &json!({ "name": "stage" }));
    let release = platform.branch(&shop, &json!({ "name": "release", "parent": "stage", "protected": true }));
    let at_lsn = head(platform, &release);
    for (name, backup) in [("release", "first"), ("first", "second")] {
        let request = json!({ "at_lsn": at_lsn, "confirm": name, "backup_name": backup });
        platform.must("POST", &format!("{}/branches/{name}/restore", shop.path), &request);
    }
    ci.is_refused("POST", &format!("{}/reset", stage.branch_path), json!({ "recursive": true }), (403, "and its backups"));
    ci.is_refused("DELETE", &format!("{}/branches/second", shop.path), NONE, (403, "and its backups"));
}
