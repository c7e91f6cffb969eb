//! Calls every route of the OpenAPI document with every role, and with the keys of another project and another organisation.

use super::*;
use std::collections::BTreeSet;

/// Who may call a route, and what a caller is. Each may do what the ones before it may.
#[derive(Clone, Copy, PartialEq, PartialOrd, Debug)]
enum Level {
    Stranger,
    Anybody,
    Viewer,
    Developer,
    Admin,
    Owner,
    Administrator,
}
use Level::*;

/// The method and path, the least caller, a body, and the status that callers with that right get. Most requests are chosen so that
/// they fail after the check of rights, and change nothing.
fn routes() -> Vec<(&'static str, Level, Value, u16)> {
    let (link, name) = (json!({ "link": "ipl_none" }), |name: &str| json!({ "name": name }));
    vec![
        ("GET /v1/health", Stranger, NONE, 200),
        ("GET /v1/openapi.json", Stranger, NONE, 200),
        ("GET /v1/sign-in", Stranger, NONE, 200),
        ("POST /v1/sign-in", Stranger, json!({ "email": "no address", "password": "" }), 422),
        ("POST /v1/sign-in/attempt", Stranger, NONE, 409),
        ("POST /v1/sign-in/attempt/result", Stranger, json!({ "attempt": "", "code": "", "state": "" }), 409),
        ("POST /v1/sign-up", Stranger, json!({ "link": "ipl_none", "password": PASSWORD }), 404),
        ("POST /v1/sign-up/link", Stranger, link.clone(), 404),
        ("GET /v1/server", Anybody, NONE, 200),
        ("GET /v1/outages", Anybody, NONE, 200),
        ("GET /v1/me", Anybody, NONE, 200),
        ("PATCH /v1/me", Anybody, json!({}), 200),
        ("POST /v1/me/memberships", Anybody, link, 404),
        ("POST /v1/me/provider", Anybody, NONE, 409),
        ("GET /v1/organisations", Anybody, NONE, 200),
        ("GET /v1/projects", Anybody, NONE, 200),
        ("GET /v1/operations", Anybody, NONE, 200),
        ("GET /v1/operations/{operation}", Viewer, NONE, 200),
        ("GET /v1/organisations/{organisation}", Viewer, NONE, 200),
        ("PATCH /v1/organisations/{organisation}", Owner, name("matrix"), 200),
        ("DELETE /v1/organisations/{organisation}", Owner, NONE, 409),
        ("GET /v1/organisations/{organisation}/members", Viewer, NONE, 200),
        ("PATCH /v1/organisations/{organisation}/members/{user}", Admin, json!({ "role": "viewer" }), 200),
        ("DELETE /v1/organisations/{organisation}/members/{user}", Admin, NONE, 200),
        ("GET /v1/organisations/{organisation}/invitations", Admin, NONE, 200),
        ("POST /v1/organisations/{organisation}/invitations", Admin, json!({ "email": "new@matrix.test", "role": "admin" }), 201),
        ("DELETE /v1/organisations/{organisation}/invitations/{invitation}", Admin, NONE, 200),
        ("GET /v1/organisations/{organisation}/keys", Viewer, NONE, 200),
        ("POST /v1/organisations/{organisation}/keys", Viewer, name("another"), 201),
        ("DELETE /v1/organisations/{organisation}/keys/{key}", Admin, NONE, 200),
        ("GET /v1/organisations/{organisation}/audit", Admin, NONE, 200),
        ("POST /v1/projects", Developer, json!({ "name": "shop", "organisation": "matrix" }), 409),
        ("GET /v1/projects/{project}", Viewer, NONE, 200),
        ("PATCH /v1/projects/{project}", Admin, json!({}), 200),
        ("DELETE /v1/projects/{project}", Admin, NONE, 409),
        ("GET /v1/deleted-projects", Anybody, NONE, 200),
        ("POST /v1/deleted-projects/{deleted_project}/undelete", Admin, name("shop"), 409),
        ("DELETE /v1/deleted-projects/{deleted_project}", Admin, NONE, 200),
        ("GET /v1/projects/{project}/deleted-branches", Viewer, NONE, 200),
        ("POST /v1/projects/{project}/deleted-branches/{deleted_branch}/undelete", Admin, name("main"), 409),
        ("DELETE /v1/projects/{project}/deleted-branches/{deleted_branch}", Admin, NONE, 200),
        ("GET /v1/projects/{project}/members", Admin, NONE, 200),
        ("PUT /v1/projects/{project}/members/{user}", Admin, json!({ "role": "owner" }), 422),
        ("DELETE /v1/projects/{project}/members/{user}", Admin, NONE, 200),
        ("GET /v1/projects/{project}/branches", Viewer, NONE, 200),
        ("POST /v1/projects/{project}/branches", Developer, name("main"), 409),
        ("GET /v1/projects/{project}/branches/{branch}", Viewer, NONE, 200),
        ("PATCH /v1/projects/{project}/branches/{branch}", Developer, json!({}), 200),
        ("DELETE /v1/projects/{project}/branches/{branch}", Developer, NONE, 409),
        ("POST /v1/projects/{project}/branches/{branch}/reset", Developer, NONE, 409),
        ("POST /v1/projects/{project}/branches/{branch}/restore", Developer, json!({}), 422),
        ("GET /v1/projects/{project}/branches/{branch}/moment", Viewer, NONE, 422),
        ("GET /v1/projects/{project}/branches/{branch}/connection", Developer, NONE, 200),
        ("POST /v1/projects/{project}/branches/{branch}/sql", Developer, json!({ "sql": "select" }), 200),
        ("GET /v1/projects/{project}/branches/{branch}/schema", Developer, NONE, 200),
        ("GET /v1/projects/{project}/branches/{branch}/masking-rules", Developer, NONE, 200),
        ("PATCH /v1/projects/{project}/branches/{branch}/masking-rules", Admin, json!({}), 200),
        ("GET /v1/projects/{project}/branches/{branch}/settings", Developer, NONE, 200),
        ("PATCH /v1/projects/{project}/branches/{branch}/settings", Developer, json!({ "reset": ["fsync"] }), 422),
        ("GET /v1/projects/{project}/branches/{branch}/roles", Viewer, NONE, 200),
        ("POST /v1/projects/{project}/branches/{branch}/roles", Developer, name("postgres"), 422),
        ("GET /v1/projects/{project}/branches/{branch}/roles/{role}", Viewer, NONE, 200),
        ("PATCH /v1/projects/{project}/branches/{branch}/roles/{role}", Developer, json!({}), 422),
        ("DELETE /v1/projects/{project}/branches/{branch}/roles/{role}", Developer, NONE, 409),
        ("GET /v1/projects/{project}/branches/{branch}/databases", Viewer, NONE, 200),
        ("POST /v1/projects/{project}/branches/{branch}/databases", Developer, name("postgres"), 422),
        ("GET /v1/projects/{project}/branches/{branch}/databases/{database}", Viewer, NONE, 200),
        ("PATCH /v1/projects/{project}/branches/{branch}/databases/{database}", Developer, name("postgres"), 422),
        ("DELETE /v1/projects/{project}/branches/{branch}/databases/{database}", Developer, NONE, 200),
        ("GET /v1/projects/{project}/branches/{branch}/endpoints", Viewer, NONE, 200),
        ("POST /v1/projects/{project}/branches/{branch}/endpoints", Developer, NONE, 409),
        ("GET /v1/projects/{project}/endpoints", Viewer, NONE, 200),
        ("GET /v1/projects/{project}/endpoints/{endpoint}", Viewer, NONE, 200),
        ("GET /v1/projects/{project}/endpoints/{endpoint}/metrics", Viewer, NONE, 200),
        ("GET /v1/projects/{project}/endpoints/{endpoint}/samples", Viewer, NONE, 200),
        ("GET /v1/projects/{project}/endpoints/{endpoint}/log", Developer, NONE, 200),
        ("GET /v1/projects/{project}/branches/{branch}/queries", Developer, NONE, 200),
        ("PATCH /v1/projects/{project}/endpoints/{endpoint}", Developer, json!({}), 200),
        ("POST /v1/projects/{project}/endpoints/{endpoint}/start", Developer, NONE, 200),
        ("POST /v1/projects/{project}/endpoints/{endpoint}/stop", Developer, NONE, 200),
        ("DELETE /v1/projects/{project}/endpoints/{endpoint}", Developer, NONE, 200),
        ("GET /v1/projects/{project}/usage", Viewer, NONE, 200),
        ("GET /v1/projects/{project}/quotas", Viewer, NONE, 200),
        ("PATCH /v1/projects/{project}/quotas", Administrator, json!({}), 200),
        ("GET /v1/organisations/{organisation}/usage", Viewer, NONE, 200),
        ("GET /v1/organisations/{organisation}/quotas", Viewer, NONE, 200),
        ("PATCH /v1/organisations/{organisation}/quotas", Administrator, json!({}), 200),
        ("GET /v1/organisations/{organisation}/statements/{month}", Admin, NONE, 409),
        ("GET /v1/prices", Anybody, NONE, 200),
        ("PUT /v1/prices", Administrator, json!({ "toml": "" }), 422),
        ("GET /metrics", Administrator, NONE, 200),
        ("GET /v1/check", Administrator, NONE, 200),
        ("GET /v1/machines", Administrator, NONE, 200),
        ("GET /v1/events", Administrator, NONE, 200),
        ("GET /v1/audit", Administrator, NONE, 200),
        ("GET /v1/settings", Administrator, NONE, 200),
        ("PATCH /v1/settings", Administrator, json!({}), 200),
        ("POST /v1/organisations", Administrator, name("matrix"), 409),
        ("POST /v1/imports", Administrator, json!({ "project": "shop", "branch": ".", "origin": "import" }), 422),
        ("GET /v1/users", Administrator, NONE, 200),
        ("PATCH /v1/users/{user}", Administrator, json!({ "administrator": false }), 200),
        ("POST /v1/users/{user}/password-link", Administrator, NONE, 201),
        ("DELETE /v1/users/{user}", Administrator, NONE, 200),
        // This comes last, because it ends the sessions.
        ("DELETE /v1/me/session", Anybody, NONE, 200),
    ]
}

