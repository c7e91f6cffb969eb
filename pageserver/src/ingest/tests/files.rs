//! Files that belong to the branch: changes from WAL, imports, and restarts.

use super::feed::{Feed, PREV, START, control, encoded, oldest};
use crate::ingest::{Head, IngestError};
use ironpage_layout::file::{CHUNK_BYTES, FileChange, FileHead, FilePath, MESSAGE_PREFIX};
use ironpage_layout::postgres::rmgr::Rmgr;
use ironpage_layout::postgres::wal::build::main_data_payload;
use ironpage_layout::wire::basebackup::Item;
use ironpage_layout::{Key, KeyKind, Lsn, Value};
use std::collections::BTreeMap;

/// What LogLogicalMessage writes, from a process connected to `database`.
fn message(database: u32, prefix: &[u8], body: &[u8]) -> Vec<u8> {
    let lengths = [prefix.len() as u64 + 1, body.len() as u64].map(u64::to_le_bytes).concat();
    main_data_payload(&[&database.to_le_bytes()[..], &[0; 4], &lengths, prefix, b"\0", body].concat())
}

fn path(path: &str) -> FilePath<'_> {
    FilePath::new(path.as_bytes()).unwrap()
}

fn written<'a>(name: &'a str, length: usize, chunks: &[(u32, &'a [u8])]) -> FileChange<'a> {
    FileChange::Written { path: path(name), head: FileHead::new(0o600, length as u64).unwrap(), chunks: chunks.to_vec() }
}

/// A branch whose store is kept, so that files can be read.
struct Branch {
    feed: Feed,
    store: BTreeMap<Key, Vec<u8>>,
}

impl Branch {
    fn new() -> Branch {
        Branch { feed: Feed::new(control()), store: BTreeMap::new() }
    }

    fn take(&mut self, change: &FileChange<'_>) {
        self.message(0, MESSAGE_PREFIX, &change.encode());
    }

    fn message(&mut self, database: u32, prefix: &[u8], body: &[u8]) {
        self.feed.take(Rmgr::LogicalMessage, 0, 0, &message(database, prefix, body)).unwrap();
        self.store.extend(self.feed.puts.drain(..).map(|(key, _, bytes)| (key, bytes)));
    }

    /// Each file with its bytes, put together as a base backup does.
    fn files(&self) -> Vec<(String, Vec<u8>)> {
        let bytes_of = |key: Key| match Value::decode(&self.store[&key]) {
            Ok(Value::Blob(bytes)) => bytes.into_owned(),
            other => panic!("{key}: {other:?}"),
        };
        let file = |(id, path, head): (_, &[u8], FileHead)| {
            let bytes: Vec<u8> = (0..head.chunks()).flat_map(|chunk| bytes_of(Key::file_chunk(id, chunk))).collect();
            assert_eq!(bytes.len(), head.length() as usize);
            (String::from_utf8(path.to_vec()).unwrap(), bytes)
        };
        let mut files: Vec<_> = self.feed.head.files().map(file).collect();
        files.sort();
        files
    }
}

#[test]
fn files_of_the_branch_are_written_appended_to_cut_and_removed() {
    let mut branch = Branch::new();
    let (chunk, file) = ([b'a'; CHUNK_BYTES], |bytes: &[u8]| vec![("log/audit.log".to_string(), bytes.to_vec())]);
    branch.take(&written("log/audit.log", CHUNK_BYTES + 3, &[(0, &chunk), (1, b"one")]));
    assert_eq!(branch.files(), file(&[&chunk[..], b"one"].concat()));
    // An append sends only the last chunk.
    branch.take(&written("log/audit.log", CHUNK_BYTES + 7, &[(1, b"one two")]));
    assert_eq!(branch.files(), file(&[&chunk[..], b"one two"].concat()));
    branch.take(&written("log/audit.log", 2, &[(0, b"ab")]));
    assert_eq!(branch.files(), file(b"ab"));
    let behind = Key::file_chunk(path("log/audit.log").id(), 1);
    assert_eq!(branch.store[&behind], encoded(&Value::Tombstone), "what is cut off takes no room");
    branch.take(&written("pg_hba.conf", 0, &[]));
    branch.take(&FileChange::Removed { path: path("log/audit.log") });
    assert_eq!(branch.files(), [("pg_hba.conf".to_string(), Vec::new())]);
}

#[test]
fn a_restart_knows_the_files_of_the_branch() {
    let mut branch = Branch::new();
    branch.take(&written("pg_hba.conf", 5, &[(0, b"trust")]));
    branch.take(&written("server.key", 3, &[(0, b"key")]));
    branch.take(&FileChange::Removed { path: path("server.key") });
    branch.feed.head.put_mark(&mut |key: Key, _: Lsn, value: Value<'_>| _ = branch.store.insert(key, encoded(&value))).unwrap();
    let (last, prev) = (branch.feed.head.last_record_lsn(), branch.feed.head.prev_record_lsn());
    let stored = branch.store.iter().map(|(key, bytes)| (*key, bytes.clone()));
    let loaded = Head::load(oldest(), last, prev, stored).unwrap();
    assert!(loaded.files().eq(branch.feed.head.files()) && loaded.files().count() == 1);
    let stored = [(Key::file_head(path("x").id()), encoded(&Value::Blob(b"\0\0\0\0\0\0\0\0base/1/2".as_slice().into())))];
    assert!(matches!(Head::load(oldest(), last, prev, stored), Err(IngestError::Stored { .. })));
}

/// Any user may call pg_logical_emit_message, but only while connected to a database.
#[test]
fn no_logical_message_of_a_user_changes_a_file_or_stops_ingest() {
    let mut branch = Branch::new();
    branch.take(&written("pg_hba.conf", 5, &[(0, b"trust")]));
    let forged = written("pg_hba.conf", 6, &[(0, b"forged")]).encode();
    branch.message(5, MESSAGE_PREFIX, &forged);
    branch.message(0, b"another", &forged);
    for body in [&b""[..], b"\x01", b"\x01\0\xFF\xFF", &forged[..forged.len() - 1], &[0xFF; 100]] {
        branch.message(5, MESSAGE_PREFIX, body);
        branch.message(0, MESSAGE_PREFIX, body);
    }
    // A change that lacks some of the new file's chunks is ignored too.
    branch.take(&written("pg_hba.conf", 6, &[]));
    assert_eq!(branch.files(), [("pg_hba.conf".to_string(), b"trust".to_vec())]);
}

#[test]
fn an_import_brings_files_whole() {
    let mut head = Head::new(oldest(), START, PREV);
    let mut puts = Vec::new();
    let mut sink = |key: Key, _: Lsn, value: Value<'_>| puts.push((key, encoded(&value)));
    let bytes: Vec<u8> = (0..3 << 19).map(|at| (at / 5) as u8).collect();
    let items: Vec<_> = Item::of_file(path("pg_hba.conf"), 0o640, &bytes).unwrap().collect();
    let control = control().to_bytes();
    head.import(&Item::Control(&control), START, &mut sink).unwrap();
    assert!(head.import(&items[1], START, &mut sink).is_err(), "the first part comes first");
    head.import(&items[0], START, &mut sink).unwrap();
    assert!(matches!(head.finish_import(&mut sink), Err(IngestError::Import { .. })));
    head.import(&items[1], START, &mut sink).unwrap();
    assert!(head.import(&items[0], START, &mut sink).is_err(), "a file comes once");
    head.finish_import(&mut sink).unwrap();
    let files: Vec<_> = head.files().map(|(_, path, head)| (path, head.mode(), head.length() as usize)).collect();
    assert_eq!(files, [(&b"pg_hba.conf"[..], 0o640, bytes.len())]);
    assert_eq!(puts.iter().filter(|put| put.0.kind == KeyKind::File).count(), 1 + bytes.len() / CHUNK_BYTES);
}
