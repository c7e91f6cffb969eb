//! Tenants that this program fills itself. They have many small relations, because a pageserver assigns stripes of 2,048 blocks to
//! its cores by hash, and only some hundreds of stripes spread evenly.

use crate::api::Api;
use crate::client::Client;
use crate::daemons::Daemon;
use crate::load::on_ring;
use crate::proposer::{self, FIRST, Proposer, SYSTEM_ID};
use crate::random::Random;
use crate::version;
use crate::{client, interrupt, progress};
use anyhow::{Context, ensure};
use ironpage_layout::postgres::control::ControlFile;
use ironpage_layout::postgres::wal::build::WalWriter;
use ironpage_layout::rel::{DEFAULT_TABLESPACE, PAGE_SIZE};
use ironpage_layout::wire::Kind;
use ironpage_layout::wire::admin::{ImportEnd, StatusReply};
use ironpage_layout::wire::basebackup::Item;
use ironpage_layout::wire::hello::Role;
use ironpage_layout::wire::pages::{IngestStatus, IngestStatusReply};
use ironpage_layout::{BlockNumber, Fork, Lsn, RelTag, TenantId, Term, TimelineId};
use std::ops::Range;
use std::time::{Duration, Instant};
use zerocopy::little_endian::{U32, U64};

/// With this many stripes, the busiest of 4 cores gets about 0.27 of them.
pub const RELATIONS: u32 = 1024;
const DATABASE: u32 = 5;
/// The bytes of a generated page that name its relation and block. They lie behind the header, which the pageserver changes.
const LABEL: Range<usize> = 64..72;
const PAGES_PER_ITEM: u32 = 64;
/// Bytes of WAL that are committed together.
const PIECE: u64 = 512 << 10;
/// If there is no progress for this long, ingest has stopped.
const PATIENCE: Duration = Duration::from_secs(60);
/// A request waits this long for ingest, so that an interruption is noticed.
const WAIT_MS: u32 = 250;
/// Interval for asking whether background work is left. Each question costs the pageserver a little CPU time.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// A tenant with one branch, `main`.
#[derive(Clone, Copy, Debug)]
pub struct Tenant {
    pub name: &'static str,
    pub id: TenantId,
    pub timeline: TimelineId,
}

/// [`RELATIONS`] relations of equal length, with consecutive numbers.
#[derive(Clone, Copy, Debug)]
pub struct Relations {
    pub first: u32,
    pub blocks: u32,
}

/// One block of a relation.
pub type Place = (RelTag, u32);

/// What an import sends of some relations.
#[derive(Clone, Copy)]
pub enum Content {
    /// Generated pages. They end up in layer files.
    Pages(Relations),
    /// Only the lengths. The pages come later, through WAL.
    Empty(Relations),
}

impl Tenant {
    pub const fn new(name: &'static str, number: u8) -> Tenant {
        Tenant { name, id: TenantId([number; 16]), timeline: TimelineId([number; 16]) }
    }

    /// Creates the timeline on a safekeeper, and commits the records that `add` appends until it returns `false`. Returns their end.
    pub fn write_wal(&self, safekeeper: &Daemon, mut add: impl FnMut(&mut WalWriter) -> bool + Send) -> anyhow::Result<Lsn> {
        let address = &safekeeper.address;
        proposer::create(address, self.id, self.timeline)?;
        on_ring(None, || async move {
            let mut proposer = Proposer::lead(address, self.id, self.timeline, Lsn(0), Term(0)).await?;
            let mut has_more = true;
            while has_more {
                interrupt::check()?;
                let mut wal = proposer.writer();
                while has_more && wal.position() < wal.start() + PIECE {
                    has_more = add(&mut wal);
                }
                proposer.send(&wal).await?;
                while proposer.durable().await? < wal.position() {}
            }
            proposer.settle().await?;
            Ok(proposer.end())
        })
    }

    /// Creates the tenant on a pageserver. The pageserver then ingests the tenant's WAL from its safekeeper.
    pub fn import(&self, pageserver: &Daemon, contents: &[Content]) -> anyhow::Result<()> {
        Api::create_tenant(&pageserver.api_address, self.name, self.id)?;
        let mut client = Client::admin(&pageserver.address)?;
        let create = proposer::creation(self.id, self.timeline, "main");
        client.send(Kind::TimelineCreate, |out| create.encode(out))?;
        let mut items = 0;
        let mut send = |item: Item| {
            items += 1;
            client.send(Kind::ImportItem, |out| item.encode(out))
        };
        let mut control = ControlFile::shut_down(version::major());
        control.system_id = U64::new(SYSTEM_ID);
        control.checkpoint_copy.next_xid = U64::new(700);
        send(Item::Control(&control.to_bytes()))?;
        send(Item::Database {
            tablespace: DEFAULT_TABLESPACE,
            database: DATABASE,
            version: version::major().formats().version_file.as_bytes(),
        })?;
        for content in contents {
            let (Content::Pages(relations) | Content::Empty(relations)) = *content;
            for rel in (0..RELATIONS).map(|number| relations.rel(number)) {
                send(Item::RelSize { rel, fork: Fork::Main, blocks: relations.blocks })?;
                if matches!(content, Content::Pages(_)) {
                    send_pages(rel, relations.blocks, &mut send)?;
                }
            }
        }
        let end = ImportEnd { items: U64::new(items), readable_lsn: U64::ZERO };
        client.ask(Kind::ImportEnd, |out| end.encode(out), Kind::TimelineCreated).map(drop)
    }

