//! A new user's way from the one-time link to a first query.

use super::*;
use ironpage_tests::provider::Provider;
use std::time::Instant;

fn walk(platform: &Platform, browser: &mut Browser, name: &str) {
    let began = Instant::now();
    browser.open(&platform.administrators_link());
    browser.fill("Email address", &format!("{name}@example.com"));
    browser.fill("Password", PASSWORD);
    browser.go("Create the account");
    browser.fill("Project name", name);
    browser.go("Create the project");
    browser.fill("Branch name", "feature/cart");
    browser.go("Create the branch");
    browser.press("Show the password, and the pooled address");
    let uri = browser.text("#uri");
    browser.go("SQL");
    assert!(run(browser, "create table answer as select 6 * 7 as n; table answer").ends_with("n\n42"));
    println!("with the {name}, the first query came {:.1?} after the link", began.elapsed());
    assert!(began.elapsed() < 2 * MINUTE);
    assert_eq!(platform.sql(&uri, "table answer"), "42");
}

/// This needs a server of its own, like the provider.
fn bill(platform: &Platform, browser: &mut Browser) {
    browser.go("Server");
    browser.go("Machines");
    browser.go("Prices");
    browser
        .fill("Prices in TOML", "currency = 'CHF'\ncompute_hour = 3600\ndata_gib_month = 0\nhistory_gib_month = 0\nwal_gib = 0");
    browser.go("Save the price list");
    browser.go("Organisations");
    browser.go("default");
    browser.go("Usage");
    browser.shows(".00 CHF so far");
    let csv = browser.eval("fetch(document.querySelector('[download]').href).then(answer => answer.text())");
    assert!(text(&csv).contains("feature/cart"), "{csv}");
    browser.press("Change the quotas");
    browser.fill("GiB of data and history", "1.5");
    browser.go("Save the quotas");
    let quotas = platform.get("/v1/organisations/default/quotas");
    let limits: Vec<_> = quotas["quotas"].as_array().unwrap().iter().filter_map(|quota| quota["limit"].as_u64()).collect();
    assert_eq!(limits, [3 << 29]);
}

#[test]
fn a_new_user_gets_to_a_first_query_with_the_mouse_and_with_the_keyboard_and_sets_up_the_server() {
    let (platform, provider) = (Platform::up("console", &[]), Provider::start());
    platform.wait_healthy();
    let mut browser = browser(&platform, "first", Hands::Mouse);
    walk(&platform, &mut browser, "mouse");
    browser.go("Sign out");
    browser.hands = Hands::Keyboard;
    browser.set_screen(360, "dark");
    walk(&platform, &mut browser, "keyboard");
    check_stayed_at(&browser, &[&origin(&platform)]);

    let (settings, editor) = (provider.settings(), text(&browser.eval("location.href")).to_string());
    bill(&platform, &mut browser);
    browser.go("Server");
    browser.go("Settings");
    for (label, field) in
        [("Name on the button", "name"), ("Issuer", "issuer"), ("Client id", "client_id"), ("Client secret", "client_secret")]
    {
        browser.fill(label, text(&settings[field]));
    }
    browser.go("Check and save the provider");
    browser.go("keyboard@example.com");
    provider.next_is(json!({ "sub": "1" }));
    browser.go("Connect it");
    browser.shows("Your account is connected to Acme Login");
    browser.go("Sign out");
    browser.open(&editor);
    browser.go("Sign in with Acme Login");
    assert_eq!(browser.eval("location.href"), editor);

    browser.go("Sign out");
    provider.next_is(json!({ "sub": "2", "email": "ada@example.com" }));
    browser.go("Sign in with Acme Login");
    browser.shows("Ask for an invitation");
    browser.open(&platform.invite("/v1/organisations/default", "ada@example.com", "viewer"));
    browser.go("Join with Acme Login");
    browser.go("keyboard");
    browser.go("feature/cart");
    browser.shows("Connecting to this branch needs the role developer");
    check_stayed_at(&browser, &[&origin(&platform), &provider.issuer]);
}
