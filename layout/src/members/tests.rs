use super::*;
use crate::id::TimelineId;

fn set(ids: &[u64]) -> Members {
    ids.iter().copied().map(NodeId).collect()
}

fn roster(count: u16) -> Roster {
    Roster::founding((1..=count).map(|port| SocketAddr::from(([127, 0, 0, 1], port))))
}

fn timelines() -> impl Iterator<Item = TimelineId> {
    (0..3000u128).map(|number| TimelineId(number.to_le_bytes()))
}

#[test]
fn a_set_is_sorted_and_bounded() {
    assert_eq!(*set(&[9, 2, 9, 4]), [2, 4, 9].map(NodeId));
    assert_eq!(Members::try_from_iter((1..=16).chain(1..=16).map(NodeId)).map(|set| set.len()), Some(16));
    assert_eq!(Members::try_from_iter((1..=17).map(NodeId)), None);
}

#[test]
fn a_joint_quorum_needs_a_majority_of_both_sets() {
    let plain = Membership::first(set(&[1, 2, 3]));
    let joint = plain.followed_by(plain.members, set(&[1, 4, 5]));
    let value = |node: NodeId| [Some(50), Some(40), None, Some(20), Some(10)][node.0 as usize - 1];
    assert_eq!((plain.reached(value), joint.reached(value)), (Some(40), Some(20)));
    assert!(joint.is_quorum(|node| set(&[1, 2, 4]).has(node)) && !joint.is_quorum(|node| set(&[1, 2, 3]).has(node)));
    assert!(!joint.is_quorum(|node| set(&[1, 4, 5]).has(node)) && !Membership::default().is_quorum(|_| true));
}

#[test]
fn the_bytes_of_an_announcement_are_pinned_and_checked() {
    let membership = Membership { revision: Revision(2), members: set(&[1]), next: set(&[3]), floor: Term(7) };
    let announcement = Announcement::new(membership, &roster(2).addresses());
    let mut bytes = Vec::new();
    announcement.encode(&mut bytes);
    let [one, two, three, seven] = [1u64, 2, 3, 7].map(u64::to_le_bytes);
    assert_eq!(bytes, [&two[..], &seven, &[1], &one, &[1], &three, &[1], &one, b"\x0b127.0.0.1:1"].concat());
    assert_eq!(Announcement::decode(&bytes), Some(announcement));
    assert!((1..bytes.len()).all(|short| Announcement::decode(&bytes[..short]).is_none()));
    assert_eq!(Members::decode_prefix(&[&[2][..], &two, &one].concat()), None, "the ids must ascend");
}

#[test]
fn a_roster_comes_back_from_its_text() {
    let text = "serial 7\ncopies 3\nsafekeeper 1 127.0.0.1:1\nsafekeeper 3 [::1]:3 leaving\nsafekeeper 4 127.0.0.1:4 seat 3\n\
                safekeeper 6 127.0.0.1:6\nabandoned 2 5\n";
    let roster: Roster = text.parse().unwrap();
    assert_eq!((roster.to_string().as_str(), roster.staying(), roster.abandoned), (text, set(&[1, 4, 6]), set(&[2, 5])));
    assert_eq!(format!("\u{feff}# ours\r\n{}", text.replace('\n', " # why\r\n")).parse(), Ok(roster));
    let said = |from, to| text.replace(from, to).parse::<Roster>().unwrap_err().to_string();
    assert!(said("copies 3", "copies 4").starts_with("line 2 is 'copies 4'"));
    assert!(said("copies 3", "copies 5").starts_with("3 of its safekeepers stay"));
    assert!(said("1:6", "1:4").starts_with("safekeeper 6 has") && said("2 5", "2 4").starts_with("safekeeper 4 has"));
}

#[test]
fn a_new_safekeeper_takes_its_share_and_moves_nothing_else() {
    let (four, five) = (roster(4), roster(5));
    for node in five.staying().ids() {
        let kept = timelines().filter(|id| five.wanted(*id).has(node)).count();
        assert!((1700..1900).contains(&kept), "safekeeper {node} keeps {kept} of 3000");
    }
    assert!(timelines().all(|id| five.wanted(id).ids().all(|node| node == NodeId(5) || four.wanted(id).has(node))));
}

#[test]
fn a_replacement_gets_exactly_the_timelines_of_its_predecessor() {
    let (before, mut after) = (roster(5), roster(5));
    after.safekeepers[1].id = NodeId(9);
    let renamed = |node| if node == NodeId(2) { NodeId(9) } else { node };
    assert!(timelines().all(|id| after.wanted(id) == before.wanted(id).ids().map(renamed).collect()));
}

#[test]
fn copies_are_spread_over_zones_and_evenly_within_each() {
    let mut seven = roster(7);
    for (safekeeper, zone) in seven.safekeepers.iter_mut().zip(["a", "A", "a", "leaving", "leaving", "c", "c"]) {
        safekeeper.zone = zone.parse().ok();
    }
    assert_eq!(seven.to_string().parse(), Ok(seven.clone()));
    for (copies, most) in [(3, 1), (5, 2)] {
        let roster = Roster { copies, ..seven.clone() };
        for zone in [set(&[1, 2, 3]), set(&[4, 5]), set(&[6, 7])] {
            assert!(timelines().all(|id| roster.wanted(id).ids().filter(|node| zone.has(*node)).count() <= most));
        }
    }
    assert!((900..1100).contains(&timelines().filter(|id| seven.wanted(*id).has(NodeId(2))).count()));
    assert!(["", "a b", "a#", "\u{e4}", &"a".repeat(33)].iter().all(|wrong| wrong.parse::<Zone>().is_err()));
}
