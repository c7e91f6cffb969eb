//! Keeps room on the disks of a cluster whose bucket is elsewhere.
//!
//! `eviction` removes layer files that the bucket has confirmed. Data that it has not confirmed must stay, at the safekeepers too,
//! so `limit` works out how fast endpoints may add to that. `watch` does both in every round of upkeep. If the bucket is on the
//! pageserver's own disk, neither would help, and `branches::upkeep` gives up history instead.

mod eviction;
mod limit;
mod refill;
mod watch;

pub use refill::refill;
pub use watch::keep_room;

use crate::store::StoreConfig;
use crate::timeline::Timeline;
use ironpage_io::fs::Space;
use ironpage_io::sync::Notify;
use ironpage_layout::{TenantId, TimelineId};
use ironpage_storage_api::bucket::Place;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// By default a disk is low below this fraction of its size, but never above `FREE_BYTES_ENOUGH`.
const FREE_SHARE: u64 = 20;
const FREE_BYTES_ENOUGH: u64 = 5 << 30;

/// The results of the last round: the evictable bytes, and the limit on writes.
#[derive(Default)]
pub struct Room {
    evictable_bytes: Cell<u64>,
    limit: RefCell<Option<Limit>>,
    wants_refill: Notify,
}

/// How fast all endpoints together may write WAL.
struct Limit {
    bytes_per_s: u64,
    /// Says which disk sets the limit.
    why: String,
    /// The recent speed of each timeline that writes, and their sum.
    speeds: BTreeMap<(TenantId, TimelineId), u64>,
    speed: u64,
}

impl Room {
    /// Bytes of the layer files that could leave the disk.
    pub fn evictable_bytes(&self) -> u64 {
        self.evictable_bytes.get()
    }

    /// Call this when a tenant has come whose layers are only in the bucket.
    pub fn ask_for_refill(&self) {
        self.wants_refill.notify_one();
    }

    /// The bytes of WAL per second that a timeline's endpoint may write, and the reason. `None` if there is no limit.
    pub fn limit_of(&self, timeline: &Timeline) -> Option<(u64, String)> {
        let limit = self.limit.borrow();
        let Limit { bytes_per_s, why, speeds, speed } = limit.as_ref()?;
        let own = speeds.get(&(timeline.tenant(), timeline.id()));
        let others = speeds.len() - usize::from(own.is_some());
        Some((limit::share(*bytes_per_s, others, speed - own.unwrap_or(&0)), why.clone()))
    }

    /// A sentence for the status, while writers reach the limit.
    pub fn notice(&self) -> Option<String> {
        let limit = self.limit.borrow();
        let Limit { bytes_per_s, why, .. } = limit.as_ref().filter(|limit| limit.is_reached())?;
        Some(match bytes_per_s {
            0 => format!("writers wait, because {why}"),
            _ => format!("all writers together are limited to {} kB of WAL a second, because {why}", bytes_per_s / 1000),
        })
    }
}

impl Limit {
    /// Writers that are held to the limit stay somewhat below it, because they also wait for other things.
    fn is_reached(&self) -> bool {
        self.bytes_per_s <= 2 * self.speed
    }
}

/// Whether layers leave a low disk, instead of history.
pub fn evicts(config: &StoreConfig) -> bool {
    config.bucket.as_ref().is_some_and(|bucket| bucket.place == Place::Elsewhere)
}

/// The pageserver's disk is low if it has fewer free bytes than this.
pub fn reserve(config: &StoreConfig, space: Space) -> u64 {
    config.free_bytes_min.unwrap_or(default_reserve(space))
}

fn default_reserve(space: Space) -> u64 {
    (space.total_bytes / FREE_SHARE).min(FREE_BYTES_ENOUGH)
}
