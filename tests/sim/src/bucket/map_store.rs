//! A model of the store that keeps the cluster map. It is slow, goes away, carries out requests late, and loses its data.

use super::model::{Seat, Site};
use super::{Event, Shared};
use crate::random::on_this_core;
use crate::world::TENANT;
use ironpage_daemon::info;
use ironpage_io::time::{now, sleep};
use ironpage_map::{Change, Map, Placement, Version};
use ironpage_map_store::{Found, Pending, Store, StoreError};
use std::rc::Rc;
use std::time::Duration;

#[derive(Default)]
pub struct MapStore {
    pub map: Option<Map>,
    /// All earlier maps, of which any may come back as a backup.
    pub backups: Vec<Map>,
    /// The tenant's row in each map so far.
    pub placements: Vec<Placement>,
    /// Changes whose senders have given up, and that are still on their way.
    pub late: Vec<Change>,
    pub was_lost: bool,
}

impl MapStore {
    pub fn swap(&mut self, change: &Change, shared: &Shared) -> bool {
        let Some(map) = self.map.as_ref().filter(|map| map.version == change.base) else {
            shared.events.note(Event::RivalChange);
            return false;
        };
        self.store(map.after(std::slice::from_ref(change)).expect("a change fits its base"), shared);
        true
    }

    fn store(&mut self, map: Map, shared: &Shared) {
        let (row, before) = (map.tenant(TENANT).map(|tenant| tenant.placement()), self.placements.last().copied());
        assert!(row.is_some() || before.is_none() || self.was_lost, "the tenant's row is removed");
        if let Some(row) = row.filter(|row| Some(*row) != before) {
            info!("map {}: {row:?}", map.version);
            shared.events.count(Event::HandOver, u64::from(before.is_some_and(|before| before.next == Some(row.owner))));
            self.placements.push(row);
        }
        self.backups.extend(self.map.replace(map));
    }
}

/// One pageserver's way to the store.
pub struct Connection {
    pub shared: Rc<Shared>,
    pub site: Rc<Site>,
    pub seat: Rc<Seat>,
}

impl Connection {
    /// Passes the time of one way through the network.
    async fn travel(&self) -> Result<(), StoreError> {
        let mut random = on_this_core();
        sleep(Duration::from_millis(if random.chance(100) { random.between(10, 300) } else { random.between(1, 5) })).await;
        match self.seat.map_is_late_until.get().is_some_and(|until| now() < until) {
            true => Err(StoreError::Unreachable("it is down".into())),
            false => Ok(()),
        }
    }
}

impl Store for Connection {
    fn name(&self) -> String {
        "the simulated store".into()
    }

    fn read(&self, known: Option<Version>) -> Pending<'_, Found> {
        Box::pin(async move {
            self.travel().await?;
            let found = match &self.site.map_store.borrow().map {
                None => Found::Nothing,
                Some(map) if Some(map.version) == known => Found::Changes(Vec::new()),
                Some(map) => Found::Whole(map.clone()),
            };
            self.travel().await.map(|()| found)
        })
    }

    fn swap<'a>(&'a self, change: &'a Change) -> Pending<'a, bool> {
        Box::pin(async move {
            // Until the tenant exists, the simulated operator takes no refusal.
            let is_late = !self.site.is_quiet.get() && on_this_core().chance(150);
            if self.travel().await.is_err() || is_late {
                self.site.map_store.borrow_mut().late.push(change.clone());
                return Err(StoreError::Unreachable("no answer in time".into()));
            }
            let is_swapped = self.site.map_store.borrow_mut().swap(change, &self.shared);
            self.travel().await.map(|()| is_swapped)
        })
    }

    fn replace<'a>(&'a self, map: &'a Map) -> Pending<'a, bool> {
        Box::pin(async move {
            self.travel().await?;
            let is_free = self.site.map_store.borrow().map.as_ref().is_none_or(|there| there.version.epoch < map.version.epoch);
            if is_free {
                let store = &mut *self.site.map_store.borrow_mut();
                self.shared.events.count(Event::MapRebuilt, store.was_lost.into());
                store.store(map.clone(), &self.shared);
            }
            self.travel().await.map(|()| is_free)
        })
    }

    fn watch(&self) -> Pending<'_, ()> {
        Box::pin(async {
            sleep(Duration::from_millis(on_this_core().between(10, 300))).await;
            Ok(())
        })
    }
}
