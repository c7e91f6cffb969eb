//! What the users of a cluster were told: its branches, their commits, and how much of them the bucket has.

use super::map_store::MapStore;
use super::moves::PAGESERVERS;
use super::plan::JournalLoss;
use crate::log::Beginning;
use crate::oracle::Oracle;
use ironpage_daemon::cli::Address;
use ironpage_io::driver::simulator::Machine;
use ironpage_io::time::Instant;
use ironpage_layout::bucket::{Inventory, Owner};
use ironpage_layout::members::{Members, Membership, Roster};
use ironpage_layout::{Lsn, TimelineId};
use ironpage_map::{Holding, Map};
use ironpage_pageserver::metadata::{BranchState, Record};
use ironpage_storage_api::bucket::Status;
use ironpage_storage_api::moves::Moves;
use ironpage_storage_api::scrub::Report;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

/// A cluster. Each restore makes a new one.
pub struct Site {
    pub owner: Owner,
    /// The addresses of its first safekeepers.
    pub safekeepers: Vec<Address>,
    /// `None` for a cluster like those of earlier releases.
    pub roster: RefCell<Option<Roster>>,
    /// The cluster from whose bucket this one is restored.
    pub predecessor: Option<Rc<Site>>,
    /// The branches that must exist.
    pub branches: RefCell<Vec<Rc<Branch>>>,
    /// The branches whose deletion was acknowledged.
    pub deleted: RefCell<BTreeSet<TimelineId>>,
    /// The places for pageservers. Only a cluster with a map uses more than two.
    pub seats: RefCell<[Option<Rc<Seat>>; PAGESERVERS]>,
    pub has_map: bool,
    pub map_store: RefCell<MapStore>,
    /// The highest generation that a pageserver has reported, and that pageserver.
    pub serving: RefCell<Option<(u32, Rc<Seat>)>>,
    /// Set once a restore from its bucket has begun, and once the new cluster owns the bucket.
    pub is_replaced: Cell<bool>,
    pub has_lost_bucket: Cell<bool>,
    /// While this is set, nobody begins to change branches, write or read at random.
    pub is_quiet: Cell<bool>,
    pub has_switched_segment: Cell<bool>,
    /// Whether the operator gives up what rot has taken, instead of putting the objects back.
    pub accepts_rot: Cell<bool>,
    /// The operator's copy of the pageserver's metadata journal.
    pub journal_copy: RefCell<Vec<u8>>,
}

impl Site {
    pub fn new(owner: Owner, safekeepers: Vec<Address>, predecessor: Option<Rc<Site>>, has_map: bool) -> Site {
        let (roster, branches, deleted, map_store, seats, serving, journal_copy) = Default::default();
        let [is_replaced, has_lost_bucket, is_quiet, has_switched_segment, accepts_rot] = Default::default();
        Site {
            owner,
            safekeepers,
            roster,
            predecessor,
            branches,
            deleted,
            seats,
            has_map,
            map_store,
            serving,
            is_replaced,
            has_lost_bucket,
            is_quiet,
            has_switched_segment,
            accepts_rot,
            journal_copy,
        }
    }

    pub fn branches(&self) -> Vec<Rc<Branch>> {
        self.branches.borrow().clone()
    }

    pub fn started(&self) -> Vec<Rc<Branch>> {
        self.branches.borrow().iter().filter(|branch| branch.is_started.get()).cloned().collect()
    }

    /// Gives a branch up, because it is about to be deleted, or was lost before anybody could rely on it.
    pub fn forget(&self, branch: &Branch) {
        branch.is_forgotten.set(true);
        self.branches.borrow_mut().retain(|other| other.timeline != branch.timeline);
    }

    pub fn serving(&self) -> Option<Rc<Seat>> {
        self.serving.borrow().as_ref().map(|(_, seat)| seat.clone())
    }

    /// Whether users rely on this pageserver.
    pub fn is_served_by(&self, seat: &Rc<Seat>) -> bool {
        !self.is_replaced.get() && !seat.is_wiped.get() && self.serving().is_some_and(|serving| Rc::ptr_eq(&serving, seat))
    }

    /// Whether another pageserver has got a generation after this one, which can then never get one again. With a map it can.
    pub fn has_deposed(&self, seat: &Rc<Seat>) -> bool {
        !self.has_map && seat.has_served.get() && self.serving().is_some_and(|serving| !Rc::ptr_eq(&serving, seat))
    }
}

