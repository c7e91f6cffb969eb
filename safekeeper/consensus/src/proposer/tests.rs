use super::*;
use ironpage_layout::members::Revision;
use zerocopy::little_endian::U64;

fn vote(term: u64, flush: u64, record_end: u64, commit: u64) -> VoteReply {
    let history = if term == 0 { vec![] } else { vec![(Term(term), Lsn(16))] };
    VoteReply {
        granted: true,
        promise_ms: None,
        start_lsn: Lsn(16),
        flush_lsn: Lsn(flush),
        record_end: Lsn(record_end),
        commit_lsn: Lsn(commit),
        system_id: 7,
        history: TermHistory(history),
        announcement: Announcement::default(),
    }
}

fn reply(flush: u64, record_end: u64) -> AppendReply {
    AppendReply { flush_lsn: U64::new(flush), record_end: U64::new(record_end), commit_lsn: U64::ZERO, revision: Revision::NONE }
}

fn candidate() -> (Proposer, Vec<Action>) {
    (Proposer::launch(Config::new(3, 7)), Vec::new())
}

/// A leader of term 3, which starts at LSN 64. `members` safekeepers have told it that they have everything before that.
fn leader(members: usize) -> Proposer {
    let history = TermHistory(vec![(Term(1), Lsn(16)), (Term(3), Lsn(64))]);
    let mut it = Proposer::resume(Config { chunk_bytes: 10, window_bytes: 25, ..Config::new(3, 7) }, history).unwrap();
    let mut out = Vec::new();
    for member in 0..members {
        it.greeting(member, NodeId(member as u64 + 1), Term(3), vote(1, 64, 64, 16), 1, &mut out).unwrap();
        it.append_reply(member, Term(3), &reply(64, 64), 1, &mut out).unwrap();
    }
    it
}

fn appends(out: &[Action], to: usize) -> Vec<(u64, usize)> {
    let append = |action: &Action| match action {
        Action::Send { member, message: Message::Append { begin, length, .. }, .. } if *member == to => Some((begin.0, *length)),
        _ => None,
    };
    out.iter().filter_map(append).collect()
}

#[test]
fn the_latest_term_beats_the_longest_log_and_torn_records_are_left_behind() {
    let (mut it, mut out) = candidate();
    it.greeting(0, NodeId(1), Term(4), vote(2, 500, 500, 16), 1, &mut out).unwrap();
    assert_eq!(out, []);
    it.greeting(2, NodeId(3), Term(5), vote(4, 200, 190, 16), 1, &mut out).unwrap();
    assert_eq!((it.term(), out.len()), (Term(6), 2));
    it.vote_reply(0, Term(6), vote(2, 500, 500, 16), 2, &mut out).unwrap();
    it.vote_reply(2, Term(6), vote(4, 200, 190, 16), 2, &mut out).unwrap();
    assert!(out.contains(&Action::Won { term: Term(6), start: Lsn(190) }));
    assert_eq!(it.leading(), Some((&TermHistory(vec![(Term(4), Lsn(16)), (Term(6), Lsn(190))]), Lsn(190))));
    // The launcher has finished once a quorum knows that the term's start is committed.
    let told = |commit| AppendReply { commit_lsn: U64::new(commit), ..reply(190, 190) };
    it.append_reply(0, Term(6), &told(16), 3, &mut out).unwrap();
    it.append_reply(2, Term(6), &told(16), 3, &mut out).unwrap();
    assert_eq!((it.commit_lsn(), it.commit_lsn_known()), (Lsn(190), Lsn(16)));
    it.append_reply(0, Term(6), &told(190), 4, &mut out).unwrap();
    it.append_reply(2, Term(6), &told(190), 4, &mut out).unwrap();
    assert_eq!(it.commit_lsn_known(), Lsn(190));
    assert!(it.all_connected_know(Lsn(190)));
    it.greeting(1, NodeId(2), Term(4), vote(2, 500, 500, 16), 5, &mut out).unwrap();
    assert!(!it.all_connected_know(Lsn(190)));
}

#[test]
fn an_election_that_would_lose_committed_wal_is_an_error() {
    let (mut it, mut out) = candidate();
    for member in 0..2 {
        it.greeting(member, NodeId(member as u64 + 1), Term(1), vote(1, 64, 64, 16), 1, &mut out).unwrap();
    }
    it.vote_reply(0, Term(2), vote(1, 64, 64, 16), 2, &mut out).unwrap();
    let error = it.vote_reply(1, Term(2), vote(0, 50, 50, 80), 2, &mut out).unwrap_err();
    assert!(matches!(error, Error::CommittedPastElection { commit_lsn: Lsn(80), start: Lsn(64), .. }));
}

