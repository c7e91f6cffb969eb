//! Decides the next step that brings a tenant in line with its row of the map.

use ironpage_layout::NodeId;
use ironpage_map::{Placement, PlacementNumber};

/// What this pageserver has of a tenant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Local {
    Nothing,
    /// An attach or a detach has not been finished.
    InTransit,
    Unrecovered,
    /// The tenant is deleted, and the bucket has none of its data any more.
    Purged,
    /// The journal has the tenant, or its objects are being deleted.
    Held(Claim),
}

/// How far the tenant's mirror is with its generation. The number is that of the placement under which it has tried.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Claim {
    Pending,
    Won {
        number: PlacementNumber,
        is_handed_over: bool,
    },
    /// Another claim has come in between. A new one may succeed.
    Lost,
    /// The mirror was stopped, because the map named another owner.
    GivenUp,
    /// The safekeepers know a later placement than this one.
    Reassigned(PlacementNumber),
    /// The safekeepers have newer metadata than this disk.
    Outdated,
    /// Only the bucket has, so the safekeepers' disks may be old too. That is for the operator to find out.
    Stuck,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Fetch the tenant from the bucket.
    Attach,
    /// Take the tenant out of the journal. Its owner sets the files aside until an attach has succeeded, and others remove them.
    Detach,
    /// Give the tenant a new mirror, which claims a new generation.
    Reclaim,
    /// Stop the mirror, and go on serving pages.
    GiveUp,
    /// Upload all that a successor needs.
    HandOver,
}

/// `None` if there is nothing to do at present.
pub fn next(node: NodeId, row: Placement, local: Local) -> Option<Step> {
    match local {
        Local::InTransit => Some(Step::Detach),
        // The row is older than the one that this generation was claimed under.
        Local::Held(Claim::Won { number, .. }) if number > row.number => None,
        _ if row.owner == node => of_owner(row, local),
        Local::Nothing => None,
        Local::Held(claim) if row.former == Some(node) => (claim != Claim::GivenUp).then_some(Step::GiveUp),
        Local::Held(_) | Local::Unrecovered | Local::Purged => Some(Step::Detach),
    }
}

/// The same for a tenant without a row. It is new, or being purged, or from before the map, and stays where it is.
pub fn next_without_row(local: Local) -> Option<Step> {
    match local {
        Local::InTransit => Some(Step::Detach),
        // Another pageserver has had it since, and has deleted it.
        Local::Held(Claim::Outdated | Claim::Reassigned(_)) => Some(Step::Detach),
        Local::Held(Claim::Lost | Claim::GivenUp) => Some(Step::Reclaim),
        _ => None,
    }
}

fn of_owner(row: Placement, local: Local) -> Option<Step> {
    match local {
        Local::Nothing => Some(Step::Attach),
        Local::Held(Claim::Outdated) => Some(Step::Detach),
        Local::Held(Claim::Lost | Claim::GivenUp) => Some(Step::Reclaim),
        Local::Held(Claim::Won { number, .. } | Claim::Reassigned(number)) if number < row.number => Some(Step::Reclaim),
        Local::Held(Claim::Won { is_handed_over: false, .. }) if row.next.is_some() => Some(Step::HandOver),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NUMBER: PlacementNumber = PlacementNumber(5);
    const ROW: Placement = Placement { former: Some(NodeId(2)), ..Placement::new(NodeId(1), NUMBER) };

    fn won(number: u16) -> Local {
        Local::Held(Claim::Won { number: PlacementNumber(number), is_handed_over: false })
    }

    #[test]
    fn only_the_owner_attaches_and_only_a_third_pageserver_detaches() {
        let steps = |local| [1, 2, 3].map(|node| next(NodeId(node), ROW, local));
        assert_eq!(steps(Local::Nothing), [Some(Step::Attach), None, None]);
        assert_eq!(steps(won(4)), [Some(Step::Reclaim), Some(Step::GiveUp), Some(Step::Detach)]);
        assert_eq!(steps(Local::Held(Claim::Outdated))[0], Some(Step::Detach));
        assert_eq!(steps(won(6)), [None; 3], "an old row changes nothing");
    }

    #[test]
    fn an_owner_with_an_old_map_does_not_fight_for_the_tenant() {
        let step = |number| next(NodeId(1), ROW, Local::Held(Claim::Reassigned(PlacementNumber(number))));
        assert_eq!((step(5), step(4)), (None, Some(Step::Reclaim)));
    }
}
