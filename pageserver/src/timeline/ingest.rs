//! Ingests the records of a WAL stream.
//!
//! The tenant's home core decodes them. If that is not the first core, it borrows the head and the stream for a turn, and returns
//! the values sorted by the cores that hold them. The first core only passes these batches on. So it puts values, freezes, terms and
//! cutoffs into one order, and does no work for each page.

use super::copying::{Copying, Wanted};
use super::head::Whole;
use super::{IngestStop, Timeline};
use crate::ingest::{Head, IngestAction, IngestError, PageValues, RedoShare};
use crate::store::Routed;
use ironpage_io::cores;
use ironpage_io::time::{Instant, now};
use ironpage_layout::postgres::wal::{Next, Verify, WalStream};
use ironpage_layout::{Key, KeyKind, Lsn, Value};
use std::rc::Rc;
use std::time::Duration;

/// Ingest gives way to other tasks after this long.
const TURN_MAX: Duration = Duration::from_millis(2);
/// The clock is read once per this many records.
const RECORDS_PER_CLOCK: u64 = 64;
/// A turn on another core also ends once its values have this many bytes, or this fraction of a memory layer.
const TURN_BYTES_MAX: usize = 1 << 20;
const TURNS_PER_LAYER_MIN: usize = 8;

/// What a timeline has ingested since the start of the process.
#[derive(Clone, Copy, Default)]
pub(super) struct Totals {
    pub records: u64,
    pub bytes: u64,
    pub share: RedoShare,
}

/// A record whose values are in the store, or are being put there.
#[derive(Clone, Copy)]
pub(super) struct Taken {
    start: Lsn,
    pub end: Lsn,
    bytes: usize,
    values: PageValues,
}

impl Totals {
    fn count(&mut self, record: Taken) {
        self.records += 1;
        self.bytes += record.bytes as u64;
        self.share.count(record.values, record.bytes);
    }
}

/// The result of decoding one record.
enum Decoded {
    Record(Taken),
    /// The record is complete once the caller has made this copy.
    Copy(Wanted, Taken),
    NeedBytes,
}

/// How a turn has ended.
enum Turn {
    TimeIsUp,
    Copy(Wanted, Taken),
    NeedBytes,
}

fn decode(head: &mut Head, stream: &mut WalStream, mut put: impl FnMut(Key, Lsn, &Value<'_>)) -> Result<Decoded, IngestStop> {
    let record = match stream.next_record()? {
        Next::NeedBytes => return Ok(Decoded::NeedBytes),
        Next::EndOfWal => return Err(IngestStop::EndOfWal { at: stream.record_end() }),
        Next::Record(record) => record,
    };
    let mut values = PageValues::default();
    let mut sink = |key: Key, lsn: Lsn, value: Value<'_>| {
        if key.kind == KeyKind::Page {
            values.see(&value);
        }
        put(key, lsn, &value);
    };
    let action = head.ingest(&record, &mut sink)?;
    let taken = Taken { start: record.start, end: record.end, bytes: record.bytes.len(), values };
    Ok(match action {
        IngestAction::None => Decoded::Record(taken),
        IngestAction::CopyDatabase(copy) => Decoded::Copy(Wanted::Database(copy), taken),
        IngestAction::CopyRangeMap(page) => Decoded::Copy(Wanted::RangeMap(page), taken),
    })
}

fn is_time_up(totals: Totals, began: Instant) -> bool {
    totals.records.is_multiple_of(RECORDS_PER_CLOCK) && began.elapsed() > TURN_MAX
}

/// What another core needs for a turn, and what it gives back.
struct Loan {
    head: Head,
    stream: WalStream,
    values: Routed,
    totals: Totals,
    /// The last complete record, and the mark for its end.
    last: Option<Taken>,
    whole: Option<Whole>,
}

impl Loan {
    fn turn(&mut self, bytes_max: usize) -> Result<Turn, IngestStop> {
        let began = now();
        loop {
            match decode(&mut self.head, &mut self.stream, |key, lsn, value| self.values.put(key, lsn, value))? {
                Decoded::Record(taken) => {
                    Whole::update(&mut self.whole, &self.head)?;
                    self.last = Some(taken);
                    self.totals.count(taken);
                }
                Decoded::Copy(copy, taken) => return Ok(Turn::Copy(copy, taken)),
                Decoded::NeedBytes => return Ok(Turn::NeedBytes),
            }
            if self.values.size() >= bytes_max || is_time_up(self.totals, began) {
                return Ok(Turn::TimeIsUp);
            }
        }
    }
}

