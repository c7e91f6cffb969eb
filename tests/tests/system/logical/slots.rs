//! Slots belong to their branch, and the storage keeps their WAL.

use super::{MINUTE, Receiver, crash, inserted, prepare, slots_on, up};
use crate::bucket::{assert_says, exits, items, up_on};
use crate::collection::files_in;
use ironpage_tests::s3::Server;
use ironpage_tests::{Cluster, wait_until};
use serde_json::Value;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A byte of a segment that a checksum covers. Later ones may be padding, because CHECKPOINT_REDO has only 30 bytes.
const IN_FIRST_RECORD: usize = 44;

fn restart(cluster: &Cluster) {
    cluster.set_and_restart(&[]);
}

/// Inserts a row, and finishes its WAL segment.
fn fill_segment(cluster: &Cluster, id: u32) -> String {
    cluster.sql(&format!("insert into t values ({id})"));
    cluster.sql("select pg_walfile_name(pg_switch_wal())")
}

/// The slots that `status` shows for a branch of tenant main.
fn shown(cluster: &Cluster, branch: &str) -> Vec<Value> {
    let status = cluster.json(&["status"]);
    items(&items(&status["branches"]).iter().find(|it| it["name"] == branch).unwrap()["slots"]).to_vec()
}

fn has_file(dir: &Path, name: &str) -> bool {
    files_in(dir).iter().any(|file| file.ends_with(name))
}

#[test]
fn a_slot_survives_a_stop_without_repeats_and_a_crash_without_gaps_and_status_is_current_after_up() {
    let cluster = up("slot-survives");
    let mut temporary = cluster.session();
    temporary.must("select pg_create_logical_replication_slot('temporary', 'test_decoding', true)");
    cluster.sql("select pg_copy_logical_replication_slot('s', 'copied'), pg_copy_logical_replication_slot('s', 'dropped')");
    cluster.sql("select pg_drop_replication_slot('dropped')");
    fill_segment(&cluster, 1);
    cluster.sql("insert into t values (2)");
    crash(&cluster);
    assert_eq!((slots_on(&cluster, "main"), inserted(&cluster)), ("copied s".into(), "1 2".into()));

    let receiver = Receiver::of(&cluster, "copied");
    cluster.sql("insert into t values (3)");
    let end = cluster.sql("select pg_current_wal_flush_lsn()");
    let confirmed = format!("select confirmed_flush_lsn >= '{end}' from pg_replication_slots where slot_name = 'copied'");
    wait_until("the receiver confirms", MINUTE, || cluster.sql(&confirmed) == "t");
    restart(&cluster);
    assert_eq!((cluster.sql(&confirmed), inserted(&cluster)), ("t".into(), "3".into()));
    cluster.sql("insert into t values (4)");
    receiver.wait_for("id[integer]:4");
    assert_eq!(receiver.text().matches("INSERT").count(), 4);

    drop(receiver);
    cluster.sql("select pg_drop_replication_slot('s')");
    cluster.must(&["down"]);
    cluster.start();
    let shown = Vec::from_iter(shown(&cluster, "main").iter().map(|slot| slot["name"].clone()));
    assert_eq!(shown, ["copied"]);
}

/// Moves slot `s` to a `restart_lsn` among running transactions. It has yet to give the rows 6 and 5.
fn among_transactions(name: &str) -> Cluster {
    let cluster = up(name);
    let mut sessions = [cluster.session(), cluster.session()];
    let restart_lsn = || cluster.sql("select restart_lsn from pg_replication_slots where slot_name = 's'");
    let first = restart_lsn();
    sessions.iter_mut().for_each(|session| _ = session.must("begin"));
    for id in 1..=6 {
        sessions[id % 2].must(&format!("commit; begin; insert into t values ({id})"));
        cluster.sql("checkpoint");
        inserted(&cluster);
    }
    assert_ne!(restart_lsn(), first);
    sessions.iter_mut().for_each(|session| _ = session.must("commit"));
    cluster
}

fn snapshots(cluster: &Cluster) -> Vec<PathBuf> {
    files_in(&Path::new(&cluster.sql("show data_directory")).join("pg_logical/snapshots"))
}

/// Without its snapshot, decoding would begin at the next moment without transactions, and skip the commits before that.
#[test]
fn a_slot_that_restarts_among_running_transactions_loses_none_of_them() {
    let cluster = among_transactions("slot-snapshot");
    crash(&cluster);
    assert!(inserted(&cluster).ends_with("6 5"));
}

