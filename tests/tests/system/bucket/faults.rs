//! A store that forgets, fails and damages. The tenants keep no history, so that layers are written and objects deleted all the time.

use super::trimming::wait_trimmed;
use super::writer::{Writer, check_rows};
use super::{MINUTE, is_done, items, lose_and_restore, switch_wal, up_on, wait_confirmed, wait_for_problem};
use crate::amount;
use crate::collection::{LONG, Load, set_history};
use ironpage_tests::s3::{Deletions, Fault, Server, Verb};
use ironpage_tests::wait_until;
use std::time::Duration;

/// Waits for the store to carry out one more such request.
fn wait_for_request(store: &Server, verb: Verb, part: &str) {
    let count = || store.count(|request| is_done(request, verb, part));
    let before = count();
    wait_until(&format!("{verb:?} of {part}"), MINUTE, || count() > before);
}

fn has(keys: &[String], part: &str) -> bool {
    keys.iter().any(|key| key.contains(part))
}

#[test]
fn power_cuts_of_the_store_lose_no_commit_and_lost_objects_are_uploaded_again() {
    let (store, grace) = (Server::start(), Duration::from_secs(amount(2, 20)));
    let cluster = up_on(&store, "bucket-power-cuts", grace);
    let writer = Writer::start(&cluster, "main");

    // The segment must not be older than the grace period when the test first sees it.
    store.inject(Fault::Busy.rule().on(Verb::Put).keys_containing("/wal/"));
    let segment = switch_wal(&cluster);
    store.heal();
    let is_segment = |key: &String| key.ends_with(&segment);
    let is_there = || store.objects().keys().any(is_segment);
    wait_until("the store has the segment", MINUTE, is_there);
    let lost = store.power_cut(grace, Deletions::Undone);
    assert!(lost.iter().any(is_segment), "{lost:?}");
    wait_until("the segment is uploaded again", MINUTE, is_there);
    set_history(&cluster, "main", 0);
    wait_trimmed(&cluster, 0, "main", &segment);
    assert!(cluster.pageserver_counter("bucket_lost_objects") > 0);
    assert!(cluster.must(&["status"]).contains("the store has lost or damaged"));

    // The pageserver's disk is lost in the same power cut, so that nothing can be uploaded again.
    wait_until("the store forgets a manifest and an inventory, and keeps a later deletion", LONG, || {
        wait_for_request(&store, Verb::Put, "/manifests/");
        wait_for_request(&store, Verb::Delete, "tenants/");
        store.inject(Fault::Down);
        let lost = store.power_cut_of(grace, Deletions::Kept, |key| key.contains("/manifests/") || key.contains("/inventories/"));
        let has_both = has(&lost, "/manifests/") && has(&lost, "/inventories/");
        if !has_both {
            store.heal();
        }
        has_both
    });
    let pageserver = cluster.nth("pageserver", 0);
    cluster.kill(&pageserver);
    std::fs::remove_dir_all(pageserver.data_dir).unwrap();
    store.heal();
    cluster.start();

    for deletions in [Deletions::Kept, Deletions::Undone].into_iter().cycle().take(amount(1, 6)) {
        wait_until("the store forgets a layer", LONG, || {
            wait_for_request(&store, Verb::Put, "/layers/");
            has(&store.power_cut(grace, deletions), "/layers/")
        });
    }
    let written = writer.stop();
    wait_confirmed(&cluster);
    lose_and_restore(&cluster, &store);
    written.check(&cluster);
}

