//! The first packets of a connection, and cancel requests.

use super::raw::{GSS_REQUEST, Raw, SSL_REQUEST, sized, socket_from, startup};
use super::{PASSWORD, assert_refused, assert_served, branch};
use crate::control::{MINUTE, state};
use ironpage_tests::{Platform, tls, wait_until};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::json;
use std::io::{Read, Write};
use std::net::Shutdown;
use std::sync::Arc;

#[test]
fn bad_first_packets_get_an_error_and_wake_nothing() {
    let (platform, project) = branch("garbage", json!({}));
    platform.suspend(&project);
    assert_refused(platform, &project.uri.replace("sslmode=require", "sslmode=disable"), "add sslmode=require");
    let option = format!("options|endpoint={}|", project.endpoint);
    let login = startup(0, &format!("user|app|{option}"));

    for (bytes, words) in [
        ([&SSL_REQUEST[..], &login].concat(), "unencrypted data"),
        (b"*1\r\n$4\r\nPING\r\n".to_vec(), "this port is for Postgres clients"),
        (vec![0, 0, 0, 3], "claims 3 bytes"),
        (sized(&[0, 2, 0, 0]), "unsupported frontend protocol 2.0"),
    ] {
        let mut plain = Raw(socket_from(platform, 1));
        plain.write(&bytes);
        plain.assert_error(words);
    }
    for (bytes, words) in [
        (SSL_REQUEST.to_vec(), "encrypted already"),
        (startup(0, "user|app|"), "names no endpoint"),
        (startup(0, "user|app|options|endpoint=ep-missing|"), "there is no endpoint ep-missing"),
        (startup(0, "user|app|options|endpoint=control|"), "is no endpoint"),
        (startup(0, &format!("user|app|user|postgres|{option}")), "belongs to Ironpage"),
        (startup(0, &format!("user|postgres|{option}")), "belongs to Ironpage"),
        (startup(0, &format!("user|{}|{option}", "é".repeat(32))), "the limit is 63"),
        ([&login[..], b"Q\0\0\0\x0dselect 1\0"].concat(), "expected a SASL response"),
        ([&login[..], b"p\x7f\0\0\0"].concat(), "the limit is 2048"),
        ([&login[..], b"p\0\0\0\x05x"].concat(), "malformed SASL response"),
        ([&login[..], b"p\0\0\0\x21SCRAM-SHA-256\0\0\0\0\x0by,,n=,r=abc"].concat(), "negotiation error"),
    ] {
        let mut client = Raw::connect(platform, 1);
        client.write(&bytes);
        client.assert_error(words);
    }
    // Each byte of a TLS hello is changed once.
    let hello = tls::Client::new(&platform.authority(), None).first_flight();
    for index in 0..hello.len() {
        let (mut socket, mut bytes) = (socket_from(platform, 1), hello.clone());
        bytes[index] ^= 0x55;
        socket.write_all(&bytes).unwrap();
        let _ = (socket.shutdown(Shutdown::Write), socket.read_to_end(&mut Vec::new()));
    }
    assert_eq!(state(platform, &project), "suspended");
    assert_served(platform, &project);
    assert!(!std::fs::read_to_string(platform.cluster.dir.join("logs/proxy.log")).unwrap().contains("panicked"));
}

fn direct_tls(platform: &Platform, protocols: &[&str]) -> Raw {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(tls::certificates(&platform.authority()));
    #[allow(deprecated)]
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let mut config = builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    let session = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
    Raw(StreamOwned::new(session, socket_from(platform, 1)))
}

#[test]
fn newer_clients_can_begin_with_tls_or_gssapi_or_a_later_protocol() {
    let (platform, project) = branch("openings", json!({}));
    direct_tls(platform, &["postgresql"]).log_in(&project.endpoint, PASSWORD).unwrap();
    let mut nameless = direct_tls(platform, &[]);
    nameless.write(&startup(0, "user|app|"));
    nameless.assert_error("needs the ALPN protocol");

    let (mut socket, mut answer) = (socket_from(platform, 1), [0]);
    socket.write_all(&GSS_REQUEST).and_then(|()| socket.read_exact(&mut answer)).unwrap();
    assert_eq!(&answer, b"N");
    let mut client = Raw::secure(platform, socket);
    client.write(&startup(2, &format!("user|app|_pq_.x|1|options|endpoint={}|", project.endpoint)));
    assert_eq!(client.receive(), Ok((b'v', b"\0\x03\0\0\0\0\0\x01_pq_.x\0".to_vec())));
    assert_eq!(client.receive(), Ok((b'R', b"\0\0\0\x0aSCRAM-SHA-256-PLUS\0SCRAM-SHA-256\0\0".to_vec())));
}

#[test]
fn a_cancel_request_stops_only_the_query_of_its_key() {
    let (platform, project) = branch("cancel", json!({}));
    let mut observer = platform.session(&project.uri);
    let sleepers = "select count(*) from pg_stat_activity where wait_event = 'PgSleep'";
    let request = |key: &[u8]| sized(&[&[4, 210, 22, 46], key].concat());
    let pooled = format!("{}-pooler", project.endpoint);
    // LISTEN pins the third session.
    for (endpoint, first) in [(&project.endpoint, "select"), (&pooled, "select"), (&pooled, "listen a")] {
        let mut client = Raw::connect(platform, 1);
        let key = client.log_in(endpoint, PASSWORD).unwrap();
        client.query(first);
        for is_encrypted in [false, true] {
            let cancel = |key: &[u8]| {
                let socket = socket_from(platform, 1);
                let end = |stream: &mut dyn Read| assert_eq!(stream.read(&mut [0]).unwrap(), 0);
                if is_encrypted {
                    let mut secure = Raw::secure(platform, socket);
                    secure.write(&request(key));
                    end(&mut secure.0);
                } else {
                    (&socket).write_all(&request(key)).unwrap();
                    end(&mut &socket);
                }
            };
            client.expect(b'Z').unwrap();
            client.query("select pg_sleep(100)");
            wait_until("the query runs", MINUTE, || observer.must(sleepers) == "1");
            cancel(&[&key[..7], &[!key[7]]].concat());
            assert_eq!(observer.must(sleepers), "1");
            cancel(&key);
            client.assert_error("|C57014|");
        }
    }
}
