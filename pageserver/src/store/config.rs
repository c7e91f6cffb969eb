//! Limits of a store, and the place where it reports that it cannot flush.

use crate::layers::CacheSizes;
use crate::meter::Meter;
use crate::mirror::BucketConfig;
use ironpage_daemon::problems::Problems;
use ironpage_daemon::scrub::Pace;
use std::time::Duration;

/// Limits of one store, or of all that share them. They apply to all cores together.
#[derive(Clone)]
pub struct StoreConfig {
    /// The open memory layer is frozen once it takes more bytes than this.
    pub memory_bytes_max: usize,
    /// It is also frozen once its first value is this old.
    pub memory_age_max: Duration,
    /// Bytes of the cache of index blocks. Stores that share their limits have one cache.
    pub index_cache_bytes_max: usize,
    /// Bytes of the cache of fences and filters, which is shared in the same way. A terabyte of pages has about 200 MiB of them.
    pub filter_cache_bytes_max: usize,
    /// The usual length of a full layer file. One step of compaction writes at most about one such file.
    pub file_bytes: u64,
    /// A tenant gets another core for about this many bytes. With 0, it has all cores.
    pub bytes_per_core: u64,
    /// With fewer free bytes on the disk, history is dropped early. `None` means a twentieth of the disk, but at most 5 GiB.
    pub free_bytes_min: Option<u64>,
    /// With more bytes of layer files on the disk, some are evicted. Only for a bucket that is elsewhere.
    pub layer_bytes_max: Option<u64>,
    /// Time between two rounds of looking for background work.
    pub upkeep_period: Duration,
    /// Maximum number of open layer files. Stores that share their limits have this many together.
    pub open_files_max: usize,
    /// Where the store reports that it cannot flush. The daemon's status shows this.
    pub troubles: Problems,
    /// Where the store reports the sizes of its files.
    pub meter: Meter,
    /// Without a bucket, nothing is uploaded, evicted or trimmed.
    pub bucket: Option<BucketConfig>,
    /// The sequence of the first layer of a new store.
    pub first_sequence: u64,
    /// For the scrubs of the disk and of the bucket.
    pub scrub: Pace,
    pub bucket_scrub: Pace,
}

/// What a store's parts on other cores need of its configuration.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    memory_bytes_max: usize,
    file_bytes: u64,
    caches: CacheSizes,
}

impl StoreConfig {
    /// The limits for the caches of all cores together.
    pub fn cache_limits(&self) -> CacheSizes {
        [self.index_cache_bytes_max, self.filter_cache_bytes_max, self.open_files_max]
    }

    pub(super) fn limits(&self) -> Limits {
        Limits { memory_bytes_max: self.memory_bytes_max, file_bytes: self.file_bytes, caches: self.cache_limits() }
    }

    pub(super) fn with_limits(Limits { memory_bytes_max, file_bytes, caches }: Limits) -> StoreConfig {
        let [index_cache_bytes_max, filter_cache_bytes_max, open_files_max] = caches;
        StoreConfig {
            memory_bytes_max,
            file_bytes,
            index_cache_bytes_max,
            filter_cache_bytes_max,
            open_files_max,
            ..Self::default()
        }
    }
}

impl Default for StoreConfig {
    fn default() -> StoreConfig {
        StoreConfig {
            memory_bytes_max: 256 << 20,
            memory_age_max: Duration::from_secs(600),
            index_cache_bytes_max: 64 << 20,
            filter_cache_bytes_max: 256 << 20,
            file_bytes: 32 << 20,
            bytes_per_core: 256 << 20,
            free_bytes_min: None,
            layer_bytes_max: None,
            upkeep_period: Duration::from_secs(1),
            open_files_max: 2048,
            troubles: Problems::default(),
            meter: Meter::default(),
            bucket: None,
            first_sequence: 1,
            scrub: Pace::default(),
            bucket_scrub: Pace::default(),
        }
    }
}
