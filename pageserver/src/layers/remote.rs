//! Reads parts of a layer from the bucket. They are fetched and cached in chunks, so that neighbouring reads share a request.

use super::context::LayerKey;
use super::layer::Span;
use super::residence::Remote;
use super::{Access, Layer, LayerContext, count, verify};
use crate::store::{StoreError, StoreId};
use ironpage_bucket::{Bucket, Bytes, Failure};
use ironpage_daemon::warn;
use ironpage_io::cores::{self, CoreId};
use ironpage_io::futures::try_join_all;
use ironpage_io::sync::{Permit, Permits, Watch};
use ironpage_io::time::timeout;
use ironpage_io::{IoBuf, fs, spawn};
use ironpage_layout::bucket::{Item, LayerName};
use ironpage_layout::layer::{LayerError, LayerRecord};
use ironpage_layout::wire::admin::Trouble;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const CHUNK_BYTES: u64 = 128 << 10;
/// Bytes of the cache of chunks, for all stores together.
pub(super) const CHUNK_CACHE_BYTES: usize = 32 << 20;
/// Number of requests under way for one store, and for one read. Stores share no limit, so none waits for another.
const FETCHES_PER_STORE: usize = 32;
const FETCHES_PER_READ: usize = 9;
/// A read fails after waiting this long for a chunk, before its endpoint gives up the connection. The request goes on, so a later
/// read finds the chunk however slow the bucket is.
const PATIENCE: Duration = Duration::from_secs(8);
/// How often a read fetches bytes that fail their check. The object counts as damaged if they are the same each time.
const ATTEMPTS_MAX: usize = 5;

/// A layer, and the number of a chunk in it.
pub(super) type ChunkKey = (LayerKey, u64);
/// `None` if the bucket has no such object.
type Fetched = Result<Option<Bytes>, StoreError>;

/// The requests of one store that are under way.
pub(super) struct Fetches {
    under_way: RefCell<BTreeMap<ChunkKey, Fetch>>,
    permits: Permits,
}

/// Gets the result of a request.
type Fetch = Watch<Option<Fetched>>;

impl Default for Fetches {
    fn default() -> Fetches {
        Fetches { under_way: RefCell::default(), permits: Permits::new(FETCHES_PER_STORE) }
    }
}

