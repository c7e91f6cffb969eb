//! Limits the WAL that successors have to replay if this pageserver dies: the WAL beyond the layers in the bucket.

use super::Placements;
use crate::branches::Branches;
use crate::timeline::Timeline;
use ironpage_io::time::sleep;
use std::cmp::Reverse;
use std::rc::Rc;
use std::time::Duration;

/// A core replays this in about two seconds.
pub const REPLAY_BYTES_MAX: u64 = 128 << 20;
/// The other half is for the WAL that arrives during a flush and its upload.
const UNFLUSHED_BYTES_MAX: u64 = REPLAY_BYTES_MAX / 2;
/// With more flushed WAL than this whose layers the bucket lacks, uploads do not wait for their period.
const UNUPLOADED_BYTES_MAX: u64 = REPLAY_BYTES_MAX / 8;
/// Time between two looks, and some more for each timeline that a look goes through.
const LOOK_PERIOD: Duration = Duration::from_millis(200);
const PAUSE_PER_TIMELINE: Duration = Duration::from_micros(200);

pub async fn run(branches: Branches, placements: Placements) {
    loop {
        let timelines = own_timelines(&branches);
        if has_successors(&placements) {
            flush_largest(&timelines);
            let flushed = |timeline: &&Rc<Timeline>| {
                timeline.store().disk_consistent_lsn().since(branches.mirrors().uploaded_lsn(timeline))
            };
            if timelines.iter().map(|timeline| flushed(&timeline)).sum::<u64>() > UNUPLOADED_BYTES_MAX {
                timelines.iter().filter(|it| flushed(it) > 0).for_each(|it| branches.mirrors().upload_now(it.tenant()));
            }
        }
        let pause = LOOK_PERIOD + PAUSE_PER_TIMELINE * timelines.len() as u32;
        drop(timelines);
        sleep(pause).await;
    }
}

/// `None` if no other pageserver could take over, and so there is no budget.
pub fn replay_bytes(branches: &Branches) -> Option<u64> {
    let beyond = |timeline: &Rc<Timeline>| timeline.committed_lsn().since(branches.mirrors().uploaded_lsn(timeline));
    branches.placements().is_some_and(has_successors).then(|| own_timelines(branches).iter().map(beyond).sum())
}

/// A sentence for the status, while the budget is exceeded.
pub fn notice(branches: &Branches) -> Option<String> {
    let bytes = replay_bytes(branches)?;
    (bytes > REPLAY_BYTES_MAX).then(|| {
        format!(
            "a takeover would have to replay {} MiB of WAL instead of at most {}, because flushes or uploads do not keep up",
            bytes >> 20,
            REPLAY_BYTES_MAX >> 20
        )
    })
}

fn has_successors(placements: &Placements) -> bool {
    placements.map().pageservers().any(|other| other.id != placements.node())
}

fn own_timelines(branches: &Branches) -> Vec<Rc<Timeline>> {
    let mut timelines = branches.timelines().all();
    timelines.retain(|timeline| !timeline.is_deleted() && !branches.is_elsewhere(timeline.tenant()));
    timelines
}

/// Flushing many small timelines would only make many small layers.
fn flush_largest(timelines: &[Rc<Timeline>]) {
    let unflushed = |timeline: &Rc<Timeline>| timeline.store().last_record_lsn().since(timeline.store().disk_consistent_lsn());
    let mut left: u64 = timelines.iter().map(unflushed).sum();
    if left <= UNFLUSHED_BYTES_MAX {
        return;
    }
    let mut largest: Vec<_> = timelines.iter().collect();
    largest.sort_by_key(|timeline| Reverse(unflushed(timeline)));
    for timeline in largest {
        left -= unflushed(timeline);
        timeline.store().flush_if_older(Duration::ZERO);
        if left <= UNFLUSHED_BYTES_MAX / 2 {
            break;
        }
    }
}
