//! Decides which changes of the map are due. Every pageserver runs a coordinator, for the rows that name it.
//!
//! Coordinators need no election: a change counts only if it is based on the newest map, so rivals take turns.

use crate::{EDITS_MAX, Edit, Holding, Map, Pageserver, Placement, Tenant};
use ironpage_layout::{NodeId, TenantId};
use std::collections::BTreeMap;

/// Number of tenants between two pageservers that are past their downloads at the same time. These refuse imports meanwhile.
const MOVES_MAX: usize = 16;
/// A change takes time for each row of the map. So a large map has one more move at a time for so many rows, and a drain stays linear.
const ROWS_PER_MOVE: usize = 24;

/// A tenant in the pageserver's journal.
pub struct Local<'a> {
    pub id: TenantId,
    pub name: &'a str,
}

/// The edits for one change. More may be due after it.
pub fn decide(map: &Map, own: NodeId, journal: &[Local<'_>], holding: impl Fn(TenantId) -> Holding) -> Vec<Edit> {
    if map.pageserver(own).is_none() {
        return Vec::new();
    }
    let mut round = Round::new(map, own);
    let of_rows = map.tenants().filter_map(|tenant| match holding(tenant.id) {
        Holding::Deleted if tenant.placement().owner == own => Some(Edit::TenantGone(tenant.id)),
        holding => tenant.placed(round.next(tenant.placement(), holding)),
    });
    // This adds new tenants, those from before the map, and those that a rebuilt map lacks.
    let without_row = journal.iter().filter(|it| map.tenant(it.id).is_none() && map.tenant_named(it.name).is_none());
    let adopted = without_row.filter_map(|tenant| match holding(tenant.id) {
        Holding::Owned(number) => Some(Edit::Tenant(Tenant::new(tenant.id, tenant.name, Placement::new(own, number)))),
        _ => None,
    });
    adopted.chain(of_rows).take(EDITS_MAX).collect()
}

struct Round {
    own: NodeId,
    moves_max: usize,
    /// For each pageserver that takes secondaries of our tenants, how many of them it has.
    secondaries: BTreeMap<NodeId, usize>,
    /// For each pageserver, how many of its tenants are on their way to us.
    arriving: BTreeMap<NodeId, usize>,
}

impl Round {
    fn new(map: &Map, own: NodeId) -> Round {
        let zone = map.pageserver(own).and_then(|it| it.zone);
        let others = map.pageservers().filter(|it| it.id != own && it.takes_tenants());
        let (near, apart): (Vec<&Pageserver>, _) = others.partition(|it| zone.is_some() && it.zone == zone);
        let others = if apart.is_empty() { near } else { apart }.into_iter();
        let moves_max = MOVES_MAX.max(map.tenants().count() / ROWS_PER_MOVE);
        let mut round = Round { own, moves_max, secondaries: others.map(|it| (it.id, 0)).collect(), arriving: BTreeMap::new() };
        for row in map.tenants().map(Tenant::placement) {
            let source = if row.next == Some(own) { Some(row.owner) } else { row.former.filter(|_| row.owner == own) };
            source.into_iter().for_each(|source| *round.arriving.entry(source).or_default() += 1);
            if let Some(secondary) = row.secondary.filter(|_| row.owner == own) {
                round.secondaries.entry(secondary).and_modify(|count| *count += 1);
            }
        }
        round
    }

    fn next(&mut self, row: Placement, holding: Holding) -> Placement {
        match holding {
            // These two only occur after the map has lost changes.
            Holding::Ahead(number) | Holding::Owned(number) | Holding::HandedOver(number) if number > row.number => {
                Placement::new(self.own, number)
            }
            Holding::Refused(number) if (self.own, number) == (row.owner, row.number) => {
                row.taken_over_by(self.own).unwrap_or(row)
            }
            _ if row.owner == self.own => self.with_secondary(row.after(holding), row.former),
            Holding::Warm if row.destination() == self.own && row.next.is_none() && row.former.is_none() => {
                let arriving = self.arriving.entry(row.owner).or_default();
                *arriving += 1;
                Placement { next: (*arriving <= self.moves_max).then_some(self.own), ..row }
            }
            _ => row,
        }
    }

    /// The former owner is the best secondary, because it has the files already.
    fn with_secondary(&mut self, row: Placement, former: Option<NodeId>) -> Placement {
        if !row.is_settled() || row.secondary.is_some_and(|secondary| self.secondaries.contains_key(&secondary)) {
            return row;
        }
        let best = self.secondaries.iter_mut().min_by_key(|(id, count)| (Some(**id) != former, **count));
        let secondary = best.map(|(id, count)| {
            *count += 1;
            *id
        });
        Placement { secondary, ..row }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PlacementNumber;
    use crate::map::tests::{id, map_of};

    /// Makes one change for a pageserver that says `holding` of all tenants. Returns the number of its edits.
    fn turn(map: &mut Map, own: u64, holding: Holding) -> usize {
        let edits = decide(map, NodeId(own), &[], |_| holding);
        edits.iter().for_each(|edit| map.edit(edit).unwrap());
        edits.len()
    }

    fn row(map: &Map) -> Placement {
        map.tenant(id(0)).unwrap().placement()
    }

    fn order_all(map: &mut Map, to: u64) {
        let edits: Vec<_> = map.tenants().filter_map(|it| it.placed(it.placement().ordered_to(NodeId(to)))).collect();
        edits.iter().for_each(|edit| map.edit(edit).unwrap());
    }

    #[test]
    fn a_move_begins_when_the_destination_is_warm_and_leaves_the_old_owner_as_secondary() {
        let (mut map, [old, new]) = (map_of([3]), [0, 1].map(PlacementNumber));
        order_all(&mut map, 2);
        assert_eq!(
            turn(&mut map, 3, Holding::Owned(old)) + turn(&mut map, 2, Holding::Nothing) + turn(&mut map, 1, Holding::Warm),
            0
        );
        for (own, holding) in [(2, Holding::Warm), (3, Holding::HandedOver(old)), (2, Holding::Owned(new))] {
            assert_eq!([turn(&mut map, own, holding), turn(&mut map, own, holding)], [1, 0], "{own} {holding:?}");
        }
        assert_eq!(row(&map), Placement { secondary: Some(NodeId(3)), ..Placement::new(NodeId(2), new) });
    }

    #[test]
    fn only_some_tenants_leave_a_pageserver_at_a_time_and_a_dead_one_holds_up_no_other() {
        let mut map = map_of([1; 40].into_iter().chain([3]));
        order_all(&mut map, 2);
        assert_eq!([turn(&mut map, 2, Holding::Warm), turn(&mut map, 2, Holding::Warm)], [MOVES_MAX + 1, 0]);
    }

    #[test]
    fn secondaries_are_spread_and_leave_a_draining_pageserver() {
        let (mut map, owned) = (map_of([1; 150]), Holding::Owned(PlacementNumber(0)));
        let on = |map: &Map, node| map.tenants().filter(|it| it.placement().secondary == Some(NodeId(node))).count();
        assert_eq!([turn(&mut map, 1, owned), turn(&mut map, 1, owned), on(&map, 2)], [EDITS_MAX, 50, 75]);
        map.edit(&Edit::Pageserver(Pageserver { is_draining: true, ..*map.pageserver(NodeId(2)).unwrap() })).unwrap();
        assert_eq!([turn(&mut map, 1, owned), on(&map, 3)], [75, 150]);
    }

    #[test]
    fn secondaries_leave_a_failed_pageserver_and_do_not_move_back() {
        let (mut map, owned) = (map_of([1; 10]), Holding::Owned(PlacementNumber(0)));
        for (has_failed, edits) in [(false, 10), (true, 5), (false, 0)] {
            map.edit(&Edit::Pageserver(Pageserver { has_failed, ..*map.pageserver(NodeId(2)).unwrap() })).unwrap();
            assert_eq!(turn(&mut map, 1, owned), edits);
        }
    }

    #[test]
    fn secondaries_are_in_another_zone_if_there_is_one() {
        let mut map = map_of([1; 10]);
        for (zones, on_third) in [(["a", "a", "a"], 5), (["a", "a", "b"], 10), (["b", "a", "b"], 0)] {
            for (id, zone) in (1..).zip(zones) {
                map.edit(&Edit::Pageserver(Pageserver { zone: zone.parse().ok(), ..*map.pageserver(NodeId(id)).unwrap() }))
                    .unwrap();
            }
            turn(&mut map, 1, Holding::Owned(PlacementNumber(0)));
            assert_eq!(map.tenants().filter(|it| it.placement().secondary == Some(NodeId(3))).count(), on_third);
        }
    }

    #[test]
    fn a_map_that_has_lost_changes_catches_up() {
        let mut map = map_of([1]);
        turn(&mut map, 2, Holding::Ahead(PlacementNumber(4)));
        assert_eq!(row(&map), Placement::new(NodeId(2), PlacementNumber(4)));
        assert_eq!(turn(&mut map, 1, Holding::Refused(PlacementNumber(0))), 0, "a refusal under an old row says nothing");
        turn(&mut map, 2, Holding::Refused(PlacementNumber(4)));
        assert_eq!(row(&map).number, PlacementNumber(5));
    }

    #[test]
    fn only_the_owner_removes_a_row_and_a_new_tenant_needs_a_free_name_and_a_generation() {
        let mut map = map_of([1]);
        let adopted = |map: &Map, holding| decide(map, NodeId(2), &[Local { id: id(9), name: "t0" }], |_| holding).len();
        let owned = Holding::Owned(PlacementNumber(0));
        assert_eq!([adopted(&map, owned), turn(&mut map, 2, Holding::Deleted), turn(&mut map, 1, Holding::Deleted)], [0, 0, 1]);
        assert_eq!([adopted(&map, Holding::Unclaimed), adopted(&map, owned)], [0, 1]);
    }
}
