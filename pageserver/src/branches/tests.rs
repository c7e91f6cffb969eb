//! Tests of branches on simulated machines, mostly with disks that fail.

use super::*;
use crate::metadata::{Replacement, TenantState};
use crate::store::{StoreConfig, TimelineRecord};
use crate::timeline::{At, Import};
use crate::worker::{Program, WorkerConfig};
use ironpage_daemon::cli::Address;
use ironpage_daemon::frames::accept;
use ironpage_io::driver::simulator::{Cluster, Disk, Faults, Simulator};
use ironpage_io::net::Listener;
use ironpage_io::time::{now, sleep, timeout};
use ironpage_io::{fs, run_on};
use ironpage_layout::Major;
use ironpage_layout::postgres::control::ControlFile;
use ironpage_layout::wire::admin::{KIND_BRANCH, TimelineCreate};
use ironpage_layout::wire::basebackup::Item;
use ironpage_layout::wire::walstream::Standing;
use ironpage_layout::wire::{ErrorCode, Kind, RemoteError};
use ironpage_layout::{Lsn, NodeId, Term};
use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

const TENANT: TenantId = TenantId([1; 16]);
const ROOT: TimelineId = TimelineId([2; 16]);
const START: Lsn = Lsn(0x1000100);
const PREV: Lsn = Lsn(0x1000028);

pub(crate) fn simulate<F: Future>(seed: u64, disk: &Disk, faults: Faults, main: impl FnOnce() -> F) -> F::Output {
    run_on(Box::new(Simulator::new(seed, disk.clone(), faults)), main).unwrap()
}

pub(crate) async fn open() -> Result<Branches, BranchError> {
    open_with(Vec::new()).await
}

async fn open_with(safekeepers: Vec<Address>) -> Result<Branches, BranchError> {
    let config = TimelinesConfig { dir: PathBuf::from("/data"), store: StoreConfig::default() };
    // Nothing here needs redo.
    let program = Program { postgres: PathBuf::from("/no/postgres"), library: PathBuf::from("/no/redo.so") };
    Branches::open(config, Worker::new(WorkerConfig::new(Major::OLDEST, program)), safekeepers).await
}

pub(crate) fn main_request() -> TimelineCreate {
    TimelineCreate {
        tenant: TENANT,
        timeline: ROOT,
        system_id: 7,
        postgres_version: 150_018,
        start_lsn: START,
        prev_record_lsn: PREV,
        readable_lsn: START,
        kind: KIND_BRANCH,
        prefix_length: 0,
        name: "main".into(),
    }
}

/// Sends all items of an import of a root named `main`, which has no relations. The import is not finished yet.
async fn begin_import(branches: &Branches) -> (BranchRecord, Import) {
    let Admission::Begin(branch) = branches.admit_import(&main_request()).await.unwrap() else { panic!("it is new") };
    let record = TimelineRecord {
        tenant: TENANT,
        timeline: ROOT,
        name: "main".into(),
        system_id: 7,
        postgres_version: 150_018,
        start_lsn: START,
        prev_record_lsn: PREV,
        readable_lsn: START,
        ancestor: None,
    };
    let mut import = branches.timelines().import(record).await.unwrap().unwrap();
    import.item(&Item::Control(&ControlFile::shut_down(Major::OLDEST).to_bytes())).await.unwrap();
    (*branch, import)
}

pub(crate) async fn import(branches: &Branches) {
    import_with(branches, &[]).await;
}

