//! If this safekeeper lacks WAL that its leader does not have, pulls it from peers. This is WAL from before the leader's term,
//! and WAL that the leader does not keep any more.
//!
//! Peers that have accepted the same term have this WAL. Before the start of the term, their log is that of the election's donor
//! (docs/decisions/0003). From there on, it is the leader's, which only lets go of WAL that a quorum has (docs/decisions/0018).
//!
//! A peer's disk may have damaged the WAL, and the checksum of a frame only covers what was read from that disk. So only complete
//! records with a correct CRC of their own are accepted.

use crate::error::{Error, Result};
use crate::jump;
use crate::limits::{COPY_PENDING_BYTES_MAX, RECOVERY_PAUSE, RECOVERY_SILENCE};
use crate::timeline::Timeline;
use crate::wal_service::OF_ACCEPTED_TERM;
use ironpage_consensus::Recovery;
use ironpage_daemon::cli::Address;
use ironpage_daemon::frames::{self, Frame, FrameError, FrameReader, FrameWriter};
use ironpage_daemon::hedge::hedged;
use ironpage_daemon::{info, warn};
use ironpage_io::time::{sleep, timeout};
use ironpage_io::yield_now;
use ironpage_layout::postgres::wal::{Next, Verify, WalStream};
use ironpage_layout::wire::hello::Role;
use ironpage_layout::wire::walstream::{WalData, WalKeepalive, WalStart};
use ironpage_layout::wire::{ErrorCode, Kind};
use ironpage_layout::{Lsn, TimelineId};
use std::collections::BTreeMap;
use std::rc::Rc;
use zerocopy::little_endian::{U32, U64};

/// Pulls until nothing is missing, from one peer after the other, for as long as it takes.
pub async fn run(timeline: &Rc<Timeline>) {
    let id = timeline.properties.timeline;
    let mut complaints = BTreeMap::new();
    while let Some(wanted) = timeline.recovery() {
        if timeline.stopped().is_some() {
            return;
        }
        if timeline.is_left_to_copy() {
            timeline.moved().await;
            continue;
        }
        // The members may have changed since the last round.
        let peers = quickest_first(timeline).await;
        complaints.retain(|socket, _| peers.iter().any(|peer| peer.socket == *socket));
        for peer in &peers {
            // The term may have changed, and the last peer may have sent a part of the WAL.
            let Some(wanted) = timeline.recovery() else { break };
            match pull(timeline, peer, wanted).await {
                Ok(()) => {
                    let flush_lsn = timeline.position().flush_lsn;
                    if flush_lsn > wanted.from {
                        info!("timeline {id}: WAL from {} to {flush_lsn} recovered from {peer}", wanted.from);
                    }
                }
                Err(error) => {
                    // The same error is logged once, not five times a second.
                    let text = format!("timeline {id}: WAL from {} to {} cannot be had: {error}", wanted.from, wanted.until);
                    if complaints.get(&peer.socket) != Some(&text) && timeline.check_there().is_ok() {
                        warn!("{text}");
                        complaints.insert(peer.socket, text);
                    }
                }
            }
        }
        if peers.is_empty() {
            warn!(
                "timeline {id}: WAL from {} to {} is missing, and there are no --peers to have it from",
                wanted.from, wanted.until
            );
            return;
        }
        if timeline.recovery().is_some() {
            sleep(RECOVERY_PAUSE).await;
        }
    }
}

/// The peers, beginning with one that answers. An election may wait for this WAL, so a silent peer must not come first.
async fn quickest_first(timeline: &Timeline) -> Vec<Address> {
    let (mut peers, hello) = (timeline.peers(), timeline.hello(Role::WalReader));
    if peers.len() > 1
        && let Ok((quickest, _)) = hedged(peers.len(), async |turn| frames::connect(&peers[turn], &hello).await).await
    {
        peers.rotate_left(quickest);
    }
    peers
}

/// Pulls WAL from one peer, and skips what it has trimmed. Returns once nothing of `wanted` is missing or needed any more.
pub async fn pull(timeline: &Rc<Timeline>, peer: &Address, wanted: Recovery) -> Result<()> {
    // An outdated disk may have forgotten a vote that forbids this WAL.
    timeline.context.admitted.wait_for(|is_admitted| *is_admitted).await;
    match pull_records(timeline, peer, wanted).await {
        Err(Error::Frame(FrameError::Remote { error, .. })) if error.code == ErrorCode::OutOfRange => {
            jump::run(timeline, peer, wanted.term).await?;
            pull_records(timeline, peer, wanted).await
        }
        done => done,
    }
}

/// A stream of WAL from a peer.
pub struct PeerWal {
    reader: FrameReader,
    _writer: FrameWriter,
}

