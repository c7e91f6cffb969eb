//! The files that belong to the branch (see `ironpage_layout::file`).

use super::record::Step;
use super::{Head, IngestError, Sink};
use crate::fault;
use ironpage_layout::file::{CHUNK_BYTES, FileChange, FileHead, FileId, FilePath, MESSAGE_PREFIX, decode_stored, encode_stored};
use ironpage_layout::postgres::logical_message::LogicalMessage;
use ironpage_layout::{Key, Lsn, Value};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The heads of all files, and the progress of an import.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct Files {
    heads: BTreeMap<FileId, (Vec<u8>, FileHead)>,
    /// The file whose parts an import is sending, and the chunk that comes next.
    arriving: Option<(FileId, u32)>,
}

impl Files {
    /// Loads the stored head of a file. `None` if it does not decode.
    pub fn restore(&mut self, stored: &[u8]) -> Option<()> {
        let (path, head) = decode_stored(stored)?;
        self.heads.insert(path.id(), (path.as_bytes().to_vec(), head));
        Some(())
    }

    /// All files, in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (FileId, &[u8], FileHead)> {
        self.heads.iter().map(|(id, (path, head))| (*id, &path[..], *head))
    }

    /// Whether all parts of the last imported file have arrived.
    pub fn are_whole(&self) -> bool {
        self.arriving.is_none()
    }

    /// Imports the next part of a file.
    pub fn import(
        &mut self,
        (path, head): (FilePath<'_>, FileHead),
        first: u32,
        bytes: &[u8],
        lsn: Lsn,
        sink: &mut impl Sink,
    ) -> Result<(), &'static str> {
        let id = path.id();
        let is_next = match self.arriving {
            Some((arriving, next)) => arriving == id && next == first && self.heads.get(&id).is_some_and(|file| file.1 == head),
            None => first == 0 && !self.heads.contains_key(&id),
        };
        if !is_next {
            return Err("its parts do not follow one another");
        }
        if first == 0 {
            self.put_head(path, head, lsn, sink);
        }
        let mut next = first;
        for chunk in bytes.chunks(CHUNK_BYTES) {
            sink.put(Key::file_chunk(id, next), lsn, Value::Blob(Cow::Borrowed(chunk)));
            next += 1;
        }
        self.arriving = (next < head.chunks()).then_some((id, next));
        Ok(())
    }

    /// Applies a change from WAL. A change that does not fit the known chunks is ignored, because the file would be a mixture of
    /// versions. The primary's next start then writes the whole file.
    fn change(&mut self, change: &FileChange<'_>, lsn: Lsn, sink: &mut impl Sink) {
        let path = change.path();
        let id = path.id();
        let before = self.heads.get(&id);
        if before.is_some_and(|before| before.0 != path.as_bytes()) {
            // Another path has the same hash, and keeps the id.
            return;
        }
        let before = before.map(|before| before.1);
        let chunks_before = before.map_or(0, FileHead::chunks);
        let chunks_after = match change {
            FileChange::Removed { .. } => {
                if self.heads.remove(&id).is_none() {
                    return;
                }
                sink.put(Key::file_head(id), lsn, Value::Tombstone);
                0
            }
            FileChange::Written { head, chunks, .. } => {
                let is_there = |chunk| before.is_some_and(|before| before.chunk_bytes(chunk) == head.chunk_bytes(chunk));
                let mut sent = chunks.iter().map(|chunk| chunk.0).peekable();
                if !(0..head.chunks()).all(|chunk| sent.next_if_eq(&chunk).is_some() || is_there(chunk)) {
                    return;
                }
                self.put_head(path, *head, lsn, sink);
                for (chunk, bytes) in chunks {
                    sink.put(Key::file_chunk(id, *chunk), lsn, Value::Blob(Cow::Borrowed(bytes)));
                }
                head.chunks()
            }
        };
        for chunk in chunks_after..chunks_before {
            sink.put(Key::file_chunk(id, chunk), lsn, Value::Tombstone);
        }
    }

    fn put_head(&mut self, path: FilePath<'_>, head: FileHead, lsn: Lsn, sink: &mut impl Sink) {
        self.heads.insert(path.id(), (path.as_bytes().to_vec(), head));
        sink.put(Key::file_head(path.id()), lsn, Value::Blob(Cow::Owned(encode_stored(path, head))));
    }
}

impl Head {
    /// Files that belong to the branch: id, path and head of each.
    pub fn files(&self) -> impl Iterator<Item = (FileId, &[u8], FileHead)> {
        self.files.iter()
    }
}

impl<S: Sink> Step<'_, '_, S> {
    /// Logical messages only matter to logical decoding, except for those that report changes of files. Those come from a process
    /// without a database, and LogLogicalMessage (replication/logical/message.c) writes the process's MyDatabaseId into them.
    /// Everyone who can call pg_logical_emit_message is connected to a database. So no user can plant a file, or stop ingest with
    /// a malformed message.
    pub fn logical_message(&mut self) -> Result<(), IngestError> {
        let message = LogicalMessage::read(self.record.main_data).ok_or_else(|| self.short())?;
        let is_ours = message.database == 0 && !message.is_transactional && message.prefix == MESSAGE_PREFIX;
        // The fault spares our own messages, because a test cannot know when an endpoint sends one.
        if !is_ours && fault::is_wanted("logical-message-unknown") {
            return Err(self.unknown());
        }
        if is_ours && let Some(change) = FileChange::decode(message.body) {
            self.head.files.change(&change, self.end, self.sink);
        }
        Ok(())
    }
}
