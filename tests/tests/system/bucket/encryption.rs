//! An encrypted bucket: what a reader of the store sees, rotation, erasure, and restores with and without the key.

use super::{MINUTE, Outside, assert_says, exits, items, restore, starting, switch_wal, up, wait_confirmed, wait_for_problem};
use crate::collection::{NOISE, files_in};
use crate::pageservers::{move_to, owner};
use ironpage_tests::s3::{Fault, Server, Verb};
use ironpage_tests::{Cluster, wait_until};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

pub const MARKER: &str = "Zq7-the-customers-secret-Xk2";
const ROWS: &str = "select count(*), max(note), sum(hashtext(noise::text) # id) from orders";
const STORED_CHUNK_BYTES: usize = (128 << 10) + 44;
const CHUNK_HEAD_BYTES: usize = 28;

/// A directory for key files beside a cluster's. It is removed when dropped.
pub struct Safe(pub PathBuf);

impl Safe {
    pub fn of(cluster: &Cluster) -> Safe {
        let safe = Safe(format!("{}-keys", cluster.dir.display()).into());
        fs::create_dir(&safe.0).unwrap();
        safe
    }

    /// With the new key file `key`, and its copy `saved`.
    pub fn with_key(cluster: &Cluster) -> Safe {
        let safe = Safe::of(cluster);
        cluster.must(&["encryption", "create-key", &safe.file("key"), "--save-to", &safe.file("saved")]);
        safe
    }

    pub fn file(&self, name: &str) -> String {
        self.0.join(name).display().to_string()
    }

    /// The options for the store and for one of the key files.
    pub fn options(&self, store: &Server, name: &str) -> Vec<String> {
        [&store.arguments()[..], &["--bucket-grace", "1s", "--encryption-key", &self.file(name)].map(String::from)].concat()
    }
}

impl Drop for Safe {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn load(cluster: &Cluster) -> String {
    cluster.sql(&format!("create table orders as select g id, '{MARKER}' note, {NOISE} from generate_series(1, 400) g"));
    cluster.sql(ROWS)
}

pub fn objects_with(store: &Server, text: &str) -> Vec<String> {
    let has_text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).contains(text);
    store.objects().into_keys().filter(|key| key.contains(text) || store.get(key).is_some_and(has_text)).collect()
}

/// Waits until everything is encrypted under the newest key.
pub fn wait_settled(cluster: &Cluster) -> Value {
    wait_until("the encryption has settled", 2 * MINUTE, || {
        cluster.ironpage(&["encryption", "status", "--check"]).status.success()
    });
    cluster.json(&["encryption", "status"])
}

pub fn id_of(cluster: &Cluster, tenant: &str) -> String {
    let status = cluster.json(&["encryption", "status"]);
    items(&status["tenants"]).iter().find(|it| it["name"] == tenant).unwrap()["id"].as_str().unwrap().into()
}

fn objects_below(store: &Server, prefix: &str) -> BTreeMap<String, Vec<u8>> {
    store
        .objects()
        .into_keys()
        .filter(|key| key.starts_with(prefix))
        .filter_map(|key| Some((key.clone(), store.get(&key)?)))
        .collect()
}

fn largest(store: &Server, part: &str) -> String {
    store.objects().into_iter().filter(|(key, _)| key.contains(part)).max_by_key(|(_, length)| *length).unwrap().0
}

fn has_evicted(cluster: &Cluster) -> bool {
    cluster.json(&["status"])["bucket"]["tenants"][0]["branches"][0]["evicted_bytes"].as_u64() > Some(0)
}

fn is_unencrypted(key: &str) -> bool {
    key.starts_with("tenants/") && !key.ends_with(".enc") && !key.contains("/keys/")
}

fn unencrypted_uploads(store: &Server) -> usize {
    assert!(store.count(|it| it.verb == Verb::Put && it.key.starts_with("tenants/")) > 0);
    store.count(|it| it.verb == Verb::Put && is_unencrypted(&it.key))
}

pub fn lose(cluster: &Cluster) {
    cluster.must(&["down"]);
    cluster.must(&["destroy"]);
}

