//! Tests the rights and the limits of a project's owner, who is not a superuser.

mod api;
mod dumps;
mod escapes;
mod rights;

use ironpage_tests::Platform;

/// The same connection string with another database.
fn in_database(uri: &str, name: &str) -> String {
    uri.replacen("/app?", &format!("/{name}?"), 1)
}

#[track_caller]
fn is_refused(platform: &Platform, uri: &str, sql: &str, words: &str) {
    let outcome = platform.try_sql(uri, sql);
    assert!(outcome.as_ref().is_err_and(|error| error.contains(words)), "{sql}: {outcome:?}");
}
