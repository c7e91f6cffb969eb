//! What a store has done since it was opened, for the status.

use super::Store;
use crate::layers::{bytes_of, count};
use std::cell::Cell;

/// Names of the counters of page reads, by the number of device reads that they needed.
const PAGES_BY_DEVICE_READS: [&str; 7] = [
    "store_pages_with_0_device_reads",
    "store_pages_with_1_device_reads",
    "store_pages_with_2_device_reads",
    "store_pages_with_3_device_reads",
    "store_pages_with_4_device_reads",
    "store_pages_with_5_device_reads",
    "store_pages_with_more_device_reads",
];

#[derive(Default)]
pub(super) struct Counters {
    pub reads: Cell<u64>,
    pub versions: Cell<u64>,
    pub materialised: Cell<u64>,
    pub write_waits: Cell<u64>,
    pub layer_bytes_written: Cell<u64>,
    pub compactions: Cell<u64>,
    pub compaction_failures: Cell<u64>,
    pub compaction_images: Cell<u64>,
    pub ingest_paused_us: Cell<u64>,
    pages: [Cell<u64>; PAGES_BY_DEVICE_READS.len()],
}

impl Counters {
    pub fn count_page(&self, device_reads: u64) {
        count(&self.pages[(device_reads as usize).min(self.pages.len() - 1)], 1);
    }
}

impl Store {
    /// Counters by name, for the status. They lack the work of the store's parts.
    pub fn counters(&self) -> Vec<(String, u64)> {
        let state = self.inner.state.borrow();
        let counters = [
            ("store_flushes", state.flushes),
            ("store_layers", state.layers.all().count() as u64),
            ("store_layer_bytes", bytes_of(state.layers.all())),
            ("store_memory_bytes", self.memory_bytes() as u64),
            ("store_frozen_layers", state.frozen.len() as u64),
            ("store_evicted_bytes", self.evicted_bytes()),
        ];
        counters.into_iter().chain(self.work()).map(|(name, value)| (name.to_string(), value)).collect()
    }

    /// What was done on this core.
    pub(super) fn work(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let (own, layers) = (&self.inner.counters, &self.inner.context().counters);
        let counters = [
            ("store_reads", &own.reads),
            ("store_versions_read", &own.versions),
            ("store_images_materialised", &own.materialised),
            ("store_write_waits", &own.write_waits),
            ("store_compactions", &own.compactions),
            ("store_compaction_failures", &own.compaction_failures),
            ("store_compaction_images", &own.compaction_images),
            ("store_ingest_paused_us", &own.ingest_paused_us),
            ("store_layer_bytes_written", &own.layer_bytes_written),
            ("store_index_cache_hits", &layers.index_hits),
            ("store_index_reads", &layers.index_reads),
            ("store_run_reads", &layers.run_reads),
            ("store_image_reads", &layers.image_reads),
            ("store_device_bytes_read", &layers.device_bytes),
            ("store_layers_filtered", &layers.filtered),
            ("store_evictions", &layers.evictions),
            ("store_fetches", &layers.fetches),
            ("store_bad_fetches", &layers.bad_fetches),
            ("store_downloads", &layers.downloads),
            ("store_download_failures", &layers.download_failures),
        ];
        counters.into_iter().chain(PAGES_BY_DEVICE_READS.into_iter().zip(&own.pages)).map(|(name, value)| (name, value.get()))
    }
}
