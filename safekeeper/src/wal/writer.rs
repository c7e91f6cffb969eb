//! Adds WAL, makes it durable, and cuts it.
//!
//! New WAL goes to memory. [`Wal::flush`] writes all of it with a single write. This write has a linked flush or uses O_DSYNC,
//! whichever suits the disk. WAL that arrives meanwhile waits for the next flush, which is all that group commit needs.

use super::batch::{Batch, Recent, Space};
use super::reader::{Chunk, Reader};
use super::scan::{self, Scanner};
use super::{BLOCK_SIZE, block_end, block_start, last_segment, segment};
use crate::control::Properties;
use crate::error::{Error, Result};
use crate::limits::{BULK_FLUSH_BYTES, DISK_CHUNK_BYTES, PENDING_BYTES_MAX, PREPARE_AHEAD_BYTES, STEP_BYTES};
use ironpage_consensus::planted::planted;
use ironpage_daemon::{info, warn};
use ironpage_io::IoBuf;
use ironpage_io::fs::{self, Durability, File, Options, SharedClass, Stat};
use ironpage_io::sched::Class;
use ironpage_io::sync::Notify;
use ironpage_layout::lsn::WAL_SEGMENT_SIZE;
use ironpage_layout::{Lsn, TimelineId};
use std::cell::RefCell;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// The writing end of one timeline's WAL.
pub struct Wal {
    timeline: TimelineId,
    dir: PathBuf,
    /// How WAL is flushed.
    durability: Durability,
    state: RefCell<State>,
    next: RefCell<Next>,
    prepared: Notify,
}

struct State {
    scanner: Scanner,
    /// End of the durable WAL.
    durable: Lsn,
    /// The WAL for the next flush. It follows the WAL that is durable or being written, and begins with the last block of that.
    pending: Batch,
    recent: Recent,
    /// `durable` at the last call of [`Wal::rest`].
    durable_at_rest: Lsn,
    /// Bytes of WAL written since the load.
    written: u64,
    /// Moving average of the bytes of a flush, since the last one that failed.
    flush_bytes: u64,
    current: Option<Current>,
}

impl State {
    /// Lets the next flush write at `at`. `tail` has the bytes before that in the same block.
    fn move_to(&mut self, at: Lsn, tail: &[u8]) {
        self.durable = at;
        self.pending = Batch::new(at, tail);
        self.recent = Recent::default();
        self.current = None;
    }

    /// Whether flushes are so large that writing zeros first would cost more than allocating space with each of them.
    fn is_bulk(&self) -> bool {
        self.flush_bytes >= BULK_FLUSH_BYTES
    }
}

/// The segment being written.
#[derive(Clone)]
struct Current {
    number: u64,
    file: Rc<File>,
    /// The file that had the segment's name when it was opened.
    stat: Stat,
    /// Offset up to which it is known to have space.
    filled: u64,
}

/// The segment after the current one.
enum Next {
    None,
    /// It is being created, in the background until a task waits for it.
    Preparing(SharedClass),
    Ready(Current),
    /// Its creation failed. Another attempt is made when the segment is needed, and not before.
    Failed(u64),
}

impl Wal {
    /// Creates the first segment of a timeline, with the WAL before the timeline's start.
    pub async fn create(dir: &Path, start: Lsn, prefix: &[u8]) -> Result<()> {
        let file = segment::create(dir, start.segment(), 0, &SharedClass::new(Class::Wal), Durability::Linked).await?;
        let offset = start.segment_offset() - prefix.len() as u64;
        let mut buffer = IoBuf::zeroed((offset - block_start(offset)) as usize);
        buffer.extend_from_slice(prefix);
        buffer.resize(block_end(buffer.len() as u64) as usize, 0);
        if !buffer.is_empty() {
            file.write_durable_at(buffer, block_start(offset)).await.0?;
        }
        Ok(())
    }

