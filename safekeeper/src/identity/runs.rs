//! The content of the file `identity`, and the decision whether a witness contradicts it. There is no I/O here.
//!
//! ```text
//! 0          8     12            16     24             32                                        512
//! | IRPGIDN1 | crc | run count   | node | newest start | 30 x (nonce 8, tick 8), oldest run first |
//! ```
//!
//! Little-endian. Starts are numbered without gaps. `crc` is the CRC-32C of the bytes after it. The file always fills one sector,
//! so that it can be overwritten in place.

use ironpage_layout::NodeId;
use ironpage_layout::crc::crc32c;
use ironpage_layout::wire::witness::Mark;
use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes, KnownLayout, Unaligned};

/// Number of runs that are remembered.
pub const RUNS_MAX: usize = 30;
const MAGIC: [u8; 8] = *b"IRPGIDN1";
const CHECKED_FROM: usize = 12;

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned, Clone, Copy, PartialEq, Eq, Debug)]
#[repr(C)]
struct Run {
    nonce: U64,
    tick: U64,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct RawRuns {
    magic: [u8; 8],
    crc: U32,
    count: U32,
    node: U64,
    newest_start: U64,
    runs: [Run; RUNS_MAX],
}
const _: () = assert!(size_of::<RawRuns>() == 512);

/// A safekeeper's recent runs on one disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Runs {
    pub node: NodeId,
    newest_start: u64,
    /// Oldest first.
    runs: Vec<Run>,
}

/// How a witness shows that a disk is outdated. It continues the sentence "The witness ...".
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Contradiction {
    #[error("has seen its start number {0}, which this disk knows nothing of")]
    UnknownStart(u64),
    #[error("has seen it write for about {ticks} s longer after its start number {start} than this disk shows")]
    LaterTick { start: u64, ticks: u64 },
}

impl Runs {
    /// A disk on which no start was recorded.
    pub fn none(node: NodeId) -> Runs {
        Runs { node, newest_start: 0, runs: Vec::new() }
    }

    pub fn begin(&mut self, nonce: u64) {
        if self.runs.len() == RUNS_MAX {
            self.runs.remove(0);
        }
        self.newest_start = self.newest_start.saturating_add(1);
        self.runs.push(Run { nonce: nonce.into(), tick: U64::ZERO });
    }

    pub fn tick(&mut self) {
        if let Some(run) = self.runs.last_mut() {
            run.tick = run.tick.get().saturating_add(1).into();
        }
    }

    /// The newest moment.
    pub fn mark(&self) -> Mark {
        self.runs.last().map_or(Mark::NONE, |run| Mark { start: self.newest_start.into(), nonce: run.nonce, tick: run.tick })
    }

    /// Checks that this disk has lived through the moment `seen`. A moment before all remembered runs passes.
    pub fn check(&self, seen: Mark) -> Result<(), Contradiction> {
        let start = seen.start.get();
        let age = self.newest_start.checked_sub(start).ok_or(Contradiction::UnknownStart(start))?;
        match self.runs.iter().rev().nth(usize::try_from(age).unwrap_or(usize::MAX)) {
            Some(run) if run.nonce != seen.nonce => Err(Contradiction::UnknownStart(start)),
            Some(run) if run.tick < seen.tick => Err(Contradiction::LaterTick { start, ticks: seen.tick.get() - run.tick.get() }),
            _ => Ok(()),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let (count, node, newest_start) = (U32::new(self.runs.len() as u32), self.node.0.into(), self.newest_start.into());
        let mut raw = RawRuns { magic: MAGIC, count, node, newest_start, ..RawRuns::new_zeroed() };
        raw.runs[..self.runs.len()].copy_from_slice(&self.runs);
        raw.crc = crc32c(&raw.as_bytes()[CHECKED_FROM..]).into();
        raw.as_bytes().to_vec()
    }

    pub fn decode(bytes: &[u8]) -> Option<Runs> {
        let raw = RawRuns::read_from_bytes(bytes).ok()?;
        let runs = raw.runs.get(..raw.count.get() as usize)?.to_vec();
        let decoded = Runs { node: NodeId(raw.node.get()), newest_start: raw.newest_start.get(), runs };
        (decoded.encode() == bytes && decoded.runs.len() as u64 <= decoded.newest_start).then_some(decoded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs with these nonces and ticks.
    fn after(runs: &[(u64, u64)]) -> Runs {
        let mut all = Runs::none(NodeId(2));
        for (nonce, ticks) in runs {
            all.begin(*nonce);
            (0..*ticks).for_each(|_| all.tick());
        }
        all
    }

    #[test]
    fn a_disk_passes_for_every_moment_of_its_own_past() {
        let disk = after(&[(11, 2), (12, 0), (13, 5)]);
        for past in [&[][..], &[(11, 0)], &[(11, 2)], &[(11, 2), (12, 0)], &[(11, 2), (12, 0), (13, 5)]] {
            assert_eq!(disk.check(after(past).mark()), Ok(()), "{past:?}");
        }
    }

    #[test]
    fn an_outdated_copy_is_found_although_it_has_started_again() {
        let seen = after(&[(11, 2), (12, 7)]).mark();
        assert_eq!(after(&[(99, 0)]).check(seen), Err(Contradiction::UnknownStart(2)), "emptied");
        assert_eq!(after(&[(11, 2), (99, 9), (98, 0)]).check(seen), Err(Contradiction::UnknownStart(2)), "copied while stopped");
        assert_eq!(after(&[(11, 2), (12, 3), (99, 9)]).check(seen), Err(Contradiction::LaterTick { start: 2, ticks: 4 }));
    }

    #[test]
    fn a_witness_that_missed_more_starts_than_are_remembered_proves_nothing() {
        let (seen, copy) = (after(&[(11, 2)]).mark(), [(99, 0); RUNS_MAX + 1]);
        assert!(after(&copy[..RUNS_MAX]).check(seen).is_err());
        assert_eq!(after(&copy).check(seen), Ok(()));
        assert_eq!(Runs::decode(&after(&copy).encode()), Some(after(&copy)));
    }

    #[test]
    fn the_bytes_are_pinned_and_any_damage_is_found() {
        let bytes = after(&[(11, 2), (12, 7)]).encode();
        assert_eq!((&bytes[..8], &bytes[12..16], bytes.len()), (&b"IRPGIDN1"[..], &[2, 0, 0, 0][..], 512));
        assert_eq!(bytes[16..72], [2, 2, 11, 2, 12, 7, 0].map(u64::to_le_bytes).concat());
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!((Runs::decode(&damaged), Runs::decode(&bytes[..bit / 8])), (None, None), "bit {bit}");
        }
    }
}
