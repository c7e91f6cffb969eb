//! The journal on disk: one file, appended to and flushed with every change, written anew at a start, when it is long, and when a
//! change cannot be appended.
//!
//! After a failed write, the file may or may not hold the change. The journal ends this doubt by writing a new file with the
//! present state. If the disk has no room for one, it cuts the change off the old file instead.

use super::{BranchRecord, MetadataError, Record, State, TenantRecord, Witness};
use crate::fault;
use crate::scrub::disk::{self, Fault};
use ironpage_daemon::problems::{Ongoing, Problems};
use ironpage_daemon::{error, info, warn};
use ironpage_io::backoff::Backoff;
use ironpage_io::fs::{self, File, Options};
use ironpage_io::sched::Class;
use ironpage_io::sync::{Notified, Notify};
use ironpage_io::{IoBuf, IoError};
use ironpage_layout::TenantId;
use ironpage_layout::metadata::{Batches, FileHead, JOURNAL_FILE, encode_batch, encode_journal};
use std::cell::{Cell, Ref, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

/// A journal shorter than this is never written anew.
const REWRITE_BYTES_MIN: u64 = 1 << 20;
/// The journal is written anew once it has this many times the bytes that it had after the last time.
const REWRITE_FACTOR: u64 = 4;
/// Size of a page of the kernel's cache, which is flushed as a whole.
const PAGE_BYTES: u64 = 4096;
/// Pause after a failed write, doubled after each further failure up to the maximum.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(10);

/// The metadata of a pageserver. One task changes it at a time, any number read the present state.
pub struct Journal {
    path: PathBuf,
    witness: Witness,
    state: RefCell<Rc<State>>,
    file: RefCell<File>,
    /// Offset and number of the next batch.
    end: Cell<u64>,
    next_sequence: Cell<u64>,
    /// The journal is written anew once it has more bytes than this.
    rewrite_at: Cell<u64>,
    /// Set from a failed write until the next one that succeeds.
    failure: RefCell<Option<Failure>>,
    /// Notified when `failure` is set.
    failed: Notify,
    changed: Notify,
    /// By the first byte of the tenant's id. So a change wakes only a few of the tasks that thousands of tenants have.
    tenant_changed: Vec<Notify>,
    troubles: Problems,
    busy: Cell<bool>,
    freed: Notify,
    rewrite_bytes_min: u64,
}

/// Why a write failed.
struct Failure {
    error: MetadataError,
    /// The file may differ from the present state. It must be written anew before anything is appended.
    is_stale: bool,
    /// Shows the trouble in the daemon's status until this is dropped.
    _trouble: Ongoing,
}

impl Journal {
    /// Reads the journal in `dir`, or creates one. An incomplete write at its end is cut off with a warning, because nobody was
    /// told of that change. Other damage is an error. On a full disk, the metadata can be read, but not changed until there
    /// is room.
    pub async fn open(dir: &Path, troubles: Problems) -> Result<Journal, MetadataError> {
        Journal::open_with(dir, troubles, REWRITE_BYTES_MIN).await
    }

    pub(super) async fn open_with(dir: &Path, troubles: Problems, rewrite_bytes_min: u64) -> Result<Journal, MetadataError> {
        let path = dir.join(JOURNAL_FILE);
        if !fs::exists(&path).await? {
            fs::write_atomic(&path, &FileHead { first_sequence: 1 }.encode()).await?;
        }
        let bytes = fs::read(&path).await?;
        let format = |error| MetadataError::Format { path: path.clone(), error };
        let mut batches = Batches::new(&bytes).map_err(format)?;
        let mut state = State::default();
        while let Some(batch) = batches.next_batch().map_err(format)? {
            state.apply(&batch.records).map_err(|error| MetadataError::Contradiction {
                path: path.clone(),
                offset: batch.offset,
                error,
            })?;
        }
        let witness = Witness::of(dir);
        if witness.read().await.is_some_and(|reached| reached > batches.next_sequence()) {
            return Err(MetadataError::Shortened { path, offset: batches.end(), witness: witness.path });
        }
        if let Some(torn) = batches.torn() {
            warn!(
                "{}: the last {} bytes, from offset {} on, are of a write that never ended; cutting them off",
                path.display(),
                torn.bytes,
                torn.offset
            );
        }
        // The bytes that were just read may exist only in the kernel's cache, because the last process was killed, or because its
        // flush failed. After a failed flush, another flush leaves them out. So write everything again.
        let (compact, next_sequence) = encode_journal(&state.records(), batches.next_sequence());
        let written = match fs::write_beside(Class::Wal, &path, &compact).await {
            Ok(()) => fs::put_in_place(Class::Wal, &path).await,
            error => error,
        };
        let (end, next_sequence, refused) = match written {
            Err(error) if error.is_refused_for_space() => {
                // Writing the same bytes again in place needs no space. A crash in the middle does no harm, because no flushed
                // byte changes.
                let whole = bytes.get(..batches.end() as usize).unwrap_or_default();
                let file = open_file(&path).await?;
                file.set_len(batches.end()).await?;
                file.write_durable_at(IoBuf::copy_of(whole), 0).await.0?;
                (batches.end(), batches.next_sequence(), Some(error))
            }
            written => {
                written?;
                (compact.len() as u64, next_sequence, None)
            }
        };
        witness.write(next_sequence).await;
        let journal = Journal {
            file: RefCell::new(open_file(&path).await?),
            state: RefCell::new(Rc::new(state)),
            end: Cell::new(end),
            next_sequence: Cell::new(next_sequence),
            rewrite_at: Cell::new(rewrite_bytes_min.max(end * REWRITE_FACTOR)),
            failure: RefCell::new(None),
            failed: Notify::new(),
            changed: Notify::new(),
            tenant_changed: (0..=u8::MAX).map(|_| Notify::new()).collect(),
            troubles,
            busy: Cell::new(false),
            freed: Notify::new(),
            path,
            witness,
            rewrite_bytes_min,
        };
        if let Some(error) = refused {
            journal.fail(Unmade::refused(error));
        }
        Ok(journal)
    }

    /// The present state.
    pub fn state(&self) -> Rc<State> {
        Ref::clone(&self.state.borrow()).clone()
    }

    /// Ready once the state has changed after this call.
    pub fn changed(&self) -> Notified {
        self.changed.notified()
    }

    /// The same for the records of one tenant. It may also be ready after a change of another.
    pub fn tenant_changed(&self, tenant: TenantId) -> Notified {
        self.tenant_changed[usize::from(tenant.0[0])].notified()
    }

    /// Bytes of the file.
    pub fn bytes(&self) -> u64 {
        self.end.get()
    }

    /// Why changes fail at present; `None` if the last write succeeded.
    pub fn failure(&self) -> Option<MetadataError> {
        self.failure.borrow().as_ref().map(|failure| failure.error.clone())
    }

    fn fail(&self, unmade: Unmade) -> MetadataError {
        let Unmade { error, is_stale, cause } = unmade;
        if self.failure().is_none() {
            error!("{}: {error}", self.path.display());
        }
        let trouble = match &cause {
            Some(cause) => self.troubles.begin_with_disk(cause),
            None => self.troubles.begin("a change of tenants or branches was cut off"),
        };
        *self.failure.borrow_mut() = Some(Failure { error: error.clone(), is_stale, _trouble: trouble });
        self.failed.notify_all();
        error
    }

    fn is_stale(&self) -> bool {
        self.failure.borrow().as_ref().is_some_and(|failure| failure.is_stale)
    }

    /// Runs for ever, in a task of its own. After a failure it writes the file anew until that succeeds, with growing pauses.
    pub async fn recover(&self) {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            let failed = self.failed.notified();
            if self.failure().is_none() {
                backoff.reset();
                failed.await;
                continue;
            }
            backoff.wait().await;
            let _turn = self.turn().await;
            if self.failure().is_some() {
                // `fail` and `is_well` log the beginning and the end of a failure.
                let _ = self.renew().await;
            }
        }
    }

    /// Makes sure that the file on disk holds the present state.
    pub async fn settle(&self) -> Result<(), MetadataError> {
        let _turn = self.turn().await;
        if self.is_stale() { self.renew().await } else { Ok(()) }
    }

    /// Reads the file, and says what is wrong with it.
    pub async fn examine(&self) -> Result<Fault, MetadataError> {
        // Changes need not wait for the first read, which may meet one of them.
        if matches!(self.examine_once(Class::Scrub).await, Ok(None)) {
            return Ok(None);
        }
        let _turn = self.turn().await;
        // After a failure, the file may differ until `recover` has replaced it.
        self.failure().map_or(Ok(()), Err)?;
        // The daemon is about to end, because its directory may be gone.
        if !fs::exists(&self.path).await? {
            return Ok(None);
        }
        Ok(self.examine_once(Class::Wal).await?)
    }

    async fn examine_once(&self, class: Class) -> Result<Fault, IoError> {
        let check = |bytes: &[u8]| {
            let (mut batches, mut state) = (Batches::new(bytes).map_err(|error| error.to_string())?, State::default());
            while let Some(batch) = batches.next_batch().map_err(|error| error.to_string())? {
                state.apply(&batch.records).map_err(|error| error.to_string())?;
            }
            let is_whole = (batches.end(), batches.next_sequence()) == (self.end.get(), self.next_sequence.get());
            is_whole.then_some(()).ok_or_else(|| format!("its changes end at offset {}, not {}", batches.end(), self.end.get()))
        };
        disk::examine(&self.path, class, check).await
    }

    /// Replaces a damaged file by one with the present state.
    pub async fn repair(&self) -> Result<(), MetadataError> {
        let _turn = self.turn().await;
        let state = self.state();
        let rewritten = async {
            // A start would not reach changes that are appended after the damage.
            self.rewrite(&state).await.map_err(|(Unwritten::Unchanged(cause) | Unwritten::Unknown(cause))| Unmade {
                is_stale: true,
                ..Unmade::refused(cause)
            })
        };
        self.unless_cut_off(rewritten).await?;
        self.is_well();
        Ok(())
    }

    /// Returns once the change that is being written, if any, is in the state or has failed.
    pub async fn wait_for_turn(&self) {
        drop(self.turn().await);
    }

    /// Makes a change that does not depend on the present state.
    pub async fn commit(&self, records: &[Record]) -> Result<Rc<State>, MetadataError> {
        self.change(|_| Ok::<_, MetadataError>((records.to_vec(), ()))).await.map(|(state, ())| state)
    }

    /// Makes a change in memory only, while the disk takes no writes. The next successful write includes it. If the process ends
    /// before that, the next start must make the same change again by itself.
    pub fn pretend(&self, records: &[Record]) -> Result<(), MetadataError> {
        let next = self.state().with(records)?;
        let mut failure = self.failure.borrow_mut();
        failure.as_mut().expect("a journal that takes changes gets them").is_stale = true;
        *self.state.borrow_mut() = Rc::new(next);
        Ok(())
    }

    /// Makes a change. `make` gets the present state, and returns the records to write. No other change can come in between. If
    /// there are no records, nothing is written. When this returns, the change is durable and in the state. After
    /// [`MetadataError::Refused`] the change has not happened. After [`MetadataError::InDoubt`] a restart may find the change,
    /// until another write succeeds.
    pub async fn change<T, E: From<MetadataError>>(
        &self,
        make: impl FnOnce(&State) -> Result<(Vec<Record>, T), E>,
    ) -> Result<(Rc<State>, T), E> {
        let _turn = self.turn().await;
        let state = self.state();
        let (records, output) = make(&state)?;
        if records.is_empty() {
            return Ok((state, output));
        }
        if self.is_stale() {
            self.renew().await?;
        }
        let next = Rc::new(state.with(&records).map_err(MetadataError::from)?);
        let mut bytes = Vec::new();
        encode_batch(self.next_sequence.get(), &records, &mut bytes);
        fault::point("metadata-unwritten");
        self.unless_cut_off(self.append_or_rewrite(&bytes, &next)).await?;
        fault::point("metadata-written");
        *self.state.borrow_mut() = next.clone();
        self.changed.notify_all();
        for record in &records {
            let (Record::Tenant(TenantRecord { id: tenant, .. })
            | Record::TenantGone(tenant)
            | Record::Branch(BranchRecord { tenant, .. })
            | Record::BranchGone(tenant, _)) = record;
            self.tenant_changed[usize::from(tenant.0[0])].notify_all();
        }
        self.is_well();
        // Otherwise it would take thousands of changes to reach the fault point.
        if self.end.get() > self.rewrite_at.get() || fault::is_wanted("metadata-rewritten") {
            // The change itself is done. If this fails, only later changes can be refused because of it.
            if let Err(error) = self.unless_cut_off(self.shorten(&next)).await {
                warn!("{error}");
            }
        }
        Ok((next, output))
    }

    /// Waits until no other task changes anything.
    async fn turn(&self) -> Turn<'_> {
        loop {
            let freed = self.freed.notified();
            if !self.busy.replace(true) {
                return Turn(self);
            }
            freed.await;
        }
    }

    /// Replaces the file by one with the present state. The caller must hold the turn.
    async fn renew(&self) -> Result<(), MetadataError> {
        let (state, Some(error)) = (self.state(), self.failure()) else { return Ok(()) };
        let renewed = async {
            self.rewrite(&state).await.map_err(|unwritten| match unwritten {
                Unwritten::Unchanged(cause) => Unmade { error, is_stale: self.is_stale(), cause: Some(Box::new(cause)) },
                Unwritten::Unknown(cause) => Unmade { error, is_stale: true, cause: Some(Box::new(cause)) },
            })
        };
        self.unless_cut_off(renewed).await?;
        self.is_well();
        Ok(())
    }

    /// Records that a write succeeded.
    fn is_well(&self) {
        if self.failure.borrow_mut().take().is_some() {
            info!("{}: tenants and branches can be changed again", self.path.display());
        }
    }

    /// Runs a write and records its failure. If this future is dropped in the middle, the file is in doubt as well.
    async fn unless_cut_off(&self, write: impl Future<Output = Result<(), Unmade>>) -> Result<(), MetadataError> {
        let mut under_way = UnderWay { journal: self, ended: false };
        let result = write.await;
        under_way.ended = true;
        result.map_err(|unmade| self.fail(unmade))
    }

    /// Makes the change durable that leads to `next`: appends it, or if that fails, writes a new file that includes it. If that
    /// fails too, cuts the change off the old file.
    async fn append_or_rewrite(&self, bytes: &[u8], next: &State) -> Result<(), Unmade> {
        let file = self.file.borrow().clone();
        let Err(error) = file.write_durable_at(IoBuf::copy_of(bytes), self.end.get()).await.0 else {
            self.end.set(self.end.get() + bytes.len() as u64);
            self.next_sequence.set(self.next_sequence.get() + 1);
            self.witness.write(self.next_sequence.get()).await;
            return Ok(());
        };
        if self.failure().is_none() {
            warn!("{}: a change cannot be appended: {error}; writing the file anew", self.path.display());
        }
        match self.rewrite(next).await {
            Ok(()) => Ok(()),
            Err(Unwritten::Unknown(cause)) => Err(Unmade::in_doubt(cause)),
            Err(Unwritten::Unchanged(cause)) => match self.take_back().await {
                Ok(()) => Err(Unmade::refused(cause)),
                Err(cause) => Err(Unmade::in_doubt(cause)),
            },
        }
    }

    /// Cuts off a change that could not be appended. Also writes the last page of the file again, because the failed flush may
    /// have dropped it. That needs no space, and the bytes stay the same, so a crash in the middle does no harm.
    async fn take_back(&self) -> Result<(), IoError> {
        let file = open_file(&self.path).await?;
        let end = self.end.get();
        file.set_len(end).await?;
        let begin = end.saturating_sub(1) / PAGE_BYTES * PAGE_BYTES;
        let (read, last_page) = file.read_exact_at(IoBuf::zeroed((end - begin) as usize), begin).await;
        read?;
        file.write_durable_at(last_page, begin).await.0?;
        *self.file.borrow_mut() = file;
        Ok(())
    }

    /// Writes a journal anew that is intact but long. If no new file can be written, for example on a full disk, the old one
    /// stays in use.
    async fn shorten(&self, state: &State) -> Result<(), Unmade> {
        match self.rewrite(state).await {
            Ok(()) => Ok(()),
            Err(Unwritten::Unchanged(error)) => {
                warn!("{}: stays long until it has grown further: {error}", self.path.display());
                self.rewrite_at.set(self.end.get() + self.rewrite_bytes_min);
                Ok(())
            }
            // The old and the new file both hold this state, but after a crash the file that later changes went to may be gone.
            Err(Unwritten::Unknown(cause)) => Err(Unmade { is_stale: true, ..Unmade::refused(cause) }),
        }
    }

    /// Replaces the file by one that holds this state alone.
    async fn rewrite(&self, state: &State) -> Result<(), Unwritten> {
        let compact = self.write_beside(state).await.map_err(Unwritten::Unchanged)?;
        fs::put_in_place(Class::Wal, &self.path).await.map_err(|error| match error.is_refused_for_space() {
            true => Unwritten::Unchanged(error),
            false => Unwritten::Unknown(error),
        })?;
        fault::point("metadata-rewritten");
        *self.file.borrow_mut() = open_file(&self.path).await.map_err(Unwritten::Unknown)?;
        info!("{}: written anew, {} bytes instead of {}", self.path.display(), compact.bytes, self.end.get());
        self.end.set(compact.bytes);
        self.rewrite_at.set(self.rewrite_bytes_min.max(compact.bytes * REWRITE_FACTOR));
        self.next_sequence.set(compact.next_sequence);
        self.witness.write(compact.next_sequence).await;
        Ok(())
    }

    async fn write_beside(&self, state: &State) -> Result<Compact, IoError> {
        let (bytes, next_sequence) = encode_journal(&state.records(), self.next_sequence.get());
        fs::write_beside(Class::Wal, &self.path, &bytes).await?;
        Ok(Compact { bytes: bytes.len() as u64, next_sequence })
    }
}