#[test]
fn no_object_has_the_data_and_the_key_of_a_rotation_restores_it() {
    let (store, cluster) = (Server::start(), Cluster::prepare("encrypted"));
    let safe = Safe::with_key(&cluster);
    up(&cluster, &safe.options(&store, "key"));
    load(&cluster);
    cluster.must(&["branch", "create", MARKER]);
    let segment = switch_wal(&cluster);
    let before = wait_settled(&cluster);

    assert_says(&cluster.must_fail(1, &["encryption", "rotate"]), "--save-to");
    cluster.must(&["encryption", "rotate", "--save-to", &safe.file("saved-2")]);
    assert_says(&cluster.must_fail(1, &["encryption", "retire"]), "may still be needed");
    let after = wait_settled(&cluster);
    assert_eq!((&after["old_keys"][0], &after["tenants"][0]["encryption"]["data_keys"]), (&before["wrapping_key"], &2.into()));
    cluster.must(&["encryption", "retire"]);
    assert_eq!(fs::read_to_string(safe.file("key")).unwrap().matches("KEY=").count(), 1);
    cluster.sql("insert into orders select id + 1000, note, noise from orders");
    let expected = cluster.sql(ROWS);
    wait_confirmed(&cluster);
    cluster.must(&["encryption", "decrypt", &largest(&store, &segment), "--out", &safe.file("segment")]);
    assert!(String::from_utf8_lossy(&fs::read(safe.file("segment")).unwrap()).contains(MARKER));
    assert_says(&cluster.must(&["status"]), "it is encrypted");
    assert!(cluster.must(&["doctor"]).lines().any(|line| line.contains(" encryption ")));
    lose(&cluster);

    assert_eq!([MARKER, "pg_attribute", "postgres"].map(|text| objects_with(&store, text)), [[""; 0]; 3]);
    let objects = store.objects();
    assert!(!objects.keys().any(|key| is_unencrypted(key)), "{objects:?}");
    assert_says(&exits(1, starting(&cluster, &["restore"], &store.arguments())).concat(), "--encryption-key");
    let lacking = format!("lacks the line KEY={}-", after["wrapping_key"].as_str().unwrap());
    assert_says(&exits(1, starting(&cluster, &["restore"], &safe.options(&store, "saved"))).concat(), &lacking);
    assert_eq!(store.objects(), objects);
    restore(&cluster, &safe.options(&store, "key"), &[]);
    assert_eq!(cluster.sql(ROWS), expected);
}

#[test]
fn restore_takes_a_damaged_chunk_of_wal_for_damage_and_not_for_the_end() {
    let (store, cluster) = (Server::start(), Cluster::prepare("encrypted-wal"));
    let safe = Safe::with_key(&cluster);
    up(&cluster, &safe.options(&store, "key"));
    let expected = load(&cluster);
    wait_confirmed(&cluster);
    lose(&cluster);

    let key = largest(&store, "/wal/");
    let intact = store.get(&key).unwrap();
    let mut damaged = intact.clone();
    damaged[intact.len() / 2] ^= 1;
    store.put(&key, damaged);
    let said = exits(1, starting(&cluster, &["restore", "--allow-lag"], &safe.options(&store, "key"))).concat();
    assert_says(&said, &format!("{} is damaged", key.trim_end_matches(".enc")));
    store.put(&key, intact);
    assert!(items(&cluster.json(&["tenant", "recover", "main"])["losses"]).is_empty());
    cluster.start();
    assert_eq!(cluster.sql(ROWS), expected);
}

#[test]
fn swapped_and_cut_chunks_are_repaired_and_never_served() {
    let (store, cluster) = (Server::start(), Cluster::prepare("chunks"));
    let safe = Safe::with_key(&cluster);
    up(&cluster, &safe.options(&store, "key"));
    let (expected, segment) = (load(&cluster), switch_wal(&cluster));
    cluster.must(&["endpoint", "stop", "main"]);
    wait_confirmed(&cluster);
    wait_settled(&cluster);
    let [layer, wal, keyring] = [".layer.enc", &segment, "/keys/"].map(|part| largest(&store, part));
    let swap = |key: &str| {
        let mut bytes = store.get(key).unwrap();
        bytes[..2 * STORED_CHUNK_BYTES].rotate_left(STORED_CHUNK_BYTES);
        store.put(key, bytes);
    };
    swap(&layer);
    let whole = store.get(&wal).unwrap();
    for length in [0, 44, 5 * STORED_CHUNK_BYTES + 20] {
        store.put(&wal, &whole[..length]);
        assert_says(&cluster.must_fail(1, &["encryption", "decrypt", &wal, "--out", &safe.file("bad")]), "is damaged");
    }
    store.put(&wal, &whole[..5 * STORED_CHUNK_BYTES]);
    store.damage(&keyring);
    for key in [&layer, &wal] {
        assert_says(&cluster.must_fail(1, &["encryption", "decrypt", key, "--out", &safe.file("bad")]), "is damaged");
    }
    let said = exits(0, cluster.command(&["scrub"])).concat();
    [layer.trim_end_matches(".enc"), &keyring].iter().for_each(|key| assert_says(&said, key));
    for (number, key) in [&layer, &wal].into_iter().enumerate() {
        cluster.must(&["encryption", "decrypt", key, "--out", &safe.file(&number.to_string())]);
    }
    lose(&cluster);

    // Without another copy, the drill finds the damage.
    let (good, drill) = (store.get(&layer).unwrap(), Cluster::prepare("chunks-drill"));
    swap(&layer);
    let copy = Outside::of(&drill);
    exits(1, starting(&drill, &["restore", "--to", &copy.0], &safe.options(&store, "saved")));
    store.put(&layer, good);
    restore(&cluster, &safe.options(&store, "saved"), &[]);
    assert_eq!(cluster.sql(ROWS), expected);
}

