//! Runs a scrub in simulated time, over files whose outcomes the test chooses.

use super::*;
use ironpage_io::driver::simulator::{Disk, Faults, Simulator};
use ironpage_io::run_on;
use ironpage_io::time::sleep;

const MINUTE: Duration = Duration::from_secs(60);
/// A file takes 100 s.
const FILE_BYTES: u64 = 100 << 20;

struct Daemon {
    scrub: Scrub,
    files: RefCell<BTreeMap<&'static str, Outcome>>,
    is_reachable: Cell<bool>,
    checked: RefCell<String>,
}

impl Daemon {
    async fn offer(&self, walk: &Walk<'_>) {
        walk.expect(async { self.files.borrow().len() as u64 * FILE_BYTES }).await;
        if !self.is_reachable.get() {
            return walk.skip("t/".into(), "it is down".into());
        }
        let files = self.files.borrow().clone();
        for (name, outcome) in files {
            let check = async {
                self.checked.borrow_mut().push_str(name);
                outcome
            };
            walk.check(format!("t/{name}"), FILE_BYTES, check).await;
        }
    }

    async fn checks_within(&self, time: Duration) -> String {
        sleep(time).await;
        self.checked.take()
    }

    fn damage(&self, name: &'static str) {
        self.files.borrow_mut().insert(name, Outcome::Damaged { message: name.into(), tables: Vec::new() });
    }

    /// The numbers of damaged and of unchecked files.
    async fn findings(&self) -> (u64, u64) {
        let report = self.scrub.report(NodeId(1)).await;
        assert_eq!(self.scrub.problems.has(Trouble::UNREPAIRED), report.damaged > 0);
        (report.damaged, report.unchecked)
    }
}

/// One life of a daemon that makes a pass every day.
fn live(disk: &Disk, test: impl AsyncFnOnce(&Daemon)) {
    live_with(disk, Faults::default(), test);
}

fn live_with(disk: &Disk, faults: Faults, test: impl AsyncFnOnce(&Daemon)) {
    let main = || async {
        fs::create_dir_all("/data").await.unwrap();
        let daemon = Daemon {
            scrub: Scrub::new(Area::Wal, Pace::of_days(1, 1), Path::new("/data"), Problems::default()),
            files: RefCell::new(["a", "b", "c", "d"].map(|name| (name, Outcome::Intact)).into()),
            is_reachable: Cell::new(true),
            checked: RefCell::default(),
        };
        race(test(&daemon), daemon.scrub.run(async |walk| daemon.offer(walk).await)).await;
    };
    run_on(Box::new(Simulator::new(1, disk.clone(), faults)), main).unwrap();
}

#[test]
fn passes_keep_their_pace_and_their_period() {
    live(&Disk::new(), async |daemon| {
        assert_eq!(daemon.checks_within(59 * MINUTE).await, "");
        assert_eq!(daemon.checks_within(3 * MINUTE).await, "ab");
        assert_eq!(daemon.checks_within(23 * 60 * MINUTE).await, "cd");
        assert_eq!(daemon.checks_within(2 * 60 * MINUTE).await, "abcd");
    });
}

#[test]
fn a_pass_goes_on_after_a_restart() {
    let disk = Disk::new();
    live(&disk, async |daemon| assert_eq!(daemon.checks_within(64 * MINUTE).await, "abc"));
    live(&disk, async |daemon| assert_eq!(daemon.checks_within(10 * MINUTE).await, "cd"));
}

#[test]
fn the_progress_keeps_its_total_after_a_restart() {
    let disk = Disk::new();
    live(&disk, async |_| sleep(64 * MINUTE).await);
    live(&disk, async |daemon| {
        daemon.files.borrow_mut().remove("a");
        sleep(MINUTE).await;
        assert_eq!(daemon.scrub.report(NodeId(1)).await.running.map(|pass| pass.expected_bytes), Some(4 * FILE_BYTES));
    });
}

#[test]
fn an_order_begins_anew_at_full_speed_and_a_second_one_joins_it() {
    live(&Disk::new(), async |daemon| {
        assert_eq!(daemon.checks_within(62 * MINUTE).await, "ab");
        daemon.scrub.order().await;
        daemon.scrub.order().await;
        assert_eq!(daemon.checks_within(MINUTE / 60).await, "abcd");
        assert_eq!(daemon.scrub.report(NodeId(1)).await.last.map(|pass| (pass.is_ordered, pass.files)), Some((true, 4)));
        assert_eq!(daemon.checks_within(60 * MINUTE).await, "");
    });
}

#[test]
fn damage_outlasts_a_restart_and_an_outage_until_its_file_is_intact_or_gone() {
    let disk = Disk::new();
    live(&disk, async |daemon| {
        ["a", "b"].into_iter().for_each(|name| daemon.damage(name));
        daemon.scrub.order().await;
        sleep(MINUTE).await;
    });
    live(&disk, async |daemon| {
        daemon.is_reachable.set(false);
        assert_eq!(daemon.findings().await, (2, 0));
        daemon.scrub.order().await;
        sleep(10 * MINUTE).await;
        assert_eq!(daemon.findings().await, (2, 1));
        daemon.files.borrow_mut().remove("b");
        daemon.is_reachable.set(true);
        assert_eq!(daemon.checks_within(30 * MINUTE).await, "acd");
        assert_eq!(daemon.findings().await, (0, 0));
    });
}

#[test]
fn damage_that_a_full_disk_could_not_record_is_found_again_after_a_restart() {
    let disk = Disk::new();
    live(&disk, async |_| sleep(120 * MINUTE).await);
    live_with(&disk, Faults { disk_full: true, ..Faults::default() }, async |daemon| {
        daemon.damage("b");
        daemon.scrub.order().await;
        sleep(30 * MINUTE).await;
    });
    live(&disk, async |daemon| {
        daemon.damage("b");
        sleep(MINUTE).await;
        assert_eq!(daemon.findings().await, (1, 0));
    });
    live(&disk, async |daemon| assert_eq!(daemon.checks_within(10 * MINUTE).await, "b"));
}

#[test]
fn a_suspect_is_checked_at_once_and_lasting_damage_ever_less_often() {
    live(&Disk::new(), async |daemon| {
        sleep(MINUTE).await;
        daemon.damage("c");
        daemon.scrub.suspect("t/c".into());
        assert_eq!(daemon.checks_within(MINUTE / 60).await, "c");
        for _ in 0..50 {
            daemon.scrub.suspect("t/c".into());
            sleep(MINUTE).await;
        }
        assert!((5..12).contains(&daemon.checked.take().len()));
    });
}

#[test]
fn a_repair_between_two_passes_is_reported_until_the_next_one() {
    live(&Disk::new(), async |daemon| {
        sleep(MINUTE).await;
        daemon.files.borrow_mut().insert("c", Outcome::Repaired("c".into()));
        daemon.scrub.suspect("t/c".into());
        sleep(MINUTE).await;
        assert_eq!(daemon.scrub.report(NodeId(1)).await.later_repairs, ["c"]);
        daemon.scrub.order().await;
        sleep(MINUTE).await;
        let report = daemon.scrub.report(NodeId(1)).await;
        assert_eq!((report.later_repairs.len(), report.last.unwrap().repaired), (0, 1));
    });
}
