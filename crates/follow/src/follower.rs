//! Runs a follower: makes the slot, takes the base backup, creates the timeline at the safekeepers, and then streams forever.

use crate::config::Config;
use crate::error::{AtPath, Error, Result};
use crate::import::{self, Imported};
use crate::lag::{CaughtUp, Lag};
use crate::leader::{self, Ended};
use crate::log::{info, warn};
use crate::members::{Members, read_wal};
use crate::metadata::{self, Known};
use crate::pq;
use crate::progress::Progress;
use crate::settings;
use crate::slot::{self, SlotAdvancer};
use crate::source::Source;
use crate::state::{Copy, Slot, Store, damaged_state};
use crate::stream::{Shared, SourceState, Stream};
use crate::suitability;
use crate::wal::{WalLog, last_record};
use ironpage_layout::lsn::WAL_SEGMENT_SIZE;
use ironpage_layout::postgres::wal::{Verify, WalStream};
use ironpage_layout::{Lsn, TimelineId};
use ironpage_storage_client::quorum::Event;
use ironpage_storage_client::{Identity, Peer};
use std::fs::File;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, TrySendError};
use std::time::{Duration, Instant};

/// Pauses after failures that may pass, doubled from the first to the last: each attempt may be a base backup of a server that
/// has other work.
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_LAST: Duration = Duration::from_secs(60);
/// So many base backups may fail in a row, which takes at least two minutes. A lost connection does not count.
const FAILED_BACKUPS_MAX: u32 = 8;
/// SQLSTATE data_corrupted, with which a source ends a backup that had a wrong checksum (perform_base_backup, basebackup.c).
const DATA_CORRUPTED: &str = "XX001";
/// How long safekeepers may take to answer before the follower is said to wait for them.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long a quorum may take to get the last WAL of a source that is refused.
const LAST_WORDS: Duration = Duration::from_secs(5);
/// How often the progress file is written.
const PROGRESS_EVERY: Duration = Duration::from_millis(250);

/// One run of a follower. Holds the lock of its directory.
pub struct Follower {
    config: Config,
    store: Arc<Store>,
    progress: Progress,
    caught_up: CaughtUp,
    failed_backups: u32,
    _lock: File,
}

impl Follower {
    pub fn open(config: Config) -> Result<Follower> {
        let path = config.dir.join("lock");
        let lock = File::create(&path).at("create", &path)?;
        if lock.try_lock().is_err() {
            return Err(Error::Refused(format!(
                "the follower of tenant '{}' is already running: another process holds {}",
                config.settings.tenant,
                path.display()
            )));
        }
        let store = Arc::new(Store::open(&config.dir)?);
        let source = pq::without_password(&config.settings.source)?;
        let progress = Progress { state: "starting".into(), source, slot: config.settings.slot.clone(), ..Progress::default() };
        let caught_up = CaughtUp::open(&config.dir);
        Ok(Follower { config, store, progress, caught_up, failed_backups: 0, _lock: lock })
    }

    /// Runs until an error that no retry can help.
    pub fn run(&mut self) -> Error {
        let mut pause = RETRY_FIRST;
        loop {
            let began = Instant::now();
            let Err(error) = self.attempt();
            if began.elapsed() > 2 * RETRY_LAST {
                pause = RETRY_FIRST;
            }
            // Nothing was made yet, so the user who started us still waits and can read the error.
            if !error.passes() || self.store.get().slot == Slot::None {
                warn(&error.to_string());
                self.tell("refused", &error.to_string());
                return error;
            }
            warn(&format!("{error}; trying again"));
            self.tell("waiting", &error.to_string());
            std::thread::sleep(pause);
            pause = (pause * 2).min(RETRY_LAST);
        }
    }

    fn tell(&mut self, state: &str, message: &str) {
        self.progress.state = state.into();
        self.progress.message = message.into();
        // The log has the same message.
        let _ = self.progress.write(&self.config.dir);
    }

    fn attempt(&mut self) -> Result<std::convert::Infallible> {
        if !self.is_imported()? {
            self.begin()?;
        }
        let copy = self.copy()?;
        self.progress.timeline = copy.timeline.clone();
        let members = self.members(&copy)?;
        members.create()?;
        self.follow(copy, &members)
    }

