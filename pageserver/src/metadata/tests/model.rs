//! Tests which changes are allowed.

use super::super::state::State;
use super::super::{BranchRecord, BranchState, Invalid, Record, TenantRecord, TenantState};
use super::{branch, child, gone, tenant};
use BranchState::{Active, Creating, Deleting};
use ironpage_layout::{Lsn, NodeId, TenantId, TimelineId};

fn after(records: &[Record]) -> State {
    let start = State::default().with(&[Record::Tenant(tenant(1, "t"))]).unwrap();
    records.iter().fold(start, |state, record| state.with(std::slice::from_ref(record)).unwrap())
}

fn b(record: BranchRecord) -> Record {
    Record::Branch(record)
}

#[test]
fn names_are_unique_while_they_are_in_use() {
    let state = after(&[b(branch(1, "main", Active))]);
    let refused = state.with(&[b(branch(2, "main", Creating))]).unwrap_err();
    assert_eq!(refused, Invalid::BranchExists { tenant: "t".into(), name: "main".into() });
    assert!(matches!(state.with(&[Record::Tenant(tenant(2, "t"))]), Err(Invalid::TenantExists { .. })));
    // The other tenant has names of its own.
    let other = BranchRecord { tenant: TenantId([2; 16]), ..branch(2, "main", Active) };
    let state = state.with(&[Record::Tenant(tenant(2, "u")), b(other)]).unwrap();
    // The name of a deleted branch is free at once, and then belongs to the new branch.
    let state = state.with(&[b(branch(1, "main", Deleting))]).unwrap();
    assert!(state.branch_named(TenantId([1; 16]), "main").is_none());
    let state = state.with(&[b(branch(3, "main", Creating))]).unwrap();
    let state = state.with(&[gone(1)]).unwrap();
    assert_eq!(state.branch_named(TenantId([1; 16]), "main").unwrap().timeline, TimelineId([3; 16]));
    for bad in ["", "ä", "a b", "../x", "-", "x'; drop", &"x".repeat(64)] {
        assert!(matches!(state.with(&[b(branch(9, bad, Creating))]), Err(Invalid::Name { .. })), "{bad}");
        assert!(matches!(state.with(&[Record::Tenant(tenant(9, bad))]), Err(Invalid::Name { .. })), "{bad}");
    }
}

#[test]
fn names_are_swapped_in_one_batch() {
    let state = after(&[b(branch(1, "main", Active)), b(child(2, 1, Creating))]);
    let switch = [b(branch(1, "backup", Active)), b(BranchRecord { name: "main".into(), ..child(2, 1, Active) })];
    for switch in [switch.clone(), [switch[1].clone(), switch[0].clone()]] {
        let state = state.with(&switch).unwrap();
        let named = |name| state.branch_named(TenantId([1; 16]), name).map(|branch| branch.timeline.0[0]);
        assert_eq!((named("main"), named("backup"), named("b2")), (Some(2), Some(1), None));
    }
    assert!(state.with(&switch[1..]).is_err(), "half of it is nothing");
}

#[test]
fn a_deleted_branch_stays_until_its_readers_have_another_ancestor() {
    let state = after(&[b(branch(1, "main", Active)), b(child(2, 1, Active)), b(child(3, 2, Creating))]);
    let root = || b(BranchRecord { ancestor: None, ..child(2, 1, Active) });
    assert!(matches!(state.with(&[root()]), Err(Invalid::Fixed { .. })), "only a deleted ancestor is replaced");
    let deleted = state.with(&[b(branch(1, "main", Deleting))]).unwrap();
    assert!(deleted.with(&[gone(1)]).is_err() && deleted.with(&[root(), gone(1)]).is_ok());
    let refused = state.with(&[b(child(2, 1, Deleting))]).unwrap_err();
    assert_eq!(refused, Invalid::HasChildren { name: "b2".into(), children: "'b3'".into() });
    let all = [b(branch(1, "main", Deleting)), b(child(2, 1, Deleting)), b(child(3, 2, Deleting))];
    let state = state.with(&all).unwrap();
    assert!(matches!(state.with(&[gone(2)]), Err(Invalid::HasChildren { .. })), "what is read goes after who reads it");
    assert!(state.with(&[b(child(4, 2, Creating))]).is_err(), "nothing comes off what is being deleted");
    let state = state.with(&[gone(3)]).unwrap().with(&[gone(2)]).unwrap().with(&[gone(1)]).unwrap();
    assert_eq!(state.branches().count(), 0);
    assert!(matches!(state.with(&[b(child(4, 2, Creating))]), Err(Invalid::NoAncestor { .. })));
}

