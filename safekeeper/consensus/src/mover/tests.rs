use super::*;
use ironpage_layout::Lsn;
use ironpage_layout::members::Revision;

const LIMITS: Limits = Limits { lag_bytes: 100, patience_ms: 1000 };

fn set(ids: &[u64]) -> Members {
    ids.iter().copied().map(NodeId).collect()
}

fn assignment(revision: u64, members: &[u64], next: &[u64]) -> Assignment {
    let membership = Membership { revision: Revision(revision), members: set(members), next: set(next), floor: Term(0) };
    Assignment { membership, untold: Members::default() }
}

/// A safekeeper with this revision that has voted in `term`, and has the log of term 1 up to `lsn`.
fn has(revision: u64, term: u64, lsn: u64) -> Answer {
    let end = LogEnd { term: Term(1), lsn: Lsn(lsn) };
    Answer::Has(Report { revision: Revision(revision), term: Term(term), accepted: Term(1), end, commit_lsn: Lsn(0) })
}

/// The answers are those of safekeepers 1 to 4, and 3 is to be replaced by 4.
fn decide(mover: &mut Mover, assignment: &Assignment, answers: [Answer; 4], now_ms: u64) -> Decision {
    mover.decide(assignment, set(&[1, 2, 4]), &(1..).map(NodeId).zip(answers).collect(), now_ms)
}

fn copy_from(source: u64) -> Decision {
    Decision::Send(vec![(NodeId(4), Order::Copy { source: NodeId(source) })])
}

#[test]
fn a_newcomer_copies_the_log_before_it_counts() {
    let (mut mover, plain) = (Mover::new(LIMITS), Assignment { untold: set(&[4]), ..assignment(1, &[1, 2, 3], &[]) });
    let mut round = |end, newcomer| decide(&mut mover, &plain, [has(1, 1, end), has(1, 1, end), Answer::Gone, newcomer], 0);
    assert_eq!(round(500, Answer::Silent), Decision::Wait(Obstacle::Silent(NodeId(4))));
    assert_eq!(round(500, Answer::Missing), copy_from(2));
    assert!(matches!(round(900, has(1, 1, 500)), Decision::Send(_)), "it lacks too much");
    let joint = Assignment { untold: set(&[1, 2, 4]), ..assignment(2, &[1, 2, 3], &[1, 2, 4]) };
    assert_eq!(round(950, has(1, 1, 900)), Decision::Record(joint));
}

#[test]
fn the_joint_step_ends_once_the_next_members_have_what_a_majority_of_the_earlier_ones_had() {
    let (mut mover, joint) = (Mover::new(LIMITS), assignment(2, &[1, 2, 3], &[1, 2, 4]));
    let old = [has(2, 1, 500), has(1, 1, 500), Answer::Silent, has(2, 1, 500)];
    assert_eq!(decide(&mut mover, &joint, old, 0), Decision::Wait(Obstacle::NoMajority(set(&[1, 2, 3]))));
    assert_eq!(decide(&mut mover, &joint, [has(2, 1, 500), has(2, 7, 300), Answer::Silent, has(2, 1, 400)], 0), copy_from(1));
    let Decision::Record(done) = decide(&mut mover, &joint, [has(2, 1, 600), has(2, 7, 300), Answer::Silent, has(2, 1, 500)], 0)
    else {
        panic!("it goes on")
    };
    assert_eq!(done.membership, Membership { floor: Term(7), ..assignment(3, &[1, 2, 4], &[]).membership });
    assert_eq!(done.untold, set(&[1, 2, 3, 4]));
}

#[test]
fn a_joint_step_that_does_not_get_on_is_rolled_back() {
    let (mut mover, joint) = (Mover::new(LIMITS), assignment(2, &[1, 2, 3], &[1, 2, 4]));
    let answers = [has(2, 1, 500), has(2, 1, 500), has(2, 1, 500), Answer::Silent];
    assert_eq!(decide(&mut mover, &joint, answers, 5000), Decision::Wait(Obstacle::Silent(NodeId(4))));
    let back = Assignment { untold: set(&[1, 2, 3, 4]), ..assignment(3, &[1, 2, 3], &[]) };
    assert_eq!(decide(&mut mover, &joint, answers, 6001), Decision::Record(back));
    let (member, back) = (has(3, 1, 500), Assignment { untold: set(&[4]), ..back });
    assert_eq!(decide(&mut mover, &back, [member; 4], 6002), Decision::Send(vec![(NodeId(4), Order::Leave)]));
    assert_eq!(decide(&mut mover, &back, [member, member, member, Answer::Missing], 6003), copy_from(3));
}

