//! Remembers through a crash how far branches had committed beyond their layers.
//!
//! Otherwise only the bucket could expose safekeepers that were put back from outdated copies, and a primary does not wait for that
//! (docs/decisions/0031). Without the file, only this check is lost.
//!
//! The file is `DIR/commits.1`, where 1 is the format. Its first line is the CRC-32C of the others in eight hexadecimal digits. Each
//! other line has a tenant, a timeline, the revision of its members, and the LSN as a decimal number.

use super::Branches;
use crate::metadata::{BranchKind, BranchRecord};
use ironpage_daemon::{debug, warn};
use ironpage_io::fs;
use ironpage_io::sched::Class;
use ironpage_io::time::sleep;
use ironpage_layout::crc::crc32c;
use ironpage_layout::{Lsn, TenantId, TimelineId};
use std::collections::BTreeSet;
use std::time::Duration;

pub(super) const FILE_NAME: &str = "commits.1";
/// Safekeepers do not notice either if a copy lacks less than this.
const PERIOD: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Committed {
    tenant: TenantId,
    timeline: TimelineId,
    /// The line counts only for these members, because `abandon` may give commits up.
    revision: u64,
    lsn: Lsn,
}

impl Branches {
    /// Tells the timelines what the last process knew.
    pub(super) async fn recall_commits(&self) {
        let path = self.dir().join(FILE_NAME);
        let Some(lines) = fs::read(&path).await.ok().and_then(|bytes| decode(&bytes)) else {
            warn!("{} is damaged, and is ignored; it only helps to find outdated copies of safekeepers", path.display());
            let _ = fs::remove_file(&path).await;
            return;
        };
        let state = self.state();
        for line in lines {
            let branch = state.branch(line.tenant, line.timeline).filter(|branch| revision_of(branch) == line.revision);
            if let Some(timeline) = branch.and_then(|branch| self.timeline(branch).ok()) {
                timeline.note_commits(line.lsn);
            }
        }
    }

    /// Writes the file whenever it lacks commits, for ever.
    pub(super) async fn remember_commits(self) {
        let mut written = BTreeSet::new();
        loop {
            sleep(PERIOD).await;
            let lines = self.unflushed_commits();
            if !lines.is_subset(&written) {
                match fs::write_atomic_as(Class::Flush, self.dir().join(FILE_NAME), encode(&lines).as_bytes()).await {
                    Ok(()) => written = lines,
                    // Flushes report a full or failing disk.
                    Err(error) => debug!("{error}"),
                }
            }
        }
    }

    fn unflushed_commits(&self) -> BTreeSet<Committed> {
        let state = self.state();
        let written = state.branches().filter(|branch| branch.kind != BranchKind::Archive && !branch.safekeepers.is_empty());
        let lines = written.filter_map(|branch| {
            let timeline = self.timelines().get(branch.tenant, branch.timeline)?;
            let lsn = timeline.known_commits();
            let line = Committed { tenant: branch.tenant, timeline: branch.timeline, revision: revision_of(branch), lsn };
            (lsn > timeline.store().disk_consistent_lsn().max(branch.start_lsn)).then_some(line)
        });
        lines.collect()
    }
}

fn revision_of(branch: &BranchRecord) -> u64 {
    branch.assignment.as_ref().map_or(0, |assignment| assignment.membership.revision.0)
}

fn encode(lines: &BTreeSet<Committed>) -> String {
    let text = String::from_iter(lines.iter().map(|it| format!("{} {} {} {}\n", it.tenant, it.timeline, it.revision, it.lsn.0)));
    format!("{:08x}\n{text}", crc32c(text.as_bytes()))
}

fn decode(bytes: &[u8]) -> Option<BTreeSet<Committed>> {
    let (checksum, text) = str::from_utf8(bytes).ok()?.split_once('\n')?;
    let parse = |line: &str| {
        let [tenant, timeline, revision, lsn] = Vec::from_iter(line.split(' '))[..] else { return None };
        let (revision, lsn) = (revision.parse().ok()?, Lsn(lsn.parse().ok()?));
        Some(Committed { tenant: tenant.parse().ok()?, timeline: timeline.parse().ok()?, revision, lsn })
    };
    (checksum == format!("{:08x}", crc32c(text.as_bytes()))).then(|| text.lines().map(parse).collect())?
}

#[cfg(test)]
mod tests {
    use super::*;

    const RELEASED: &[u8] = include_bytes!("../../../tests/released/commits-2027-01-05.1");

    #[test]
    fn reads_the_released_format_and_refuses_any_damage() {
        let lines = decode(RELEASED).unwrap();
        assert_eq!((lines.len(), encode(&lines).as_bytes()), (2, RELEASED));
        for at in 0..RELEASED.len() {
            let mut flipped = RELEASED.to_vec();
            flipped[at] ^= 1;
            assert_eq!((decode(&flipped), decode(&RELEASED[..at])), (None, None), "{at}");
        }
    }
}
