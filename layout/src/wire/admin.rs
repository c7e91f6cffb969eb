//! Administration of both daemons, over `Admin` connections.

use super::{WireError, cut, payload};
use crate::id::{NodeId, TenantId, Term, TimelineId};
use crate::lsn::{Lsn, WAL_SEGMENT_SIZE};
use zerocopy::little_endian::{U32, U64};

/// Length limit for branch names in bytes: the same as Postgres's for names (NAMEDATALEN - 1).
pub const MAX_NAME: usize = 63;
/// Most timelines that one `StatusReply` describes, so that it fits a frame.
const MAX_STATUS_TIMELINES: usize = 4096;
/// Most bytes of a timeline's `stopped` reason in a `StatusReply`, so that it fits a frame.
const MAX_STOPPED: usize = 600;
/// Most troubles in a `StatusReply`, for the same reason.
const MAX_TROUBLES: usize = 16;
/// Counter in a `StatusReply` that does not describe all timelines: the number of those left out.
pub const TIMELINES_LEFT_OUT: &str = "timelines_left_out";
/// Counters in a safekeeper's `StatusReply` that describe the file system of its directory.
pub const DISK_FREE_BYTES: &str = "disk_free_bytes";
pub const DISK_TOTAL_BYTES: &str = "disk_total_bytes";
/// The counter with the port at which a daemon serves `/metrics`.
pub const HTTP_PORT: &str = "http_port";

payload! {
    RawTimelineCreate, 80 {
        tenant: [u8; 16],
        timeline: [u8; 16],
        start_lsn: U64,
        prev_record_lsn: U64,
        system_id: U64,
        postgres_version: U32,
        name_length: U32,
        readable_lsn: U64,
        kind: U32,
        prefix_length: U32,
    }
}

/// `TimelineCreate::kind` of an ordinary branch.
pub const KIND_BRANCH: u32 = 0;
/// `TimelineCreate::kind` of a branch that follows a foreign Postgres server.
pub const KIND_FOLLOW: u32 = 3;

/// Creates a timeline. Repeating the request with the same properties succeeds; with other properties it fails with `Exists`. The
/// name is only a label and may differ in a repeat.
///
/// To a safekeeper, the sender then sends the last `prefix_length` bytes of WAL before `start_lsn` in `TimelinePrefix` frames, or
/// none if it is 0. The timeline exists once the safekeeper has answered the last of these frames with `TimelineCreated`. To a
/// pageserver, `prefix_length` is 0, and the sender continues with `ImportItem` frames and an `ImportEnd`. The timeline exists
/// once the pageserver has answered `ImportEnd` with `TimelineCreated`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TimelineCreate {
    pub tenant: TenantId,
    pub timeline: TimelineId,
    pub start_lsn: Lsn,
    /// Start of the record that ends at `start_lsn`.
    pub prev_record_lsn: Lsn,
    pub system_id: u64,
    /// PG_VERSION_NUM.
    pub postgres_version: u32,
    /// Name of the branch.
    pub name: String,
    /// For the pageserver: nothing below this LSN can be read or branched from, because a base backup copies pages at different
    /// moments until its end. 0 stands for `start_lsn`; otherwise at least `start_lsn`.
    pub readable_lsn: Lsn,
    /// For the pageserver: the kind of the new branch, `KIND_BRANCH` or `KIND_FOLLOW`.
    pub kind: u32,
    /// For a safekeeper: bytes of WAL that follow. They begin at a WAL page boundary in the segment of `start_lsn` and end at
    /// `start_lsn`. The part of the segment before them reads as zeros.
    pub prefix_length: u32,
}

/// Longest prefix of WAL that a timeline can get: less than a segment.
pub const MAX_PREFIX: u32 = WAL_SEGMENT_SIZE as u32 - 1;

impl TimelineCreate {
    pub fn encode(&self, out: &mut Vec<u8>) {
        RawTimelineCreate {
            tenant: self.tenant.0,
            timeline: self.timeline.0,
            start_lsn: U64::new(self.start_lsn.0),
            prev_record_lsn: U64::new(self.prev_record_lsn.0),
            system_id: U64::new(self.system_id),
            postgres_version: U32::new(self.postgres_version),
            name_length: U32::new(self.name.len() as u32),
            readable_lsn: U64::new(self.readable_lsn.0),
            kind: U32::new(self.kind),
            prefix_length: U32::new(self.prefix_length),
        }
        .encode(out);
        out.extend_from_slice(self.name.as_bytes());
    }