#[test]
fn a_copy_is_deleted_only_after_a_majority_knows_the_membership_without_it() {
    let (mut mover, done) = (Mover::new(LIMITS), Assignment { untold: set(&[1, 2, 3, 4]), ..assignment(3, &[1, 2, 4], &[]) });
    let mut round = |second, third| decide(&mut mover, &done, [has(3, 1, 9), second, third, Answer::Silent], 0);
    assert_eq!(round(Answer::Silent, has(3, 1, 9)), Decision::Wait(Obstacle::NoMajority(set(&[1, 2, 4]))));
    assert_eq!(round(has(3, 1, 9), has(3, 1, 9)), Decision::Send(vec![(NodeId(3), Order::Leave)]));
    assert_eq!(round(has(3, 1, 9), Answer::Missing), Decision::Record(Assignment { untold: set(&[4]), ..done }));
    assert_eq!(round(has(4, 1, 9), Answer::Missing), Decision::Wait(Obstacle::Outdated(NodeId(2))));
}

#[test]
fn a_newcomer_is_recorded_before_it_copies_and_deletes_its_copy_once_it_is_not_wanted() {
    let (mut mover, plain) = (Mover::new(LIMITS), assignment(1, &[1, 2, 3], &[]));
    let recorded = Assignment { untold: set(&[4]), ..plain };
    let member = has(1, 1, 500);
    assert_eq!(decide(&mut mover, &plain, [member, member, member, Answer::Missing], 0), Decision::Record(recorded));
    let answers = (1..=4).map(|id| (NodeId(id), member)).collect();
    assert_eq!(mover.decide(&recorded, set(&[1, 2, 3]), &answers, 0), Decision::Send(vec![(NodeId(4), Order::Leave)]));
}

#[test]
fn wal_that_only_the_leaving_member_has_does_not_hold_a_change_up() {
    let plain = Assignment { untold: set(&[4]), ..assignment(1, &[1, 2, 3], &[]) };
    let answers = [has(1, 2, 500), has(1, 2, 500), has(1, 2, 550), has(1, 1, 550)];
    let joint = Assignment { untold: set(&[1, 2, 3, 4]), ..assignment(2, &[1, 2, 3], &[1, 2, 4]) };
    assert_eq!(decide(&mut Mover::new(LIMITS), &plain, answers, 0), Decision::Record(joint));
}

#[test]
fn members_that_lag_and_have_voted_leave_for_a_while_if_the_wanted_majority_needs_them() {
    let (mut mover, five, wanted) = (Mover::new(LIMITS), assignment(1, &[1, 2, 3, 4, 5], &[]), set(&[1, 2, 3]));
    let answers = (1..).map(NodeId).zip([400, 450, 500, 500, 500].map(|lsn| has(1, 2, lsn))).collect();
    let joint = Assignment { untold: five.membership.members, ..assignment(2, &[1, 2, 3, 4, 5], &[3, 4, 5]) };
    assert_eq!(mover.decide(&five, wanted, &answers, 0), Decision::Record(joint));
}

#[test]
fn a_newcomer_with_the_log_of_a_later_term_needs_none_of_the_wal_that_this_term_has_dropped() {
    let plain = Assignment { untold: set(&[4]), ..assignment(1, &[1, 2, 3], &[]) };
    let end = LogEnd { term: Term(2), lsn: Lsn(300) };
    let later = Answer::Has(Report { revision: Revision(1), term: Term(2), accepted: Term(2), end, commit_lsn: Lsn(0) });
    let decision = decide(&mut Mover::new(LIMITS), &plain, [has(1, 3, 200), has(1, 3, 900), later, later], 0);
    assert!(matches!(decision, Decision::Record(it) if it.membership.is_joint()), "{decision:?}");
}
