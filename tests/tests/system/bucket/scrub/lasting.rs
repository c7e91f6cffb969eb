//! Damage that cannot be repaired yet.

use super::*;
use crate::bad_input::wait_logged;
use crate::branch_starts::start_again;
use crate::bucket::trimming::{wait_trimmed, write_until_trimmed};
use crate::bucket::wait_for_problem;
use crate::collection::Load;

#[test]
fn a_safekeeper_does_not_leave_unless_another_one_has_each_segment_intact() {
    let cluster = Cluster::prepare("scrub-replace");
    up(&cluster, &["--bucket-grace", "0"]);
    let (expected, closed) = (load(&cluster, 500), switch_wal(&cluster));
    cluster.wait_safekeepers_level(MINUTE);
    wait_confirmed(&cluster);
    let segment = |number| files_in(&cluster.nth("safekeeper", number).data_dir).into_iter().find(|file| file.ends_with(&closed));
    let copies = [0, 1, 2].map(|number| segment(number).unwrap());
    let good = fs::read(&copies[0]).unwrap();
    let offset = good.iter().rposition(|byte| *byte != 0).unwrap() as u64 - 1000;
    copies.iter().for_each(|file| invert(file, offset));
    let refusal = || exits(1, cluster.command(&["safekeeper", "replace", "1"])).concat();
    scrub(&cluster, 1);
    assert_says(&refusal(), &format!("no running safekeeper has a good copy of WAL segment {closed} of branch 'main'"));

    // The others cannot write their repairs.
    let obstacles = [1, 2].map(|number| copies[number].with_extension("new"));
    obstacles.iter().for_each(|dir| fs::create_dir(dir).unwrap());
    invert(&copies[0], offset);
    scrub(&cluster, 1);
    assert_says(&refusal(), &format!("it has the only good copy of WAL segment {closed}"));
    assert!(!cluster.must(&["safekeeper", "list"]).contains("safekeeper-4"));

    fs::remove_dir(&obstacles[0]).unwrap();
    assert_says(&scrub(&cluster, 1), "1 file remains damaged");
    cluster.must(&["safekeeper", "replace", "3"]);
    assert_clean(&cluster);
    assert!(fs::read(&copies[1]).unwrap() == good);
    assert_eq!(cluster.sql(ALL_ROWS), expected);
}

#[test]
fn status_says_that_a_lost_layer_holds_up_uploads_and_trimming() {
    let store = Server::start();
    let cluster = up_on(&store, "scrub-held-up", Duration::ZERO);
    cluster.must(&["tenant", "create", "other"]);
    wait_confirmed(&cluster);
    let main = cluster.branch("main").id;
    let (file, key) = layers(&cluster, &store).into_iter().find(|(_, key)| !key.contains(&*main)).unwrap();
    let good = store.get(&key).unwrap();
    for length in [Some(4096), None] {
        store.delete(&key);
        length.map_or_else(|| fs::remove_file(&file), |length| fs::write(&file, &good[..length])).unwrap();
        // A failed request makes a listing due.
        store.inject(Fault::Busy.rule().times(2));
        wait_for_problem(&cluster, "the safekeepers keep all its new WAL");
        let said = cluster.must(&["status"]);
        [&key, "tenant 'other'", "back from a copy, and run `ironpage scrub`"].iter().for_each(|it| assert_says(&said, it));
        store.put(&key, good.clone());
        scrub(&cluster, 0);
        wait_until("no problem is left", MINUTE, || cluster.ironpage(&["status", "--check"]).status.success());
    }
}

#[test]
fn a_branch_whose_layers_have_no_good_copy_does_not_keep_the_pageserver_from_starting() {
    let store = Server::start();
    let cluster = up_on(&store, "scrub-start", Duration::ZERO);
    cluster.must(&["tenant", "create", "other"]);
    cluster.must(&["endpoint", "start", "other", "--tenant", "other", "--branch", "main"]);
    cluster.sql_on("other", "create table acked as select 1");
    cluster.must(&["endpoint", "stop", "other"]);
    let (expected, main) = (load(&cluster, 10), cluster.branch("main").id);
    wait_confirmed(&cluster);
    cluster.must(&["down"]);
    let damage = |(file, key): (PathBuf, String)| {
        let good = store.get(&key).unwrap();
        let bad: Vec<u8> = good.iter().enumerate().map(|(at, byte)| if at < 4096 { *byte } else { !byte }).collect();
        fs::write(&file, &bad).unwrap();
        store.put(&key, bad);
        (key, good)
    };
    let objects: Vec<_> = layers(&cluster, &store).into_iter().filter(|(_, key)| !key.contains(&*main)).map(damage).collect();

    // The first start does not learn that the objects are damaged too.
    store.inject(Fault::Down);
    cluster.ironpage(&["up", "--detach", "--no-restart"]);
    cluster.must(&["tenant", "list"]);
    store.heal();
    cluster.must(&["down"]);
    cluster.start();
    assert_eq!(cluster.sql(ALL_ROWS), expected);
    assert_says(&cluster.must_fail(1, &["endpoint", "start", "other"]), ".layer");
    cluster.must_fail(1, &["status", "--check"]);
    let said = scrub(&cluster, 1);
    for (key, good) in objects {
        assert_says(&said, &key);
        store.put(&key, good);
    }
    scrub(&cluster, 0);
    cluster.must(&["endpoint", "start", "other"]);
    assert_eq!(cluster.sql_on("other", "table acked"), "1");
    wait_until("no problem is left", MINUTE, || cluster.ironpage(&["status", "--check"]).status.success());
}

