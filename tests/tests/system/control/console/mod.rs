//! The web console, in headless Chromium.

mod first_steps;
mod forms;
mod pages;
mod requests;
mod work;

use super::MINUTE;
use ironpage_tests::Platform;
use ironpage_tests::browser::{Browser, Hands};
use ironpage_tests::people::PASSWORD;
use ironpage_tests::platform::text;
use serde_json::{Value, json};

fn origin(platform: &Platform) -> String {
    format!("https://127.0.0.1:{}", platform.api_port())
}

fn browser(platform: &Platform, name: &str, hands: Hands) -> Browser {
    Browser::start(&platform.cluster.dir.join(format!("browser-{name}")), hands)
}

pub fn session_cookie(token: &str) -> String {
    use base64::Engine;
    format!("__Host-ironpage-session={}", base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(json!(token).to_string()))
}

/// Signs up with an invitation.
fn join(browser: &mut Browser, link: &str) {
    browser.open(link);
    browser.fill("Password", PASSWORD);
    browser.go("Create the account");
}

/// Runs a statement in the editor, and returns the text of its results.
fn run(browser: &mut Browser, sql: &str) -> String {
    browser.fill("Statements", sql);
    match browser.hands {
        Hands::Mouse => browser.press("Run"),
        Hands::Keyboard => browser.key("Enter", 13, 2),
    }
    browser.wait_for("#results")
}

#[track_caller]
fn check_stayed_at(browser: &Browser, origins: &[&str]) {
    let is_foreign = |url: &&str| !origins.iter().any(|origin| url.starts_with(&format!("{origin}/")));
    assert_eq!(browser.requests().into_iter().filter(is_foreign).collect::<Vec<_>>(), [""; 0]);
    assert!(browser.requests().iter().any(|url| url.contains("/assets/console.js")));
    assert!(browser.complaints().is_empty(), "{:#?}", browser.complaints());
}
