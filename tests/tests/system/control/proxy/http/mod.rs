//! SQL over HTTP, as curl would send it. `clients.rs` has the real driver.

mod logins;
mod queries;
mod quotas;
mod sessions;
mod transactions;

use super::raw::socket_from;
use ironpage_tests::http::{Answer, read_answer};
use ironpage_tests::{Platform, tls};
use serde_json::{Value, json};
use std::io::Write;

/// Connects without ALPN, from the address 127.0.0.`host`.
pub fn connect(platform: &Platform, host: u8) -> tls::Stream {
    tls::Client::new(&platform.authority(), None).shake_hands(socket_from(platform, host), "localhost").unwrap()
}

/// Sends a request, and leaves its answer unread.
fn send(mut stream: tls::Stream, line: &str, headers: &[(&str, &str)], body: &str) -> tls::Stream {
    let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let head = format!("{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}");
    stream.write_all(format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()).as_bytes()).unwrap();
    stream
}

fn begin(platform: &Platform, host: u8, uri: &str, body: &Value) -> tls::Stream {
    send(connect(platform, host), "POST /sql", &[("Neon-Connection-String", uri)], &body.to_string())
}

/// The body of an answer, as an error unless its status is 200.
#[track_caller]
fn outcome(mut stream: tls::Stream) -> Result<Value, Value> {
    let Answer { status, head, body } = read_answer(&mut stream);
    assert!([200, 400].contains(&status) && head.contains("access-control-allow-origin: *"), "{head}");
    let body = serde_json::from_str(&body).unwrap();
    if status == 200 { Ok(body) } else { Err(body) }
}

#[track_caller]
fn post(platform: &Platform, uri: &str, headers: &[(&str, &str)], body: &Value) -> Result<Value, Value> {
    let headers = [&[("Neon-Connection-String", uri)], headers].concat();
    outcome(send(connect(platform, 1), "POST /sql", &headers, &body.to_string()))
}

#[track_caller]
pub fn query(platform: &Platform, uri: &str, sql: &str) -> Result<Value, Value> {
    post(platform, uri, &[], &json!({ "query": sql, "arrayMode": true }))
}

/// The first value of the first row.
#[track_caller]
pub fn value(platform: &Platform, uri: &str, sql: &str) -> Value {
    query(platform, uri, sql).unwrap()["rows"][0][0].take()
}

fn batch(queries: &[&str]) -> Value {
    json!({ "queries": queries.iter().map(|sql| json!({ "query": sql, "arrayMode": true })).collect::<Vec<_>>() })
}

#[track_caller]
fn assert_error(outcome: Result<Value, Value>, code: &str, words: &str) {
    let error = outcome.unwrap_err();
    assert!(error["code"] == code && error["message"].as_str().unwrap().contains(words), "{error}");
}