#[test]
fn a_repair_blames_a_lost_keyring_only_if_its_own_object_names_an_unknown_key() {
    let (store, cluster) = (Server::start(), Cluster::prepare("blamed-keyring"));
    let safe = Safe::with_key(&cluster);
    up(&cluster, &safe.options(&store, "key"));
    cluster.must(&["tenant", "create", "other"]);
    let segment = switch_wal(&cluster);
    cluster.must(&["endpoint", "stop", "main"]);
    wait_confirmed(&cluster);
    wait_settled(&cluster);
    let [own, foreign] = ["main", "other"].map(|tenant| {
        let mut objects = objects_below(&store, &format!("tenants/{}/", id_of(&cluster, tenant))).into_iter();
        objects.find(|(key, _)| key.ends_with(".layer.enc")).unwrap()
    });
    // A pass reads the layer before the WAL.
    store.put(&own.0, [&foreign.1[..CHUNK_HEAD_BYTES], &own.1[CHUNK_HEAD_BYTES..]].concat());
    store.damage(&largest(&store, &segment));
    // The pass fails if the tenant's objects still count as undecryptable at its end.
    let said = String::from_utf8(cluster.ironpage(&["scrub"]).stdout).unwrap();
    wait_until("no problem is left", MINUTE, || cluster.ironpage(&["status", "--check"]).status.success());
    let blames = |part: &str| said.lines().find(|line| line.contains(part)).map(|line| line.contains("lost keyring"));
    assert_eq!([blames(".layer"), blames(&segment)], [Some(true), Some(false)], "{said}");
}

#[test]
fn a_tenant_without_its_key_waits_untouched_while_the_others_are_restored() {
    let (store, cluster) = (Server::start(), Cluster::prepare("keyless"));
    let safe = Safe::with_key(&cluster);
    up(&cluster, &safe.options(&store, "key"));
    cluster.must(&["tenant", "create", "other"]);
    let (expected, id) = (load(&cluster), id_of(&cluster, "other"));
    wait_settled(&cluster);
    lose(&cluster);
    let keyrings = objects_below(&store, &format!("tenants/{id}/keys/"));
    keyrings.keys().for_each(|key| store.delete(key));
    let untouched = objects_below(&store, &format!("tenants/{id}/"));

    let drill = Cluster::prepare("keyless-drill");
    let copy = Outside::of(&drill);
    assert_says(&exits(1, starting(&drill, &["restore", "--to", &copy.0], &safe.options(&store, "saved"))).concat(), &id);
    assert_eq!(drill.sql(ROWS), expected);
    drill.must(&["destroy"]);

    assert_says(&exits(1, starting(&cluster, &["restore"], &safe.options(&store, "saved"))).concat(), "no intact keyring");
    assert_eq!(cluster.sql(ROWS), expected);
    assert_says(&cluster.must_fail(1, &["tenant", "recover", &id, "--accept-loss"]), "Provide the key");
    assert!(objects_below(&store, &format!("tenants/{id}/")) == untouched);
    keyrings.into_iter().take(1).for_each(|(key, bytes)| store.put(&key, bytes));
    cluster.must(&["tenant", "recover", &id]);
    wait_settled(&cluster);
    cluster.must(&["endpoint", "start", "other", "--tenant", "other", "--branch", "main"]);
    assert_eq!(cluster.sql_on("other", "select 1"), "1");
}

