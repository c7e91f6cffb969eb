//! The contents of a file: as reads see them, and as a power loss would leave them.
//!
//! A file consists of its durable contents and the changes since, in order. A flush makes all changes durable that were made
//! before it was submitted. An O_DSYNC write makes only its own sectors durable, and the file length that they need.

use std::collections::BTreeSet;
use std::ops::Range;

use super::Lost;
use super::content::{Content, is_zeros};

/// The unit that a device writes as a whole or not at all.
pub(super) const SECTOR: usize = 512;

enum Change {
    Write { offset: usize, bytes: Vec<u8> },
    Zeros { offset: usize, len: usize },
    SetLen(usize),
}

#[derive(Default)]
pub(super) struct Inode {
    durable: Content,
    pub(super) current: Content,
    /// Bytes that have space: all up to the end of the last write. A length that was only set needs none.
    space: usize,
    /// The part of `space` that a flush of this file has made durable.
    flushed_space: usize,
    /// Each with its number on the disk.
    changes: Vec<(u64, Change)>,
    /// The numbers of the sectors that cannot be read until they are written again.
    bad_sectors: BTreeSet<usize>,
}

impl Change {
    fn apply(&self, content: &mut Content) {
        match self {
            Self::SetLen(len) => content.set_len(*len),
            Self::Zeros { offset, len } => content.write_zeros(*offset, *len),
            Self::Write { offset, bytes } => content.write(*offset, bytes),
        }
    }

    /// The offset after the bytes that were written.
    fn end(&self) -> Option<usize> {
        match self {
            Self::SetLen(_) => None,
            Self::Zeros { offset, len } => Some(offset + len),
            Self::Write { offset, bytes } => Some(offset + bytes.len()),
        }
    }

    /// The parts of this change that lie outside of `gone`.
    fn without(self, gone: &Range<usize>) -> Vec<Self> {
        let (offset, len) = match &self {
            Self::SetLen(_) => return vec![self],
            Self::Zeros { offset, len } => (*offset, *len),
            Self::Write { offset, bytes } => (*offset, bytes.len()),
        };
        let (end, before, after) = (offset + len, gone.start.max(offset), gone.end.min(offset + len));
        if before >= after {
            return vec![self];
        }
        let parts = [offset..before, after..end].into_iter().filter(|part| !part.is_empty());
        let part = |part: Range<usize>| match &self {
            Self::Write { bytes, .. } => {
                Self::Write { offset: part.start, bytes: bytes[part.start - offset..part.end - offset].to_vec() }
            }
            _ => Self::Zeros { offset: part.start, len: part.len() },
        };
        parts.map(part).collect()
    }
}

/// Splits a write by sectors.
fn by_sector(offset: usize, len: usize) -> impl Iterator<Item = Range<usize>> {
    let end = offset + len;
    let next = move |at: &usize| Some((at / SECTOR + 1) * SECTOR).filter(|at| *at < end);
    let starts = std::iter::successors((len > 0).then_some(offset), next);
    starts.map(move |at| at..end.min((at / SECTOR + 1) * SECTOR))
}

impl Inode {
    pub(super) fn space(&self) -> usize {
        self.space
    }

    pub(super) fn write(&mut self, number: u64, offset: usize, bytes: &[u8]) {
        self.space = self.space.max(offset + bytes.len());
        self.bad_sectors.retain(|sector| sector * SECTOR < offset || (sector + 1) * SECTOR > offset + bytes.len());
        self.change(
            number,
            if is_zeros(bytes) {
                Change::Zeros { offset, len: bytes.len() }
            } else {
                Change::Write { offset, bytes: bytes.to_vec() }
            },
        );
    }

    pub(super) fn set_len(&mut self, number: u64, len: usize) {
        self.space = self.space.min(len);
        self.change(number, Change::SetLen(len));
    }

    /// Zeros within the file's length, which has no space behind them if they are the last that had some.
    pub(super) fn punch(&mut self, number: u64, offset: usize, len: usize) {
        let end = (offset + len).min(self.current.len());
        if offset < end {
            self.change(number, Change::Zeros { offset, len: end - offset });
        }
        if self.space <= offset + len {
            self.space = self.space.min(offset);
        }
    }

    fn change(&mut self, number: u64, change: Change) {
        change.apply(&mut self.current);
        self.changes.push((number, change));
    }

