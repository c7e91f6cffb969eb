//! Tests the commands that delete, undelete and purge.

use super::*;
use ironpage_tests::platform::text;
use serde_json::json;

/// Runs the command that a message suggests.
fn follow(user: &User, said: &str, verb: &str) -> Ran {
    user.shell(said.split('`').find(|part| part.starts_with("ironpage") && part.contains(verb)).expect(said))
}

#[test]
fn a_deletion_says_how_to_undo_it_and_a_purge_cannot_be_undone() {
    let platform = Platform::shared();
    let (organisation, user) = (platform.organisation("regretful"), User::new("regretful"));
    let key =
        platform.caller(&platform.key).must("POST", &format!("{organisation}/keys"), json!({ "name": "a", "role": "admin" }));
    user.login(&url(platform), platform, text(&key["secret"])).success();
    user.must(&["project", "create", "my shop"]);
    user.sql(&[], "create table t as select 1");
    user.must(&["branch", "create", "staging", "--protect"]);
    user.must(&["branch", "set", "staging", "--unprotect"]);

    let said = user.must(&["branch", "delete", "staging"]);
    assert!(said.contains("brings staging back until 20"), "{said}");
    assert!(user.must(&["branch", "list", "--deleted"]).contains("staging"));
    user.must(&["branch", "create", "staging"]);
    follow(&user, &said, "undelete").refusal("Give another name after --as");
    assert_eq!(user.json(&["branch", "delete", "staging"]), json!({ "deleted": ["staging"] }));
    assert!(follow(&user, &said, "undelete").success().contains("is back and protected"));
    user.must(&["branch", "set", "staging", "--unprotect"]);
    assert!(user.json(&["branch", "delete", "staging"])["purge_at"].is_string());
    user.must(&["branch", "purge", "staging"]);
    user.must(&["branch", "delete", "staging", "--purge", "--if-exists"]);
    user.is_refused(&["branch", "undelete", "staging"], "it was purged");

    let said = user.must(&["project", "delete", "my shop", "--recursive"]);
    user.is_refused(&["branch", "list", "--project", "my shop"], "an admin can undelete it until");
    assert_eq!(names(&user.json(&["project", "list", "--deleted"])), ["my shop"]);
    follow(&user, &said, "undelete").success();
    user.must(&["project", "delete", "my shop", "--recursive"]);
    user.must(&["project", "undelete", "my shop", "--as", "store"]);
    assert_eq!(user.sql(&[], "table t"), "1");
    let said = user.must(&["project", "delete", "store", "--recursive"]);
    assert!(follow(&user, &said, "purge").success().contains("gone for good"));
    user.must(&["project", "create", "short"]);
    assert_eq!(user.json(&["project", "delete", "short", "--recursive", "--purge"]), json!({ "deleted": "short" }));
    assert_eq!(user.json(&["project", "list", "--deleted"]), json!([]));
    user.is_refused(&["project", "undelete-period", "0"], "only an administrator");
}

#[test]
fn a_repeated_purging_deletion_spares_an_earlier_namesake() {
    let platform = Platform::shared();
    let (organisation, user) = (platform.organisation("repeating"), User::new("repeating"));
    let key =
        platform.caller(&platform.key).must("POST", &format!("{organisation}/keys"), json!({ "name": "a", "role": "admin" }));
    user.login(&url(platform), platform, text(&key["secret"])).success();
    user.must(&["project", "create", "blog"]);
    user.must(&["branch", "create", "staging", "--protect"]);
    user.must(&["branch", "set", "staging", "--unprotect"]);
    for (kind, name, option) in [("branch", "staging", "--if-exists"), ("project", "blog", "--recursive")] {
        user.must(&[kind, "delete", name, option]);
        let kept = user.json(&[kind, "list", "--deleted"]);
        let id = text(&kept[0]["id"]);
        user.must(&[kind, "create", name]);
        user.must(&[kind, "delete", name, option, "--purge"]);
        user.is_refused(&[kind, "delete", name, option, "--purge"], id);
        assert_eq!(user.json(&[kind, "list", "--deleted"]), kept);
        user.must(&[kind, "delete", id, option, "--purge"]);
        assert_eq!(user.json(&[kind, "list", "--deleted"]), json!([]));
    }
}

#[test]
fn a_name_does_not_delete_or_purge_a_project_of_another_organisation_than_the_variable_names() {
    let platform = Platform::shared();
    platform.organisation("meant");
    let run = |arguments: &[&str]| platform.cluster.command(arguments).env("IRONPAGE_ORGANISATION", "meant").output().unwrap();
    let is_refused = |arguments: &[&str]| {
        let output = run(arguments);
        assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("give its id"), "{output:?}");
    };
    let project = platform.project("namesake");
    is_refused(&["project", "delete", "namesake", "--recursive", "--purge"]);
    platform.cluster.must(&["project", "delete", "namesake", "--recursive"]);
    is_refused(&["project", "purge", "namesake"]);
    assert!(run(&["project", "purge", project.path.rsplit('/').next().unwrap()]).status.success());
}
