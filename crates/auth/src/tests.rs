//! Tests credentials in real directories, with sessions that talk through memory.
#![allow(clippy::disallowed_methods)]

use crate::ca::{self, Ca, Holder};
use crate::certificate::{DAEMON_NAME, machine_name};
use crate::credentials::{AUTHORITIES, Credentials, IDENTITY, Keyring, REMOVED_MACHINES, TOKEN_KEYS};
use crate::error::Denied;
use crate::rights::{Reach, Rights};
use crate::session::{Session, TlsError};
use crate::token::{self, Claims, Scope, Signer, Verifier};
use ironpage_layout::{Lsn, TenantId, TimelineId};
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use tempfile::TempDir;

const HOUR: Duration = Duration::from_secs(3600);

struct World {
    dir: TempDir,
    certificate: String,
    authority: Ca,
    signer: Signer,
}

impl World {
    fn new() -> World {
        let (certificate, key) = Ca::generate(SystemTime::now()..SystemTime::now() + 9 * HOUR).unwrap();
        let dir = tempfile::tempdir().unwrap();
        World { dir, certificate, authority: Ca::with_key(&key).unwrap(), signer: Signer::generate().unwrap() }
    }

    fn identity(&self, holder: Holder, until: SystemTime) -> String {
        let addresses = ["10.0.0.1".into(), "*.ironpage.internal".into(), "DAEMON.ironpage.internal".into()];
        self.authority.issue(holder, "db1", &addresses, SystemTime::now() - HOUR..until).unwrap()
    }

    fn directory(&self, holder: Holder) -> PathBuf {
        let dir = self.dir.path().join(format!("{holder:?}"));
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join(AUTHORITIES), format!("\u{feff}{}", self.certificate.replace('\n', "\r\n"))).unwrap();
        fs::write(dir.join(TOKEN_KEYS), self.signer.public_line()).unwrap();
        fs::write(dir.join(IDENTITY), self.identity(holder, SystemTime::now() + HOUR)).unwrap();
        dir
    }

    fn credentials(&self, holder: Holder) -> std::sync::Arc<Credentials> {
        Keyring::open(&self.directory(holder)).unwrap().current()
    }
}

/// Sends a long message before the handshake, in pieces that fit no record. Returns the server's session.
fn converse(client: &Credentials, server: &Credentials) -> Result<Session, TlsError> {
    let message: Vec<u8> = (0..100_000u32).map(|number| (number % 251) as u8).collect();
    let (mut sides, mut wire, mut plain) = ([Session::client(client)?, Session::server(server)?], Vec::new(), Vec::new());
    sides[0].send(&message, &mut wire)?;
    for from in [0, 1, 0] {
        sides[from].flush(&mut wire);
        assert!(!wire.windows(16).any(|bytes| bytes == &message[..16]));
        std::mem::take(&mut wire).chunks(37_001).try_for_each(|piece| sides[1 - from].receive(piece, &mut plain))?;
    }
    assert_eq!(plain, message);
    let [_, server] = sides;
    Ok(server)
}

#[test]
fn clients_begin_with_an_x25519_key_share() {
    let mut hello = Vec::new();
    Session::client(&World::new().credentials(Holder::Daemon)).unwrap().flush(&mut hello);
    // RFC 8446, 4.2.8: extension 51 with one share, of group 29 and 32 bytes.
    assert!(hello.windows(10).any(|bytes| bytes == [0, 51, 0, 38, 0, 36, 0, 29, 0, 32]));
}

fn branch() -> Scope {
    let inherits = Some(token::PointInTime { timeline: TimelineId([3; 16]), lsn: Lsn(80) });
    Scope::Branch(token::Branch { tenant: TenantId([1; 16]), name: "dev".into(), timeline: TimelineId([2; 16]), inherits })
}

#[test]
fn after_a_damaged_record_a_session_refuses_to_send() {
    let world = World::new();
    let daemon = world.credentials(Holder::Daemon);
    let mut server = converse(&daemon, &daemon).unwrap();
    assert!(server.receive(b"junk!", &mut Vec::new()).is_err());
    assert!(server.send(b"an answer that was under way", &mut Vec::new()).is_err());
    server.close(&mut Vec::new());
}

#[test]
fn only_a_daemon_of_the_same_authority_needs_no_token() {
    let (world, now) = (World::new(), SystemTime::now());
    let (daemon, postgres) = (world.credentials(Holder::Daemon), world.credentials(Holder::Postgres));
    assert_eq!(daemon.admit(Some(&converse(&daemon, &daemon).unwrap()), b"", now), Ok(Rights::All));
    assert_eq!(daemon.admit(Some(&converse(&postgres, &daemon).unwrap()), b"", now), Err(Denied::NoToken));
    assert_eq!(daemon.admit(None, b"", now), Err(Denied::Unencrypted));
    let refusal = |client, server| converse(client, server).map(drop).unwrap_err().to_string();
    assert!(refusal(&daemon, &postgres).contains("not the expected server"));
    assert!(refusal(&World::new().credentials(Holder::Daemon), &daemon).contains("different CAs"));
    let plain = Session::client(&daemon).unwrap().receive(b"IRPG\x03\0\0\0", &mut Vec::new());
    assert!(plain.unwrap_err().to_string().contains("does not use TLS"));
}

