//! Reads WAL from the safekeepers into a timeline.
//!
//! The pageserver reads committed WAL from one safekeeper. It changes to the next one if that safekeeper fails or falls silent,
//! or if it gets no new WAL while another one has more. While a request waits for WAL, a silent safekeeper delays it only by
//! [`HEAD_START`].
//!
//! No safekeeper knows a branch before the branch's first endpoint starts. That is not a failure. The receiver then asks less and
//! less often, but asks at once when it is told that the branch was created at the safekeepers.
//!
//! The receiver of a timeline without an endpoint and without new WAL parks: it closes its connection. It goes on when an endpoint
//! connects, when a request waits for WAL, or when `news` finds new commits.

mod admin;
mod archived;
mod news;
mod origin;
mod position;
mod source;
mod wal_source;

pub use admin::{administer, administer_node, trim};
pub use archived::ArchivedWal;
pub use news::watch_parked;
pub use origin::Origin;
pub use position::{Position, acknowledged_at_most, positions, positions_or};
pub use source::{Event, Source};
pub use wal_source::WalSource;

use crate::timeline::{IngestStop, Timeline};
use ironpage_daemon::cli::Address;
use ironpage_daemon::frames::FrameError;
use ironpage_daemon::hedge::{HEAD_START, hedged};
use ironpage_daemon::{debug, info, warn};
use ironpage_io::backoff::Backoff;
use ironpage_io::futures::{First, race};
use ironpage_io::sync::{OneReceiver, oneshot};
use ironpage_io::time::{Instant, now, sleep, sleep_until, timeout};
use ironpage_layout::postgres::wal::WalStream;
use ironpage_layout::wire::ErrorCode;
use ironpage_layout::{Lsn, Term, TimelineId};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// A safekeeper sends something at least once a second; after this long without, it counts as gone.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// After this long without new WAL, the receiver asks another safekeeper whether it has more. If it has not, the next question
/// comes after twice the time, up to the maximum. While a request waits for WAL, the receiver asks after [`HEAD_START`].
const STALL_MAX: Duration = Duration::from_secs(2);
const IDLE_STALL_MAX: Duration = Duration::from_secs(30);
/// After this long without new WAL, the receiver parks if no endpoint is connected.
const PARK_AFTER: Duration = Duration::from_secs(20);
/// How long the other safekeeper may take to answer.
const PROBE_MAX: Duration = Duration::from_secs(3);
/// Pause after no safekeeper could be reached, doubled up to the second.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// Longest pause if no safekeeper knows the timeline. There may be thousands of such timelines. The pause ends early when the
/// receiver is woken.
const ABSENT_MAX: Duration = Duration::from_secs(10);

/// Longest pause after an error of ingest that may pass. The first pause is `RETRY_MIN`, and each further one is twice as long.
const WAIT_OUT_MAX: Duration = Duration::from_secs(30);
/// Time after which the log says again that ingest is still waiting.
const REMINDER: Duration = Duration::from_secs(300);

/// Pause before WAL is read again that is damaged in all its copies. The scrub or an operator may have repaired one.
const DAMAGED_PAUSE: Duration = Duration::from_secs(10);

const ARCHIVE_WANTED: &str = "the bucket may have had more WAL than the safekeepers";

/// The log of the safekeeper that survives an abandoned majority. All of it is kept, also what it does not know to be committed.
#[derive(Clone)]
pub struct Tail {
    pub address: Address,
    /// The term that it has accepted.
    pub term: Term,
    pub end: Lsn,
}

/// Why the receiver changes to another safekeeper.
enum Left {
    /// It failed, for this reason.
    Failed(String),
    /// It does not know the timeline.
    Absent,
    /// Another one has more WAL; its stream is open.
    Behind(Box<Source>),
    /// Nobody uses the timeline.
    Unused,
    /// It sent WAL that does not belong to this timeline.
    BadWal(IngestStop),
}

/// Ingests WAL into `timeline` until that stops or is deleted. `safekeepers` gives those that keep it at present.
pub async fn run(timeline: Rc<Timeline>, safekeepers: impl Fn() -> Vec<Address>) {
    let deleted = timeline.clone();
    race(deleted.wait_deleted(), feed(timeline, safekeepers)).await;
}