#[test]
fn a_lost_keyring_is_reported_until_the_objects_that_need_it_are_replaced() {
    let (store, cluster) = (Server::start(), Cluster::prepare("keyring-lost"));
    let safe = Safe::with_key(&cluster);
    // Within this grace period, nothing is read back.
    up(&cluster, &[&store.arguments()[..], &["--encryption-key".into(), safe.file("key")]].concat());
    let (expected, keys) = (load(&cluster), format!("tenants/{}/keys/", id_of(&cluster, "main")));
    cluster.must(&["down"]);
    objects_below(&store, &keys).keys().for_each(|key| store.delete(key));
    cluster.ironpage(&["up", "--detach", "--no-restart"]);
    wait_for_problem(&cluster, "no intact keyring");
    wait_until("no problem is left", MINUTE, || cluster.ironpage(&["status", "--check"]).status.success());
    assert_says(&cluster.must(&["scrub", "--status"]), "a lost keyring");
    let drill = Cluster::prepare("keyring-lost-drill");
    let copy = Outside::of(&drill);
    let said = exits(0, starting(&drill, &["restore", "--to", &copy.0], &safe.options(&store, "saved"))).concat();
    assert_says(&said, "do not rotate or retire keys here");
    assert_eq!(drill.sql(ROWS), expected);

    let layer = largest(&store, ".layer");
    let mut bytes = store.get(&layer).unwrap();
    bytes[100_000] ^= 1;
    store.put(&layer, bytes);
    let said = cluster.must(&["scrub"]);
    let repair = said.lines().find(|line| line.contains(".layer")).expect(&said);
    assert!(!repair.contains("keyring"), "{said}");

    fs::remove_file(safe.file("key")).unwrap();
    assert_says(&exits(1, cluster.command(&["doctor"])).concat(), "no pageserver starts without its key file");
    assert_says(&exits(1, cluster.command(&["scrub"])).concat(), &safe.file("key"));
}

#[test]
fn an_old_key_is_not_retired_right_after_the_store_has_gone_back_to_the_old_keyring() {
    let (store, cluster) = (Server::start(), Cluster::prepare("retire-early"));
    let safe = Safe::with_key(&cluster);
    up(&cluster, &safe.options(&store, "key"));
    wait_settled(&cluster);
    let folder = format!("tenants/{}/keys/", id_of(&cluster, "main"));
    let old = objects_below(&store, &folder);
    cluster.must(&["encryption", "rotate", "--save-to", "-"]);
    wait_settled(&cluster);
    // The pageserver may notice the loss at any time, and must not repair it yet.
    store.inject(Fault::Busy.rule().on(Verb::Put).keys_containing(&folder));
    objects_below(&store, &folder).keys().for_each(|key| store.delete(key));
    old.into_iter().for_each(|(key, bytes)| store.put(&key, bytes));
    assert_says(&cluster.must_fail(1, &["encryption", "retire"]), "may still be needed");
    assert_eq!(fs::read_to_string(safe.file("key")).unwrap().matches("KEY=").count(), 2);

    store.heal();
    cluster.must(&["scrub"]);
    wait_settled(&cluster);
    cluster.must(&["encryption", "retire"]);
}

#[test]
fn a_deleted_tenant_cannot_be_read_from_old_copies_once_its_wrapping_key_is_retired() {
    let (store, cluster) = (Server::start(), Cluster::prepare("erased"));
    let safe = Safe::with_key(&cluster);
    up(&cluster, &safe.options(&store, "key"));
    cluster.must(&["tenant", "create", "leaving"]);
    let (expected, prefix) = (load(&cluster), format!("tenants/{}/", id_of(&cluster, "leaving")));
    wait_confirmed(&cluster);
    let (old_copy, layer) = (objects_below(&store, &prefix), largest(&store, &prefix));
    cluster.must(&["tenant", "delete", "leaving", "--recursive"]);
    wait_settled(&cluster);
    assert_eq!(objects_below(&store, &prefix).len(), 1);
    cluster.must(&["encryption", "rotate", "--save-to", "-"]);
    wait_settled(&cluster);
    cluster.must(&["encryption", "retire"]);
    lose(&cluster);

    // A second copy of the bucket never deletes anything.
    old_copy.into_iter().for_each(|(key, bytes)| store.put(&key, bytes));
    let decrypt = |key: &str| {
        let mut command = cluster.command(&["encryption", "decrypt", &layer, "--out", &safe.file("out")]);
        command.args(store.arguments()).args(["--encryption-key", &safe.file(key)]);
        command
    };
    assert_says(&exits(1, decrypt("key")).concat(), "lacks the line KEY=");
    exits(0, decrypt("saved"));
    restore(&cluster, &safe.options(&store, "key"), &[]);
    assert_eq!(cluster.sql(ROWS), expected);
    wait_until("the old objects are deleted again", MINUTE, || objects_below(&store, &prefix).len() == 1);
}

