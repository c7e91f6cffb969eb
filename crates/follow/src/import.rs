//! Brings the source's base backup into a new timeline, at the pageserver and then at the safekeepers.

use crate::backup;
use crate::config::Config;
use crate::error::{Error, Result};
use crate::lineage::Lineage;
use crate::log::info;
use crate::progress::Progress;
use crate::source::{Said, Source};
use crate::wal::put_on_our_timeline;
use ironpage_layout::file::FilePath;
use ironpage_layout::postgres::control::{CheckPoint, ControlFile, state};
use ironpage_layout::postgres::rmgr::{Rmgr, xlog};
use ironpage_layout::postgres::wal::{DecodedRecord, Next, Verify, WalStream};
use ironpage_layout::wire::Kind;
use ironpage_layout::wire::admin::{ImportEnd, TimelineCreate};
use ironpage_layout::wire::basebackup::Item;
use ironpage_layout::wire::hello::Role;
use ironpage_layout::{Lsn, Term, TimelineId};
use ironpage_storage_client::{Client, Identity};
use std::time::{Duration, Instant};
use zerocopy::little_endian::{I32, U32, U64};

/// How long a daemon may take for one step of an import, such as the final flush.
const TIMEOUT: Duration = Duration::from_secs(600);
/// How long the source may take to send WAL that it has.
const WAL_PATIENCE: Duration = Duration::from_secs(60);
/// How often the source hears from us without asking. On a slow connection, its request comes after much WAL.
const ANSWER_EVERY: Duration = Duration::from_millis(200);
/// How often the progress file is written while files come.
const PROGRESS_EVERY: Duration = Duration::from_millis(500);
/// TimelineCreate.kind of a branch that follows another server.
pub const KIND_FOLLOW: u32 = 3;

/// Where a base backup begins, found in the WAL itself.
#[derive(Clone, Debug)]
struct Beginning {
    start_lsn: Lsn,
    prev_record_lsn: Lsn,
    /// Where the checkpoint's record begins, and what it says.
    checkpoint_at: Lsn,
    checkpoint: CheckPoint,
}

/// A timeline that was imported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Imported {
    pub start_lsn: Lsn,
    pub prev_record_lsn: Lsn,
    pub readable_lsn: Lsn,
}

/// Takes a base backup into `timeline` of the pageserver. `before_end` runs before the import can become durable. `lineage` is
/// that of the source, and `settings` becomes the branch's postgresql.conf.
pub fn import(
    config: &Config,
    timeline: TimelineId,
    system_id: u64,
    lineage: &Lineage,
    settings: &str,
    progress: &mut Progress,
    before_end: &mut dyn FnMut(Imported) -> Result<()>,
) -> Result<Imported> {
    let mut source = Source::connect(&config.settings.source)?;
    let postgres_version = source.version();
    let (redo, tablespaces) = source.base_backup()?;
    let beginning = beginning(config, lineage, redo, system_id)?;
    info(&format!("base backup: redo at {redo}, checkpoint at {}", beginning.checkpoint_at));

    let identity = Identity { tenant: config.tenant, timeline, system_id, postgres_version };
    let create = TimelineCreate {
        tenant: config.tenant,
        timeline,
        start_lsn: beginning.start_lsn,
        prev_record_lsn: beginning.prev_record_lsn,
        system_id,
        postgres_version,
        name: config.settings.branch.clone(),
        readable_lsn: Lsn::INVALID,
        kind: KIND_FOLLOW,
        prefix_length: 0,
    };
    let mut client = Client::connect(&config.pageserver, Role::Admin, identity, TIMEOUT)?;
    client.send(Kind::TimelineCreate, 1, Term(0), |out| create.encode(out))?;
    let mut items = 0u64;
    let mut told = Instant::now();
    let mut send = |item: &Item<'_>| {
        items += 1;
        if let Item::RelPages { pages, .. } = item {
            progress.backup_bytes += pages.len() as u64;
        }
        if told.elapsed() > PROGRESS_EVERY {
            told = Instant::now();
            // A full disk must not end the backup.
            let _ = progress.write(&config.dir);
        }
        Ok(client.send(Kind::ImportItem, 1, Term(0), |out| item.encode(out))?)
    };
    for oid in tablespaces {
        send(&Item::Tablespace(oid))?;
    }
    let control = backup::read(&mut source, &mut send)?;
    let file = FilePath::new(b"postgresql.conf").and_then(|path| Item::of_file(path, 0o600, settings.as_bytes()));
    file.ok_or_else(|| Error::Refused("the source's settings are too long for a branch".into()))?
        .try_for_each(|item| send(&item))?;
    send(&Item::Control(&as_of_checkpoint(&control, &beginning).to_bytes()))?;
    let readable_lsn = source.backup_end()?.to_record_end();

    let imported = Imported { start_lsn: beginning.start_lsn, prev_record_lsn: beginning.prev_record_lsn, readable_lsn };
    before_end(imported)?;
    let end = ImportEnd { items: U64::new(items), readable_lsn: U64::new(readable_lsn.0) };
    client.send(Kind::ImportEnd, 1, Term(0), |out| end.encode(out))?;
    client.expect(Kind::TimelineCreated, "TimelineCreated")?;
    Ok(imported)
}

