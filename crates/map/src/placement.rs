//! Where a tenant is, and the steps by which it gets to another pageserver.

use crate::node;
use ironpage_layout::NodeId;
use ironpage_layout::bucket::Generation;
use serde::{Deserialize, Serialize};

/// Counts a tenant's placements. It is the upper half of each generation that is claimed under it. So the safekeepers, which accept
/// only higher generations, refuse a pageserver that follows an old map.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct PlacementNumber(pub u16);

impl PlacementNumber {
    pub fn of(generation: Generation) -> PlacementNumber {
        PlacementNumber((generation.0 >> u16::BITS) as u16)
    }

    /// The generations of this placement are above the first, and at most the second.
    pub fn generations(self) -> (Generation, Generation) {
        let above = u32::from(self.0) << u16::BITS;
        (Generation(above), Generation(above | u32::from(u16::MAX)))
    }
}

/// The pageservers that have a tenant. All others discard what they have of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Placement {
    pub number: PlacementNumber,
    /// The one that may claim the tenant.
    #[serde(with = "node")]
    pub owner: NodeId,
    /// This one keeps a copy of the tenant's layers.
    #[serde(default, with = "node::option", skip_serializing_if = "Option::is_none")]
    pub secondary: Option<NodeId>,
    /// The tenant is to move to its secondary, once that has the layers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_ordered: bool,
    /// The tenant is about to move there, so the owner uploads all that it has.
    #[serde(default, with = "node::option", skip_serializing_if = "Option::is_none")]
    pub next: Option<NodeId>,
    /// This one keeps its files and serves pages, until the owner has the tenant.
    #[serde(default, with = "node::option", skip_serializing_if = "Option::is_none")]
    pub former: Option<NodeId>,
}

/// The state of a tenant on one pageserver, as its coordinator sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Holding {
    Nothing,
    /// It is the secondary, and has downloaded the layers.
    Warm,
    /// It has files of the tenant or is fetching them, but has no generation.
    Unclaimed,
    /// The bucket lacks something, so the tenant waits for the operator.
    Unrecovered,
    /// It serves the tenant with a generation of this placement.
    Owned(PlacementNumber),
    /// The same, and the bucket has all that a successor needs.
    HandedOver(PlacementNumber),
    /// The tenant is deleted, and the safekeepers know that.
    Deleted,
    /// The safekeepers know a later placement than this one.
    Refused(PlacementNumber),
    /// Its disk has the tenant from this placement, which is later than the map's.
    Ahead(PlacementNumber),
}

impl Placement {
    pub const fn new(owner: NodeId, number: PlacementNumber) -> Placement {
        Placement { number, owner, secondary: None, is_ordered: false, next: None, former: None }
    }

    pub fn pageservers(self) -> impl Iterator<Item = NodeId> {
        [Some(self.owner), self.secondary, self.next, self.former].into_iter().flatten()
    }

    /// Whether no move is ordered or under way.
    pub fn is_settled(self) -> bool {
        !self.is_ordered && self.next.is_none() && self.former.is_none()
    }

    /// The pageserver that has the tenant once its moves are done.
    pub fn destination(self) -> NodeId {
        self.secondary.filter(|_| self.is_ordered).unwrap_or(self.owner)
    }

    /// Orders a move that waits for the downloads of `pageserver` and for the owner's uploads. An order for the owner calls that off.
    pub fn ordered_to(self, pageserver: NodeId) -> Placement {
        match pageserver == self.owner {
            true => Placement { is_ordered: false, next: None, ..self },
            false => {
                let next = self.next.filter(|next| *next == pageserver);
                Placement { secondary: Some(pageserver), is_ordered: true, next, ..self }
            }
        }
    }

    /// Gives the tenant to a pageserver at once. `None` if all placement numbers are used up.
    pub fn taken_over_by(self, owner: NodeId) -> Option<Placement> {
        // An owner that never got the tenant has no files that would be worth keeping.
        let former = Some(self.former.unwrap_or(self.owner)).filter(|former| *former != owner);
        let secondary = self.secondary.filter(|secondary| *secondary != owner);
        Some(Placement { former, secondary, ..Placement::new(owner, PlacementNumber(self.number.0.checked_add(1)?)) })
    }

    /// The next step of a move, given the owner's report. The report may be old.
    pub fn after(self, of_owner: Holding) -> Placement {
        let arrived = Placement { former: None, ..self };
        match (of_owner, self.next) {
            (Holding::HandedOver(number), Some(next)) if number == self.number => {
                arrived.taken_over_by(next).unwrap_or(arrived.ordered_to(self.owner))
            }
            (Holding::Owned(number) | Holding::HandedOver(number), _) if number == self.number => arrived,
            _ => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Placement = Placement::new(NodeId(1), PlacementNumber(4));

    #[test]
    fn each_placement_has_generations_above_those_of_the_one_before() {
        let ((_, last), (above, at_most)) = (PlacementNumber(4).generations(), PlacementNumber(5).generations());
        assert!(last < above && above < at_most);
        assert_eq!([last, Generation(above.0 + 1), at_most].map(|it| PlacementNumber::of(it).0), [4, 5, 5]);
        assert_eq!(Placement { number: PlacementNumber(u16::MAX), ..FIRST }.taken_over_by(NodeId(2)), None);
    }

    #[test]
    fn a_move_waits_for_the_uploads_and_keeps_the_old_files_until_the_new_owner_serves() {
        let (old, new) = (PlacementNumber(4), PlacementNumber(5));
        let moving = Placement { next: Some(NodeId(2)), ..FIRST.ordered_to(NodeId(2)) };
        assert_eq!(moving.after(Holding::Owned(old)), moving);
        let switched = moving.after(Holding::HandedOver(old));
        assert_eq!(switched, Placement { former: Some(NodeId(1)), ..Placement::new(NodeId(2), new) });
        for report in [Holding::Nothing, Holding::Unclaimed, Holding::Unrecovered, Holding::Owned(old)] {
            assert_eq!(switched.after(report), switched);
        }
        assert!(switched.after(Holding::Owned(new)).is_settled());
    }

    #[test]
    fn the_last_pageserver_that_had_the_tenant_keeps_its_files_through_failed_takeovers() {
        let second = FIRST.taken_over_by(NodeId(2)).unwrap();
        assert_eq!(second.taken_over_by(NodeId(3)).unwrap().former, Some(NodeId(1)));
        assert!(second.taken_over_by(NodeId(1)).unwrap().is_settled());
    }
}
