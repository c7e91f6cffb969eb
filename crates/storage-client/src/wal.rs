//! Reads WAL from a safekeeper, and makes a substitute for WAL that none has.

use crate::connection::{Client, Identity, Peer};
use crate::error::{Error, Result};
use ironpage_layout::wire::Kind;
use ironpage_layout::wire::hello::Role;
use ironpage_layout::wire::walstream::{WalData, WalStart};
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
