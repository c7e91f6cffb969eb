//! Fetches the layers of recovered tenants back while there is room. Until then the bucket has their only copy, and reads are slow.

use super::evicts;
use crate::branches::Branches;
use crate::mirror::in_parallel;
use ironpage_bucket::marker_files::REFILLING_FILE;
use ironpage_daemon::info;
use ironpage_io::fs;
use ironpage_io::time::sleep;
use std::cell::Cell;
use std::convert::Infallible;

/// The other downloads are for the layers that clients read.
const DOWNLOADS_MAX: usize = 2;

/// Waits for recoveries, for ever. A second copy on the same disk as the bucket would be of no use.
pub async fn refill(branches: Branches) {
    let mark = branches.dir().join(REFILLING_FILE);
    let mut is_due = fs::exists(&mark).await.unwrap_or(false);
    while evicts(branches.timelines().store_config()) {
        if !std::mem::take(&mut is_due) {
            branches.room().wants_refill.notified().await;
            // The file only lets the next process go on.
            let _ = fs::File::open(&mark, fs::Options { write: true, create: true, ..fs::Options::default() }).await;
        }
        fetch_all(&branches).await;
        let _ = fs::remove_file(&mark).await;
    }
}

async fn fetch_all(branches: &Branches) {
    let config = branches.timelines().store_config();
    let is_done = Cell::new(false);
    while !is_done.replace(true) {
        // Eviction grants room in each round.
        let (downloads, began) = (&branches.timelines().caches().downloads, branches.timelines().caches().downloads.round());
        while downloads.round() == began {
            sleep(config.upkeep_period).await;
        }
        let mut layers = Vec::new();
        for timeline in branches.timelines().all() {
            let (store, set) = (timeline.store(), timeline.store().layers());
            layers.extend(set.all().filter(|layer| !store.is_local(layer)).map(|layer| (timeline.clone(), *layer)));
        }
        // History comes last.
        layers.sort_by_key(|(_, layer)| layer.tier().is_none());
        let Ok(()) = in_parallel(layers, DOWNLOADS_MAX, async |(timeline, layer)| {
            if is_done.get() && !timeline.store().fetch_back(&layer).await {
                is_done.set(false);
            }
            Ok::<_, Infallible>(())
        })
        .await;
    }
    info!("the layers of the recovery are back on the disk, as far as there is free space");
}
