//! A pageserver without safekeepers, whose branches have one table each.

use ironpage_io::driver::simulator::{Cluster, Disk, Faults};
use ironpage_io::time::{now, sleep, wall_clock};
use ironpage_layout::Major;
use ironpage_layout::postgres::control::ControlFile;
use ironpage_layout::postgres::rmgr::Rmgr;
use ironpage_layout::postgres::wal::build::{WalWriter, main_data_payload};
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_layout::wire::admin::{KIND_BRANCH, TimelineCreate};
use ironpage_layout::wire::basebackup::Item;
use ironpage_layout::{BlockNumber, Fork, Key, Lsn, NodeId, RelTag, TenantId, TimelineId, Value};
use ironpage_pageserver::branches::{Admission, BranchError, Branches, CreateBranch, Expiry, to_postgres_us};
use ironpage_pageserver::metadata::BranchKind;
use ironpage_pageserver::reconstruct::ReconstructError;
use ironpage_pageserver::store::{StoreConfig, TimelineRecord};
use ironpage_pageserver::timeline::{At, Timeline, TimelinesConfig};
use ironpage_pageserver::worker::{Program, Worker, WorkerConfig};
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, UNIX_EPOCH};

pub const TENANT: TenantId = TenantId([1; 16]);
pub const TABLE: RelTag = RelTag { tablespace: 1663, database: 5, relation: 16384 };
pub const BLOCKS: u32 = 128;
pub const TABLE_BYTES: u64 = BLOCKS as u64 * PAGE_SIZE as u64;
pub const MINUTE: Duration = Duration::from_secs(60);
const START: Lsn = Lsn(0x100_0100);
const PREV: Lsn = Lsn(0x100_0028);

/// A simulated machine, on which one pageserver runs after the other.
pub struct Machine {
    cluster: Cluster,
    machine: ironpage_io::driver::simulator::Machine,
    disk: Disk,
    pub config: StoreConfig,
}

pub struct World {
    pub branches: Branches,
    pub disk: Disk,
    /// The faults that the disk has from now on.
    pub faults: Rc<Cell<Faults>>,
}

impl Machine {
    pub fn new() -> Machine {
        let (mut cluster, disk) = (Cluster::new(1), Disk::new());
        let machine = cluster.add_machine(disk.clone());
        // A step of compaction then writes 512 KiB, which is half a table.
        Machine { cluster, machine, disk, config: StoreConfig { file_bytes: 8 << 20, ..StoreConfig::default() } }
    }

    pub fn set_clock_ahead(&mut self, ahead: Duration) {
        self.cluster.set_clock_ahead(self.machine, ahead);
    }

    /// Lets time pass while no pageserver runs.
    pub fn rest(&mut self, time: Duration) {
        self.cluster.run_for(time);
    }

    /// Starts a pageserver, runs `test` in it, and cuts the power.
    pub fn run<T: 'static>(&mut self, test: impl AsyncFnOnce(&World) -> T + 'static) -> T {
        let (result, faults) = (Rc::new(RefCell::new(None)), Rc::new(Cell::default()));
        let (told, wanted, disk, config) = (result.clone(), faults.clone(), self.disk.clone(), self.config.clone());
        let main = move || async move {
            let world = World { disk, faults: wanted, ..World::open("/data".into(), config).await };
            world.branches.start();
            told.replace(Some(test(&world).await));
            std::future::pending::<()>().await;
        };
        self.cluster.start(self.machine, main).unwrap();
        while result.borrow().is_none() {
            assert!(self.cluster.is_running(self.machine), "the pageserver ended");
            self.cluster.set_faults(self.machine, faults.get());
            self.cluster.step(self.cluster.now() + MINUTE);
        }
        self.cluster.cut_power(self.machine, 1);
        self.cluster.power_on(self.machine);
        result.take().unwrap()
    }
}

/// An incompressible page that begins with its edition.
pub fn page(edition: u64, block: u32) -> Vec<u8> {
    let next = |word: &u64| Some(word.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(2 * u64::from(block) + 1));
    std::iter::successors(Some(edition), next).take(PAGE_SIZE / 8).flat_map(u64::to_le_bytes).collect()
}

/// The machine's time, as Postgres counts.
pub fn postgres_now() -> i64 {
    to_postgres_us(wall_clock().duration_since(UNIX_EPOCH).unwrap().as_micros() as i64).unwrap()
}

impl World {
    pub async fn open(dir: PathBuf, store: StoreConfig) -> World {
        let worker = Worker::new(WorkerConfig::new(
            Major::OLDEST,
            Program { postgres: "/no/postgres".into(), library: "/no/redo.so".into() },
        ));
        let branches = Branches::open(TimelinesConfig { dir, store }, worker, Vec::new()).await.unwrap();
        branches.create_tenant("main", Some(TENANT)).await.unwrap();
        World { branches, disk: Disk::new(), faults: Rc::default() }
    }