#[test]
fn a_failed_rotation_can_be_repeated() {
    let cluster = Cluster::prepare("rotation-fails");
    let safe = Safe::with_key(&cluster);
    let rotate =
        || cluster.command(&["encryption", "rotate", "--key-file", &safe.file("key"), "--save-to", &safe.file("second")]);
    fs::create_dir(safe.file("key.new")).unwrap();
    exits(1, rotate());
    fs::remove_dir(safe.file("key.new")).unwrap();
    exits(0, rotate());
    assert_eq!(fs::read(safe.file("key")).unwrap(), fs::read(safe.file("second")).unwrap());
}

#[test]
fn a_deletion_that_waits_for_a_safekeeper_is_not_ready_for_erasure() {
    let (store, cluster) = (Server::start(), Cluster::prepare("erasure-waits"));
    let safe = Safe::with_key(&cluster);
    up(&cluster, &safe.options(&store, "key"));
    cluster.must(&["tenant", "create", "leaving"]);
    cluster.must(&["endpoint", "start", "leaving", "--tenant", "leaving", "--branch", "main"]);
    cluster.must(&["endpoint", "stop", "leaving"]);
    let id = id_of(&cluster, "leaving");
    wait_settled(&cluster);
    cluster.kill(&cluster.nth("safekeeper", 2));
    cluster.must(&["tenant", "delete", "leaving", "--recursive"]);
    assert_says(&exits(1, cluster.command(&["encryption", "status", "--check"])).concat(), &format!("deleted tenant {id}"));
    cluster.start();
    wait_settled(&cluster);
    assert_eq!(objects_below(&store, &format!("tenants/{id}/")).len(), 1);
}

#[test]
fn an_existing_bucket_is_encrypted_in_place_while_its_layers_are_only_there() {
    let (store, cluster) = (Server::start(), Cluster::prepare("converted"));
    let safe = Safe::with_key(&cluster);
    up(&cluster, &[&store.arguments()[..], &["--bucket-grace", "1s", "--max-layer-size", "1MiB"].map(String::from)].concat());
    let expected = load(&cluster);
    switch_wal(&cluster);
    wait_confirmed(&cluster);
    wait_until("layers are evicted", MINUTE, || has_evicted(&cluster));
    assert!(!objects_with(&store, MARKER).is_empty());
    assert_says(&cluster.must(&["encryption", "status"]), "is not encrypted");
    assert_says(
        &exits(1, starting(&cluster, &["up", "--detach"], &["--encryption-key", &safe.file("key")])).concat(),
        "ironpage down",
    );
    cluster.must(&["down"]);

    up(&cluster, &["--encryption-key", &safe.file("key")]);
    wait_until("both forms of a layer exist", MINUTE, || {
        let objects = store.objects();
        objects.keys().any(|key| key.ends_with(".layer") && objects.contains_key(&format!("{key}.enc")))
    });
    cluster.kill(&cluster.nth("pageserver", 0));
    cluster.start();
    assert_eq!(cluster.sql(ROWS), expected);
    wait_settled(&cluster);
    assert_eq!([MARKER, "pg_attribute"].map(|text| objects_with(&store, text)), [[""; 0]; 2]);
    assert!(!exits(0, cluster.command(&["scrub"])).concat().contains("repaired:"));
    lose(&cluster);
    restore(&cluster, &safe.options(&store, "saved"), &[]);
    assert_eq!(cluster.sql(ROWS), expected);
}

#[test]
fn a_damaged_layer_is_not_written_out_although_it_is_not_encrypted() {
    let (store, cluster) = (Server::start(), Cluster::prepare("plain-damage"));
    let safe = Safe::with_key(&cluster);
    up(&cluster, &[&store.arguments()[..], &["--bucket-grace", "1s"].map(String::from)].concat());
    wait_confirmed(&cluster);
    cluster.must(&["down"]);
    let layer = largest(&store, ".layer");
    let decrypt = |out: &str| {
        let mut command = cluster.command(&["encryption", "decrypt", &layer, "--out", &safe.file(out)]);
        command.args(store.arguments()).args(["--encryption-key", &safe.file("key")]);
        command
    };
    assert_says(&exits(0, decrypt("good")).concat(), "is not encrypted");
    assert_eq!(fs::read(safe.file("good")).ok(), store.get(&layer));
    store.damage(&layer);
    assert_says(&exits(1, decrypt("bad")).concat(), "is damaged");
    assert!(!fs::exists(safe.file("bad")).unwrap());
}

