//! The safekeepers that a pageserver knows: a fixed list of addresses, or a roster that may change at any time.

use crate::metadata::BranchRecord;
use crate::unanswered::Unanswered;
use ironpage_daemon::cli::Address;
use ironpage_daemon::{info, warn};
use ironpage_io::sync::{Notified, Notify};
use ironpage_io::time::sleep;
use ironpage_io::{IoError, fs};
use ironpage_layout::NodeId;
use ironpage_layout::members::{Roster, RosterError};
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

/// Time between two reads of the roster's file.
const READ_PERIOD: Duration = Duration::from_millis(250);

/// This is a handle: clones refer to the same pool.
#[derive(Clone, Default)]
pub struct Pool {
    shared: Rc<Shared>,
}

#[derive(Default)]
struct Shared {
    addresses: RefCell<Rc<[Address]>>,
    roster: RefCell<Option<Rc<Roster>>>,
    changed: Notify,
    unanswered: Unanswered,
}

/// Why the roster's file cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PoolError {
    #[error("cannot read the safekeeper list: {0}")]
    Io(#[from] IoError),
    #[error("the safekeeper list {} is wrong: {error}", path.display())]
    Wrong { path: PathBuf, error: RosterError },
}

impl From<Vec<Address>> for Pool {
    /// Without a roster, all safekeepers keep all timelines, and no timeline ever moves.
    fn from(addresses: Vec<Address>) -> Pool {
        let pool = Pool::default();
        pool.shared.addresses.replace(addresses.into());
        pool
    }
}

impl Pool {
    pub fn set(&self, roster: Roster) {
        if self.roster().is_some_and(|present| *present == roster) {
            return;
        }
        info!("safekeeper list {}: {} copies on safekeepers {}", roster.serial, roster.copies, roster.staying());
        self.shared.addresses.replace(roster.safekeepers.iter().map(|safekeeper| safekeeper.address.into()).collect());
        self.shared.roster.replace(Some(Rc::new(roster)));
        self.shared.changed.notify_all();
    }

    pub fn roster(&self) -> Option<Rc<Roster>> {
        self.shared.roster.borrow().clone()
    }

    /// Ready once the roster has changed after this call.
    pub fn changed(&self) -> Notified {
        self.shared.changed.notified()
    }

    /// All safekeepers, including those that are leaving.
    pub fn addresses(&self) -> Rc<[Address]> {
        self.shared.addresses.borrow().clone()
    }

    pub(crate) fn unanswered(&self) -> &Unanswered {
        &self.shared.unanswered
    }

    /// Whether some safekeeper has not answered its last questions.
    pub fn has_silent(&self) -> bool {
        self.addresses().iter().any(|address| self.shared.unanswered.is_silent(address))
    }

    /// `None` without a roster, and for a safekeeper that is not in it.
    pub fn address(&self, id: NodeId) -> Option<Address> {
        Some(self.roster()?.get(id)?.address.into())
    }

    /// The safekeepers that keep a branch, without those that have left the cluster. All, if it is not known which ones do.
    pub fn of(&self, branch: &BranchRecord) -> Vec<Address> {
        match self.roster() {
            Some(_) if !branch.safekeepers.is_empty() => branch.safekeepers.iter().filter_map(|id| self.address(*id)).collect(),
            _ => self.addresses().to_vec(),
        }
    }

    /// How many of [`Pool::of`] are a majority.
    pub fn majority(&self, branch: &BranchRecord) -> usize {
        let is_known = self.roster().is_some() && !branch.safekeepers.is_empty();
        (if is_known { branch.safekeepers.len() } else { self.addresses().len() }) / 2 + 1
    }
}

/// Passes the roster in `path` to `take`, now and after each further read. If a later read fails, the last good roster stays.
pub async fn watch_roster(path: PathBuf, take: impl Fn(Roster) + 'static) -> Result<(), PoolError> {
    take(read(&path).await?);
    drop(ironpage_io::spawn(async move {
        let mut said = String::new();
        loop {
            sleep(READ_PERIOD).await;
            match read(&path).await {
                Ok(roster) => {
                    said.clear();
                    take(roster);
                }
                Err(error) if std::mem::replace(&mut said, error.to_string()) != said => warn!("{error}; the last one stays"),
                Err(_) => {}
            }
        }
    }));
    Ok(())
}

async fn read(path: &Path) -> Result<Roster, PoolError> {
    String::from_utf8_lossy(&fs::read(path).await?).parse().map_err(|error| PoolError::Wrong { path: path.into(), error })
}
