//! A store on several real cores.

use super::*;
use crate::mirror::BucketOptions;
use crate::page::PageBuf;
use ironpage_io::cores;
use ironpage_io::metrics::snapshot_of_all;
use ironpage_io::time::sleep;
use ironpage_layout::ClusterId;
use ironpage_layout::bucket::{Epoch, Item, Owner};
use ironpage_layout::layer::SLOT_STRIPE_BLOCKS;
use ironpage_s3::Location;
use std::time::Duration;

struct NoFold;

impl Fold for NoFold {
    type Elsewhere = NoFold;

    fn for_another_core(&self) -> Box<dyn FnOnce() -> NoFold + Send> {
        Box::new(|| NoFold)
    }

    async fn fold(&self, _: Key, _: &[Version]) -> Option<PageBuf> {
        None
    }
}

const STRIPES: u32 = 64;

fn stripe(number: u32) -> Key {
    page_key(number * SLOT_STRIPE_BLOCKS)
}

async fn create(dir: &TempDir, limits: &SharedLimits, config: &StoreConfig, tenant: u8) -> Store {
    let record = TimelineRecord { tenant: TenantId([tenant; 16]), ..record() };
    let store = Store::create(&dir.timeline(), record, config.clone()).await.unwrap();
    store.share_limits(limits);
    store.flush().await.unwrap();
    store
}

/// Puts one record with an image for each stripe. It cannot be compressed.
async fn write_all_stripes(store: &Store, seed: u64) -> Value<'static> {
    let mut random = Random(seed);
    let image = Value::Image((0..PAGE_SIZE).map(|_| random.next() as u8).collect());
    let size = (Key::rel_size(stripe(0).rel(), Fork::Main), Value::Blob(u32::MAX.to_le_bytes().to_vec().into()));
    let values: Vec<_> = (0..STRIPES).map(|number| (stripe(number), image.clone())).chain([size]).collect();
    store.ready_for_writes().await.unwrap();
    ingest(store, store.last_record_lsn() + 8, &values);
    image
}

async fn check_all_stripes(store: &Store, image: &Value<'_>) {
    let lsn = store.last_record_lsn();
    for number in 0..STRIPES {
        assert!(store.values(stripe(number), lsn, Lsn::INVALID).await.unwrap() == [version(lsn, image)], "stripe {number}");
    }
}

fn slot_bits(store: &Store) -> BTreeSet<u8> {
    store.layers().all().map(|layer| layer.slot_bits).collect()
}

#[test]
fn a_tenant_gets_more_cores_without_a_rewrite_and_the_space_of_old_slots_comes_back_later() {
    let (dir, config) = (TempDir::new(), StoreConfig { bytes_per_core: 200 << 10, ..StoreConfig::default() });
    on_ring(|| async {
        cores::start(4).await.unwrap();
        let limits = SharedLimits::new(&config);
        let store = create(&dir, &limits, &config, 1).await;
        limits.grow().await;
        assert_eq!(store.placement().cores().collect::<Vec<_>>(), [CoreId::of(1)]);
        let first = write_all_stripes(&store, 1).await;
        store.flush().await.unwrap();
        let (files, bytes) = (dir.layer_files(), store.disk_bytes());
        limits.grow().await;
        while store.compact(&NoFold).await.unwrap() == Progress::Stepped {}
        assert_eq!((store.placement().count(), dir.layer_files()), (4, files));
        check_all_stripes(&store, &first).await;

        let second = write_all_stripes(&store, 2).await;
        store.flush().await.unwrap();
        assert_eq!(slot_bits(&store), [2, 4].into());
        store.collect(store.last_record_lsn()).await.unwrap();
        while store.compact(&NoFold).await.unwrap() == Progress::Stepped {}
        check_all_stripes(&store, &second).await;
        assert_eq!(slot_bits(&store), [4].into());
        assert!(store.disk_bytes() < bytes * 3 / 2, "{} bytes, and {bytes} before", store.disk_bytes());
    });
}

#[test]
fn small_tenants_get_different_homes_and_the_first_core_last() {
    let (dirs, config) = ([(); 4].map(|()| TempDir::new()), StoreConfig::default());
    on_ring(|| async {
        cores::start(3).await.unwrap();
        let (limits, mut stores) = (SharedLimits::new(&config), Vec::new());
        for (tenant, dir) in (1..).zip(&dirs) {
            stores.push(create(dir, &limits, &config, tenant).await);
        }
        assert_eq!(stores.iter().map(|store| store.placement().home().index()).collect::<Vec<_>>(), [1, 2, 0, 1]);
    });
}

