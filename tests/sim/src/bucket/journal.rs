//! Starts the pageserver with an older copy of its metadata journal, or without one, but with the rest of its directory.
//!
//! The faults stay within what docs/reference/limits.md promises: the safekeepers have the last change of the metadata, and a
//! branch that no compute has started on may be lost.

use super::model::{Seat, Site};
use super::pageserver::Process;
use super::plan::JournalLoss;
use super::world::{FIRST_PAGESERVER, NEVER, World};
use super::{Event, Shared};
use crate::world::{DIR, TENANT};
use ironpage_io::futures::race;
use ironpage_io::{IoError, fs};
use ironpage_layout::TimelineId;
use ironpage_layout::layer::MANIFEST_NAME;
use ironpage_layout::metadata::{self, BranchState, Catalogue, JOURNAL_FILE};
use std::path::{Path, PathBuf};
use std::rc::Rc;

const WITNESS_FILE: &str = "metadata.witness";

impl World {
    pub fn copy_journal(&mut self) {
        self.while_stopped("the journal cannot be copied", |_, site| async move {
            let journal = fs::read(Path::new(DIR).join(JOURNAL_FILE)).await.unwrap_or_else(|error| panic!("{error}"));
            site.journal_copy.replace(journal);
        });
    }

    pub fn lose_journal(&mut self, loss: JournalLoss) {
        let site = self.site();
        let old = site.serving().expect("a cluster with branches has had a pageserver");
        self.expect("the safekeepers do not get the metadata", |_| old.is_metadata_copied.get() && !site.started().is_empty());
        // The changed disk counts as another one, so users rely on it only after it has got a generation.
        let seat = Seat::new(old.index, old.machine, old.address.clone());
        seat.journal_loss.set(Some(loss));
        old.is_wiped.set(true);
        site.seats.borrow_mut()[old.index] = Some(Rc::new(seat));
        self.while_stopped("the journal cannot be replaced", |shared, site| async move {
            harm(&shared, &site).await.unwrap_or_else(|error| panic!("{error}"));
        });
    }

    /// Kills the pageserver, and runs a program on its machine before it starts again.
    fn while_stopped<F: Future<Output = ()> + 'static>(&mut self, failure: &str, program: fn(Rc<Shared>, Rc<Site>) -> F) {
        let index = FIRST_PAGESERVER + self.owning_seat();
        let (machine, until) = (self.node(index).machine, self.node(index).down_until);
        self.kill(index, NEVER);
        self.cluster.power_on(machine);
        self.finish(index, failure, program);
        self.node(index).down_until = until;
    }
}

/// Changes the directory, and tells the model which branches the journal now lacks.
async fn harm(shared: &Shared, site: &Site) -> Result<(), IoError> {
    let seat = site.seats.borrow().iter().flatten().find(|seat| seat.journal_loss.get().is_some()).cloned();
    let seat = seat.expect("the fault has marked a seat");
    let (loss, dir) = (seat.journal_loss.get(), Path::new(DIR));
    let catalogue = if loss == Some(JournalLoss::Removed) {
        shared.events.note(Event::JournalRemoved);
        fs::remove_file(dir.join(JOURNAL_FILE)).await?;
        Catalogue::default()
    } else {
        shared.events.note(Event::JournalPutBack);
        let copy = site.journal_copy.take();
        fs::write_atomic(dir.join(JOURNAL_FILE), &copy).await?;
        metadata::read(&copy).unwrap_or_else(|error| panic!("the copy of the journal is damaged: {error}")).catalogue
    };
    if loss != Some(JournalLoss::Older) {
        remove_if_there(dir.join(WITNESS_FILE)).await?;
    }
    fs::sync_dir(dir).await?;
    let lacks = |id: TimelineId| catalogue.branches.get(&(TENANT, id)).is_none_or(|it| it.state == BranchState::Creating);
    let tenant_dir = dir.join(TENANT.to_string());
    for name in fs::read_dir(&tenant_dir).await?.iter().filter(|name| name.parse::<TimelineId>().is_ok_and(lacks)) {
        if loss == Some(JournalLoss::Removed) {
            remove_if_there(tenant_dir.join(name).join(MANIFEST_NAME)).await?;
            fs::sync_dir(tenant_dir.join(name)).await?;
        } else if loss == Some(JournalLoss::OlderWithoutNewBranches) {
            fs::remove_dir_all(tenant_dir.join(name)).await?;
        }
    }
    fs::sync_dir(&tenant_dir).await?;
    for branch in site.branches().iter().filter(|branch| lacks(branch.timeline)) {
        if branch.is_started.get() { seat.lacks_started_branch.set(true) } else { site.forget(branch) }
    }
    Ok(())
}

async fn remove_if_there(path: PathBuf) -> Result<(), IoError> {
    if fs::exists(&path).await? { fs::remove_file(path).await } else { Ok(()) }
}

impl Process {
    /// Tells the model whether the safekeepers have the present metadata, for ever.
    pub async fn watch_metadata(self: Rc<Self>) {
        loop {
            let changed = self.branches.changed();
            self.seat.is_metadata_copied.set(false);
            let copied = async {
                self.branches.mirrors().wait_until_owned(&self.branches, TENANT).await;
                self.seat.is_metadata_copied.set(true);
                std::future::pending::<()>().await;
            };
            race(changed, copied).await;
        }
    }
}
