//! Each planted bug must be found within the number of seeds that docs/internals/mutation-tests.md states. This needs the feature `planted`:
//! `./dev planted simulator`.

#![cfg(feature = "planted")]

use ironpage_consensus::planted::plant;
use ironpage_sim::plan::{DiskTrouble, Fault, PAGESERVER};
use ironpage_sim::shrink::shrink;
use ironpage_sim::{Failure, Plan, run};

/// Lists the bugs, with the number of seeds that are run for each, from seed 1 on.
macro_rules! bugs {
    ($($name:ident, $bug:literal, $seeds:literal;)*) => {$(
        #[test]
        fn $name() {
            find($bug, $seeds);
        }
    )*};
}

bugs! {
    a_commit_lsn_within_a_record, "commit-within-record", 40;
    a_flush_that_flushes_nothing, "flush-without-sync", 40;
    a_control_file_whose_name_is_not_durable, "control-name-not-durable", 40;
    a_torn_control_file, "control-in-place", 100;
    a_segment_whose_name_is_not_durable, "segment-name-not-durable", 100;
    uncommitted_wal_for_readers, "uncommitted-to-readers", 40;
    a_manifest_whose_name_is_not_durable, "manifest-name-not-durable", 40;
    a_torn_manifest, "manifest-in-place", 40;
    a_manifest_that_claims_too_much, "manifest-claims-too-much", 40;
    a_layer_that_is_not_flushed, "layer-not-flushed", 40;
    a_key_that_a_flush_loses, "flush-loses-a-key", 40;
    a_record_skipped_after_a_reconnection, "record-skipped-after-reconnection", 40;
    an_append_of_an_older_term, "older-term-accepted", 100;
    a_reply_before_the_flush, "reply-before-flush", 100;
    a_stale_page_after_a_truncation, "stale-page-after-truncation", 40;
    a_branch_that_sees_its_parent_go_on, "branch-beyond-its-point", 40;
    an_image_that_is_not_checked, "image-not-checked", 100;
}

/// The bugs that the model of the stores finds.
mod store {
    bugs! {
        a_branch_that_forgets_its_pin, "branch-forgets-its-pin", 40;
        a_cutoff_that_moves_back, "cutoff-moves-back", 40;
        a_read_below_the_cutoff, "read-below-the-cutoff", 40;
        a_lost_tombstone, "tombstone-lost", 40;
        a_copy_without_tombstones, "copy-loses-tombstones", 40;
        a_manifest_that_misses_a_file, "manifest-misses-a-file", 40;
        a_file_unlinked_before_the_manifest, "unlinked-before-the-manifest", 40;
        a_file_unlinked_under_a_reader, "unlinked-under-a-reader", 40;
        history_that_is_not_read, "history-not-read", 40;
        a_pinned_history_file_that_is_dropped, "history-file-ignores-pins", 40;
        compaction_that_ignores_pins, "compaction-ignores-pins", 40;
        a_dropped_table_collected_early, "dropped-table-collected-early", 40;
        an_image_over_a_gap, "image-over-a-gap", 40;
    }

    fn find(bug: &'static str, seeds: u64) {
        super::find_with(bug, seeds, |seed| ironpage_sim::store::run(seed, |_| {}).err());
    }
}

/// The bugs that the simulation with a bucket finds, each in the scenario that is about it.
mod bucket {
    use ironpage_sim::bucket::{Plan, Scenario, run};

    bugs! {
        a_detach_that_looks_like_a_deletion, "detach-looks-like-deletion", 40;
        an_empty_pageserver_that_claims_every_tenant, "empty-pageserver-claims-all", 40;
        a_commit_before_the_upload_of_its_import, "commit-before-the-import-is-uploaded", 40;
        a_change_that_only_one_disk_has, "change-acknowledged-from-one-disk", 40;
        an_inventory_of_a_deposed_pageserver, "inventory-not-fenced", 40;
        a_generation_confirmed_from_memory, "generation-from-memory", 40;
        a_deletion_without_a_check, "deletion-not-fenced", 40;
        an_owner_that_is_not_checked, "owner-not-checked", 40;
        no_grace_period, "no-grace-period", 40;
        a_trim_before_the_confirmation, "trim-before-confirmation", 40;
        a_recovery_from_an_incomplete_inventory, "incomplete-inventory-recovered", 100;
        a_recovery_that_accepts_a_loss_by_itself, "loss-accepted-silently", 40;
        an_unconfirmed_layer_that_is_evicted, "unconfirmed-layer-evicted", 40;
    }

