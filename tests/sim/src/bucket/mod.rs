//! Runs clusters with a bucket in a simulated object store. Each seed is one run.
//!
//! A [`plan`] decides the faults, and the `world` carries them out. The store has `objects`, which it may forget or damage within
//! the grace period, and an `executor` that delays and fails requests. On each `pageserver`, an `operator` creates and deletes
//! branches. `computes` write to them, and `reads` compare their pages with the `model`. After the last fault comes the `ending`,
//! whose last step is a restore from the bucket alone.
//!
//! - Every page is right. At the pageserver that owns the tenant, a read may only be late, or below a short window.
//! - A pageserver that recovers has every acknowledged commit, and every acknowledged creation and deletion of a branch.
//! - A restore reaches the reported `uploaded_lsn`. If the store has lost objects, it reaches the reported `confirmed_lsn`.
//! - A recovery that would lose anything to old objects that have rotted names them, and deletes nothing before the `repair`.
//! - After each deletion and each trim, a complete inventory would survive a power cut of the store (`durable`).
//! - A deposed pageserver acknowledges and publishes no changes, and chooses no more deletions. A replaced cluster that starts again neither writes nor deletes.
//! - A pageserver whose `journal` has lost a started branch gets no generation, and neither writes nor deletes objects of the tenant.
//! - Commits go on while the store is down. Once it works, uploads and safekeepers catch up, and lost registers come back.
//! - After changes of the `roster`, the register and all branches are where it wants them, and each member has all WAL.
//! - After `moves` of the tenant, only the pageserver that the map names has it, and none has claimed it without the map.
//! - A `scrub` raises no false alarm. After `decay`, it repairs everything that has a good copy, and only reports the rest.

mod computes;
mod decay;
mod durable;
mod ending;
mod executor;
mod faults;
mod journal;
mod keys;
mod map_store;
mod model;
mod moves;
mod objects;
mod operator;
mod pageserver;
pub mod plan;
mod reads;
mod repair;
mod roster;
mod scrub;
mod succession;
mod world;

pub use plan::{Encryption, Plan, Scenario};

use crate::random::Random;
use crate::tally::{Tally, events};
use executor::Store;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// Only a safekeeper's log tells of a jump over trimmed WAL.
const JUMP_IN_THE_LOG: &str = "a peer has trimmed the WAL";