    /// Finds the end of the WAL on disk, and clears what a crash has left after it. `committed` must be there. `durability` is
    /// the way in which new WAL will be flushed.
    pub async fn load(dir: &Path, properties: &Properties, committed: Range<Lsn>, durability: Durability) -> Result<Wal> {
        let timeline = properties.timeline;
        let from = committed.end.max(properties.start_lsn);
        let segments = segments_with(committed.start..from, dir, properties).await?;
        let mut reader = Reader::new(dir);
        let prev = (from == properties.start_lsn).then_some(properties.prev_record_lsn);
        let mut end = scan::find_end(&mut reader, from, prev, properties.system_id).await?;
        if end.is_damaged {
            // A single read may have gone wrong.
            end = scan::find_end(&mut reader, from, prev, properties.system_id).await?;
        }
        let at = end.record_end;
        if end.is_damaged {
            let why =
                format!("the record after {at} is damaged, and may have been acknowledged; {}", crate::error::replaced(None));
            return Err(Error::DamagedWal { timeline, dir: dir.to_path_buf(), why });
        }
        if let Some(broken) = &end.broken {
            warn!("timeline {timeline}: WAL ends at {at}, what stands behind it is no record and is cleared: {broken}");
        }
        clear_after(dir, &mut reader, &segments, at).await?;
        write_again(dir, &mut reader, from, at).await?;
        let tail = read_tail(&mut reader, at).await?;
        Ok(Wal::at(dir, Scanner::new(timeline, at, end.prev), &tail, durability))
    }

    /// Like [`Wal::load`], but for a timeline whose control file says that WAL ends with `committed`. So only that place is read.
    /// Returns `None` if there is something after it, although nobody can have written there.
    pub async fn load_at_rest(
        dir: &Path,
        properties: &Properties,
        committed: Range<Lsn>,
        durability: Durability,
    ) -> Result<Option<Wal>> {
        let end = committed.end;
        segments_with(committed, dir, properties).await?;
        let before = (end.segment_offset() % BLOCK_SIZE) as usize;
        let block = Reader::new(dir).read_if_there(Lsn(end.0 - before as u64), BLOCK_SIZE as usize).await?;
        // If `end` is the end of a segment, the next one may not exist.
        let Some((tail, behind)) = block.as_deref().unwrap_or_default().split_at_checked(before) else { return Ok(None) };
        if behind.iter().any(|byte| *byte != 0) {
            warn!(
                "timeline {}: there is data after the end of WAL at {end}, although the timeline was idle",
                properties.timeline
            );
            return Ok(None);
        }
        let prev = (end == properties.start_lsn).then_some(properties.prev_record_lsn);
        Ok(Some(Wal::at(dir, Scanner::new(properties.timeline, end, prev), tail, durability)))
    }

    /// WAL that ends at the scanner's position. `tail` has the bytes before that in the same block.
    fn at(dir: &Path, scanner: Scanner, tail: &[u8], durability: Durability) -> Wal {
        let at = scanner.position();
        Wal {
            timeline: scanner.timeline(),
            dir: dir.to_path_buf(),
            // The planted bug leaves out the flush, but a write with O_DSYNC would flush anyway.
            durability: if planted("flush-without-sync") { Durability::Linked } else { durability },
            state: RefCell::new(State {
                scanner,
                durable: at,
                pending: Batch::new(at, tail),
                recent: Recent::default(),
                durable_at_rest: at,
                written: 0,
                flush_bytes: 0,
                current: None,
            }),
            next: RefCell::new(Next::None),
            prepared: Notify::new(),
        }
    }

    /// End of all WAL that was added.
    pub fn end(&self) -> Lsn {
        self.state.borrow().scanner.position()
    }

    /// End of the WAL that survives a crash.
    pub fn durable(&self) -> Lsn {
        self.state.borrow().durable
    }

    /// Whether any WAL was flushed since the load.
    pub fn has_flushed(&self) -> bool {
        self.state.borrow().written > 0
    }

    /// End of the last complete record that was added.
    pub fn record_end(&self) -> Lsn {
        self.state.borrow().scanner.record_end()
    }

    /// Whether more WAL may be added before a flush.
    pub fn has_room(&self) -> bool {
        self.state.borrow().pending.wal().len() < PENDING_BYTES_MAX
    }

    /// Checks WAL from `begin` on: the part that is new here must decode. Returns the scanner for [`Wal::take`], or `None` if
    /// nothing is new or there is a gap.
    pub fn check(&self, begin: Lsn, bytes: &[u8]) -> Result<Option<Scanner>> {
        let state = self.state.borrow();
        let end = state.scanner.position();
        match bytes.get(end.since(begin) as usize..) {
            Some(new) if begin <= end && !new.is_empty() => {
                let mut scanner = state.scanner.clone();
                scanner.feed(new)?;
                Ok(Some(scanner))
            }
            _ => Ok(None),
        }
    }