#[test]
fn a_pageserver_names_lost_keyrings_and_keeps_the_objects_until_they_are_back() {
    let (store, cluster) = (Server::start(), Cluster::prepare("lost-keyrings"));
    let safe = Safe::with_key(&cluster);
    up(&cluster, &[safe.options(&store, "key"), vec!["--max-layer-size=1MiB".into()]].concat());
    let (expected, prefix) = (load(&cluster), format!("tenants/{}/keys/", id_of(&cluster, "main")));
    cluster.must(&["endpoint", "stop", "main"]);
    wait_until("layers are evicted", MINUTE, || has_evicted(&cluster));
    cluster.must(&["down"]);
    let keyrings = objects_below(&store, &prefix);
    keyrings.keys().for_each(|key| store.delete(key));
    let [_, said] = exits(1, starting(&cluster, &["up", "--detach"], &[""; 0]));
    let error = said.lines().last().unwrap();
    [&prefix, "put that folder back from a copy", "its endpoints wait"].iter().for_each(|text| assert_says(error, text));
    wait_for_problem(&cluster, "no intact keyring");
    assert_says(cluster.json(&["status"])["problems"][0]["what"].as_str().unwrap(), "no intact keyring");
    keyrings.into_iter().for_each(|(key, bytes)| store.put(&key, bytes));
    cluster.start();
    wait_until("the scrub finds all objects intact", 2 * MINUTE, || cluster.ironpage(&["scrub"]).status.success());
    wait_settled(&cluster);
    lose(&cluster);
    restore(&cluster, &safe.options(&store, "saved"), &[]);
    assert_eq!(cluster.sql(ROWS), expected);
}

#[test]
fn a_move_to_another_bucket_writes_no_plaintext_there() {
    let (store, cluster) = (Server::start(), Cluster::up("moved-encrypted"));
    let (safe, expected) = (Safe::with_key(&cluster), load(&cluster));
    cluster.must(&["down"]);
    up(&cluster, &safe.options(&store, "key"));
    assert_eq!(unencrypted_uploads(&store), 0);
    lose(&cluster);
    restore(&cluster, &safe.options(&store, "saved"), &[]);
    assert_eq!(cluster.sql(ROWS), expected);
}

#[test]
fn a_copy_keeps_the_chunks_behind_damage_and_damaged_plaintext_replaces_no_object() {
    let (store, cluster) = (Server::start(), Cluster::prepare("copied-damage"));
    let safe = Safe::with_key(&cluster);
    up(&cluster, &safe.options(&store, "key"));
    let (expected, segment) = (load(&cluster), switch_wal(&cluster));
    wait_confirmed(&cluster);
    wait_settled(&cluster);
    cluster.must(&["down"]);
    let keys = [".layer.enc", &segment].map(|part| largest(&store, part));
    let decrypted = |key: &str, name: &str| {
        cluster.must(&["encryption", "decrypt", key, "--out", &safe.file(name)]);
        fs::read(safe.file(name)).unwrap()
    };
    let [layer, wal] = [decrypted(&keys[0], "layer"), decrypted(&keys[1], "wal")];
    let stored = keys.each_ref().map(|key| store.get(key).unwrap());
    store.put(keys[0].trim_end_matches(".enc"), &layer[..layer.len() / 2]);
    store.put(keys[1].trim_end_matches(".enc"), [&wal[..1000], &[0xff; 8], &wal[1008..]].concat());
    cluster.start();
    wait_until("the plaintext is gone", 2 * MINUTE, || !store.objects().keys().any(|key| is_unencrypted(key)));
    assert!(decrypted(&keys[1], "wal-2") == wal && decrypted(&keys[0], "layer-2") == layer);
    assert_eq!(cluster.sql(ROWS), expected);

    cluster.must(&["down"]);
    store.put(&keys[1], [&stored[1][..1000], &[0xff; 8], &stored[1][1008..]].concat());
    let (drill, chunk) = (Cluster::prepare("copied-damage-drill"), STORED_CHUNK_BYTES - 44);
    let copy = Outside::of(&drill);
    let said = exits(1, starting(&drill, &["restore", "--to", &copy.0], &safe.options(&store, "saved"))).concat();
    assert_says(&said, &format!("{segment} is damaged, and so is its copy"));
    drill.must(&["encryption", "decrypt", &keys[1], "--out", &safe.file("wal-3")]);
    assert!(fs::read(safe.file("wal-3")).unwrap()[chunk..] == wal[chunk..]);
}

