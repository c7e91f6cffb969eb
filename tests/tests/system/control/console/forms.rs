//! What the console's forms do, with the keyboard alone.

use super::super::state;
use super::*;
use ironpage_tests::{eventually, wait_until};

#[test]
fn an_admin_stops_starts_and_restores_a_branch_and_manages_members_and_keys() {
    let platform = Platform::shared();
    let organisation = platform.organisation("forms");
    let project = platform.project_from(&json!({ "name": "shop", "organisation": "forms" }));
    // An endpoint that nobody has connected to is suspended after 15 s, and a busy machine's browser can take longer.
    platform.sql(&project.uri, "select");
    let mut browser = browser(platform, "forms", Hands::Keyboard);
    join(&mut browser, &platform.invite(&organisation, "admin@forms.test", "admin"));
    browser.go("shop");
    browser.fill("Branch name", "main");
    browser.go("Create the branch");
    assert!(text(&browser.eval("document.activeElement.innerText")).contains("already has a branch 'main'"));
    assert_eq!(browser.eval("document.querySelector('#create-name').value"), "main");

    browser.go("main");
    assert!(!browser.text("body").contains(&project.uri), "the password is hidden at first");
    browser.go(&format!("Stop {}", project.endpoint));
    assert_eq!(state(platform, &project), "suspended");
    browser.go(&format!("Start {}", project.endpoint));
    assert_eq!(state(platform, &project), "running");

    browser.go("SQL");
    run(&mut browser, "create table t as select 'kept'");
    // The field has whole seconds in the browser's zone. With 00 seconds, the browser would shorten its value.
    let now = || {
        platform.sql(&project.uri, "select pg_sleep(case when extract(second from now()) > 58 then 3 else 1 end)");
        platform.sql(&project.uri, r#"select to_char(now() at time zone 'Asia/Kabul', 'YYYY-MM-DD"T"HH24:MI:SS')"#)
    };
    let moment = now();
    run(&mut browser, "drop table t");
    let after_drop = now();
    assert!(run(&mut browser, "select 1;\ntable t").contains("Line 2: table t"));
    browser.fill("Statements", "select pg_sleep(50)");
    browser.press("Run");
    let sleepers = || platform.sql(&project.uri, "select count(*) from pg_stat_activity where wait_event = 'PgSleep'");
    wait_until("the statement runs", MINUTE, || sleepers() == "1");
    browser.press("Cancel");
    wait_until("the statement is cancelled", MINUTE / 2, || sleepers() == "0");

    browser.go("Restore");
    browser.choose("Time (Asia/Kabul)", &moment);
    browser.go("Review the restore");
    browser.shows(&moment.replace('T', " "));
    assert!(platform.try_sql(&project.uri, "table t").is_err());
    browser.go("Restore the branch");
    browser.shows("Its state from before is in the branch main-before-");
    assert_eq!(platform.sql(&project.uri, "table t"), "kept");
    browser.go("Restore");
    browser.choose("Time (Asia/Kabul)", &after_drop);
    browser.go("Review the restore");
    browser.shows("of the backup main-before-");
    browser.go("Restore the branch");
    assert!(platform.try_sql(&project.uri, "table t").unwrap_err().contains("does not exist"), "the first restore is undone");

    browser.go("Settings");
    // The open page must not undo this.
    platform.must("PATCH", &project.endpoint_path(), &json!({ "allowed_ips": ["127.0.0.1"] }));
    browser.fill("Suspend after seconds", "77");
    browser.go("Save the endpoint");
    let settings = platform.get(&project.endpoint_path())["settings"].take();
    assert_eq!([&settings["suspend_seconds"], &settings["allowed_ips"]], [&json!(77), &json!(["127.0.0.1/32"])]);
    platform.must("PATCH", &project.branch_path, &json!({ "protected": true }));
    browser.fill("Branch name", "production");
    browser.go("Save the branch");
    let branch = platform.get(&project.branch_path);
    assert_eq!([&branch["name"], &branch["protected"]], [&json!("production"), &json!(true)]);
    browser.press("Protected");
    browser.go("Save the branch");

    browser.go("forms");
    browser.go("Keys");
    browser.fill("What it is for", "ci");
    browser.go("Create the key");
    let (key, page) = (platform.caller(&browser.text("#secret")), text(&browser.eval("location.href")).to_string());
    assert_eq!(key.get("/v1/me")["memberships"][0]["role"], "developer");
    browser.open(&page);
    assert!(!browser.text("body").contains(&key.token));
    browser.press("Delete ci");
    browser.go("Delete the key for good");
    assert_eq!(key.call("GET", "/v1/me", Value::Null).0, 401);

    browser.go("Members");
    browser.fill("Email address", "ada@forms.test");
    browser.go("Create the invitation");
    platform.caller("").must("POST", "/v1/sign-up", json!({ "link": browser.text("#secret"), "password": PASSWORD }));
    browser.go("Members");
    browser.press("Change ada@forms.test");
    browser.choose("Role of ada@forms.test", "viewer");
    browser.go("Set the role");
    assert_eq!(platform.get(&format!("{organisation}/members"))["members"][0]["role"], "viewer");

    browser.go("Projects");
    browser.go("shop");
    browser.go("Settings");
    for (typed, said) in [("shoe", "Nothing was changed"), ("shop", "shop is deleted")] {
        browser.fill("Type its name to confirm", typed);
        browser.go("Delete the project");
        browser.shows(said);
    }
    browser.press("Undelete or purge shop");
    browser.fill("Comes back as", "store");
    browser.go("Undelete it");
    browser.go("store");
    browser.shows("Branches");
    check_stayed_at(&browser, &[&origin(platform)]);
}

#[test]
fn a_form_that_is_sent_again_after_a_kill_of_the_control_plane_runs_once() {
    let platform = &Platform::up("form-after-kill", &[]);
    let organisation = platform.organisation("again");
    let project = platform.project_from(&json!({ "name": "shop", "organisation": "again" }));
    platform.sql(&project.uri, "create table t(id serial primary key)");
    let mut browser = browser(platform, "again", Hands::Mouse);
    join(&mut browser, &platform.invite(&organisation, "ada@again.test", "developer"));
    browser.open(&format!("{}{}/sql", origin(platform), &project.branch_path[3..]));
    browser.eval(
        "window.body = new URLSearchParams(new FormData(document.getElementById('editor')));
        body.set('do', 'run'), body.set('sql', 'insert into t default values')",
    );
    let send = "fetch(location.pathname, { method: 'POST', body }).then(answer => answer.status, () => 0)";
    assert_eq!(browser.eval(send), 200);
    platform.cluster.kill(&platform.cluster.process("control", "control"));
    platform.start();
    assert_eq!(eventually("the server answers", MINUTE, || browser.eval(send).as_u64().filter(|status| *status != 0)), 409);
    assert!(run(&mut browser, "select 'rows: ' || count(*) from t").contains("rows: 1"), "the open page still works");
}
