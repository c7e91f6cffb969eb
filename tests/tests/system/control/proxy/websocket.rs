//! Postgres's protocol inside a WebSocket, as Neon's driver speaks it.

use super::raw::{Raw, SSL_REQUEST, sized, startup};
use super::{PASSWORD, branch, http};
use crate::control::{MINUTE, state};
use ironpage_tests::{Platform, tls, wait_until};
use serde_json::json;
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use tungstenite::protocol::Role;
use tungstenite::{Message, WebSocket};

/// Each write is one message.
pub struct Tunnel(WebSocket<tls::Stream>, VecDeque<u8>);

impl Read for Tunnel {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.1.is_empty()
            && let Message::Binary(payload) = self.0.read().map_err(io::Error::other)?
        {
            self.1.extend(payload);
        }
        self.1.read(bytes)
    }
}

impl Write for Tunnel {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.send(Message::binary(bytes.to_vec())).map(|()| bytes.len()).map_err(io::Error::other)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The key and its signature are the example in section 1.3 of RFC 6455.
fn open(platform: &Platform) -> Raw<Tunnel> {
    let (mut stream, mut head) = (http::connect(platform, 1), Vec::new());
    let headers =
        "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==";
    stream.write_all(format!("GET /v2 HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n\r\n").as_bytes()).unwrap();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        head.extend(byte);
    }
    let head = String::from_utf8(head).unwrap();
    assert!(head.starts_with("HTTP/1.1 101") && head.contains("s3pPLMBiTxaQ9kYGzzhZRbK+xOo="), "{head}");
    Raw(Tunnel(WebSocket::from_raw_socket(stream, Role::Client, None), VecDeque::new()))
}

/// Sends the login and a query in one message.
pub fn pipeline(platform: &Platform, endpoint: &str, role: &str, password: &str, sql: &str) -> Raw<Tunnel> {
    let message = |tag: u8, text: &str| [vec![tag], sized(format!("{text}\0").as_bytes())].concat();
    let login = startup(0, &format!("user|{role}|database|app|options|endpoint={endpoint}|"));
    let mut client = open(platform);
    client.write(&[login, message(b'p', password), message(b'Q', sql)].concat());
    client
}

#[test]
fn a_websocket_carries_a_session_that_begins_with_a_password_and_a_query() {
    let (platform, project) = branch("websocket", json!({}));
    platform.suspend(&project);
    let long = "x".repeat(1 << 20);
    let echo = format!("select '{long}'");
    for (role, words) in
        [("app", "authentication failed"), ("nobody", "authentication failed"), ("postgres", "belongs to Ironpage")]
    {
        pipeline(platform, &project.endpoint, role, "guess", &echo).assert_error(words);
    }
    pipeline(platform, "control", "app", PASSWORD, "select").assert_error("is no endpoint");
    let mut twice = open(platform);
    twice.write(&SSL_REQUEST);
    twice.assert_error("encrypted already");
    assert_eq!(state(platform, &project), "suspended");

    for endpoint in [project.endpoint.clone(), format!("{}-pooler", project.endpoint)] {
        let mut client = pipeline(platform, &endpoint, "app", PASSWORD, &echo);
        assert_eq!(client.receive(), Ok((b'R', vec![0, 0, 0, 3])));
        let key = client.expect(b'K').unwrap();
        assert!(client.expect(b'D').unwrap().ends_with(long.as_bytes()));
        client.expect(b'Z').unwrap();

        client.0.0.send(Message::Ping("there?".into())).unwrap();
        assert_eq!(client.0.0.read().unwrap(), Message::Pong("there?".into()));
        client.send(b'Q', b"select pg_sleep(100)\0");
        let sleepers = "select count(*) from pg_stat_activity where wait_event = 'PgSleep'";
        wait_until("the query runs", MINUTE, || http::value(platform, &project.uri, sleepers) == "1");
        let mut canceller = open(platform);
        canceller.write(&sized(&[&[4, 210, 22, 46], &key[..]].concat()));
        client.assert_error("|C57014|");
        client.expect(b'Z').unwrap();
        client.0.0.close(None).unwrap();
        assert!(client.0.0.read().unwrap().is_close());
    }
}