#[test]
fn a_lost_segment_stays_a_finding_when_a_listing_notices_it_too() {
    let store = Server::start();
    let cluster = up_on(&store, "scrub-hole", Duration::ZERO);
    let early = flush_early(&cluster);
    let segment = write_until_trimmed(&cluster, "main");
    wait_trimmed(&cluster, 2, "main", &segment);
    drop(early);
    cluster.start();
    scrub(&cluster, 0);
    let key = store.objects().into_keys().find(|key| key.ends_with(&segment)).unwrap();
    let good = store.get(&key).unwrap();
    store.delete(&key);
    assert_says(&scrub(&cluster, 1), &key);
    // Now the pageserver cannot learn that the segment is trimmed. A failed request makes a listing due.
    (0..3).for_each(|number| cluster.kill(&cluster.nth("safekeeper", number)));
    store.inject(Fault::Busy.rule().times(2));
    wait_logged(&cluster.nth("pageserver", 0), &["the store has lost or cut 1 objects"]);
    assert_says(&scrub(&cluster, 1), &format!("{key} is missing"));
    store.put(&key, good);
    cluster.start();
    scrub(&cluster, 0);
}

#[test]
fn a_file_is_not_evicted_while_its_object_waits_for_a_repair() {
    let store = Server::start();
    let cluster = up_on(&store, "scrub-evicted", Duration::ZERO);
    let query = "select count(*), sum(hashtext(prosrc)) from pg_proc";
    let expected = cluster.sql(query);
    cluster.must(&["tenant", "create", "other"]);
    wait_confirmed(&cluster);
    let main = cluster.branch("main").id;
    let (own, others): (Vec<_>, Vec<_>) = layers(&cluster, &store).into_iter().partition(|(_, key)| key.contains(&*main));
    let (file, key) = own.iter().max_by_key(|(file, _)| file.metadata().unwrap().len()).unwrap();
    let good = invert_object(&store, key, 4096);
    store.inject(Fault::WebPage(403).rule().on(Verb::Put).keys_containing(key));
    assert_says(&scrub(&cluster, 1), "The pageserver's file is intact, but its upload fails");
    cluster.must(&["down"]);

    up(&cluster, &["--max-layer-size", "1MiB"]);
    wait_until("the other tenant's files are evicted", MINUTE, || others.iter().any(|(file, _)| !file.exists()));
    scrub(&cluster, 1);
    assert!(good.len() > 1 << 20 && fs::read(file).unwrap() == good);
    store.heal();
    wait_until("the object is repaired, and its file evicted", 2 * MINUTE, || !file.exists());
    assert!(store.get(key) == Some(good));
    cluster.set_and_restart(&[]);
    assert_eq!(cluster.sql(query), expected);
}

/// Damages a record of `main` on all safekeepers, and kills the pageserver, which has it only in memory. A child reads it too.
/// Returns the rows, the segment's name, its copies and the record's offset.
fn damage_unflushed_wal(cluster: &Cluster) -> (String, String, [PathBuf; 3], usize) {
    let (expected, closed) = (load(cluster, 500), switch_wal(cluster));
    cluster.wait_safekeepers_level(MINUTE);
    cluster.must(&["branch", "create", "child"]);
    cluster.must(&["endpoint", "start", "child"]);
    cluster.sql_on("child", "create table own()");
    cluster.must(&["endpoint", "stop", "child"]);
    cluster.must(&["endpoint", "stop", "main"]);
    wait_confirmed(cluster);
    let segment = |number| files_in(&cluster.nth("safekeeper", number).data_dir).into_iter().find(|file| file.ends_with(&closed));
    let copies = [0, 1, 2].map(|number| segment(number).unwrap());
    let offset = fs::read(&copies[0]).unwrap().iter().rposition(|byte| *byte != 0).unwrap() - 1000;
    cluster.kill(&cluster.nth("pageserver", 0));
    copies.iter().for_each(|file| invert(file, offset as u64));
    (expected, closed, copies, offset)
}

fn assert_rows_of_both(cluster: &Cluster, expected: &str) {
    for name in ["main", "child"] {
        cluster.must(&["endpoint", "start", name]);
        assert_eq!(cluster.sql_on(name, ALL_ROWS), expected);
    }
}