#[test]
fn a_damaged_snapshot_does_not_reach_the_branch_and_a_missing_one_causes_no_gap() {
    let cluster = among_transactions("slot-lost-snapshot");
    for file in snapshots(&cluster) {
        File::options().write(true).open(file).unwrap().write_all_at(b"damaged!", 40).unwrap();
    }
    restart(&cluster);
    let peek = "select string_agg(data, ' ') from pg_logical_slot_peek_changes('s', null, null)";
    assert_says(&cluster.sql(peek), "id[integer]:5");

    snapshots(&cluster).iter().for_each(|file| std::fs::remove_file(file).unwrap());
    assert_says(&cluster.try_sql(peek).unwrap_err(), "would skip changes");
    cluster.sql("select pg_drop_replication_slot('s'); select pg_create_logical_replication_slot('s', 'test_decoding')");
    cluster.sql("insert into t values (7)");
    assert_eq!(inserted(&cluster), "7");
}

#[test]
fn a_slot_decodes_earlier_changes_after_its_catalogs_were_rewritten_and_mappings_go_once_it_has_passed_them() {
    let cluster = up("slot-rewrite");
    cluster
        .sql("begin; insert into t values (1); alter table t add a text; insert into t values (2); alter table t drop a; commit");
    ["pg_class", "pg_attribute", "pg_class"].iter().for_each(|catalog| _ = cluster.sql(&format!("vacuum full {catalog}")));
    cluster.sql("insert into t values (3)");
    let mappings = || cluster.sql("select count(*) from pg_ls_logicalmapdir()");
    let before = mappings();
    crash(&cluster);
    assert_eq!((mappings(), inserted(&cluster)), (before, "1 2 3".into()));

    // The note of a start names the files that the branch has and the endpoint does not use.
    let has_unused = || cluster.sql("select position('/map-' in pg_read_binary_file('ironpage.files')) > 0");
    cluster.sql("select pg_drop_replication_slot('s'); checkpoint");
    restart(&cluster);
    assert_eq!((mappings(), has_unused()), ("0".into(), "f".into()));

    // From here on, only shutdown checkpoints find mappings to remove.
    let restart_lsn = "select restart_lsn from pg_replication_slots where slot_name = 's'";
    for (slot, id) in [("earlier", 4), ("s", 5)] {
        cluster.sql(&format!("select pg_create_logical_replication_slot('{slot}', 'test_decoding')"));
        cluster.sql(&format!("alter table t add c{id} text; insert into t values ({id})"));
        cluster.sql("vacuum full pg_attribute");
    }
    cluster.sql("select pg_drop_replication_slot('earlier')");
    let lsn = "replace(split_part(name, '-', 4), '_', '/')::pg_lsn";
    let needed = cluster.sql(&format!("select count(*) from pg_ls_logicalmapdir() where {lsn} >= ({restart_lsn})"));
    assert!(needed != "0" && needed != mappings());
    restart(&cluster);
    assert_eq!((mappings(), inserted(&cluster)), (needed, "5".into()));

    cluster.sql("select pg_drop_replication_slot('s')");
    cluster.set_and_restart(&[("wal_level", "replica")]);
    assert_eq!(mappings(), "0");
    assert_eq!(has_unused(), "t");
    restart(&cluster);
    assert_eq!((mappings(), has_unused()), ("0".into(), "f".into()));
}

#[test]
fn new_reset_restored_and_exported_branches_have_no_slots() {
    let cluster = up("slot-branches");
    cluster.sql("insert into t values (1)");
    let point = cluster.sql("select pg_current_wal_flush_lsn()");
    cluster.must(&["branch", "create", "dev"]);
    cluster.must(&["endpoint", "start", "dev"]);
    assert_eq!(slots_on(&cluster, "dev"), "");
    cluster.sql_on("dev", "select pg_create_logical_replication_slot('s', 'pgoutput')");
    wait_until("status shows both", MINUTE, || [shown(&cluster, "main").len(), shown(&cluster, "dev").len()] == [1, 1]);
    // The branch removes the inherited file at this stop, and must keep its own.
    ["stop", "start"].iter().for_each(|verb| _ = cluster.must(&["endpoint", verb, "dev"]));
    assert_eq!(cluster.sql_on("dev", "select plugin from pg_replication_slots where slot_name = 's'"), "pgoutput");
    let warns = |arguments: &[&str]| assert_says(&exits(0, cluster.command(arguments))[1], "replication slot s is gone");
    warns(&["branch", "reset", "dev"]);
    assert_eq!(slots_on(&cluster, "dev"), "");

    cluster.must(&["endpoint", "start", "past", "--branch", "main", "--at", &point]);
    assert_eq!(slots_on(&cluster, "past"), "");
    let export = ironpage_tests::Stock::scratch("slot-export").join("data");
    cluster.must(&["export", "main", export.to_str().unwrap()]);
    assert!(!files_in(&export).iter().any(|file| file.ends_with("slot-s") || file.ends_with("state")));
    std::fs::remove_dir_all(export.parent().unwrap()).unwrap();

    assert_eq!(inserted(&cluster), "1");
    warns(&["branch", "restore", "main", "--at", &point]);
    assert_eq!(slots_on(&cluster, "main"), "");
}