    pub fn decode(payload: &[u8]) -> Result<TimelineCreate, WireError> {
        let bad = |why| WireError::BadPayload { what: "TimelineCreate", why };
        let (raw, name) = RawTimelineCreate::decode_prefix(payload)?;
        if name.is_empty() || name.len() > MAX_NAME || name.len() != raw.name_length.get() as usize {
            return Err(bad("the name is empty, over 63 bytes, or not of the length given"));
        }
        if raw.prefix_length.get() > MAX_PREFIX {
            return Err(bad("the WAL prefix is longer than a segment"));
        }
        if raw.readable_lsn.get() != 0 && raw.readable_lsn.get() < raw.start_lsn.get() {
            return Err(bad("it is readable before it starts"));
        }
        if ![KIND_BRANCH, KIND_FOLLOW].contains(&raw.kind.get()) {
            return Err(bad("unknown kind of branch"));
        }
        Ok(TimelineCreate {
            tenant: TenantId(raw.tenant),
            timeline: TimelineId(raw.timeline),
            start_lsn: Lsn(raw.start_lsn.get()),
            prev_record_lsn: Lsn(raw.prev_record_lsn.get()),
            system_id: raw.system_id.get(),
            postgres_version: raw.postgres_version.get(),
            name: std::str::from_utf8(name).map_err(|_| bad("the name is not UTF-8"))?.to_string(),
            readable_lsn: Lsn(raw.readable_lsn.get()),
            kind: raw.kind.get(),
            prefix_length: raw.prefix_length.get(),
        })
    }
}

payload! {
    /// WAL of a new timeline's prefix, from `begin_lsn` on, follows: at most `MAX_WAL_CHUNK` bytes. The frames come in order and
    /// without gaps.
    TimelinePrefix, 8 { begin_lsn: U64 }
}

payload! {
    /// The timeline is durable on this node. Nothing follows.
    TimelineCreated, 8 { reserved: U64 }
}

payload! {
    /// Removes a timeline from a safekeeper. Succeeds if the timeline does not exist. Nothing follows.
    TimelineDelete, 32 { tenant: [u8; 16], timeline: [u8; 16] }
}

payload! {
    /// The timeline is gone, and stays gone after a crash. Nothing follows.
    TimelineDeleted, 8 { reserved: U64 }
}

payload! {
    /// Allows a safekeeper to delete the segments that end at or before `before`, because the bucket has their data. Nothing
    /// follows.
    TimelineTrim, 40 { tenant: [u8; 16], timeline: [u8; 16], before: U64 }
}

payload! {
    /// Where the safekeeper's WAL begins now. It may have kept more than it was allowed to delete. Nothing follows.
    TimelineTrimmed, 8 { wal_begin: U64 }
}

payload! {
    /// Ends an import. The pageserver answers with `TimelineCreated` once everything is durable. If the connection breaks before
    /// that answer, the import goes on. To wait for its end, repeat `TimelineCreate` and `ImportEnd` without the items. If no
    /// import is under way then, the pageserver refuses the repeat as incomplete.
    ImportEnd, 16 {
        /// Number of items sent.
        items: U64,
        /// As in `TimelineCreate`, for senders that learn it only when their base backup ends. The greater of the two values
        /// counts.
        readable_lsn: U64,
    }
}

payload! {
    /// Asks for the state of a daemon. The answer is a `StatusReply`.
    Status, 8 { without_timelines: U64 }
}

impl Status {
    pub const ALL: Status = Status { without_timelines: U64::ZERO };
    /// Spares a safekeeper the reading of all its control files. Other daemons, and earlier releases, answer as for `ALL`.
    pub const WITHOUT_TIMELINES: Status = Status { without_timelines: U64::new(1) };
    /// Asks a safekeeper only for the timelines that it has loaded, which reads no file. Earlier releases answer as for `ALL`.
    pub const OF_LOADED: Status = Status { without_timelines: U64::new(2) };
}

/// The state of a daemon, as UTF-8 text with one line of `key=value` fields per timeline and counter group. New fields need no
/// new layout. Spaces separate fields, so values have no spaces.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StatusReply {
    pub node: NodeId,
    /// On the wire, only the first 4096; the counter `TIMELINES_LEFT_OUT` gives the number of the others.
    pub timelines: Vec<TimelineStatus>,
    /// Process-wide counters by name.
    pub counters: Vec<(String, u64)>,
    /// What keeps the daemon from its work now, at most 16.
    pub troubles: Vec<Trouble>,
}

/// Something that keeps a daemon from its work, and that somebody may have to put right.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Trouble {
    /// A few words, such as `disk full`: "... since 14:02" can stand behind them.
    pub what: String,
    /// When it began, in seconds of Unix time.
    pub since: u64,
}