    /// Waits until the pageserver has ingested the WAL up to `end`. Polling would cost the pageserver CPU time.
    pub fn wait_for(&self, pageserver: &Daemon, end: Lsn) -> anyhow::Result<()> {
        let mut client = Client::connect(&pageserver.address, Role::PageReader, self.id, self.timeline)?;
        let request = IngestStatus { wait_for: U64::new(end.0), wait_ms_max: U32::new(WAIT_MS), ask_why: U32::ZERO };
        let (mut reached, mut moved) = (FIRST, Instant::now());
        while reached < end {
            interrupt::check()?;
            let reply = client.ask(Kind::IngestStatus, |out| request.encode(out), Kind::IngestStatusReply)?;
            let at = Lsn(IngestStatusReply::decode(reply)?.last_record_lsn.get());
            if at > reached {
                progress::count(at.since(reached));
                (reached, moved) = (at, Instant::now());
            } else {
                let why: String = client::status(&pageserver.address)?.timelines.into_iter().map(|one| one.stopped).collect();
                ensure!(moved.elapsed() < PATIENCE, "the pageserver stands still at {at}, before {end}. {why}");
            }
        }
        Ok(())
    }

    /// Waits until no flush is under way and no compaction is due, and returns the pageserver's status at that time.
    pub fn wait_until_settled(&self, pageserver: &Daemon) -> anyhow::Result<StatusReply> {
        let (mut client, api) = (Client::admin(&pageserver.address)?, Api::new(&pageserver.api_address, self.name));
        let (mut written, mut moved) = (None, Instant::now());
        loop {
            interrupt::check()?;
            let status = client.status()?;
            let counter = |name| client::counter(&status, name);
            let frozen = counter("store_frozen_layers").context("the status has no counter store_frozen_layers")?;
            // Early builds have no compaction, and cannot be asked about it.
            if frozen == 0 && (counter("store_compactions").is_none() || api.bytes_to_compact("main")? == 0) {
                return client.status();
            }
            if written != counter("store_layer_bytes_written") {
                (written, moved) = (counter("store_layer_bytes_written"), Instant::now());
            }
            ensure!(moved.elapsed() < PATIENCE, "a flush or compaction is due, but the pageserver writes nothing");
            std::thread::sleep(LOOK_EVERY);
        }
    }
}

fn send_pages(rel: RelTag, blocks: u32, send: &mut impl FnMut(Item) -> anyhow::Result<()>) -> anyhow::Result<()> {
    for first in (0..blocks).step_by(PAGES_PER_ITEM as usize) {
        interrupt::check()?;
        let mut pages = vec![0; PAGES_PER_ITEM.min(blocks - first) as usize * PAGE_SIZE];
        pages.chunks_mut(PAGE_SIZE).zip(first..).for_each(|(page, block)| fill(page, (rel, block)));
        send(Item::RelPages { rel, fork: Fork::Main, block: BlockNumber(first), pages: &pages })?;
    }
    Ok(())
}

impl Relations {
    pub fn pages(self) -> u64 {
        u64::from(RELATIONS) * u64::from(self.blocks)
    }

    /// The place of the page with this number, which must be below [`Relations::pages`].
    pub fn place(self, page: u64) -> Place {
        (self.rel((page % u64::from(RELATIONS)) as u32), (page / u64::from(RELATIONS)) as u32)
    }

    fn rel(self, number: u32) -> RelTag {
        RelTag { tablespace: DEFAULT_TABLESPACE, database: DATABASE, relation: self.first + number }
    }
}

/// Generates the page of a place. It cannot be compressed.
pub fn fill(page: &mut [u8], place: Place) {
    Random::new(label(place) as usize).fill(page);
    page[LABEL].copy_from_slice(&label(place).to_le_bytes());
}

/// Whether [`fill`] made the page for this place.
pub fn belongs(page: &[u8], place: Place) -> bool {
    page.get(LABEL) == Some(&label(place).to_le_bytes()[..])
}

fn label((rel, block): Place) -> u64 {
    (u64::from(rel.relation) << 32) | u64::from(block)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_layout::Key;
    use ironpage_layout::layer::slot_of;

    #[test]
    fn the_pages_spread_evenly_over_four_slots() {
        for first in [20_000, 30_000] {
            let (relations, mut counts) = (Relations { first, blocks: 3 }, [0; 4]);
            for (rel, block) in (0..relations.pages()).map(|page| relations.place(page)) {
                counts[usize::from(slot_of(Key::page(rel, Fork::Main, BlockNumber(block)), 2).0)] += 1;
            }
            assert!(counts.iter().all(|count| count * 100 <= relations.pages() * 28), "{counts:?}");
        }
    }
}