async fn feed(timeline: Rc<Timeline>, present: impl Fn() -> Vec<Address>) {
    let stream = timeline.wal_stream();
    let mut receiver =
        Receiver { stream, timeline, safekeepers: Vec::new(), chosen: 0, refused: BTreeSet::new(), stopped_at: None };
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    let mut failures = 0;
    // Number of safekeepers in a row that did not know the timeline.
    let mut absent = 0;
    let mut next = None;
    loop {
        let opened = match next.take() {
            Some(source) => Ok(source),
            None => {
                receiver.move_to(present());
                receiver.open().await
            }
        };
        let left = match opened {
            _ if receiver.timeline.take_wish_for_archive() => receiver.follow_archive(ARCHIVE_WANTED.into()).await,
            Ok(source) => receiver.follow(source, &mut failures).await,
            Err(left) => Ok(left),
        };
        if failures == 0 {
            backoff.reset();
        }
        absent = if matches!(left, Ok(Left::Absent)) { absent + 1 } else { 0 };
        match left {
            Ok(Left::Behind(source)) => {
                receiver.chosen = source.index;
                next = Some(*source);
                continue;
            }
            Ok(Left::Unused) => {
                debug!("timeline {}: not in use, so its receiver parks", receiver.timeline.id());
                receiver.timeline.park().await;
                continue;
            }
            Ok(Left::Absent) => {}
            Ok(Left::Failed(why)) if failures == 0 => {
                warn!("timeline {}: {why}; trying the next safekeeper", receiver.timeline.id())
            }
            Ok(Left::Failed(why)) => debug!("timeline {}: {why}; trying the next safekeeper", receiver.timeline.id()),
            Ok(Left::BadWal(error)) if receiver.refused.len() < receiver.safekeepers.len() => {
                let (id, safekeeper) = (receiver.timeline.id(), &receiver.safekeepers[receiver.chosen]);
                if receiver.stopped_at.is_none() {
                    warn!(
                        "timeline {id}: safekeeper {safekeeper}: {error}. If ingest continues from another safekeeper, this one \
                         has damaged WAL: check its disk, and run `ironpage scrub`"
                    );
                }
                receiver.stream.rewind();
            }
            Ok(Left::BadWal(damage)) => {
                if let Err(error) = receiver.pass_damage(&damage).await {
                    return receiver.timeline.stop(&error);
                }
            }
            Err(error) => {
                receiver.timeline.stop(&error);
                return;
            }
        }
        failures += 1;
        let count = receiver.safekeepers.len().max(1);
        receiver.chosen = (receiver.chosen + 1) % count;
        if failures % count == 0 {
            backoff.set_max(if absent >= receiver.safekeepers.len() { ABSENT_MAX } else { RETRY_MAX });
            if let First::Right(()) = race(sleep(backoff.pause()), receiver.timeline.receiver_woken()).await {
                backoff.reset();
            }
            backoff.grow();
        }
    }
}

/// Timelines begin at different safekeepers, so that none of them carries the streams of all.
fn first_choice(timeline: TimelineId, safekeepers: usize) -> usize {
    timeline.0.iter().map(|byte| usize::from(*byte)).sum::<usize>() % safekeepers.max(1)
}

struct Receiver {
    timeline: Rc<Timeline>,
    safekeepers: Vec<Address>,
    stream: WalStream,
    /// Index of the safekeeper in use.
    chosen: usize,
    /// Safekeepers whose WAL was refused since the last ingested record. While the others are away, a safekeeper with a damaged
    /// disk is asked again and again, but it must count only once.
    refused: BTreeSet<usize>,
    /// Where ingest has stopped because no copy of the next record is intact.
    stopped_at: Option<Lsn>,
}

impl Receiver {
    /// Goes on with other safekeepers, if they have changed. The one whose turn it is keeps it if it stays.
    fn move_to(&mut self, safekeepers: Vec<Address>) {
        if safekeepers != self.safekeepers {
            let stays = safekeepers.iter().position(|address| Some(address) == self.safekeepers.get(self.chosen));
            self.chosen = stays.unwrap_or_else(|| first_choice(self.timeline.id(), safekeepers.len()));
            self.safekeepers = safekeepers;
            self.refused.clear();
        }
    }

    /// Connects to the chosen safekeeper, or chooses one of the next if that is quicker.
    async fn open(&mut self) -> Result<Source, Left> {
        let count = self.safekeepers.len();
        if count == 0 {
            return Err(Left::Absent);
        }
        let follow = async |turn| {
            let index = (self.chosen + turn) % count;
            Source::follow(&self.safekeepers[index], index, &self.timeline, self.stream.position()).await
        };
        let (_, source) = hedged(count, follow).await.map_err(|error| match error {
            FrameError::Remote { error, .. } if error.code == ErrorCode::NotFound => Left::Absent,
            error => Left::Failed(error.to_string()),
        })?;
        self.chosen = source.index;
        Ok(source)
    }

