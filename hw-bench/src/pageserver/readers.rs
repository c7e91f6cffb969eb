//! Readers of generated pages, with several requests in flight on each connection.

use crate::connection::Connection;
use crate::daemons::Daemon;
use crate::getpage;
use crate::ingest::wal::append_image;
use crate::load::Client;
use crate::random::Random;
use crate::scaling::crowd::Crowd;
use crate::scaling::tenant::{self, Place, Relations, Tenant};
use anyhow::{Context, ensure};
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_layout::wire::Kind;
use ironpage_layout::wire::hello::Role;
use ironpage_layout::wire::pages::Pages;
use ironpage_layout::{Lsn, Term};

/// Readers that choose uniformly among the pages of some relations.
#[derive(Clone, Copy)]
pub struct Readers<'a> {
    pub address: &'a str,
    pub tenant: Tenant,
    pub relations: Relations,
    pub lsn: Lsn,
    /// One operation sends this many requests together, and waits for all their pages.
    pub depth: usize,
    /// Another seed selects other pages.
    pub seed: usize,
}

pub struct Reader {
    connection: Connection,
    relations: Relations,
    lsn: Lsn,
    depth: usize,
    random: Random,
    /// The requests in flight. The id of each is its index plus one.
    asked: Vec<Place>,
}

/// Commits an image of every page as the tenant's WAL, so that pageservers have these pages in memory. Returns the end of the WAL.
pub fn write_images(safekeeper: &Daemon, tenant: Tenant, relations: Relations) -> anyhow::Result<Lsn> {
    let (mut page, mut next) = (vec![0; PAGE_SIZE], 0);
    tenant.write_wal(safekeeper, |wal| {
        tenant::fill(&mut page, relations.place(next));
        append_image(wal, relations.place(next), &page);
        next += 1;
        next < relations.pages()
    })
}

impl Crowd for Readers<'_> {
    type Client = Reader;

    async fn connect(&self, number: usize) -> anyhow::Result<Reader> {
        let Readers { address, tenant, relations, lsn, depth, seed } = *self;
        let connection = Connection::open(address, Role::PageReader, tenant.id, tenant.timeline).await?;
        Ok(Reader { connection, relations, lsn, depth, random: Random::new(seed * 100_000 + number), asked: Vec::new() })
    }
}

impl Client for Reader {
    async fn operation(&mut self) -> anyhow::Result<()> {
        self.asked.clear();
        for id in 1..=self.depth as u64 {
            let place = self.relations.place(self.random.below(self.relations.pages()));
            self.connection.queue(Kind::GetPages, id, Term(0), |out| getpage::request(place, self.lsn).encode(out));
            self.asked.push(place);
        }
        self.connection.send_queued().await?;
        for _ in 0..self.depth {
            let (header, payload) = self.connection.receive(Kind::Pages).await?;
            let place = *self.asked.get((header.request_id as usize).wrapping_sub(1)).context("a page without a request")?;
            // The frame's CRC covers the page, so the page's own CRC is skipped to keep the load cheap.
            let page = Pages::decode_prefix(payload)?.1.get(size_of::<u32>()..).unwrap_or_default();
            ensure!(tenant::belongs(page, place), "the pageserver sent a wrong page for block {} of {}", place.1, place.0);
        }
        Ok(())
    }
}
