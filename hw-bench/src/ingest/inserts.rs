//! Heap inserts into many relations. Unlike those of `wal`, they can be redone, so their pages can be read and checked.

use super::wal::{Insert, SMALL};
use crate::client::Client;
use crate::daemons::Daemon;
use crate::getpage;
use crate::plan::Size;
use crate::random::Random;
use crate::scaling::tenant::{RELATIONS, Relations, Tenant};
use anyhow::{Context, ensure};
use ironpage_layout::Lsn;
use ironpage_layout::postgres::wal::build::WalWriter;
use ironpage_layout::wire::Kind;
use ironpage_layout::wire::hello::Role;
use ironpage_layout::wire::pages::Pages;

/// A page gets about this many inserts in all. Compaction makes an image of 32, so with more, its work would depend on when it
/// runs.
const INSERTS_PER_PAGE: u64 = 16;
/// Fewer than fit a page. The next insert begins the page again.
const TUPLES_MAX: u8 = 100;
const CHECKED_PAGES: usize = 64;
/// Offset of pd_lower, the length of the page header, and that of a line pointer (storage/bufpage.h).
const LOWER_AT: usize = 12;
const HEADER: usize = 24;
const LINE_POINTER: usize = 4;

/// Chooses each page uniformly.
pub struct Inserts {
    pub relations: Relations,
    random: Random,
    /// Number of tuples on each page.
    tuples: Vec<u8>,
}

impl Inserts {
    /// For about this much WAL.
    pub fn new(size: Size) -> Inserts {
        let blocks = (size.0 / SMALL as u64 / INSERTS_PER_PAGE).div_ceil(u64::from(RELATIONS)) as u32;
        let relations = Relations { first: 20_000, blocks };
        Inserts { relations, random: Random::new(5), tuples: vec![0; relations.pages() as usize] }
    }

    pub fn add(&mut self, wal: &mut WalWriter) {
        let page = self.random.below(self.relations.pages());
        let tuples = &mut self.tuples[page as usize];
        *tuples = *tuples % TUPLES_MAX + 1;
        let insert = Insert { place: self.relations.place(page), offset: (*tuples).into(), begins_page: *tuples == 1 };
        insert.append(wal, &mut self.random);
    }

    /// Reads some pages at the end of the WAL, and checks that each has all its tuples.
    pub fn check(&self, pageserver: &Daemon, tenant: Tenant, end: Lsn) -> anyhow::Result<()> {
        let mut client = Client::connect(&pageserver.address, Role::PageReader, tenant.id, tenant.timeline)?;
        let mut random = Random::new(6);
        for _ in 0..CHECKED_PAGES {
            let number = random.below(self.relations.pages());
            let (place @ (rel, block), wanted) = (self.relations.place(number), self.tuples[number as usize]);
            let reply = client.ask(Kind::GetPages, |out| getpage::request(place, end).encode(out), Kind::Pages)?;
            let lower = Pages::decode_with(reply)?.2.get(LOWER_AT..).and_then(<[u8]>::first_chunk).context("no page came")?;
            let found = usize::from(u16::from_le_bytes(*lower)).saturating_sub(HEADER) / LINE_POINTER;
            ensure!(found == usize::from(wanted), "block {block} of {rel} has {found} tuples, but {wanted} were inserted");
        }
        Ok(())
    }
}