struct Who<'p> {
    name: String,
    caller: Caller<'p>,
    /// In the organisation `matrix`. Outsiders are `Anybody`.
    level: Level,
    is_person: bool,
}

impl Who<'_> {
    /// The statuses that may refuse this caller. None if it has the right.
    fn refusals(&self, route: &str, needed: Level) -> &'static [u16] {
        let (is_about_project, is_own) = (route.contains("{project}") || route.contains("{operation}"), route.contains("/v1/me"));
        match self.level {
            Admin if self.name == "key of the project" && route.contains("{project}/members") => &[403],
            _ if needed == Stranger => &[],
            Stranger => &[401],
            _ if route.contains("{deleted_project}") && self.name.starts_with("key of") => &[404],
            _ if needed == Administrator && self.level < Administrator => &[403],
            _ if is_own && route != "GET /v1/me" && !self.is_person => &[403],
            _ if needed == Anybody => &[],
            // An outsider does not learn that the object exists.
            Anybody if self.name == "key of another project" && !is_about_project => &[403],
            Anybody => &[404],
            _ if self.name == "key of the project" && !is_about_project => &[403],
            _ if route == "POST /v1/organisations/{organisation}/keys" && !self.is_person && self.level < Administrator => &[403],
            level if level < needed && route.ends_with("{key}") && self.is_person => &[404],
            level if level < needed => &[403],
            _ => &[],
        }
    }
}