    pub(super) fn has_unsynced(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Takes out the changes up to `number`.
    fn take(&mut self, number: u64) -> Vec<Change> {
        let count = self.changes.partition_point(|(made, _)| *made <= number);
        self.changes.drain(..count).map(|(_, change)| change).collect()
    }

    pub(super) fn sync(&mut self, number: u64) {
        for change in self.take(number) {
            change.apply(&mut self.durable);
            self.flushed_space = self.flushed_space.max(change.end().unwrap_or(0)).min(self.space);
        }
    }

    /// Another file's flush has emptied the disk's cache. That helps only writes which need no new space.
    pub(super) fn sync_overwrites(&mut self, number: u64) {
        let space = self.flushed_space.min(self.space);
        let overwrites =
            self.changes.iter().take_while(|(made, change)| *made <= number && change.end().is_some_and(|end| end <= space));
        if let Some(&(last, _)) = overwrites.last() {
            self.sync(last);
        }
    }

    /// A sync failed. These changes will never be written, and no later sync reports that.
    pub(super) fn forget(&mut self, number: u64) {
        drop(self.take(number));
    }

    /// An O_DSYNC write has ended: its sectors become durable with their current contents, and no others.
    pub(super) fn sync_written(&mut self, written: Range<usize>) {
        let sectors = self.settle(written);
        let durable = &mut self.durable;
        self.current.read(sectors.start, sectors.len(), |at, bytes| durable.write(sectors.start + at, bytes));
    }

    /// Like [`Self::forget`], for a failed O_DSYNC write.
    pub(super) fn forget_written(&mut self, written: Range<usize>) {
        self.settle(written);
    }

    /// Removes the sectors of a write from the pending changes, and returns their range. Earlier changes of the length become
    /// durable too, because they are part of the metadata that is needed to find the write again.
    fn settle(&mut self, written: Range<usize>) -> Range<usize> {
        let sectors = written.start / SECTOR * SECTOR..written.end.next_multiple_of(SECTOR);
        let mut left: Vec<(u64, Change)> = Vec::new();
        for (number, change) in std::mem::take(&mut self.changes) {
            if let Change::SetLen(len) = change {
                self.durable.set_len(len);
                left = without(left, &(len..usize::MAX));
            } else {
                left.push((number, change));
            }
        }
        self.changes = without(left, &sectors);
        sectors
    }

    /// The power fails. `kept` decides about each unsynced sector whether it survives.
    pub(super) fn crash(&mut self, kept: &mut dyn FnMut() -> bool, lost_in_all: &mut Lost) {
        // A later write to a sector includes the earlier ones. So if an earlier write to a sector is lost, later ones must be
        // lost too.
        let mut lost = BTreeSet::new();
        let mut kept_sector = |offset: usize| {
            let sector = offset / SECTOR;
            let kept = kept() && !lost.contains(&sector);
            if !kept {
                lost.insert(sector);
            }
            kept
        };
        for change in self.take(u64::MAX) {
            let mut pieces = (0, 0);
            let (offset, len) = match &change {
                // A change of the length belongs to no sector.
                Change::SetLen(_) => {
                    if kept_sector(usize::MAX) {
                        change.apply(&mut self.durable);
                    } else {
                        lost_in_all.changes += 1;
                    }
                    continue;
                }
                Change::Write { offset, bytes } => (*offset, bytes.len()),
                Change::Zeros { offset, len } => (*offset, *len),
            };
            for piece in by_sector(offset, len) {
                if !kept_sector(piece.start) {
                    pieces.1 += 1;
                    continue;
                }
                pieces.0 += 1;
                match &change {
                    Change::Write { bytes, .. } => {
                        self.durable.write(piece.start, &bytes[piece.start - offset..piece.end - offset])
                    }
                    _ => self.durable.write_zeros(piece.start, piece.len()),
                }
            }
            lost_in_all.changes += u64::from(pieces.1 > 0);
            lost_in_all.torn += u64::from(pieces.0 > 0 && pieces.1 > 0);
        }
        self.current = self.durable.clone();
        self.space = self.space.min(self.current.len());
    }

    pub(super) fn break_sector(&mut self, offset: usize) {
        self.bad_sectors.insert(offset / SECTOR);
    }

    pub(super) fn has_bad_sector(&self, offset: usize, len: usize) -> bool {
        let end = offset.saturating_add(len).min(self.current.len());
        self.bad_sectors.range(offset / SECTOR..).next().is_some_and(|sector| sector * SECTOR < end)
    }

    /// The medium decays: one bit at this offset flips.
    pub(super) fn flip_bit(&mut self, offset: usize, bit: u8) {
        for content in [&mut self.durable, &mut self.current] {
            let mut byte = None;
            content.read(offset, 1, |_, bytes| byte = bytes.first().copied());
            if let Some(byte) = byte {
                content.write(offset, &[byte ^ bit]);
            }
        }
    }
}

fn without(changes: Vec<(u64, Change)>, gone: &Range<usize>) -> Vec<(u64, Change)> {
    changes.into_iter().flat_map(|(number, change)| change.without(gone).into_iter().map(move |part| (number, part))).collect()
}
