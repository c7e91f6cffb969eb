//! How a launcher wins a term.

use super::{Action, Message, Proposer, Stage, State};
use crate::error::{Error, Result};
use crate::history;
use ironpage_layout::wire::append::VoteReply;
use ironpage_layout::{Lsn, Term};

impl Proposer {
    /// Once a quorum has sent greetings, stands for a term above all of theirs.
    pub(super) fn gather(&mut self) {
        if self.reached(|_, member| self.is_current(member).then_some(())).is_some() {
            let terms = self.members.iter().filter(|member| member.stage != Stage::Absent).map(|member| member.term);
            let highest = terms.fold(self.membership.floor.max(self.config.term_floor), Term::max);
            self.state = State::Voting { term: Term(highest.0.saturating_add(1)) };
        }
    }

    pub(super) fn ask(&mut self, index: usize, now_ms: u64, out: &mut Vec<Action>) {
        let term = self.term();
        // A vote under an earlier revision would not count, and could not be repeated.
        if self.members.get(index).is_some_and(|member| self.is_current(member)) {
            self.members[index].stage = Stage::Asked;
            self.members[index].sent_now(now_ms);
            out.push(Action::Send { member: index, term, message: Message::VoteRequest });
        }
    }

    pub(super) fn count_vote(
        &mut self,
        ours: Term,
        index: usize,
        term: Term,
        vote: VoteReply,
        now_ms: u64,
        out: &mut Vec<Action>,
    ) -> Result<()> {
        if vote.announcement.membership.revision > self.membership.revision {
            return self.learn(&vote.announcement, now_ms, out);
        }
        if !vote.granted && term >= ours {
            self.end(Action::Lost { seen: term }, out);
            return Ok(());
        }
        let Some(member) = self.members.get_mut(index) else {
            return Ok(());
        };
        if !vote.granted || term != ours || vote.announcement.membership != self.membership {
            return Ok(());
        }
        let (flush_lsn, record_end) = (vote.flush_lsn, vote.record_end);
        if record_end > flush_lsn {
            return Err(Error::BadPosition { member: member.node.unwrap_or_default(), flush_lsn, record_end });
        }
        member.unanswered_since = None;
        member.vote = Some(vote);
        if self.reached(|_, member| member.vote.as_ref().map(drop)).is_none() {
            return Ok(());
        }
        let (start, history) = self.choose_donor(ours)?;
        (self.wal_end, self.wait_ms) = (start, self.longest_promise_ms());
        self.state = State::Leading { term: ours, start, history };
        out.push(Action::Won { term: ours, start });
        for index in 0..self.members.len() {
            if self.stage(index) != Stage::Absent && self.counts(&self.members[index]) {
                self.tell(index, now_ms, out);
            }
        }
        Ok(())
    }

    /// Chooses the log to continue: the one whose end was written in the latest term, and of several the longest. It has
    /// everything that was ever committed. An incomplete last record cannot have been committed, so the new term starts before
    /// it.
    fn choose_donor(&self, term: Term) -> Result<(Lsn, ironpage_layout::wire::append::TermHistory)> {
        let voters = || self.members.iter().filter_map(|member| Some((member.node?, member.vote.as_ref()?)));
        let donor = voters().max_by_key(|(_, vote)| (vote.history.term_at(vote.flush_lsn), vote.flush_lsn));
        let Some((_, donor)) = donor else {
            return Err(Error::BadHistory { term });
        };
        let start = donor.record_end;
        if let Some((member, vote)) = voters().find(|(_, vote)| vote.commit_lsn > start) {
            return Err(Error::CommittedPastElection { member, commit_lsn: vote.commit_lsn, start });
        }
        let committed = voters().map(|(_, vote)| vote.commit_lsn).fold(Lsn::INVALID, Lsn::max);
        let history = history::extended(&donor.history, term, start);
        let history = history::shortened(history, self.config.history_entries_max, committed);
        history::check(&history, term)?;
        Ok((start, history))
    }
}
