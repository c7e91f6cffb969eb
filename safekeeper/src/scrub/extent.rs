//! The committed WAL that a timeline had on this disk at one moment.

use crate::control::{Control, Properties};
use crate::error::Result;
use crate::wal::repair::Repair;
use crate::wal::{last_segment, trim};
use ironpage_consensus::history::{common_point, is_outrun};
use ironpage_layout::Lsn;
use ironpage_layout::lsn::WAL_SEGMENT_SIZE;
use ironpage_layout::members::Membership;
use ironpage_layout::wire::append::TermHistory;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// A trim, a jump or a deletion may remove this WAL, but nothing changes its bytes.
#[derive(Clone, Debug)]
pub struct Extent {
    pub dir: PathBuf,
    pub properties: Properties,
    pub membership: Membership,
    pub history: TermHistory,
    /// Start of the first segment.
    pub begin: Lsn,
    pub commit_lsn: Lsn,
}

impl Extent {
    /// For a timeline that is not loaded.
    pub async fn on_disk(dir: &Path, Control { properties, state, .. }: &Control) -> Result<Extent> {
        Ok(Extent {
            dir: dir.to_path_buf(),
            properties: properties.clone(),
            membership: state.membership,
            history: state.history.clone(),
            begin: trim::skip_stubs(dir, state).await?,
            commit_lsn: state.commit_lsn,
        })
    }

    pub fn segments(&self) -> Range<u64> {
        last_segment::number(self.begin, self.commit_lsn).map_or(0..0, |last| self.begin.segment()..last + 1)
    }

    /// The committed part of one of the segments.
    pub fn part(&self, number: u64) -> Range<Lsn> {
        let start = Lsn(number * WAL_SEGMENT_SIZE);
        start..self.commit_lsn.min(start + WAL_SEGMENT_SIZE)
    }

    /// Whether all WAL of the repair is still part of this timeline's committed WAL.
    pub fn needs(&self, repair: &Repair) -> bool {
        self.properties == repair.properties && self.segments().contains(&repair.number) && repair.end() <= self.commit_lsn
    }

    /// Whether a log with the history `theirs` is known to equal this one up to `end`.
    pub fn agrees_with(&self, theirs: &TermHistory, end: Lsn) -> bool {
        let (ours, start) = (&self.history, self.properties.start_lsn);
        !is_outrun(ours, theirs, start) && !is_outrun(theirs, ours, start) && common_point(ours, end, theirs) == end
    }

    /// Whether a later segment has committed WAL, so that the writer never returns to this one.
    pub fn is_closed(&self, number: u64) -> bool {
        number + 1 < self.segments().end
    }
}