    /// Adds WAL that begins at `end()`. If `checked` has read just these bytes, they are not checked again.
    pub fn take(&self, bytes: &[u8], checked: Option<Scanner>) -> Result<()> {
        let mut state = self.state.borrow_mut();
        let end = state.scanner.position() + bytes.len() as u64;
        match checked.filter(|checked| checked.position() == end) {
            Some(checked) => state.scanner = checked,
            None => {
                let mut scanner = state.scanner.clone();
                scanner.feed(bytes)?;
                state.scanner = scanner;
            }
        }
        state.pending.append(bytes);
        Ok(())
    }

    /// Adds WAL that need not follow `end()`. `bytes` begin at `begin`, the start of a segment, and end with a record. The caller
    /// has checked them. No WAL may be pending or being flushed.
    pub fn take_ahead(&self, begin: Lsn, bytes: &[u8]) {
        let mut state = self.state.borrow_mut();
        assert!(state.durable == state.scanner.position() && begin.segment_offset() == 0);
        state.scanner = Scanner::new(self.timeline, begin + bytes.len() as u64, None);
        state.move_to(begin, &[]);
        state.pending.append(bytes);
    }

    /// Makes all WAL durable that was added before this call. Returns its end, and the end of its last complete record. Only one
    /// call may run at a time. If there was no room ([`ironpage_io::IoError::is_refused_for_space`]), the next call writes the
    /// same WAL again. After any other error, the state of the disk is unknown, and this must not be called again.
    pub async fn flush(self: &Rc<Wal>) -> Result<(Lsn, Lsn)> {
        let (batch, record_end) = {
            let mut state = self.state.borrow_mut();
            let end = state.pending.end();
            assert_eq!(end, state.scanner.position(), "what is written is what was checked");
            let next = state.pending.split_off(end);
            (std::mem::replace(&mut state.pending, next), state.scanner.record_end())
        };
        let bytes = batch.wal().len() as u64;
        let mut left = Some(batch).filter(|batch| !batch.wal().is_empty());
        while let Some(mut batch) = left {
            let segment_end = batch.start().segment_start() + WAL_SEGMENT_SIZE;
            left = (batch.end() > segment_end).then(|| batch.split_off(segment_end));
            if let Err((error, mut batch)) = self.write(batch).await {
                let mut state = self.state.borrow_mut();
                for later in left.iter().chain([&state.pending]) {
                    batch.append(later.wal());
                }
                state.pending = *batch;
                // This file is poisoned, so the next attempt must open the segment again.
                state.current = None;
                state.flush_bytes = 0;
                return Err(error);
            }
        }
        let average = (7 * self.state.borrow().flush_bytes + bytes) / 8;
        self.state.borrow_mut().flush_bytes = average;
        let durable = self.durable();
        self.prepare_next(durable);
        Ok((durable, record_end))
    }

    /// Writes and flushes a batch at the end of the durable WAL, within one segment. If this fails, returns the batch.
    async fn write(self: &Rc<Wal>, batch: Batch) -> std::result::Result<(), (Error, Box<Batch>)> {
        let (current, space) = match self.segment_for(batch.start().segment(), batch.end()).await {
            Ok(found) => found,
            Err(error) => return Err((error, Box::new(batch))),
        };
        let (result, batch) = batch.write(&current.file, space).await;
        if result.as_ref().is_err_and(|error| error.is_refused_for_space()) {
            // This leaves the block in which the durable WAL ends.
            segment::give_back(&self.dir, current.number, block_end(batch.start().segment_offset())..WAL_SEGMENT_SIZE).await;
        }
        // A write to a removed file succeeds too.
        if let Err(error) = self.check_in_place(&current).await.and(result.map_err(Error::from)) {
            return Err((error, Box::new(batch)));
        }
        let mut state = self.state.borrow_mut();
        assert_eq!(state.durable, batch.start(), "one flush at a time");
        state.durable = batch.end();
        state.written += batch.wal().len() as u64;
        state.recent.push(batch);
        Ok(())
    }