#[test]
fn a_refused_vote_loses_and_a_higher_term_fences() {
    let (mut it, mut out) = candidate();
    it.greeting(0, NodeId(1), Term(1), vote(1, 64, 64, 16), 1, &mut out).unwrap();
    it.greeting(1, NodeId(2), Term(1), vote(1, 64, 64, 16), 1, &mut out).unwrap();
    it.vote_reply(0, Term(2), VoteReply { granted: false, ..vote(1, 64, 64, 16) }, 2, &mut out).unwrap();
    assert_eq!(out.last(), Some(&Action::Lost { seen: Term(2) }));

    let (mut it, mut out) = (leader(3), Vec::new());
    it.append_reply(1, Term(4), &reply(64, 64), 2, &mut out).unwrap();
    it.append_reply(0, Term(3), &reply(64, 64), 2, &mut out).unwrap();
    assert_eq!(out, [Action::Fenced { seen: Term(4) }]);
    assert!(it.leading().is_none());
}

#[test]
fn news_of_a_commit_waits_for_more_wal_unless_there_are_replicas() {
    for (has_replicas, expected) in [(false, vec![]), (true, vec![(72, 0)])] {
        let (mut it, mut out) = (leader(2), Vec::new());
        it.set_has_replicas(has_replicas);
        it.wal_available(Lsn(72), 10, &mut out);
        out.clear();
        (0..2).for_each(|member| it.append_reply(member, Term(3), &reply(72, 72), 10, &mut out).unwrap());
        it.tick(10, &mut out);
        assert_eq!((it.commit_lsn(), appends(&out, 0)), (Lsn(72), expected));
        assert!(it.deadline_ms() > 10);
    }
}

#[test]
fn whole_records_in_a_quorum_are_committed_and_stay_so() {
    let (mut it, mut out) = (leader(2), Vec::new());
    assert_eq!((it.commit_lsn(), it.everywhere()), (Lsn(64), Lsn(64)));
    it.wal_available(Lsn(100), 2, &mut out);
    it.append_reply(0, Term(3), &reply(90, 88), 2, &mut out).unwrap();
    assert_eq!(it.commit_lsn(), Lsn(64));
    it.append_reply(1, Term(3), &reply(84, 80), 2, &mut out).unwrap();
    assert_eq!(it.commit_lsn(), Lsn(80));
    it.disconnected(0);
    it.greeting(0, NodeId(1), Term(3), vote(1, 88, 88, 16), 3, &mut out).unwrap();
    it.append_reply(0, Term(3), &reply(88, 88), 3, &mut out).unwrap();
    it.append_reply(1, Term(3), &reply(100, 100), 3, &mut out).unwrap();
    assert_eq!((it.commit_lsn(), it.everywhere()), (Lsn(88), Lsn(64)));
    assert!(out.iter().filter(|action| matches!(action, Action::Committed(_))).count() == 2);
}

#[test]
fn who_comes_back_with_less_than_it_acknowledged_counts_for_what_it_has() {
    let (mut it, mut out) = (leader(2), Vec::new());
    it.wal_available(Lsn(100), 2, &mut out);
    all_flushed(&mut it, 0..1, 100);
    it.disconnected(0);
    it.greeting(0, NodeId(1), Term(3), vote(3, 70, 70, 64), 3, &mut out).unwrap();
    all_flushed(&mut it, 0..1, 70);
    all_flushed(&mut it, 1..2, 100);
    assert_eq!(it.commit_lsn(), Lsn(70));
    all_flushed(&mut it, 0..1, 100);
    assert_eq!(it.commit_lsn(), Lsn(100));
}

#[test]
fn wal_is_kept_while_no_quorum_has_it_any_more() {
    let (mut it, mut out) = (leader(3), Vec::new());
    it.disconnected(2);
    it.wal_available(Lsn(200), 2, &mut out);
    all_flushed(&mut it, 0..1, 180);
    all_flushed(&mut it, 1..2, 150);
    assert_eq!(it.keep(Lsn(64), 100), Lsn(64));
    all_flushed(&mut it, 1..2, 200);
    it.disconnected(0);
    it.greeting(0, NodeId(1), Term(3), vote(3, 64, 64, 64), 3, &mut out).unwrap();
    all_flushed(&mut it, 0..1, 64);
    // Only one safekeeper still has the WAL that was committed.
    assert_eq!((it.commit_lsn(), it.keep(Lsn(64), 100)), (Lsn(180), Lsn(64)));
}