/// The objects that the paths name.
struct Objects<'p> {
    platform: &'p Platform,
    organisation: String,
    project: Project,
    operation: String,
    key: String,
    invitation: String,
    deleted_project: String,
}

impl Objects<'_> {
    fn request(&self, route: &str) -> (String, String) {
        let (method, path) = route.split_once(' ').unwrap();
        let path = (path.replace("/v1/organisations/{organisation}", &self.organisation))
            .replace("/v1/projects/{project}", &self.project.path)
            .replace("{operation}", &self.operation)
            .replace("{endpoint}", &self.project.endpoint)
            .replace("{key}", &self.key)
            .replace("{user}", "spare@matrix.test")
            .replace("{branch}", "main")
            .replace("{role}", "app")
            .replace("{database}", "app")
            .replace("{deleted_project}", &self.deleted_project)
            .replace("{deleted_branch}", "old")
            .replace("{month}", "2026-01")
            .replace("{invitation}", &self.invitation);
        let has_no_operation = ["/sql", "/quotas", "/masking-rules", "{user}"].iter().any(|end| route.ends_with(end));
        let waits = method != "GET" && path.contains("projects") && !has_no_operation;
        (method.into(), path + if waits { "?wait=true" } else { "" })
    }

    fn make_key(&mut self) {
        let made = self.platform.caller(&self.platform.key).must(
            "POST",
            &format!("{}/keys", self.organisation),
            json!({ "name": "spare" }),
        );
        self.key = text(&made["key"]["id"]).into();
    }

    fn delete_a_project(&mut self) {
        let path = project_in(self.platform, &self.organisation, "old").path;
        self.deleted_project = text(&self.platform.must("DELETE", &path, &NONE)["kept_ids"][0]).into();
    }

    fn delete_a_branch(&self) {
        let old = self.platform.branch(&self.project, &json!({ "name": "old", "protected": true, "keep_passwords": true }));
        self.platform.must("PATCH", &old.branch_path, &json!({ "protected": false }));
        self.platform.must("DELETE", &old.branch_path, &NONE);
    }

    fn invite(&mut self) {
        let (path, body) =
            (format!("{}/invitations", self.organisation), json!({ "email": "guest@matrix.test", "role": "viewer" }));
        self.invitation = text(&self.platform.caller(&self.platform.key).must("POST", &path, body)["invitation"]["id"]).into();
    }

    /// Brings back what a route has deleted.
    fn repair(&mut self, route: &str) {
        let platform = self.platform;
        match route.strip_prefix("DELETE ").and_then(|path| path.rsplit('/').next()) {
            Some("{key}") => self.make_key(),
            Some("{invitation}") => self.invite(),
            Some("{deleted_project}") => self.delete_a_project(),
            Some("{deleted_branch}") => self.delete_a_branch(),
            Some("{database}") => {
                drop(platform.must("POST", &format!("{}/databases", self.project.branch_path), &json!({ "name": "app" })))
            }
            Some("{user}") => {
                platform.call("DELETE", "/v1/users/spare@matrix.test", &NONE);
                platform.person(&self.organisation, "spare@matrix.test", "viewer");
            }
            Some("{endpoint}") => {
                let made = platform.must("POST", &format!("{}/endpoints", self.project.branch_path), &NONE);
                self.project.endpoint = text(&made["endpoint"]["id"]).into();
            }
            _ => {}
        }
    }

    fn state(&self) -> Vec<Value> {
        let of_organisation = ["", "/members", "/invitations"].map(|below| format!("{}{below}", self.organisation));
        let operations = format!("/v1/operations?project={}", self.project.path.rsplit('/').next().unwrap());
        let keys = self.platform.get(&format!("{}/keys", self.organisation));
        of_organisation
            .iter()
            .chain([&operations])
            .map(|path| self.platform.get(path))
            .chain([json!(column(&keys["keys"], "id"))])
            .collect()
    }
}

