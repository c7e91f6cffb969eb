//! Turns readings and runs into additions to the hours of branches. It has no I/O and no clock.
//!
//! A size is recorded as its changes. A change by `c` at time `t` adds `c * (b - t)` byte-seconds to the time up to `b`, so the sums
//! of `c` and of `c * t` give the exact figure for any period, whichever order the changes came in.

use super::calendar::HOUR;
use ironpage_agent_wire::Run;
use ironpage_storage_api::usage::{Reading, Readings};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// Larger figures can only come from damage, and would overflow the tables.
const BYTES_MAX: u64 = 1 << 50;
const RUN_SECONDS_MAX: u64 = 10 * 366 * 86_400;

/// A row of `usage_hours`, or what is added to it.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize)]
pub struct Hour {
    pub branch_id: String,
    pub hour: i64,
    pub compute_seconds: i64,
    pub wal_bytes: i64,
    pub data_change: i64,
    pub history_change: i64,
    pub data_delay: i64,
    pub history_delay: i64,
}

/// A row of `usage_timelines`.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Counted {
    pub id: String,
    pub branch_id: String,
    pub data_bytes: i64,
    pub history_bytes: i64,
    pub wal_bytes: i64,
    pub changed_at: i64,
    /// The [`Origin`] of its last reading.
    pub segment: String,
}

/// Where a reading comes from. As text it is `SEGMENT`, or `PAGESERVER/PLACEMENT/SEGMENT` in a cluster with a map.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Origin<'a> {
    pub pageserver: Option<u64>,
    pub placement: u16,
    pub segment: &'a str,
}

impl<'a> Origin<'a> {
    pub fn parse(text: &'a str) -> Origin<'a> {
        let mut parts = text.rsplit('/');
        let (segment, placement) = (parts.next().unwrap_or_default(), parts.next().and_then(|it| it.parse().ok()).unwrap_or(0));
        Origin { pageserver: parts.next().and_then(|it| it.parse().ok()), placement, segment }
    }

    pub fn text(self) -> String {
        self.pageserver.map_or(self.segment.into(), |pageserver| format!("{pageserver}/{}/{}", self.placement, self.segment))
    }

    /// Whether the tenant had moved on when the reading that is `counted` was taken.
    pub fn is_superseded_by(self, counted: Origin<'_>) -> bool {
        self.pageserver.is_some() && self.placement < counted.placement
    }

    /// Whether a census in this segment says that a timeline is gone. It says nothing of those on other pageservers.
    pub fn misses(self, counted: Origin<'_>) -> bool {
        self.segment != counted.segment && (self.pageserver.is_none() || self.pageserver == counted.pageserver)
    }
}

/// A timeline that ends on one pageserver may have moved, and has the size 0 until the reading of its new owner is counted. That
/// reading is taken before the end, and the oldest pages come first. So a collection goes on until its pages are newer than every end.
#[derive(Default)]
pub struct Handovers {
    last_end: Option<i64>,
}

impl Handovers {
    pub fn may_be_open_after(&mut self, page: &Readings) -> bool {
        let ends = page.readings.iter().filter(|it| page.pageserver.is_some() && (it.data_bytes, it.history_bytes) == (0, 0));
        self.last_end = self.last_end.max(ends.map(|it| it.time).max());
        // The clocks of two pageservers may show different seconds.
        page.readings.first().zip(self.last_end).is_some_and(|(first, end)| first.time <= end.saturating_add(1))
    }
}

pub struct Tally {
    /// The times that the facts can have. Others come from a wrong clock, and are moved into this range.
    plausible: RangeInclusive<i64>,
    hours: BTreeMap<(String, i64), Hour>,
}

/// The name of the branch in the storage. A restore leaves the old timeline under a longer name.
pub fn storage_name(name: &str) -> &str {
    ["-before-", "-archive-"].iter().find_map(|infix| Some(name.split_once(infix)?.0)).unwrap_or(name)
}

impl Tally {
    /// Everything up to `counted_until` is counted. A fact may still be somewhat older, because a change is dated by its beginning.
    pub fn new(counted_until: i64, now: i64) -> Tally {
        Tally { plausible: counted_until.min(now) - HOUR..=now, hours: BTreeMap::new() }
    }

    pub fn hours(&self) -> Vec<&Hour> {
        self.hours.values().collect()
    }

    /// Counts the difference between a reading and what is counted of its timeline, which belongs to `branch_id` from now on.
    pub fn add_reading(&mut self, counted: &mut Counted, reading: &Reading, branch_id: &str) {
        let time = self.plausible(reading.time);
        let wal_bytes = i64::try_from(reading.wal_bytes).unwrap_or(0);
        if wal_bytes > counted.wal_bytes {
            // WAL is only written before a timeline passes to a backup.
            let writer = if counted.branch_id.is_empty() { branch_id } else { &counted.branch_id };
            self.hour(writer, time).wal_bytes += wal_bytes - counted.wal_bytes;
            counted.wal_bytes = wal_bytes;
        }
        if counted.branch_id != branch_id {
            self.resize(counted, [0, 0], time);
            counted.branch_id = branch_id.into();
        }
        self.resize(counted, [reading.data_bytes, reading.history_bytes].map(|bytes| bytes.min(BYTES_MAX) as i64), time);
    }

