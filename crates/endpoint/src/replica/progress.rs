//! Tracks how much of its branch's WAL a replica has got and applied. Its threads share this.

use ironpage_layout::Lsn;
use ironpage_storage_api::ReplicaReport;
use ironpage_storage_client::Peer;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// WAL that becomes known within this time shares a mark. So the lag is this exact, as long as there is room for the marks.
const MARK_EVERY: Duration = Duration::from_millis(10);
const MARKS_MAX: usize = 100_000;
/// While Postgres cannot store or read the next record, its WAL receiver ends at once, or never connects.
const UNCONNECTED_MAX: Duration = Duration::from_secs(5);
/// The safekeepers say every second where the branch's WAL ends. After this silence, the replica must assume that it lags.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// `status` reports a longer lag, but only while the pageserver has the replica's lease, which lasts half of this time.
const UNREPORTED_LAG_MAX: Duration = Duration::from_secs(60);

pub struct Progress(Mutex<Known>);

struct Known {
    applied: Lsn,
    /// The end of the WAL that Postgres has got.
    sent: Lsn,
    xmin: Option<u64>,
    /// When the WAL receiver's last steady connection ended, unless it has another by now.
    unconnected_since: Option<Instant>,
    /// Ends of committed WAL that is not applied yet, and since when each is known.
    marks: VecDeque<(Lsn, Instant)>,
    /// The branch's safekeepers, and when each was asked for its last answer about the end of the committed WAL.
    answers: BTreeMap<u64, Option<Instant>>,
    /// A majority of them has answered since then, so all WAL that was committed by then is known.
    heard_at: Instant,
    /// When the lease was last renewed.
    reported_at: Instant,
    /// The pageserver's last record, and the branch's safekeepers, as of the lease's last renewal.
    ingested: Lsn,
    safekeepers: Vec<Peer>,
}

/// Committed WAL that is not applied yet, and for how long its oldest part is known, or a majority of the safekeepers has been silent.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Lag {
    pub bytes: u64,
    pub time: Duration,
}