/// A reset or restore gives the children of a branch another parent. Their ancestor has their older pages, so it must stay the
/// same.
#[test]
fn a_parent_may_change_and_an_ancestor_not() {
    let id = |number: u8| TimelineId([number; 16]);
    let state = after(&[b(branch(1, "main", Active)), b(branch(2, "old", Active)), b(child(3, 1, Active))]);
    let below = |state: &State, above: u8| {
        let names =
            |branches: Vec<_>| branches.into_iter().map(|branch: &std::rc::Rc<BranchRecord>| branch.timeline.0[0]).collect();
        let (children, readers): (Vec<u8>, Vec<u8>) = (
            names(state.children(TenantId([1; 16]), id(above)).collect()),
            names(state.readers(TenantId([1; 16]), id(above)).collect()),
        );
        (children, readers)
    };
    let state = state.with(&[b(BranchRecord { parent: Some(id(2)), ..child(3, 1, Active) })]).unwrap();
    assert_eq!((below(&state, 1), below(&state, 2)), ((vec![3], vec![3]), (vec![3], vec![])));
    assert!(matches!(state.with(&[b(branch(1, "main", Deleting)), gone(1)]), Err(Invalid::HasChildren { .. })));
    let state = state.with(&[b(branch(2, "old", Deleting)), gone(2)]).unwrap();
    assert_eq!(below(&state, 1), (vec![3], vec![3]));
    assert!(matches!(state.with(&[b(child(3, 2, Active))]), Err(Invalid::NoAncestor { .. })));
}

#[test]
fn states_go_forward_and_identities_stay() {
    let state = after(&[b(branch(1, "main", Creating)), b(branch(1, "main", Active))]);
    let old = branch(1, "main", Active);
    let with_safekeepers = BranchRecord { safekeepers: vec![NodeId(1), NodeId(3)], ..old.clone() };
    let state = state.with(&[b(with_safekeepers.clone())]).unwrap();
    for wrong in [
        b(branch(1, "main", Creating)),
        b(BranchRecord { system_id: 8, ..with_safekeepers.clone() }),
        b(BranchRecord { start_lsn: Lsn(32), ..with_safekeepers.clone() }),
        b(BranchRecord { ancestor: Some(TimelineId([1; 16])), ..with_safekeepers.clone() }),
        // A safekeeper that once had the branch must never be given it anew.
        b(BranchRecord { safekeepers: vec![NodeId(3)], ..old.clone() }),
        b(BranchRecord { safekeepers: vec![NodeId(3), NodeId(1)], ..old.clone() }),
    ] {
        assert!(matches!(state.with(std::slice::from_ref(&wrong)), Err(Invalid::Fixed { .. })), "{wrong:?}");
    }
    assert!(matches!(state.with(&[gone(1)]), Err(Invalid::Fixed { .. })), "an active branch does not vanish");
    assert!(matches!(state.with(&[gone(7)]), Err(Invalid::NoBranch { .. })));
    assert!(state.with(&[b(BranchRecord { expires_at_us: Some(9), ..with_safekeepers })]).is_ok());
}

