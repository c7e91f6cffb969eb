//! Runs clusters with a bucket: a few seeds of each scenario, and seeds that once found something.

use ironpage_sim::bucket::{Outcome, Plan, Scenario, run};
use ironpage_sim::tally::Tally;

fn outcome(scenario: Scenario, seed: u64) -> Outcome {
    outcome_of(&Plan::of(scenario, seed))
}

/// For seeds that were chosen without scrubs in the background, which would change their schedules.
fn without_scrubs(scenario: Scenario, seed: u64) -> Outcome {
    outcome_of(&Plan { scrub_period_ms: None, ..Plan::of(scenario, seed) })
}

fn outcome_of(plan: &Plan) -> Outcome {
    run(plan, |_| {}).unwrap_or_else(|failure| panic!("{failure}"))
}

#[test]
fn every_fault_and_every_event_occurs_and_nothing_is_lost() {
    use Scenario::*;
    let mut tally = Tally::default();
    for (scenario, seeds) in [
        (Store, 8),
        (Minutes, 1),
        (Wipe, 8),
        (Hour, 1),
        (Restore, 8),
        (Rivals, 12),
        (Trim, 4),
        (Members, 8),
        (Rot, 24),
        (Journal, 11),
        (Moves, 12),
        (Scrub, 10),
    ] {
        (1..=seeds).for_each(|seed| tally.merge(&outcome(scenario, seed).tally));
    }
    println!("{tally}");
    assert!(tally.never().is_empty(), "these never came: {:?}", tally.never());
}

#[test]
fn an_encrypted_bucket_loses_nothing_through_rotations_and_its_conversion() {
    use Scenario::*;
    let seeds = if std::env::var_os("IRONPAGE_SOAK").is_some() { 40 } else { 4 };
    let plans =
        [Store, Wipe, Restore, Rivals, Rot, Moves].into_iter().flat_map(|it| (1..=seeds).map(move |seed| Plan::of(it, seed)));
    let failures = Vec::from_iter(plans.filter_map(|plan| run(&plan.encrypted(), |_| {}).err()));
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn a_replaced_cluster_deletes_no_keyring() {
    outcome_of(&Plan::of(Scenario::Restore, 1799040998547451).encrypted());
}

#[test]
fn a_scrub_repairs_what_has_a_good_copy_and_only_reports_the_rest() {
    let mut tally = Tally::default();
    (1..=5).for_each(|seed| tally.merge(&outcome(Scenario::Scrub, seed).tally));
    for event in ["layers_put_back_after_both_copies_were_damaged", "reads_from_remote_layers"] {
        assert!(tally.of(event) > 0, "no {event}");
    }
}

#[test]
fn a_scrub_waits_for_the_upload_of_an_object_whose_loss_a_listing_has_found() {
    outcome(Scenario::Scrub, 1798951648590898);
}

#[test]
fn scrubs_in_the_background_break_nothing_and_raise_no_false_alarm() {
    use Scenario::*;
    for scenario in [Store, Wipe, Restore, Rivals, Rot, Moves] {
        let plans = (1..).map(|seed| Plan::of(scenario, seed));
        for plan in plans.filter(|plan| plan.scrub_period_ms.is_some() && !plan.fills_segment).take(2) {
            assert!(outcome_of(&plan).tally.of("scrub_passes_in_the_background") > 0, "no pass in {plan:?}");
        }
    }
}

#[test]
fn a_lost_branch_of_a_deleted_ancestor_does_not_block_the_recovery() {
    for seed in [1798378343913525, 1798378343913542] {
        without_scrubs(Scenario::Rot, seed);
    }
}

#[test]
fn an_earlier_manifest_keeps_a_base_that_was_deleted_since() {
    without_scrubs(Scenario::Rot, 1798379232246147);
}

#[test]
fn a_recovery_says_that_the_complete_inventories_are_gone() {
    without_scrubs(Scenario::Rot, 1798378343913655);
}

#[test]
fn a_recovery_without_a_complete_inventory_names_the_damage_of_earlier_ones() {
    without_scrubs(Scenario::Rot, 1798380253215261);
}

#[test]
fn a_long_list_of_lost_objects_names_the_folders_of_all() {
    without_scrubs(Scenario::Rot, 17);
}

#[test]
fn a_journal_that_has_lost_a_branch_deletes_nothing_from_the_bucket() {
    // Any change of the schedule changes which seeds reach these faults.
    let mut missing = vec!["journals_removed_with_the_manifests", "older_journals_put_back"];
    for seed in 1..=40 {
        let tally = without_scrubs(Scenario::Journal, seed).tally;
        missing.retain(|fault| tally.of(fault) == 0 || tally.of("journals_found_outdated_by_a_claim") == 0);
        if missing.is_empty() {
            return;
        }
    }
    panic!("no claim has found a journal outdated after {missing:?}");
}

#[test]
fn a_journal_that_has_lost_the_first_start_of_a_branch_does_not_stop_its_uploads() {
    without_scrubs(Scenario::Journal, 12);
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for scenario in [Scenario::Restore, Scenario::Rivals, Scenario::Members, Scenario::Moves] {
        let [first, again, other] = [1, 1, 2].map(|seed| outcome(scenario, seed));
        assert_eq!(first, again);
        assert_ne!(first.trace, other.trace);
    }
}