#[test]
fn rejects_the_certificate_and_the_tokens_of_a_removed_machine() {
    let (world, now, key) = (World::new(), SystemTime::now(), ca::generate_key().unwrap());
    let (dir, names) = (world.directory(Holder::Daemon), vec![DAEMON_NAME.into(), machine_name(7)]);
    let certificate = world.authority.certify(&ca::public_key(&key).unwrap(), "db2", names, now..now + HOUR).unwrap();
    fs::write(dir.join(IDENTITY), certificate + &key).unwrap();
    let token = world.signer.sign(&Claims { scope: branch(), expires: now + HOUR, machine: Some(7) }).unwrap();
    let keyring = Keyring::of_daemon(&dir).unwrap();
    for (removed, refusal) in [("70\n", None), ("70\r\n7\r\n", Some(Denied::Removed)), ("damaged", Some(Denied::Removed))] {
        fs::write(dir.join(REMOVED_MACHINES), removed).unwrap();
        let daemon = keyring.fresh();
        assert_eq!(daemon.admit(Some(&converse(&daemon, &daemon).unwrap()), b"", now).err(), refusal);
        assert_eq!(daemon.rights_of(token.as_bytes(), now).err(), refusal);
    }
}

#[test]
fn a_daemon_keeps_its_credentials_until_the_new_ones_are_usable() {
    let world = World::new();
    let dir = world.directory(Holder::Daemon);
    let (keyring, now) = (Keyring::of_daemon(&dir).unwrap(), SystemTime::now());
    let (first, whole) = (keyring.current().expiry().unwrap(), world.identity(Holder::Daemon, now + 2 * HOUR));
    assert!(!keyring.reload().unwrap());
    for (identity, why) in [
        (whole[..whole.len() - 40].to_string(), "its key"),
        (world.identity(Holder::Daemon, now - HOUR), "expired"),
        (world.identity(Holder::Postgres, now + HOUR), "not the expected server"),
        (World::new().identity(Holder::Daemon, now + HOUR), "different CAs"),
    ] {
        fs::write(dir.join(IDENTITY), identity).unwrap();
        let error = keyring.reload().unwrap_err().to_string();
        assert!(error.contains(why) && error.contains(IDENTITY) && !error.contains("PRIVATE"), "{error}");
        assert_eq!(keyring.current().expiry(), Some(first));
    }
    fs::write(dir.join(IDENTITY), whole).unwrap();
    assert!(keyring.reload().unwrap());
    assert_eq!(token::in_words(keyring.current().expiry().unwrap()), token::in_words(now + 2 * HOUR));
}

#[test]
fn rejects_tokens_that_are_expired_changed_or_of_another_key() {
    let (signer, other, now) = (Signer::generate().unwrap(), Signer::generate().unwrap(), SystemTime::now());
    let token = signer.sign(&Claims { scope: branch(), expires: now + HOUR, machine: None }).unwrap().into_bytes();
    let verifier = Verifier::parse(&(other.public_line() + &signer.public_line())).unwrap();
    assert!(token.starts_with(b"v4.public."));
    assert_eq!(verifier.verify(&token, now).map(|claims| claims.scope), Ok(branch()));
    assert!(matches!(verifier.verify(&token, now + HOUR), Err(Denied::Expired { .. })));
    assert_eq!(Verifier::parse(&other.public_line()).unwrap().verify(&token, now), Err(Denied::Forged));
    for at in (0..token.len() - 1).step_by(23) {
        let mut changed = token.clone();
        changed[at] ^= 1;
        assert_eq!(verifier.verify(&changed, now), Err(Denied::Forged), "byte {at}");
        assert!(verifier.verify(&token[..at], now).is_err());
    }
    assert!(Verifier::parse("").is_none() && Verifier::parse(&signer.secret_line()).is_none());
}

#[test]
fn a_branch_token_covers_only_its_own_and_inherited_wal() {
    let reach = |scope: Scope, tenant, timeline| {
        Rights::Token(Box::new(scope)).reach(TenantId([tenant; 16]), TimelineId([timeline; 16])).ok()
    };
    assert_eq!([reach(branch(), 1, 2), reach(branch(), 1, 3)], [Some(Reach::Whole), Some(Reach::Until(Lsn(80)))]);
    assert_eq!([reach(branch(), 1, 4), reach(branch(), 9, 2), reach(branch(), 9, 3), reach(Scope::Metrics, 1, 2)], [None; 4]);
    assert_eq!(reach(Scope::Admin, 9, 9), Some(Reach::Whole));
    assert!(Rights::Token(Box::new(Scope::Admin)).check_daemon("trimming").is_err());
}
