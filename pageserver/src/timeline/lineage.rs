//! The timelines that a timeline comes from. Its *parents* have its earlier history, for as long as they exist. Its *bases* have
//! pages that it reads, and exist for as long as it does so.

use super::{Timeline, WaitError};
use crate::reconstruct::ReconstructError;
use crate::store::{Hold, Progress};
use ironpage_layout::{Lsn, TimelineId};
use std::rc::Rc;

/// Where the history of a timeline begins.
#[derive(Clone, Copy)]
pub(super) struct Beginning {
    /// The first mark.
    pub mark: Lsn,
    /// The first LSN that can be read. It lies after the mark only in an imported base backup.
    pub readable: Lsn,
}

impl Timeline {
    /// The timeline that this one came off, unless that is deleted.
    pub fn parent(&self) -> Option<Rc<Timeline>> {
        self.parent.upgrade().filter(|parent| !parent.is_deleted())
    }

    fn parents(&self) -> impl Iterator<Item = Rc<Timeline>> + use<> {
        std::iter::successors(self.parent(), |timeline| timeline.parent())
    }

    /// The timeline where reads continue, the one where its reads continue, and so on. They may be deleted.
    pub fn bases(&self) -> impl Iterator<Item = Rc<Timeline>> + use<> {
        std::iter::successors(self.base.borrow().clone(), |timeline| timeline.base.borrow().clone())
    }

    /// The mark at which the timeline came off its parent. `Lsn::INVALID` for an import.
    pub(super) fn mark(&self) -> Lsn {
        self.record().ancestor.map_or(Lsn::INVALID, |ancestor| ancestor.lsn)
    }

    /// The timeline whose own WAL has this LSN: this one, or one of its parents.
    pub fn owner_of(self: &Rc<Timeline>, lsn: Lsn) -> Rc<Timeline> {
        self.parents().fold(self.clone(), |owner, parent| if lsn < owner.record().start_lsn { parent } else { owner })
    }

    /// Whether both timelines have the same past up to `lsn`.
    pub fn shares(&self, other: &Timeline, lsn: Lsn) -> bool {
        let has = |timeline: &Timeline, id| timeline.lineage().any(|(its, end)| its == id && lsn <= end);
        self.lineage().any(|(id, end)| lsn <= end && has(other, id))
    }

    /// This timeline and its parents, each with the LSN up to which its history is this one's.
    fn lineage(&self) -> impl Iterator<Item = (TimelineId, Lsn)> {
        let parents = self.parents().scan(self.record().start_lsn, |end, parent| {
            Some((parent.id(), std::mem::replace(end, parent.record().start_lsn.min(*end))))
        });
        std::iter::once((self.id(), Lsn::MAX)).chain(parents)
    }

    /// The first LSN from which on the timeline can be read and branched. It may belong to a parent.
    pub fn first_readable_lsn(&self) -> Lsn {
        self.beginning().readable
    }

    pub(super) fn beginning(&self) -> Beginning {
        let mut oldest: Option<Rc<Timeline>> = None;
        loop {
            let timeline = oldest.as_deref().unwrap_or(self);
            let (cutoff, record) = (timeline.store.cutoff(), timeline.record());
            match timeline.parent().filter(|parent| !cutoff.is_valid() && parent.store.cutoff() <= timeline.mark()) {
                Some(parent) => oldest = Some(parent),
                None => return Beginning { mark: cutoff.max(record.start_lsn), readable: cutoff.max(record.readable_lsn) },
            }
        }
    }

    /// Keeps the history from shrinking until the result is dropped.
    pub(super) fn hold_history(&self) -> Vec<Hold> {
        self.parents().map(|parent| parent.store.hold()).chain([self.store.hold()]).collect()
    }

    /// Waits until each base has ingested its WAL up to where it is read. This takes time only after a restart.
    pub(super) async fn bases_there(&self) -> Result<(), WaitError> {
        let mut named = self.store.base();
        for base in self.bases() {
            if let Some(named) = named.filter(|named| base.store.last_record_lsn() < named.lsn) {
                // A deleted base retires as soon as it is there, which ends the wait with an error.
                let waited = base.there(named.lsn).await;
                if base.store.last_record_lsn() < named.lsn {
                    waited?;
                }
            }
            named = base.store.base();
        }
        Ok(())
    }

    /// Copies what the timeline reads from its nearest `count` bases, and leaves them. See [`crate::store::Store::absorb`].
    pub async fn absorb(&self, count: usize) -> Result<Progress, ReconstructError> {
        let progress = self.store.absorb(count, &self.format().await?.redo).await?;
        let base = self.store.base().and_then(|named| self.bases().find(|base| base.id() == named.timeline));
        *self.base.borrow_mut() = base;
        Ok(progress)
    }

    /// Ends a deleted timeline for its clients and its receiver, while its store stays as the base of others. After a restart, it
    /// must first ingest what they read; until then this does nothing.
    pub fn retire(&self) {
        if !self.is_deleted() && self.store.last_pin().is_none_or(|pin| pin <= self.store.last_record_lsn()) {
            self.set_deleted();
            self.store.give_up_record();
        }
    }
}
