//! Keeps a safekeeper from running on a disk that has forgotten its promises (docs/decisions/0031). This runs on the first core.
//!
//! The `file` named `identity` has the safekeeper's recent `runs`. The safekeeper keeps `telling` the newest durable moment to its
//! peers, and is their `witness` in turn. It makes no promise before its `admission`, and ends if a witness has seen a moment that
//! the file lacks.

mod admission;
mod file;
mod runs;
mod telling;
#[cfg(test)]
mod tests;
mod witness;

use crate::context::Context;
use crate::error::{Error, Result};
use crate::home;
use crate::limits::{ADMISSION_WAIT, IDENTITY_TICK};
use admission::Admission;
use file::IdentityFile;
use ironpage_daemon::{info, warn};
use ironpage_io::spawn;
use ironpage_io::sync::{Notify, Watch};
use ironpage_io::time::{sleep, timeout};
use ironpage_layout::NodeId;
use ironpage_layout::members::Addresses;
use ironpage_layout::wire::witness::{Mark, WitnessRequest};
use runs::Runs;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use witness::Witness;

pub struct Identity {
    /// The first core's.
    context: Rc<Context>,
    dir: PathBuf,
    file: IdentityFile,
    runs: RefCell<Runs>,
    /// The newest moment that this process has made durable. Only this may be told, or a crash would make the disk look outdated.
    durable: Watch<Mark>,
    /// Counts what administration has made durable. The timelines have counters of their own.
    admin_writes: Cell<u64>,
    admission: RefCell<Admission>,
    /// The peers that have a task which tells them.
    witnesses: RefCell<BTreeSet<NodeId>>,
    witness: Witness,
    /// Notified when a peer asks this safekeeper as a witness.
    asked: Notify,
    /// Whether a witness has contradicted the disk.
    is_refused: Cell<bool>,
    /// Why the daemon must end.
    failure: Watch<Option<Error>>,
}

/// Fails if `dir` has nothing that a safekeeper has stored about itself. Creates nothing.
// No core runs yet, so there is no ring that could do this.
#[allow(clippy::disallowed_methods)]
pub fn check_known_disk(dir: &Path, node: NodeId) -> Result<()> {
    // A new file system has `lost+found`. A witness or the scrub may have written after its directory was emptied.
    let says_nothing = |entry: std::fs::DirEntry| {
        ["lock", "lost+found", witness::DIR_NAME].iter().chain(&crate::scrub::FILE_NAMES).any(|it| entry.file_name() == *it)
    };
    let is_empty = match std::fs::read_dir(dir) {
        Ok(mut entries) => entries.all(|entry| entry.is_ok_and(says_nothing)),
        // Taking the lock reports any other error.
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    };
    if is_empty { Err(Error::EmptyDisk { dir: dir.to_path_buf(), node }) } else { Ok(()) }
}

impl Identity {
    /// Checks that the disk is that of this safekeeper, and records this start. Every core must have its registry, and must not have
    /// loaded a timeline yet.
    pub async fn begin(dir: &Path, context: Rc<Context>) -> Result<Rc<Identity>> {
        let (file, mut runs) = IdentityFile::open(dir, context.node).await?;
        runs.begin(ironpage_io::random());
        let admission = Admission::new(context.peers.named().filter(|node| *node != context.node));
        let is_admitted = admission.is_granted();
        home::visit_all(async move |registry| registry.context.admitted.set(is_admitted)).await;
        let identity = Rc::new(Identity {
            context,
            dir: dir.to_path_buf(),
            file,
            runs: RefCell::new(runs),
            durable: Watch::new(Mark::NONE),
            admin_writes: Cell::new(0),
            admission: RefCell::new(admission),
            witnesses: RefCell::default(),
            witness: Witness::below(dir),
            asked: Notify::new(),
            is_refused: Cell::new(false),
            failure: Watch::new(None),
        });
        // A full disk still has WAL to serve.
        if let Err(error) = identity.store().await {
            warn!("this start is not recorded yet, so a copy of the disk from before it would not be noticed: {error}");
        }
        Ok(identity)
    }