    pub fn end_timeline(&mut self, counted: &mut Counted, time: i64) {
        self.resize(counted, [0, 0], self.plausible(time));
    }

    /// Counts the seconds of a run beyond the `counted` ones.
    pub fn add_run(&mut self, run: &Run, counted: u64, branch_id: &str) {
        let [counted, seconds] = [counted, run.seconds].map(|seconds| seconds.min(RUN_SECONDS_MAX) as i64);
        let length = (seconds - counted).max(0);
        let mut time = run.started_at.saturating_add(counted).max(*self.plausible.start()).min(self.plausible.end() - length);
        let end = time + length;
        while time < end {
            let next = end.min(time - time.rem_euclid(HOUR) + HOUR);
            self.hour(branch_id, time).compute_seconds += next - time;
            time = next;
        }
    }

    pub fn plausible(&self, time: i64) -> i64 {
        time.clamp(*self.plausible.start(), *self.plausible.end())
    }

    fn resize(&mut self, counted: &mut Counted, [data_bytes, history_bytes]: [i64; 2], time: i64) {
        let (data, history) = (data_bytes - counted.data_bytes, history_bytes - counted.history_bytes);
        if (data, history) == (0, 0) {
            return;
        }
        // Changes keep their order, so that no size is ever negative.
        let time = self.plausible(time.max(counted.changed_at));
        let (hour, delay) = (self.hour(&counted.branch_id, time), time.rem_euclid(HOUR));
        hour.data_change += data;
        hour.history_change += history;
        hour.data_delay = hour.data_delay.saturating_add(data * delay);
        hour.history_delay = hour.history_delay.saturating_add(history * delay);
        (counted.data_bytes, counted.history_bytes, counted.changed_at) = (data_bytes, history_bytes, time);
    }

    fn hour(&mut self, branch_id: &str, time: i64) -> &mut Hour {
        let hour = time - time.rem_euclid(HOUR);
        self.hours.entry((branch_id.into(), hour)).or_insert_with(|| Hour {
            branch_id: branch_id.into(),
            hour,
            ..Hour::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR: i64 = 365 * 24 * HOUR;

    fn reading(time: i64, data_bytes: u64, wal_bytes: u64) -> Reading {
        let (tenant_id, timeline, tenant, branch) = Default::default();
        Reading { time, tenant_id, timeline, tenant, branch, data_bytes, history_bytes: 0, wal_bytes, placement: 0 }
    }

    fn run(started_at: i64, seconds: u64) -> Run {
        let (id, tenant, branch) = Default::default();
        Run { id, tenant, branch, started_at, seconds, has_ended: false }
    }

    fn figures(tally: &Tally) -> Vec<(i64, [i64; 4])> {
        let figures = |it: &Hour| (it.hour / HOUR, [it.compute_seconds, it.wal_bytes, it.data_change, it.data_delay]);
        tally.hours().into_iter().map(figures).collect()
    }

    #[test]
    fn facts_that_come_again_count_once() {
        let (mut tally, mut counted) = (Tally::new(0, YEAR), Counted::default());
        for reading in [reading(10, 100, 7), reading(20, 300, 9), reading(10, 100, 7), reading(20, 300, 9)] {
            tally.add_reading(&mut counted, &reading, "b");
        }
        for (seconds, counted) in [(5, 0), (15, 5), (15, 15), (12, 15)] {
            tally.add_run(&run(HOUR - 10, seconds), counted, "b");
        }
        assert_eq!(figures(&tally), [(0, [10, 9, 300, 100 * 10 + 200 * 20]), (1, [5, 0, 0, 0])]);
    }

    #[test]
    fn a_collection_does_not_end_between_the_readings_of_an_old_and_a_new_owner() {
        let mut handovers = Handovers::default();
        let pages = [(1, 9, 100), (1, 10, 0), (3, 10, 5), (2, 11, 100), (2, 12, 100)].map(|(pageserver, time, bytes)| Readings {
            pageserver: Some(pageserver),
            readings: vec![reading(time, bytes, 0)],
            ..Readings::default()
        });
        assert_eq!(pages.map(|page| handovers.may_be_open_after(&page)), [false, true, true, true, false]);
        assert!(!handovers.may_be_open_after(&Readings::default()));
    }

    #[test]
    fn a_wrong_clock_moves_nothing_into_old_months_or_the_future() {
        let (mut tally, mut counted) = (Tally::new(YEAR, YEAR + 60), Counted::default());
        tally.add_reading(&mut counted, &reading(0, 100, 1), "b");
        tally.add_reading(&mut counted, &reading(2 * YEAR, 50, 3), "b");
        tally.add_run(&run(0, 20), 0, "b");
        tally.add_run(&run(i64::MAX, 30), 0, "b");
        assert_eq!(figures(&tally), [(8759, [20, 1, 100, 0]), (8760, [30, 2, -50, -50 * 60])]);
    }

    #[test]
    fn the_timelines_that_restores_leave_belong_to_their_branch() {
        let names = ["main", "main-before-20270101T000000-2", "br-k3x9q2w7hd-archive-0123456789abcdef"];
        assert_eq!(names.map(storage_name), ["main", "main", "br-k3x9q2w7hd"]);
    }
}
