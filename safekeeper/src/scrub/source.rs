//! The places from which the scrub reads committed WAL: this disk, a peer, and a segment in memory.

use crate::control::Properties;
use crate::error::Result;
use crate::limits::RECOVERY_SILENCE;
use crate::wal::reader::Reader;
use ironpage_daemon::cli::Address;
use ironpage_daemon::frames::{self, FrameError, FrameReader, FrameWriter};
use ironpage_io::time::timeout;
use ironpage_io::yield_now;
use ironpage_layout::wire::append::TermHistory;
use ironpage_layout::wire::description::Description;
use ironpage_layout::wire::hello::{Hello, Role};
use ironpage_layout::wire::walstream::{WalData, WalStart};
use ironpage_layout::wire::{Kind, WireError};
use ironpage_layout::{Lsn, Term};
use std::ops::Range;
use zerocopy::little_endian::U32;

pub trait Source {
    /// All bytes of `range`, which is not empty and lies within one segment.
    async fn bytes(&mut self, range: Range<Lsn>) -> Result<Vec<u8>>;
}

impl Source for Reader {
    async fn bytes(&mut self, range: Range<Lsn>) -> Result<Vec<u8>> {
        Ok(self.read(range.start, range.end.since(range.start) as usize).await?.to_vec())
    }
}

/// Another safekeeper. It sends only WAL that it knows to be committed.
pub struct Peer {
    reader: FrameReader,
    writer: FrameWriter,
}

impl Peer {
    pub async fn connect(address: &Address, &Properties { tenant, timeline, system_id, .. }: &Properties) -> Result<Peer> {
        let hello = Hello { role: Role::WalReader, tenant, timeline, system_id, postgres_version: 0, token: Vec::new() };
        let (reader, writer, _) = frames::connect(address, &hello).await?;
        Ok(Peer { reader, writer })
    }

    /// The peer's term history, which covers all WAL that it has sent so far.
    pub async fn history(&mut self) -> Result<TermHistory> {
        let (peer, seconds) = (self.reader.peer().to_string(), RECOVERY_SILENCE.as_secs());
        let ask = async {
            self.writer.send(Kind::Describe, 2, Term(0), |_| ()).await?;
            loop {
                // A stream of WAL ends with a keepalive.
                let frame = self.reader.expect(&[Kind::Description, Kind::WalKeepalive], "Description").await?;
                if frame.header.kind == Kind::Description {
                    return Ok(Description::decode(frame.payload)?.history);
                }
            }
        };
        timeout(RECOVERY_SILENCE, ask).await.map_err(|_| FrameError::Timeout { peer, what: "a description", seconds })?
    }

    /// Adds the next frame of WAL to `bytes`. Keepalives come first if the peer has yet to learn that this WAL is committed.
    async fn receive(&mut self, range: &Range<Lsn>, bytes: &mut Vec<u8>) -> Result<()> {
        loop {
            let frame = self.reader.expect(&[Kind::WalData, Kind::WalKeepalive], "WAL").await?;
            if frame.header.kind == Kind::WalData {
                let (at, (data, wal)) = (range.start + bytes.len() as u64, WalData::decode_prefix(frame.payload)?);
                if data.begin_lsn.get() != at.0 || wal.is_empty() || wal.len() as u64 > range.end.since(at) {
                    return Err(WireError::BadPayload { what: "WalData", why: "it is not the WAL that was asked for" }.into());
                }
                bytes.extend_from_slice(wal);
                return Ok(());
            }
        }
    }
}

impl Source for Peer {
    async fn bytes(&mut self, range: Range<Lsn>) -> Result<Vec<u8>> {
        let start =
            WalStart { from: range.start.0.into(), until: range.end.0.into(), uncommitted: U32::ZERO, reserved: U32::ZERO };
        self.writer.send(Kind::WalStart, 1, Term(0), |out| start.encode(out)).await?;
        let length = range.end.since(range.start) as usize;
        let mut bytes = Vec::with_capacity(length);
        while bytes.len() < length {
            let (peer, seconds) = (self.reader.peer().to_string(), RECOVERY_SILENCE.as_secs());
            let late = FrameError::Timeout { peer, what: "committed WAL", seconds };
            timeout(RECOVERY_SILENCE, self.receive(&range, &mut bytes)).await.map_err(|_| late)??;
            yield_now().await;
        }
        Ok(bytes)
    }
}

/// The committed part of segment `number` in memory, among the segments of another source.
pub struct Candidate<'a, S> {
    pub number: u64,
    pub wal: &'a [u8],
    pub others: &'a mut S,
}

impl<S: Source> Source for Candidate<'_, S> {
    async fn bytes(&mut self, range: Range<Lsn>) -> Result<Vec<u8>> {
        if range.start.segment() != self.number {
            return self.others.bytes(range).await;
        }
        // The commits of other timelines must not wait for the CRCs of a whole segment.
        yield_now().await;
        let offset = range.start.segment_offset() as usize;
        let bytes = self.wal.get(offset..offset + range.end.since(range.start) as usize);
        Ok(bytes.ok_or(WireError::BadPayload { what: "WalData", why: "it ends within a page header" })?.to_vec())
    }
}