    /// Imports a branch whose pages have this edition. The table's size grows as they come, as with the segments of a base backup.
    pub async fn import(&self, name: &str, edition: u64) {
        let (tenant, timeline, name) = (TENANT, TimelineId([edition as u8 + 1; 16]), name.to_string());
        let (start_lsn, prev_record_lsn, readable_lsn, system_id, postgres_version) = (START, PREV, START, 7, 150_018);
        let request = TimelineCreate {
            tenant,
            timeline,
            system_id,
            postgres_version,
            start_lsn,
            prev_record_lsn,
            readable_lsn,
            kind: KIND_BRANCH,
            prefix_length: 0,
            name,
        };
        let Admission::Begin(branch) = self.branches.admit_import(&request).await.unwrap() else { panic!("it is new") };
        let record = TimelineRecord {
            tenant,
            timeline,
            name: request.name,
            system_id,
            postgres_version,
            start_lsn,
            prev_record_lsn,
            readable_lsn,
            ancestor: None,
        };
        let mut import = self.branches.timelines().import(record).await.unwrap().unwrap();
        import.item(&Item::Control(&ControlFile::shut_down(Major::OLDEST).to_bytes())).await.unwrap();
        for block in 0..BLOCKS {
            import.item(&Item::RelSize { rel: TABLE, fork: Fork::Main, blocks: block + 1 }).await.unwrap();
            import
                .item(&Item::RelPages { rel: TABLE, fork: Fork::Main, block: BlockNumber(block), pages: &page(edition, block) })
                .await
                .unwrap();
        }
        self.branches
            .finish_import(*branch, import.finish(1 + 2 * u64::from(BLOCKS), START).await.unwrap(), START)
            .await
            .unwrap();
    }

    pub fn timeline(&self, name: &str) -> Rc<Timeline> {
        self.branches.timeline(&self.branches.branch("main", name).unwrap()).unwrap()
    }

    pub async fn keep(&self, window: Duration) {
        self.branches.set_history("main", window.as_secs() as u32).await.unwrap();
    }

    pub async fn branch(&self, name: &str, from: &str, at: At, kind: BranchKind) -> Result<(), BranchError> {
        let request = CreateBranch { name: name.into(), from: from.into(), at, expiry: Expiry(None), kind };
        self.branches.create("main", request).await.map(drop)
    }

    /// Commits a new edition of some pages, and flushes it, because no safekeeper would send it again.
    pub async fn write(&self, name: &str, blocks: Range<u32>, edition: u64) -> Lsn {
        self.branches.add_safekeepers("main", name, &[NodeId(1)]).await.unwrap();
        let end = self.commit(name, blocks, edition, postgres_now()).await;
        self.timeline(name).store().flush().await.unwrap();
        end
    }

    /// Ingests a commit that has this time, with a new edition of some pages.
    pub async fn commit(&self, name: &str, blocks: Range<u32>, edition: u64, time: i64) -> Lsn {
        let timeline = self.timeline(name);
        let (store, mut stream) = (timeline.store(), timeline.wal_stream());
        timeline.load_head().await.unwrap();
        store.ready_for_writes().await.unwrap();
        let mut wal = WalWriter::new(Major::OLDEST, store.last_record_lsn(), store.prev_record_lsn(), 7);
        let (_, end) = wal.append(Rmgr::Transaction as u8, 0, 700, &main_data_payload(&time.to_le_bytes()));
        for block in blocks {
            store.put(Key::page(TABLE, Fork::Main, BlockNumber(block)), end, &Value::Image(page(edition, block).into()));
        }
        stream.feed(wal.start(), wal.bytes()).unwrap();
        timeline.ingest(&mut stream).await.unwrap();
        end
    }

    /// Reads and checks all pages, and returns their editions without repetitions.
    pub async fn editions_at(&self, name: &str, lsn: Lsn) -> Result<Vec<u64>, ReconstructError> {
        let (timeline, mut editions) = (self.timeline(name), Vec::new());
        let fork = timeline.fork(TABLE, Fork::Main, lsn).await?;
        for block in 0..BLOCKS {
            let found = timeline.page(&fork, BlockNumber(block)).await?;
            let edition = u64::from_le_bytes(*found.first_chunk().unwrap());
            assert!(found[..] == page(edition, block), "block {block} of {name} at {lsn}");
            editions.push(edition);
        }
        editions.dedup();
        Ok(editions)
    }

    pub async fn editions(&self, name: &str) -> Vec<u64> {
        self.timeline(name).load_head().await.unwrap();
        self.editions_at(name, self.timeline(name).store().last_record_lsn()).await.unwrap()
    }

    pub fn counter(&self, name: &str, counter: &str) -> u64 {
        self.timeline(name).store().counters().into_iter().find(|found| found.0 == counter).unwrap().1
    }

    pub fn troubles(&self) -> Vec<String> {
        self.branches.troubles().all().into_iter().map(|trouble| trouble.what).collect()
    }

    /// Waits until the disk has no more than so many copies of the table need.
    pub async fn shrinks_to(&self, tables: u64) {
        self.eventually("the space is free", || self.disk.used_bytes() < tables * TABLE_BYTES * 13 / 10).await;
    }

    pub async fn eventually(&self, what: &str, is_so: impl Fn() -> bool) {
        let begun = now();
        while !is_so() {
            assert!(begun.elapsed() < 5 * MINUTE, "never: {what}; the disk has {} bytes", self.disk.used_bytes());
            sleep(Duration::from_secs(1)).await;
        }
    }
}