    /// The segment `number`, for WAL up to `end`.
    async fn segment_for(self: &Rc<Wal>, number: u64, end: Lsn) -> Result<(Current, Space)> {
        let open = self.state.borrow().current.clone().filter(|current| current.number == number);
        let (mut current, mut space) = match open {
            Some(current) => (current, Space::Filled),
            // Somebody may have copied the segment here without flushing it.
            None => (self.open(number).await?, Space::New),
        };
        let wanted = block_end(end.since(Lsn(number * WAL_SEGMENT_SIZE)));
        if current.filled < wanted && self.state.borrow().is_bulk() {
            // If the write fails, `flush` forgets this segment.
            (current.filled, space) = (wanted, Space::New);
        } else if current.filled < wanted {
            let step = self.state.borrow().written.clamp(*STEP_BYTES.start(), *STEP_BYTES.end());
            // Timelines that share flushes advance together. With equal steps they would all write their zeros at once.
            let step = block_end(step - ironpage_io::random() % (step / 2));
            let until = (wanted + step).min(WAL_SEGMENT_SIZE);
            self.check_in_place(&current).await?;
            segment::fill(&self.dir, number, current.filled..until).await?;
            current.filled = until;
        }
        self.state.borrow_mut().current = Some(current.clone());
        Ok((current, space))
    }

    async fn open(&self, number: u64) -> Result<Current> {
        let path = segment::path(&self.dir, number);
        // A prepared segment has no WAL yet, so nothing is lost if somebody has removed it.
        if let Some(prepared) = self.take_prepared(number).await
            && fs::stat(&path).await.is_ok_and(|stat| stat == prepared.stat)
        {
            return Ok(prepared);
        }
        if self.durable() > Lsn(number * WAL_SEGMENT_SIZE) {
            last_segment::check(self.timeline, &self.dir, number, None).await?;
        }
        let file = if fs::exists(&path).await? {
            // A failed preparation may have left this segment, with a name that is not durable.
            fs::sync_dir(&self.dir).await?;
            segment::open_to_write(&self.dir, number, self.durability).await?
        } else {
            segment::create(&self.dir, number, 0, &SharedClass::new(Class::Wal), self.durability).await?
        };
        // An earlier process may have filled more of the segment. That part is filled again.
        let filled = block_end(self.durable().since(Lsn(number * WAL_SEGMENT_SIZE)));
        Ok(Current { number, file: Rc::new(file), stat: fs::stat(&path).await?, filled })
    }

    async fn check_in_place(&self, current: &Current) -> Result<()> {
        last_segment::check(self.timeline, &self.dir, current.number, Some(current.stat)).await.map(drop)
    }

    /// Fails if the segment in which the WAL ends was removed, cut or replaced. `begin` is the start of the first segment. No flush
    /// or cut may be in progress.
    pub async fn check_last_segment(&self, begin: Lsn) -> Result<()> {
        let Some(number) = last_segment::number(begin, self.durable()) else { return Ok(()) };
        let open = self.state.borrow().current.as_ref().filter(|current| current.number == number).map(|current| current.stat);
        last_segment::check(self.timeline, &self.dir, number, open).await.map(drop)
    }

    /// Returns the prepared segment, and waits if it is still being prepared. `None` if the prepared segment has another number.
    async fn take_prepared(&self, number: u64) -> Option<Current> {
        self.preparation_ended().await;
        match self.next.replace(Next::None) {
            Next::Ready(ready) if ready.number == number => Some(ready),
            _ => None,
        }
    }

    /// Whether a segment is being created. Until that ends, no other `Wal` may use the directory.
    pub fn is_preparing(&self) -> bool {
        matches!(*self.next.borrow(), Next::Preparing(_))
    }

    /// Waits until a preparation in progress has ended, and raises its priority.
    pub async fn preparation_ended(&self) {
        if let Next::Preparing(class) = &*self.next.borrow() {
            class.raise(Class::Wal);
        }
        while self.is_preparing() {
            self.prepared.notified().await;
        }
    }

    /// Begins to prepare the next segment, if the timeline is a busy one and has filled enough of the current segment.
    fn prepare_next(self: &Rc<Wal>, durable: Lsn) {
        let number = durable.segment() + 1;
        let wanted = match *self.next.borrow() {
            Next::None => true,
            Next::Failed(failed) => failed != number,
            Next::Preparing(_) | Next::Ready(..) => false,
        };
        if durable.segment_offset().min(self.state.borrow().written) < PREPARE_AHEAD_BYTES || !wanted {
            return;
        }
        let class = SharedClass::new(Class::Flush);
        *self.next.borrow_mut() = Next::Preparing(class.clone());
        let wal = self.clone();
        ironpage_io::spawn(async move {
            let next = match wal.prepare(number, &class).await {
                Ok(ready) => Next::Ready(ready),
                Err(error) => {
                    // This is not a failure of the timeline yet. The write that needs the segment tries again, and decides.
                    warn!("timeline {}: the next WAL segment cannot be prepared: {error}", wal.timeline);
                    Next::Failed(number)
                }
            };
            *wal.next.borrow_mut() = next;
            wal.prepared.notify_all();
        });
    }