    /// Ingests WAL from `source` until there is a reason to change to another safekeeper. An error is a problem of the timeline,
    /// not of the safekeeper.
    async fn follow(&mut self, mut source: Source, failures: &mut usize) -> Result<Left, IngestStop> {
        crate::planted::reconnected();
        let mut probe = Probe::new();
        let (mut moved_at, mut used_at, mut heard_at) = (now(), now(), now());
        let mut known_commit = Lsn::INVALID;
        info!("timeline {}: WAL from {} on comes from safekeeper {}", self.timeline.id(), self.stream.position(), source.address);
        loop {
            let may_probe = probe.answer.is_none() && self.safekeepers.len() > 1;
            let stalled = self.wait_for_stall(moved_at, may_probe);
            let next = timeout(SILENCE_MAX.saturating_sub(heard_at.elapsed()), source.next());
            let event = match race(next, race(probe.wait(), stalled)).await {
                First::Right(First::Left(Some(other))) => return Ok(Left::Behind(Box::new(other))),
                First::Right(First::Left(None)) => continue,
                First::Right(First::Right(())) => {
                    moved_at = now();
                    // A safekeeper may fall silent after it has announced WAL.
                    let promised = if heard_at.elapsed() < HEAD_START { known_commit } else { Lsn::INVALID };
                    self.start_probe(&mut probe, promised);
                    continue;
                }
                First::Left(Err(_)) => return Ok(Left::Failed(format!("{} is silent", source.address))),
                First::Left(Ok(Event::Ended(why))) => return Ok(Left::Failed(why)),
                First::Left(Ok(Event::Trimmed(why))) => return self.follow_archive(why).await,
                First::Left(Ok(event)) => event,
            };
            *failures = 0;
            match event {
                Event::Wal { begin, bytes, commit_lsn, term } => {
                    self.timeline.hear(Some(source.address.socket), term, commit_lsn);
                    known_commit = known_commit.max(commit_lsn);
                    let before = self.stream.record_end();
                    if let Err(error) = self.take(begin, bytes).await {
                        if !error.is_of_the_stream() {
                            return Err(error);
                        }
                        self.refused.insert(self.chosen);
                        return Ok(Left::BadWal(error));
                    }
                    if self.stream.record_end() > before {
                        self.refused.clear();
                        (moved_at, used_at) = (now(), now());
                        probe.backoff.reset();
                    }
                }
                Event::Idle { commit_lsn, term } => {
                    self.timeline.hear(Some(source.address.socket), term, commit_lsn);
                    known_commit = known_commit.max(commit_lsn);
                }
                Event::Trimmed(why) | Event::Ended(why) => return Ok(Left::Failed(why)),
            }
            heard_at = now();
            if self.timeline.take_wish_for_archive() {
                return self.follow_archive(ARCHIVE_WANTED.into()).await;
            }
            if used_at.elapsed() >= PARK_AFTER && self.timeline.may_park() {
                return Ok(Left::Unused);
            }
            if moved_at.elapsed() > probe.backoff.pause() && self.safekeepers.len() > 1 {
                moved_at = now();
                self.start_probe(&mut probe, known_commit);
            }
        }
    }

    /// Returns once a request waits for WAL, and none has come for a moment. Never returns unless `may_probe`.
    async fn wait_for_stall(&self, moved_at: Instant, may_probe: bool) {
        if !may_probe {
            return std::future::pending().await;
        }
        sleep_until(moved_at + HEAD_START).await;
        self.timeline.wait_for_waiter(HEAD_START).await;
    }

    /// Ingests WAL from the bucket, because a safekeeper has deleted it. This happens only if the pageserver's files are older than
    /// the ones that it had uploaded, or if safekeepers are lost. In that case, it also ingests the survivor's [`Tail`].
    async fn follow_archive(&mut self, why: String) -> Result<Left, IngestStop> {
        let timeline = self.timeline.clone();
        let (survivor, end) = timeline.tail().map_or((None, Lsn::MAX), |tail| (Some(tail.address), tail.end));
        let mut wal = WalSource::new(&timeline, survivor.as_slice(), end);
        while self.stream.position() < end
            && let Ok(bytes) = wal.read(self.stream.position()).await
        {
            match self.take(self.stream.position(), bytes).await {
                Err(error) if error.is_of_the_stream() => {
                    wal.distrust(error.to_string());
                    self.stream.rewind();
                }
                taken => taken?,
            }
        }
        timeline.note_archive_read(self.stream.position());
        self.stream.rewind();
        Ok(Left::Failed(why))
    }