    /// Talks to the witnesses, and lets the tick grow. Returns only if the daemon must end at once.
    pub async fn watch(self: &Rc<Identity>) -> Error {
        self.context.peers.named().for_each(|node| self.add_witness(node));
        spawn(self.clone().keep_ticking());
        spawn(self.clone().admit_all_cores());
        loop {
            if let Some(error) = self.failure.wait_for(Option::is_some).await {
                return error;
            }
        }
    }

    /// Makes announced safekeepers witnesses too. Those of `--peers` may all be replaced while this one runs.
    pub fn meet(self: &Rc<Identity>, addresses: &Addresses) {
        self.context.peers.learn(addresses);
        addresses.keys().for_each(|node| self.add_witness(*node));
    }

    /// Waits briefly until this safekeeper may make promises.
    pub async fn admitted(&self) -> Result<()> {
        let _ = timeout(ADMISSION_WAIT, self.context.admitted.wait_for(|is_admitted| *is_admitted)).await;
        if self.context.admitted.get() { Ok(()) } else { Err(Error::NotAdmitted { node: self.context.node }) }
    }

    /// Notes that administration has made something durable.
    pub fn note_write(&self) {
        self.admin_writes.set(self.admin_writes.get().wrapping_add(1));
    }

    /// Answers a peer as its witness. This needs no admission, because all safekeepers may start at once.
    pub async fn testify(&self, request: &WitnessRequest) -> Result<Mark> {
        self.asked.notify_all();
        self.witness.serve(request).await
    }

    fn add_witness(self: &Rc<Identity>, node: NodeId) {
        if node != self.context.node && self.witnesses.borrow_mut().insert(node) {
            spawn(telling::run(self.clone(), node));
        }
    }

    /// Passes news of a witness to the admission.
    fn admit_if(&self, news: impl FnOnce(&mut Admission)) {
        let mut admission = self.admission.borrow_mut();
        news(&mut admission);
        // A witness that contradicts is never counted as tried. It may have been silent at first, though.
        if admission.is_granted() && !self.is_refused.get() {
            self.context.admitted.set_if_changed(true);
        }
    }

    /// Passes the admission on from the first core. If it takes long, the status says so.
    async fn admit_all_cores(self: Rc<Identity>) {
        if let Err(error) = self.admitted().await {
            warn!("{error}");
            let _trouble = self.context.troubles.begin("waits for another safekeeper to confirm its disk");
            self.context.admitted.wait_for(|is_admitted| *is_admitted).await;
            info!("another safekeeper has confirmed the disk");
        }
        home::visit_all(async |registry| registry.context.admitted.set_if_changed(true)).await;
    }

    async fn refuse(&self, why: &str) {
        if !self.is_refused.replace(true) {
            self.context.admitted.set(false);
            self.failure.set(Some(self.file.refuse(why, "the current disk").await));
        }
    }

    async fn keep_ticking(self: Rc<Identity>) {
        let mut ticked_at = 0;
        loop {
            sleep(IDENTITY_TICK).await;
            let of_cores = home::visit_all(async |registry| registry.context.counters.durable_writes()).await;
            let writes = of_cores.into_iter().fold(self.admin_writes.get(), u64::wrapping_add);
            if self.file.has_vanished().await {
                self.failure.set(Some(Error::Vanished { dir: self.dir.clone(), node: self.context.node }));
                return;
            }
            let is_stored = || self.durable.get() == self.runs.borrow().mark();
            if writes != ticked_at && is_stored() {
                ticked_at = writes;
                self.runs.borrow_mut().tick();
            }
            // The timelines report a disk that is full or broken. This is tried again each time.
            if !is_stored() {
                let _ = self.store().await;
            }
        }
    }

    async fn store(&self) -> Result<()> {
        let runs = self.runs.borrow().clone();
        self.file.store(&runs).await?;
        self.durable.set(runs.mark());
        Ok(())
    }
}
