//! Segments that are removed, cut or replaced behind the safekeeper's back.

use crate::common::client::{Client, hello};
use crate::common::cluster::append_all;
use crate::common::wal::{self, Random, START, TENANT, TIMELINE};
use crate::common::{Daemon, TestDir, wait_until};
use ironpage_layout::Lsn;
use ironpage_layout::lsn::segment_file_name;
use ironpage_layout::postgres::wal::build::WalWriter;
use ironpage_layout::wire::ErrorCode;
use ironpage_layout::wire::hello::Role;
use std::fs;
use std::path::{Path, PathBuf};

/// A safekeeper with committed WAL, and its leader.
struct Written {
    daemon: Daemon,
    leader: Client,
    writer: WalWriter,
    dir: TestDir,
}

impl Written {
    fn new(name: &str, bytes: u64) -> Written {
        let dir = TestDir::new(name);
        let daemon = Daemon::start(&dir.0);
        Client::admin(daemon.address).create(&wal::create()).unwrap();
        let (mut leader, mut writer) = (Client::proposer(daemon.address).0, wal::writer());
        assert!(leader.vote(1).unwrap().1.granted);
        leader.elected(1, &[(1, START)]).unwrap();
        let end = *wal::fill(&mut writer, &mut Random(3), bytes).last().unwrap();
        append_all(&mut leader, 1, &writer, START, end);
        leader.append(1, end, end, &[]);
        wait_until(|| daemon.status().timelines[0].commit_lsn == end);
        Written { daemon, leader, writer, dir }
    }

    fn segment(&self, number: u64) -> PathBuf {
        self.dir.0.join(TENANT.to_string()).join(TIMELINE.to_string()).join(segment_file_name(number))
    }

    /// Makes more WAL without sending it, and returns where that begins and ends.
    fn grow(&mut self, bytes: u64) -> (Lsn, Lsn) {
        (self.writer.position(), *wal::fill(&mut self.writer, &mut Random(4), bytes).last().unwrap())
    }

    #[track_caller]
    fn assert_next_wal_is_refused(&mut self, why: &str) {
        let (from, to) = self.grow(100);
        self.leader.append(1, from, from, wal::slice(&self.writer, from, to));
        let error = self.leader.wait_flushed(to).unwrap_err();
        assert!(error.code == ErrorCode::Corrupt && error.message.contains(why), "{error}");
    }
}

fn replace_with_copy(segment: &Path) {
    let copy = segment.with_extension("copy");
    fs::copy(segment, &copy).unwrap();
    fs::rename(copy, segment).unwrap();
}

fn cut(segment: &Path) {
    fs::OpenOptions::new().write(true).open(segment).unwrap().set_len(8192).unwrap();
}

#[test]
fn acknowledges_nothing_in_a_segment_that_was_removed_cut_or_replaced() {
    let remove: fn(&Path) = |segment| fs::remove_file(segment).unwrap();
    for (damage, why) in [(remove, "is missing"), (cut, "was cut short"), (replace_with_copy, "was replaced")] {
        let mut written = Written::new("open-segment", 50_000);
        damage(&written.segment(1));
        written.assert_next_wal_is_refused(&format!("{} {why}", segment_file_name(1)));
        assert_eq!(written.daemon.status().troubles[0].what, "disk has lost WAL");
    }
}

#[test]
fn puts_no_empty_segment_in_the_place_of_one_that_was_removed_before_it_was_opened() {
    let mut written = Written::new("closed-segment", 50_000);
    assert!(written.daemon.stop().success());
    written.daemon = Daemon::start(&written.dir.0);
    written.leader = Client::proposer(written.daemon.address).0;
    written.leader.elected(1, &[(1, START)]).unwrap();
    fs::remove_file(written.segment(1)).unwrap();
    written.assert_next_wal_is_refused("is missing");
    assert!(!written.segment(1).exists());
}

#[test]
fn the_status_shows_a_removed_segment_of_an_idle_timeline() {
    let written = Written::new("idle-segment", 50_000);
    fs::remove_file(written.segment(1)).unwrap();
    wait_until(|| written.daemon.status().timelines[0].stopped.contains("is missing"));
}

#[test]
fn a_last_segment_that_comes_back_is_refused_until_the_operator_confirms_it() {
    let written = Written::new("returned-segment", 50_000);
    let (segment, aside) = (written.segment(1), written.dir.0.join("aside"));
    assert!(written.daemon.stop().success());
    let daemon = Daemon::start(&written.dir.0);
    assert_eq!(daemon.status().timelines[0].stopped, "");
    // The timeline is not loaded, so only the status can notice this.
    fs::rename(&segment, &aside).unwrap();
    assert!(daemon.status().timelines[0].stopped.contains("is missing; do not use a copy"));
    daemon.kill();

    fs::rename(&aside, &segment).unwrap();
    let daemon = Daemon::start(&written.dir.0);
    assert!(daemon.status().timelines[0].stopped.contains("delete the file lost-wal"));
    assert_eq!(Client::connect(daemon.address, &hello(Role::Proposer)).err().unwrap().code, ErrorCode::Corrupt);
    daemon.kill();

    fs::remove_file(segment.with_file_name("lost-wal")).unwrap();
    let daemon = Daemon::start(&written.dir.0);
    let status = &daemon.status().timelines[0];
    assert_eq!((status.stopped.as_str(), status.flush_lsn), ("", written.writer.position()));
    assert!(Client::proposer(daemon.address).0.vote(2).unwrap().1.granted);
}

#[test]
fn a_removed_segment_without_wal_is_made_again() {
    let mut written = Written::new("prepared-segment", 5 << 20);
    wait_until(|| written.segment(2).exists());
    // The preparation still has to flush the directory and to open the segment. It may fail, or succeed with a removed file.
    fs::remove_file(written.segment(2)).unwrap();
    let (from, to) = written.grow(12 << 20);
    append_all(&mut written.leader, 1, &written.writer, from, to);
    written.daemon.kill();
    let daemon = Daemon::start(&written.dir.0);
    assert!(Client::reader(daemon.address).read_wal(1, START, to, 1).unwrap() == wal::slice(&written.writer, START, to));
}