    fn copy(&self) -> Result<Copy> {
        self.store.get().copy.ok_or_else(|| Error::Refused("no base backup was taken".into()))
    }

    /// Whether the pageserver has the timeline. An import that was cut off counts as none.
    fn is_imported(&mut self) -> Result<bool> {
        let Some(copy) = self.store.get().copy else { return Ok(false) };
        if copy.imported {
            return Ok(true);
        }
        match metadata::known(&self.config, &copy.timeline)? {
            Known::Nothing => Ok(false),
            // Only its end will show whether this import succeeds. A second one must not begin meanwhile.
            Known::Making => Err(Error::Backup("the pageserver is still importing it".into())),
            Known::There => {
                self.store.update(|state| state.copy = Some(Copy { imported: true, ..copy }))?;
                Ok(true)
            }
        }
    }

    /// Makes the slot, then takes the base backup.
    fn begin(&mut self) -> Result<()> {
        self.tell("backup", "connecting to the source");
        let mut source = Source::connect(&self.config.settings.source)?;
        let identity = source.identify()?;
        let lineage = source.lineage(identity.timeline)?;
        self.progress.warnings = suitability::check(&self.config)?;
        let settings = settings::take(&self.config.settings.source)?;
        self.progress.warnings.extend(settings.warnings);
        self.progress.warnings.iter().for_each(|warning| warn(warning));
        slot::make(&self.config, &self.store, &mut source)?;
        let version = source.version();
        drop(source);

        let mut id = TimelineId::default();
        getrandom::fill(&mut id.0).map_err(|error| Error::Backup(format!("no random number: {error}")))?;
        self.progress.backup_bytes = 0;
        self.tell("backup", "taking a base backup of the source");
        let store = Arc::clone(&self.store);
        let mut before_end = |imported: Imported| {
            store.update(|state| {
                state.lineage = lineage.clone();
                state.copy = Some(Copy {
                    timeline: id.to_string(),
                    system_id: identity.system_id,
                    postgres_version: version,
                    start_lsn: imported.start_lsn.to_string(),
                    prev_record_lsn: imported.prev_record_lsn.to_string(),
                    readable_lsn: imported.readable_lsn.to_string(),
                    imported: false,
                    safekeepers: Vec::new(),
                    safekeepers_revision: 0,
                });
            })
        };
        let imported =
            import::import(&self.config, id, identity.system_id, &lineage, &settings.file, &mut self.progress, &mut before_end);
        let imported = imported.map_err(|error| self.backup_failed(error))?;
        info(&format!("the base backup is in: from {}, readable from {}", imported.start_lsn, imported.readable_lsn));
        self.store.update(|state| {
            if let Some(copy) = &mut state.copy {
                copy.imported = true;
            }
        })
    }

    /// Gives up if another base backup would end the same way. The slot is dropped then: it would fill the source's disk, and a
    /// later backup needs none of its WAL.
    fn backup_failed(&mut self, error: Error) -> Error {
        let why = match &error {
            Error::SourceSays { sqlstate, .. } if sqlstate == DATA_CORRUPTED => {
                format!("{error}. The source's log names the damaged files, and so does `pg_checksums --check`")
            }
            _ if !error.passes() => error.to_string(),
            Error::Source(_) | Error::Daemon(_) => return error,
            _ if self.failed_backups + 1 < FAILED_BACKUPS_MAX => {
                self.failed_backups += 1;
                return error;
            }
            _ => format!("{FAILED_BACKUPS_MAX} base backups have failed. The last error: {error}"),
        };
        let (slot, tenant) = (&self.config.settings.slot, &self.config.settings.tenant);
        Error::Refused(match slot::drop(&self.config) {
            Ok(()) => format!("{why}. Slot {slot} is dropped; after the repair, run the same `ironpage follow` command again"),
            Err(error) => format!(
                "{why}. Slot {slot} still keeps WAL at the source ({error}): run `ironpage follow --stop {tenant} --drop-slot`"
            ),
        })
    }

