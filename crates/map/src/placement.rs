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
    /// The tenant is about to move there, so the owner uploads all that it has.
    #[serde(default, with = "node::option")]
    pub next: Option<NodeId>,
    /// This one keeps its files and serves pages, until the owner has the tenant.
    #[serde(default, with = "node::option")]
    pub former: Option<NodeId>,
}

/// What a pageserver reports of a tenant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Holding {
    Nothing,
    /// It has files of the tenant or is fetching them, but has no generation.
    Unclaimed,
    /// The bucket lacks something, so the tenant waits for the operator.
    Unrecovered,
    /// It serves the tenant with a generation of this placement.
    Owned(PlacementNumber),
    /// The same, and the bucket has all that a successor needs.
    HandedOver(PlacementNumber),
}

impl Placement {
    /// The placement of a tenant that a pageserver has had without a row in the map.
    pub fn adopted(owner: NodeId, generation: Generation) -> Placement {
        Placement { number: PlacementNumber::of(generation), owner, next: None, former: None }
    }

    pub fn pageservers(self) -> impl Iterator<Item = NodeId> {
        [Some(self.owner), self.next, self.former].into_iter().flatten()
    }

    /// Whether no move is under way.
    pub fn is_settled(self) -> bool {
        self.next.is_none() && self.former.is_none()
    }

    /// Begins a move that waits for the owner's uploads. A move to the owner calls off the one that is under way.
    pub fn moving_to(self, pageserver: NodeId) -> Placement {
        Placement { next: Some(pageserver).filter(|next| *next != self.owner), ..self }
    }

    /// Gives the tenant to a pageserver at once. `None` if all placement numbers are used up.
    pub fn taken_over_by(self, owner: NodeId) -> Option<Placement> {
        // An owner that never got the tenant has no files that would be worth keeping.
        let former = Some(self.former.unwrap_or(self.owner)).filter(|former| *former != owner);
        Some(Placement { number: PlacementNumber(self.number.0.checked_add(1)?), owner, next: None, former })
    }

    /// The next step of a move, given the owner's report. The report may be old.
    pub fn after(self, of_owner: Holding) -> Placement {
        let arrived = Placement { former: None, ..self };
        match (of_owner, self.next) {
            (Holding::HandedOver(number), Some(next)) if number == self.number => arrived.taken_over_by(next).unwrap_or(arrived),
            (Holding::Owned(number) | Holding::HandedOver(number), _) if number == self.number => arrived,
            _ => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Placement = Placement { number: PlacementNumber(4), owner: NodeId(1), next: None, former: None };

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
        let moving = FIRST.moving_to(NodeId(2));
        assert_eq!(moving.after(Holding::Owned(old)), moving);
        let switched = moving.after(Holding::HandedOver(old));
        assert_eq!(switched, Placement { number: new, owner: NodeId(2), next: None, former: Some(NodeId(1)) });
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