impl Trouble {
    /// The pageserver has so little free space that it drops history early.
    pub const LOW_DISK: &str = "disk running low";
    /// The pageserver has read bytes of a layer file that fail their checks.
    pub const DAMAGED_LAYER: &str = "a layer file is damaged";
    /// The pageserver has little free space, and the bucket has not confirmed enough layers to make more by eviction.
    pub const NOTHING_TO_EVICT: &str = "disk running low, and no layer can be evicted";
    /// Endpoints write as fast as the pageserver's limit allows.
    pub const WRITES_LIMITED: &str = "slows writers down, because a disk is filling with data that waits for the bucket";
    /// The pageserver has no file of a layer, and the bucket no intact object.
    pub const LOST_LAYER: &str = "a layer is missing or damaged in the bucket";
    /// The scrub has found a damaged file, and no good copy so far.
    pub const UNREPAIRED: &str = "has damaged data that the scrub could not repair";
    /// Collection or compaction needs a layer that only the bucket has, and the bucket fails.
    pub const WAITS_FOR_BUCKET: &str = "compaction waits for the bucket";
}

/// A timeline as one daemon sees it. Fields that do not apply to that daemon are 0.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TimelineStatus {
    pub tenant: TenantId,
    pub timeline: TimelineId,
    pub name: String,
    pub term: Term,
    /// Safekeeper: end of flushed WAL.
    pub flush_lsn: Lsn,
    /// Safekeeper: end of committed WAL.
    pub commit_lsn: Lsn,
    /// Pageserver: end of the last record ingested.
    pub last_record_lsn: Lsn,
    /// Pageserver: layer files hold everything before this LSN.
    pub disk_consistent_lsn: Lsn,
    /// Pageserver: size of all relations in bytes at `last_record_lsn`.
    pub logical_size: u64,
    /// Why the timeline stopped; empty if it runs. It may contain spaces, because it is the last field of its line.
    pub stopped: String,
}

impl StatusReply {
    pub fn encode(&self, out: &mut Vec<u8>) {
        use std::fmt::Write;
        let mut text = format!("node={}\n", self.node);
        for t in self.timelines.iter().take(MAX_STATUS_TIMELINES) {
            let _ = writeln!(
                text,
                "timeline={} tenant={} name={} term={} flush_lsn={} commit_lsn={} last_record_lsn={} disk_consistent_lsn={} logical_size={} stopped={}",
                t.timeline,
                t.tenant,
                t.name,
                t.term,
                t.flush_lsn,
                t.commit_lsn,
                t.last_record_lsn,
                t.disk_consistent_lsn,
                t.logical_size,
                cut(&t.stopped, MAX_STOPPED).replace('\n', " ")
            );
        }
        if let Some(left_out @ 1..) = self.timelines.len().checked_sub(MAX_STATUS_TIMELINES) {
            let _ = writeln!(text, "counter={TIMELINES_LEFT_OUT} value={left_out}");
        }
        for (name, value) in &self.counters {
            let _ = writeln!(text, "counter={name} value={value}");
        }
        for trouble in self.troubles.iter().take(MAX_TROUBLES) {
            // Older programs pass over such a line: they know that what stands behind `stopped=` may have spaces.
            let what = cut(&trouble.what, MAX_STOPPED).replace('\n', " ");
            let _ = writeln!(text, "trouble_since={} stopped={what}", trouble.since);
        }
        out.extend_from_slice(text.as_bytes());
    }

    pub fn decode(payload: &[u8]) -> Result<StatusReply, WireError> {
        let bad = |why| WireError::BadPayload { what: "StatusReply", why };
        let text = std::str::from_utf8(payload).map_err(|_| bad("not UTF-8"))?;
        let mut reply = StatusReply { node: NodeId(0), timelines: Vec::new(), counters: Vec::new(), troubles: Vec::new() };
        for line in text.lines() {
            let mut timeline = TimelineStatus::default();
            let mut counter = (String::new(), 0);
            let (line, stopped) = line.split_once(" stopped=").unwrap_or((line, ""));
            for field in line.split(' ') {
                let (key, value) = field.split_once('=').ok_or(bad("a field without '='"))?;
                let number = || value.parse::<u64>().map_err(|_| bad("not a number"));
                let lsn = || value.parse::<Lsn>().map_err(|_| bad("not an LSN"));
                match key {
                    "node" => reply.node = NodeId(number()?),
                    "timeline" => timeline.timeline = value.parse().map_err(|_| bad("not a timeline id"))?,
                    "tenant" => timeline.tenant = value.parse().map_err(|_| bad("not a tenant id"))?,
                    "name" => timeline.name = value.to_string(),
                    "term" => timeline.term = Term(number()?),
                    "flush_lsn" => timeline.flush_lsn = lsn()?,
                    "commit_lsn" => timeline.commit_lsn = lsn()?,
                    "last_record_lsn" => timeline.last_record_lsn = lsn()?,
                    "disk_consistent_lsn" => timeline.disk_consistent_lsn = lsn()?,
                    "logical_size" => timeline.logical_size = number()?,
                    "counter" => counter.0 = value.to_string(),
                    "value" => counter.1 = number()?,
                    "trouble_since" => reply.troubles.push(Trouble { what: stopped.to_string(), since: number()? }),
                    _ => {}
                }
            }
            if line.starts_with("timeline=") {
                timeline.stopped = stopped.to_string();
                reply.timelines.push(timeline);
            } else if line.starts_with("counter=") {
                reply.counters.push(counter);
            }
        }
        Ok(reply)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Kind, encode_frame, split_frame};
    use super::*;

