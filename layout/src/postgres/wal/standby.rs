//! Fabricates the WAL from which a stock hot standby starts at any record end, while transactions are running.
//!
//! A standby needs a checkpoint and a list of the running transactions. Both are written just before that record end, in the place
//! of WAL that the standby never reads. The real WAL follows unchanged, except for the link from its first record to the one before.

use super::RECORD_HEADER_SIZE;
use super::blank::blank;
use super::build::{RecordHead, WalWriter, encode_record, main_data_payload};
use super::checkpoint::CheckpointWal;
use crate::lsn::Lsn;
use crate::postgres::control::{CheckPoint, ControlFile, state};
use crate::postgres::rmgr::{Rmgr, standby, xlog};
use crate::postgres::slru::is_normal_xid;
use crate::postgres::version::Major;
use zerocopy::little_endian::{I32, U32, U64};

/// Most transaction ids that are listed. Every standby has room for more than twice as many (TOTAL_MAX_CACHED_SUBXIDS,
/// storage/ipc/procarray.c), because an endpoint allows at least 64 prepared transactions.
pub const RUNNING_MAX: usize = 2000;

/// Where a standby starts.
#[derive(Clone, Copy, Debug)]
pub struct Start<'a> {
    /// The end of a record, and the start of the same record.
    pub lsn: Lsn,
    pub prev: Lsn,
    /// The ids of transactions and subtransactions that may be running, oldest first. If there are more than [`RUNNING_MAX`], the
    /// standby waits for a list from its primary.
    pub running: &'a [u32],
}

/// Changes the first real record, so that it follows the last fabricated one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Seam {
    /// The bytes of that record's header, each with the bits that change.
    changes: Vec<(Lsn, u8)>,
}

impl Seam {
    /// A record's CRC ends with its header, so another link changes the same bits of it whatever the payload is.
    fn new(lsn: Lsn, real_prev: Lsn, prev: Lsn) -> Seam {
        let [real, wanted] = [real_prev, prev].map(|prev| encode_record(RecordHead { xid: 0, prev, info: 0, rmid: 0 }, &[]));
        let places = std::iter::successors(Some(lsn.record_start()), |at| Some((*at + 1).record_start_of_byte()));
        Seam { changes: places.zip(real.iter().zip(&wanted).map(|(real, wanted)| real ^ wanted)).collect() }
    }

    /// `wal` is any part of the real WAL, and begins at `begin`.
    pub fn apply(&self, begin: Lsn, wal: &mut [u8]) {
        for (at, bits) in self.changes.iter().filter(|(at, _)| *at >= begin) {
            if let Some(byte) = wal.get_mut(at.since(begin) as usize) {
                *byte ^= bits;
            }
        }
    }
}

impl Lsn {
    /// This position, or the one after the page header that begins here.
    fn record_start_of_byte(self) -> Lsn {
        if self.page_offset() == 0 { self + self.header_size_here() } else { self }
    }
}

/// Returns WAL that ends at `start.lsn`. `checkpoint` has the counters as of there.
pub fn fabricate(major: Major, start: Start<'_>, checkpoint: &CheckPoint, system_id: u64) -> (CheckpointWal, Seam) {
    let next_xid = checkpoint.next_xid.get() as u32;
    let oldest = start.running.first().copied().unwrap_or(next_xid);
    let running =
        (start.running.len() <= RUNNING_MAX).then(|| main_data_payload(&running_xacts(start.running, oldest, next_xid)));
    let lengths = [Some(main_data_payload(&checkpoint.to_bytes()).len()), running.as_ref().map(Vec::len)];
    let words = lengths.into_iter().flatten().map(|payload| (RECORD_HEADER_SIZE + payload).div_ceil(8)).sum();
    let at = (0..words).fold(start.lsn, |end, _: usize| Lsn(end.0 - 8).to_record_end());

    let mut checkpoint = *checkpoint;
    checkpoint.redo = U64::new(at.record_start().0);
    (checkpoint.timeline, checkpoint.previous_timeline) = (U32::new(1), U32::new(1));
    checkpoint.oldest_active_xid = U32::new(oldest);
    let mut writer = WalWriter::new(major, at, Lsn(at.0 - 8), system_id);
    writer.append(Rmgr::Xlog as u8, xlog::CHECKPOINT_ONLINE, 0, &main_data_payload(&checkpoint.to_bytes()));
    if let Some(running) = running {
        writer.append(Rmgr::Standby as u8, standby::RUNNING_XACTS, 0, &running);
    }
    assert_eq!(writer.position(), start.lsn, "the fabricated records end where the real WAL begins");
    let wal = CheckpointWal::lay_out(&writer, &blank(major, at.page_start(), at, system_id), checkpoint, major, system_id);
    (wal, Seam::new(start.lsn, start.prev, writer.prev()))
}