#[test]
fn a_lost_or_replaced_key_file_is_reported_and_changes_no_keyring() {
    let (store, cluster) = (Server::start(), Cluster::prepare("key-file"));
    let safe = Safe::with_key(&cluster);
    let create =
        |file: &str, copy: &str| cluster.command(&["encryption", "create-key", &safe.file(file), "--save-to", &safe.file(copy)]);
    for (file, copy, reason) in
        [("key", "new", "exists"), ("new", "saved", "exists"), ("new", "new", "itself"), ("new", "no/copy", "no/copy")]
    {
        assert_says(&exits(1, create(file, copy)).concat(), reason);
        assert!(!Path::new(&safe.file("new")).exists());
    }
    exits(0, create("other", "other-saved"));
    up(&cluster, &safe.options(&store, "key"));
    wait_settled(&cluster);
    let keyrings = objects_below(&store, &format!("tenants/{}/keys/", id_of(&cluster, "main")));

    fs::write(safe.file("key"), &fs::read(safe.file("saved")).unwrap()[..130]).unwrap();
    assert_says(&exits(1, cluster.command(&["scrub"])).concat(), "cut short");
    wait_for_problem(&cluster, "cut short");
    assert_says(&cluster.must_fail(1, &["restart"]), "nothing was restarted");
    fs::copy(safe.file("other"), safe.file("key")).unwrap();
    wait_for_problem(&cluster, "lacks the line KEY=");
    assert_says(&cluster.must_fail(1, &["restart"]), "only the pageserver's memory has the data keys");
    assert_says(&exits(1, cluster.command(&["scrub"])).concat(), "a restore would fail");
    let expected = load(&cluster);
    wait_confirmed(&cluster);
    assert!(objects_below(&store, &format!("tenants/{}/keys/", id_of(&cluster, "main"))) == keyrings);
    fs::copy(safe.file("saved"), safe.file("key")).unwrap();
    wait_settled(&cluster);
    wait_until("no problem is left", MINUTE, || cluster.ironpage(&["status", "--check"]).status.success());
    cluster.must(&["restart"]);

    cluster.must(&["down"]);
    assert_says(
        &exits(1, starting(&cluster, &["up", "--detach"], &["--encryption-key", &safe.file("other")])).concat(),
        "encrypted with another key",
    );
    let inside = cluster.dir.join("key").display().to_string();
    assert_says(&cluster.must_fail(1, &["encryption", "rotate", "--save-to", &inside]), "choose another place");
    fs::copy(safe.file("key"), &inside).unwrap();
    assert_says(&exits(1, starting(&cluster, &["up", "--detach"], &["--encryption-key", &inside])).concat(), "must outlive");
    fs::remove_file(inside).unwrap();
    fs::remove_dir_all(cluster.dir.join("pageserver-1")).unwrap();
    cluster.start();
    assert_eq!(cluster.sql(ROWS), expected);
}

#[test]
fn a_check_right_after_a_start_fails_if_the_key_file_lacks_the_key_in_use() {
    let (store, cluster) = (Server::start(), Cluster::prepare("old-key-file"));
    let safe = Safe::with_key(&cluster);
    up(&cluster, &safe.options(&store, "key"));
    cluster.must(&["tenant", "create", "other"]);
    cluster.must(&["encryption", "rotate", "--save-to", &safe.file("rotated")]);
    wait_settled(&cluster);
    fs::copy(safe.file("saved"), safe.file("key")).unwrap();
    wait_until("the stop would warn of both tenants", MINUTE, || {
        let tenants = &cluster.json(&["status"])["bucket"]["tenants"];
        items(tenants).iter().all(|tenant| tenant["encryption"]["is_only_in_memory"] == true)
    });
    assert_says(&cluster.must_fail(1, &["encryption", "rotate", "--save-to", &safe.file("unused")]), "nothing was changed");
    let said = exits(0, cluster.command(&["down"])).concat();
    ["the data keys of tenants '", "'main'", "'other'"].iter().for_each(|it| assert_says(&said, it));
    cluster.start();
    assert_says(&exits(1, cluster.command(&["status", "--check"])).concat(), "lacks the line KEY=");
}

#[test]
fn a_pageserver_takes_the_systemd_credential_and_writes_nothing_without_it() {
    let (store, cluster) = (Server::start(), Cluster::prepare("credential"));
    let safe = Safe::with_key(&cluster);
    fs::rename(safe.file("key"), safe.file("ironpage-key")).unwrap();
    let with_credential = |mut command: Command| {
        command.env("CREDENTIALS_DIRECTORY", &safe.0);
        exits(0, command)
    };
    with_credential(starting(&cluster, &["up", "--detach", "--bucket-grace", "1s"], &store.arguments()));
    wait_settled(&cluster);
    cluster.must(&["down"]);

    cluster.start();
    let expected = load(&cluster);
    wait_for_problem(&cluster, "no key file is given");
    cluster.kill(&cluster.nth("pageserver", 0));
    with_credential(starting(&cluster, &["up", "--detach"], &[""; 0]));
    wait_confirmed(&cluster);
    assert_eq!(unencrypted_uploads(&store), 0);
    lose(&cluster);
    restore(&cluster, &safe.options(&store, "saved"), &[]);
    assert_eq!(cluster.sql(ROWS), expected);
}

