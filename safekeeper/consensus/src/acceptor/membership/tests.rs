use super::*;
use crate::Identity;
use ironpage_layout::wire::append::TermHistory;
use std::net::SocketAddr;

const LEADER: ConnId = ConnId(1);

fn membership(revision: u64, members: &[u64]) -> Membership {
    Membership { revision: Revision(revision), members: members.iter().copied().map(NodeId).collect(), ..Membership::default() }
}

fn history() -> TermHistory {
    TermHistory(vec![(Term(1), Lsn(16))])
}

/// Safekeeper 1, which has the log of term 1 up to LSN 64, and is connected to its leader.
fn acceptor(membership: Membership) -> Acceptor {
    let state = PersistentState { term: Term(1), history: history(), membership, ..PersistentState::new(Lsn(16), Lsn(0)) };
    let mut it = Acceptor::new(state, Identity { node: NodeId(1), system_id: 7 }, Lsn(64), Lsn(64));
    it.elected(LEADER, Term(1), &history(), &mut Vec::new());
    it
}

fn configure(it: &mut Acceptor, membership: Membership) -> Vec<Action> {
    let mut out = Vec::new();
    it.configure(ConnId(2), &Announcement::new(membership, &Addresses::new()), &mut out);
    out
}

#[test]
fn a_membership_is_reported_once_it_is_durable_with_all_wal_that_came_before() {
    let (mut it, mut out) = (acceptor(membership(1, &[1, 2, 3])), Vec::new());
    it.append(LEADER, Term(1), Lsn(64), Lsn(0), 8, &mut Vec::new());
    assert_eq!(configure(&mut it, membership(2, &[1, 2, 4])), []);
    it.flushed(Lsn(72), Lsn(72), &mut out);
    assert!(matches!(&out[..], [Action::Persist(state)] if state.membership.revision == Revision(2)));
    assert_eq!((it.report(), it.standing(), it.holds_log_of(Term(1))), (None, None, false));
    it.persisted(&mut out);
    let [_, Action::Send { conn: ConnId(2), reply: Reply::Configured(_), .. }, to_leader] = &out[..] else { panic!("{out:?}") };
    assert!(matches!(to_leader, Action::Send { conn: LEADER, reply: Reply::Append(it), .. } if it.revision == Revision(2)));
    assert_eq!(it.report().map(|it| (it.revision, it.end)), Some((Revision(2), LogEnd { term: Term(1), lsn: Lsn(72) })));
}

#[test]
fn an_older_membership_is_answered_with_the_newer_one_and_a_rival_one_is_refused() {
    let ours = membership(2, &[1, 2, 3]);
    let mut it = acceptor(ours);
    let out = configure(&mut it, membership(1, &[1, 2]));
    assert!(matches!(&out[0], Action::Send { reply: Reply::Configured(it), .. } if it.announcement.membership == ours));
    let error = Error::TwoMemberships { revision: Revision(2) };
    assert_eq!(configure(&mut it, membership(2, &[1, 2, 4])), [Action::Close { conn: ConnId(2), error }]);
    assert!(*it.membership() == ours && !it.busy());
}

#[test]
fn the_floor_raises_the_term_of_a_member_only() {
    for (members, term, leader) in [([1, 2, 3], 5, None), ([2, 3, 4], 1, Some(LEADER))] {
        let mut it = acceptor(membership(1, &[2, 3, 4]));
        let out = configure(&mut it, Membership { floor: Term(5), ..membership(3, &members) });
        assert!(matches!(&out[..], [Action::Persist(state)] if state.term == Term(term)));
        assert_eq!(it.leader(), leader);
    }
}

#[test]
fn a_copy_is_created_only_for_a_newcomer_and_never_under_a_revision_before_its_last_deletion() {
    let copy = |membership, left_at| PersistentState::new(Lsn(16), Lsn(0)).into_copy(NodeId(4), membership, Revision(left_at));
    let plain = membership(3, &[1, 2, 3]);
    assert_eq!(copy(plain, 3).map(|state| state.membership), Ok(plain));
    assert_eq!(copy(plain, 4), Err(Error::OldMembership { theirs: Revision(3), ours: Revision(4) }));
    assert!(copy(Membership::default(), 0).is_err());
    let with_it = membership(4, &[1, 2, 4]);
    for counting in [with_it, plain.followed_by(plain.members, with_it.members)] {
        assert_eq!(copy(counting, 0), Err(Error::Refill { node: NodeId(4) }));
    }
}

#[test]
fn a_copy_is_deleted_only_under_a_membership_that_lacks_it_and_is_not_outdated() {
    let (it, without) = (acceptor(membership(3, &[2, 3, 4])), |revision| membership(revision, &[2, 3, 4]));
    assert_eq!([2, 3, 4].map(|revision| it.may_leave(&without(revision))), [false, true, true]);
    assert!(!it.may_leave(&Membership { next: membership(4, &[1, 2, 3]).members, ..without(4) }));
    assert!(!acceptor(Membership::default()).may_leave(&Membership::default()));
}

#[test]
fn a_log_can_still_be_copied_after_a_vote() {
    let mut it = acceptor(membership(1, &[1, 2, 3]));
    it.vote_request(ConnId(2), Term(2), &mut Vec::new());
    it.persisted(&mut Vec::new());
    assert!(it.holds_log_of(Term(1)) && !it.holds_log_of(Term(2)) && !it.may_serve_uncommitted(Term(1)));
}

#[test]
fn only_the_addresses_of_members_are_passed_on() {
    let mut it = acceptor(membership(1, &[1, 2, 3]));
    it.locate(&(2..=4).map(|id| (NodeId(id), SocketAddr::from(([127, 0, 0, 1], id as u16)))).collect());
    configure(&mut it, membership(2, &[1, 2, 4]));
    assert!(it.announcement().addresses.into_keys().eq([2, 4].map(NodeId)));
}
