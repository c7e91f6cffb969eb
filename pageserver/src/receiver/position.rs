//! Asks the safekeepers how much WAL they have of a timeline.

use ironpage_daemon::cli::Address;
use ironpage_daemon::frames::{FrameError, connect};
use ironpage_daemon::hedge::HEAD_START;
use ironpage_io::JoinHandle;
use ironpage_io::sync::Notify;
use ironpage_io::time::timeout;
use ironpage_layout::wire::hello::Hello;
use ironpage_layout::wire::walstream::Standing;
use ironpage_layout::wire::{ErrorCode, Kind};
use ironpage_layout::{Lsn, Term};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// How long one safekeeper may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// How much WAL a safekeeper has of a timeline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct At {
    /// The newest term whose leader it accepted, and the LSN where that term began.
    pub term: Term,
    pub term_start: Lsn,
    /// End of the last whole record it has on disk.
    pub record_end: Lsn,
    /// The commit_lsn that it knows.
    pub commit_lsn: Lsn,
}

/// Returns an LSN that no acknowledged commit lies beyond. `all` must have the positions of a majority.
///
/// A commit is acknowledged once a quorum has it on disk from the leader of some term. So one of `all` has it, and has accepted
/// that term or a later one. Later terms begin after everything that was acknowledged before them. If a member has not accepted a
/// term, its WAL beyond the start of that term comes from a leader that was replaced.
pub fn acknowledged_at_most(all: &[At]) -> Lsn {
    let newest = all.iter().map(|at| at.term).max().unwrap_or_default();
    let reached = all.iter().filter(|at| at.term == newest).map(|at| at.record_end.max(at.term_start)).max();
    reached.unwrap_or_default()
}

/// What one safekeeper says of a timeline.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Position {
    At(At),
    /// The timeline was never created there.
    Unknown,
    /// It did not answer, for this reason.
    Silent(String),
}

/// Asks all safekeepers at once, and returns as soon as a majority that has the timeline has answered, because every majority has
/// all acknowledged commits. Safekeepers with WAL that may or may not be committed then begin to find that out.
pub async fn positions(safekeepers: &[Address], majority: usize, hello: &Hello) -> Vec<Position> {
    positions_or(safekeepers, majority, hello, |_| false).await
}

/// Like [`positions`], but once `may_do` accepts the answers so far, the other safekeepers get only a moment more.
pub async fn positions_or(
    safekeepers: &[Address],
    majority: usize,
    hello: &Hello,
    may_do: impl Fn(&[Position]) -> bool,
) -> Vec<Position> {
    let answers = Rc::new((RefCell::new(Vec::with_capacity(safekeepers.len())), Notify::new()));
    let asked: Vec<_> = safekeepers
        .iter()
        .map(|address| {
            let (address, hello, answers) = (address.clone(), hello.clone(), answers.clone());
            ironpage_io::spawn(async move {
                let position = match timeout(ANSWER_MAX, ask(&address, &hello)).await {
                    Ok(Ok(position)) => position,
                    Ok(Err(FrameError::Remote { error, .. })) if error.code == ErrorCode::NotFound => Position::Unknown,
                    Ok(Err(error)) => Position::Silent(error.to_string()),
                    Err(_) => Position::Silent(format!("{address} took more than {} s to answer", ANSWER_MAX.as_secs())),
                };
                answers.0.borrow_mut().push(position);
                answers.1.notify_all();
            })
        })
        .collect();
    loop {
        let answered = answers.1.notified();
        let known = answers.0.borrow().iter().filter(|answer| matches!(answer, Position::At(_))).count();
        if known >= majority || answers.0.borrow().len() >= safekeepers.len() {
            break;
        }
        if !may_do(&answers.0.borrow()) {
            answered.await;
        } else if timeout(HEAD_START, answered).await.is_err() {
            break;
        }
    }
    // The answers of slower safekeepers are not needed any more.
    asked.iter().for_each(JoinHandle::abort);
    answers.0.take()
}

async fn ask(address: &Address, hello: &Hello) -> Result<Position, FrameError> {
    let (mut reader, writer, _) = connect(address, hello).await?;
    let ours = Standing {
        accepted_term: 0.into(),
        term_start_lsn: 0.into(),
        flush_lsn: 0.into(),
        record_end: 0.into(),
        commit_lsn: 0.into(),
    };
    writer.send(Kind::Standing, 1, Term(0), |out| ours.encode(out)).await?;
    let frame = reader.expect(&[Kind::StandingReply], "StandingReply").await?;
    let theirs = Standing::decode_prefix(frame.payload).map(|(theirs, _)| theirs).map_err(|error| reader.malformed(error))?;
    Ok(Position::At(At {
        term: Term(theirs.accepted_term.get()),
        term_start: Lsn(theirs.term_start_lsn.get()),
        record_end: Lsn(theirs.record_end.get()),
        commit_lsn: Lsn(theirs.commit_lsn.get()),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(term: u64, term_start: u64, record_end: u64) -> At {
        At { term: Term(term), term_start: Lsn(term_start), record_end: Lsn(record_end), commit_lsn: Lsn(8) }
    }

    #[test]
    fn what_a_replaced_leader_left_is_not_taken_for_acknowledged() {
        assert_eq!(acknowledged_at_most(&[]), Lsn(0));
        assert_eq!(acknowledged_at_most(&[at(2, 64, 80), at(2, 64, 96)]), Lsn(96));
        assert_eq!(acknowledged_at_most(&[at(1, 16, 500), at(2, 64, 96)]), Lsn(96));
        // The second member accepted the new leader, but lacks WAL from before the new term. That WAL may have been acknowledged.
        assert_eq!(acknowledged_at_most(&[at(1, 16, 500), at(2, 64, 40)]), Lsn(64));
    }
}