#[test]
fn a_tenant_does_not_move_while_only_its_pageserver_has_its_keys() {
    let (store, cluster) = (Server::start(), Cluster::prepare("keys-move"));
    let safe = Safe::with_key(&cluster);
    cluster.must(&["encryption", "create-key", &safe.file("other"), "--save-to", &safe.file("other-saved")]);
    up(&cluster, &safe.options(&store, "key"));
    cluster.must(&["pageserver", "add"]);
    let expected = load(&cluster);
    wait_settled(&cluster);
    fs::copy(safe.file("other"), safe.file("key")).unwrap();
    wait_for_problem(&cluster, "lacks the line KEY=");
    std::thread::scope(|scope| {
        scope.spawn(|| move_to(&cluster, "main", 2));
        wait_until("the move waits for the key", MINUTE, || {
            fs::read_to_string(cluster.dir.join("logs/pageserver-1.log")).unwrap().contains("does not move until its keyrings")
        });
        let early = owner(&cluster, "main");
        fs::copy(safe.file("saved"), safe.file("key")).unwrap();
        assert_eq!(early, 1);
    });
    assert_eq!(cluster.sql(ROWS), expected);
}

#[test]
fn a_tenant_without_keys_does_not_cost_others_their_evicted_layers_when_the_bucket_is_abandoned() {
    let (store, cluster) = (Server::start(), Cluster::prepare("keys-abandon"));
    let safe = Safe::with_key(&cluster);
    up(&cluster, &[safe.options(&store, "key"), vec!["--max-layer-size".into(), "1MiB".into()]].concat());
    cluster.must(&["tenant", "create", "other"]);
    wait_confirmed(&cluster);
    wait_until("layers of both tenants are evicted", MINUTE, || {
        let status = cluster.json(&["status"]);
        items(&status["bucket"]["tenants"]).iter().all(|it| it["branches"][0]["evicted_bytes"].as_u64() > Some(0))
    });
    let ids = ["main", "other"].map(|name| id_of(&cluster, name));
    cluster.must(&["down"]);
    // The first tenant in the directory loses its keys.
    let dirs = fs::read_dir(cluster.dir.join("pageserver-1")).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap());
    let [lost, kept] = Vec::from_iter(dirs.filter(|name| ids.contains(name))).try_into().unwrap();
    objects_below(&store, &format!("tenants/{lost}/keys/")).keys().for_each(|key| store.delete(key));
    let layers = || files_in(&cluster.dir.join("pageserver-1").join(&kept)).len();
    let (before, new) = (layers(), Outside::of(&cluster));
    assert_says(&cluster.must_fail(1, &["up", "--detach", "--bucket", &new.0, "--abandon-bucket"]), "no intact keyring");
    assert!(layers() > before);
}

#[test]
fn a_stop_with_tls_warns_of_a_missing_key_but_not_of_uploads_that_have_caught_up() {
    let (store, cluster) = (Server::start(), Cluster::prepare("keys-down"));
    let safe = Safe::with_key(&cluster);
    cluster.must(&["encryption", "create-key", &safe.file("other"), "--save-to", &safe.file("other-saved")]);
    up(&cluster, &[safe.options(&store, "key"), vec!["--tls".into()]].concat());
    cluster.kill(&cluster.nth("pageserver", 0));
    assert_says(&exits(0, cluster.command(&["down"])).concat(), "may lack commits");
    cluster.start();
    wait_settled(&cluster);
    fs::copy(safe.file("other"), safe.file("key")).unwrap();
    wait_for_problem(&cluster, "lacks the line KEY=");
    let said = exits(0, cluster.command(&["down"])).concat();
    assert!(said.contains("warning: only the pageserver's memory") && !said.contains("may lack commits"), "{said}");
    fs::copy(safe.file("saved"), safe.file("key")).unwrap();
    cluster.start();
    fs::remove_file(safe.file("key")).unwrap();
    assert_says(&exits(0, cluster.command(&["down"])).concat(), "warning: no pageserver starts without its key file");
}
