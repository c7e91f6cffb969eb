use super::*;

const A: ConnId = ConnId(1);

fn acceptor(history: &[(u64, u64)], end: u64) -> Acceptor {
    let history = TermHistory(history.iter().map(|(term, start)| (Term(*term), Lsn(*start))).collect());
    let term = history::last_term(&history);
    let state = PersistentState { term, history, ..PersistentState::new(Lsn(16), Lsn(0)) };
    Acceptor::new(state, Identity { node: NodeId(1), system_id: 7 }, Lsn(end), Lsn(end))
}

fn history(entries: &[(u64, u64)]) -> TermHistory {
    TermHistory(entries.iter().map(|(term, start)| (Term(*term), Lsn(*start))).collect())
}

fn granted(actions: &[Action]) -> Vec<bool> {
    actions
        .iter()
        .filter_map(|action| match action {
            Action::Send { reply: Reply::Vote(vote), .. } => Some(vote.granted),
            _ => None,
        })
        .collect()
}

#[test]
fn a_vote_is_granted_once_and_after_it_is_durable() {
    let (mut it, mut out) = (acceptor(&[], 16), Vec::new());
    it.vote_request(A, Term(1), &mut out);
    assert!(matches!(&out[..], [Action::Persist(state)] if state.term == Term(1)) && it.busy());
    it.persisted(&mut out);
    it.vote_request(A, Term(1), &mut out);
    assert_eq!(granted(&out), [true, false]);
}

#[test]
fn an_election_cuts_before_its_history_is_persisted() {
    let (mut it, mut out) = (acceptor(&[(1, 16)], 96), Vec::new());
    it.elected(A, Term(3), &history(&[(1, 16), (3, 64)]), &mut out);
    assert_eq!(out, [Action::Truncate { to: Lsn(64) }]);
    it.truncated(Lsn(64), &mut out);
    assert!(matches!(&out[1..], [Action::Persist(state)] if state.history == history(&[(1, 16), (3, 64)])));
    assert!(!it.may_serve_uncommitted(Term(3)));
    it.persisted(&mut out);
    assert!(matches!(&out[2..], [Action::Send { term: Term(3), .. }]));
    assert!(it.may_serve_uncommitted(Term(3)) && it.leader() == Some(A));
    assert_eq!(it.last_log_term(), Term(3));
}

#[test]
fn a_history_that_has_dropped_all_known_terms_leaves_only_committed_wal() {
    let with_commit = || {
        let mut it = acceptor(&[(1, 16), (2, 32)], 96);
        it.state.commit_lsn = Lsn(48);
        (it, Vec::new())
    };
    let (mut it, mut out) = with_commit();
    it.elected(A, Term(9), &history(&[(7, 200), (9, 300)]), &mut out);
    assert_eq!(out, [Action::Truncate { to: Lsn(48) }]);
    // Term 7 cannot have begun inside the committed WAL of term 2.
    let (mut it, mut out) = with_commit();
    it.elected(A, Term(9), &history(&[(7, 40), (9, 300)]), &mut out);
    assert!(matches!(&out[..], [Action::Close { error: Error::CutBelowCommit { .. }, .. }]));
}

#[test]
fn appends_are_acknowledged_when_flushed_and_flushes_cover_what_came_meanwhile() {
    let (mut it, mut out) = (acceptor(&[], 16), Vec::new());
    it.elected(A, Term(1), &history(&[(1, 16)]), &mut out);
    it.persisted(&mut out);
    out.clear();
    it.append(A, Term(1), Lsn(16), Lsn(0), 8, &mut out);
    it.append(A, Term(1), Lsn(24), Lsn(0), 8, &mut out);
    it.append(A, Term(1), Lsn(20), Lsn(32), 20, &mut out);
    let write = |lsn, range| Action::Write { lsn: Lsn(lsn), range };
    assert_eq!(out, [write(16, 0..8), Action::FlushWal, write(24, 0..8), write(32, 12..20)]);
    out.clear();
    it.flushed(Lsn(24), Lsn(24), &mut out);
    assert!(matches!(&out[..], [Action::Send { .. }, Action::FlushWal]) && it.commit_lsn() == Lsn(24));
    it.flushed(Lsn(40), Lsn(36), &mut out);
    assert_eq!((it.flush_lsn(), it.record_end(), it.commit_lsn()), (Lsn(40), Lsn(36), Lsn(32)));
}

