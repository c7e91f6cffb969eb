use super::*;
use ironpage_layout::members::{Announcement, Members, Membership};
use ironpage_layout::wire::split_frame;

const IDENTITY: Identity =
    Identity { tenant: TenantId([1; 16]), timeline: TimelineId([2; 16]), system_id: 7, postgres_version: 150020 };

fn greeting(term: u64, flush: u64) -> Vec<u8> {
    greeting_of(1, term, flush, Announcement::default())
}

fn greeting_of(node: u64, term: u64, flush: u64, announcement: Announcement) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_frame(&mut bytes, Kind::HelloReply, 0, Term(0), |out| HelloReply::new(NodeId(node)).encode(out));
    [bytes, state(Kind::Greeting, term, flush, announcement)].concat()
}

fn state(kind: Kind, term: u64, flush: u64, announcement: Announcement) -> Vec<u8> {
    let mut bytes = Vec::new();
    let greeting = VoteReply {
        announcement,
        granted: false,
        promise_ms: None,
        start_lsn: Lsn(16),
        flush_lsn: Lsn(flush),
        record_end: Lsn(flush),
        commit_lsn: Lsn(16),
        system_id: 7,
        history: TermHistory::default(),
    };
    encode_frame(&mut bytes, kind, 0, Term(term), |out| greeting.encode(out));
    bytes
}

fn reply(term: u64, flush: u64) -> Vec<u8> {
    reply_under(0, term, flush)
}

fn reply_under(revision: u64, term: u64, flush: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    let lsn = U64::new(flush);
    let reply = AppendReply { flush_lsn: lsn, record_end: lsn, commit_lsn: lsn, revision: Revision(revision) };
    encode_frame(&mut bytes, Kind::AppendReply, 0, Term(term), |out| reply.encode(out));
    bytes
}

fn kinds(worker: &mut Worker, member: usize) -> Vec<Kind> {
    assert_eq!(worker.next_work(), None);
    let session = &mut worker.sessions[member];
    let (mut kinds, mut at) = (Vec::new(), 0);
    while let Some((header, _, taken)) = split_frame(&session.unsent()[at..]).unwrap() {
        kinds.push(header.kind);
        at += taken;
    }
    session.mark_sent(at);
    kinds
}

fn worker() -> Worker {
    worker_of("localhost:1", Some(1))
}

fn worker_of(addresses: &str, voters: Option<usize>) -> Worker {
    Worker::new("1:0/10,3:0/40", IDENTITY, FirstConnections { addresses, voters }).unwrap()
}

fn address(node: u64) -> SocketAddr {
    ([127, 0, 0, 1], node as u16).into()
}

fn announced(revision: u64, members: &[u64], next: &[u64]) -> Announcement {
    let set = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Members>();
    let membership = Membership { revision: Revision(revision), members: set(members), next: set(next), floor: Term(0) };
    Announcement::new(membership, &membership.ids().map(|node| (node, address(node.0))).collect())
}

fn work(worker: &mut Worker) -> Vec<Work> {
    std::iter::from_fn(|| worker.next_work()).collect()
}

#[test]
fn one_safekeeper_commits_nothing_if_the_ticket_counts_more_or_knows_no_voters() {
    for (voters, committed) in [(Some(1), 64), (Some(3), 0), (None, 0)] {
        let mut it = worker_of("127.0.0.1:1", voters);
        it.connected(0);
        it.received(0, &[greeting(3, 64), reply(3, 64)].concat(), 1);
        assert_eq!(it.proposer.commit_lsn(), Lsn(committed), "{voters:?}");
    }
}