impl Layer<'_> {
    /// Fetches `range` until `check` accepts the bytes.
    pub(super) async fn fetch(
        &self,
        range: Range<u64>,
        check: &dyn Fn(&Span) -> Result<(), LayerError>,
    ) -> Result<Span, StoreError> {
        let context = self.context;
        let bucket = context.caches.bucket.as_ref().filter(|_| !context.is_closed.get()).ok_or(StoreError::Closed)?;
        let numbers = chunks_of(&range);
        let (mut first, mut repeats) = (None, 0);
        for _ in 0..ATTEMPTS_MAX {
            let Some(chunks) = self.chunks(bucket, numbers.clone()).await? else { return Err(self.missing(bucket).await) };
            let span = span_of(&chunks, &range);
            let Err(error) = check_length(&span, &range).and_then(|()| check(&span)) else {
                context.note_intact(self.record, &range);
                return Ok(span);
            };
            count(&context.counters.bad_fetches, 1);
            context.caches.chunks.borrow_mut().remove_if(|(layer, number)| *layer == self.key() && numbers.contains(number));
            repeats += usize::from(first.get_or_insert_with(|| span.buf.to_vec())[..] == span.buf[..]);
            if repeats == ATTEMPTS_MAX {
                return Err(context.note_loss(bucket, self.record, Some((range.start, error))));
            }
        }
        Err(self.unreachable(bucket, "the store returns different wrong bytes each time".into()))
    }

    /// Like [`Layer::fetch`], for other cores than the first. That core only hands its chunks over. After an error, the caller repeats
    /// the read there, which deals with damage and loss.
    pub(super) async fn fetch_through(
        &self,
        main: StoreId,
        range: Range<u64>,
        check: &dyn Fn(&Span) -> Result<(), LayerError>,
    ) -> Result<Span, StoreError> {
        let (record, numbers) = (*self.record, chunks_of(&range));
        let hand_over = async move || {
            let context = main.here().ok_or(StoreError::Closed)?.layer_context().clone();
            let layer = Layer { context: &context, record: &record, access: &Access::default() };
            let is_plain =
                !context.is_closed.get() && !context.is_local(&record) && !context.lost.borrow().contains_key(&layer.key());
            let Some(bucket) = context.caches.bucket.as_ref().filter(|_| is_plain) else { return Ok(None) };
            layer.chunks(bucket, numbers).await
        };
        let path = || self.context.path(self.record);
        let chunks = cores::call(CoreId::FIRST, hand_over).await?.ok_or_else(|| StoreError::MissingLayer { path: path() })?;
        let span = span_of(&chunks, &range);
        check_length(&span, &range).and_then(|()| check(&span)).map_err(|source| StoreError::Layer { path: path(), source })?;
        Ok(span)
    }

    /// These chunks, up to the first one that is short.
    async fn chunks(&self, bucket: &Bucket, numbers: Range<u64>) -> Result<Option<Vec<Bytes>>, StoreError> {
        let mut chunks = Vec::new();
        for first in numbers.clone().step_by(FETCHES_PER_READ) {
            let some = try_join_all((first..numbers.end).take(FETCHES_PER_READ).map(|number| self.chunk(bucket, number)));
            let late = |_| self.unreachable(bucket, format!("no data within {} s", PATIENCE.as_secs()));
            for chunk in timeout(PATIENCE, some).await.map_err(late)?? {
                let Some(chunk) = chunk else { return Ok(None) };
                let is_short = chunk.len() as u64 != CHUNK_BYTES;
                chunks.push(chunk);
                if is_short {
                    return Ok(Some(chunks));
                }
            }
        }
        Ok(Some(chunks))
    }

    async fn chunk(&self, bucket: &Bucket, number: u64) -> Fetched {
        let (fetches, key, mut permit) = (&self.context.fetches, (self.key(), number), None);
        loop {
            if let Some(bytes) = self.context.caches.chunks.borrow_mut().get(key) {
                return Ok(Some(Bytes::clone(&bytes)));
            }
            let under_way = fetches.under_way.borrow().get(&key).cloned();
            let own = permit.take().filter(|_| under_way.is_none());
            let Some(fetch) = under_way.or_else(|| Some(self.begin_fetch(bucket.clone(), number, own?))) else {
                permit = Some(fetches.permits.take().await);
                continue;
            };
            if let (_, Some(fetched)) = fetch.changed(0).await {
                return fetched;
            }
        }
    }

    fn begin_fetch(&self, bucket: Bucket, number: u64, permit: Permit) -> Fetch {
        let (context, key, object) = (self.context.clone(), (self.key(), number), self.context.object(self.record));
        let range = number * CHUNK_BYTES..self.record.file_length.min((number + 1) * CHUNK_BYTES);
        let fetch = Fetch::new(None);
        context.fetches.under_way.borrow_mut().insert(key, fetch.clone());
        count(&context.counters.fetches, 1);
        let result = fetch.clone();
        drop(spawn(async move {
            let fetched = bucket.get_range(&object, range).await;
            if let Ok(Some(bytes)) = &fetched {
                context.caches.chunks.borrow_mut().insert(key, Rc::new(bytes.clone()), bytes.len());
            }
            context.fetches.under_way.borrow_mut().remove(&key);
            result.set(Some(fetched.map_err(|error| StoreError::Unreachable(Arc::new(error)))));
            drop(permit);
        }));
        fetch
    }

    /// The error for an object that does not exist. If an operator has put the file back, the next read uses that.
    async fn missing(&self, bucket: &Bucket) -> StoreError {
        let context = self.context;
        let is_settled = || matches!(context.residence.borrow().remote.get(&self.key()), Some(Remote::Settled { .. }));
        if is_settled() && fs::exists(context.path(self.record)).await.unwrap_or(false) && is_settled() {
            context.note_presence(self.record);
        }
        if context.is_local(self.record) && !context.is_damaged(self.record) {
            return self.unreachable(bucket, "the object is missing, but the file is back".into());
        }
        context.note_loss(bucket, self.record, None)
    }

    fn unreachable(&self, bucket: &Bucket, why: String) -> StoreError {
        StoreError::Unreachable(Arc::new(bucket.error("read", &self.context.object(self.record), Failure::Passing(why))))
    }
}

