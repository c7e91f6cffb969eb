//! The disk space that timelines take.

use crate::common::client::Client;
use crate::common::wal::{self, Random, START, TENANT, TIMELINE};
use crate::common::{Daemon, PATIENCE, TestDir};
use ironpage_layout::Lsn;
use ironpage_layout::postgres::wal::build::WalWriter;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Instant;

/// Disk space of a directory's files, as `du` counts it. Parts that were never written take none.
fn bytes_on_disk(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().metadata());
    // A file that is removed meanwhile does not count.
    files.filter_map(Result::ok).map(|file| file.blocks() * 512).sum()
}

#[test]
fn a_branch_that_is_hardly_written_takes_little_space_and_a_busy_one_has_it_ahead() {
    let dir = TestDir::new("space");
    let daemon = Daemon::start(&dir.0);
    Client::admin(daemon.address).create(&wal::create()).unwrap();
    let timeline = dir.0.join(TENANT.to_string()).join(TIMELINE.to_string());
    assert!(bytes_on_disk(&timeline) < 64 << 10, "{} bytes before the first write", bytes_on_disk(&timeline));

    let (mut proposer, _, _) = Client::proposer(daemon.address);
    assert!(proposer.vote(1).unwrap().1.granted);
    proposer.elected(1, &[(1, START)]).unwrap();
    let mut writer = wal::writer();
    let mut write_up_to = |end: Lsn, from: Lsn, writer: &WalWriter, step: u64| {
        let mut at = from;
        while at < end {
            let to = (at + step).min(end);
            proposer.append(1, at, at, wal::slice(writer, at, to));
            proposer.wait_flushed(to).unwrap();
            at = to;
        }
    };
    let row = *wal::fill(&mut writer, &mut Random(1), 1000).last().unwrap();
    write_up_to(row, START, &writer, 50_000);
    assert!(bytes_on_disk(&timeline) < 512 << 10, "{} bytes for one row", bytes_on_disk(&timeline));
    assert_eq!(
        std::fs::metadata(timeline.join("000000010000000000000001")).unwrap().len(),
        16 << 20,
        "a whole segment to readers"
    );

    let end = *wal::fill(&mut writer, &mut Random(2), 9 << 20).last().unwrap();
    write_up_to(end, row, &writer, 50_000);
    let next = timeline.join("000000010000000000000002");
    let until = Instant::now() + PATIENCE;
    while !std::fs::metadata(&next).is_ok_and(|next| next.blocks() * 512 >= 16 << 20) {
        assert!(Instant::now() < until, "the next segment is not made ready");
        std::thread::sleep(std::time::Duration::from_millis(10));
    }

    // A bulk load gets no zeros in advance.
    let loaded = *wal::fill(&mut writer, &mut Random(3), 28 << 20).last().unwrap();
    write_up_to(loaded, end, &writer, 500_000);
    assert_eq!(loaded.segment(), 3);
    let taken = std::fs::metadata(timeline.join("000000010000000000000003")).unwrap().blocks() * 512;
    assert!(taken < loaded.segment_offset() + (64 << 10), "{taken} bytes for WAL up to {loaded}");
}
