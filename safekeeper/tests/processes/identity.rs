//! Real safekeepers on disks that are outdated, emptied, exchanged or copied.

use crate::common::client::{Client, hello};
use crate::common::{Daemon, TestDir, command, fails_to_start, free_port, wait_until, wal};
use ironpage_layout::NodeId;
use ironpage_layout::members::{Announcement, Membership};
use ironpage_layout::wire::ErrorCode;
use ironpage_layout::wire::hello::Role;
use ironpage_layout::wire::member::Order;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Two safekeepers, which are each other's witness.
struct Pair {
    dir: TestDir,
    ports: [u16; 2],
}

impl Pair {
    fn new(name: &str) -> Pair {
        Pair { dir: TestDir::new(name), ports: [free_port(), free_port()] }
    }

    fn disk(&self, id: u64) -> PathBuf {
        self.dir.0.join(id.to_string())
    }

    fn command(&self, id: u64) -> Command {
        let mut command = command(&self.disk(id), id, self.ports[id as usize - 1], &[]);
        command.args(["--peers", &format!("{}=127.0.0.1:{}", 3 - id, self.ports[2 - id as usize])]);
        command
    }

    fn start(&self, id: u64) -> Daemon {
        Daemon::from_command(&mut self.command(id))
    }

    /// Waits until the second safekeeper has stored this start of the first.
    fn wait_witnessed(&self, start: u8) {
        wait_until(|| fs::read(self.disk(2).join("witness/1")).is_ok_and(|bytes| bytes.get(8) == Some(&start)));
    }
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

/// Waits until the safekeeper makes promises.
fn create(daemon: &Daemon) {
    wait_until(|| Client::admin(daemon.address).create(&wal::create()).is_ok());
}

#[test]
fn an_outdated_or_emptied_disk_is_refused_and_the_current_one_can_be_put_back() {
    let pair = Pair::new("identity-outdated");
    let (first, _second) = (pair.start(1), pair.start(2));
    create(&first);
    first.kill();
    let (old, current) = (pair.dir.0.join("old"), pair.dir.0.join("current"));
    copy(&pair.disk(1), &old);
    let first = pair.start(1);
    assert!(Client::proposer(first.address).0.vote(5).unwrap().1.granted);
    pair.wait_witnessed(2);
    first.kill();
    fs::rename(pair.disk(1), &current).unwrap();

    fs::rename(&old, pair.disk(1)).unwrap();
    for disk in ["outdated", "missing"] {
        let (code, log) = fails_to_start(&mut pair.command(1));
        let refused = fs::read_to_string(pair.disk(1).join("refused")).unwrap_or_else(|error| panic!("{disk}: {error}: {log}"));
        assert!(code == Some(1) && log.contains(refused.trim()), "{disk}: {log}");
        assert!(refused.contains("outdated copy") && refused.contains("`ironpage safekeeper replace 1`"), "{refused}");
        // It needs no witness for that any more.
        assert_eq!(fails_to_start(&mut command(&pair.disk(1), 1, 0, &[])).0, Some(1));
        fs::remove_dir_all(pair.disk(1)).unwrap();
    }

    fs::rename(&current, pair.disk(1)).unwrap();
    assert_eq!(Client::proposer(pair.start(1).address).1.0, 5);
}

#[test]
fn a_copy_of_a_stopped_cluster_starts_but_makes_no_promise_until_a_peer_or_its_successor_answers() {
    let (original, copied) = (Pair::new("identity-original"), Pair::new("identity-copy"));
    let daemons = [original.start(1), original.start(2)];
    daemons.iter().for_each(create);
    original.wait_witnessed(1);
    drop(daemons);
    (1..=2).for_each(|id| copy(&original.disk(id), &copied.disk(id)));

    let first = copied.start(1);
    let announcement = Announcement::new(Membership::first([NodeId(1)].into_iter().collect()), &Default::default());
    std::thread::scope(|scope| {
        let is_held = |error: Option<_>| assert_eq!(error, Some(ErrorCode::Unavailable));
        let (address, announcement) = (first.address, announcement.clone());
        scope.spawn(move || is_held(Client::connect(address, &hello(Role::Proposer)).err().map(|it| it.code)));
        scope.spawn(move || is_held(Client::admin(address).create(&wal::create()).err().map(|it| it.code)));
        scope.spawn(move || is_held(Client::admin(address).order(Order::Configure, announcement).err().map(|it| it.code)));
    });
    assert_eq!(Client::reader(first.address).read_wal(0, wal::START.segment_start(), wal::START, 0), Ok(wal::prefix()));
    assert_eq!(Client::admin(first.address).order(Order::Configure, Announcement::default()).unwrap().end.lsn, wal::START);
    assert!(first.status().troubles.iter().any(|trouble| trouble.what.contains("confirm its disk")));
    let second = copied.start(2);
    [&first, &second].into_iter().for_each(create);
    wait_until(|| first.status().troubles.is_empty());

    drop((first, second));
    let first = copied.start(1);
    let _successor = Daemon::start_as(&copied.disk(3), 3, copied.ports[1], &[]);
    create(&first);
}

#[test]
fn a_directory_belongs_to_the_first_id_that_records_a_start_in_it() {
    let dir = TestDir::new("identity-owner");
    let daemon = Daemon::start(&dir.0);
    create(&daemon);
    daemon.kill();
    // Earlier releases had no such file.
    fs::remove_file(dir.0.join("identity")).unwrap();
    Daemon::from_command(command(&dir.0, 1, 0, &[]).arg("--known-disk")).kill();

    let (code, log) = fails_to_start(&mut command(&dir.0, 2, 0, &[]));
    assert!(code == Some(1) && log.contains("belongs to safekeeper 1") && dir.0.join("refused").exists(), "{log}");
    assert_eq!(Daemon::start(&dir.0).status().timelines.len(), 1);
    assert!(!dir.0.join("refused").exists());
}

#[test]
fn a_known_disk_must_not_be_missing_or_empty() {
    let dir = TestDir::new("identity-known");
    let disk = dir.0.join("disk");
    let refuses = || {
        let (code, log) = fails_to_start(command(&disk, 4, 0, &[]).arg("--known-disk"));
        assert!(code == Some(1) && log.contains("`ironpage safekeeper replace 4`"), "{log}");
        fs::read_dir(&disk).map(Iterator::count).ok()
    };
    assert_eq!(refuses(), None);
    fs::create_dir(&disk).unwrap();
    assert_eq!(refuses(), Some(0));
    fs::write(disk.join("lock"), "").unwrap();
    assert_eq!(refuses(), Some(1));
    fs::write(disk.join("scrub-wal.json"), "").unwrap();
    fs::write(disk.join("scrub-wal.json.tmp"), "").unwrap();
    assert_eq!(refuses(), Some(3));
}

#[test]
fn a_safekeeper_ends_when_its_directory_vanishes() {
    let dir = TestDir::new("identity-vanished");
    let disk = dir.0.join("disk");
    let mut daemon = Daemon::start(&disk);
    create(&daemon);
    fs::remove_dir_all(&disk).unwrap();
    assert_eq!(daemon.exit_code(), Some(1));
    daemon.wait_for_log("`ironpage safekeeper replace 1`");
    assert!(!disk.exists());
}
