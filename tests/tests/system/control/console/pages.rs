//! Visits every page, with names that would be markup if a page did not escape them.

use super::*;
use std::collections::BTreeSet;

/// Its long word must not widen a narrow screen.
const HOSTILE: &str = "\"'></title></textarea></option><x-evil>&amp;wwwwwwwwwwwwwwwwww";

#[test]
fn every_page_escapes_names_passes_axe_and_fits_a_narrow_dark_screen() {
    let platform = Platform::shared();
    let (organisation, administrator) = (platform.organisation(HOSTILE), platform.caller(&platform.key));
    let id = organisation.rsplit('/').next();
    let project = platform.project_from(&json!({ "name": HOSTILE, "organisation": id, "role": HOSTILE, "database": HOSTILE }));
    let branch = platform.branch(&project, &json!({ "name": HOSTILE, "ttl_seconds": 86400 }));
    for (name, parent) in [("child", HOSTILE), ("grandchild", "child"), ("sibling", "main")] {
        let request = json!({ "name": name, "parent": parent, "keep_passwords": true, "no_endpoint": true });
        platform.must("POST", &format!("{}/branches", project.path), &request);
    }
    platform.must("POST", &format!("{}/roles", branch.branch_path), &json!({ "name": "second" }));
    administrator.must("PATCH", &format!("{organisation}/quotas"), json!({ "branches": 5, "stored_bytes": 1_u64 << 40 }));
    administrator.key(&organisation, json!({ "name": HOSTILE, "project": HOSTILE }));
    platform.invite(&organisation, &format!("{HOSTILE}@pages.test"), "viewer");

    let (mut browser, mut problems) = (browser(platform, "pages", Hands::Mouse), Vec::new());
    let mut inspect = |browser: &mut Browser| {
        problems.extend(browser.inspect());
        assert_eq!(browser.eval("document.querySelector('x-evil') ? location.href : null"), Value::Null);
    };
    browser.open(&origin(platform));
    browser.fill("Email address", HOSTILE);
    browser.fill("Password", "wrong");
    browser.go("Sign in");
    inspect(&mut browser);
    browser.open(&platform.invite(&organisation, "owner@pages.test", "owner"));
    inspect(&mut browser);
    browser.fill("Your name", HOSTILE);
    browser.fill("Password", PASSWORD);
    browser.go("Create the account");
    assert_eq!(browser.text("h1"), HOSTILE);
    administrator.must("PATCH", "/v1/users/owner@pages.test", json!({ "administrator": true }));

    // Follows all links, except those to other objects than the three with the hostile name.
    let own = format!("{organisation} {}", branch.branch_path);
    let is_own = |path: &&str| path.split('/').all(|part| part.chars().nth(2) != Some('-') || own.contains(part));
    let mut waiting = vec![organisation[3..].to_string(), format!("/nothing/{}", ironpage_tests::platform::escaped(HOSTILE))];
    let mut seen = BTreeSet::from_iter(waiting.clone());
    while let Some(path) = waiting.pop() {
        browser.open(&(origin(platform) + &path));
        assert_eq!(browser.text(".problem").is_empty(), !path.starts_with("/nothing"), "{path}: {}", browser.text("body"));
        if path.ends_with("/sql") {
            let literal = format!("$x${HOSTILE}$x$");
            let script = format!(
                "select {literal} as \"<x-evil>\", null as empty; do $$begin raise notice '%', {literal}; end$$; select {literal}::int"
            );
            assert_eq!(run(&mut browser, &script).matches(HOSTILE).count(), 3, "the error, a notice and a value");
        }
        if path.ends_with("/usage") {
            browser.shows("Compute time at most");
            browser.shows("has used up its quota of 5 branches");
        }
        inspect(&mut browser);
        let links = browser.eval("[...document.links].filter(it => !it.download).map(it => it.pathname)");
        let links = links.as_array().unwrap().iter().map(text).filter(|path| *path != "/").filter(is_own);
        waiting.extend(links.filter(|path| seen.insert(path.to_string())).map(String::from));
    }
    assert!(seen.len() >= 22, "{seen:#?}");
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    check_stayed_at(&browser, &[&origin(platform)]);
}
