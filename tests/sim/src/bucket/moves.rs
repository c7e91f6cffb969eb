//! Moves the tenant between three pageservers by a cluster map, which each of them sees late, out of order, or not at all.
//!
//! The world takes the coordinator's part, with the steps of `ironpage_map`. Nobody restarts a pageserver or clears its disk to help.

use super::Event;
use super::model::{Seat, Site};
use super::pageserver::Process;
use super::world::{World, node_of};
use crate::pageserver::TENANT_NAME;
use crate::random::on_this_core;
use crate::world::TENANT;
use ironpage_daemon::info;
use ironpage_io::time::{now, sleep};
use ironpage_layout::NodeId;
use ironpage_layout::bucket::Generation;
use ironpage_map::{Holding, Map, Pageserver, Placement, PlacementNumber, Tenant};
use ironpage_pageserver::placement::Placements;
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

impl Site {
    pub fn placement(&self) -> Option<Placement> {
        self.placements.borrow().last().copied()
    }

    fn map(&self, placement: Placement) -> Map {
        let seats = self.seats.borrow();
        let pageservers = seats.iter().flatten().map(|seat| Pageserver { id: id_of(seat.index), address: seat.address.socket });
        Map {
            pageservers: pageservers.collect(),
            tenants: vec![Tenant { id: TENANT, name: TENANT_NAME.into(), ranges: [placement] }],
        }
    }

    /// The map of a pageserver that starts. It is the one that it has cached, and changes for as long as the process runs.
    pub fn follow_map(self: &Rc<Site>, seat: &Rc<Seat>) -> Placements {
        let (placements, site, seat) = (Placements::new(id_of(seat.index)), self.clone(), seat.clone());
        seat.cached.get().inspect(|cached| placements.set(site.map(*cached)));
        let followed = placements.clone();
        drop(ironpage_io::spawn(async move {
            let mut random = on_this_core();
            loop {
                sleep(Duration::from_millis(random.between(10, 300))).await;
                let all = site.placements.borrow().clone();
                let seen = match seat.map_is_late_until.get().is_some_and(|until| now() < until) {
                    true if !all.is_empty() && random.chance(100) => Some(random.pick(&all)),
                    true => None,
                    false => all.last().copied(),
                };
                if let Some(seen) = seen.filter(|seen| seat.cached.replace(Some(*seen)) != Some(*seen)) {
                    followed.set(site.map(seen));
                }
            }
        }));
        placements
    }

    /// Panics unless a map has given the tenant to this pageserver, with the number that the generation has.
    pub fn check_placed(&self, seat: &Seat, generation: u32) {
        let (number, all) = (PlacementNumber::of(Generation(generation)), self.placements.borrow());
        let is_placed = all.is_empty() || all.iter().any(|it| (it.number, it.owner) == (number, id_of(seat.index)));
        assert!(is_placed, "pageserver {} has claimed generation {generation:#x}, which no map has given it", id_of(seat.index));
    }
}

impl Process {
    /// Reports what this pageserver has of the tenant, for ever.
    pub async fn report_holding(self: Rc<Self>) {
        loop {
            let holding = self.branches.holding(TENANT);
            assert_ne!(holding, Holding::Unrecovered, "{:?}", self.branches.unrecovered());
            let (own, first) = (id_of(self.seat.index), self.seat.index == 0);
            let was_named = first || self.site.placements.borrow().iter().any(|it| it.owner == own);
            assert!(was_named || holding == Holding::Nothing, "pageserver {own} attaches a tenant that no map has given it");
            let before = self.seat.holding.replace(holding);
            self.shared.events.count(Event::Detach, u64::from(before != Holding::Nothing && holding == Holding::Nothing));
            sleep(LOOK_PERIOD).await;
        }
    }
}

impl World {
    /// Gives a cluster that has its tenant a row for it, and then two more pageservers.
    pub fn add_pageservers(&mut self) {
        let site = self.site();
        let generation = site.serving.borrow().as_ref().map_or(0, |(generation, _)| *generation);
        site.placements.borrow_mut().push(Placement::adopted(id_of(0), Generation(generation)));
        (1..PAGESERVERS).for_each(|seat| self.wipe(seat));
    }

    pub fn move_tenant(&mut self, how: Move) {
        let Some(present) = self.site().placement() else { return };
        let to = id_of((seat_of(present.owner) + self.random.between(1, PAGESERVERS as u64 - 1) as usize) % PAGESERVERS);
        let taken_over = present.taken_over_by(to).expect("a run has few moves");
        self.shared.events.count(Event::MoveInterrupted, u64::from(!present.is_settled()));
        self.place(match how {
            Move::Planned => present.moving_to(to),
            Move::TakeOver => taken_over,
            Move::TakeOverAndDiscard => Placement { former: None, ..taken_over },
        });
    }

    /// Takes the next step of a move.
    pub fn coordinate(&mut self) {
        let Some(present) = self.site().placement() else { return };
        let Some(owner) = self.site().seats.borrow()[seat_of(present.owner)].clone() else { return };
        let next = present.after(owner.holding.get());
        self.shared.events.count(Event::HandOver, u64::from(next.owner != present.owner));
        self.place(next);
    }

    fn place(&mut self, placement: Placement) {
        if self.site().placement() != Some(placement) {
            info!("map: {placement:?}");
            self.site().placements.borrow_mut().push(placement);
        }
    }

    /// The machine of the pageserver that the map names, or that the tenant is about to move to.
    pub fn destination(&self) -> usize {
        node_of(self.site().placement().map_or(0, |placement| seat_of(placement.next.unwrap_or(placement.owner))))
    }

    /// Whether the pageserver that the map names serves the tenant, and the others have nothing of it.
    pub fn is_placed(&self) -> bool {
        let site = self.site();
        let Some(placement) = site.placement() else { return true };
        let is_right = |seat: &Rc<Seat>| match id_of(seat.index) == placement.owner {
            true => seat.holding.get() == Holding::Owned(placement.number) && site.is_served_by(seat),
            false => seat.holding.get() == Holding::Nothing,
        };
        placement.is_settled() && site.seats.borrow().iter().flatten().all(is_right)
    }
}