/// A complete new file that is about to replace the journal.
struct Compact {
    bytes: u64,
    next_sequence: u64,
}

/// A change that failed.
struct Unmade {
    error: MetadataError,
    /// See [`Failure`].
    is_stale: bool,
    cause: Option<Box<IoError>>,
}

impl Unmade {
    /// The file is unchanged.
    fn refused(cause: IoError) -> Unmade {
        let reason = cause.to_string().into();
        Unmade { error: MetadataError::Refused { reason }, is_stale: false, cause: Some(Box::new(cause)) }
    }

    fn in_doubt(cause: IoError) -> Unmade {
        let reason = cause.to_string().into();
        Unmade { error: MetadataError::InDoubt { reason }, is_stale: true, cause: Some(Box::new(cause)) }
    }
}

/// Why the file could not be replaced.
enum Unwritten {
    /// The old file is still in place.
    Unchanged(IoError),
    /// After a crash, either the old or the new file is in place.
    Unknown(IoError),
}

async fn open_file(path: &Path) -> Result<File, IoError> {
    File::open(path, Options { read: true, write: true, class: Class::Wal, ..Options::default() }).await
}

/// A write under way. If it is dropped before it ended, the file is in doubt.
struct UnderWay<'a> {
    journal: &'a Journal,
    ended: bool,
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        if !self.ended {
            let reason = "the change before was given up in the middle".into();
            self.journal.fail(Unmade { error: MetadataError::InDoubt { reason }, is_stale: true, cause: None });
        }
    }
}

/// The right to change the journal. Only one task has it at a time.
struct Turn<'a>(&'a Journal);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.busy.set(false);
        self.0.freed.notify_all();
    }
}