fn callers<'p>(platform: &'p Platform, organisation: &str) -> Vec<Who<'p>> {
    let who = |name: &str, caller, level| Who { name: name.into(), caller, level, is_person: name.starts_with("person") };
    let (administrator, other) = (platform.caller(&platform.key), platform.organisation("matrix's rival"));
    let mut all = vec![who("stranger", platform.caller(""), Stranger), who("wrong key", platform.caller("ipa_wrong"), Stranger)];
    for (role, level) in [("viewer", Viewer), ("developer", Developer), ("admin", Admin), ("owner", Owner)] {
        all.push(who(&format!("person {role}"), platform.person(organisation, &format!("{role}@matrix.test"), role), level));
        if level < Owner {
            all.push(who(&format!("key {role}"), administrator.key(organisation, json!({ "name": role, "role": role })), level));
        }
    }
    let of_project = |project| administrator.key(organisation, json!({ "name": "one", "role": "admin", "project": project }));
    all.extend([
        who("key of the project", of_project("shop"), Admin),
        who("key of another project", of_project("blog"), Anybody),
        who("key of another organisation", administrator.key(&other, json!({ "name": "rival", "role": "admin" })), Anybody),
        who("person of another organisation", platform.person(&other, "rival@matrix.test", "owner"), Anybody),
        who("administrator", administrator, Administrator),
    ]);
    all
}