events! {
    RefusedWhileDown "requests_to_a_store_that_was_down",
    HourWithoutStore "hours_without_the_store",
    SlowRequest "slow_requests",
    FailedRequest "failed_requests",
    AnswerLost "answers_lost",
    FlipInTransit "bits_flipped_in_transit",
    FlipAtRest "bits_flipped_at_rest",
    InventoryRotted "old_inventories_harmed",
    ManifestRotted "old_manifests_harmed",
    LayerRotted "old_layers_harmed",
    WalRotted "old_wal_objects_harmed",
    HeartbeatRotted "heartbeats_harmed",
    OwnerRotted "owner_objects_harmed",
    RotOvercome "recoveries_that_did_without_harmed_objects",
    RotRepaired "tenants_recovered_after_a_repair",
    LossAccepted "losses_accepted",
    BackgroundPass "scrub_passes_in_the_background",
    BackgroundRepair "repairs_by_scrubs_in_the_background",
    CopyRepaired "copies_repaired_by_an_ordered_pass",
    BothCopiesPutBack "layers_put_back_after_both_copies_were_damaged",
    LateWrite "writes_after_their_timeout",
    LateDeletion "deletions_after_their_timeout",
    ConditionIgnored "conditions_ignored",
    ConditionRefused "writes_refused_by_their_condition",
    ObjectForgotten "objects_forgotten",
    MinutesForgotten "objects_forgotten_after_minutes",
    DeletionForgotten "deletions_forgotten",
    DeletionOutlivedInventory "deletions_kept_after_a_forgotten_inventory",
    LayerUploadedAgain "layers_uploaded_again",
    WalUploadedAgain "wal_objects_uploaded_again",
    Deletion "objects_deleted",
    Trim "trims",
    Jump "jumps_over_trimmed_wal",
    SegmentSwitch "segment_switches",
    Eviction "evictions",
    Fetch "reads_from_remote_layers",
    Kill "kills",
    PowerCut "power_cuts",
    Isolation "isolations",
    RegisterReplaced "lost_registers_replaced",
    Recovery "recoveries",
    BranchRebuilt "written_branches_recovered_that_the_bucket_lacked",
    Restore "restores",
    RestoreLostCommits "branches_restored_without_their_last_commits",
    TakeOver "take-overs_from_a_running_cluster",
    OldClusterRefused "old_clusters_that_found_the_bucket_taken",
    Deposition "depositions",
    DeposedDeletion "branches_deleted_on_a_deposed_pageserver",
    Outdated "outdated_disks_refused",
    JournalPutBack "older_journals_put_back",
    JournalRemoved "journals_removed_with_the_manifests",
    JournalRefused "starts_refused_for_their_journal",
    JournalOutdated "journals_found_outdated_by_a_claim",
    JournalAccepted "older_journals_that_lacked_no_started_branch",
    Upgrade "upgrades_to_a_roster",
    Added "safekeepers_added",
    Removed "safekeepers_removed",
    Replaced "safekeepers_replaced",
    LostReplaced "lost_safekeepers_replaced",
    RemovalTakenBack "removals_taken_back",
    CopiesChanged "numbers_of_copies_changed",
    BranchMoved "branches_moved",
    CommitWhileJoint "commits_under_joint_memberships",
    FaultWhileJoint "faults_under_joint_memberships",
    RecoveryAfterMove "generations_of_new_disks_after_a_register_moved",
    HandOver "tenants_handed_over",
    MoveInterrupted "moves_overtaken_by_another",
    Detach "tenants_detached",
    WarmAttach "attaches_by_a_warm_secondary",
    MapLate "outages_of_the_map",
    RivalChange "changes_of_the_map_after_a_rival",
    LateChange "late_changes_of_the_map",
    MapRebuilt "maps_rebuilt",
    BranchStarted "branches_started",
    BranchDeleted "branches_deleted",
    Commits "computes_that_committed",
    PageRead "pages_read",
}

/// The state that the programs on all machines share with the test.
struct Shared {
    plan: Plan,
    store: RefCell<Store>,
    /// Whether a pageserver has served the tenant.
    has_run: Cell<bool>,
    events: Events,
}

/// Counts events. Clones share the counts.
#[derive(Clone, Default)]
struct Events(Rc<RefCell<Tally>>);

impl Events {
    fn note(&self, event: Event) {
        self.count(event, 1);
    }

    fn count(&self, event: Event, count: u64) {
        self.0.borrow_mut().count(EVENT_NAMES[event as usize], count);
    }
}

/// The results of a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outcome {
    pub tally: Tally,
    /// Equal for equal plans.
    pub trace: u64,
}

/// Runs a plan, and returns what happened or what went wrong. Log lines go to `log`.
pub fn run(plan: &Plan, log: impl Fn(&str) + 'static) -> Result<Outcome, String> {
    let (events, jumps) = (Events::default(), Rc::new(Cell::new(0)));
    let counted = jumps.clone();
    let log = move |line: &str| {
        counted.update(|jumps| jumps + u64::from(line.contains(JUMP_IN_THE_LOG)));
        log(line);
    };
    let store = RefCell::new(Store::new(plan, Random(plan.seed ^ 0x570e), events.clone()));
    let shared = Rc::new(Shared { plan: plan.clone(), store, has_run: Cell::new(false), events: events.clone() });
    let (seed, scenario) = (plan.seed, plan.scenario);
    let flag = if plan.encryption == Encryption::Never { "" } else { " --encrypted" };
    let trace = crate::caught(seed, log, || world::run(shared))
        .map_err(|what| format!("{what}; to see it again: ./dev sim --scenario {scenario} --seed {seed}{flag}"))?;
    events.count(Event::Jump, jumps.get());
    let mut tally = events.0.take();
    EVENT_NAMES.iter().for_each(|name| tally.count(name, 0));
    Ok(Outcome { tally, trace })
}
