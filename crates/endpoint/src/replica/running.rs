//! Finds the transactions that may be running at a base backup's LSN: those that its commit log shows as neither committed nor
//! aborted. Some of them may have crashed, which makes no difference to a snapshot.

use crate::basebackup::Received;
use crate::error::{AtPath, Result};
use ironpage_layout::Lsn;
use ironpage_layout::key::{SLRU_PAGES_PER_SEGMENT, SlruKind};
use ironpage_layout::postgres::control::ControlFile;
use ironpage_layout::postgres::slru::{clog, is_normal_xid};
use ironpage_layout::postgres::wal::standby::RUNNING_MAX;
use std::io::ErrorKind;
use std::path::Path;

const XIDS_PER_FILE: u32 = clog::XIDS_PER_PAGE * SLRU_PAGES_PER_SEGMENT;

/// Returns their ids, oldest first, but at most one more than [`RUNNING_MAX`]. The branch's own WAL begins at `branch_start`.
pub fn find(data_dir: &Path, received: &Received, control: &ControlFile, branch_start: Lsn) -> Result<Vec<u32>> {
    let counters = &control.checkpoint_copy;
    let next = counters.next_xid.get() as u32;
    let oldest_active = match counters.oldest_active_xid.get() {
        // The parent's transactions do not go on in a branch.
        _ if received.lsn == branch_start => next,
        // Pageservers of earlier releases leave a 0 after a shutdown checkpoint.
        0 if control.checkpoint.get() == received.prev_record_lsn.0 => next,
        0 => counters.oldest_xid.get(),
        known => known,
    };
    let age = |xid: u32| next.wrapping_sub(xid);
    let oldest_age = received.prepared.iter().map(|xid| age(*xid)).fold(age(oldest_active), u32::max);
    in_progress(data_dir, next, oldest_age.min(age(counters.oldest_xid.get())))
}

/// Looks at the `count` ids before `next`.
fn in_progress(data_dir: &Path, next: u32, count: u32) -> Result<Vec<u32>> {
    let (mut found, mut file) = (Vec::new(), (u32::MAX, Vec::new()));
    for xid in (1..=count).rev().map(|age| next.wrapping_sub(age)).filter(|xid| is_normal_xid(*xid)) {
        if file.0 != xid / XIDS_PER_FILE {
            let path = data_dir.join(SlruKind::Clog.directory()).join(format!("{:04X}", xid / XIDS_PER_FILE));
            let read = std::fs::read(&path)
                .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(Vec::new()) } else { Err(error) });
            file = (xid / XIDS_PER_FILE, read.at("read", &path)?);
        }
        let status = file.1.get((xid % XIDS_PER_FILE / 4) as usize).map_or(0, |byte| byte >> (xid % 4 * 2) & 3);
        if status != clog::COMMITTED && status != clog::ABORTED {
            found.push(xid);
        }
        if found.len() > RUNNING_MAX {
            break;
        }
    }
    Ok(found)
}

/// The xmin of the first snapshot, with its epoch.
pub fn full_xmin(running: &[u32], next_xid: u64) -> u64 {
    running.first().map_or(next_xid, |oldest| next_xid.saturating_sub((next_xid as u32).wrapping_sub(*oldest).into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_open_transactions_across_the_wraparound() {
        let dir = tempfile::tempdir().unwrap();
        let clog = dir.path().join(SlruKind::Clog.directory());
        std::fs::create_dir(&clog).unwrap();
        let mut last = vec![0b0110_0101; XIDS_PER_FILE as usize / 4];
        *last.last_mut().unwrap() = 0b0100_0110;
        std::fs::write(clog.join("0FFF"), last).unwrap();
        std::fs::write(clog.join("0000"), [0b0100_0000, 0b1001_0001]).unwrap();
        let running = in_progress(dir.path(), 9, 100).unwrap();
        assert_eq!(running, [u32::MAX - 1, 5, 8]);
        assert_eq!((full_xmin(&running, 3 << 32 | 9), full_xmin(&[], 77)), ((3 << 32) - 2, 77));
    }
}