#[test]
fn connections_follow_the_members_and_each_membership_is_logged_once() {
    let mut it = worker_of("127.0.0.1:1", None);
    it.connected(0);
    let without_own_address = Announcement { addresses: Default::default(), ..announced(1, &[1], &[]) };
    it.received(0, &[greeting_of(1, 3, 64, without_own_address), reply_under(1, 3, 64)].concat(), 1);
    assert_eq!((kinds(&mut it, 0), it.proposer.commit_lsn()), (vec![Kind::Hello, Kind::Elected], Lsn(64)));
    assert_eq!(it.take_members(), Some(&(Revision(1), "127.0.0.1:1".to_string())));
    assert_eq!(it.take_members(), None);

    it.received(0, &reply_under(2, 3, 64), 2);
    assert_eq!(kinds(&mut it, 0), [Kind::Configure]);
    it.received(0, &state(Kind::Configured, 3, 64, announced(2, &[1], &[2])), 2);
    assert_eq!(work(&mut it), [Work::Connect { member: 1, address: address(2) }]);
    it.connected(1);
    it.received(1, &greeting_of(2, 3, 64, announced(2, &[1], &[2])), 3);
    assert_eq!(it.take_members(), Some(&(Revision(2), "127.0.0.1:1,127.0.0.1:2".to_string())));

    it.received(1, &state(Kind::Configured, 3, 64, announced(3, &[2], &[])), 4);
    assert_eq!(work(&mut it), [Work::Retire { member: 0 }]);
    assert_eq!(it.take_members(), Some(&(Revision(3), "127.0.0.1:2".to_string())));
    let logged: Vec<_> = it.messages.iter().filter_map(|line| line.strip_prefix("WAL goes to safekeepers ")).collect();
    assert_eq!(logged, ["1 (revision 1)", "1, changing to 2 (revision 2)", "2 (revision 3)"]);
}

#[test]
fn a_replaced_connection_is_not_heard_even_before_it_is_closed() {
    let mut it = worker_of("127.0.0.1:1", None);
    it.connected(0);
    // Safekeeper 2 takes over the index. If the frames that follow counted as its own, their term would fence the endpoint.
    it.received(0, &[greeting_of(1, 3, 64, announced(3, &[2], &[])), reply_under(3, 4, 64)].concat(), 1);
    it.received(0, &greeting_of(2, 4, 64, announced(3, &[2], &[])), 1);
    assert_eq!(work(&mut it), [Work::Retire { member: 0 }, Work::Connect { member: 0, address: address(2) }]);
    assert_eq!(it.fenced, Term(0));
}

#[test]
fn a_term_is_continued_from_hello_to_commit() {
    let mut it = worker();
    it.connected(0);
    assert_eq!(kinds(&mut it, 0), [Kind::Hello]);
    // Bytes come in pieces of any size.
    for byte in greeting(3, 64) {
        it.received(0, &[byte], 5);
    }
    assert_eq!(kinds(&mut it, 0), [Kind::Elected]);
    it.received(0, &reply(3, 64), 6);
    it.wal_available(Lsn(100), 7);
    assert_eq!(it.next_work(), Some(Work::ReadWal { member: 0, begin: Lsn(64), length: 36 }));
    assert!(it.supply(&[9; 36]) && !it.supply(&[9; 36]));
    // WAL is sent at once. Without new WAL, an empty append follows at the deadline.
    assert_eq!(kinds(&mut it, 0), [Kind::Append]);
    it.received(0, &reply(3, 100), 8);
    assert_eq!(it.proposer.commit_lsn(), Lsn(100));
    it.tick(it.proposer.deadline_ms());
    assert_eq!(kinds(&mut it, 0), [Kind::Append]);
    assert!(it.fenced == Term(0) && it.broken.is_none());
}

#[test]
fn a_higher_term_fences_however_it_is_told() {
    let mut greeted = worker();
    greeted.connected(0);
    greeted.received(0, &greeting(4, 64), 1);
    let mut refused = worker();
    refused.connected(0);
    let mut error = Vec::new();
    let why = RemoteError { code: ErrorCode::Fenced, message: "term 4".into() };
    encode_frame(&mut error, Kind::Error, 0, Term(4), |out| why.encode(out));
    refused.received(0, &error, 1);
    for it in [&mut greeted, &mut refused] {
        while it.next_work().is_some() {}
        assert_eq!(it.fenced, Term(4));
    }
}

#[test]
fn damage_ends_the_connection_and_foreign_wal_everything() {
    let mut it = worker();
    it.connected(0);
    it.received(0, b"HTTP/1.1 400 Bad Request, and so on, and so on", 1);
    assert_eq!(it.next_work(), Some(Work::Disconnect { member: 0 }));
    assert!(it.broken.is_none() && it.messages.len() == 1);
    it.disconnected(0);
    it.connected(0);
    it.received(0, &greeting(3, 64), 2);
    it.received(0, &reply(3, 72), 2);
    assert!(it.broken.is_some());
}

#[test]
fn a_ticket_that_makes_no_sense_is_refused() {
    for bad in ["", "3", "3:0", "x:0/1", "3:0/10,2:0/20", "1:0/10,"] {
        assert!(Worker::new(bad, IDENTITY, FirstConnections { addresses: "", voters: Some(3) }).is_err(), "{bad}");
    }
}