#[test]
fn commits_and_reads_continue_while_the_store_fails_and_uploads_catch_up() {
    let store = Server::start();
    store.inject(Fault::RejectsChecksums);
    let cluster = up_on(&store, "bucket-faults", Duration::from_secs(1));
    set_history(&cluster, "main", 0);
    let writer = Writer::start(&cluster, "main");

    store.inject(Fault::Down);
    wait_for_problem(&cluster, &store.endpoint());
    wait_until("status shows how far the bucket is behind", 10 * MINUTE, || {
        cluster.json(&["status"])["bucket"]["tenants"][0]["branches"][0]["lag_seconds"].as_u64() >= Some(amount(1, 120))
    });
    writer.wait_for_commits();
    cluster.must(&["branch", "create", "reader"]);
    cluster.must(&["endpoint", "start", "reader"]);
    check_rows(&cluster, "reader");
    cluster.must(&["endpoint", "stop", "reader"]);
    store.heal();
    store.inject(Fault::RejectsChecksums);

    let hits = |fault| store.count(|request| request.faults.contains(&fault));
    let (kinds, rounds) = (["/wal/", "/inventories/", "/manifests/", "/layers/"], amount(1, 4));
    // A late write holds its task up until the request times out, and the last three kinds share a task.
    let late = &kinds[..amount(2, 4)];
    for round in 1..=rounds {
        let lost = cluster.pageserver_counter("bucket_lost_objects");
        kinds.iter().for_each(|part| store.inject(Fault::FlipAtRest.rule().keys_containing(part).times(1)));
        wait_until("the store has damaged an object of each kind", MINUTE, || hits(Fault::FlipAtRest) == round * kinds.len());
        wait_until("the pageserver notices the damage", MINUTE, || cluster.pageserver_counter("bucket_lost_objects") > lost);

        late.iter().for_each(|part| store.inject(Fault::Late.rule().on(Verb::Put).keys_containing(part).times(1)));
        store.inject(Fault::Late.rule().on(Verb::Delete).times(1));
        switch_wal(&cluster);
        wait_until("the store holds writes and a deletion back", MINUTE, || hits(Fault::Late) == round * (late.len() + 1));

        let slow = Fault::Slow(Duration::from_millis(amount(500, 5000)));
        for fault in [slow, Fault::Busy, Fault::Conflict, Fault::ResetMidBody, Fault::LostAnswer, Fault::FlipInTransit] {
            for verb in [Verb::Put, Verb::Get] {
                store.inject(fault.rule().on(verb).keys_containing("tenants/").times(2));
            }
            wait_until(&format!("{fault:?} hits writes and reads"), MINUTE, || hits(fault) == round * 4);
            writer.wait_for_commits();
        }
    }
    let written = writer.stop();
    wait_confirmed(&cluster);
    wait_until("status reports no problem", MINUTE, || cluster.ironpage(&["status", "--check"]).status.success());
    assert_eq!(store.count(|request| request.had_checksum && request.key.starts_with("tenants/")), 0);

    assert_eq!(store.execute_late_writes(), rounds * (late.len() + 1));
    for fault in [Fault::Busy, Fault::ResetMidBody, Fault::FlipInTransit] {
        store.inject(fault.rule().on(Verb::Get).keys_containing("tenants/").one_in(20));
    }
    lose_and_restore(&cluster, &store);
    written.check(&cluster);
}

#[test]
fn the_status_reports_a_store_that_does_not_answer_although_nothing_is_written() {
    let store = Server::start();
    let cluster = up_on(&store, "bucket-frozen", Duration::from_secs(1));
    cluster.must(&["endpoint", "stop", "main"]);
    wait_confirmed(&cluster);
    store.inject(Fault::Silent);
    wait_for_problem(&cluster, "the heartbeat has waited");
    store.heal();
    wait_until("the status is good again", 2 * MINUTE, || cluster.ironpage(&["status", "--check"]).status.success());
}

#[test]
fn a_branch_is_behind_while_the_bucket_lacks_the_wal_of_its_ancestor() {
    let store = Server::start();
    let cluster = up_on(&store, "bucket-ancestor", Duration::from_secs(1));
    wait_confirmed(&cluster);
    store.inject(Fault::Busy.rule().on(Verb::Put).keys_containing("/wal/"));
    cluster.sql("create table t as select generate_series(1, 20000)");
    cluster.must(&["branch", "create", "child"]);
    let child = || {
        let status = cluster.json(&["status"]);
        items(&status["bucket"]["tenants"][0]["branches"]).iter().find(|branch| branch["name"] == "child").unwrap().clone()
    };
    wait_until("the child is behind", MINUTE, || child()["lag_seconds"].as_u64() >= Some(3));
    store.heal();
    wait_confirmed(&cluster);
    assert_eq!(child()["lag_seconds"], 0);
}

#[test]
fn a_recovery_that_begins_again_says_why() {
    let store = Server::start();
    let cluster = up_on(&store, "bucket-recovery-again", Duration::from_secs(1));
    cluster.sql("create table t as select 1 i");
    wait_confirmed(&cluster);
    let pageserver = cluster.nth("pageserver", 0);
    let mut command = cluster.command_of(&pageserver);
    cluster.kill(&pageserver);
    std::fs::remove_dir_all(&pageserver.data_dir).unwrap();
    store.inject(Fault::Busy.rule().on(Verb::Get).keys_containing("/manifests/"));
    let _pageserver = Load(command.spawn().unwrap());
    let announcement = || std::fs::read_to_string(pageserver.data_dir.join("recovering")).unwrap_or_default();
    wait_until("it says why", 2 * MINUTE, || announcement().contains("The last attempt has failed"));
    store.heal();
    wait_until("it has recovered", MINUTE, || cluster.ironpage(&["branch", "list"]).status.success());
}