/// Returns `control` as a standby leaves it at a clean stop. The standby accepts connections once it has replayed up to `open_at`.
pub fn control(wal: &CheckpointWal, control: &ControlFile, open_at: Lsn) -> ControlFile {
    ControlFile {
        state: I32::new(state::SHUTDOWNED_IN_RECOVERY),
        min_recovery_point: U64::new(open_at.0),
        min_recovery_point_timeline: U32::new(1),
        ..wal.control(control)
    }
}

/// xl_running_xacts (storage/standbydefs.h). A standby treats subtransactions like transactions, so all are listed as such.
fn running_xacts(running: &[u32], oldest: u32, next_xid: u32) -> Vec<u8> {
    let latest_completed = Some(next_xid.wrapping_sub(1)).filter(|xid| is_normal_xid(*xid)).unwrap_or(u32::MAX);
    let fixed = [running.len() as u32, 0, 0, next_xid, oldest, latest_completed];
    fixed.iter().chain(running).flat_map(|word| word.to_le_bytes()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lsn::WAL_SEGMENT_SIZE;
    use crate::postgres::control::tests::sample;
    use crate::postgres::wal::{Next, Verify, WalStream};

    #[test]
    fn real_wal_follows_the_fabricated_records_wherever_a_record_ends() {
        let (major, many) = (Major::OLDEST, Vec::from_iter(100..=100 + RUNNING_MAX as u32));
        let ends = [0x300_2000u64, 0x400_0000].into_iter().flat_map(|boundary| (boundary - 48..=boundary + 240).step_by(8));
        for lsn in ends.map(Lsn).filter(|lsn| lsn.page_offset() == 0 || lsn.page_offset() > lsn.page_start().header_size_here()) {
            for (running, fabricated) in [(&many[..0], 2), (&many[..3], 2), (&many[1..], 2), (&many[..], 1)] {
                let prev = Lsn(lsn.0 - 4000);
                let (wal, seam) = fabricate(major, Start { lsn, prev, running }, &sample().checkpoint_copy, 7);
                let mut writer = WalWriter::new(major, lsn, prev, 7);
                let real =
                    [1, 300].map(|length| writer.append(Rmgr::Xlog as u8, xlog::NOOP, 0, &main_data_payload(&vec![5; length])));

                let first = wal.start.to_record_end();
                let mut stream = WalStream::new(first, Verify::Crc).with_system_id(7);
                for (segment, bytes) in &wal.segments {
                    let [from, to] =
                        [first, lsn].map(|at| at.since(Lsn(segment * WAL_SEGMENT_SIZE)).min(WAL_SEGMENT_SIZE) as usize);
                    stream.feed(stream.position(), &bytes[from..to]).unwrap();
                }
                for piece in writer.bytes().chunks(7) {
                    let mut piece = piece.to_vec();
                    seam.apply(stream.position(), &mut piece);
                    stream.feed(stream.position(), &piece).unwrap();
                }
                let mut read = Vec::new();
                while let Next::Record(record) = stream.next_record().unwrap() {
                    read.push((record.start, record.end));
                }
                assert_eq!((read[0].0, &read[fabricated..]), (wal.start, &real[..]), "at {lsn} with {} ids", running.len());
            }
        }
    }
}
