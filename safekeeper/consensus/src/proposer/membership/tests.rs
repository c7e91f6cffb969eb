use super::*;
use crate::proposer::Config;
use ironpage_layout::wire::append::{AppendReply, TermHistory};
use std::net::SocketAddr;

fn address(id: u64) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], id as u16))
}

/// Each safekeeper listens on the port with its number.
fn announcement(revision: u64, members: &[u64], next: &[u64], floor: u64) -> Announcement {
    let set = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
    let membership = Membership { revision: Revision(revision), members: set(members), next: set(next), floor: Term(floor) };
    Announcement::new(membership, &(1..10).map(|id| (NodeId(id), address(id))).collect())
}

fn history() -> TermHistory {
    TermHistory(vec![(Term(3), Lsn(64))])
}

fn state(announcement: &Announcement) -> VoteReply {
    let (lsn, history, announcement) = (Lsn(64), history(), announcement.clone());
    VoteReply {
        granted: true,
        promise_ms: None,
        start_lsn: lsn,
        flush_lsn: lsn,
        record_end: lsn,
        commit_lsn: lsn,
        system_id: 7,
        history,
        announcement,
    }
}

fn config() -> Config {
    Config { addresses: (1..=3).map(|id| Some(address(id))).collect(), voters: Voters::Unknown, ..Config::new(3, 7) }
}

fn greet(it: &mut Proposer, index: usize, node: u64, announcement: &Announcement) -> Vec<Action> {
    let mut out = Vec::new();
    it.greeting(index, NodeId(node), Term(3), state(announcement), 1, &mut out).unwrap();
    out
}

fn show(it: &mut Proposer, announcement: &Announcement) -> Vec<Action> {
    let mut out = Vec::new();
    it.configured(0, Term(3), state(announcement), 1, &mut out).unwrap();
    out
}

/// Returns how far the proposer has committed afterwards.
fn acknowledge(it: &mut Proposer, index: usize, revision: u64, end: u64) -> u64 {
    let reply = AppendReply { flush_lsn: end.into(), record_end: end.into(), commit_lsn: 0.into(), revision: Revision(revision) };
    it.append_reply(index, Term(3), &reply, 1, &mut Vec::new()).unwrap();
    it.commit_lsn().0
}

/// Leads term 3 with safekeepers 1 to 3, which have its log up to LSN 64. Its WAL ends at 200.
fn leader() -> Proposer {
    let mut it = Proposer::resume(config(), history()).unwrap();
    it.wal_available(Lsn(200), 1, &mut Vec::new());
    for index in 0..3 {
        greet(&mut it, index, index as u64 + 1, &announcement(1, &[1, 2, 3], &[], 0));
        acknowledge(&mut it, index, 1, 64);
    }
    it
}

#[test]
fn a_leader_connects_to_a_newcomer_commits_with_both_majorities_and_retires_the_one_that_leaves() {
    let (mut it, joint) = (leader(), announcement(2, &[1, 2, 3], &[1, 2, 4], 0));
    let out = show(&mut it, &joint);
    let passed_on = |member| Action::Send { member, term: Term(3), message: Message::Configure(joint.clone()) };
    assert_eq!(out, [Action::Connect { member: 3, node: NodeId(4), address: address(4) }, passed_on(1), passed_on(2)]);
    greet(&mut it, 3, 4, &joint);
    assert_eq!([(0, 100), (2, 100), (3, 90)].map(|(index, end)| acknowledge(&mut it, index, 2, end)), [64, 64, 90]);
    assert!(show(&mut it, &announcement(3, &[1, 2, 4], &[], 3)).contains(&Action::Retire { member: 2 }));
    assert_eq!([0, 3].map(|index| acknowledge(&mut it, index, 3, 120)), [90, 120]);
    assert_eq!(it.term(), Term(3));
}

#[test]
fn acknowledgements_count_only_under_their_revision() {
    let mut it = leader();
    assert_eq!([(0, 1), (1, 2)].map(|(index, revision)| acknowledge(&mut it, index, revision, 100)), [64, 64]);
    show(&mut it, &announcement(2, &[1, 2, 3], &[], 0));
    let commits = [(1, 2), (2, 1), (0, 2)].map(|(index, revision)| acknowledge(&mut it, index, revision, 100));
    assert_eq!(commits, [64, 64, 100]);
}

#[test]
fn a_floor_above_its_term_fences_a_leader() {
    assert_eq!(show(&mut leader(), &announcement(3, &[1, 2, 4], &[], 4)), [Action::Fenced { seen: Term(4) }]);
}

#[test]
fn a_newcomer_at_the_address_of_a_dead_member_is_connected_to_at_once() {
    let mut joint = announcement(2, &[1, 2, 3], &[1, 2, 4], 0);
    joint.addresses.insert(NodeId(4), address(3));
    for is_closed in [true, false] {
        let mut it = leader();
        if is_closed {
            it.disconnected(2);
        }
        assert_eq!(show(&mut it, &joint).first(), Some(&Action::Connect { member: 2, node: NodeId(4), address: address(3) }));
        greet(&mut it, 2, 4, &joint);
        assert_eq!(it.stage(2), Stage::Told);
    }
}

#[test]
fn a_candidate_finds_the_members_through_any_safekeeper_and_stands_above_the_floor() {
    let (mut it, moved) = (Proposer::launch(config()), announcement(5, &[4, 5, 6], &[], 8));
    for index in 0..2 {
        assert_eq!(greet(&mut it, index, index as u64 + 1, &Announcement::default()), [], "they may be members no longer");
    }
    for action in greet(&mut it, 2, 3, &moved) {
        if let Action::Connect { member, node, .. } = action {
            greet(&mut it, member, node.0, &moved);
        }
    }
    assert_eq!((it.term(), it.announcement(), it.connections()), (Term(9), moved, 3));
}

#[test]
fn a_candidate_loses_if_the_members_change_and_counts_no_vote_of_an_earlier_revision() {
    let (mut it, mut out) = (Proposer::launch(config()), Vec::new());
    let [earlier, present, later] = [1, 2, 3].map(|revision| announcement(revision, &[1, 2, 3], &[], 0));
    greet(&mut it, 0, 1, &present);
    greet(&mut it, 1, 2, &present);
    it.vote_reply(0, Term(4), state(&present), 1, &mut out).unwrap();
    it.vote_reply(1, Term(4), state(&earlier), 1, &mut out).unwrap();
    it.vote_reply(1, Term(4), state(&later), 1, &mut out).unwrap();
    assert_eq!(out, [Action::Lost { seen: Term(4) }]);
}

#[test]
fn two_memberships_with_one_revision_are_an_error() {
    let error = leader().configured(0, Term(3), state(&announcement(1, &[1, 2, 4], &[], 0)), 1, &mut Vec::new());
    assert_eq!(error, Err(Error::TwoMemberships { revision: Revision(1) }));
}