/// Sets pg_control back to the backup's checkpoint, where redo begins. The copied file may belong to a later checkpoint.
fn as_of_checkpoint(control: &ControlFile, beginning: &Beginning) -> ControlFile {
    let mut control = *control;
    control.state = I32::new(state::SHUTDOWNED);
    control.checkpoint = U64::new(beginning.checkpoint_at.0);
    control.checkpoint_copy = beginning.checkpoint;
    // The source's Postgres timeline does not exist here, see `put_on_our_timeline`.
    control.checkpoint_copy.timeline = U32::new(1);
    control.checkpoint_copy.previous_timeline = U32::new(1);
    control.time = beginning.checkpoint.time;
    control.min_recovery_point = U64::ZERO;
    control.min_recovery_point_timeline = U32::ZERO;
    control.backup_start_point = U64::ZERO;
    control.backup_end_point = U64::ZERO;
    control.backup_end_required = 0;
    control
}

/// Finds the record at `redo`, and the checkpoint that names it, in the source's WAL.
fn beginning(config: &Config, lineage: &Lineage, redo: Lsn, system_id: u64) -> Result<Beginning> {
    let start_lsn = redo.to_record_end();
    let mut stream = WalStream::new(start_lsn, Verify::Crc).with_system_id(system_id);
    let mut prev_record_lsn = None;
    let mut found = None;
    let from = start_lsn.segment_start();
    read_wal(config, lineage, from, &mut |begin, bytes| {
        // Skip the WAL before the start. It was only requested because streams begin at segments.
        let skip = stream.position().since(begin) as usize;
        let Some(new) = bytes.get(skip..).filter(|new| !new.is_empty()) else { return Ok(false) };
        let at = stream.position();
        let broken = |error: ironpage_layout::postgres::wal::WalError| Error::Wal { at, why: error.to_string() };
        stream.feed(at, new).map_err(broken)?;
        while let Next::Record(record) = stream.next_record().map_err(broken)? {
            let decoded = DecodedRecord::decode(record.bytes)
                .map_err(|error| Error::Wal { at: record.start, why: format!("not a record: {error}") })?;
            prev_record_lsn.get_or_insert(decoded.prev);
            let is_checkpoint = decoded.rmgr() == Some(Rmgr::Xlog)
                && matches!(decoded.rmgr_info(), xlog::CHECKPOINT_ONLINE | xlog::CHECKPOINT_SHUTDOWN);
            let checkpoint = is_checkpoint.then(|| CheckPoint::read(decoded.main_data)).flatten();
            if let Some(checkpoint) = checkpoint.filter(|checkpoint| checkpoint.redo.get() == redo.0) {
                found = Some((record.start, checkpoint));
                return Ok(true);
            }
        }
        Ok(false)
    })?;
    match (prev_record_lsn, found) {
        (Some(prev_record_lsn), Some((checkpoint_at, checkpoint))) => {
            Ok(Beginning { start_lsn, prev_record_lsn, checkpoint_at, checkpoint })
        }
        _ => Err(Error::Wal { at: redo, why: "the backup's checkpoint is not in the source's WAL".into() }),
    }
}

/// Reads the source's WAL from `from` on, on a connection of its own, until `take` returns true. That may take long: a
/// busy server writes many gigabytes between the start of a checkpoint and its record.
pub fn read_wal(config: &Config, lineage: &Lineage, from: Lsn, take: &mut dyn FnMut(Lsn, &[u8]) -> Result<bool>) -> Result<()> {
    let mut source = Source::connect(&config.settings.source)?;
    let (mut at, mut timeline) = (from, lineage.stream_from(from));
    source.start_replication(timeline, at)?;
    let mut heard = Instant::now();
    let mut answered = Instant::now();
    loop {
        let mut asked = false;
        match source.next(None, ANSWER_EVERY)? {
            Said::Wal(wal) => {
                heard = Instant::now();
                at = wal.begin + wal.bytes().len() as u64;
                let mut bytes = wal.bytes().to_vec();
                put_on_our_timeline(wal.begin, &mut bytes, lineage)?;
                if take(wal.begin, &bytes)? {
                    return Ok(());
                }
            }
            Said::Ended { next_timeline: Some(next) } if next > timeline => {
                timeline = next;
                source.start_replication(timeline, at)?;
            }
            Said::Ended { .. } => return Err(Error::Source("it ended the stream of WAL".into())),
            Said::Keepalive { reply, .. } => asked = reply,
            Said::Nothing => {}
        }
        // A source that hears nothing for its wal_sender_timeout ends the stream.
        if asked || answered.elapsed() > ANSWER_EVERY {
            source.acknowledge(Lsn::INVALID)?;
            answered = Instant::now();
        }
        if heard.elapsed() > WAL_PATIENCE {
            return Err(Error::Source(format!("no WAL from {at} on came for {} s", WAL_PATIENCE.as_secs())));
        }
    }
}

/// Reads the WAL from the start of `until`'s segment to `until`. The slot keeps it until it first moves forward.
pub fn prefix(config: &Config, lineage: &Lineage, until: Lsn) -> Result<Vec<u8>> {
    let from = until.segment_start();
    let wanted = until.since(from) as usize;
    let mut prefix = Vec::with_capacity(wanted);
    if wanted == 0 {
        return Ok(prefix);
    }
    read_wal(config, lineage, from, &mut |begin, bytes| {
        if begin.since(from) as usize != prefix.len() {
            return Err(Error::Wal { at: begin, why: "the source's stream has a gap".into() });
        }
        prefix.extend_from_slice(bytes.get(..(wanted - prefix.len()).min(bytes.len())).unwrap_or_default());
        Ok(prefix.len() == wanted)
    })?;
    Ok(prefix)
}
