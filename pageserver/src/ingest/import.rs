//! Imports a data directory that was shut down cleanly, item by item.

use super::{Head, IngestError, Sink};
use ironpage_layout::postgres::control::{ControlFile, state};
use ironpage_layout::postgres::replication_origin::Progress;
use ironpage_layout::postgres::slru::last_page;
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_layout::wire::basebackup::Item;
use ironpage_layout::{BlockNumber, Key, Lsn, Value};
use std::borrow::Cow;

impl Head {
    /// Imports one item of a data directory, and puts it into `sink` at `lsn`, the start of the timeline. The size of a fork must
    /// come before its pages. Pages that never come read as zeros.
    pub fn import(&mut self, item: &Item<'_>, lsn: Lsn, sink: &mut impl Sink) -> Result<(), IngestError> {
        let refuse = |what: String, why| Err(IngestError::Import { what, why });
        match *item {
            Item::Control(bytes) => {
                let control = ControlFile::read(bytes)?;
                if control.major()? != self.postgres.major {
                    return refuse("pg_control".into(), "it is of another version of Postgres than the import says");
                }
                if control.state.get() != state::SHUTDOWNED {
                    return refuse("pg_control".into(), "the cluster was not shut down cleanly");
                }
                if control.checkpoint_copy.timeline.get() != 1 {
                    return refuse("pg_control".into(), "the cluster is on another Postgres timeline than 1");
                }
                // PG_DATA_CHECKSUM_VERSION (storage/bufpage.h) is the only one there is.
                if control.data_checksum_version.get() > 1 {
                    return refuse("pg_control".into(), "its data checksums are of an unknown version");
                }
                self.control = Some(control);
                let (key, value) = self.control_value()?;
                sink.put(key, lsn, value);
            }
            Item::Tablespace(oid) => {
                self.tablespaces.insert(oid);
                sink.put(Key::tablespace(oid), lsn, Value::Blob(Cow::Borrowed(&[])));
            }
            Item::Database { tablespace, database, version } => {
                if version != self.formats().version_file.as_bytes() {
                    return refuse(
                        format!("database {tablespace}/{database}"),
                        "its PG_VERSION names another version of Postgres",
                    );
                }
                self.databases.insert((tablespace, database));
                sink.put(Key::database(tablespace, database), lsn, Value::Blob(Cow::Borrowed(version)));
            }
            Item::RelMap { tablespace, database, map } => {
                self.rel_maps.insert((tablespace, database));
                sink.put(Key::rel_map(tablespace, database), lsn, Value::Blob(Cow::Borrowed(map)));
            }
            Item::RelSize { rel, fork, blocks } => {
                // Of several sizes at one LSN, the store takes the largest.
                if self.relations.blocks(rel, fork).is_some_and(|known| blocks < known) {
                    return refuse(format!("the size of {rel} fork {fork:?}"), "a larger one was sent before");
                }
                self.relations.restore(rel, fork, blocks);
                sink.put(Key::rel_size(rel, fork), lsn, Value::Blob(Cow::Borrowed(&blocks.to_le_bytes())));
            }
            Item::RelPages { rel, fork, block, pages } => {
                let known = self.relations.blocks(rel, fork).unwrap_or(0);
                for (block, page) in numbered(block.0, pages) {
                    if block >= known {
                        return refuse(format!("block {block} of {rel} fork {fork:?}"), "it lies beyond the size that was sent");
                    }
                    sink.put(Key::page(rel, fork, BlockNumber(block)), lsn, page_value(page));
                }
            }
            Item::SlruPages { slru, page, pages } => {
                for (number, page) in numbered(page, pages) {
                    if number > last_page(slru) {
                        return refuse(
                            format!("page {number} of {}", slru.directory()),
                            "it lies beyond the last that there can be",
                        );
                    }
                    self.slrus.restore(slru, number);
                    sink.put(Key::slru(slru, number), lsn, page_value(page));
                }
            }
            Item::TwoPhase { xid, state } => {
                self.two_phase.insert(xid);
                sink.put(Key::two_phase(xid), lsn, Value::Blob(Cow::Borrowed(state)));
            }
            Item::ReplicationOrigin(Progress { origin, remote_lsn }) => {
                self.origins.insert(origin, (remote_lsn, lsn));
                let (key, value) = origin_value(origin, remote_lsn, lsn);
                sink.put(key, lsn, value);
            }
            Item::File { path, head, first, bytes } => {
                if let Err(why) = self.files.import((path, head), first, bytes, lsn, sink) {
                    return refuse(format!("file {path}"), why);
                }
            }
        }
        Ok(())
    }
}

/// The key and value to store for a replication origin: its progress as an LSN there, and as one here.
pub(super) fn origin_value(origin: u16, remote: Lsn, local: Lsn) -> (Key, Value<'static>) {
    let lsns = [remote.0.to_le_bytes(), local.0.to_le_bytes()].concat();
    (Key::replication_origin(origin), Value::Blob(Cow::Owned(lsns)))
}

/// Whole pages with their numbers from `first` on.
fn numbered(first: u32, pages: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    (first..=u32::MAX).zip(pages.as_chunks::<PAGE_SIZE>().0.iter().map(|page| &page[..]))
}

fn page_value(page: &[u8]) -> Value<'_> {
    if page.iter().all(|byte| *byte == 0) { Value::ZeroPage } else { Value::Image(Cow::Borrowed(page)) }
}
