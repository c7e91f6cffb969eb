//! Page reads through the page protocol, with a minimal client.

use crate::Options;
use crate::connection::Connection;
use crate::load::{Client, Measured, Pace, drive, on_ring};
use crate::random::{Choice, Random};
use crate::stock::Server;
use anyhow::{Context, bail, ensure};
use ironpage_layout::wire::Kind;
use ironpage_layout::wire::hello::Role;
use ironpage_layout::wire::pages::{Class, GetPages, Pages};
use ironpage_layout::{Lsn, RelTag, TenantId, TimelineId};
use std::time::Duration;
use zerocopy::little_endian::{U32, U64};

/// The relation whose pages are read, and the LSN.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    pub tenant: TenantId,
    pub timeline: TimelineId,
    pub lsn: Lsn,
    pub rel: RelTag,
    pub blocks: u32,
}

/// A connection that asks for one page at a time.
pub struct PageClient {
    connection: Connection,
    target: Target,
    choice: Choice,
    random: Random,
}

impl PageClient {
    pub async fn connect(address: &str, target: Target, choice: Choice, seed: usize) -> anyhow::Result<PageClient> {
        let connection = Connection::open(address, Role::PageReader, target.tenant, target.timeline).await?;
        Ok(PageClient { connection, target, choice, random: Random::new(seed) })
    }
}

impl Client for PageClient {
    async fn operation(&mut self) -> anyhow::Result<()> {
        let request = request((self.target.rel, self.choice.next(&mut self.random) as u32), self.target.lsn);
        let payload = self.connection.ask(Kind::GetPages, |out| request.encode(out), Kind::Pages).await?;
        let (head, _, _) = Pages::decode_with(payload)?;
        ensure!(head.count.get() == 1, "{} pages came, one was asked for", head.count);
        Ok(())
    }
}

/// The request for one block of a main fork.
pub fn request((rel, block): (RelTag, u32), lsn: Lsn) -> GetPages {
    GetPages {
        tablespace: U32::new(rel.tablespace),
        database: U32::new(rel.database),
        relation: U32::new(rel.relation),
        fork: 0,
        class: Class::Normal as u8,
        reserved: [0; 2],
        block: U32::new(block),
        count: U32::new(1),
        request_lsn: U64::new(lsn.0),
        not_modified_since: U64::new(lsn.0),
        wait_ms_max: U32::new(10_000),
        reserved2: U32::ZERO,
    }
}

/// Creates clients and spreads them evenly over the targets. They must be driven on the ring that they were created on. Another
/// `seed` selects other pages.
pub async fn clients(
    address: &str,
    targets: &[Target],
    choice: &Choice,
    count: usize,
    seed: usize,
) -> anyhow::Result<Vec<PageClient>> {
    let mut clients = Vec::new();
    for (number, target) in targets.iter().cycle().take(count).enumerate() {
        clients.push(PageClient::connect(address, *target, choice.clone(), seed * 10_000 + number).await?);
    }
    Ok(clients)
}

/// Reads random single pages of the target. Each of the `count` connections waits for its answer before it asks again.
pub fn random_reads(address: &str, target: Target, count: usize, time: Duration) -> anyhow::Result<Measured> {
    on_ring(None, || async move {
        let clients = clients(address, &[target], &Choice::uniform(u64::from(target.blocks)), count, 0).await?;
        Ok(drive(clients, Pace::Closed, time).await?.0)
    })
}

/// A table or index in this database, with the ids that the page protocol uses, and its number of blocks.
pub fn relation(options: &Options, server: Server, name: &str) -> anyhow::Result<(RelTag, u32)> {
    let sql = format!(
        "select c.relfilenode || ' ' || d.oid || ' ' || pg_relation_size(c.oid) / 8192 \
         from pg_class c, pg_database d where c.relname = '{name}' and d.datname = current_database()"
    );
    let row = server.sql(options, &sql)?;
    let numbers: Vec<u32> = row.split(' ').map(|field| field.parse()).collect::<Result<_, _>>().context("relation numbers")?;
    let [relation, database, blocks] = numbers[..] else { bail!("unexpected row '{row}'") };
    // pg_default
    Ok((RelTag { tablespace: 1663, database, relation }, blocks))
}