    async fn prepare(&self, number: u64, class: &SharedClass) -> Result<Current> {
        let filled = if self.state.borrow().is_bulk() { 0 } else { WAL_SEGMENT_SIZE };
        let file = segment::create(&self.dir, number, filled, class, self.durability).await?;
        let stat = fs::stat(file.path()).await?;
        Ok(Current { number, file: Rc::new(file), stat, filled })
    }

    /// Durably removes all WAL from `to` on. `to` is the end of a record, or the end of the durable WAL. No WAL may be pending or
    /// being flushed. If there was no room, the whole call can be repeated.
    pub async fn truncate(&self, to: Lsn) -> Result<()> {
        let _ = self.take_prepared(u64::MAX).await;
        let mut reader = Reader::new(&self.dir);
        let segments = segment::list(&self.dir).await?;
        clear_after(&self.dir, &mut reader, &segments, to).await?;
        let tail = read_tail(&mut reader, to).await?;
        info!("timeline {}: WAL from {to} to {} was cut: another history won", self.timeline, self.durable());
        let mut state = self.state.borrow_mut();
        assert!(state.pending.wal().is_empty() && to <= state.durable);
        state.scanner = Scanner::new(self.timeline, to, None);
        state.move_to(to, &tail);
        Ok(())
    }

    /// Replaces the durable bytes that the next flush writes again. No flush or cut may be in progress.
    pub fn set_tail(&self, tail: &[u8]) {
        let mut state = self.state.borrow_mut();
        assert_eq!(state.pending.start(), state.durable, "no flush is in progress");
        state.pending.set_tail(tail);
    }

    /// Durable WAL from `from` on, if it is still in memory. Returns at most `max` bytes, and perhaps fewer than there are.
    pub fn recent(&self, from: Lsn, max: usize) -> Option<Vec<u8>> {
        self.state.borrow().recent.read(from, max)
    }

    /// If nothing was written since the last call, frees memory that only a timeline in use needs, and returns true.
    pub fn rest(&self) -> bool {
        let mut state = self.state.borrow_mut();
        let rests = state.durable == state.durable_at_rest;
        if rests {
            state.recent = Recent::default();
        }
        state.durable_at_rest = state.durable;
        rests
    }
}

/// The segments in `dir`. It is an error if one is missing that has `committed` WAL, because that WAL is known to have been
/// here.
async fn segments_with(committed: Range<Lsn>, dir: &Path, properties: &Properties) -> Result<Vec<u64>> {
    let (timeline, end) = (properties.timeline, committed.end);
    last_segment::check_unmarked(timeline, dir).await?;
    let segments = segment::list(dir).await?;
    let Some(last) = last_segment::number(committed.start, end) else { return Ok(segments) };
    // This comes first, because an operator who is told to copy an earlier segment may copy the last one with it.
    last_segment::check(timeline, dir, last, None).await?;
    if let Some(gap) = (committed.start.segment()..last).find(|number| segments.binary_search(number).is_err()) {
        let name = ironpage_layout::lsn::segment_file_name(gap);
        let why = format!(
            "segment {name} is missing, WAL is committed up to {end} or later; `ironpage scrub` repairs it if a peer has it. \
             Otherwise copy only this segment from a safekeeper that has all of it or from the bucket, or {}",
            crate::error::replaced(None)
        );
        return Err(Error::DamagedWal { timeline, dir: dir.to_path_buf(), why });
    }
    Ok(segments)
}

/// Makes the WAL between `from` and `to` durable, and the names of its segments. WAL that a killed process wrote and never
/// flushed can be read as long as the machine runs, but does not survive a power loss. A flush alone is not enough: after a
/// failed flush, Linux treats the data as written, and the next flush leaves it out. So the WAL is written again.
async fn write_again(dir: &Path, reader: &mut Reader, from: Lsn, to: Lsn) -> Result<()> {
    let mut position = from;
    while position < to {
        let number = position.segment();
        let file = segment::open_to_write(dir, number, Durability::Linked).await?;
        while position < to && position.segment() == number {
            // Whole blocks can be written, because there are zeros after `to`.
            let first = Lsn(block_start(position.0));
            let length = block_end(to.since(first)).min(DISK_CHUNK_BYTES as u64) as usize;
            let chunk = reader.read(first, length).await?;
            file.write_all_at(IoBuf::copy_of(&chunk), first.segment_offset()).await.0?;
            position = first + chunk.len() as u64;
        }
        file.sync_data().await?;
    }
    reader.close();
    Ok(fs::sync_dir_anew(dir).await?)
}

