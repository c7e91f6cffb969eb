//! Reads WAL from a safekeeper or a pageserver, and makes a substitute for WAL that none has.

use crate::connection::{Client, Identity, Peer};
use crate::error::{Error, Result};
use ironpage_layout::lsn::WAL_SEGMENT_SIZE;
use ironpage_layout::wire::Kind;
use ironpage_layout::wire::hello::Role;
use ironpage_layout::wire::pages::{GetWal, WalPart};
use ironpage_layout::wire::walstream::{WalData, WalKeepalive, WalStart};
use ironpage_layout::{Lsn, Term};
use std::time::Duration;
use zerocopy::little_endian::{U32, U64};

pub use ironpage_layout::postgres::wal::blank;

/// How far a safekeeper gives its WAL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Upto {
    Commit,
    /// Up to the end of what is on its disk, as part of the log of [`Run::term`].
    Flush,
}

/// A range of WAL to read, and how long to wait for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Run {
    pub from: Lsn,
    pub until: Lsn,
    pub upto: Upto,
    pub term: Term,
    /// Longest silence of the safekeeper.
    pub silence: Duration,
    /// How many keepalives the safekeeper may send, each saying that it has nothing new, before we conclude that it lacks the
    /// WAL.
    pub keepalives_max: u32,
}

/// Reads the whole range from one safekeeper.
pub fn read(peer: &Peer, identity: Identity, run: Run) -> Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(run.until.since(run.from) as usize);
    read_in_pieces(peer, identity, run, |_, wal| bytes.extend_from_slice(wal)).map(|()| bytes)
}

/// Like [`read`], but gives `take` each piece with its position, in order.
pub fn read_in_pieces(peer: &Peer, identity: Identity, run: Run, mut take: impl FnMut(Lsn, &[u8])) -> Result<()> {
    if run.from >= run.until {
        return Ok(());
    }
    let mut client = Client::connect(peer, Role::WalReader, identity, run.silence)?;
    let start = WalStart {
        from: U64::new(run.from.0),
        until: U64::new(run.until.0),
        uncommitted: U32::new(u32::from(run.upto == Upto::Flush)),
        reserved: U32::ZERO,
    };
    client.send(Kind::WalStart, 1, run.term, |out| start.encode(out))?;
    let refused = |why: String| Error::Wal { peer: peer.name.clone(), from: run.from, why };
    let (mut expected, mut keepalives) = (run.from, 0);
    while expected < run.until {
        let (header, payload) = client.receive()?;
        match header.kind {
            Kind::WalData => {
                let (head, wal) = WalData::decode_prefix(&payload).map_err(|error| peer.wire(error))?;
                let got = Lsn(head.begin_lsn.get());
                if got != expected || wal.len() as u64 > run.until.since(expected) {
                    return Err(refused(format!("it sent {} bytes from {got}, asked for {expected}", wal.len())));
                }
                take(got, wal);
                expected = expected + wal.len() as u64;
            }
            Kind::WalKeepalive if keepalives < run.keepalives_max => keepalives += 1,
            Kind::WalKeepalive => return Err(refused(format!("it does not have it up to {}", run.until))),
            other => return Err(client.unexpected(other, "WalData")),
        }
    }
    Ok(())
}

/// A safekeeper's committed WAL, without an end.
pub struct Follower {
    peer: Peer,
    client: Client,
    next: Lsn,
}

impl Follower {
    pub fn start(peer: &Peer, identity: Identity, from: Lsn, silence: Duration) -> Result<Follower> {
        let mut client = Client::connect(peer, Role::WalReader, identity, silence)?;
        let start = WalStart { from: U64::new(from.0), until: U64::ZERO, uncommitted: U32::ZERO, reserved: U32::ZERO };
        client.send(Kind::WalStart, 1, Term(0), |out| start.encode(out))?;
        Ok(Follower { peer: peer.clone(), client, next: from })
    }

    pub fn name(&self) -> &str {
        &self.peer.name
    }

    /// Returns the next bytes, and how far the safekeeper knows WAL to be committed. A keepalive has no bytes.
    pub fn receive(&mut self) -> Result<(Vec<u8>, Lsn)> {
        let (header, payload) = self.client.receive()?;
        match header.kind {
            Kind::WalData => {
                let (head, wal) = WalData::decode_prefix(&payload).map_err(|error| self.peer.wire(error))?;
                check_position(&self.peer, self.next, Lsn(head.begin_lsn.get()))?;
                self.next = self.next + wal.len() as u64;
                Ok((wal.to_vec(), Lsn(head.commit_lsn.get())))
            }
            Kind::WalKeepalive => {
                let keepalive = WalKeepalive::decode(&payload).map_err(|error| self.peer.wire(error))?;
                Ok((Vec::new(), Lsn(keepalive.commit_lsn.get())))
            }
            other => Err(self.client.unexpected(other, "WalData")),
        }
    }
}

/// How far a safekeeper knows WAL to be committed. It answers a request for an empty range with a keepalive.
pub fn commit_lsn(peer: &Peer, identity: Identity, silence: Duration) -> Result<Lsn> {
    let mut client = Client::connect(peer, Role::WalReader, identity, silence)?;
    let start = WalStart { from: U64::MAX_VALUE, until: U64::MAX_VALUE, uncommitted: U32::ZERO, reserved: U32::ZERO };
    client.send(Kind::WalStart, 1, Term(0), |out| start.encode(out))?;
    let (_, payload) = client.expect(Kind::WalKeepalive, "WalKeepalive")?;
    Ok(Lsn(WalKeepalive::decode(&payload).map_err(|error| peer.wire(error))?.commit_lsn.get()))
}

/// Reads a whole segment from a pageserver that has ingested it.
pub fn read_segment(peer: &Peer, identity: Identity, begin: Lsn, silence: Duration) -> Result<Vec<u8>> {
    let mut client = Client::connect(peer, Role::PageReader, identity, silence)?;
    let request = GetWal { begin: U64::new(begin.0), wait_ms_max: U32::ZERO, reserved: U32::ZERO };
    client.send(Kind::GetWal, 1, Term(0), |out| request.encode(out))?;
    let mut segment = Vec::new();
    while (segment.len() as u64) < WAL_SEGMENT_SIZE {
        let (_, payload) = client.expect(Kind::WalPart, "WalPart")?;
        let (part, wal) = WalPart::decode_prefix(&payload).map_err(|error| peer.wire(error))?;
        check_position(peer, begin + segment.len() as u64, Lsn(part.begin.get()))?;
        segment.extend_from_slice(wal);
    }
    Ok(segment)
}

fn check_position(peer: &Peer, from: Lsn, got: Lsn) -> Result<()> {
    if got == from {
        Ok(())
    } else {
        Err(Error::Wal { peer: peer.name.clone(), from, why: format!("it sent WAL from {got} on") })
    }
}
