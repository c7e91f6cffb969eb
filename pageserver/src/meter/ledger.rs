//! Decides which lines the meter's log gets. It has no I/O and no clock. Times are seconds since 1970 UTC.

use crate::layers::{LayerSet, bytes_of};
use ironpage_layout::{TenantId, TimelineId};
use ironpage_storage_api::text;
use ironpage_storage_api::usage::Reading;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

/// While the log cannot be written, older lines than these are dropped. The next census has the present state anyway.
const PENDING_MAX: usize = 100_000;

pub type Name = (TenantId, TimelineId);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Line {
    Reading(Reading),
    /// A manifest with other sizes is about to be written. This holds until the timeline's next reading.
    Announcement {
        time: i64,
        #[serde(with = "text")]
        tenant_id: TenantId,
        #[serde(with = "text")]
        timeline: TimelineId,
    },
    /// Every timeline has a reading above this line, in the same segment.
    Census {
        time: i64,
    },
}

/// The bytes of a timeline's own layers, whether they are on the disk or only in the bucket.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Sizes {
    pub data_bytes: u64,
    pub history_bytes: u64,
}

impl Sizes {
    pub fn of(layers: &LayerSet) -> Sizes {
        let history_bytes = bytes_of(layers.slots().values().flat_map(|slot| &slot.history));
        Sizes { data_bytes: layers.bytes() - history_bytes, history_bytes }
    }

    fn in_reading(reading: &Reading) -> Sizes {
        Sizes { data_bytes: reading.data_bytes, history_bytes: reading.history_bytes }
    }
}

/// A timeline as the metadata and ingest show it.
pub struct Seen<'a> {
    pub name: Name,
    pub tenant: &'a str,
    pub branch: &'a str,
    /// `None` if the branch is being deleted.
    pub created_at: Option<i64>,
    pub wal_bytes: u64,
    pub placement: u16,
}

impl Seen<'_> {
    fn reading(&self, Sizes { data_bytes, history_bytes }: Sizes, time: i64) -> Reading {
        let ((tenant_id, timeline), tenant, branch) = (self.name, self.tenant.into(), self.branch.into());
        let (wal_bytes, placement) = (self.wal_bytes, self.placement);
        Reading { time, tenant_id, timeline, tenant, branch, data_bytes, history_bytes, wal_bytes, placement }
    }
}

#[derive(Default)]
pub struct Ledger {
    timelines: BTreeMap<Name, Entry>,
    pending: VecDeque<Line>,
}

struct Entry {
    last: Reading,
    announced_at: Option<i64>,
}

impl Entry {
    fn announcement(&self) -> Option<Line> {
        Some(Line::Announcement { time: self.announced_at?, tenant_id: self.last.tenant_id, timeline: self.last.timeline })
    }
}

impl Ledger {
    /// The state at the end of a segment.
    pub fn of(lines: Vec<Line>) -> Ledger {
        let mut ledger = Ledger::default();
        for line in lines {
            match line {
                Line::Reading(reading) => ledger.record(reading, None),
                Line::Announcement { time, tenant_id, timeline } => {
                    ledger.timelines.entry((tenant_id, timeline)).and_modify(|entry| entry.announced_at = Some(time));
                }
                Line::Census { .. } => {}
            }
        }
        ledger.pending.clear();
        ledger
    }

