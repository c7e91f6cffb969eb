//! The source's pages, as the pageserver makes them from the base backup and the WAL.

use crate::error::{Error, Result};
use ironpage_layout::postgres::page::Page;
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_layout::wire::hello::Role;
use ironpage_layout::wire::pages::{Class, GetPages, IngestStatus, IngestStatusReply, Pages};
use ironpage_layout::wire::{ErrorCode, Kind};
use ironpage_layout::{BlockNumber, Fork, Lsn, RelTag, Term};
use ironpage_storage_client::{Client, Error as DaemonError, Identity, Peer};
use std::time::{Duration, Instant};

/// How long the pageserver may take for an answer.
const ANSWER: Duration = Duration::from_secs(120);
/// How long the pageserver's ingest may stand still while we wait for it.
const STANDSTILL: Duration = Duration::from_secs(60);
const WAIT_MS: u32 = 2_000;
/// Without a history window, even the newest LSN can be collected before a request names it.
const ATTEMPTS_MAX: u32 = 4;
/// How long the pageserver may be away, because it restarts or the tenant moves.
const AWAY_MAX: Duration = Duration::from_secs(30);
const RECONNECT_PAUSE: Duration = Duration::from_millis(200);

pub struct History {
    /// The pageserver keeps the last LSN that a connection named. Runs of pages all name the source's checkpoint, so single pages
    /// at other LSNs have their own connection.
    runs: Link,
    singles: Link,
    /// The pageserver has ingested all WAL up to here.
    known: Lsn,
}

/// A connection that follows the tenant to its next pageserver.
struct Link {
    pageserver: Peer,
    identity: Identity,
    client: Client,
}

/// A run of pages as they were at an LSN.
pub struct Redone {
    /// Zeros at and beyond `blocks`.
    pub pages: Vec<Page>,
    /// Size of the fork then; 0 if there was none.
    pub blocks: u32,
    /// Whether the LSN has left the history window, so that this is the newest state instead.
    pub is_newer: bool,
}

/// One such page.
pub struct RedonePage {
    pub page: Box<Page>,
    /// Whether the fork was long enough to have this page.
    pub exists: bool,
    pub is_newer: bool,
}

#[derive(Clone, Copy)]
struct Run {
    rel: RelTag,
    fork: Fork,
    first: BlockNumber,
    count: u32,
}

impl History {
    pub fn connect(pageserver: &Peer, identity: Identity) -> Result<History> {
        let connect = || Link::connect(pageserver, identity);
        Ok(History { runs: connect()?, singles: connect()?, known: Lsn::INVALID })
    }

    /// The latest LSN that needs no [`History::wait_for`].
    pub fn known(&self) -> Lsn {
        self.known
    }

    /// Waits until pages can be requested as of `at`.
    pub fn wait_for(&mut self, at: Lsn) -> Result<()> {
        let at = at.to_record_end();
        if self.known < at {
            self.known = self.runs.ask(self.known, |client| wait_for_ingest(client, at))?;
        }
        Ok(())
    }

    /// Returns `count` pages as of `at`. Call [`History::wait_for`] before.
    pub fn pages(&mut self, rel: RelTag, fork: Fork, first: BlockNumber, count: u32, at: Lsn) -> Result<Redone> {
        self.runs.ask(self.known, |client| pages_or_newer(client, Run { rel, fork, first, count }, at))
    }

    pub fn page(&mut self, rel: RelTag, fork: Fork, block: BlockNumber, at: Lsn) -> Result<RedonePage> {
        let redone =
            self.singles.ask(self.known, |client| pages_or_newer(client, Run { rel, fork, first: block, count: 1 }, at))?;
        let page = redone.pages.first().map_or_else(|| Box::new([0; PAGE_SIZE]), |page| Box::new(*page));
        Ok(RedonePage { page, exists: redone.blocks > block.0, is_newer: redone.is_newer })
    }
}

impl Link {
    fn connect(pageserver: &Peer, identity: Identity) -> Result<Link> {
        let client = Client::connect(pageserver, Role::PageReader, identity, ANSWER)?;
        Ok(Link { pageserver: pageserver.clone(), identity, client })
    }

