//! Comparing, extending and shortening term histories.
//!
//! Each start of an endpoint adds an entry, so a leader drops the oldest ones. The entry that then comes first has committed WAL. So a
//! quorum has that entry, and so does every later leader, unless it has dropped this one too
//! (docs/decisions/0035-term-histories-forget-their-oldest-entries.md).

use crate::error::{Error, Result};
use ironpage_layout::wire::append::TermHistory;
use ironpage_layout::{Lsn, Term};

/// The LSN up to which a log with history `ours` and end `end` is known to equal the log with history `theirs`.
///
/// If two entries agree in term and start, both logs are that leader's. So they are equal until the next entry on either side, or
/// until `end`. The WAL before the first entry is committed, or was given to the timeline at its creation.
pub fn common_point(ours: &TermHistory, end: Lsn, theirs: &TermHistory) -> Lsn {
    let shared = |(index, entry)| theirs.0.binary_search(entry).ok().map(|other| (index + 1, other + 1));
    let (our_next, their_next) = ours.0.iter().enumerate().rev().find_map(shared).unwrap_or((0, 0));
    let start = |history: &TermHistory, index: usize| history.0.get(index).map_or(Lsn::MAX, |entry| entry.1);
    end.min(start(ours, our_next)).min(start(theirs, their_next))
}

/// Whether `theirs` was shortened, and has no entry in common with `ours`. The timeline begins at `start`.
///
/// The newest term of `ours` may be above the first of `theirs`: a leader that no quorum accepted has not stopped an older term's WAL
/// from being committed.
pub fn is_outrun(ours: &TermHistory, theirs: &TermHistory, start: Lsn) -> bool {
    theirs.0.first().is_some_and(|first| first.1 > start) && !ours.0.iter().any(|entry| theirs.0.binary_search(entry).is_ok())
}

/// Drops the oldest entries until `entries_max` are left, as far as the WAL of the first one that stays is `committed`.
pub fn shortened(mut history: TermHistory, entries_max: usize, committed: Lsn) -> TermHistory {
    let may_come_first = |index: &usize| matches!(history.0[*index..], [(_, from), (_, to), ..] if from < to && to <= committed);
    let dropped = (1..=history.0.len().saturating_sub(entries_max)).rev().find(may_come_first).unwrap_or(0);
    history.0.drain(..dropped);
    history
}

/// The history of a leader of `term` whose WAL starts at `at`, after a log with history `base`. Terms that wrote no WAL before
/// `at` are dropped, because the length of a history is limited and failed elections must not fill it.
pub fn extended(base: &TermHistory, term: Term, at: Lsn) -> TermHistory {
    let mut entries: Vec<_> = base.0.iter().copied().filter(|entry| entry.1 < at).collect();
    entries.push((term, at));
    TermHistory(entries)
}

/// The term of the newest entry; 0 if there is none.
pub fn last_term(history: &TermHistory) -> Term {
    history.0.last().map_or(Term(0), |entry| entry.0)
}

/// The start of the newest term.
pub fn last_start(history: &TermHistory) -> Lsn {
    history.0.last().map_or(Lsn::INVALID, |entry| entry.1)
}

/// Checks that the entries of `history` ascend, and that the newest one belongs to `term`.
pub fn check(history: &TermHistory, term: Term) -> Result<()> {
    let grows = history.0.windows(2).all(|pair| match pair {
        [a, b] => a.0 < b.0 && a.1 <= b.1,
        _ => true,
    });
    if !grows || history.0.is_empty() || last_term(history) != term {
        return Err(Error::BadHistory { term });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(entries: &[(u64, u64)]) -> TermHistory {
        TermHistory(entries.iter().map(|(term, start)| (Term(*term), Lsn(*start))).collect())
    }

    #[test]
    fn logs_are_common_until_the_first_entry_that_differs() {
        let common =
            |ours: &[(u64, u64)], end: u64, theirs: &[(u64, u64)]| common_point(&history(ours), Lsn(end), &history(theirs)).0;
        assert_eq!(common(&[], 10, &[(3, 10)]), 10);
        assert_eq!(common(&[(1, 10)], 200, &[(2, 10)]), 10);
        assert_eq!(common(&[(1, 10)], 100, &[(1, 10), (2, 90)]), 90);
        assert_eq!(common(&[(1, 10)], 100, &[(1, 10), (2, 120)]), 100);
        assert_eq!(common(&[(1, 10), (2, 90)], 200, &[(1, 10), (3, 95)]), 90);
        assert_eq!(common(&[(1, 10), (2, 90)], 60, &[(1, 10), (3, 95)]), 60);
        assert_eq!(common(&[(1, 10), (2, 90)], 200, &[(1, 10), (2, 90)]), 200);
    }

    #[test]
    fn a_long_history_loses_only_entries_before_one_with_committed_wal() {
        let long = history(&[(1, 10), (2, 20), (3, 30), (4, 40), (5, 50)]);
        let first = |entries_max, committed| shortened(long.clone(), entries_max, Lsn(committed)).0[0].0.0;
        assert_eq!([first(5, 50), first(3, 50), first(3, 39), first(3, 29), first(1, 99), first(0, 99)], [1, 3, 2, 1, 4, 4]);
        let short = history(&[(3, 30), (4, 40), (6, 45)]);
        assert_eq!([common_point(&long, Lsn(60), &short), common_point(&short, Lsn(60), &long)], [Lsn(45); 2]);
        let is_behind = |ours: &[(u64, u64)], theirs| is_outrun(&history(ours), theirs, Lsn(10));
        assert!(is_behind(&[(1, 10), (2, 20)], &short) && !is_behind(&[(1, 10), (3, 30)], &short));
        assert!(is_behind(&[(1, 10), (2, 20), (5, 30)], &short), "term 5 was won, but only a minority heard of it");
        assert!(!is_behind(&[(1, 10)], &history(&[(2, 10)])), "a history that begins with the timeline is whole");
    }

    #[test]
    fn a_new_leader_drops_entries_that_name_nothing_in_its_log() {
        let base = history(&[(1, 10), (2, 90), (3, 95)]);
        assert_eq!(extended(&base, Term(4), Lsn(90)), history(&[(1, 10), (4, 90)]));
        assert_eq!(extended(&base, Term(4), Lsn(91)), history(&[(1, 10), (2, 90), (4, 91)]));
        // The new history has no term 2 any more, so a log with WAL of term 2 is truncated to where that term began.
        assert_eq!(common_point(&history(&[(1, 10), (2, 90)]), Lsn(200), &history(&[(1, 10), (4, 90)])), Lsn(90));
        assert_eq!(common_point(&history(&[(1, 10), (2, 90)]), Lsn(90), &history(&[(1, 10), (4, 90)])), Lsn(90));
        assert!(check(&base, Term(3)).is_ok() && check(&base, Term(4)).is_err());
        assert!(check(&history(&[(2, 5), (1, 9)]), Term(1)).is_err());
        assert!(check(&history(&[]), Term(0)).is_err());
    }
}
