//! Moves a store's cutoff. One manifest makes the new cutoff durable, drops the history files that have left the window, and marks
//! the files in which compaction may find garbage now.

use super::new_files::NewFiles;
use super::publish::Change;
use super::read::Query;
use super::{Inherited, Retained, Store, StoreError};
use crate::layers::{Access, Edit, LayerSet};
use crate::planted::planted;
use ironpage_io::sched::Class;
use ironpage_layout::layer::LayerRecord;
use ironpage_layout::value::RelCuts;
use ironpage_layout::{Key, KeyKind, Lsn, Value};

/// A fork that was created, truncated or dropped between the old cutoff and the new one.
struct Cut {
    /// Its first page.
    fork: Key,
    lsn: Lsn,
    /// A new fork hides pages only if its file number was used before.
    is_creation: bool,
}

impl Store {
    /// Gives up all LSNs below `cutoff` that are not pinned, durably. `cutoff` must be a mark at or below `disk_consistent_lsn`, or
    /// `Lsn::MAX` for a deleted timeline. The cutoff stays where it is if it is higher already, or held. Does nothing for a while
    /// after a failure.
    pub async fn collect(&self, cutoff: Lsn) -> Result<(), StoreError> {
        let inner = &*self.inner;
        let _editor = inner.editor.take().await;
        let is_due = {
            let state = inner.state.borrow();
            state.may_work(state.collection_delay.as_ref()) && inner.pins.retained(&state.readable, cutoff) != state.readable
        };
        let pins = if is_due { self.pin_for_parts().await } else { Vec::new() };
        let (old, new) = {
            let state = &mut *inner.state.borrow_mut();
            assert!(cutoff <= state.disk_consistent_lsn || cutoff == Lsn::MAX, "a restart would have to read below {cutoff}");
            if !state.may_work(state.collection_delay.as_ref()) {
                return Ok(());
            }
            if is_due {
                state.readable = inner.pins.retained(&state.readable, cutoff);
            }
            // If the last stamp were lost at every restart, the history of an idle branch would never get old.
            let has_history = state.disk_consistent_lsn > inner.timeline.start_lsn || state.past.inherited != Inherited::No;
            let has_stamp = state.past.stamps.last().is_some_and(|stamp| stamp.lsn >= state.disk_consistent_lsn);
            let saves_stamp = has_history && has_stamp && state.stamped_lsn < state.disk_consistent_lsn;
            if state.readable == state.past.retained && !saves_stamp {
                state.collection_delay = None;
                return Ok(());
            }
            (state.past.retained.clone(), state.readable.clone())
        };
        drop(pins);
        self.send_readable().await;
        let published = async {
            let cuts = self.cuts_between(old.cutoff, new.cutoff).await?;
            let change = Change { edit: edit(&self.layers(), &old, &new, &cuts), retained: Some(new), ..Change::default() };
            self.publish(NewFiles::new(self, Class::Compaction), change).await
        };
        self.conclude("collection", published.await, |state| &mut state.collection_delay).await
    }

    /// Like [`Store::collect`], with the last mark at or before `lsn` as the cutoff. A mark is where pg_control is stored.
    pub async fn collect_to_mark(&self, lsn: Lsn) -> Result<(), StoreError> {
        let first = self.cutoff().max(self.timeline().readable_lsn);
        let (known_for, mut mark) = self.inner.last_mark.get();
        let may_look = {
            let state = self.inner.state.borrow();
            state.may_work(state.collection_delay.as_ref())
        };
        if lsn == Lsn::MAX {
            mark = lsn;
        } else if lsn > first && lsn != known_for && may_look {
            match self.values_for_compaction(Query { key: Key::control(), lsn, floor: first }).await {
                Ok(found) => mark = found.first().map_or(Lsn::INVALID, |version| version.lsn),
                Err(StoreError::AncestorBehind { .. }) => return Ok(()),
                Err(error) => return self.conclude("collection", Err(error), |state| &mut state.collection_delay).await,
            }
            self.inner.last_mark.set((lsn, mark));
        }
        self.collect(if mark <= lsn { mark } else { Lsn::INVALID }).await
    }

    /// In key order.
    async fn cuts_between(&self, old: Lsn, new: Lsn) -> Result<Vec<Cut>, StoreError> {
        if new <= old || new == Lsn::MAX {
            return Ok(Vec::new());
        }
        let all = self.own_newest(&Key::kind_range(KeyKind::RelCuts), new, &Access::of_compaction()).await?;
        let cuts = all.into_iter().filter(|(_, piece)| piece.lsn > old).map(|(key, piece)| {
            let is_creation = matches!(Value::decode(&piece.content.into_bytes()), Ok(Value::Blob(cuts))
                if RelCuts::decode(&cuts).is_some_and(|cuts| cuts.cut_of(u32::MAX) < piece.lsn));
            Cut { fork: Key { kind: KeyKind::Page, ..key }, lsn: piece.lsn, is_creation }
        });
        Ok(cuts.collect())
    }
}

/// What happens to the files if `new` is retained instead of `old`.
fn edit(set: &LayerSet, old: &Retained, new: &Retained, cuts: &[Cut]) -> Edit {
    let released: Vec<Lsn> = old.pins.iter().copied().filter(|pin| !new.contains(*pin)).collect();
    let is_passed = |lsn| old.cutoff < lsn && lsn <= new.cutoff;
    let mut edit = Edit::default();
    for layer in set.all() {
        let lsns = layer.lsn_min..layer.until();
        let first_reader = if planted("history-file-ignores-pins") { Some(new.cutoff) } else { new.next(layer.lsn_min) };
        if first_reader.is_none_or(|lsn| lsn >= lsns.end) {
            edit.remove.push(*layer);
            continue;
        }
        let first = cuts.partition_point(|cut| Key { block: u32::MAX, ..cut.fork } < layer.key_from);
        let mut within = cuts[first..].iter().take_while(|cut| cut.fork <= layer.key_max);
        let may_have_garbage = is_passed(layer.until())
            || layer.tier().is_some() && is_passed(layer.lsn_max)
            || released.iter().any(|pin| lsns.contains(pin))
            || within.any(|cut| cut.lsn > layer.lsn_min && (layer.tier().is_some() || !cut.is_creation));
        if may_have_garbage && !layer.unswept {
            edit.replace(LayerRecord { unswept: true, ..*layer });
        }
    }
    edit
}