impl PeerWal {
    /// Asks for a part of the log of `wanted.term`, committed or not.
    pub async fn open(timeline: &Timeline, peer: &Address, wanted: Recovery) -> Result<PeerWal> {
        let (reader, writer, _) = frames::connect(peer, &timeline.hello(Role::WalReader)).await?;
        let (from, until) = (U64::new(wanted.from.0), U64::new(wanted.until.0));
        let start = WalStart { from, until, uncommitted: U32::new(OF_ACCEPTED_TERM), reserved: U32::ZERO };
        writer.send(Kind::WalStart, 1, wanted.term, |out| start.encode(out)).await?;
        Ok(PeerWal::on(reader, writer))
    }

    /// A connection on which something has been asked for.
    pub fn on(reader: FrameReader, writer: FrameWriter) -> PeerWal {
        PeerWal { reader, _writer: writer }
    }

    /// The next frame, which must be of one of these kinds.
    pub async fn next(&mut self, kinds: &[Kind]) -> Result<Frame<'_>> {
        let silent = FrameError::Timeout {
            peer: self.reader.peer().to_string(),
            what: "the next WAL",
            seconds: RECOVERY_SILENCE.as_secs(),
        };
        Ok(timeout(RECOVERY_SILENCE, self.reader.expect(kinds, "WAL")).await.unwrap_or(Err(silent))?)
    }
}

async fn pull_records(timeline: &Rc<Timeline>, peer: &Address, wanted: Recovery) -> Result<()> {
    let properties = &timeline.properties;
    // The request begins at the end of a record, so that records can be decoded. WAL that is here already is not stored again.
    let mut records = Records::new(timeline.record_end(), properties.system_id);
    let mut stream = PeerWal::open(timeline, peer, Recovery { from: records.begin, ..wanted }).await?;
    while timeline.lacks(&wanted) {
        let frame = stream.next(&[Kind::WalData, Kind::WalKeepalive]).await?;
        if frame.header.kind == Kind::WalData {
            let (data, wal) = WalData::decode_prefix(frame.payload)?;
            let whole = records.add(properties.timeline, Lsn(data.begin_lsn.get()), wal)?;
            timeline.ready().await?;
            timeline.recovered(wanted.term, records.begin, &records.bytes[..whole])?;
            records.taken(whole);
            timeline.context.counters.recovered_bytes.add(wal.len() as u64);
        }
        if frame.header.kind == Kind::WalKeepalive {
            let keepalive = WalKeepalive::decode(frame.payload)?;
            if Lsn(keepalive.flush_lsn.get()) < wanted.until {
                // This peer lags too, and has sent all that it has. Another peer may have more.
                return Ok(());
            }
        }
        wait_for_flush(timeline, wanted).await?;
        // Many frames may have arrived at once, and other timelines must not wait for all of them.
        yield_now().await;
    }
    Ok(())
}

/// WAL from a peer that is not stored yet, and the decoder that finds its records.
struct Records {
    stream: WalStream,
    /// Where `bytes` begin. This is the end of a record.
    begin: Lsn,
    bytes: Vec<u8>,
}

impl Records {
    fn new(begin: Lsn, system_id: u64) -> Records {
        Records { stream: WalStream::new(begin, Verify::Crc).with_system_id(system_id), begin, bytes: Vec::new() }
    }

    /// Adds the new part of `wal`. Returns how many of `bytes` belong to complete records.
    fn add(&mut self, timeline: TimelineId, begin: Lsn, wal: &[u8]) -> Result<usize> {
        let bad = |error| Error::BadWal { timeline, error };
        let position = self.stream.position();
        let known = usize::try_from(position.since(begin)).unwrap_or(usize::MAX);
        let new = wal.get(known..).unwrap_or_default();
        // `feed` refuses WAL that comes after a gap.
        self.stream.feed(begin.max(position), new).map_err(bad)?;
        self.bytes.extend_from_slice(new);
        loop {
            match self.stream.next_record().map_err(bad)? {
                Next::Record(_) => {}
                Next::NeedBytes => return Ok(self.stream.record_end().since(self.begin) as usize),
                Next::EndOfWal => return Err(Error::ZeroWal { timeline, at: self.stream.record_end() }),
            }
        }
    }

    fn taken(&mut self, count: usize) {
        self.begin = self.begin + count as u64;
        self.bytes.drain(..count);
    }
}

/// If all wanted WAL has been received, waits until it is flushed, because until then it counts as missing. A copy
/// that is no member yet also waits earlier, to keep its writes small.
async fn wait_for_flush(timeline: &Timeline, wanted: Recovery) -> Result<()> {
    loop {
        let moved = timeline.moved();
        timeline.check_running()?;
        let pending = timeline.taken_in().since(timeline.position().flush_lsn);
        let is_far_ahead = pending >= COPY_PENDING_BYTES_MAX && timeline.is_newcomer();
        if (timeline.taken_in() < wanted.until && !is_far_ahead) || !timeline.lacks(&wanted) {
            return Ok(());
        }
        moved.await;
    }
}
