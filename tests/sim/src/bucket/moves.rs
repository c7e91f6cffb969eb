//! Moves the tenant between three pageservers, whose coordinators change the cluster map in the `map_store`.
//!
//! The world only gives orders, and has the map rebuilt when it is lost. Nobody restarts a pageserver or clears its disk to help.

use super::map_store::Connection;
use super::model::{Seat, Site};
use super::pageserver::Process;
use super::world::{World, node_of};
use super::{Event, Shared};
use crate::random::on_this_core;
use crate::world::{DIR, TENANT};
use ironpage_io::time::sleep;
use ironpage_layout::NodeId;
use ironpage_layout::bucket::Generation;
use ironpage_map::{Holding, Map, Pageserver, Placement, PlacementNumber};
use ironpage_map_store::ReplicaError;
use ironpage_pageserver::placement::Placements;
use ironpage_pageserver::placement::rebuild::rebuild;
use std::rc::Rc;
use std::time::Duration;

pub const PAGESERVERS: usize = 3;
const LOOK_PERIOD: Duration = Duration::from_millis(50);

/// How the tenant gets to another pageserver.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Move {
    /// The owner uploads everything first.
    Planned,
    /// The owner is not asked.
    TakeOver,
    /// The same, and the owner is told to discard its files at once.
    TakeOverAndDiscard,
}

fn id_of(seat: usize) -> NodeId {
    NodeId(seat as u64 + 1)
}

fn seat_of(id: NodeId) -> usize {
    id.0 as usize - 1
}

pub async fn follow_map(shared: &Rc<Shared>, site: &Rc<Site>, seat: &Rc<Seat>) -> Placements {
    let own = Pageserver {
        id: id_of(seat.index),
        address: seat.address.socket,
        http: seat.address.socket,
        is_draining: false,
        has_failed: false,
        zone: None,
    };
    let store = Box::new(Connection { shared: shared.clone(), site: site.clone(), seat: seat.clone() });
    Placements::open(store, own, DIR.as_ref()).await.unwrap_or_else(|error| panic!("{error}"))
}

impl Site {
    /// The tenant's row in the store.
    pub fn placement(&self) -> Option<Placement> {
        Some(self.map_store.borrow().map.as_ref()?.tenant(TENANT)?.placement())
    }

    /// Panics unless a map has given the tenant to this pageserver, with the number that the generation has.
    pub fn check_placed(&self, seat: &Seat, generation: u32) {
        let (number, all) = (PlacementNumber::of(Generation(generation)), &self.map_store.borrow().placements);
        let is_placed = all.is_empty() || all.iter().any(|it| (it.number, it.owner) == (number, id_of(seat.index)));
        assert!(is_placed, "pageserver {} has claimed generation {generation:#x}, which no map has given it", id_of(seat.index));
    }
}

fn is_attached(holding: Holding) -> bool {
    !matches!(holding, Holding::Nothing | Holding::Warm)
}

impl Process {
    /// Reports what this pageserver has of the tenant, for ever.
    pub async fn report_holding(self: Rc<Self>) {
        loop {
            let holding = self.branches.holding(TENANT);
            assert_ne!(holding, Holding::Unrecovered, "{:?}", self.branches.unrecovered());
            let (own, first) = (id_of(self.seat.index), self.seat.index == 0);
            let was_named = first || self.site.map_store.borrow().placements.iter().any(|it| it.owner == own);
            assert!(was_named || !is_attached(holding), "pageserver {own} attaches a tenant that no map has given it");
            let before = self.seat.holding.replace(holding);
            self.shared.events.count(Event::Detach, u64::from(is_attached(before) && !is_attached(holding)));
            self.shared.events.count(Event::WarmAttach, u64::from(before == Holding::Warm && is_attached(holding)));
            self.seat.map.replace(self.branches.placements().map(Placements::map));
            sleep(LOOK_PERIOD).await;
        }
    }

    /// Does what the status asks of an operator when the map is lost, for ever. Several pageservers may do so at once.
    pub async fn rebuild_lost_map(self: Rc<Self>) {
        let Some(placements) = self.branches.placements() else { return };
        loop {
            sleep(Duration::from_millis(on_this_core().between(200, 3000))).await;
            if self.site.map_store.borrow().was_lost && matches!(placements.replica().failure(), Some(ReplicaError::Lost { .. }))
            {
                let seats = self.site.seats.borrow().clone();
                let answering = seats.iter().flatten().filter(|_| on_this_core().chance(700));
                let copies = answering.filter_map(|seat| seat.map.borrow().as_deref().cloned()).collect();
                // The store or the safekeepers may be away.
                let _ = rebuild(&self.branches, placements, copies).await;
            }
        }
    }
}

impl World {
    /// Gives a cluster that has its tenant two more pageservers.
    pub fn add_pageservers(&mut self) {
        (1..PAGESERVERS).for_each(|seat| self.wipe(seat));
        let count = |world: &mut World| world.site().map_store.borrow().map.iter().flat_map(Map::pageservers).count();
        self.expect("the pageservers do not join", |world| count(world) == PAGESERVERS);
    }

    pub fn move_tenant(&mut self, how: Move) {
        let (site, Some(present)) = (self.site(), self.site().placement()) else { return };
        let to = id_of((seat_of(present.owner) + self.random.between(1, PAGESERVERS as u64 - 1) as usize) % PAGESERVERS);
        let taken_over = present.taken_over_by(to).expect("a run has few moves");
        let placement = match how {
            Move::Planned => present.ordered_to(to),
            Move::TakeOver => taken_over,
            Move::TakeOverAndDiscard => Placement { former: None, ..taken_over },
        };
        let store = &mut *site.map_store.borrow_mut();
        let Some(map) = store.map.as_ref().filter(|map| map.pageserver(to).is_some()) else { return };
        self.shared.events.count(Event::MoveInterrupted, u64::from(!present.is_settled()));
        let change =
            map.change(Vec::from_iter(map.tenant(TENANT).and_then(|it| it.placed(placement))), self.random.next() as u32);
        store.swap(&change, &self.shared);
    }

    /// The store forgets its map, or is put back from a backup.
    pub fn lose_map(&mut self) {
        let site = self.site();
        let store = &mut *site.map_store.borrow_mut();
        let backup = self.random.below(2 * store.backups.len() as u64 + 1) as usize;
        (store.map, store.was_lost) = (store.backups.get(backup).cloned(), true);
    }

    /// Now and then, a change arrives whose sender has given up long ago.
    pub fn deliver_late_changes(&mut self) {
        let site = self.site();
        let store = &mut *site.map_store.borrow_mut();
        if !store.late.is_empty() && self.random.chance(150) {
            let change = store.late.swap_remove(self.random.below(store.late.len() as u64) as usize);
            self.shared.events.count(Event::LateChange, store.swap(&change, &self.shared).into());
        }
    }

    /// The machine of the pageserver that the map names, or that the tenant is about to move to.
    pub fn destination(&self) -> usize {
        node_of(self.site().placement().map_or(0, |placement| seat_of(placement.destination())))
    }

    /// Whether the pageserver that the map names serves the tenant, and the others have nothing of it.
    pub fn is_placed(&self) -> bool {
        let site = self.site();
        let Some(placement) = site.placement() else { return !site.has_map };
        let is_right = |seat: &Rc<Seat>| match id_of(seat.index) == placement.owner {
            true => seat.holding.get() == Holding::Owned(placement.number) && site.is_served_by(seat),
            false => !is_attached(seat.holding.get()),
        };
        placement.is_settled() && site.seats.borrow().iter().flatten().all(is_right)
    }
}