    fn members(&self, copy: &Copy) -> Result<Members> {
        let identity = Identity {
            tenant: self.config.tenant,
            timeline: copy.timeline.parse().map_err(|_| damaged_state())?,
            system_id: copy.system_id,
            postgres_version: copy.postgres_version,
        };
        Ok(Members { config: self.config.clone(), store: Arc::clone(&self.store), identity })
    }

    fn follow(&mut self, copy: Copy, members: &Members) -> Result<std::convert::Infallible> {
        let mut log = FollowedLog {
            follower: self,
            identity: members.identity,
            copy,
            shared: None,
            wake: None,
            sender: None,
            told: Instant::now(),
            began: Instant::now(),
            refused_at: None,
        };
        loop {
            let Ended::NewTerm = leader::lead(members, &mut log)?;
        }
    }
}

/// The stream's log, as the leader sees it.
struct FollowedLog<'a> {
    follower: &'a mut Follower,
    identity: Identity,
    copy: Copy,
    /// There once the first term is won, because only then do we know where the WAL continues.
    shared: Option<Arc<Shared>>,
    /// Wakes the stream, so that it confirms WAL to the source.
    wake: Option<UnixStream>,
    /// Where the stream tells its news in the present round.
    sender: Option<Arc<std::sync::Mutex<SyncSender<Event>>>>,
    told: Instant,
    began: Instant,
    /// Since when the source is refused.
    refused_at: Option<Instant>,
}

impl FollowedLog<'_> {
    /// Loads the last two segments before `end` from a safekeeper, to compare them with the source's. The last one alone may
    /// have no record that tells histories apart, but it has to do if the safekeepers have removed the other. Also returns a
    /// checker for the WAL that follows.
    fn load(&self, end: Lsn, peers: &[Peer]) -> Result<(WalLog, WalStream)> {
        let start: Lsn = self.copy.start_lsn.parse().map_err(|_| damaged_state())?;
        let starts = [WAL_SEGMENT_SIZE + 1, 1].map(|back| Lsn(end.0.saturating_sub(back)).segment_start().max(start));
        let mut failure = Error::Wal { at: end, why: "no safekeeper has it".into() };
        for (from, peer) in starts.into_iter().flat_map(|from| peers.iter().map(move |peer| (from, peer))) {
            match read_wal(peer, self.identity, from, end) {
                Ok(wal) => {
                    let prev = if end == start { self.copy.prev_record_lsn.parse().ok() } else { last_record(from, &wal, end) };
                    let checker = WalStream::new(end, Verify::Crc).with_system_id(self.copy.system_id);
                    let checker = checker.with_prev(prev.unwrap_or(Lsn::INVALID));
                    return Ok((WalLog::new(from, wal), checker));
                }
                Err(error) => failure = error.into(),
            }
        }
        Err(failure)
    }

    fn start_stream(&mut self, log: WalLog, checker: WalStream, commit: Lsn) -> Result<()> {
        let broken = |error: std::io::Error| Error::Source(format!("a pair of sockets: {error}"));
        let (wake, woken) = UnixStream::pair().map_err(broken)?;
        wake.set_nonblocking(true).and_then(|()| woken.set_nonblocking(true)).map_err(broken)?;
        let summed = log.start();
        let shared = Arc::new(Shared::new(log, commit, Lag::new(self.follower.caught_up.get())));
        let sender = self.sender.clone();
        let stream = Stream {
            config: self.follower.config.clone(),
            store: Arc::clone(&self.follower.store),
            system_id: self.copy.system_id,
            shared: Arc::clone(&shared),
            checker,
            summed,
            wake: woken,
            notify: Box::new(move || {
                if let Some(sender) = &sender {
                    let sender = sender.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
                    // If the channel is full, the leader looks soon anyway. If the round is over, the next one looks.
                    let (Ok(()) | Err(TrySendError::Full(_) | TrySendError::Disconnected(_))) = sender.try_send(Event::Woken);
                }
            }),
        };
        let (config, system_id) = (self.follower.config.clone(), self.copy.system_id);
        let advancer = SlotAdvancer { config, system_id, shared: Arc::clone(&shared) };
        std::thread::spawn(move || stream.run());
        std::thread::spawn(move || advancer.run());
        (self.shared, self.wake) = (Some(shared), Some(wake));
        Ok(())
    }
}