#[test]
fn the_bucket_keeps_the_wal_of_a_slot_up_to_the_limit_that_status_shows() {
    let store = Server::start();
    let cluster = up_on(&store, "slot-bucket", Duration::from_secs(1));
    cluster.must(&["tenant", "set", "main", "--history", "0"]);
    prepare(&cluster, &[("max_wal_size", "32MB"), ("min_wal_size", "32MB"), ("ironpage.max_slot_wal_size", "256MB")]);
    let segments = Vec::from_iter((1..=6).map(|id| fill_segment(&cluster, id)));
    cluster.sql("checkpoint");
    let is_archived = |segment: &str| store.objects().keys().any(|key| key.ends_with(segment));
    let holders = [cluster.process("postgres", "main").data_dir, cluster.nth("safekeeper", 0).data_dir];
    wait_until("only the bucket has the WAL", MINUTE, || !holders.iter().any(|dir| has_file(dir, &segments[1])));
    let slot = shown(&cluster, "main").remove(0);
    assert!(slot["wal_bytes"].as_u64() > Some(64 << 20) && slot["limit_bytes"] == 256 << 20, "{slot}");
    assert_says(&cluster.must(&["status"]), "256.0 MiB ok");

    cluster.kill(&cluster.nth("pageserver", 0));
    std::fs::remove_dir_all(cluster.dir.join("pageserver-1")).unwrap();
    cluster.start();
    wait_until("the new pageserver knows the slot", MINUTE, || shown(&cluster, "main").len() == 1);
    assert_eq!(inserted(&cluster), "1 2 3 4 5 6");
    wait_until("the WAL is deleted", 2 * MINUTE, || {
        cluster.sql("checkpoint");
        inserted(&cluster);
        !is_archived(&segments[1])
    });

    cluster.sql("alter system set ironpage.max_slot_wal_size = '16MB'");
    cluster.sql("select pg_reload_conf()");
    let later = Vec::from_iter((7..=10).map(|id| fill_segment(&cluster, id)));
    wait_until("status says that it is lost", MINUTE, || shown(&cluster, "main")[0]["is_lost"] == true);
    crash(&cluster);
    assert_eq!(cluster.sql("select wal_status from pg_replication_slots where slot_name = 's'"), "lost");
    assert_says(&cluster.try_sql("select pg_logical_slot_get_changes('s', null, null)").unwrap_err(), "can no longer");
    wait_until("its WAL is deleted", 2 * MINUTE, || !has_file(&holders[1], &later[1]) && !is_archived(&later[1]));
}

#[test]
fn a_slot_reads_old_wal_from_another_copy_if_one_is_damaged() {
    let cluster = up("slot-damage");
    fill_segment(&cluster, 1);
    let segment = fill_segment(&cluster, 2);
    cluster.sql("insert into t values (3)");
    cluster.wait_safekeepers_level(MINUTE);
    restart(&cluster);
    for number in 0..2 {
        let file =
            files_in(&cluster.nth("safekeeper", number).data_dir).into_iter().find(|file| file.ends_with(&segment)).unwrap();
        let mut bytes = std::fs::read(&file).unwrap();
        bytes[IN_FIRST_RECORD] ^= 1;
        std::fs::write(file, bytes).unwrap();
    }
    assert_eq!(inserted(&cluster), "1 2 3");
}

#[test]
fn status_shows_damaged_wal_as_soon_as_a_slot_meets_it() {
    let store = Server::start();
    let cluster = up_on(&store, "slot-lost-wal", Duration::from_secs(1));
    cluster.must(&["tenant", "set", "main", "--history", "0"]);
    prepare(&cluster, &[("max_wal_size", "32MB"), ("min_wal_size", "32MB")]);
    let segments = Vec::from_iter((1..=6).map(|id| fill_segment(&cluster, id)));
    cluster.sql("checkpoint");
    let mut holders = Vec::from_iter((0..3).map(|number| cluster.nth("safekeeper", number).data_dir));
    holders.push(cluster.process("postgres", "main").data_dir);
    wait_until("only the bucket has the WAL", MINUTE, || !holders.iter().any(|dir| has_file(dir, &segments[1])));
    let key = store.objects().into_keys().find(|key| key.ends_with(&segments[1])).unwrap();
    let good = store.get(&key).unwrap();
    let mut bad = good.clone();
    bad[IN_FIRST_RECORD] ^= 1;
    store.put(&key, bad);

    assert_says(&cluster.try_sql("select pg_logical_slot_peek_changes('s', null, null)").unwrap_err(), "ironpage scrub");
    wait_until("status reports the damage", MINUTE, || cluster.must(&["status"]).contains("`ironpage scrub --status`"));
    cluster.must_fail(1, &["status", "--check"]);
    assert_says(&exits(1, cluster.command(&["scrub", "--status"])).concat(), "a replication slot cannot pass it");
    assert_says(&cluster.must(&["status"]), "needs WAL that is damaged or missing");
    store.put(&key, good);
    cluster.must(&["scrub"]);
    assert_eq!(shown(&cluster, "main")[0]["needs_damaged_wal"], false);
    assert_eq!(inserted(&cluster), "1 2 3 4 5 6");
}