fn chunks_of(range: &Range<u64>) -> Range<u64> {
    range.start / CHUNK_BYTES..range.end.div_ceil(CHUNK_BYTES)
}

/// As much of `range` as its chunks have.
fn span_of(chunks: &[Bytes], range: &Range<u64>) -> Span {
    let (length, mut skipped) = ((range.end - range.start) as usize, (range.start % CHUNK_BYTES) as usize);
    let mut buf = IoBuf::with_capacity(length);
    for chunk in chunks {
        let bytes = chunk.get(std::mem::take(&mut skipped)..).unwrap_or_default();
        buf.extend_from_slice(&bytes[..bytes.len().min(length - buf.len())]);
    }
    Span { buf, start: range.start, is_fetched: true }
}

fn check_length(span: &Span, range: &Range<u64>) -> Result<(), LayerError> {
    let (needed, found) = (range.end - range.start, span.buf.len() as u64);
    if found < needed { Err(LayerError::Truncated { what: "layer", offset: range.start, needed, found }) } else { Ok(()) }
}

impl LayerContext {
    /// The key of a layer in the bucket.
    pub(super) fn object(&self, record: &LayerRecord) -> String {
        Item::layer(self.timeline.timeline, record).key(self.timeline.tenant)
    }

    /// Shows in the daemon's status that an object has `damage` at an offset, or else that it is missing.
    fn note_loss(&self, bucket: &Bucket, record: &LayerRecord, damage: Option<(u64, LayerError)>) -> StoreError {
        let (offset, error) = damage.unzip();
        // For a layer with a file, the scrub reports on both copies.
        if !self.is_local(record) {
            self.lost.borrow_mut().insert(self.key(record), (offset, self.caches.troubles.begin(Trouble::LOST_LAYER)));
        }
        let state = match (error, bucket.unknown_key(self.timeline.tenant)) {
            (None, _) => "missing".into(),
            (Some(_), Some(why)) => format!("unreadable, probably only because {why}"),
            (Some(error), None) => format!("damaged ({error})"),
        };
        let url = bucket.error("read", &self.object(record), Failure::NotFound).url;
        StoreError::LostLayer { path: self.path(record), url, state }
    }

    /// The layers whose objects are missing, or damaged at an offset.
    pub fn lost_among<'a>(&self, layers: impl Iterator<Item = &'a LayerRecord>) -> Vec<(LayerRecord, Option<u64>)> {
        let lost = self.lost.borrow();
        layers.filter_map(|layer| Some((*layer, lost.get(&self.key(layer))?.0))).take(lost.len()).collect()
    }

    /// Shows a loss that an earlier process has found. The object may have been repaired since, which is checked in the background,
    /// because a start must not wait for the bucket.
    pub fn recall_loss(self: &Rc<Self>, record: LayerRecord, offset: Option<u64>) {
        let (context, Some(bucket)) = (self.clone(), self.caches.bucket.clone()) else { return };
        self.lost.borrow_mut().insert(self.key(&record), (offset, self.caches.troubles.begin(Trouble::LOST_LAYER)));
        drop(spawn(async move {
            let (object, check) = (context.object(&record), async |bytes: Bytes| verify(&bytes, LayerName::of(&record)).await);
            match bucket.get_checked(&object, record.file_length, check).await {
                Ok(Some(Ok(()))) => drop(context.lost.borrow_mut().remove(&context.key(&record))),
                Ok(_) => warn!("{object} is still missing or damaged in the bucket"),
                Err(error) => warn!("{object} was missing or damaged, and cannot be checked again: {error}"),
            }
        }));
    }

    /// Notes that the whole object is intact.
    pub fn end_loss(&self, record: &LayerRecord) {
        self.lost.borrow_mut().remove(&self.key(record));
    }

    /// Ends the trouble of an object that was missing, or damaged within `range`.
    fn note_intact(&self, record: &LayerRecord, range: &Range<u64>) {
        let (mut lost, key) = (self.lost.borrow_mut(), self.key(record));
        if lost.get(&key).is_some_and(|(offset, _)| offset.is_none_or(|offset| range.contains(&offset))) {
            lost.remove(&key);
        }
    }
}