impl Drop for FollowedLog<'_> {
    /// Ends the stream, because the next attempt starts its own.
    fn drop(&mut self) {
        if let Some(shared) = &self.shared {
            shared.abandon();
        }
    }
}

impl FollowedLog<'_> {
    /// Whether a quorum has everything that was received.
    fn is_committed(&self) -> bool {
        self.shared.as_ref().is_none_or(|shared| {
            let inner = shared.lock();
            inner.commit >= inner.log.end()
        })
    }
}

impl leader::Log for FollowedLog<'_> {
    fn connect(&mut self, waker: SyncSender<Event>) {
        match &self.sender {
            Some(sender) => *sender.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = waker,
            None => self.sender = Some(Arc::new(std::sync::Mutex::new(waker))),
        }
    }

    fn ready(&mut self, start: Lsn, peers: &[Peer]) -> Result<()> {
        if let Some(shared) = &self.shared {
            let inner = shared.lock();
            if start < inner.log.start() || start > inner.log.end() {
                return Err(Error::Refused(format!(
                    "the safekeepers' log ends at {start}, where this follower cannot continue it"
                )));
            }
            return Ok(());
        }
        let (log, checker) = self.load(start, peers)?;
        info(&format!("following continues at {start}"));
        self.start_stream(log, checker, start)
    }

    fn end(&self) -> Option<Lsn> {
        self.shared.as_ref().map(|shared| shared.lock().log.end())
    }

    fn read(&self, begin: Lsn, length: usize) -> Option<Vec<u8>> {
        self.shared.as_ref()?.lock().log.get(begin, length).map(<[u8]>::to_vec)
    }

    fn committed(&mut self, commit: Lsn) {
        if let Some(shared) = &self.shared {
            shared.committed(commit);
        }
        if let Some(wake) = &mut self.wake {
            // A full pipe wakes the stream as well.
            let _ = wake.write(&[0]);
        }
    }

    fn turn(&mut self, quorum: &str) -> Result<()> {
        let now = Instant::now();
        let mut refused = None;
        let progress = &mut self.follower.progress;
        let mut state = ("waiting", quorum.to_string());
        if self.shared.is_none() && self.began.elapsed() < PATIENCE {
            // The safekeepers had no time to answer yet.
            state = ("starting", String::new());
        }
        if let Some(shared) = &self.shared {
            let mut inner = shared.lock();
            let commit = inner.commit;
            progress.received_lsn = inner.log.end().to_string();
            progress.committed_lsn = commit.to_string();
            progress.source_lsn = inner.source_end.max(commit).to_string();
            progress.lag_bytes = inner.source_end.since(commit);
            progress.lag_seconds = inner.lag.age(commit, now).as_secs();
            match &inner.state {
                SourceState::Refused(why) => refused = Some(why.clone()),
                SourceState::Away { why, since } => {
                    progress.lag_seconds = progress.lag_seconds.max(now.duration_since(*since).as_secs());
                    state.1 = if quorum.is_empty() { why.clone() } else { format!("{why}; {quorum}") };
                }
                // We do not know yet whether this is the right source, and the command that started us waits to hear it.
                SourceState::Connecting if quorum.is_empty() => state.0 = "starting",
                SourceState::Connecting => {}
                SourceState::Streaming if quorum.is_empty() => state = ("streaming", inner.slot_trouble.clone()),
                SourceState::Streaming => {}
            }
        }
        if let Some(why) = refused {
            // A quorum should still get what was received before. It may be the end of a timeline.
            let waited = self.refused_at.get_or_insert(now).elapsed();
            if !self.is_committed() && quorum.is_empty() && waited < LAST_WORDS {
                return Ok(());
            }
            return Err(Error::Refused(why));
        }
        if self.told.elapsed() > PROGRESS_EVERY || progress.state != state.0 {
            self.told = now;
            progress.state = state.0.into();
            progress.message = state.1;
            if state.0 == "streaming" {
                self.follower.caught_up.set(Duration::from_secs(progress.lag_seconds));
            }
            // A full disk must not keep us from following.
            let _ = progress.write(&self.follower.config.dir);
        }
        Ok(())
    }
}