#[test]
fn status_shows_damaged_wal_in_the_second_segment_of_a_record() {
    let store = Server::start();
    let cluster = up_on(&store, "slot-lost-rest", Duration::from_secs(1));
    cluster.must(&["tenant", "set", "main", "--history", "0"]);
    prepare(&cluster, &[("max_wal_size", "32MB"), ("min_wal_size", "32MB")]);
    fill_segment(&cluster, 1);
    cluster.sql("select pg_logical_emit_message(false, 'test', repeat('x', 17000000))");
    let segments = Vec::from_iter((2..=7).map(|id| fill_segment(&cluster, id)));
    cluster.sql("checkpoint");
    let mut holders = Vec::from_iter((0..3).map(|number| cluster.nth("safekeeper", number).data_dir));
    holders.push(cluster.process("postgres", "main").data_dir);
    wait_until("only the bucket has the WAL", MINUTE, || !holders.iter().any(|dir| has_file(dir, &segments[0])));
    let key = store.objects().into_keys().find(|key| key.ends_with(&segments[0])).unwrap();
    let mut bytes = store.get(&key).unwrap();
    bytes[70] ^= 1;
    store.put(&key, bytes);

    assert_says(&cluster.try_sql("select pg_logical_slot_peek_changes('s', null, null)").unwrap_err(), "ironpage scrub");
    wait_until("the scrub names the second object", MINUTE, || {
        String::from_utf8_lossy(&cluster.ironpage(&["scrub", "--status"]).stdout).contains(&key)
    });
}

/// A start copies the last segment from one safekeeper.
#[test]
fn a_slot_reads_the_last_segment_from_another_copy_if_one_is_damaged() {
    let cluster = up("slot-damage-last");
    for (id, damaged) in [(1, [0, 1]), (2, [1, 2])] {
        // In the second round, the segment begins with the rest of this record.
        cluster.sql(&format!("select pg_logical_emit_message(false, 'test', repeat('x', ({id} - 1) * 17000000))"));
        let place = format!("insert into t values ({id}) returning pg_walfile_name_offset(pg_current_wal_insert_lsn() - 8)");
        let place = cluster.sql(&place);
        let (segment, offset) = place.trim_matches(['(', ')']).split_once(',').unwrap();
        cluster.must(&["endpoint", "stop", "main"]);
        cluster.wait_safekeepers_level(MINUTE);
        for number in damaged {
            let files = files_in(&cluster.nth("safekeeper", number).data_dir);
            let file = File::options().write(true).open(files.iter().find(|file| file.ends_with(segment)).unwrap()).unwrap();
            file.write_all_at(b"bad", offset.parse().unwrap()).unwrap();
        }
        cluster.must(&["endpoint", "start", "main"]);
        let peeked = "select count(*) from pg_logical_slot_peek_changes('s', null, null) where data like '%INSERT%'";
        assert_eq!(cluster.sql(peeked), id.to_string());
        cluster.must(&["scrub"]);
    }

    // On a new branch, the segment begins with zeros, which are no damage.
    cluster.must(&["branch", "create", "dev"]);
    cluster.must(&["endpoint", "start", "dev"]);
    cluster.sql_on("dev", "select pg_create_logical_replication_slot('d', 'test_decoding')");
    ["stop", "start"].iter().for_each(|verb| _ = cluster.must(&["endpoint", verb, "dev"]));
    let log = std::fs::read_to_string(cluster.process("postgres", "dev").log).unwrap();
    assert!(!log.contains("damaged"), "{log}");
}

/// The first segment of a branch begins with WAL that only its parent has.
#[test]
fn a_slot_of_a_new_branch_reads_the_first_segment_of_that_branch() {
    let cluster = up("slot-first");
    cluster.must(&["branch", "create", "dev"]);
    cluster.must(&["endpoint", "start", "dev"]);
    for sql in
        ["select pg_create_logical_replication_slot('d', 'test_decoding')", "insert into t values (1)", "select pg_switch_wal()"]
    {
        cluster.sql_on("dev", sql);
    }
    cluster.sql_on("dev", "insert into t values (2)");
    ["stop", "start"].iter().for_each(|verb| _ = cluster.must(&["endpoint", verb, "dev"]));
    let changes = "select count(*) from pg_logical_slot_get_changes('d', null, null) where data like '%INSERT%'";
    assert_eq!(cluster.sql_on("dev", changes), "2");
}