    /// Takes WAL that is damaged on every safekeeper from the bucket. If that lacks it too, ingest stops until a copy is repaired.
    async fn pass_damage(&mut self, damage: &IngestStop) -> Result<(), IngestStop> {
        self.stream.rewind();
        let before = self.stream.record_end();
        self.follow_archive(damage.to_string()).await?;
        if self.stream.record_end() > before {
            let id = self.timeline.id();
            warn!("timeline {id}: the WAL after {before} is damaged on every safekeeper, and was read from the bucket: {damage}");
        } else {
            if self.stopped_at.replace(before).is_none() {
                self.timeline.stop(damage);
            }
            sleep(DAMAGED_PAUSE).await;
        }
        self.refused.clear();
        Ok(())
    }

    /// Feeds the new part of a chunk to the stream, and ingests the records that are now complete. After an error that may pass,
    /// it tries again for as long as necessary, because nothing else would restart ingest.
    async fn take(&mut self, begin: Lsn, mut bytes: Vec<u8>) -> Result<(), IngestStop> {
        let known = self.stream.position().since(begin);
        bytes.drain(..known.min(bytes.len() as u64) as usize);
        self.stream.feed_owned(begin + known, bytes)?;
        let (mut backoff, mut said) = (Backoff::new(RETRY_MIN, WAIT_OUT_MAX), None);
        let mut awaits_ancestor = false;
        loop {
            match self.timeline.ingest(&mut self.stream).await {
                // The ancestor goes on once it finds an intact copy of its WAL.
                Err(error) if error.is_of_an_ancestor() => {
                    if !std::mem::replace(&mut awaits_ancestor, true) {
                        self.timeline.stop(&error);
                    }
                    sleep(DAMAGED_PAUSE).await;
                }
                Err(error) if error.may_pass() => {
                    self.timeline.waits(&error);
                    if said.is_none_or(|said: Instant| said.elapsed() > REMINDER) {
                        let (id, last) = (self.timeline.id(), self.timeline.store().last_record_lsn());
                        warn!("timeline {id}: ingest waits at {last}, and tries again until this has passed: {error}");
                        said = Some(now());
                    }
                    backoff.wait().await;
                }
                done => {
                    self.timeline.goes_on();
                    let has_passed = self.stopped_at.take_if(|lsn| self.timeline.store().last_record_lsn() > *lsn).is_some();
                    if has_passed || awaits_ancestor && self.stopped_at.is_none() {
                        self.timeline.resume();
                    }
                    if said.is_some() && done.is_ok() {
                        info!("timeline {}: ingest goes on", self.timeline.id());
                    }
                    return done;
                }
            }
        }
    }

    /// Asks another safekeeper whether it has committed WAL beyond `known_commit`. Each call asks the next one.
    fn start_probe(&self, probe: &mut Probe, known_commit: Lsn) {
        if probe.answer.is_some() {
            return;
        }
        probe.turn = probe.turn % (self.safekeepers.len() - 1) + 1;
        let index = (self.chosen + probe.turn) % self.safekeepers.len();
        let (address, timeline, from) = (self.safekeepers[index].clone(), self.timeline.clone(), self.stream.position());
        let (sender, answer) = oneshot();
        probe.answer = Some(answer);
        drop(ironpage_io::spawn(async move {
            let attempt = timeout(PROBE_MAX, async {
                let mut source = Source::follow(&address, index, &timeline, from).await.ok()?;
                (source.peek().await? > known_commit.max(from)).then_some(source)
            });
            let _ = sender.send(attempt.await.unwrap_or_default());
        }));
    }
}

/// A question to another safekeeper, if one is under way.
struct Probe {
    answer: Option<OneReceiver<Option<Source>>>,
    turn: usize,
    /// How long there must be no new WAL before the next question.
    backoff: Backoff,
}

impl Probe {
    fn new() -> Probe {
        Probe { answer: None, turn: 0, backoff: Backoff::new(STALL_MAX, IDLE_STALL_MAX) }
    }

    /// Waits for the answer. Returns the stream of the other safekeeper if that has more WAL, and `None` if it has not. If no
    /// question is under way, this waits for ever.
    async fn wait(&mut self) -> Option<Source> {
        let Some(answer) = &mut self.answer else { return std::future::pending().await };
        let source = answer.await.flatten();
        self.answer = None;
        self.backoff.grow();
        source
    }
}