    /// Repeats `request` on a new connection if the pageserver has gone away. Its successor must first ingest the WAL up to `known`,
    /// because it would answer with older pages before that.
    fn ask<T>(&mut self, known: Lsn, request: impl Fn(&mut Client) -> Result<T>) -> Result<T> {
        let (mut answer, mut first_failure) = (request(&mut self.client), None);
        while answer.as_ref().is_err_and(is_away) && first_failure.get_or_insert_with(Instant::now).elapsed() < AWAY_MAX {
            std::thread::sleep(RECONNECT_PAUSE);
            answer = Link::connect(&self.pageserver, self.identity).and_then(|link| {
                *self = link;
                wait_for_ingest(&mut self.client, known)?;
                request(&mut self.client)
            });
        }
        answer
    }
}

fn is_away(error: &Error) -> bool {
    let Error::Daemon(error) = error else { return false };
    matches!(error, DaemonError::Unreachable { .. } | DaemonError::Broken { .. })
        || matches!(error.code(), Some(ErrorCode::Unavailable | ErrorCode::Moved))
}

/// Waits until the pageserver has ingested the WAL up to `at`, and returns how far it is.
fn wait_for_ingest(client: &mut Client, at: Lsn) -> Result<Lsn> {
    let (mut last, mut moved) = (Lsn::INVALID, Instant::now());
    while last < at {
        let before = std::mem::replace(&mut last, ingested(client, at)?);
        if last > before {
            moved = Instant::now();
        } else if moved.elapsed() > STANDSTILL {
            return Err(Error::Refused(format!(
                "the source's files are as of {at}, and its WAL has come no further than {last} here, for {} s: `ironpage status` \
                 shows whether it is followed",
                STANDSTILL.as_secs()
            )));
        }
    }
    Ok(last)
}

/// How far the pageserver has ingested WAL, after a short wait for `at`.
fn ingested(client: &mut Client, at: Lsn) -> Result<Lsn> {
    let status = IngestStatus { wait_for: at.0.into(), wait_ms_max: WAIT_MS.into(), ask_why: 0.into() };
    client.send(Kind::IngestStatus, 1, Term(0), |out| status.encode(out))?;
    let (_, payload) = client.expect(Kind::IngestStatusReply, "IngestStatusReply")?;
    let reply = IngestStatusReply::decode(&payload).map_err(|error| client.peer.wire(error))?;
    Ok(Lsn(reply.last_record_lsn.get()))
}

fn pages_or_newer(client: &mut Client, run: Run, at: Lsn) -> Result<Redone> {
    let mut redone = pages_at(client, run, at);
    for _ in 1..ATTEMPTS_MAX {
        match &redone {
            Err(Error::Daemon(error)) if error.code() == Some(ErrorCode::OutOfRange) => {}
            _ => break,
        }
        let newest = ingested(client, Lsn::INVALID)?;
        redone = pages_at(client, run, newest).map(|redone| Redone { is_newer: true, ..redone });
    }
    redone
}

fn pages_at(client: &mut Client, Run { rel, fork, first, count }: Run, at: Lsn) -> Result<Redone> {
    let request = GetPages {
        tablespace: rel.tablespace.into(),
        database: rel.database.into(),
        relation: rel.relation.into(),
        fork: fork as u8,
        class: Class::Background as u8,
        reserved: [0; 2],
        block: first.0.into(),
        count: count.into(),
        request_lsn: at.0.into(),
        not_modified_since: 0.into(),
        wait_ms_max: 0.into(),
        reserved2: 0.into(),
    };
    client.send(Kind::GetPages, 1, Term(0), |out| request.encode(out))?;
    let (_, payload) = client.expect(Kind::Pages, "Pages")?;
    let (head, _, pages) = Pages::decode_with(&payload).map_err(|error| client.peer.wire(error))?;
    let pages = pages.as_chunks::<PAGE_SIZE>().0.to_vec();
    if pages.len() != count as usize {
        return Err(Error::Source(format!("{} sent {} pages for {count}", client.peer.name, pages.len())));
    }
    Ok(Redone { pages, blocks: head.relation_blocks.get(), is_newer: false })
}
