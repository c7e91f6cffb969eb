//! Removes the least recently used layer files that the bucket has confirmed, and grants room to downloads.

use crate::branches::Branches;
use crate::layers::LayerSet;
use crate::timeline::Timeline;
use ironpage_daemon::debug;
use ironpage_io::yield_now;
use ironpage_layout::layer::LayerRecord;
use std::rc::Rc;
use std::sync::Arc;

/// A download displaces only files that were not used for so many rounds. Otherwise a scan of more data than the disk holds would
/// download all of it, and evict it again before the next use.
const COLD_ROUNDS: u64 = 60;
/// Number of layers after which other tasks get a turn.
const LAYERS_PER_TURN: usize = 1024;

/// The layer files on the disk.
#[derive(Default)]
pub struct Census {
    pub local_bytes: u64,
    /// The sets stay held, so that no file is unlinked for another reason while it is evicted.
    sets: Vec<(Rc<Timeline>, Arc<LayerSet>)>,
    /// The confirmed files, each with the index of its set.
    confirmed: Vec<(Candidate, usize, LayerRecord)>,
}

/// Files are evicted in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Candidate {
    last_used: u64,
    /// Of the files that nobody has used since the start, history goes first.
    is_current: bool,
    bytes: u64,
}

/// The space that one round of eviction has to free.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    /// Bytes below the watermark, or above it if negative.
    pub spare_bytes: i64,
    /// The length of a layer that clients keep reading from the bucket.
    pub download_bytes: u64,
    pub round: u64,
}

impl Census {
    pub async fn take(branches: &Branches) -> Census {
        let (mut census, mut seen) = (Census::default(), 0);
        for timeline in branches.timelines().all() {
            let (store, set) = (timeline.store(), timeline.store().layers());
            for layer in set.all() {
                if store.is_local(layer) {
                    census.local_bytes += layer.file_length;
                    let candidate = Candidate {
                        last_used: store.last_used(layer),
                        is_current: layer.tier().is_some(),
                        bytes: layer.file_length,
                    };
                    let is_confirmed = may_go(branches, &timeline, layer);
                    census.confirmed.extend(is_confirmed.then_some((candidate, census.sets.len(), *layer)));
                }
                seen += 1;
                if seen % LAYERS_PER_TURN == 0 {
                    yield_now().await;
                }
            }
            census.sets.push((timeline, set));
        }
        census
    }

    pub fn evictable_bytes(&self) -> u64 {
        self.confirmed.iter().map(|(candidate, ..)| candidate.bytes).sum()
    }

    /// Returns the bytes that it has freed.
    pub async fn evict(mut self, branches: &Branches, demand: Demand) -> u64 {
        if demand.spare_bytes >= demand.download_bytes as i64 {
            return 0;
        }
        self.confirmed.sort_unstable_by_key(|(candidate, ..)| *candidate);
        let (count, mut freed) = (victims(self.confirmed.iter().map(|(candidate, ..)| *candidate), demand), 0);
        for (candidate, set, layer) in &self.confirmed[..count] {
            let timeline = &self.sets[*set].0;
            // The store may have lost the object since the census.
            if may_go(branches, timeline, layer) {
                match timeline.store().evict(layer).await {
                    Ok(()) => freed += candidate.bytes,
                    Err(error) => debug!("timeline {}: a layer is not evicted: {error}", timeline.id()),
                }
            }
            yield_now().await;
        }
        freed
    }
}

fn may_go(branches: &Branches, timeline: &Timeline, layer: &LayerRecord) -> bool {
    branches.mirrors().is_confirmed(timeline, layer) && !branches.scrubs().doubts(timeline, layer)
}

/// How many of the first files go.
fn victims(sorted: impl Iterator<Item = Candidate>, demand: Demand) -> usize {
    let (mut spare_bytes, mut needed) = (demand.spare_bytes, 0);
    for (count, file) in (1..).zip(sorted) {
        let is_cold = file.last_used == 0 || file.last_used + COLD_ROUNDS <= demand.round;
        if spare_bytes < 0 {
            needed = count;
        } else if spare_bytes >= demand.download_bytes as i64 || !is_cold {
            break;
        }
        spare_bytes += file.bytes as i64;
        if spare_bytes >= demand.download_bytes as i64 {
            needed = count;
        }
    }
    needed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn evicted(spare_bytes: i64, download_bytes: u64) -> usize {
        let file = |last_used| Candidate { last_used, is_current: true, bytes: 10 };
        victims([0, 20, 90, 99].map(file).into_iter(), Demand { spare_bytes, download_bytes, round: 100 })
    }

    #[test]
    fn evicts_just_enough_to_get_below_the_watermark() {
        assert_eq!([0, -1, -10, -21, -500].map(|spare_bytes| evicted(spare_bytes, 0)), [0, 1, 1, 3, 4]);
    }

    #[test]
    fn a_download_displaces_only_cold_files_and_only_if_that_makes_enough_room() {
        assert_eq!([5, 15, 25, 26].map(|download_bytes| evicted(5, download_bytes)), [0, 1, 2, 0]);
        assert_eq!(evicted(-5, 30), 1);
    }
}