impl Timeline {
    /// Ingests all complete records of `stream`. Each is ingested completely or not at all: after an error, the timeline is at
    /// the end of the record before. If the error may pass ([`IngestStop::may_pass`]), another call with the same stream
    /// continues from there. The future may be dropped only if the timeline is deleted, or the process ends.
    pub async fn ingest(&self, stream: &mut WalStream) -> Result<(), IngestStop> {
        self.load_head().await?;
        let bytes_before = self.ingest_bytes();
        loop {
            self.finish_copy().await?;
            self.store.ready_for_writes().await?;
            let is_home = self.store.placement().home().is_current();
            let turn = if is_home { self.turn_here(stream) } else { Box::pin(self.turn_at_home(stream)).await };
            self.announce_last_record();
            match turn? {
                Turn::TimeIsUp => ironpage_io::yield_now().await,
                Turn::Copy(copy, taken) => *self.copying.borrow_mut() = Some(Rc::new(Copying::new(copy, taken))),
                Turn::NeedBytes => break,
            }
        }
        self.store.pace(self.ingest_bytes() - bytes_before).await;
        Ok(())
    }

    fn turn_here(&self, stream: &mut WalStream) -> Result<Turn, IngestStop> {
        let began = now();
        loop {
            let put = |key, lsn, value: &Value<'_>| self.store.put(key, lsn, value);
            let decoded = decode(self.head.borrow_mut().as_mut().ok_or(IngestError::NoControl)?, stream, put)?;
            match decoded {
                Decoded::Record(taken) => self.end_record(taken)?,
                Decoded::Copy(copy, taken) => return Ok(Turn::Copy(copy, taken)),
                Decoded::NeedBytes => return Ok(Turn::NeedBytes),
            }
            // Within a turn's time, page images can fill several megabytes.
            if self.store.is_full() || is_time_up(self.totals.get(), began) {
                return Ok(Turn::TimeIsUp);
            }
        }
    }

    async fn turn_at_home(&self, stream: &mut WalStream) -> Result<Turn, IngestStop> {
        let bytes_max = (self.store.memory_bytes_max() / TURNS_PER_LAYER_MIN).min(TURN_BYTES_MAX);
        let _space = cores::reserve(self.store.placement().home(), bytes_max).await;
        let placement = self.store.placement();
        let (head, _lent) = self.lend_head().ok_or(IngestError::NoControl)?;
        let stream_now = std::mem::replace(stream, WalStream::new(stream.record_end(), Verify::Crc));
        let mut loan = Box::new(Loan {
            head,
            stream: stream_now,
            values: Routed::new(placement),
            totals: self.totals.get(),
            last: None,
            whole: None,
        });
        let decode = async move || (loan.turn(bytes_max), loan);
        let (turn, loan) = cores::call(placement.home(), decode).await;
        (*self.head.borrow_mut(), *stream) = (Some(loan.head), loan.stream);
        // A timeline that was retired meanwhile must not be left in the middle of a record.
        if self.is_deleted() {
            return Ok(Turn::NeedBytes);
        }
        self.store.put_routed(loan.values);
        self.totals.set(loan.totals);
        if let Some(record) = loan.last {
            self.whole.replace(loan.whole);
            self.store.set_last_record(record.end, record.start);
        }
        turn
    }

    /// Called once all values of the record are in the store.
    pub(super) fn end_record(&self, record: Taken) -> Result<(), IngestStop> {
        match &*self.head.borrow() {
            Some(head) => Whole::update(&mut self.whole.borrow_mut(), head)?,
            None => *self.whole.borrow_mut() = None,
        }
        self.store.set_last_record(record.end, record.start);
        let mut totals = self.totals.get();
        totals.count(record);
        self.totals.set(totals);
        Ok(())
    }

    /// The other cores get their values before any client hears of the new position.
    pub(super) fn announce_last_record(&self) {
        self.store.send_values();
        self.moved.notify_all();
    }
}