#[test]
fn wal_goes_out_in_chunks_within_the_window_and_again_on_a_new_connection() {
    let (mut it, mut out) = (leader(1), Vec::new());
    it.wal_available(Lsn(200), 2, &mut out);
    assert_eq!(appends(&out, 0), [(64, 10), (74, 10), (84, 10)]);
    out.clear();
    it.append_reply(0, Term(3), &reply(74, 70), 3, &mut out).unwrap();
    assert_eq!(appends(&out, 0), [(94, 10)]);
    out.clear();
    it.disconnected(0);
    it.wal_available(Lsn(210), 4, &mut out);
    it.greeting(0, NodeId(1), Term(3), vote(1, 70, 70, 16), 4, &mut out).unwrap();
    assert!(matches!(&out[..], [Action::Send { message: Message::Elected(_), .. }]));
    it.append_reply(0, Term(3), &reply(70, 70), 4, &mut out).unwrap();
    assert_eq!(appends(&out, 0), [(70, 10), (80, 10), (90, 10)]);
}

#[test]
fn a_member_without_the_terms_start_hears_heartbeats_until_it_recovered() {
    let (mut it, mut out) = (leader(0), Vec::new());
    it.wal_available(Lsn(80), 1, &mut out);
    it.greeting(0, NodeId(1), Term(1), vote(1, 40, 40, 16), 1, &mut out).unwrap();
    it.append_reply(0, Term(3), &reply(40, 40), 2, &mut out).unwrap();
    out.clear();
    it.tick(it.deadline_ms(), &mut out);
    assert_eq!(appends(&out, 0), [(40, 0)]);
    it.append_reply(0, Term(3), &reply(64, 64), 400, &mut out).unwrap();
    assert_eq!(appends(&out, 0)[1..], [(64, 10), (74, 6)]);
}

#[test]
fn who_does_not_answer_is_connected_to_anew_and_who_answers_twice_is_refused() {
    let (mut it, mut out) = (leader(1), Vec::new());
    it.wal_available(Lsn(70), 10, &mut out);
    it.tick(10 + it.config.reply_timeout_ms + 1, &mut out);
    assert!(out.iter().any(|action| matches!(action, Action::Disconnect { member: 0, .. })));
    let twin = it.greeting(1, NodeId(1), Term(3), vote(1, 64, 64, 16), 1, &mut out);
    assert_eq!(twin, Err(Error::TwinMember { member: NodeId(1) }));
    let stranger = VoteReply { system_id: 8, ..vote(1, 64, 64, 16) };
    let stranger = it.greeting(1, NodeId(2), Term(3), stranger, 1, &mut out);
    assert!(matches!(stranger, Err(Error::OtherSystem { .. })));
    let ahead = leader(2).append_reply(0, Term(3), &reply(72, 72), 2, &mut out);
    assert!(matches!(ahead, Err(Error::AheadOfLeader { .. })));
}

/// These members report that they have everything before `end`.
fn all_flushed(it: &mut Proposer, members: std::ops::Range<usize>, end: u64) {
    for member in members {
        it.append_reply(member, Term(3), &reply(end, end), 2, &mut Vec::new()).unwrap();
    }
}

#[test]
fn wal_is_kept_for_a_laggard_up_to_a_bound_and_then_it_gets_it_from_the_others() {
    let (mut it, mut out) = (leader(3), Vec::new());
    it.disconnected(2);
    it.wal_available(Lsn(104), 2, &mut out);
    all_flushed(&mut it, 0..2, 104);
    assert_eq!(it.keep(Lsn(64), 40), Lsn(64));
    it.wal_available(Lsn(112), 2, &mut out);
    all_flushed(&mut it, 0..1, 112);
    assert_eq!(it.keep(Lsn(64), 40), Lsn(64), "112 is not in a quorum");
    all_flushed(&mut it, 1..2, 112);
    assert_eq!(it.keep(Lsn(64), 40), Lsn(112));

    // The laggard is back, and learns where the leader would continue. The leader sends no WAL from before that.
    out.clear();
    it.greeting(2, NodeId(3), Term(3), vote(3, 70, 64, 64), 3, &mut out).unwrap();
    it.append_reply(2, Term(3), &reply(70, 64), 3, &mut out).unwrap();
    it.tick(3 + it.config.commit_delay_ms, &mut out);
    assert_eq!(appends(&out, 2), [(112, 0)]);
    // While the laggard recovers, the leader keeps the same amount of WAL for it again. So it does not have to chase a moving
    // position.
    it.wal_available(Lsn(150), 4, &mut out);
    all_flushed(&mut it, 0..2, 150);
    assert_eq!(it.keep(Lsn(64), 40), Lsn(112));
    out.clear();
    it.append_reply(2, Term(3), &reply(111, 104), 5, &mut out).unwrap();
    assert_eq!(appends(&out, 2), []);
    it.append_reply(2, Term(3), &reply(112, 112), 5, &mut out).unwrap();
    assert_eq!(appends(&out, 2), [(112, 10), (122, 10), (132, 10)]);
    all_flushed(&mut it, 2..3, 150);
    assert_eq!((it.keep(Lsn(64), 40), it.everywhere()), (Lsn(150), Lsn(150)));
}

