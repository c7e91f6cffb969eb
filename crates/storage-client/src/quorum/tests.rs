use super::*;
use crate::scripted::{Script, serve};
use ironpage_layout::members::{Addresses, Announcement, Members, Revision};
use ironpage_layout::wire::ErrorCode;
use ironpage_layout::wire::append::TermHistory;
use std::net::SocketAddr;

const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(1);
const TIMING: Timing =
    Timing { connect: PATIENCE, silence: PATIENCE, reconnect: PAUSE, reconnect_refused: Duration::from_millis(4) };

fn refusing(code: ErrorCode) -> SocketAddr {
    serve(move |it| it.refuse(code, "no such timeline"))
}

fn state(announcement: Announcement) -> VoteReply {
    let lsn = Lsn(16);
    let history = TermHistory::default();
    VoteReply {
        announcement,
        granted: false,
        promise_ms: None,
        start_lsn: lsn,
        flush_lsn: lsn,
        record_end: lsn,
        commit_lsn: lsn,
        system_id: 0,
        history,
    }
}

/// A safekeeper that greets with `announcement`, and then only listens.
fn greeting(node: u64, announcement: Announcement) -> SocketAddr {
    serve(move |it: &mut Script| {
        it.hello(node);
        it.send(Kind::Greeting, |out| state(announcement.clone()).encode(out));
        while it.receive().is_some() {}
    })
}

fn at(addresses: &[(u64, SocketAddr)]) -> Addresses {
    addresses.iter().map(|(node, address)| (NodeId(*node), *address)).collect()
}

fn membership(revision: u64, members: &[u64], next: &[u64]) -> Membership {
    let set = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Members>();
    Membership { revision: Revision(revision), members: set(members), next: set(next), floor: Term(0) }
}

fn connect(expected: Membership, addresses: &[(u64, SocketAddr)]) -> Quorum {
    let contacts = Contacts { expected, addresses: at(addresses) };
    Quorum::connect(&contacts, Identity::default(), contacts.config(0), TIMING)
}

/// Feeds events until `is_done`, and returns the actions that they led to.
fn feed_until(quorum: &mut Quorum, is_done: impl Fn(&Quorum) -> bool) -> Vec<Action> {
    let mut actions = Vec::new();
    while !is_done(quorum) {
        assert!(quorum.age() < PATIENCE, "{:?}", quorum.silent_in_words());
        quorum.feed(quorum.next(PATIENCE).expect("a safekeeper answers"), &mut actions).unwrap();
    }
    actions
}

/// What [`Quorum::refused_in_words`] says once each safekeeper has refused often enough to be believed.
fn refused_after(codes: [ErrorCode; 3]) -> Option<String> {
    let addresses: Vec<_> = (1..).zip(codes.map(refusing)).collect();
    let mut quorum = connect(membership(0, &[1, 2, 3], &[]), &addresses);
    let (mut gone, mut actions) = ([0u32; 3], Vec::new());
    while gone.iter().any(|gone| *gone < REFUSALS_MAX) {
        let event = quorum.next(PATIENCE).expect("somebody answers");
        if let Event::Gone { origin, .. } = &event {
            gone[origin.member] += 1;
        }
        quorum.feed(event, &mut actions).unwrap();
    }
    assert_eq!(quorum.count(), Count { answering: 0, members: 3, needed: 2 });
    quorum.refused_in_words().map(|(_, said)| said)
}

#[test]
fn only_refusals_for_good_of_so_many_that_no_quorum_is_left_are_final() {
    use ErrorCode::{NotFound, Refused, Storage, Unavailable};
    let said = refused_after([NotFound, Storage, Refused]).expect("two of three refuse");
    assert!(said.contains("safekeeper-1 says: no such timeline") && said.contains("safekeeper-3"), "{said}");
    assert!(!said.contains("safekeeper-2"), "{said}");
    assert_eq!(refused_after([NotFound, Storage, Unavailable]), None);
}

#[test]
fn the_last_of_three_recorded_safekeepers_is_not_asked_to_vote_alone() {
    let mut quorum = connect(membership(0, &[1, 2, 3], &[]), &[(3, greeting(3, Announcement::default()))]);
    assert_eq!(feed_until(&mut quorum, Quorum::all_tried), []);
    assert_eq!(quorum.count(), Count { answering: 1, members: 3, needed: 2 });
    assert_eq!(quorum.silent_in_words(), [1, 2].map(|id| format!("safekeeper-{id} is not in the cluster any more")));
}

#[test]
fn a_former_member_leads_to_the_present_ones_and_is_not_heard_any_more() {
    let present = membership(3, &[4, 5, 6], &[]);
    let bare = Announcement::new(present, &Addresses::new());
    let members = at(&[(4, greeting(4, bare.clone())), (5, greeting(5, bare)), (6, refusing(ErrorCode::Unavailable))]);
    let former = greeting(1, Announcement::new(present, &members));
    let mut quorum = connect(membership(1, &[1, 2, 3], &[]), &[(1, former)]);
    let first = quorum.links[0].as_ref().unwrap().origin;
    let actions = feed_until(&mut quorum, |it| it.membership() == present && it.all_tried());
    let is_vote_request = |action: &Action| matches!(action, Action::Send { message: Message::VoteRequest, .. });
    assert!(actions.len() == 2 && actions.iter().all(is_vote_request), "{actions:?}");
    assert_eq!(quorum.silent_in_words(), ["safekeeper-6 says: no such timeline"]);
    assert_eq!(quorum.contacts().peers().len(), 3);

    // Safekeeper 4 has the index of safekeeper 1 now, and the end of the old connection must not end the new one.
    assert_eq!(quorum.name(first.member), "safekeeper-4");
    let error = Peer::safekeeper(NodeId(1), former).broken(std::io::ErrorKind::ConnectionReset.into());
    quorum.feed(Event::Gone { origin: first, error }, &mut Vec::new()).unwrap();
    assert_eq!(quorum.count(), Count { answering: 2, members: 3, needed: 2 });
}

#[test]
fn messages_for_a_replaced_connection_are_not_sent_to_its_successor() {
    let next = membership(3, &[4], &[]);
    let successor = at(&[(4, greeting(4, Announcement::new(next, &Addresses::new())))]);
    let mut quorum = connect(membership(1, &[1], &[]), &[(1, greeting(1, Announcement::new(next, &successor)))]);
    let mut actions = vec![Action::Send { member: 0, term: Term(1), message: Message::VoteRequest }];
    quorum.feed(quorum.next(PATIENCE).unwrap(), &mut actions).unwrap();
    assert_eq!((quorum.name(0), actions), ("safekeeper-4", Vec::new()));
}

#[test]
fn a_joint_membership_is_counted_by_the_set_that_lacks_its_majority() {
    let joint = membership(2, &[1, 2, 3], &[3, 4, 5]);
    let mut addresses: Vec<_> = (1..=3).map(|node| (node, greeting(node, Announcement::new(joint, &Addresses::new())))).collect();
    addresses.extend([4, 5].map(|node| (node, refusing(ErrorCode::NotFound))));
    let mut quorum = connect(joint, &addresses);
    feed_until(&mut quorum, |it| it.all_tried() && it.silent_in_words().len() == 2);
    assert_eq!(quorum.count(), Count { answering: 1, members: 3, needed: 2 });
}