#[test]
fn every_route_serves_exactly_the_roles_that_may_call_it() {
    let (platform, routes) = (Platform::shared(), routes());
    let document = platform.get("/v1/openapi.json");
    let paths = document["paths"].as_object().unwrap().iter();
    let described = paths
        .flat_map(|(path, it)| it.as_object().unwrap().keys().map(move |method| format!("{} {path}", method.to_uppercase())));
    assert_eq!(described.collect::<BTreeSet<_>>(), routes.iter().map(|route| route.0.to_string()).collect());

    let organisation = platform.organisation("matrix");
    let project = project_in(platform, &organisation, "shop");
    project_in(platform, &organisation, "blog");
    let operation = text(&platform.must("PATCH", &project.path, &json!({ "protected": true }))["operation"]["id"]).into();
    let callers = callers(platform, &organisation);
    platform.person(&organisation, "spare@matrix.test", "viewer");
    let (key, invitation, deleted_project) = Default::default();
    let mut objects = Objects { platform, organisation, project, operation, key, invitation, deleted_project };
    objects.delete_a_project();
    objects.delete_a_branch();
    objects.invite();
    objects.make_key();

    let (before, mut wrong) = (objects.state(), Vec::new());
    let mut call = |objects: &Objects, who: &Who, route: &str, body: &Value, expected: &[u16]| {
        let (method, path) = objects.request(route);
        let (status, answer) = who.caller.call(&method, &path, body.clone());
        let shows_ours = who.level <= Anybody && status == 200 && answer.to_string().contains(&objects.project.path[13..]);
        if !expected.contains(&status) || shows_ours {
            wrong.push(format!("{}: {route}: {status} {answer}, instead of {expected:?}", who.name));
        }
    };
    for (route, needed, body, _) in &routes {
        for who in callers.iter().filter(|who| !who.refusals(route, *needed).is_empty()) {
            call(&objects, who, route, body, who.refusals(route, *needed));
        }
    }
    assert_eq!(objects.state(), before, "a refused request has changed something");

    // A developer's rights end at a protected branch. Its masking rules stay readable, because they say what a new branch gets.
    let main = objects.project.branch_path.clone();
    platform.must("PATCH", &main, &json!({ "protected": true }));
    for (route, _, body, _) in
        routes.iter().filter(|it| it.1 == Developer && (it.0.contains("{branch}") || it.0.contains("{endpoint}")))
    {
        let status = if route.ends_with("/masking-rules") { 200 } else { 403 };
        callers.iter().filter(|who| who.level == Developer).for_each(|who| call(&objects, who, route, body, &[status]));
    }
    platform.must("PATCH", &main, &json!({ "protected": false }));

    for (route, needed, body, status) in &routes {
        for who in callers.iter().filter(|who| who.refusals(route, *needed).is_empty()) {
            call(&objects, who, route, body, &[*status]);
            objects.repair(route);
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