#[test]
fn a_member_within_the_bound_is_served_whoever_else_is_away() {
    let history = TermHistory(vec![(Term(3), Lsn(64))]);
    let (mut it, mut out) = (Proposer::resume(Config::new(5, 7), history).unwrap(), Vec::new());
    it.wal_available(Lsn(200), 1, &mut out);
    for (member, flushed) in [200, 200, 200, 180, 80].into_iter().enumerate() {
        it.greeting(member, NodeId(member as u64 + 1), Term(3), vote(3, 64, 64, 16), 1, &mut out).unwrap();
        it.append_reply(member, Term(3), &reply(flushed, flushed), 1, &mut out).unwrap();
    }
    assert_eq!((it.commit_lsn(), it.everywhere(), it.keep(Lsn(64), 40)), (Lsn(200), Lsn(80), Lsn(180)));
    // This WAL was on its way to the slow member when the position moved on. The member's acknowledgement still counts.
    all_flushed(&mut it, 4..5, 190);
    assert_eq!(it.keep(Lsn(64), 40), Lsn(180));
}

#[test]
fn a_worker_that_starts_again_asks_for_no_wal_that_is_gone() {
    let (mut it, mut out) = (leader(0), Vec::new());
    assert_eq!(it.keep(Lsn(104), 40), Lsn(104));
    it.wal_available(Lsn(150), 1, &mut out);
    for (member, flushed) in [150, 150, 96].into_iter().enumerate() {
        it.greeting(member, NodeId(member as u64 + 1), Term(3), vote(3, flushed, flushed, 64), 1, &mut out).unwrap();
        it.append_reply(member, Term(3), &reply(flushed, flushed), 1, &mut out).unwrap();
    }
    it.tick(it.deadline_ms(), &mut out);
    assert_eq!(appends(&out, 2), [(104, 0)]);
    assert_eq!(it.keep(Lsn(104), 40), Lsn(150));
}

#[test]
fn a_worker_that_starts_again_has_a_laggard_refilled_though_a_quorum_needs_it() {
    let (mut it, mut out) = (leader(0), Vec::new());
    it.keep(Lsn(104), 40);
    it.wal_available(Lsn(150), 1, &mut out);
    for (member, flushed) in [150, 96].into_iter().enumerate() {
        it.greeting(member, NodeId(member as u64 + 1), Term(3), vote(3, flushed, flushed, 64), 1, &mut out).unwrap();
        it.append_reply(member, Term(3), &reply(flushed, flushed), 1, &mut out).unwrap();
    }
    out.clear();
    it.tick(it.deadline_ms(), &mut out);
    // It fetches only committed WAL from the others.
    let message = Message::Append { begin: Lsn(104), length: 0, commit: Lsn(104) };
    assert!(out.contains(&Action::Send { member: 1, term: Term(3), message }), "{out:?}");
    all_flushed(&mut it, 1..2, 104);
    assert_eq!(it.commit_lsn(), Lsn(104));
}

#[test]
fn the_winner_waits_for_the_longest_promise_and_assumes_a_whole_one_for_an_earlier_release() {
    let whole = u64::from(crate::lease::PROMISE_MS);
    for (promises, wait_ms) in [([Some(0), Some(0)], 0), ([Some(700), Some(20)], 700), ([Some(0), None], whole)] {
        let (mut it, mut out) = (Proposer::launch(Config::new(3, 7)), Vec::new());
        (0..2).for_each(|index| it.greeting(index, NodeId(index as u64 + 1), Term(1), vote(1, 64, 64, 16), 1, &mut out).unwrap());
        for (index, promise_ms) in promises.into_iter().enumerate() {
            it.vote_reply(index, Term(2), VoteReply { promise_ms, ..vote(1, 64, 64, 16) }, 2, &mut out).unwrap();
        }
        assert_eq!((it.leading().is_some(), it.wait_ms()), (true, wait_ms));
    }
}