/// As [`import`], with more items.
pub(crate) async fn import_with(branches: &Branches, items: &[Item<'_>]) {
    branches.create_tenant("main", Some(TENANT)).await.unwrap();
    let (branch, mut import) = begin_import(branches).await;
    for item in items {
        import.item(item).await.unwrap();
    }
    let timeline = import.finish(1 + items.len() as u64, START).await.unwrap();
    branches.finish_import(branch, timeline, START).await.unwrap();
}

fn request(name: &str) -> CreateBranch {
    CreateBranch { name: name.into(), from: "main".into(), at: At::Head, expiry: Expiry(None), kind: BranchKind::Branch }
}

/// Writes and flushes fail at random while branches are created, reset and restored. After the next start each branch must be
/// complete, either old or new. So files must stay as long as the journal on disk may name them.
#[test]
fn what_the_journal_may_have_on_disk_is_not_removed() {
    let (mut done, mut failed, mut kept) = (0, 0, 0);
    for seed in 0..600 {
        let disk = Disk::new();
        simulate(seed, &disk, Faults::default(), || async {
            let branches = open().await.unwrap();
            import(&branches).await;
            branches.create("main", request("old")).await.unwrap();
            assert_eq!(branches.state().tenants().next().unwrap().state, TenantState::Active);
        });
        // If an append to the journal fails, the journal is written to a new file. A change only fails if that fails too.
        let faults = Faults {
            failed_writes: 20,
            failed_syncs: 80,
            failed_names: 80,
            short_transfers: 100,
            interrupted: 50,
            ..Faults::default()
        };
        let made: Rc<RefCell<Vec<&str>>> = Rc::default();
        let told = made.clone();
        failed += simulate(seed, &disk, faults, || async move {
            // The pageserver may not even start.
            let Ok(branches) = open().await else { return 0 };
            let failed = Cell::new(0);
            let all = async {
                for name in ["a", "b", "c"] {
                    match branches.create("main", request(name)).await {
                        Ok(_) => told.borrow_mut().push(name),
                        Err(_) => failed.set(failed.get() + 1),
                    }
                }
                let _ = branches.restore("main", "old", At::Lsn(START)).await;
                let _ = branches.reset("main", "old", Children::Refuse).await;
            };
            // The process may end while nobody knows yet whether a change reached the disk.
            let _ = timeout(Duration::from_micros(ironpage_io::random() % 500_000), all).await;
            failed.get()
        });
        let made = made.take();
        if seed % 2 == 0 {
            disk.crash(seed);
        }
        let there = simulate(seed, &disk, Faults::default(), || async move {
            let branches = open().await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            for branch in branches.state().branches().filter(|branch| branch.state == BranchState::Active) {
                branches.timeline(branch).unwrap().load_head().await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            }
            branches.branch("main", "old").unwrap();
            ["a", "b", "c"].into_iter().filter(|name| branches.branch("main", name).is_ok()).collect::<Vec<_>>()
        });
        assert!(made.iter().all(|name| there.contains(name)), "seed {seed}: {made:?} were made, {there:?} are there");
        done += made.len();
        kept += there.len() - made.len();
    }
    assert!(done > 100 && failed > 50 && kept > 0, "{done} {failed} {kept}");
}

/// A restart on a full disk serves everything that was served before. Changes are refused and do no harm.
#[test]
fn a_start_on_a_full_disk_serves_what_there_is_and_changes_nothing() {
    for seed in 0..20 {
        let disk = Disk::new();
        simulate(seed, &disk, Faults::default(), || async {
            let branches = open().await.unwrap();
            import(&branches).await;
            branches.create("main", request("dev")).await.unwrap();
            let half = TimelineCreate { timeline: TimelineId([3; 16]), name: "half".into(), ..main_request() };
            assert!(matches!(branches.admit_import(&half).await, Ok(Admission::Begin(_))));
        });
        simulate(seed, &disk, Faults { disk_full: true, ..Faults::default() }, || async {
            let branches = open().await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            branches.start();
            for name in ["main", "dev"] {
                let timeline = branches.timeline(&branches.branch("main", name).unwrap()).unwrap();
                timeline.load_head().await.unwrap();
            }
            assert_eq!(branches.state().branches().count(), 2, "what was being made is not there");
            let refused = branches.create("main", request("new")).await.unwrap_err();
            assert_eq!(refused.refusal(), Refusal::Unavailable);
            assert!(refused.to_string().contains("nothing was changed; free up space"), "{refused}");
            assert!(branches.delete("main", "dev", Children::Refuse).await.is_err() && branches.failure().is_some());
        });
        disk.crash(seed);
        // Ids depend on the seed, so a new branch needs another seed than the old ones.
        simulate(1000 + seed, &disk, Faults::default(), || async {
            let branches = open().await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            assert_eq!(branches.state().branches().count(), 2);
            branches.create("main", request("new")).await.unwrap();
        });
    }
}

/// On a full disk, changes are refused and leave nothing behind. They work again as soon as there is room, without a restart. If
/// the power fails while the disk is full, the branches are those from before.
#[test]
fn a_full_disk_changes_no_branch_and_all_can_be_changed_once_there_is_room() {
    for seed in 0..60 {
        let (disk, mut cluster) = (Disk::new(), Cluster::new(seed));
        let machine = cluster.add_machine(disk.clone());
        let (step, troubles) = (Rc::new(Cell::new(0)), Rc::new(RefCell::new(Problems::default())));
        let (at, told) = (step.clone(), troubles.clone());
        let main = move || async move {
            let branches = open().await.unwrap();
            import(&branches).await;
            branches.create("main", request("dev")).await.unwrap();
            branches.start();
            *told.borrow_mut() = branches.troubles().clone();
            at.set(1);
            while at.get() == 1 {
                sleep(Duration::from_millis(10)).await;
            }
            for _ in 0..5 {
                let refused = branches.create("main", request("new")).await.unwrap_err();
                assert_eq!(refused.refusal(), Refusal::Unavailable, "seed {seed}: {refused}");
                let refused = branches.delete("main", "dev", Children::Refuse).await.unwrap_err();
                assert!(refused.to_string().contains("nothing was changed"), "seed {seed}: {refused}");
            }
            let dev = branches.timeline(&branches.branch("main", "dev").unwrap()).unwrap();
            dev.load_head().await.unwrap();
            at.set(3);
            while at.get() == 3 {
                sleep(Duration::from_millis(10)).await;
            }
            assert!(branches.failure().is_none(), "seed {seed}: it does not see that there is room");
            assert_eq!(branches.state().branches().count(), 2, "seed {seed}");
            let dirs = fs::read_dir(Path::new("/data").join(TENANT.to_string())).await.unwrap();
            assert_eq!(dirs.len(), 2, "seed {seed}: files of branches that were not made stay");
            branches.create("main", request("new")).await.unwrap();
            branches.delete("main", "dev", Children::Refuse).await.unwrap();
            at.set(5);
        };
        cluster.start(machine, main).unwrap();
        assert!(cluster.run_until(Duration::from_secs(60), || step.get() == 1));
        let full = match seed % 2 {
            0 => Faults { disk_full: true, ..Faults::default() },
            _ => Faults { quota_exhausted: true, ..Faults::default() },
        };
        cluster.set_faults(machine, full);
        step.set(2);
        assert!(cluster.run_until(Duration::from_secs(120), || step.get() == 3), "seed {seed}");
        assert_eq!(troubles.borrow().all().len(), 1, "seed {seed}: the status says nothing");
        let names: &[&str] = if seed % 3 == 0 {
            cluster.cut_power(machine, seed);
            &["dev", "main"]
        } else {
            cluster.set_faults(machine, Faults::default());
            cluster.run_for(Duration::from_secs(35));
            assert!(troubles.borrow().all().is_empty(), "seed {seed}: the status tells of what is over");
            step.set(4);
            assert!(cluster.run_until(Duration::from_secs(60), || step.get() == 5), "seed {seed}");
            &["main", "new"]
        };
        drop(cluster);
        simulate(seed + 1000, &disk, Faults::default(), || async {
            let state = open().await.unwrap_or_else(|error| panic!("seed {seed}: {error}")).state();
            let mut there: Vec<_> = state.branches().map(|branch| branch.name.clone()).collect();
            there.sort();
            assert_eq!(there, names, "seed {seed}");
        });
    }
}

/// The only safekeeper does not answer, so no deletion is ever complete. Expired branches are deleted all the same, and not one
/// after the other.
#[test]
fn branches_expire_beside_each_other_while_a_safekeeper_is_down() {
    const COUNT: usize = 40;
    simulate(1, &Disk::new(), Faults::default(), || async {
        let branches = open_with(vec!["127.0.0.1:9".parse().unwrap()]).await.unwrap();
        import(&branches).await;
        for number in 0..COUNT {
            let name = format!("b{number}");
            branches
                .create("main", CreateBranch { expiry: Expiry::of(Some(60)).unwrap(), at: At::Lsn(START), ..request(&name) })
                .await
                .unwrap();
            branches.add_safekeepers("main", &name, &[NodeId(1)]).await.unwrap();
        }
        branches.start();
        let there = || (0..COUNT).filter(|number| branches.branch("main", &format!("b{number}")).is_ok()).count();
        assert_eq!(there(), COUNT);
        let begun = now();
        while there() > 0 {
            sleep(Duration::from_millis(100)).await;
            assert!(begun.elapsed() < Duration::from_secs(65), "{} are still there", there());
        }
        // Their files are removed too, for FILE_REMOVALS_MAX branches at a time.
        let files = || branches.timelines().children(TENANT, ROOT).len();
        while files() > 0 {
            sleep(Duration::from_millis(100)).await;
            assert!(begun.elapsed() < Duration::from_secs(65), "{} are still on disk", files());
        }
        // The journal keeps their records until the safekeeper has answered.
        assert_eq!(branches.state().branches().filter(|branch| branch.state == BranchState::Deleting).count(), COUNT);
    });
}

/// The error names the endpoint that holds the lease, and says how long the lease lasts if that endpoint never gives it back.
#[test]
fn a_refusal_names_the_holder_of_a_lease_and_how_long_it_outlives_him() {
    simulate(1, &Disk::new(), Faults::default(), || async {
        let branches = open().await.unwrap();
        import(&branches).await;
        let lease = CreateBranch { kind: BranchKind::Snapshot, expiry: Expiry::of(Some(300)).unwrap(), ..request("at-past") };
        branches.create("main", lease).await.unwrap();
        branches.create("main", request("child")).await.unwrap();
        let said = branches.delete("main", "main", Children::Refuse).await.unwrap_err().to_string();
        assert!(said.contains("expires 300 s after"), "{said}");
        assert!(said.contains("read-only endpoint 'past'") && said.contains("'child'"), "{said}");
        branches.delete("main", "at-past", Children::Refuse).await.unwrap();
        let said = branches.delete("main", "main", Children::Refuse).await.unwrap_err().to_string();
        assert!(!said.contains("snapshot") && said.contains("'child'"), "{said}");
    });
}

const YEAR: Duration = Duration::from_secs(365 * 86_400);
const HOUR: Duration = Duration::from_secs(3600);

/// A pageserver on a simulated machine whose clock can be set.
struct Machine {
    branches: Rc<RefCell<Option<Branches>>>,
    cluster: Cluster,
    machine: ironpage_io::driver::simulator::Machine,
}

impl Machine {
    fn new(made: Vec<CreateBranch>) -> Machine {
        let mut cluster = Cluster::new(1);
        let machine = cluster.add_machine(Disk::new());
        let mut machine = Machine { cluster, machine, branches: Rc::default() };
        machine.start(made);
        machine
    }

    fn start(&mut self, made: Vec<CreateBranch>) {
        let told = self.branches.clone();
        let main = move || async move {
            let branches = open().await.unwrap();
            if branches.tenant("main").is_err() {
                import(&branches).await;
            }
            for request in made {
                branches.create("main", request).await.unwrap();
            }
            branches.start();
            *told.borrow_mut() = Some(branches);
            std::future::pending::<()>().await;
        };
        self.cluster.start(self.machine, main).unwrap();
        let branches = self.branches.clone();
        assert!(self.cluster.run_until(Duration::from_secs(60), || branches.borrow().is_some()));
    }

    fn restart(&mut self) {
        self.branches.take();
        self.cluster.kill(self.machine);
        self.start(Vec::new());
    }

    fn is_there(&self, name: &str) -> bool {
        self.branches.borrow().as_ref().unwrap().branch("main", name).is_ok()
    }

    /// Lets `time` pass, `times` times, and returns whether the branch was there each time.
    fn stays(&mut self, name: &str, times: u32, time: Duration) -> bool {
        (0..times).all(|_| {
            self.cluster.run_for(time);
            self.is_there(name)
        })
    }
}

fn snapshot(name: &str, seconds: u64) -> CreateBranch {
    CreateBranch { kind: BranchKind::Snapshot, expiry: Expiry(Some(seconds)), ..request(name) }
}

/// Setting the clock does not end a lease, and a restart begins it anew.
#[test]
fn a_lease_is_not_over_because_the_clock_was_set() {
    let mut machine = Machine::new(vec![snapshot("at-past", 300)]);
    machine.cluster.run_for(Duration::from_secs(100));
    machine.cluster.set_clock_ahead(machine.machine, YEAR);
    assert!(machine.stays("at-past", 1, Duration::from_secs(150)), "the clock ended it");
    // After a restart the lease has its full length again.
    machine.restart();
    assert!(machine.stays("at-past", 1, Duration::from_secs(280)), "it did not begin anew");
    machine.cluster.set_clock_ahead(machine.machine, Duration::ZERO);
    assert!(!machine.stays("at-past", 1, Duration::from_secs(60)), "nobody renewed it, and it is there");
}

#[test]
fn the_lease_of_a_holder_who_renews_it_goes_on_also_on_a_full_disk() {
    let (mut cluster, renewed) = (Cluster::new(1), Rc::new(Cell::new(0)));
    let machine = cluster.add_machine(Disk::new());
    let told = renewed.clone();
    let main = move || async move {
        let branches = open().await.unwrap();
        import(&branches).await;
        branches.create("main", snapshot("at-past", 60)).await.unwrap();
        branches.start();
        loop {
            sleep(Duration::from_secs(40)).await;
            let change = Change { expiry: Some(Expiry(Some(60))), ..Change::default() };
            let branch = branches.change("main", "at-past", change).await.unwrap();
            let left = branches.shown(&branch).expires_at_us.unwrap() - now_us();
            assert!((59_000_000..=60_000_000).contains(&left), "{left}");
            told.set(told.get() + 1);
        }
    };
    cluster.start(machine, main).unwrap();
    assert!(cluster.run_until(Duration::from_secs(60), || renewed.get() == 1));
    cluster.set_faults(machine, Faults { disk_full: true, ..Faults::default() });
    cluster.run_for(Duration::from_secs(410));
    assert_eq!(renewed.get(), 11);
}

/// A wrong clock must not delete a branch the moment it jumps. If nobody corrects the clock within an hour, its time counts.
#[test]
fn a_clock_that_is_a_year_ahead_for_a_while_deletes_no_branch() {
    let week = CreateBranch { expiry: Expiry(Some(7 * 86_400)), ..request("week") };
    let hour = CreateBranch { expiry: Expiry(Some(3600)), ..request("hour") };
    let mut machine = Machine::new(vec![week, hour]);
    for _ in 0..3 {
        machine.cluster.set_clock_ahead(machine.machine, YEAR);
        assert!(machine.stays("week", 1, HOUR / 4), "a clock that jumped deleted a branch");
        machine.cluster.set_clock_ahead(machine.machine, Duration::ZERO);
        assert!(machine.stays("week", 1, Duration::from_secs(10)));
    }
    assert!(machine.is_there("hour"));
    // Both clocks say that this branch has expired, so it is deleted at once.
    assert!(!machine.stays("hour", 1, HOUR / 4));
    // If nobody sets the clock back, its time counts. This is also what happens if the machine slept or was off when the date
    // came.
    machine.cluster.set_clock_ahead(machine.machine, YEAR);
    assert!(machine.stays("week", 1, HOUR / 2));
    machine.restart();
    assert!(machine.stays("week", 3, HOUR / 4));
    assert!(!machine.stays("week", 1, HOUR / 2));
}

/// A tenant is created again under its old id while the old tenant's files are being removed. The new one's directory must stay.
#[test]
fn a_tenant_that_is_made_again_keeps_its_directory() {
    let mut waited = 0;
    for seed in 0..60 {
        waited += simulate(seed, &Disk::new(), Faults::default(), || async move {
            let branches = open().await.unwrap();
            import(&branches).await;
            let deleting = branches.clone();
            let deleted = ironpage_io::spawn(async move { deleting.delete_tenant("main", Children::Include).await });
            while branches.tenant("main").is_ok_and(|tenant| tenant.state == TenantState::Active) {
                sleep(Duration::from_micros(1)).await;
            }
            let mut refused = 0;
            // The id is refused while the old tenant is being deleted.
            while let Err(error) = branches.create_tenant("main", Some(TENANT)).await {
                assert_eq!(error.refusal(), Refusal::Conflict, "seed {seed}: {error}");
                refused += 1;
                sleep(Duration::from_micros(seed + 1)).await;
            }
            let (branch, mut import) = begin_import(&branches).await;
            let timeline = import.finish(1, START).await.unwrap();
            branches.finish_import(branch, timeline, START).await.unwrap();
            deleted.await.unwrap().unwrap();
            sleep(Duration::from_secs(1)).await;
            assert!(branches.branch("main", "main").is_ok(), "seed {seed}");
            let dir = PathBuf::from("/data").join(TENANT.to_string()).join(ROOT.to_string());
            assert!(ironpage_io::fs::exists(&dir).await.unwrap(), "seed {seed}: its directory is gone");
            usize::from(refused > 0)
        });
    }
    assert!(waited > 5, "the two never met: {waited}");
}

/// An import's connection may break after all items have arrived. A client that repeats the import waits for the result of the
/// first attempt.
#[test]
fn a_repeated_import_waits_for_the_one_that_is_becoming_durable() {
    for fails in [false, true] {
        simulate(1, &Disk::new(), Faults::default(), || async move {
            let branches = open().await.unwrap();
            branches.create_tenant("main", Some(TENANT)).await.unwrap();
            let (branch, mut import) = begin_import(&branches).await;
            // Before all items have arrived, a repeated import is refused. It does not wait, because items may have been lost
            // with the connection.
            let refused = branches.admit_import(&main_request()).await.unwrap_err();
            assert_eq!(refused.refusal(), Refusal::Unavailable);

            let ending = branches.ending(&branch);
            let again = main_request();
            let mut repeat = std::pin::pin!(branches.admit_import(&again));
            assert!(timeout(Duration::from_secs(5), &mut repeat).await.is_err(), "it did not wait");
            if fails {
                import.abandon().await.unwrap();
                branches.abandon_import(&branch).await;
            } else {
                let timeline = import.finish(1, START).await.unwrap();
                branches.finish_import(branch, timeline, START).await.unwrap();
            }
            drop(ending);
            match (repeat.await.unwrap(), fails) {
                (Admission::There, false) | (Admission::Begin(_), true) => {}
                (other, _) => panic!("{other:?} after it {}", if fails { "failed" } else { "succeeded" }),
            }
        });
    }
}

/// Names of a branch's parent and ancestor.
fn above(branches: &Branches, name: &str) -> (Option<String>, Option<String>) {
    let (state, branch) = (branches.state(), branches.branch("main", name).unwrap());
    let name = |id| state.branch(TENANT, id).map(|branch| branch.name.clone());
    (branch.parent.and_then(name), branch.ancestor.and_then(name))
}

fn of(parent: &str, ancestor: &str) -> (Option<String>, Option<String>) {
    (Some(parent.into()), Some(ancestor.into()))
}

/// A restore gives the old timeline another name. Branches that read it continue to do so, but their parent is the restored
/// branch, so a reset goes there.
#[test]
fn a_branch_keeps_its_parent_when_one_of_the_two_is_restored_or_reset() {
    simulate(1, &Disk::new(), Faults::default(), || async {
        let branches = open().await.unwrap();
        import(&branches).await;
        branches.create("main", request("dev")).await.unwrap();
        branches.create("main", CreateBranch { from: "dev".into(), ..request("child") }).await.unwrap();
        let lease = CreateBranch { from: "dev".into(), kind: BranchKind::Snapshot, ..request("at-past") };
        branches.create("main", lease).await.unwrap();

        let dev = branches.restore("main", "dev", At::Lsn(START)).await.unwrap().backup.name.clone();
        let main = branches.restore("main", "main", At::Lsn(START)).await.unwrap().backup.name.clone();
        assert_eq!(above(&branches, "main"), (None, Some(main.clone())));
        assert_eq!(above(&branches, "dev"), of("main", &dev));
        assert_eq!(above(&branches, &dev), of("main", &main));
        assert_eq!(above(&branches, "child"), of("dev", &dev));
        assert_eq!(above(&branches, "at-past"), of(&dev, &dev), "it belongs to what it reads");

        // The children of `dev` do not read its present timeline, so they do not prevent its reset.
        branches.reset("main", "dev", Children::Refuse).await.unwrap();
        assert_eq!(above(&branches, "dev"), of("main", "main"));
        assert_eq!(above(&branches, "child"), of("dev", &dev));
        let said = branches.delete("main", "dev", Children::Refuse).await.unwrap_err().to_string();
        assert!(said.contains("'child'") && !said.contains("at-past"), "{said}");
        let said = branches.delete("main", &dev, Children::Refuse).await.unwrap_err().to_string();
        assert!(!said.contains("'child'") && said.contains("'at-past'"), "{said}");
        branches.reset("main", "child", Children::Refuse).await.unwrap();
        assert_eq!(above(&branches, "child"), of("dev", "dev"));
        let said = branches.reset("main", "dev", Children::Refuse).await.unwrap_err();
        assert_eq!(said.refusal(), Refusal::HasChildren, "{said}");
        branches.delete("main", "dev", Children::Include).await.unwrap();
        assert!(branches.branch("main", "child").is_err() && branches.branch("main", "at-past").is_ok());
        assert_eq!(branches.reset("main", "main", Children::Refuse).await.unwrap_err().refusal(), Refusal::Conflict);
    });
}

/// Both branches continue from the backup's past. Neither is its child, so a recursive deletion does not include them.
#[test]
fn deleting_a_backup_leaves_the_restored_branch_and_its_older_children() {
    simulate(1, &Disk::new(), Faults::default(), || async {
        let branches = open().await.unwrap();
        import(&branches).await;
        branches.create("main", request("dev")).await.unwrap();
        let backup = branches.restore("main", "main", At::Lsn(START)).await.unwrap().backup.name.clone();
        branches.create("main", CreateBranch { from: backup.clone(), ..request("copy") }).await.unwrap();
        assert_eq!(branches.delete("main", &backup, Children::Refuse).await.unwrap_err().refusal(), Refusal::HasChildren);
        assert_eq!(branches.delete("main", &backup, Children::Include).await.unwrap(), Deletion::GoesOn);
        assert!(branches.branch("main", &backup).is_err() && branches.branch("main", "copy").is_err());
        for name in ["main", "dev"] {
            branches.timeline(&branches.branch("main", name).unwrap()).unwrap().load_head().await.unwrap();
        }

        // The backup of a deleted branch can be deleted like any other branch, with its children.
        let old = branches.restore("main", "dev", At::Lsn(START)).await.unwrap().backup.name.clone();
        branches.create("main", CreateBranch { from: old.clone(), ..request("child") }).await.unwrap();
        branches.delete("main", "dev", Children::Refuse).await.unwrap();
        branches.delete("main", &old, Children::Include).await.unwrap();
        assert!(branches.branch("main", "child").is_err() && branches.branch("main", "main").is_ok());
    });
}

/// Deleted timelines take no room in a branch's record, however often it is reset.
#[test]
fn a_branch_remembers_the_backups_of_its_past_and_where_it_has_gaps() {
    let disk = Disk::new();
    let formers = simulate(1, &disk, Faults::default(), || async {
        let branches = open().await.unwrap();
        import(&branches).await;
        let dev = branches.create("main", request("dev")).await.unwrap().branch;
        for _ in 0..3 {
            branches.reset("main", "dev", Children::Refuse).await.unwrap();
        }
        let backup = branches.restore("main", "dev", At::Head).await.unwrap().backup;
        let last = branches.reset("main", "dev", Children::Refuse).await.unwrap();
        let formers: Vec<_> = last.formers.iter().map(|former| (former.timeline, former.by)).collect();
        let [(deleted, Replacement::Reset), (kept, Replacement::Restore), (_, Replacement::Reset)] = formers[..] else {
            panic!("{formers:?}")
        };
        assert!(deleted != dev.timeline && kept == backup.timeline, "{formers:?}");
        assert!(last.formers.is_sorted_by(|a, b| a.until_us <= b.until_us));
        assert!(backup.formers.is_empty(), "its name is new");
        last.formers.clone()
    });
    simulate(2, &disk, Faults::default(), || async {
        assert_eq!(open().await.unwrap().branch("main", "dev").unwrap().formers, formers);
    });
}

/// A snapshot's endpoint can give it back, or it can expire, whatever was made from it.
#[test]
fn what_is_made_of_a_snapshot_hangs_on_what_that_reads() {
    simulate(1, &Disk::new(), Faults::default(), || async {
        let branches = open().await.unwrap();
        import(&branches).await;
        branches.create("main", request("dev")).await.unwrap();
        let lease = CreateBranch { from: "dev".into(), kind: BranchKind::Snapshot, ..request("at-past") };
        branches.create("main", lease).await.unwrap();
        for (name, at) in [("head", At::Head), ("lsn", At::Lsn(START))] {
            let made = branches.create("main", CreateBranch { from: "at-past".into(), at, ..request(name) }).await.unwrap();
            assert_eq!((made.point.lsn, made.point.is_rounded()), (START, false));
            assert_eq!(above(&branches, name), of("dev", "dev"));
        }
        branches.delete("main", "at-past", Children::Refuse).await.unwrap();
    });
}

#[test]
fn a_branch_whose_time_is_over_stays_for_its_child_and_goes_after_it() {
    simulate(1, &Disk::new(), Faults::default(), || async {
        let branches = open().await.unwrap();
        import(&branches).await;
        let brief = CreateBranch { expiry: Expiry::of(Some(5)).unwrap(), ..request("brief") };
        branches.create("main", brief).await.unwrap();
        branches.create("main", CreateBranch { from: "brief".into(), ..request("child") }).await.unwrap();
        branches.start();
        sleep(Duration::from_secs(60)).await;
        assert!(branches.branch("main", "brief").is_ok());
        branches.delete("main", "child", Children::Refuse).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        assert!(branches.branch("main", "brief").is_err());
    });
}

#[test]
fn backups_of_the_longest_name_and_of_one_second_have_names_of_their_own() {
    simulate(1, &Disk::new(), Faults::default(), || async {
        let branches = open().await.unwrap();
        import(&branches).await;
        let longest = "x".repeat(63);
        branches.create("main", request(&longest)).await.unwrap();
        let second = || now_us() / 1_000_000;
        while now_us() % 1_000_000 > 100_000 {
            sleep(Duration::from_millis(10)).await;
        }
        let begun = second();
        let mut backups = BTreeSet::new();
        for _ in 0..3 {
            let restored = branches.restore("main", &longest, At::Lsn(START)).await.unwrap();
            assert_eq!(restored.branch.name, longest);
            assert!(restored.backup.name.starts_with("xxx") && restored.backup.name.contains("-before-"));
            backups.insert(restored.backup.name.clone());
        }
        assert_eq!((backups.len(), second()), (3, begun), "{backups:?}");
        assert!(backups.iter().all(|name| name.len() <= 63 && branches.branch("main", name).is_ok()), "{backups:?}");
    });
}

/// One reset takes the name. The other is refused, and leaves no branch behind.
#[test]
fn of_two_resets_at_once_one_is_made() {
    for seed in 0..20 {
        simulate(seed, &Disk::new(), Faults::default(), || async move {
            let branches = open().await.unwrap();
            import(&branches).await;
            branches.create("main", request("dev")).await.unwrap();
            let resets = [(); 2].map(|()| {
                let branches = branches.clone();
                ironpage_io::spawn(async move { branches.reset("main", "dev", Children::Refuse).await })
            });
            let mut made = Vec::new();
            for reset in resets {
                match reset.await.unwrap() {
                    Ok(branch) => made.push(branch.timeline),
                    Err(error) => assert_eq!(error.refusal(), Refusal::Conflict, "seed {seed}: {error}"),
                }
            }
            assert_eq!(made, [branches.branch("main", "dev").unwrap().timeline], "seed {seed}");
            sleep(Duration::from_secs(1)).await;
            assert_eq!(branches.state().branches().count(), 2, "seed {seed}");
        });
    }
}

fn dir_of(timeline: TimelineId) -> PathBuf {
    PathBuf::from("/data").join(TENANT.to_string()).join(timeline.to_string())
}

/// A branch's manifest may have been moved aside, or its directory may have been restored only in part. The files that are left
/// may be the only copy.
#[test]
fn a_branch_without_its_manifest_is_an_error_and_nothing_of_it_is_removed() {
    let disk = Disk::new();
    simulate(1, &disk, Faults::default(), || async { import(&open().await.unwrap()).await });
    simulate(1, &disk, Faults::default(), || async {
        let layers = dir_of(ROOT).join("layers");
        let before = fs::read_dir(&layers).await.unwrap();
        assert!(!before.is_empty());
        let (manifest, aside) = (dir_of(ROOT).join(MANIFEST_NAME), dir_of(ROOT).join("aside"));
        fs::rename(&manifest, &aside).await.unwrap();
        let error = open().await.map(drop).unwrap_err();
        assert_eq!(fs::read_dir(&layers).await.expect("its layers are there"), before);
        // The daemon adds the advice for local damage.
        assert!(error.to_string().contains(&manifest.display().to_string()) && error.is_local_damage(), "{error}");
        fs::rename(&aside, &manifest).await.unwrap();
        open().await.unwrap().branch("main", "main").unwrap();
    });
}

/// A user who hears that a deletion failed continues to write to the branch, so a restart must not delete it after all. One
/// failed flush does not make a deletion fail. If all flushes fail, the error says what may be lost.
#[test]
fn a_deletion_whose_flush_fails_is_made_all_the_same_or_says_what_it_puts_at_risk() {
    for is_one in [true, false] {
        let (disk, mut cluster) = (Disk::new(), Cluster::new(1));
        let machine = cluster.add_machine(disk.clone());
        let (begun, deleted) = (Rc::new(Cell::new(false)), Rc::new(RefCell::new(None)));
        let (is_ready, result) = (begun.clone(), deleted.clone());
        let main = move || async move {
            let branches = open().await.unwrap();
            import(&branches).await;
            branches.create("main", request("dev")).await.unwrap();
            is_ready.set(true);
            sleep(Duration::from_secs(1)).await;
            let deletion = branches.delete("main", "dev", Children::Refuse).await;
            *result.borrow_mut() = Some((deletion, branches.failure().is_some()));
        };
        cluster.start(machine, main).unwrap();
        assert!(cluster.run_until(Duration::from_secs(60), || begun.get()));
        cluster.set_faults(machine, Faults { failed_syncs: 1000, ..Faults::default() });
        while cluster.happened().failed_syncs == 0 {
            assert!(cluster.step(cluster.now() + Duration::from_secs(60)));
        }
        if is_one {
            cluster.set_faults(machine, Faults::default());
        }
        assert!(cluster.run_until(Duration::from_secs(60), || deleted.borrow().is_some()));
        let (deletion, has_failed) = deleted.take().unwrap();
        assert_eq!(has_failed, !is_one);
        match deletion {
            Ok(_) => assert!(is_one),
            Err(error) => assert!(!is_one && error.to_string().contains("may be lost"), "{error}"),
        }
        drop(cluster);
        // Ids depend on the seed.
        let is_there = simulate(2, &disk, Faults::default(), || async { open().await.unwrap().branch("main", "dev").is_ok() });
        assert!(!is_one || !is_there);
    }
}

/// The first start of a branch reached one safekeeper but no quorum, so no leader ever wrote to the branch.
#[test]
fn a_branch_that_no_leader_wrote_to_ends_where_it_began() {
    simulate(1, &Disk::new(), Faults::default(), || async {
        let keepers = [Some(0), None, None].map(safekeeper);
        let branches = open_with(keepers.to_vec()).await.unwrap();
        import(&branches).await;
        assert_eq!(branches.create("main", request("dev")).await.unwrap().point.lsn, START);
    });
    // If there was a leader, a safekeeper that does not know the timeline may have lost its disk, and acknowledged WAL with it.
    simulate(1, &Disk::new(), Faults::default(), || async {
        let keepers = [Some(1), None, None].map(safekeeper);
        let branches = open_with(keepers.to_vec()).await.unwrap();
        import(&branches).await;
        assert_eq!(branches.create("main", request("dev")).await.unwrap_err().refusal(), Refusal::Unavailable);
    });
}

/// 300 branches without an endpoint cost no message and no log line in an hour. Once a branch is registered at safekeepers, the
/// pageserver asks them at once.
#[test]
fn branches_that_were_never_written_ask_nobody_and_say_nothing() {
    const COUNT: usize = 300;
    let (lines, counted) = (Rc::new(Cell::new((0, 0))), Rc::new(Cell::new(0)));
    let told = lines.clone();
    ironpage_daemon::log::set_sink(Some(Box::new(move |line: &str| told.set((told.get().0 + 1, told.get().1 + line.len())))));
    simulate(1, &Disk::new(), Faults::default(), || async {
        let keepers = [counting_safekeeper(None, &counted), counting_safekeeper(None, &counted)];
        let branches = open_with(keepers.to_vec()).await.unwrap();
        branches.start();
        import(&branches).await;
        for number in 0..COUNT {
            branches.create("main", CreateBranch { at: At::Lsn(START), ..request(&format!("b{number}")) }).await.unwrap();
        }
        // Only the root is asked for: every import creates its timeline at the safekeepers, but these ones do not have it.
        sleep(Duration::from_secs(60)).await;
        let (before, lines_before) = (counted.get(), lines.get());
        sleep(HOUR).await;
        let asked = counted.get() - before;
        assert!(asked < 2 * 3600 / 10 + 10, "{asked} questions in an hour");
        let (count, bytes) = (lines.get().0 - lines_before.0, lines.get().1 - lines_before.1);
        assert!(count < 10 && bytes < 2000, "{count} lines, {bytes} bytes in an hour");
        let before = counted.get();
        branches.add_safekeepers("main", "b7", &[NodeId(1), NodeId(2)]).await.unwrap();
        sleep(Duration::from_millis(100)).await;
        assert!(counted.get() >= before + 2, "it waits for something else");
    });
    ironpage_daemon::log::set_sink(None);
}

/// A safekeeper that has every timeline at its start, with a leader of term `term`. With `None`, it knows no timeline.
fn safekeeper(term: Option<u64>) -> Address {
    counting_safekeeper(term, &Rc::default())
}

/// Like [`safekeeper`], and counts its connections.
fn counting_safekeeper(term: Option<u64>, connections: &Rc<Cell<usize>>) -> Address {
    let mut listener = Listener::bind_tcp("127.0.0.1:0").unwrap();
    let address = listener.name().parse().unwrap();
    let connections = connections.clone();
    drop(ironpage_io::spawn(async move {
        while let Ok(stream) = listener.accept().await {
            connections.set(connections.get() + 1);
            let mut accepted = accept(stream).await.unwrap();
            let Some(term) = term else {
                let unknown = RemoteError { code: ErrorCode::NotFound, message: "no such timeline".into() };
                accepted.refuse(&unknown).await.unwrap();
                continue;
            };
            accepted.welcome(NodeId(1)).await.unwrap();
            // A peer that asks for WAL gets none.
            let Ok(asked) = accepted.reader.expect(&[Kind::Standing], "Standing").await else { continue };
            let id = asked.header.request_id;
            let standing = Standing {
                accepted_term: term.into(),
                term_start_lsn: 0.into(),
                flush_lsn: START.0.into(),
                record_end: START.0.into(),
                commit_lsn: START.0.into(),
            };
            accepted.writer.send(Kind::StandingReply, id, Term(term), |out| standing.encode(out)).await.unwrap();
            let _ = accepted.reader.next().await;
        }
    }));
    address
}

/// The safekeeper that has the WAL of these branches is down, so their deletion cannot be completed. Their files are removed all
/// the same, those of children first.
#[test]
fn a_subtree_leaves_the_disk_while_a_safekeeper_is_down() {
    simulate(1, &Disk::new(), Faults::default(), || async {
        let branches = open_with(vec!["127.0.0.1:9".parse().unwrap()]).await.unwrap();
        import(&branches).await;
        let mut dirs = Vec::new();
        for (name, from) in [("dev", "main"), ("child", "dev"), ("grandchild", "child")] {
            let made = branches.create("main", CreateBranch { from: from.into(), at: At::Lsn(START), ..request(name) }).await;
            assert_eq!(above(&branches, name), of(from, from));
            branches.add_safekeepers("main", name, &[NodeId(1)]).await.unwrap();
            dirs.push(dir_of(made.unwrap().branch.timeline));
        }
        assert_eq!(branches.delete("main", "dev", Children::Include).await.unwrap(), Deletion::GoesOn);
        for dir in dirs {
            assert!(!fs::exists(&dir).await.unwrap(), "{} is still there", dir.display());
        }
        assert_eq!(branches.state().branches().filter(|branch| branch.state == BranchState::Deleting).count(), 3);
    });
}

/// A client that created the branch at safekeepers meanwhile must learn that it has to delete it there, because the deletion may
/// have asked these safekeepers before.
#[test]
fn a_branch_that_is_being_deleted_is_given_to_no_safekeeper() {
    simulate(1, &Disk::new(), Faults::default(), || async {
        let branches = open_with(vec!["127.0.0.1:9".parse().unwrap()]).await.unwrap();
        import(&branches).await;
        let dev = CreateBranch { at: At::Lsn(START), ..request("dev") };
        let id = branches.create("main", dev).await.unwrap().branch.timeline.to_string();
        branches.add_safekeepers("main", "dev", &[NodeId(1)]).await.unwrap();
        assert_eq!(branches.delete("main", "dev", Children::Refuse).await.unwrap(), Deletion::GoesOn);
        assert_eq!(branches.branch("main", &id).unwrap().state, BranchState::Deleting);
        let refused = branches.add_safekeepers("main", &id, &[NodeId(2)]).await.unwrap_err();
        assert_eq!(refused.refusal(), Refusal::NotFound, "{refused}");
    });
}
