//! The newest sizes and truncations of the forks that a core has read. Every read of a page needs them, and only the first core
//! stores them. So each core gets all their new values, and keeps its copies up to date.

use super::super::Store;
use ironpage_io::collections::Map;
use ironpage_layout::value::RelCuts;
use ironpage_layout::{Key, KeyKind, Lsn, Value};

/// Number of forks that one core remembers of a store. With more, it begins anew.
const FORKS_MAX: usize = 16 << 10;

/// A state machine. Forks go by the keys of their sizes.
#[derive(Default)]
pub(in crate::store) struct Forks {
    known: Map<Key, Known>,
    /// The highest LSN at which any fork may have changed.
    changed_lsn: Lsn,
    /// Number of times that forks were forgotten.
    generation: u64,
}

/// A field that is `None` has not changed since the entry was made, and somebody is reading it.
struct Known {
    /// The fields are true from this LSN on.
    since: Lsn,
    blocks: Option<u32>,
    cuts: Option<RelCuts>,
}

/// The permission to remember what a read finds.
pub struct ForkTicket {
    size: Key,
    generation: u64,
}

impl Forks {
    /// For a core that sees all changes after `lsn`.
    pub fn after(lsn: Lsn) -> Forks {
        Forks { changed_lsn: lsn, ..Forks::default() }
    }

    /// Applies a new value of a `RelSize` or `RelCuts` key.
    pub fn see(&mut self, key: Key, lsn: Lsn, value: &[u8]) {
        self.changed_lsn = self.changed_lsn.max(lsn);
        let Some(known) = self.known.get_mut(&Key { kind: KeyKind::RelSize, ..key }) else { return };
        known.since = known.since.max(lsn);
        match (key.kind, Value::decode(value)) {
            (KeyKind::RelSize, Ok(Value::Tombstone)) => known.blocks = Some(0),
            (KeyKind::RelSize, Ok(Value::Blob(size))) if let Ok(size) = size[..].try_into() => {
                known.blocks = Some(u32::from_le_bytes(size));
            }
            (KeyKind::RelCuts, Ok(Value::Blob(cuts))) if let Some(cuts) = RelCuts::decode(&cuts) => known.cuts = Some(cuts),
            _ => self.forget_all(),
        }
    }

    fn forget_all(&mut self) {
        self.known.clear();
        self.generation += 1;
    }

    fn get(&self, size: Key, lsn: Lsn) -> Option<(u32, RelCuts)> {
        let known = self.known.get(&size).filter(|known| known.since <= lsn)?;
        known.blocks.zip(known.cuts.clone())
    }

    /// `None` if the fork may have changed after `lsn`.
    fn begin(&mut self, size: Key, lsn: Lsn) -> Option<ForkTicket> {
        if self.changed_lsn > lsn {
            return None;
        }
        if self.known.len() >= FORKS_MAX {
            self.forget_all();
        }
        self.known.entry(size).or_insert(Known { since: lsn, blocks: None, cuts: None });
        Some(ForkTicket { size, generation: self.generation })
    }

    /// Changes that came during the read are newer than its result.
    fn fill(&mut self, ticket: ForkTicket, blocks: u32, cuts: &RelCuts) {
        if let Some(known) = self.known.get_mut(&ticket.size).filter(|_| ticket.generation == self.generation) {
            known.blocks.get_or_insert(blocks);
            known.cuts.get_or_insert_with(|| cuts.clone());
        }
    }
}

impl Store {
    /// The blocks and truncations at `lsn` of the fork whose size has the key `size`, if this core knows them. Otherwise the error
    /// may be a ticket for [`Store::remember_fork`].
    pub fn known_fork(&self, size: Key, lsn: Lsn) -> Result<(u32, RelCuts), Option<ForkTicket>> {
        self.check_readable(lsn).map_err(|_| None)?;
        let state = &mut *self.inner.state.borrow_mut();
        if lsn > state.last_record_lsn {
            return Err(None);
        }
        state.forks.get(size, lsn).ok_or_else(|| state.forks.begin(size, lsn))
    }

    /// Remembers the fork as it is at the LSN for which the ticket was given.
    pub fn remember_fork(&self, ticket: ForkTicket, blocks: u32, cuts: &RelCuts) {
        self.inner.state.borrow_mut().forks.fill(ticket, blocks, cuts);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::borrow::Cow;

    const SIZE: Key = Key { kind: KeyKind::RelSize, ..Key::MIN };

    fn see(forks: &mut Forks, lsn: u64, value: Value<'_>) {
        let mut bytes = Vec::new();
        value.encode(&mut bytes);
        forks.see(SIZE, Lsn(lsn), &bytes);
    }

    fn size(blocks: u32) -> Value<'static> {
        Value::Blob(Cow::Owned(blocks.to_le_bytes().into()))
    }

    fn blocks(forks: &Forks, lsn: u64) -> Option<u32> {
        forks.get(SIZE, Lsn(lsn)).map(|fork| fork.0)
    }

    #[test]
    fn a_change_during_a_read_is_newer_than_its_result() {
        let mut forks = Forks::after(Lsn(10));
        assert!(forks.begin(SIZE, Lsn(9)).is_none());
        let ticket = forks.begin(SIZE, Lsn(10)).unwrap();
        see(&mut forks, 20, size(7));
        assert_eq!(blocks(&forks, 20), None, "the truncations are not known yet");
        forks.fill(ticket, 3, &RelCuts::default());
        assert_eq!([10, 20, 30].map(|lsn| blocks(&forks, lsn)), [None, Some(7), Some(7)]);
        see(&mut forks, 40, Value::Tombstone);
        assert_eq!([30, 40].map(|lsn| blocks(&forks, lsn)), [None, Some(0)]);
    }

    #[test]
    fn a_read_that_missed_a_change_is_not_remembered() {
        let mut forks = Forks::after(Lsn(10));
        let stale = forks.begin(SIZE, Lsn(10)).unwrap();
        forks.forget_all();
        see(&mut forks, 20, size(7));
        let _fresh = forks.begin(SIZE, Lsn(20));
        forks.fill(stale, 3, &RelCuts::default());
        assert_eq!(blocks(&forks, 20), None);
    }
}
