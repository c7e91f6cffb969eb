//! Sends new versions to the cores that hold their keys, each batch with the position that it reaches.
//!
//! A core that gets no values hears of no position either, so a commit does not wake it. It asks when a read needs a later one.

use super::super::{Placement, State, Store};
use super::Part;
use crate::planted::planted;
use ironpage_io::cores::{self, CoreId};
use ironpage_layout::{Key, KeyKind, Lsn, Value};

/// A batch of this size is sent even if its record is not complete.
const BATCH_BYTES: usize = 64 << 10;

/// Encoded values, in the order in which they were put.
#[derive(Default)]
pub(super) struct Batch {
    /// Each with the end of its value in `bytes`.
    entries: Vec<(Key, Lsn, usize)>,
    bytes: Vec<u8>,
}

impl Batch {
    fn push(&mut self, key: Key, lsn: Lsn, encode: impl FnOnce(&mut Vec<u8>)) {
        encode(&mut self.bytes);
        self.entries.push((key, lsn, self.bytes.len()));
    }

    fn values(&self) -> impl Iterator<Item = (Key, Lsn, &[u8])> {
        self.entries.iter().scan(0, |start, &(key, lsn, end)| Some((key, lsn, &self.bytes[std::mem::replace(start, end)..end])))
    }

    /// This is also about what the values take in a memory layer.
    fn size(&self) -> usize {
        size_of_val(&self.entries[..]) + self.bytes.len()
    }
}

/// The values of some records, sorted by the cores that hold their keys. Any core may fill this.
pub struct Routed {
    placement: Placement,
    /// The pages for each of the placement's cores.
    pages: Vec<Batch>,
    others: Batch,
    size: usize,
}

impl Routed {
    pub fn new(placement: Placement) -> Routed {
        Routed { placement, pages: placement.cores().map(|_| Batch::default()).collect(), others: Batch::default(), size: 0 }
    }

    /// Like [`Store::put`].
    pub fn put(&mut self, key: Key, lsn: Lsn, value: &Value<'_>) {
        let number = self.placement.number_of(key).map(|number| number + usize::from(is_misrouted(lsn)));
        let batch = number.map_or(&mut self.others, |number| &mut self.pages[number % self.placement.count()]);
        let before = batch.size();
        batch.push(key, lsn, |out| value.encode(out));
        self.size += batch.size() - before;
    }

    /// Bytes of all values.
    pub fn size(&self) -> usize {
        self.size
    }
}

fn is_misrouted(lsn: Lsn) -> bool {
    planted("value-to-the-wrong-core") && lsn.0 % 1009 < 16
}

impl Part {
    fn push(&mut self, key: Key, lsn: Lsn, value: &[u8]) {
        if self.pending.is_empty() {
            self.pending.push(Batch::default());
        }
        let Some(batch) = self.pending.last_mut() else { unreachable!("one was just added") };
        let before = batch.size();
        batch.push(key, lsn, |out| out.extend_from_slice(value));
        self.open_bytes += if key.kind == KeyKind::Page { batch.size() - before } else { 0 };
    }
}

impl State {
    /// Adds an encoded value to the open layer, or to the next batch for the core that holds its key.
    pub(in crate::store) fn put(&mut self, key: Key, lsn: Lsn, value: &[u8]) {
        assert!(lsn >= self.last_record_lsn, "{key} put at {lsn}, behind the last record {}", self.last_record_lsn);
        self.put_lsn_max = self.put_lsn_max.max(lsn);
        let holder = self.placement.holder_of(key);
        if holder != CoreId::FIRST {
            return self.part(holder).push(key, lsn, value);
        }
        self.open.insert(key, lsn, value);
        if matches!(key.kind, KeyKind::RelSize | KeyKind::RelCuts) {
            self.forks.see(key, lsn, value);
            self.parts.iter_mut().for_each(|part| part.push(key, lsn, value));
        }
    }

    fn part(&mut self, core: CoreId) -> &mut Part {
        self.parts.iter_mut().find(|part| part.core == core).expect("each core of the placement has a part")
    }