    /// The ledger of a new process. Whatever the last one has changed but not recorded counts from when it happened.
    pub fn resume(mut last: Option<Ledger>, present: Vec<(Seen<'_>, Sizes)>, now: i64) -> Ledger {
        let mut readings = Vec::new();
        for (seen, sizes) in &present {
            let since = last.as_mut().and_then(|last| match last.timelines.remove(&seen.name) {
                Some(entry) => entry.announced_at,
                None => seen.created_at,
            });
            readings.push(seen.reading(*sizes, since.map_or(now, |since| since.min(now))));
        }
        let gone = last.into_iter().flat_map(|last| last.timelines.into_values());
        readings.extend(gone.map(|entry| Reading { time: now, data_bytes: 0, history_bytes: 0, ..entry.last }));
        readings.sort_by_key(|reading| reading.time);
        let mut ledger = Ledger::default();
        readings.into_iter().for_each(|reading| ledger.record(reading, None));
        // The census repeats all others.
        ledger.pending.retain(|line| matches!(line, Line::Reading(reading) if reading.time < now || is_last(reading)));
        ledger
    }

    /// Records a new timeline, a new name or placement, and more WAL.
    pub fn see(&mut self, seen: &Seen<'_>, sizes: impl FnOnce() -> Sizes, time: i64) {
        match (self.timelines.get(&seen.name), seen.created_at) {
            (Some(Entry { last, announced_at }), _) => {
                let is_same = (seen.tenant, seen.branch, seen.placement) == (&last.tenant, &last.branch, last.placement);
                if seen.wal_bytes > last.wal_bytes || !is_same {
                    self.record(seen.reading(Sizes::in_reading(last), time), *announced_at);
                }
            }
            (None, Some(created_at)) => self.record(seen.reading(sizes(), created_at.min(time)), None),
            // Its last reading is recorded, and its files are about to go.
            (None, None) => {}
        }
    }

    /// Returns whether there is anything to announce.
    pub fn announce(&mut self, name: Name, sizes: Sizes, now: i64) -> bool {
        let Some(entry) = self.timelines.get_mut(&name).filter(|entry| Sizes::in_reading(&entry.last) != sizes) else {
            return false;
        };
        entry.announced_at = Some(now);
        let announcement = entry.announcement();
        self.queue(announcement);
        true
    }

    pub fn publish(&mut self, name: Name, sizes @ Sizes { data_bytes, history_bytes }: Sizes, now: i64) {
        if let Some(Entry { last, announced_at }) = self.timelines.get(&name)
            && (announced_at.is_some() || Sizes::in_reading(last) != sizes)
        {
            self.record(Reading { time: announced_at.unwrap_or(now), data_bytes, history_bytes, ..last.clone() }, None);
        }
    }

    pub fn end(&mut self, name: Name, now: i64) {
        if let Some(entry) = self.timelines.remove(&name) {
            self.record(Reading { time: now, data_bytes: 0, history_bytes: 0, ..entry.last }, None);
        }
    }

    /// The lines with which a segment can be understood without the earlier ones.
    pub fn census(&self, time: i64) -> Vec<Line> {
        let lines = |entry: &Entry| [Some(Line::Reading(Reading { time, ..entry.last.clone() })), entry.announcement()];
        self.timelines.values().flat_map(lines).flatten().chain([Line::Census { time }]).collect()
    }

    pub fn take_pending(&mut self) -> VecDeque<Line> {
        std::mem::take(&mut self.pending)
    }

    /// Takes back lines that could not be written.
    pub fn put_back(&mut self, lines: VecDeque<Line>) {
        let newer = std::mem::replace(&mut self.pending, lines);
        self.queue(newer);
    }

    fn record(&mut self, reading: Reading, announced_at: Option<i64>) {
        let (name, entry) = ((reading.tenant_id, reading.timeline), Entry { last: reading.clone(), announced_at });
        self.queue([Line::Reading(reading)].into_iter().chain(entry.announcement()));
        if is_last(&entry.last) {
            self.timelines.remove(&name);
        } else {
            self.timelines.insert(name, entry);
        }
    }

    fn queue(&mut self, lines: impl IntoIterator<Item = Line>) {
        self.pending.extend(lines);
        self.pending.drain(..self.pending.len().saturating_sub(PENDING_MAX));
    }
}

/// Every timeline has at least the layer with its first mark.
fn is_last(reading: &Reading) -> bool {
    Sizes::in_reading(reading) == Sizes::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: Name = (TenantId([1; 16]), TimelineId([2; 16]));

    fn seen(wal_bytes: u64) -> Seen<'static> {
        Seen { name: NAME, tenant: "t", branch: "b", created_at: Some(10), wal_bytes, placement: 0 }
    }

    fn sizes(data_bytes: u64) -> Sizes {
        Sizes { data_bytes, history_bytes: 0 }
    }

    /// The time and the size of the first reading after a restart at 500.
    fn first_after_restart(mut ledger: Ledger, stored: Option<u64>) -> (i64, u64) {
        let last = Ledger::of(ledger.take_pending().into());
        let mut ledger = Ledger::resume(Some(last), stored.map(|bytes| (seen(0), sizes(bytes))).into_iter().collect(), 500);
        match ledger.take_pending().into_iter().chain(ledger.census(500)).next() {
            Some(Line::Reading(reading)) => (reading.time, reading.data_bytes),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_restart_dates_what_the_last_process_did_not_record() {
        let known = || {
            let mut ledger = Ledger::default();
            ledger.see(&seen(0), || sizes(1), 11);
            ledger
        };
        assert_eq!(first_after_restart(Ledger::default(), Some(1)), (10, 1));
        assert_eq!(first_after_restart(known(), Some(1)), (500, 1));
        assert_eq!(first_after_restart(known(), None), (500, 0));
        let mut ledger = known();
        assert!(!ledger.announce(NAME, sizes(1), 19) && ledger.announce(NAME, sizes(2), 20));
        ledger.see(&seen(64), || unreachable!(), 21);
        assert_eq!(first_after_restart(ledger, Some(2)), (20, 2), "a reading of WAL has hidden the announcement");
    }

    #[test]
    fn lines_that_cannot_be_written_take_bounded_memory() {
        let mut ledger = Ledger::default();
        (0..PENDING_MAX as u64 + 10).for_each(|wal_bytes| ledger.see(&seen(wal_bytes), || sizes(1), 11));
        let lines = ledger.take_pending();
        ledger.end(NAME, 12);
        ledger.put_back(lines);
        assert_eq!(ledger.pending.len(), PENDING_MAX);
        assert!(matches!(ledger.pending.back(), Some(Line::Reading(reading)) if is_last(reading)));
    }
}
