//! Finds copies of a piece of WAL that have different records, although all their CRCs are right.
//!
//! WAL does not name its branch, so another branch's file of the same name can pass every check. Only a comparison shows that.

use super::compared_wal::{first_difference, records};
use crate::receiver::{Origin, WalSource};
use crate::timeline::Timeline;
use ironpage_bucket::Bytes;
use ironpage_daemon::cli::Address;
use ironpage_io::cores::on_helper;
use ironpage_layout::Lsn;
use ironpage_layout::bucket::WalPiece;
use std::rc::Rc;

/// So many safekeepers must have the same records before they outweigh an object with other intact ones.
const WITNESSES_MIN: usize = 2;

/// Says why `ours`, which one of the `members` has sent, must not replace the `object`. Members that do not answer are left out.
pub async fn dispute(
    timeline: &Timeline,
    members: Vec<Address>,
    piece: WalPiece,
    ours: Bytes,
    object: Option<Bytes>,
) -> Option<String> {
    let (origin, head) = (Origin::of(timeline), timeline.committed_lsn());
    let compare = async move || {
        // Copies may differ in the bytes before the timeline's start.
        let (begin, origin) = (piece.begin.max(origin.start_lsn), Rc::new(origin));
        let own = begin.since(piece.begin) as usize..;
        let ours = ours.get(own.clone())?;
        let mut sides = Sides::default();
        for member in &members {
            let mut source = WalSource::of(origin.clone(), std::slice::from_ref(member), head).with_archive_below(Lsn::INVALID);
            if let Ok(theirs) = source.read_range(begin..piece.end).await {
                sides.add(member.to_string(), begin, ours, &theirs);
            }
        }
        let is_settled = sides.other.is_empty() && sides.same.len() >= WITNESSES_MIN.min(members.len());
        if let Some(object) = object.as_ref().and_then(|object| object.get(own)).filter(|_| !is_settled) {
            sides.add("the bucket".into(), begin, ours, object);
        }
        let Sides { same, other, first } = sides;
        let same = if same.is_empty() { "a safekeeper that no longer answers".into() } else { same.join(", ") };
        Some(format!(
            "the copies of WAL segment {} have different records from {} on, although their checksums are right: {same} against {}. \
             A file may be from another branch, so nothing is replaced. Start all safekeepers, and follow \"Copies that disagree\" in \
             docs/operations/scrub.md",
            begin.segment_file_name(),
            first?,
            other.join(", ")
        ))
    };
    on_helper(compare).await
}

/// Who has the same records as a given copy, and who has other ones. A copy that is only damaged is on neither side.
#[derive(Default)]
struct Sides {
    same: Vec<String>,
    other: Vec<String>,
    first: Option<Lsn>,
}

impl Sides {
    fn add(&mut self, holder: String, begin: Lsn, ours: &[u8], theirs: &[u8]) {
        if ours == theirs {
            return self.same.push(holder);
        }
        let (ours, theirs) = (records(begin, ours), records(begin, theirs));
        if let Some(at) = first_difference(&ours, &theirs) {
            self.first = Some(self.first.map_or(at, |first| first.min(at)));
            self.other.push(holder);
        } else if ours == theirs {
            self.same.push(holder);
        }
    }
}