    pub(in crate::store) fn has_full_batch(&self) -> bool {
        self.parts.iter().any(|part| part.pending.last().is_some_and(|batch| batch.size() >= BATCH_BYTES))
    }
}

impl Store {
    /// Puts the values of whole records, and perhaps some of the next. [`Store::set_last_record`] must follow.
    pub fn put_routed(&self, routed: Routed) {
        let state = &mut *self.inner.state.borrow_mut();
        routed.others.values().for_each(|(key, lsn, value)| state.put(key, lsn, value));
        for (core, batch) in routed.placement.cores().zip(routed.pages) {
            let Some((first, last)) = batch.entries.first().zip(batch.entries.last()) else { continue };
            assert!(first.1 >= state.last_record_lsn, "{} put at {}, behind {}", first.0, first.1, state.last_record_lsn);
            state.put_lsn_max = state.put_lsn_max.max(last.1);
            if routed.placement != state.placement {
                batch.values().for_each(|(key, lsn, value)| state.put(key, lsn, value));
            } else if core == CoreId::FIRST {
                batch.values().for_each(|(key, lsn, value)| state.open.insert(key, lsn, value));
            } else {
                state.part(core).open_bytes += batch.size();
                state.part(core).pending.push(batch);
            }
        }
        if routed.size > 0 {
            self.begin_to_age(state);
        }
    }

    /// Sends the values that were put so far. Call this before any client learns of the last record.
    pub fn send_values(&self) {
        let state = &mut *self.inner.state.borrow_mut();
        for part in state.parts.iter_mut().filter(|part| !part.pending.is_empty()) {
            self.send(part, state.last_record_lsn);
        }
    }

    /// Brings the parts of this store and of its bases on `core` up to their last records. Does nothing if there are none.
    pub fn send_position(&self, core: CoreId) {
        if self.is_part() {
            return;
        }
        for store in self.with_bases() {
            let state = &mut *store.inner.state.borrow_mut();
            let last = state.last_record_lsn;
            let is_behind = |part: &&mut Part| part.core == core && (part.sent_lsn < last || !part.pending.is_empty());
            state.parts.iter_mut().filter(is_behind).for_each(|part| store.send(part, last));
        }
    }

    fn send(&self, part: &mut Part, last: Lsn) {
        let (id, batches) = (self.id(), std::mem::take(&mut part.pending));
        part.sent_lsn = last;
        let bytes = batches.iter().map(Batch::size).sum();
        cores::post(part.core, bytes, move || id.here().map_or((), |part| part.receive(&batches, last)));
        cores::send_now(part.core);
    }

    /// Waits until the queues to all parts have room.
    pub(in crate::store) async fn wait_for_queues(&self) {
        self.send_values();
        for core in self.part_cores() {
            cores::room(core).await;
        }
    }

    fn receive(&self, batches: &[Batch], last: Lsn) {
        let before = self.inner.state.borrow().open.bytes();
        {
            let state = &mut *self.inner.state.borrow_mut();
            for (key, lsn, value) in batches.iter().flat_map(Batch::values) {
                match key.kind {
                    KeyKind::Page => state.open.insert(key, lsn, value),
                    _ => state.forks.see(key, lsn, value),
                }
            }
            state.last_record_lsn = last;
        }
        self.report_memory(before);
    }

    /// Tells the main store how large this part's open layer is, if it no longer has `before` bytes. Layers grow in large steps.
    pub(in crate::store) fn report_memory(&self, before: usize) {
        let (core, state) = (self.inner.core, self.inner.state.borrow());
        let (freezes, bytes) = (state.freezes, state.open.bytes());
        if bytes != before {
            self.tell_main(move |main| {
                let mut state = main.inner.state.borrow_mut();
                if state.freezes == freezes {
                    state.part(core).open_bytes = bytes.max(state.part(core).open_bytes);
                    drop(state);
                    main.limit_memory();
                }
            });
        }
    }
}
