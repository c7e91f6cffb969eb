//! Layers that are read often: their mapped indexes, and the joined reads of scans.

use super::*;
use crate::layers::Access;
use ironpage_io::futures::try_join_all;
use ironpage_io::time::sleep;
use ironpage_layout::layer::Header;
use std::time::Duration;

const KEYS: u32 = 500;

/// Even pages are compressed, and odd ones cannot be.
fn page(block: u32) -> Value<'static> {
    let mut random = Random(u64::from(block) + 1);
    let byte = |_| if block.is_multiple_of(2) { block as u8 } else { random.below(256) as u8 };
    Value::Image(Cow::Owned((0..PAGE_SIZE).map(byte).collect()))
}

/// Makes one layer file.
async fn prepare(dir: &TempDir) -> PathBuf {
    let store = Store::create(&dir.timeline(), record(), StoreConfig::default()).await.unwrap();
    ingest(&store, START + 8, &(0..KEYS).map(|block| (page_key(block), page(block))).collect::<Vec<_>>());
    store.flush().await.unwrap();
    let [file] = dir.layer_files().try_into().unwrap();
    file
}

/// Returns how many reads failed. All others must be right.
async fn read_all(store: &Store) -> usize {
    let mut failed = 0;
    for block in 0..KEYS {
        match store.values(page_key(block), Lsn::MAX, Lsn::INVALID).await {
            Ok(values) => assert!(values == [version(START + 8, &page(block))], "block {block}"),
            Err(_) => failed += 1,
        }
    }
    failed
}

fn is_mapped(file: &Path) -> bool {
    std::fs::read_to_string("/proc/self/maps").unwrap().contains(file.to_str().unwrap())
}

fn count(store: &Store, name: &str) -> u64 {
    store.work().find(|counter| counter.0 == name).unwrap().1
}

#[test]
fn the_index_of_a_hot_layer_is_mapped_until_somebody_truncates_the_file() {
    let dir = TempDir::new();
    on_ring(|| async {
        let file = prepare(&dir).await;
        let options = ironpage_io::fs::Options { read: true, ..Default::default() };
        if ironpage_io::fs::File::open(&file, options).await.unwrap().map_locked(0..4096).await.is_none() {
            return println!("skipped: needs locked memory, and a temporary directory on ext4, XFS or btrfs");
        }
        // This cache has room for only one block.
        let store =
            Store::open(&dir.timeline(), StoreConfig { index_cache_bytes_max: 1, ..StoreConfig::default() }).await.unwrap();
        store.values(page_key(1), Lsn::MAX, Lsn::INVALID).await.unwrap();
        assert!(!is_mapped(&file));
        for round in 0.. {
            assert!(round < 100 && read_all(&store).await == 0);
            if store.inner.context().mapped_bytes() > 0 {
                break;
            }
        }
        let before = count(&store, "store_index_reads");
        assert_eq!((read_all(&store).await, count(&store, "store_index_reads"), is_mapped(&file)), (0, before, true));

        let truncation = std::thread::spawn({
            let file = file.clone();
            move || std::fs::write(file, "").unwrap()
        });
        while !truncation.is_finished() {
            read_all(&store).await;
            sleep(Duration::from_millis(20)).await;
        }
        assert_eq!((read_all(&store).await, is_mapped(&file)), (KEYS as usize, false));
    });
}

#[test]
fn a_damaged_index_block_is_never_used_however_hot_its_layer_gets() {
    let dir = TempDir::new();
    on_ring(|| async {
        let file = prepare(&dir).await;
        let mut bytes = std::fs::read(&file).unwrap();
        // The last byte of the first key of the second block.
        let at = Header::decode(&bytes).unwrap().index_block(1) as usize + 64 + 17;
        bytes[at] ^= 1;
        std::fs::write(&file, bytes).unwrap();
        let store = Store::open(&dir.timeline(), StoreConfig::default()).await.unwrap();
        for _ in 0..5 {
            assert_eq!(read_all(&store).await, 63);
        }
        assert_eq!(store.inner.context().mapped_bytes(), 0);
    });
}

#[test]
fn neighbouring_pages_share_reads_and_damage_fails_only_its_own_page() {
    let dir = TempDir::new();
    on_ring(|| async {
        let file = prepare(&dir).await;
        let mut bytes = std::fs::read(&file).unwrap();
        let Value::Image(damaged) = page(41) else { unreachable!() };
        let at = bytes.chunks(4096).position(|block| *block == damaged[..4096]).unwrap();
        bytes[at * 4096] ^= 1;
        std::fs::write(&file, bytes).unwrap();

        let store = Store::open(&dir.timeline(), StoreConfig::default()).await.unwrap();
        store.values(page_key(0), Lsn::MAX, Lsn::INVALID).await.unwrap();
        let reads = || ironpage_io::metrics::snapshot().classes.iter().map(|class| class.operations).sum::<u64>();
        let (before, neighbours) = (reads(), Some(Rc::default()));
        let read = async |block| {
            let access = Access { neighbours: neighbours.clone(), ..Access::default() };
            match store.read(page_key(block), Lsn::MAX, Lsn::INVALID, &access, |_| None::<()>).await {
                Ok(Read::Versions(found)) => assert!(found.base.unwrap().1.to_value() == encoded(&page(block)), "block {block}"),
                other => assert!(block == 41 && other.is_err(), "block {block}"),
            }
            Ok::<_, ()>(())
        };
        try_join_all((30..62).map(&read)).await.unwrap();
        assert_eq!(reads() - before, 1);
    });
}
