//! Reports the repair of objects whose loss a listing has found. The usual uploads replace them, without a check of the scrub.

use crate::branches::Branches;
use crate::mirror::tenant::Mirror;
use ironpage_layout::bucket::Item;
use std::cell::RefCell;
use std::collections::BTreeMap;

/// Further losses are only counted in the metrics.
const LOSSES_MAX: usize = 1000;

/// The objects that wait for their repair, each with the mirror's last sequence at the time of the listing.
#[derive(Default)]
pub(in crate::mirror) struct Losses(RefCell<BTreeMap<Item, u64>>);

impl Losses {
    /// Call this if a check reports the repair itself.
    pub(super) fn forget(&self, item: Item) {
        self.0.borrow_mut().remove(&item);
    }
}

impl Mirror {
    pub fn note_listed_losses(&self, items: impl Iterator<Item = Item>) {
        let mut losses = self.losses.0.borrow_mut();
        let room = LOSSES_MAX.saturating_sub(losses.len());
        losses.extend(items.take(room).map(|item| (item, self.sequence.get())));
    }

    pub fn report_listed_repairs(&self, branches: &Branches) {
        let Some(scrub) = branches.scrubs().of_bucket() else { return };
        self.losses.0.borrow_mut().retain(|item, sequence| {
            let (is_repaired, is_needed) = self.state_of(*item, *sequence);
            if is_repaired {
                let (subject, url) = (&self.problems.subject, self.url_of(&item.key(self.tenant)));
                scrub.note_repair(format!("{subject}: {url} was missing or had the wrong length, and is replaced"));
            }
            is_needed && !is_repaired
        });
    }

    /// Whether the object is repaired, and whether that may still happen.
    fn state_of(&self, item: Item, sequence: u64) -> (bool, bool) {
        let tracker = self.tracker.borrow();
        match item {
            Item::Wal(id, piece) => {
                self.wal.with(id, |it| (it.stored_from(piece.begin) >= piece.end, it.done() < piece.end)).unwrap_or_default()
            }
            Item::Layer(..) => (tracker.is_there(item), tracker.is_current(item)),
            _ => (tracker.complete().is_some_and(|facts| facts.sequence > sequence), true),
        }
    }
}
