//! Tests roles that count in only one project.

use super::*;

#[test]
fn a_role_in_a_project_replaces_that_in_the_organisation_for_a_member_and_the_members_keys() {
    let platform = Platform::shared();
    let organisation = platform.organisation("project-roles");
    let [shop, billing] = ["shop", "billing"].map(|name| project_in(platform, &organisation, name));
    let [admin, dev, guest] = [("admin", "admin"), ("dev", "developer"), ("guest", "viewer")]
        .map(|(name, role)| platform.person(&organisation, &format!("{name}@roles.test"), role));
    let member = |project: &Project, name: &str| format!("{}/members/{name}@roles.test", project.path);
    let may_connect =
        |caller: &Caller, project: &Project| caller.call("GET", &format!("{}/connection", project.branch_path), NONE).0 == 200;
    let older_key = dev.key(&organisation, json!({ "name": "older" }));

    dev.is_refused("PUT", &member(&billing, "dev"), json!({ "role": "admin" }), (403, "admin"));
    admin.must("PUT", &member(&billing, "dev"), json!({ "role": "viewer" }));
    admin.must("PUT", &member(&shop, "guest"), json!({ "role": "admin" }));
    for (caller, in_shop, in_billing) in
        [(&dev, true, false), (&older_key, true, false), (&guest, true, false), (&admin, true, true)]
    {
        assert_eq!((may_connect(caller, &shop), may_connect(caller, &billing)), (in_shop, in_billing));
    }
    assert_eq!(column(&guest.get("/v1/projects")["projects"], "role"), ["admin", "viewer"]);
    assert_eq!(column(&guest.get(&format!("{}/members", shop.path))["members"], "role"), ["admin", "developer", "admin"]);

    // An admin of a project has no rights in the rest of the organisation.
    guest.is_refused("PUT", &member(&billing, "guest"), json!({ "role": "admin" }), (403, "admin"));
    guest.is_refused("PUT", &member(&shop, "admin"), json!({ "role": "viewer" }), (409, "Lower that role first"));
    guest.is_refused("PUT", &member(&shop, "stranger"), json!({ "role": "viewer" }), (404, "Invite"));
    let keys = format!("{organisation}/keys");
    guest.is_refused("POST", &keys, json!({ "name": "all", "role": "developer" }), (403, "developer"));
    guest.is_refused("POST", &keys, json!({ "name": "shared", "project": "shop", "shared": true }), (403, "shared"));
    dev.is_refused("POST", &keys, json!({ "name": "one", "project": "billing", "role": "developer" }), (403, "developer"));
    let key = guest.key(&organisation, json!({ "name": "one", "project": "shop" }));
    assert_eq!(key.get(&shop.path)["role"], "developer");
    admin.must("DELETE", &member(&shop, "guest"), NONE);
    assert!(!may_connect(&guest, &shop) && !may_connect(&key, &shop));

    admin.must("PUT", &member(&shop, "dev"), json!({ "role": "admin" }));
    admin.must("PATCH", &format!("{organisation}/members/dev@roles.test"), json!({ "role": "viewer" }));
    assert!(!may_connect(&dev, &shop));

    // An admin of the organisation is one everywhere, and a member who comes back begins without roles in projects.
    let in_organisation = format!("{organisation}/members/dev@roles.test");
    admin.must("PATCH", &in_organisation, json!({ "role": "admin" }));
    assert!(may_connect(&dev, &billing));
    admin.must("DELETE", &in_organisation, NONE);
    dev.must("POST", "/v1/me/memberships", json!({ "link": platform.invite(&organisation, "dev@roles.test", "developer") }));
    assert!(may_connect(&dev, &billing));
}
