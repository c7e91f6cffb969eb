//! The control file of a loaded timeline. Only one task writes it at a time, and it never says that the timeline rests unless
//! that is true.

use super::{Control, Properties, Use};
use crate::error::{Error, Result};
use ironpage_consensus::PersistentState;
use ironpage_io::sync::Notify;
use ironpage_layout::Lsn;
use ironpage_layout::lsn::WAL_SEGMENT_SIZE;
use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};

pub struct ControlFile {
    dir: PathBuf,
    properties: Properties,
    /// The acceptor's state that is durable in the file.
    state: RefCell<PersistentState>,
    /// Whether the file says that the timeline rests, or is about to.
    says_rest: Cell<bool>,
    is_being_written: Cell<bool>,
    written: Notify,
}

/// The right to write the file.
struct Turn<'a>(&'a ControlFile);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.is_being_written.set(false);
        self.0.written.notify_all();
    }
}

impl ControlFile {
    /// The file in `dir`, which holds `control`.
    pub fn new(dir: &Path, control: Control) -> ControlFile {
        ControlFile {
            dir: dir.to_path_buf(),
            properties: control.properties,
            state: RefCell::new(control.state),
            says_rest: Cell::new(control.in_use == Use::AtRest),
            is_being_written: Cell::new(false),
            written: Notify::new(),
        }
    }

    /// The commit_lsn that a restart would find.
    pub fn commit_lsn(&self) -> Lsn {
        self.state.borrow().commit_lsn
    }

    /// Whether the file says that the timeline rests, or is about to.
    pub fn says_rest(&self) -> bool {
        self.says_rest.get()
    }

    /// The start of the first segment, according to the file.
    pub fn wal_begin(&self) -> Lsn {
        self.state.borrow().wal_begin
    }

    /// See [`PersistentState::begin_after_trim`].
    pub fn begin_after_trim(&self, before: Lsn) -> Lsn {
        self.state.borrow().begin_after_trim(before, WAL_SEGMENT_SIZE)
    }

    /// Durably raises `wal_begin`. Returns false if the disk has no room for this.
    pub async fn raise_begin(&self, wal_begin: Lsn) -> Result<bool> {
        let _turn = self.turn().await;
        if wal_begin <= self.wal_begin() {
            return Ok(true);
        }
        let state = PersistentState { wal_begin, ..self.state.borrow().clone() };
        match self.write(&state, if self.says_rest() { Use::AtRest } else { Use::Written }).await {
            Err(Error::Io(error)) if error.is_refused_for_space() => Ok(false),
            done => done.map(|()| true),
        }
    }

    /// Makes the acceptor's state durable.
    pub async fn persist(&self, state: &PersistentState) -> Result<()> {
        let _turn = self.turn().await;
        self.write(state, Use::Written).await
    }

    /// Announces that the file is about to say that WAL ends at its commit_lsn. This must be true, and no WAL may be written
    /// before [`ControlFile::wake`] has returned. Returns false if the file says so already. Otherwise, [`ControlFile::rest`]
    /// must follow.
    pub fn begin_rest(&self) -> bool {
        !self.says_rest.replace(true)
    }

    /// Writes to the file that the timeline rests, unless [`ControlFile::wake`] was called meanwhile. It is no error if the disk
    /// has no room for this.
    pub async fn rest(&self) -> Result<()> {
        let _turn = self.turn().await;
        if !self.says_rest() {
            return Ok(());
        }
        let state = self.state.borrow().clone();
        match self.write(&state, Use::AtRest).await {
            Err(Error::Io(error)) if error.is_refused_for_space() => {
                // The file is unchanged.
                self.says_rest.set(false);
                Ok(())
            }
            done => done,
        }
    }

    /// Makes sure that the file does not say any more that the timeline rests. This is durable when it returns.
    pub async fn wake(&self) -> Result<()> {
        if !self.says_rest() {
            return Ok(());
        }
        let _turn = self.turn().await;
        if !self.says_rest() {
            return Ok(());
        }
        let state = self.state.borrow().clone();
        self.write(&state, Use::Written).await
    }

    /// Reads the file, and writes it again if it is damaged. Returns whether it was. A missing file is an error, because the
    /// directory may not be this timeline's any more.
    pub async fn repair(&self) -> Result<bool> {
        // Only a second failure counts, and votes need not wait for the first read.
        if super::read(&self.dir).await.is_ok() {
            return Ok(false);
        }
        let _turn = self.turn().await;
        match super::read(&self.dir).await {
            Err(Error::Io(error)) if error.is_not_found() => Err(error.into()),
            Err(error) if error.is_damage() => {
                let state = self.state.borrow().clone();
                self.write(&state, if self.says_rest() { Use::AtRest } else { Use::Written }).await.map(|()| true)
            }
            read => read.map(|_| false),
        }
    }

    async fn write(&self, state: &PersistentState, in_use: Use) -> Result<()> {
        // The acceptor's states come in order, and all other writers read the state after they got their turn.
        assert!(state.membership.revision >= self.state.borrow().membership.revision, "a membership is never taken back");
        // A trim may have overtaken a state that was waiting for its turn.
        let state = PersistentState { wal_begin: state.wal_begin.max(self.wal_begin()), ..state.clone() };
        let control = Control { properties: self.properties.clone(), state, in_use };
        control.replace(&self.dir).await?;
        *self.state.borrow_mut() = control.state;
        self.says_rest.set(in_use == Use::AtRest);
        Ok(())
    }

    async fn turn(&self) -> Turn<'_> {
        loop {
            let written = self.written.notified();
            if !self.is_being_written.replace(true) {
                return Turn(self);
            }
            written.await;
        }
    }
}