/// A pageserver with one disk. It outlives its processes.
pub struct Seat {
    pub index: usize,
    pub machine: Machine,
    pub address: Address,
    pub has_served: Cell<bool>,
    pub is_wiped: Cell<bool>,
    /// Set while its tenant is not recovered, and the operator has not decided yet.
    pub awaits_operator: Cell<bool>,
    /// The last status of its present process.
    pub status: RefCell<Option<Status>>,
    pub moves: RefCell<Option<Moves>>,
    /// The branches that were deleted here after it was deposed.
    pub deleted_too_late: RefCell<BTreeSet<TimelineId>>,
    /// Whether the safekeepers have its present metadata. Only the scenario `Journal` keeps this up to date.
    pub is_metadata_copied: Cell<bool>,
    /// What has happened to its journal, and whether that has lost a branch which computes may have written to.
    pub journal_loss: Cell<Option<JournalLoss>>,
    pub lacks_started_branch: Cell<bool>,
    /// Its copy of the map, and until when it cannot reach the store.
    pub map: RefCell<Option<Rc<Map>>>,
    pub map_is_late_until: Cell<Option<Instant>>,
    /// Its last report of the tenant.
    pub holding: Cell<Holding>,
    /// Set until its scrubs have got the order for a pass.
    pub wants_pass: Cell<bool>,
    pub scrubs: RefCell<Vec<Report>>,
}

impl Seat {
    pub fn new(index: usize, machine: Machine, address: Address) -> Seat {
        let (has_served, is_wiped, awaits_operator, status, moves, deleted_too_late) = Default::default();
        let (is_metadata_copied, journal_loss, lacks_started_branch, map, map_is_late_until) = Default::default();
        Seat {
            index,
            machine,
            address,
            has_served,
            is_wiped,
            awaits_operator,
            status,
            moves,
            deleted_too_late,
            is_metadata_copied,
            journal_loss,
            lacks_started_branch,
            map,
            map_is_late_until,
            holding: Cell::new(Holding::Nothing),
            wants_pass: Cell::new(false),
            scrubs: RefCell::default(),
        }
    }

    pub fn has_problem(&self, words: &str) -> bool {
        self.status.borrow().iter().flat_map(|status| &status.problems).any(|problem| problem.contains(words))
    }

    /// A recovery would take such an inventory until the successor has one of its own, and lose the branch's layers.
    pub fn check_inventory(&self, inventory: &Inventory) {
        for record in &inventory.records {
            if let Record::Branch(branch) = record {
                let is_late = branch.state == BranchState::Deleting && self.deleted_too_late.borrow().contains(&branch.timeline);
                assert!(!is_late, "a deposed pageserver uploads an inventory without its successor's branch '{}'", branch.name);
            }
        }
    }
}

pub struct Branch {
    pub name: String,
    pub timeline: TimelineId,
    pub oracle: RefCell<Oracle>,
    /// The branch that has the WAL before this one's start.
    parent: Option<Rc<Branch>>,
    /// Set once its creation was acknowledged, or a pageserver has said that the safekeepers have its metadata.
    pub is_secured: Cell<bool>,
    /// Set once computes may write to it.
    pub is_started: Cell<bool>,
    pub is_forgotten: Cell<bool>,
    /// The sets of safekeepers that its starts have given it to.
    pub given: RefCell<Vec<Members>>,
    /// The membership that a pageserver has last shown.
    pub membership: Cell<Membership>,
    /// The highest LSNs that a status has reported.
    pub uploaded: Cell<Lsn>,
    pub confirmed: Cell<Lsn>,
    /// The highest LSN at which a safekeeper's WAL was found to begin.
    pub wal_begin: Cell<Lsn>,
}

impl Branch {
    pub fn new(name: String, timeline: TimelineId, beginning: Beginning, parent: Option<Rc<Branch>>) -> Rc<Branch> {
        let (wal_begin, oracle) = (Cell::new(beginning.start), RefCell::new(Oracle::new(beginning)));
        let (is_secured, is_started, is_forgotten, given, membership, uploaded, confirmed) = Default::default();
        Rc::new(Branch {
            name,
            timeline,
            oracle,
            parent,
            is_secured,
            is_started,
            is_forgotten,
            given,
            membership,
            uploaded,
            confirmed,
            wal_begin,
        })
    }

    pub fn start(&self) -> Lsn {
        self.oracle.borrow().beginning().start
    }

    pub fn committed(&self) -> Lsn {
        self.oracle.borrow().committed_end()
    }

    /// A branch that a pageserver has begun at `lsn` of this one.
    pub fn child(self: &Rc<Self>, name: String, timeline: TimelineId, lsn: Lsn) -> Rc<Branch> {
        if let Some(parent) = self.parent.as_ref().filter(|_| lsn < self.start()) {
            return parent.child(name, timeline, lsn);
        }
        self.oracle.borrow_mut().heard(lsn, "the start of a branch");
        Branch::new(name, timeline, self.oracle.borrow().branch_at(lsn), Some(self.clone()))
    }
}
