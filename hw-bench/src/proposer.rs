//! A minimal proposer. It creates timelines on one safekeeper, wins a term there, and appends generated WAL.

use crate::client::Client;
use crate::connection::Connection;
use crate::random::Random;
use crate::version;
use anyhow::{Context, ensure};
use ironpage_layout::postgres::rmgr::{Rmgr, xlog};
use ironpage_layout::postgres::wal::build::{WalWriter, main_data_payload};
use ironpage_layout::wire::admin::{TimelineCreate, TimelineCreated};
use ironpage_layout::wire::append::{Append, AppendReply, Elected, TermHistory, VoteReply, VoteRequest};
use ironpage_layout::wire::hello::Role;
use ironpage_layout::wire::{Kind, MAX_WAL_CHUNK};
use ironpage_layout::{Lsn, TenantId, Term, TimelineId};
use zerocopy::little_endian::U64;

/// System identifier of the timelines that are created here.
pub const SYSTEM_ID: u64 = 7_700_000_000_000_000_001;
/// Start of the WAL of those timelines: the start of a segment, like in a new cluster.
pub const FIRST: Lsn = Lsn(0x100_0000);

/// The ids of a benchmark's timeline with this number.
pub fn identity(number: usize) -> (TenantId, TimelineId) {
    let mut id = [0xBE; 16];
    id[..8].copy_from_slice(&(number as u64 + 1).to_le_bytes());
    (TenantId([0xBE; 16]), TimelineId(id))
}

/// Creates an empty timeline.
pub fn create(address: &str, tenant: TenantId, timeline: TimelineId) -> anyhow::Result<()> {
    let mut client = Client::admin(address)?;
    let create = creation(tenant, timeline, "bench");
    let payload = client.ask(Kind::TimelineCreate, |out| create.encode(out), Kind::TimelineCreated)?;
    TimelineCreated::decode(payload)?;
    Ok(())
}

/// The request for a timeline that starts at [`FIRST`], for a safekeeper or a pageserver.
pub fn creation(tenant: TenantId, timeline: TimelineId, name: &str) -> TimelineCreate {
    TimelineCreate {
        tenant,
        timeline,
        start_lsn: FIRST,
        prev_record_lsn: Lsn(0),
        system_id: SYSTEM_ID,
        postgres_version: version::major().first_release(),
        name: name.into(),
        readable_lsn: Lsn(0),
        kind: 0,
        prefix_length: 0,
    }
}

/// A connection of a leader.
pub struct Proposer {
    connection: Connection,
    term: Term,
    /// The position of the next record, and the start of the last one.
    end: Lsn,
    prev: Lsn,
    system_id: u64,
    committed: Lsn,
}

impl Proposer {
    /// Wins the next term, which is at least `least`. `prev` is the start of the timeline's last record.
    pub async fn lead(address: &str, tenant: TenantId, timeline: TimelineId, prev: Lsn, least: Term) -> anyhow::Result<Proposer> {
        let mut connection = Connection::open(address, Role::Proposer, tenant, timeline).await?;
        let (header, payload) = connection.receive(Kind::Greeting).await?;
        let (known, greeting) = (header.term, VoteReply::decode(payload)?);
        let term = Term(known.0 + 1).max(least);
        connection.send(Kind::VoteRequest, term, |out| VoteRequest { flags: U64::ZERO }.encode(out)).await?;
        let vote = VoteReply::decode(connection.receive(Kind::VoteReply).await?.1)?;
        ensure!(vote.granted, "the safekeeper did not vote for term {term}");
        let end = vote.record_end.max(vote.start_lsn);
        let TermHistory(mut history) = vote.history;
        history.push((term, end));
        let elected = Elected { history: TermHistory(history) };
        connection.send(Kind::Elected, term, |out| elected.encode(out)).await?;
        let reply = AppendReply::decode(connection.receive(Kind::AppendReply).await?.1)?;
        ensure!(reply.flush_lsn.get() == end.0, "the safekeeper stands at {}, not at {end}", Lsn(reply.flush_lsn.get()));
        let system_id = greeting.system_id;
        Ok(Proposer { connection, term, end, prev, system_id, committed: end })
    }

    /// The position of the next record.
    pub fn end(&self) -> Lsn {
        self.end
    }

    pub fn term(&self) -> Term {
        self.term
    }

    /// Start of the last record.
    pub fn last(&self) -> Lsn {
        self.prev
    }

    /// A writer for records that follow what was sent.
    pub fn writer(&self) -> WalWriter {
        WalWriter::new(version::major(), self.end, self.prev, self.system_id)
    }

    /// Sends WAL from [`Proposer::writer`]. It need not be durable when this returns.
    pub async fn send(&mut self, wal: &WalWriter) -> anyhow::Result<()> {
        ensure!(wal.start() == self.end.to_record_end().align_up(), "WAL from {} does not follow {}", wal.start(), self.end);
        let mut begin = wal.start();
        for chunk in wal.bytes().chunks(MAX_WAL_CHUNK) {
            let append = Append { begin_lsn: U64::new(begin.0), commit_lsn: U64::new(self.committed.0) };
            let write = |out: &mut Vec<u8>| {
                append.encode(out);
                out.extend_from_slice(chunk);
            };
            self.connection.send(Kind::Append, self.term, write).await?;
            begin = begin + chunk.len() as u64;
        }
        (self.end, self.prev) = (wal.position(), wal.prev());
        Ok(())
    }

    /// Waits for the next reply. All WAL before the returned position is durable, and also committed, because there is only one
    /// safekeeper.
    pub async fn durable(&mut self) -> anyhow::Result<Lsn> {
        let (header, payload) = self.connection.receive(Kind::AppendReply).await?;
        ensure!(header.term == self.term, "the safekeeper is in term {}, we are in {}", header.term, self.term);
        let reply = AppendReply::decode(payload)?;
        self.committed = self.committed.max(Lsn(reply.record_end.get()));
        Ok(self.committed)
    }

    /// Waits until everything that was sent is durable, and tells the safekeeper that it is committed.
    pub async fn settle(&mut self) -> anyhow::Result<()> {
        while self.committed < self.end {
            self.durable().await.context("waiting for the last WAL to be durable")?;
        }
        let nothing = self.writer();
        let append = Append { begin_lsn: U64::new(nothing.start().0), commit_lsn: U64::new(self.committed.0) };
        self.connection.send(Kind::Append, self.term, |out| append.encode(out)).await?;
        self.durable().await.map(drop)
    }
}

/// Appends a record without any effect (XLOG_NOOP). It takes `bytes` of WAL, including its header.
pub fn add_noop(wal: &mut WalWriter, bytes: usize, random: &mut Random) {
    // The header, and the marker for main data: two bytes for up to 255 bytes of data, five for more.
    let data = bytes.saturating_sub(24 + if bytes > 24 + 255 { 5 } else { 2 });
    let mut filler = vec![0; data];
    random.fill(&mut filler);
    wal.append(Rmgr::Xlog as u8, xlog::NOOP, 0, &main_data_payload(&filler));
}