impl Progress {
    pub(super) fn new(start: Lsn, xmin: Option<u64>) -> Progress {
        let (marks, safekeepers) = (VecDeque::new(), Vec::new());
        Progress(Mutex::new(Known {
            applied: start,
            sent: start,
            xmin,
            unconnected_since: None,
            marks,
            answers: BTreeMap::new(),
            heard_at: Instant::now(),
            reported_at: Instant::now(),
            ingested: start,
            safekeepers,
        }))
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn note_committed(&self, lsn: Lsn) {
        let known = &mut *self.known();
        // WAL that comes to light after a silence may be as old as that.
        let since = if known.heard_at.elapsed() > SILENCE_MAX { known.heard_at } else { Instant::now() };
        let is_full = known.marks.len() == MARKS_MAX;
        match known.marks.back_mut() {
            Some((last, since)) if lsn <= *last || since.elapsed() < MARK_EVERY || is_full => *last = lsn.max(*last),
            _ if lsn > known.applied => known.marks.push_back((lsn, since)),
            _ => {}
        }
    }

    pub(super) fn note_answer(&self, member: u64, commit_lsn: Lsn, asked_at: Instant) {
        self.note_committed(commit_lsn);
        let known = &mut *self.known();
        known.answers.entry(member).and_modify(|time| *time = Some(asked_at));
        let mut times = Vec::from_iter(known.answers.values().copied());
        times.sort_unstable();
        if let Some(Some(time)) = times.into_iter().nth_back(known.answers.len() / 2) {
            known.heard_at = known.heard_at.max(time);
        }
    }

    /// The end of the WAL that is known to be committed.
    pub(super) fn committed(&self) -> Lsn {
        let known = self.known();
        known.marks.back().map_or(known.applied, |(lsn, _)| *lsn)
    }

    pub(super) fn note_sent(&self, lsn: Lsn) {
        let mut known = self.known();
        known.sent = known.sent.max(lsn);
    }

    /// Postgres may belong to an untrusted user, so it is not believed beyond what it was sent.
    pub(super) fn note_applied(&self, lsn: Lsn) {
        let known = &mut *self.known();
        if lsn <= known.sent {
            known.applied = known.applied.max(lsn);
        }
        while known.marks.pop_front_if(|(end, _)| *end <= known.applied).is_some() {}
    }

    pub(super) fn note_disconnect(&self) {
        self.known().unconnected_since.get_or_insert_with(Instant::now);
    }

    pub(super) fn note_steady_connection(&self) {
        self.known().unconnected_since = None;
    }

    /// Whether Postgres fails again and again on WAL that a new start would not need, because the pageserver has ingested it.
    pub(super) fn is_stuck(&self) -> bool {
        let known = self.known();
        known.unconnected_since.is_some_and(|since| since.elapsed() > UNCONNECTED_MAX) && known.ingested > known.applied
    }

    /// Whether its clients may get an old state, while no operator can see that.
    pub(super) fn is_stale_unseen(&self) -> bool {
        self.lag().time > UNREPORTED_LAG_MAX && self.known().reported_at.elapsed() > UNREPORTED_LAG_MAX / 2
    }

    pub(super) fn note_xmin(&self, xmin: Option<u64>) {
        self.known().xmin = xmin;
    }

    /// `members` are the safekeepers whose majority each commit needs. `safekeepers` also has those that the branch is moving to.
    pub(super) fn note_branch(&self, ingested: Lsn, members: &[u64], safekeepers: Vec<Peer>) {
        self.note_committed(ingested);
        let mut known = self.known();
        known.answers = members.iter().map(|member| (*member, known.answers.get(member).copied().flatten())).collect();
        // No primary has ever run on the branch.
        if members.is_empty() {
            known.heard_at = Instant::now();
        }
        (known.ingested, known.safekeepers, known.reported_at) = (ingested, safekeepers, Instant::now());
    }

    pub(super) fn ingested(&self) -> Lsn {
        self.known().ingested
    }

    pub(super) fn safekeepers(&self) -> Vec<Peer> {
        self.known().safekeepers.clone()
    }

    pub(super) fn applied(&self) -> Lsn {
        self.known().applied
    }

    /// No query has seen anything later.
    pub fn sent(&self) -> Lsn {
        self.known().sent
    }

    pub fn lag(&self) -> Lag {
        let known = self.known();
        let ends = known.marks.front().zip(known.marks.back());
        let lag = ends.map(|((_, since), (last, _))| Lag { bytes: last.since(known.applied), time: since.elapsed() });
        let (lag, silence) = (lag.unwrap_or_default(), known.heard_at.elapsed());
        if silence > SILENCE_MAX { Lag { time: lag.time.max(silence), ..lag } } else { lag }
    }

    pub(super) fn report(&self) -> ReplicaReport {
        let Lag { bytes, time } = self.lag();
        let known = self.known();
        ReplicaReport { applied_lsn: known.applied, lag_bytes: bytes, lag_ms: time.as_millis() as u64, xmin: known.xmin }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn news_of_wal_after_a_silence_does_not_reset_the_lag() {
        let (progress, silence) = (Progress::new(Lsn(8), None), 2 * SILENCE_MAX);
        progress.known().heard_at -= silence;
        progress.note_branch(Lsn(16), &[], Vec::new());
        assert!(progress.lag().time >= silence);
        progress.note_sent(Lsn(16));
        progress.note_applied(Lsn(16));
        assert_eq!(progress.lag(), Lag::default());
    }

    #[test]
    fn only_a_majority_of_the_members_ends_a_silence() {
        let (progress, silence) = (Progress::new(Lsn(8), None), 2 * SILENCE_MAX);
        progress.known().heard_at -= silence;
        progress.note_branch(Lsn(8), &[1, 2, 3], Vec::new());
        for member in [3, 3, 4, 1] {
            assert!(progress.lag().time >= silence, "before the answer of {member}");
            progress.note_answer(member, Lsn(8), Instant::now());
        }
        assert_eq!(progress.lag(), Lag::default());
    }
}