    #[test]
    fn creates_and_states_round_trip() {
        let create = TimelineCreate {
            tenant: TenantId([1; 16]),
            timeline: TimelineId([2; 16]),
            start_lsn: Lsn(0x1000028),
            prev_record_lsn: Lsn(0x1000000),
            system_id: 9,
            postgres_version: 150020,
            name: "main".into(),
            readable_lsn: Lsn(0x1000100),
            kind: 3,
            prefix_length: MAX_PREFIX,
        };
        let mut bytes = Vec::new();
        create.encode(&mut bytes);
        assert_eq!(TimelineCreate::decode(&bytes), Ok(create.clone()));
        let mut longer = Vec::new();
        TimelineCreate { prefix_length: MAX_PREFIX + 1, ..create }.encode(&mut longer);
        assert!(TimelineCreate::decode(&longer).is_err(), "more WAL than a segment holds");
        assert!(TimelineCreate::decode(&bytes[..bytes.len() - 1]).is_err());

        let timeline = TimelineStatus {
            timeline: TimelineId([2; 16]),
            name: "main".into(),
            term: Term(3),
            last_record_lsn: Lsn(77),
            stopped: "record of rmgr 99 at 0/1".into(),
            ..TimelineStatus::default()
        };
        let reply = StatusReply {
            node: NodeId(4),
            timelines: vec![timeline],
            counters: vec![("getpages".into(), 12)],
            troubles: vec![Trouble { what: "disk full".into(), since: 1_766_412_120 }],
        };
        bytes.clear();
        reply.encode(&mut bytes);
        assert_eq!(StatusReply::decode(&bytes), Ok(reply));
        // Programs from before there were troubles want `key=value` up to `stopped=`, and pass over keys that they do not know.
        assert!(bytes.ends_with(b"\ntrouble_since=1766412120 stopped=disk full\n"));
    }

    /// The reply must fit a frame, however many timelines there are and however long their errors: encoding a larger frame
    /// panics, which would end the daemon.
    #[test]
    fn the_state_of_any_number_of_timelines_fits_a_frame_and_says_what_it_lacks() {
        let timeline = TimelineStatus {
            name: "n".repeat(MAX_NAME),
            term: Term(u64::MAX),
            flush_lsn: Lsn::MAX,
            commit_lsn: Lsn::MAX,
            last_record_lsn: Lsn::MAX,
            disk_consistent_lsn: Lsn::MAX,
            logical_size: u64::MAX,
            stopped: "ä".repeat(2000),
            ..TimelineStatus::default()
        };
        let counters: Vec<_> = (0..1000).map(|number| (format!("counter_of_a_long_name_{number}"), u64::MAX)).collect();
        let troubles = vec![Trouble { what: "ü".repeat(2000), since: u64::MAX }; 1000];
        let reply = StatusReply { node: NodeId(4), timelines: vec![timeline; 100_000], counters: counters.clone(), troubles };
        let mut frame = Vec::new();
        encode_frame(&mut frame, Kind::StatusReply, 1, Term(0), |out| reply.encode(out));
        let (_, payload, _) = split_frame(&frame).unwrap().unwrap();
        let told = StatusReply::decode(payload).unwrap();
        assert_eq!((told.timelines.len(), told.timelines[0].stopped.len()), (4096, 600));
        assert_eq!(told.counters[0], (TIMELINES_LEFT_OUT.into(), 100_000 - 4096));
        assert_eq!(told.counters[1..], counters);
        assert_eq!((told.troubles.len(), told.troubles[0].what.len()), (16, 600));
    }
}
