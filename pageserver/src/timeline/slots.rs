//! The logical replication slots of a timeline. They keep its history, and with that its WAL (docs/decisions/0063).

use super::Timeline;
use crate::store::{StoreError, Version};
use ironpage_layout::file::decode_stored;
use ironpage_layout::file::slots::{self, Entry, Position};
use ironpage_layout::{Key, Lsn, Value};
use std::borrow::Cow;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Slot {
    pub name: String,
    pub is_temporary: bool,
    pub position: Position,
}

/// The slots as of the last look.
#[derive(Default)]
pub(super) struct Slots {
    lsn: Lsn,
    all: Vec<Slot>,
}

impl Timeline {
    /// The slots that [`Timeline::look_at_slots`] last found, by name.
    pub fn slots(&self) -> Vec<Slot> {
        self.slots.borrow().all.clone()
    }

    /// Returns an LSN before which no slot needs WAL. That includes future slots, because an endpoint logs each slot before it
    /// chooses its `restart_lsn`.
    pub async fn look_at_slots(&self) -> Result<Lsn, StoreError> {
        let lsn = self.store.last_record_lsn();
        if self.slots.borrow().lsn != lsn {
            let lacks_slots = self.head().is_some_and(|head| head.files().all(|(_, path, _)| self.own_slot(path).is_none()));
            let all = if lacks_slots || lsn == self.record().start_lsn { Vec::new() } else { self.read_slots(lsn).await? };
            self.slots.replace(Slots { lsn, all });
        }
        let slots = self.slots.borrow();
        Ok(slots.all.iter().filter(|slot| !slot.position.is_lost).map(|slot| slot.position.restart_lsn).fold(lsn, Lsn::min))
    }

    /// The name of the slot in this file, and whether it is temporary.
    fn own_slot<'a>(&self, path: &'a [u8]) -> Option<(&'a str, bool)> {
        match slots::parse(path).filter(|(owner, _)| owner.timeline == self.id())?.1 {
            Entry::Slot(name) => Some((name, false)),
            Entry::Temporary(_, name) => Some((name, true)),
            Entry::Mapping(_) => None,
        }
    }

    async fn read_slots(&self, lsn: Lsn) -> Result<Vec<Slot>, StoreError> {
        let (_pin, mut all) = (self.store.pin(lsn)?, Vec::new());
        for (_, head) in self.store.scan_own(Key::file_heads(), lsn).await? {
            let head = blob(&head);
            let Some((path, _)) = decode_stored(&head) else { continue };
            let Some((name, is_temporary)) = self.own_slot(path.as_bytes()) else { continue };
            let key = Key::file_chunk(path.id(), 0);
            let position =
                self.store.scan_own(key..=key, lsn).await?.first().and_then(|(_, first)| Position::decode(&blob(first)));
            // A later release may have written it. Then all WAL stays.
            let unknown = Position { is_lost: false, restart_lsn: Lsn::INVALID, confirmed_lsn: Lsn::INVALID, limit_bytes: 0 };
            all.push(Slot { name: name.into(), is_temporary, position: position.unwrap_or(unknown) });
        }
        all.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(all)
    }
}

fn blob(version: &Version) -> Cow<'_, [u8]> {
    match Value::decode(&version.bytes) {
        Ok(Value::Blob(bytes)) => bytes,
        _ => Cow::default(),
    }
}
