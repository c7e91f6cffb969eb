//! `ironpage setting` and `ironpage extension`.

use super::*;
use serde_json::json;

#[test]
fn an_administrator_allows_a_library_and_a_project_preloads_it() {
    let platform = Platform::up("cli-settings", &[]);
    let user = User::logged_in("settings", &platform);
    user.must(&["project", "create", "shop"]);
    assert!(user.must(&["setting", "list"]).contains("has the default settings"));
    assert_eq!(user.run(&["setting", "set", "work_mem"]).code, Some(2));
    user.is_refused(&["setting", "set", "shared_preload_libraries=auth_delay"], "ironpage extension allow");

    let default = user.json(&["extension", "list"]);
    assert!(user.must(&["extension", "allow", "auth_delay", "missing"]).contains("auth_delay"));
    user.is_refused(&["setting", "set", "shared_preload_libraries=missing"], "is not installed");
    let pending = user.run(&["setting", "set", "shared_preload_libraries = 'auth_delay'"]);
    assert!(
        pending.err.contains("applies at the endpoint's next start") && pending.out.contains("auth_delay"),
        "{}",
        pending.err
    );
    assert_eq!(user.json(&["setting", "set", "work_mem=9MB", "--restart"])["pending_restart"], json!([]));
    assert_eq!(user.sql(&[], "select current_setting('auth_delay.milliseconds'), current_setting('work_mem')"), "0|9MB");
    assert_eq!(user.json(&["setting", "reset", "work_mem", "shared_preload_libraries"])["settings"], json!([]));

    user.is_refused(&["extension", "deny", "hstore"], "is not on the list");
    assert!(!user.must(&["extension", "deny", "dblink"]).contains("dblink"));
    // Concurrent changes do not undo each other.
    let (user, names) = (&user, ["extra_a", "extra_b", "extra_c", "extra_d"]);
    std::thread::scope(|scope| names.map(|name| scope.spawn(move || user.must(&["extension", "allow", name]))).map(drop));
    let listed = user.must(&["extension", "list"]);
    assert!(names.iter().all(|name| listed.contains(name)) && !listed.contains("dblink"), "{listed}");
    assert_eq!(user.json(&["extension", "reset"]), default);
}