#[test]
fn ingest_gets_past_wal_that_is_damaged_on_every_safekeeper() {
    let store = Server::start();
    let cluster = up_on(&store, "scrub-ingest", Duration::ZERO);
    let pageserver = cluster.nth("pageserver", 0);
    let mut command = cluster.command_of(&pageserver);
    let (expected, ..) = damage_unflushed_wal(&cluster);
    let _again = Load(start_again(&mut command, &pageserver));
    assert_rows_of_both(&cluster, &expected);
    wait_logged(&pageserver, &["is damaged on every safekeeper, and was read from the bucket"]);
}

#[test]
fn ingest_stops_without_a_good_copy_and_goes_on_once_there_is_one() {
    let store = Server::start();
    let cluster = up_on(&store, "scrub-ingest-stops", Duration::ZERO);
    let pageserver = cluster.nth("pageserver", 0);
    let mut command = cluster.command_of(&pageserver);
    let (expected, closed, copies, offset) = damage_unflushed_wal(&cluster);
    invert_object(&store, &newest(&store, &closed), offset);
    let _again = Load(start_again(&mut command, &pageserver));
    wait_logged(&pageserver, &["ingest stopped at"]);
    cluster.must_fail(1, &["endpoint", "start", "child"]);
    invert(&copies[1], offset as u64);
    let resumed = || fs::read_to_string(&pageserver.log).unwrap().matches("it has found an intact copy of the WAL").count();
    wait_until("the branch and its child go on", MINUTE, || resumed() == 2);
    assert_rows_of_both(&cluster, &expected);
}

#[test]
fn a_segment_is_uploaded_although_each_safekeeper_has_damage_in_another_place() {
    let store = Server::start();
    let cluster = up_on(&store, "scrub-majority", Duration::ZERO);
    switch_wal(&cluster);
    wait_confirmed(&cluster);
    store.inject(Fault::Down);
    let (expected, name) = (load(&cluster, 500), switch_wal(&cluster));
    cluster.sql("create table later ()");
    cluster.wait_safekeepers_level(MINUTE);
    let files = [0, 1, 2]
        .map(|number| files_in(&cluster.nth("safekeeper", number).data_dir).into_iter().find(|it| it.ends_with(&name)).unwrap());
    let good = fs::read(&files[0]).unwrap();
    files.iter().zip([20_000, 40_000, 60_000]).for_each(|(file, offset)| invert(file, offset));
    store.heal();
    wait_confirmed(&cluster);
    let key = store.objects().into_keys().find(|key| key.ends_with(&name)).unwrap();
    assert!(store.get(&key).unwrap() == good);
    super::super::lose_and_restore(&cluster, &store);
    assert_eq!(cluster.sql(ALL_ROWS), expected);
}

#[test]
fn an_intact_object_is_not_blamed_for_damage_in_the_next_segment_of_the_safekeepers() {
    let store = Server::start();
    let cluster = up_on(&store, "scrub-neighbour", Duration::ZERO);
    cluster.sql("select pg_logical_emit_message(true, 'test', repeat('longer than a segment', 800000))");
    let closed = switch_wal(&cluster);
    cluster.must(&["endpoint", "stop", "main"]);
    wait_confirmed(&cluster);
    cluster.wait_safekeepers_level(MINUTE);
    let segment = |number| files_in(&cluster.nth("safekeeper", number).data_dir).into_iter().find(|file| file.ends_with(&closed));
    (0..3).for_each(|number| invert(&segment(number).unwrap(), 4096));
    // Only the pageserver checks, so the safekeepers stay damaged.
    cluster.http("POST", "/v1/scrub", "");
    let of_bucket = || {
        let all: serde_json::Value = serde_json::from_str(&cluster.http("GET", "/v1/scrub", "").body).unwrap();
        items(&all["scrubs"]).iter().find(|scrub| scrub["area"] == "bucket").unwrap().clone()
    };
    wait_until("the pass ends", MINUTE, || of_bucket()["last"]["is_ordered"] == true);
    assert_eq!(of_bucket()["findings"], serde_json::json!([]));
}

#[test]
fn commits_whose_wal_has_no_good_copy_are_flushed_and_survive_a_restart() {
    let store = Server::start();
    let cluster = up_on(&store, "scrub-flush", Duration::ZERO);
    let (expected, closed) = (load(&cluster, 500), switch_wal(&cluster));
    cluster.wait_safekeepers_level(MINUTE);
    wait_confirmed(&cluster);
    let segment = |number| files_in(&cluster.nth("safekeeper", number).data_dir).into_iter().find(|file| file.ends_with(&closed));
    let copies = [0, 1, 2].map(|number| segment(number).unwrap());
    let offset = fs::read(&copies[0]).unwrap().iter().rposition(|byte| *byte != 0).unwrap() - 100_000;
    copies.iter().for_each(|file| invert(file, offset as u64));
    invert_object(&store, &store.objects().into_keys().find(|key| key.ends_with(&closed)).unwrap(), offset);
    scrub(&cluster, 1);
    cluster.kill(&cluster.nth("pageserver", 0));
    cluster.must(&["down"]);
    cluster.start();
    assert_eq!(cluster.sql(ALL_ROWS), expected);
}