/// A file with this name exists in a directory while WAL is being cleared there.
const CLEARING: &str = "clearing";

/// Durably replaces everything from `at` on with zeros. The zeros at `at` are written before any segment is removed, so that
/// after a crash in between a scan stops there.
///
/// If a flush of zeros fails, they can be read but are not durable, and a power loss may bring back the old bytes. So a file
/// named `clearing` exists from before the first zero is written until after the last flush. If it is found here, zeros are
/// written again up to the end of the segment, even where zeros are read.
async fn clear_after(dir: &Path, reader: &mut Reader, segments: &[u64], at: Lsn) -> Result<()> {
    let partial = at.segment_offset() > 0;
    let marker = dir.join(CLEARING);
    let mut marked = fs::exists(&marker).await?;
    let cleared_until = match partial && segments.contains(&at.segment()) {
        true if marked => Some(WAL_SEGMENT_SIZE),
        true => remains_until(reader, at).await?,
        false => None,
    };
    if let Some(until) = cleared_until {
        if !marked {
            let options = Options { write: true, create: true, ..Options::default() };
            File::open(&marker, options).await?;
            marked = true;
        }
        // This is needed even if the file was here before, because its name may not be durable.
        fs::sync_dir_anew(dir).await?;
        write_zeros(dir, reader, at, until).await?;
    }
    reader.close();
    let first_removed = if partial { at.segment() + 1 } else { at.segment() };
    let removed: Vec<u64> = segments.iter().copied().filter(|number| *number >= first_removed).collect();
    for number in removed.iter().rev() {
        fs::remove_file(&segment::path(dir, *number)).await?;
    }
    if marked {
        fs::remove_file(&marker).await?;
    }
    if marked || !removed.is_empty() {
        fs::sync_dir(dir).await?;
    }
    Ok(())
}

/// Compares whole blocks first, because most of a segment is usually zeros.
fn last_nonzero(bytes: &[u8]) -> Option<usize> {
    static ZEROS: [u8; 4096] = [0; 4096];
    let (number, block) = bytes.chunks(ZEROS.len()).enumerate().rfind(|(_, block)| **block != ZEROS[..block.len()])?;
    Some(number * ZEROS.len() + block.iter().rposition(|byte| *byte != 0)?)
}

/// Offset after the last byte between `at` and the end of its segment that does not read as zero. `None` if there is no such
/// byte.
async fn remains_until(reader: &mut Reader, at: Lsn) -> Result<Option<u64>> {
    let (mut position, mut until) = (at, None);
    while position.segment() == at.segment() {
        let chunk = reader.read(position, DISK_CHUNK_BYTES).await?;
        if let Some(last) = last_nonzero(&chunk) {
            until = Some(position.segment_offset() + last as u64 + 1);
        }
        position = position + chunk.len() as u64;
    }
    Ok(until)
}

/// Writes zeros from `at` to offset `until` of its segment. Begins at `at`, and makes each part durable before the next one.
async fn write_zeros(dir: &Path, reader: &mut Reader, at: Lsn, until: u64) -> Result<()> {
    let mut buffer = IoBuf::copy_of(&read_tail(reader, at).await?);
    let file = segment::open_to_write(dir, at.segment(), Durability::Linked).await?;
    let mut offset = block_start(at.segment_offset());
    while offset < until {
        buffer.resize((block_end(until) - offset).min(DISK_CHUNK_BYTES as u64) as usize, 0);
        let length = buffer.len() as u64;
        file.write_durable_at(buffer, offset).await.0?;
        offset += length;
        buffer = IoBuf::zeroed(0);
    }
    Ok(())
}

/// The bytes before `at` in its block.
async fn read_tail(reader: &mut Reader, at: Lsn) -> Result<Vec<u8>> {
    let before = (at.segment_offset() % BLOCK_SIZE) as usize;
    if before == 0 {
        return Ok(Vec::new());
    }
    let chunk: Chunk = reader.read(Lsn(at.0 - before as u64), before).await?;
    Ok(chunk.to_vec())
}