#[test]
fn safekeepers_leave_a_branch_only_under_a_later_revision() {
    use ironpage_layout::members::{Assignment, Members, Membership};
    let set = |ids: [u64; 3]| Members::from_iter(ids.map(NodeId));
    let on = |membership| branch(1, "main", Active).assigned(Assignment { membership, untold: Members::default() });
    let first = Membership { floor: ironpage_layout::Term(2), ..Membership::first(set([1, 2, 3])) };
    let state = after(&[b(branch(1, "main", Creating)), b(on(first))]);
    let later = first.followed_by(set([1, 2, 4]), Members::default());
    for wrong in [
        on(Membership { revision: first.revision, ..later }),
        on(Membership { floor: ironpage_layout::Term(1), ..later }),
        BranchRecord { assignment: None, ..on(first) },
        BranchRecord { safekeepers: set([1, 2, 3]).to_vec(), ..on(later) },
    ] {
        assert!(matches!(state.with(&[b(wrong.clone())]), Err(Invalid::Fixed { .. })), "{wrong:?}");
    }
    assert!(state.with(&[b(on(later))]).is_ok() && state.with(&[b(crate::metadata::archived(&on(first), 9))]).is_ok());
}

#[test]
fn tenants_go_when_they_are_empty() {
    let id = TenantId([1; 16]);
    let state = after(&[b(branch(1, "main", Active))]);
    assert!(matches!(state.with(&[Record::TenantGone(id)]), Err(Invalid::TenantHasBranches { .. })));
    let deleting = TenantRecord { state: TenantState::Deleting, ..tenant(1, "t") };
    let state = state.with(&[Record::Tenant(deleting), b(branch(1, "main", Deleting))]).unwrap();
    assert!(matches!(state.with(&[b(branch(2, "x", Creating))]), Err(Invalid::TenantDeleting { .. })));
    assert!(state.with(&[Record::Tenant(tenant(1, "t"))]).is_err());
    let state = state.with(&[gone(1)]).unwrap().with(&[Record::TenantGone(id)]).unwrap();
    assert!(state.tenant_named("t").is_none());
    assert!(matches!(state.with(&[b(branch(2, "x", Creating))]), Err(Invalid::NoTenant { .. })));
}

/// Makes random changes. The records of each state must lead to the same state again, with the same indexes.
#[test]
fn any_state_comes_back_from_its_records() {
    let mut seed = 1u64;
    let mut random = move |below: u64| {
        seed ^= seed << 13;
        seed ^= seed >> 7;
        seed ^= seed << 17;
        seed % below
    };
    let mut state = after(&[]);
    let (mut taken, mut refused) = (0, 0);
    for _ in 0..20_000 {
        let number = 1 + random(12) as u8;
        let branch_state = [Creating, Active, Deleting][random(3) as usize];
        let parent = random(13) as u8;
        let mut record = match parent {
            0 => branch(number, "", branch_state),
            parent => child(number, parent, branch_state),
        };
        record.name = format!("n{}", random(8));
        // The parent may be any branch, even one that does not exist any more.
        record.parent = [record.parent, Some(TimelineId([1 + random(12) as u8; 16])), None][random(3) as usize];
        let records = match random(6) {
            0 => vec![gone(number)],
            1 => {
                // Change an existing branch.
                let there = state.branch(TenantId([1; 16]), TimelineId([number; 16]));
                there
                    .map(|there| {
                        b(BranchRecord { state: branch_state, name: record.name, parent: record.parent, ..(**there).clone() })
                    })
                    .into_iter()
                    .collect()
            }
            _ => vec![b(record)],
        };
        match state.with(&records) {
            Ok(next) => {
                taken += 1;
                state = next;
                let again = state.records().iter().fold(State::default(), |state, record| {
                    state.with(std::slice::from_ref(record)).unwrap_or_else(|error| panic!("{error}: {record:?}"))
                });
                assert_eq!(again, state);
            }
            Err(_) => refused += 1,
        }
    }
    assert!(taken > 1000 && refused > 1000, "{taken} taken, {refused} refused");
}