    fn find(bug: &'static str, seeds: u64) {
        let scenario = match bug {
            "detach-looks-like-deletion" | "empty-pageserver-claims-all" => Scenario::Moves,
            "change-acknowledged-from-one-disk" | "inventory-not-fenced" | "generation-from-memory" | "deletion-not-fenced" => {
                Scenario::Rivals
            }
            "owner-not-checked" => Scenario::Restore,
            "trim-before-confirmation" => Scenario::Trim,
            "incomplete-inventory-recovered" => Scenario::Wipe,
            "loss-accepted-silently" => Scenario::Rot,
            _ => Scenario::Store,
        };
        super::find_with(bug, seeds, |seed| run(&Plan::of(scenario, seed), |_| {}).err());
    }
}

/// The bugs that the simulation with several cores finds.
mod cores {
    use ironpage_sim::cores::{Scenario, run};

    bugs! {
        a_value_for_the_wrong_core, "value-to-the-wrong-core", 10;
        a_term_that_reaches_a_core_late, "term-reaches-a-core-late", 10;
        a_cutoff_that_a_core_does_not_know, "cutoff-unknown-to-a-core", 10;
        a_file_unlinked_under_another_core, "unlinked-under-another-core", 10;
    }

    fn find(bug: &'static str, seeds: u64) {
        super::find_with(bug, seeds, |seed| run(Scenario::Cores, seed, |_| {}).err());
    }
}

/// `run` returns the failure of a seed.
fn find_with(bug: &'static str, seeds: u64, run: impl Fn(u64) -> Option<String>) {
    let found = with(bug, || (1..=seeds).find_map(|seed| Some((seed, run(seed)?))));
    let (seed, what) = found.unwrap_or_else(|| panic!("{bug} is not found in {seeds} seeds"));
    assert_eq!(run(seed), None, "seed {seed} fails without {bug} too");
    println!("{bug}: found by the {seed}. seed: {what}");
}

/// A forgotten vote shows only if the power fails soon after an election. An unchecked image shows only if a wrong
/// bit hits one that is read from a file. Random plans rarely have that, so it is added.
fn plan(bug: &str, seed: u64) -> Plan {
    let mut plan = Plan::new(seed);
    if bug == "control-name-not-durable" {
        for at in (0..plan.duration_ms - 400).step_by(500) {
            plan.faults.extend([(at, Fault::AnotherCompute), (at + 300, Fault::PowerCutOfAll { down_ms: 10 })]);
        }
        plan.faults.sort_by_key(|(at, _)| *at);
    }
    if bug == "image-not-checked" {
        let flipped = Fault::Disk { machine: PAGESERVER, trouble: DiskTrouble::FlippedReads, ms: 300 };
        plan.victim = Some(PAGESERVER);
        plan.faults = (500..plan.duration_ms).step_by(400).map(|at| (at, flipped.clone())).collect();
    }
    plan
}

/// Returns the first seed that finds the bug, and its failure.
fn first(bug: &'static str, seeds: u64) -> (u64, Failure) {
    let found = (1..=seeds).find_map(|seed| Some((seed, run(&plan(bug, seed), |_| {}).err()?)));
    found.unwrap_or_else(|| panic!("{bug} is not found in {seeds} seeds"))
}

fn with<T>(bug: &'static str, done: impl FnOnce() -> T) -> T {
    plant(Some(bug));
    ironpage_pageserver::planted::plant(Some(bug));
    let result = done();
    plant(None);
    ironpage_pageserver::planted::plant(None);
    result
}

fn find(bug: &'static str, seeds: u64) {
    let (seed, failure) = with(bug, || first(bug, seeds));
    assert!(run(&failure.plan, |_| {}).is_ok(), "seed {seed} fails without {bug} too");
    println!("{bug}: found by the {seed}. seed: {}", failure.what);
}

/// Most faults in a plan have nothing to do with the failure, so shrinking must remove some.
#[test]
fn what_finds_a_bug_is_shrunk() {
    let bug = "flush-without-sync";
    with(bug, || {
        let failing = (1..).filter_map(|seed| run(&Plan::new(seed), |_| {}).err());
        let failure = failing.into_iter().find(|failure| failure.plan.faults.len() >= 6);
        let failure = failure.unwrap_or_else(|| unreachable!("seeds do not end"));
        let least = shrink(failure.clone());
        println!("{bug}: {failure}... of which this is enough: {least}");
        assert!(least.plan.faults.len() < failure.plan.faults.len() / 2);
        let again = run(&least.plan, |_| {}).expect_err("what is left does not fail any more");
        assert_eq!(again.what, least.what);
    });
}