#[test]
fn the_limit_on_memory_counts_the_layers_of_all_cores() {
    let (dir, limit) = (TempDir::new(), 2 << 20);
    let config = StoreConfig { memory_bytes_max: limit, bytes_per_core: 0, ..StoreConfig::default() };
    on_ring(|| async {
        cores::start(4).await.unwrap();
        let store = create(&dir, &SharedLimits::new(&config), &config, 1).await;
        let id = store.id();
        let own_bytes = async move || {
            id.here().unwrap().inner.state.borrow().memory_layers().map(|(memory, _)| memory.bytes()).sum::<usize>()
        };
        for seed in 1..60 {
            write_all_stripes(&store, seed).await;
            store.send_values();
            let bytes = cores::call_each(cores::all(), own_bytes).await;
            // An open layer and two frozen ones, each with the record that filled it, in chunks that are half empty at worst.
            assert!(bytes.iter().sum::<usize>() < 3 * 2 * (limit + STRIPES as usize * PAGE_SIZE), "{bytes:?}");
        }
        assert!(store.disk_bytes() > 20 << 20, "only {} bytes were flushed", store.disk_bytes());
    });
}

#[test]
fn a_record_wakes_only_the_cores_that_hold_its_pages() {
    let (dir, config) = (TempDir::new(), StoreConfig { bytes_per_core: 0, ..StoreConfig::default() });
    on_ring(|| async {
        cores::start(4).await.unwrap();
        let store = create(&dir, &SharedLimits::new(&config), &config, 1).await;
        let key = (0..STRIPES).map(stripe).find(|key| store.holder_of(*key) == CoreId::of(2)).unwrap();
        sleep(Duration::from_millis(10)).await;
        let before = snapshot_of_all().await;
        for _ in 0..100 {
            ingest(&store, store.last_record_lsn() + 8, &[(key, delta(b"change")), (Key::two_phase(7), blob(b"state"))]);
            store.send_values();
        }
        let after = snapshot_of_all().await;
        let messages = [1, 2, 3].map(|core| after.cores[core].messages - before.cores[core].messages);
        assert_eq!(messages, [1, 101, 1], "one message asks for the numbers");
    });
}

#[test]
fn another_core_reports_a_damaged_file_through_the_first() {
    let (dir, config) = (TempDir::new(), StoreConfig { bytes_per_core: 0, ..StoreConfig::default() });
    on_ring(|| async {
        cores::start(2).await.unwrap();
        let store = create(&dir, &SharedLimits::new(&config), &config, 1).await;
        write_all_stripes(&store, 1).await;
        store.flush().await.unwrap();
        for path in dir.layer_files() {
            std::fs::write(&path, vec![1; std::fs::read(&path).unwrap().len()]).unwrap();
        }
        let key = (0..STRIPES).map(stripe).find(|key| !store.holds(*key)).unwrap();
        assert!(matches!(store.values(key, store.last_record_lsn(), Lsn::INVALID).await, Err(StoreError::Layer { .. })));
        assert_eq!((store.damaged_layers().len(), config.troubles.all().len()), (1, 1));
    });
}

#[test]
fn another_core_decodes_an_evicted_layer_itself_and_the_first_reports_its_damage() {
    let (dir, bucket) = (TempDir::new(), TempDir::new());
    on_ring(|| async {
        cores::start(3).await.unwrap();
        let location = Location { url: bucket.0.path().display().to_string(), ..Location::default() };
        let owner = Owner { epoch: Epoch(1), cluster: ClusterId([1; 16]) };
        let options = BucketOptions { location, owner, grace: None, safekeepers_share_disk: false };
        let config =
            StoreConfig { bytes_per_core: 0, bucket: Some(options.open(dir.0.path(), None).unwrap()), ..StoreConfig::default() };
        let store = create(&dir, &SharedLimits::new(&config), &config, 1).await;
        let image = write_all_stripes(&store, 1).await;
        store.flush().await.unwrap();
        let elsewhere: Vec<_> = (0..STRIPES).map(stripe).filter(|key| !store.holds(*key)).collect();
        let (lsn, layers) = (store.last_record_lsn(), store.layers());
        let damaged = *layers.of_key(elsewhere[0], Lsn::INVALID, lsn).next().unwrap();
        for layer in layers.all() {
            let mut bytes = std::fs::read(store.inner.context().path(layer)).unwrap();
            if *layer == damaged {
                bytes.fill(1);
            }
            let object = bucket.0.path().join(Item::layer(store.timeline().timeline, layer).key(store.timeline().tenant));
            std::fs::create_dir_all(object.parent().unwrap()).unwrap();
            std::fs::write(object, bytes).unwrap();
            store.evict(layer).await.unwrap();
        }
        let counters = &store.inner.context().counters;
        for key in elsewhere.iter().filter(|key| layers.of_key(**key, Lsn::INVALID, lsn).all(|layer| *layer != damaged)) {
            assert!(store.values(*key, lsn, Lsn::INVALID).await.unwrap() == [version(lsn, &image)]);
        }
        assert!(counters.fetches.get() > 0);
        assert_eq!(counters.image_reads.get(), 0, "the first core has decoded images");
        assert!(matches!(store.values(elsewhere[0], lsn, Lsn::INVALID).await, Err(StoreError::LostLayer { .. })));
        assert_eq!(store.lost_layers().len(), 1);
    });
}
