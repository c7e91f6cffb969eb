//! The audit log.

use super::*;

#[test]
fn the_audit_log_has_changes_and_refusals_but_no_secrets() {
    let platform = Platform::shared();
    let organisation = platform.organisation("audited");
    let [admin, viewer] = ["admin", "viewer"].map(|role| platform.person(&organisation, &format!("{role}@audited.test"), role));
    let key = admin.key(&organisation, json!({ "name": "ci" }));
    let main = "/v1/projects/shop/branches/main";
    key.must("POST", "/v1/projects?wait=true", json!({ "name": "shop" }));
    let role = admin.must("POST", &format!("{main}/roles?wait=true"), json!({ "name": "r", "password": "hush-role" }));
    admin.must("POST", &format!("{main}/sql"), json!({ "sql": "select 'hush-sql'" }));
    admin.get(&format!("{main}/connection"));
    viewer.get(main);
    admin.is_refused("DELETE", &format!("{organisation}/keys/{}", key.token), NONE, (404, "no key"));
    viewer.is_refused("DELETE", main, NONE, (403, "role developer"));
    platform.caller("").call("POST", "/v1/sign-in", json!({ "email": "admin@audited.test", "password": "hush-guess" }));
    admin.must("DELETE", "/v1/projects/shop?wait=true", NONE);

    let log = admin.get(&format!("{organisation}/audit?project=shop"))["entries"].clone();
    let line = |it: &Value| {
        format!("{} {} {} {}", text(&it["actor"]), text(&it["action"]), it["target"].as_str().unwrap_or("-"), it["status"])
    };
    assert_eq!(
        log.as_array().unwrap().iter().rev().map(line).collect::<Vec<_>>(),
        [
            "key ci of admin@audited.test create_project - 201",
            "admin@audited.test create_role branch main 201",
            "admin@audited.test run_sql branch main 200",
            "admin@audited.test get_connection branch main 200",
            "viewer@audited.test delete_branch branch main 403",
            "admin@audited.test delete_project - 200",
        ]
    );
    assert_eq!(
        [&log[4]["operation_id"], &log[4]["details"]["name"], &log[4]["address"]],
        [&role["operation"]["id"], &json!("r"), &json!("127.0.0.1")]
    );
    assert_eq!(platform.get("/v1/audit?actor=admin@audited.test&action=sign_in")["entries"][0]["status"], 401);
    assert_eq!(column(&platform.get("/v1/audit?actor=Admin@audited.test&action=create_project")["entries"], "project"), ["shop"]);
    let whole = platform.get("/v1/audit?limit=1000").to_string();
    assert!(["hush", PASSWORD, "ipl_", "ips_", "ipa_"].iter().all(|secret| !whole.contains(secret)), "{whole}");
}