#[test]
fn what_breaks_the_protocol_closes_the_connection_and_changes_nothing() {
    let (mut it, mut out) = (acceptor(&[(1, 16)], 96), Vec::new());
    it.append(A, Term(1), Lsn(96), Lsn(0), 8, &mut out);
    it.elected(A, Term(1), &history(&[(1, 32)]), &mut out);
    it.elected(A, Term(2), &history(&[(2, 8)]), &mut out);
    it.elected(A, Term(2), &history(&[(2, 64), (3, 70)]), &mut out);
    it.elected(A, Term(1), &history(&[(1, 16)]), &mut out);
    it.append(A, Term(1), Lsn(104), Lsn(0), 8, &mut out);
    it.append(A, Term(1), Lsn(8), Lsn(0), 88, &mut out);
    it.append(ConnId(2), Term(1), Lsn(96), Lsn(0), 8, &mut out);
    let errors: Vec<_> = out
        .iter()
        .filter_map(|action| match action {
            Action::Close { error, .. } => Some(error.clone()),
            _ => None,
        })
        .collect();
    let term = Term(1);
    assert_eq!(
        errors,
        [
            Error::NotElected { term },
            Error::TwoLeaders { term },
            Error::CutBelowCommit { term: Term(2), cut: Lsn(8), commit_lsn: Lsn(16) },
            Error::BadHistory { term: Term(2) },
            Error::Gap { begin: Lsn(104), end: Lsn(96) },
            Error::BeforeTerm { begin: Lsn(8), term, start: Lsn(16) },
            Error::Superseded { term },
        ]
    );
    assert_eq!((it.term(), it.flush_lsn()), (term, Lsn(96)));
}

#[test]
fn a_lagging_acceptor_recovers_up_to_the_term_from_a_peer() {
    let (mut it, mut out) = (acceptor(&[(1, 16)], 40), Vec::new());
    it.elected(A, Term(2), &history(&[(1, 16), (2, 64)]), &mut out);
    it.persisted(&mut out);
    let recovery = Recovery { term: Term(2), from: Lsn(40), until: Lsn(64) };
    assert_eq!(out.last(), Some(&Action::Recover(recovery)));
    assert_eq!((it.recovery(), it.last_log_term()), (Some(recovery), Term(1)));
    out.clear();
    it.recovered(Term(1), Lsn(40), 8, &mut out);
    it.recovered(Term(2), Lsn(48), 8, &mut out);
    assert_eq!(out, []);
    it.recovered(Term(2), Lsn(32), 32, &mut out);
    assert_eq!(out, [Action::Write { lsn: Lsn(40), range: 8..32 }, Action::FlushWal]);
    it.flushed(Lsn(64), Lsn(64), &mut out);
    assert_eq!((it.recovery(), it.last_log_term()), (None, Term(2)));
}

#[test]
fn what_the_leader_keeps_no_longer_is_recovered_from_peers_within_the_term() {
    let (mut it, mut out) = (acceptor(&[(1, 16)], 40), Vec::new());
    it.elected(A, Term(1), &history(&[(1, 16)]), &mut out);
    // The heartbeat overtook WAL that the leader has sent. That is no reason to fetch it from peers.
    it.append(A, Term(1), Lsn(64), Lsn(48), 0, &mut out);
    assert_eq!(it.recovery(), None);
    out.clear();
    it.append(A, Term(1), Lsn(64), Lsn(72), 0, &mut out);
    let recovery = Recovery { term: Term(1), from: Lsn(40), until: Lsn(64) };
    assert_eq!((out.first(), it.recovery()), (Some(&Action::Recover(recovery)), Some(recovery)));
    assert_eq!((it.flush_lsn(), it.commit_lsn()), (Lsn(40), Lsn(40)), "nothing counts before it is here");
    // The same recovery is requested only once. It is requested again if the leader deletes more WAL.
    out.clear();
    it.append(A, Term(1), Lsn(64), Lsn(72), 0, &mut out);
    assert!(matches!(&out[..], [Action::Send { .. }]));
    it.append(A, Term(1), Lsn(72), Lsn(72), 0, &mut out);
    assert_eq!(it.recovery(), Some(Recovery { until: Lsn(72), ..recovery }));
    it.recovered(Term(1), Lsn(40), 32, &mut out);
    it.flushed(Lsn(72), Lsn(72), &mut out);
    assert_eq!((it.recovery(), it.commit_lsn()), (None, Lsn(72)));
    // The leader continues after the recovered WAL.
    out.clear();
    it.append(A, Term(1), Lsn(72), Lsn(72), 8, &mut out);
    assert_eq!(out, [Action::Write { lsn: Lsn(72), range: 0..8 }, Action::FlushWal]);
}

#[test]
fn a_jump_counts_only_in_the_accepted_term_and_once_it_is_durable() {
    let (mut it, mut out) = (acceptor(&[(1, 16), (3, 400)], 96), Vec::new());
    let jump = Jump { term: Term(3), begin: Lsn(256), end: Lsn(272) };
    for useless in [Jump { term: Term(1), ..jump }, Jump { term: Term(4), ..jump }, Jump { begin: Lsn(96), ..jump }] {
        it.jump(useless, &mut out);
    }
    assert_eq!(out, []);
    it.jump(jump, &mut out);
    assert_eq!(out, [Action::WriteAhead { lsn: jump.begin }, Action::FlushWal]);
    it.flushed(jump.end, jump.end, &mut out);
    assert!(matches!(&out[2..], [Action::Persist(state)] if (state.wal_begin, state.commit_lsn) == (jump.begin, jump.end)));
    assert_eq!((it.greeting().1.flush_lsn, it.commit_lsn(), it.standing()), (Lsn(96), Lsn(16), None));
    it.persisted(&mut out);
    assert_eq!(out[3..], [Action::Recover(Recovery { term: Term(3), from: jump.end, until: Lsn(400) })]);
    assert_eq!((it.wal_begin(), it.last_log_term()), (jump.begin, Term(1)));
}
