//! `ironpage scrub` finds damage that no client has read, and repairs it from other copies.

mod copies;
mod foreign;
mod lasting;
mod pageservers;

use super::{MINUTE, Outside, assert_says, exits, items, starting, switch_wal, up, up_on, wait_confirmed};
use crate::collection::{NOISE, files_in, flush_early};
use crate::pageservers::move_to;
use ironpage_tests::s3::{Fault, Server, Verb};
use ironpage_tests::{Cluster, signal, wait_until};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const ALL_ROWS: &str = "select count(*), sum(hashtext(noise::text) # id) from orders";

fn scrub(cluster: &Cluster, code: i32) -> String {
    exits(code, cluster.command(&["scrub"])).concat()
}

fn assert_clean(cluster: &Cluster) {
    let said = scrub(cluster, 0);
    assert!(!said.contains("repaired:") && !said.contains('!'), "{said}");
}

fn load(cluster: &Cluster, rows: u64) -> String {
    cluster.sql(&format!("create table orders as select g id, {NOISE} from generate_series(1, {rows}) g"));
    cluster.sql(ALL_ROWS)
}

/// The layer files with the keys of their objects.
fn layers(cluster: &Cluster, store: &Server) -> Vec<(PathBuf, String)> {
    let (files, objects) = (files_in(&cluster.nth("pageserver", 0).data_dir), store.objects());
    let with_key = |file: PathBuf| {
        let bytes = fs::read(&file).ok()?;
        Some((file, objects.keys().find(|key| key.ends_with(".layer") && store.get(key).as_ref() == Some(&bytes))?.clone()))
    };
    files.into_iter().filter_map(with_key).collect()
}

fn newest(store: &Server, part: &str) -> String {
    store
        .objects()
        .into_keys()
        .rfind(|key| key.starts_with("tenants/") && key.contains(part))
        .unwrap_or_else(|| panic!("no {part}"))
}

/// Inverts so many bytes that they cannot all be padding. A second call undoes that.
fn invert(path: &Path, offset: u64) {
    let (file, mut bytes) = (fs::File::options().read(true).write(true).open(path).unwrap(), [0u8; 64]);
    file.read_exact_at(&mut bytes, offset).unwrap();
    file.write_all_at(&bytes.map(|byte| !byte), offset).unwrap();
    file.sync_all().unwrap();
}

/// Returns the intact object.
fn invert_object(store: &Server, key: &str, offset: usize) -> Vec<u8> {
    let good = store.get(key).unwrap();
    let mut bad = good.clone();
    bad.iter_mut().skip(offset).take(64).for_each(|byte| *byte = !*byte);
    store.put(key, bad);
    good
}

#[test]
fn one_pass_repairs_a_damaged_copy_of_each_kind_without_a_read() {
    let store = Server::start();
    let cluster = up_on(&store, "scrub", Duration::ZERO);
    cluster.must(&["tenant", "create", "other"]);
    let (expected, closed) = (load(&cluster, 500), switch_wal(&cluster));
    let open = cluster.sql("create table more as table orders; select pg_walfile_name(pg_current_wal_lsn())");
    cluster.must(&["endpoint", "stop", "main"]);
    wait_confirmed(&cluster);
    cluster.wait_safekeepers_level(MINUTE);
    assert_clean(&cluster);

    let (layers, main) = (layers(&cluster, &store), cluster.branch("main").id);
    let segment = |number, name: &str| {
        let mut files = files_in(&cluster.nth("safekeeper", number).data_dir).into_iter();
        files.find(|file| file.ends_with(format!("{main}/{}", name.lines().last().unwrap()))).unwrap()
    };
    let files = [layers[0].0.clone(), segment(0, &closed), segment(1, &open)].map(|file| (fs::read(&file).unwrap(), file));
    files.iter().for_each(|(_, file)| invert(file, 4096));
    let archived = store.objects().into_keys().find(|key| key.ends_with(&format!("{main}/wal/{closed}"))).unwrap();
    let objects = [layers[1].1.clone(), archived].map(|key| (invert_object(&store, &key, 4096), key));
    let manifests = [newest(&store, "/manifests/"), newest(&store, "/inventories/")];
    manifests.iter().for_each(|key| store.damage(key));
    let metadata = ["metadata.journal".into(), format!("{main}/manifest")]
        .map(|name| files_in(&cluster.nth("pageserver", 0).data_dir).into_iter().find(|file| file.ends_with(&name)).unwrap());
    metadata.iter().for_each(|file| invert(file, 40));

    let said = scrub(&cluster, 0);
    metadata.iter().for_each(|file| assert_says(&said, &format!("{} was damaged", file.display())));
    for (good, file) in &files {
        assert!(fs::read(file).unwrap() == *good && said.contains(file.to_str().unwrap()), "{}: {said}", file.display());
    }
    for (good, key) in &objects {
        assert!(store.get(key).as_ref() == Some(good) && said.contains(key), "{key}: {said}");
    }
    wait_until("the damaged manifests are gone", MINUTE, || manifests.iter().all(|key| store.get(key).is_none()));
    assert_clean(&cluster);
    cluster.must(&["status", "--check"]);
    super::lose_and_restore(&cluster, &store);
    assert_eq!(cluster.sql(ALL_ROWS), expected);
    assert_clean(&cluster);
}

#[test]
fn without_a_good_copy_it_names_the_table_and_deletes_nothing() {
    let store = Server::start();
    let cluster = up_on(&store, "scrub-lost", Duration::ZERO);
    let early = flush_early(&cluster);
    let expected = load(&cluster, 10_000);
    let noise = cluster.sql("select encode(substr(noise, 100, 16), 'hex') from orders where id = 100");
    let noise = u128::from_str_radix(&noise, 16).unwrap().to_be_bytes();
    cluster.must(&["endpoint", "stop", "main"]);
    wait_until("the rows are in a layer", MINUTE, || store.objects().keys().filter(|key| key.ends_with(".layer")).count() > 1);
    drop(early);
    cluster.start();
    cluster.must(&["endpoint", "stop", "main"]);
    wait_confirmed(&cluster);
    let place = |(file, key): (PathBuf, String)| Some((fs::read(&file).ok()?.windows(16).position(|it| it == noise)?, file, key));
    let (offset, file, key) = layers(&cluster, &store).into_iter().find_map(place).unwrap();
    invert(&file, offset as u64);
    let (good, bad) = (invert_object(&store, &key, offset), fs::read(&file).unwrap());

    let said = scrub(&cluster, 1);
    ["table public.orders of database postgres", &key, "2 files remain damaged"].iter().for_each(|it| assert_says(&said, it));
    cluster.must(&["restart"]);
    assert_says(&exits(1, cluster.command(&["status", "--check"])).concat(), "`ironpage scrub --status`");
    assert_says(&exits(1, cluster.command(&["scrub", "--status"])).concat(), "table public.orders");
    assert_says(&cluster.http("GET", "/metrics", "").body, "ironpage_scrub_damaged_files{area=\"bucket\"} 1");
    // Other tables still take commits, and the bucket confirms them.
    cluster.must(&["endpoint", "start", "main"]);
    cluster.sql("create table later as select 1");
    wait_confirmed(&cluster);
    assert!(fs::read(&file).unwrap() == bad && store.get(&key) == Some(bad));

    store.put(&key, good);
    assert_eq!(cluster.sql(ALL_ROWS), expected);
    scrub(&cluster, 0);
    wait_until("no problem is left", MINUTE, || cluster.ironpage(&["status", "--check"]).status.success());
}

#[test]
fn a_start_and_its_first_reads_succeed_although_all_layer_files_are_damaged() {
    let store = Server::start();
    let cluster = up_on(&store, "scrub-reads", 6 * MINUTE);
    let query = "select count(*), sum(hashtext(prosrc)) from pg_proc";
    let (expected, layers) = (cluster.sql(query), layers(&cluster, &store));
    for (stop, start) in [(&["endpoint", "stop", "main"][..], 4096), (&["down"], 0)] {
        cluster.must(stop);
        for file in layers.iter().filter_map(|(file, _)| fs::File::options().write(true).open(file).ok()) {
            file.write_all_at(&vec![0xA5; (file.metadata().unwrap().len() - start) as usize], start).unwrap();
        }
        cluster.start();
        assert_eq!(cluster.sql(query), expected);
        wait_until("the files are repaired", MINUTE, || cluster.ironpage(&["layers", "--check"]).status.success());
        wait_until("no problem is left", MINUTE, || cluster.ironpage(&["status", "--check"]).status.success());
    }
}

#[test]
fn the_restore_drill_fails_for_a_page_that_its_start_does_not_read() {
    let store = Server::start();
    let cluster = up_on(&store, "scrub-drilled", Duration::ZERO);
    cluster.must(&["tenant", "create", "other"]);
    wait_confirmed(&cluster);
    let main = cluster.branch("main").id;
    let (_, key) = layers(&cluster, &store).into_iter().find(|(_, key)| !key.contains(&*main)).unwrap();
    invert_object(&store, &key, 16 * 4096);
    let drill = |code| {
        let copy = Cluster::prepare(&format!("scrub-drill-{code}"));
        let to = Outside::of(&copy);
        let said = exits(code, starting(&copy, &["restore", "--to", &to.0], &store.arguments())).concat();
        drop(copy);
        said
    };
    let said = drill(1);
    let finding = said.lines().find(|line| line.starts_with('!') && line.contains(&key)).expect(&said);
    assert!(finding.contains("branch 'main' of tenant 'other': ") && !said.contains("-archive-"), "{said}");
    assert_says(&scrub(&cluster, 0), &key);
    drill(0);
}

#[test]
fn a_dead_daemon_or_a_failing_store_is_no_success() {
    let store = Server::start();
    let cluster = up_on(&store, "scrub-outage", Duration::ZERO);
    wait_confirmed(&cluster);
    cluster.kill(&cluster.nth("safekeeper", 1));
    assert_says(&scrub(&cluster, 1), "! not checked: ");
    cluster.start();
    store.inject(Fault::Down);
    assert_says(&scrub(&cluster, 1), "some data could not be checked");
    store.heal();
    wait_until("the rest is checked", 2 * MINUTE, || cluster.ironpage(&["scrub", "--status"]).status.success());
    let key = newest(&store, ".layer");
    store.inject(Fault::WebPage(500).rule().on(Verb::Get).keys_containing(&key));
    assert_says(&scrub(&cluster, 1), &format!("{key} is damaged"));
    store.heal();
    scrub(&cluster, 0);
    cluster.must(&["down"]);
    assert_says(&scrub(&cluster, 1), "`ironpage up`");
}

#[test]
fn passes_beside_writes_branches_and_trims_find_nothing_but_real_damage() {
    let store = Server::start();
    let cluster = up_on(&store, "scrub-busy", Duration::ZERO);
    let _early = flush_early(&cluster);
    std::thread::scope(|scope| {
        let work = scope.spawn(|| {
            load(&cluster, 20_000);
            for _ in 0..4 {
                cluster.must(&["branch", "create", "brief"]);
                cluster.sql("update orders set id = id + 1");
                switch_wal(&cluster);
                cluster.must(&["branch", "delete", "brief"]);
            }
        });
        while !work.is_finished() {
            assert_clean(&cluster);
        }
    });
    let key = store.objects().into_keys().find(|key| key.contains("/wal/") && !key.ends_with(".partial")).unwrap();
    let has_it =
        |number| files_in(&cluster.nth("safekeeper", number).data_dir).iter().any(|it| it.ends_with(&key[key.len() - 24..]));
    wait_until("the first segment is trimmed", 2 * MINUTE, || !(0..3).any(has_it));
    assert_clean(&cluster);
    let good = invert_object(&store, &key, 1 << 20);
    assert_says(&scrub(&cluster, 1), "The safekeepers no longer have this WAL");
    store.put(&key, good);
    assert_clean(&cluster);
}

#[test]
fn it_reaches_other_pageservers_and_the_objects_of_clean_stops() {
    let store = Server::start();
    let cluster = up_on(&store, "scrub-two", Duration::ZERO);
    cluster.must(&["pageserver", "add"]);
    move_to(&cluster, "main", 2);
    cluster.sql("create unlogged table u as select 1");
    cluster.must(&["endpoint", "stop", "main"]);
    wait_until("the clean stop is uploaded", MINUTE, || store.objects().keys().any(|key| key.contains("/clean-stops/")));
    assert_clean(&cluster);
    let key = newest(&store, "/clean-stops/");
    let good = invert_object(&store, &key, 100);
    let all = cluster.json(&["scrub"]);
    let repaired =
        Vec::from_iter(items(&all["scrubs"]).iter().filter(|it| it["last"]["repaired"] == 1).map(|it| it["node"].clone()));
    assert!(repaired == [2] && store.get(&key) == Some(good), "{all}");
}

#[test]
fn a_tenant_that_moves_during_the_pass_does_not_count_as_checked() {
    let store = Server::start();
    let cluster = up_on(&store, "scrub-move", Duration::ZERO);
    cluster.must(&["pageserver", "add"]);
    let frozen = cluster.nth("safekeeper", 2).pid.unwrap();
    // The command waits for this safekeeper while the tenant moves.
    signal(frozen, libc::SIGSTOP);
    let said = std::thread::scope(|scope| {
        let command = scope.spawn(|| scrub(&cluster, 1));
        wait_until("the pass begins", MINUTE, || cluster.http("GET", "/v1/scrub", "").body.contains("began_ms"));
        move_to(&cluster, "main", 2);
        signal(frozen, libc::SIGCONT);
        command.join().unwrap()
    });
    assert_says(&said, "! not checked: tenant 'main' was moving");
    assert_clean(&cluster);
}

#[test]
fn a_repair_after_a_listing_is_in_the_report() {
    let store = Server::start();
    let cluster = up_on(&store, "scrub-listed", Duration::ZERO);
    let closed = switch_wal(&cluster);
    wait_confirmed(&cluster);
    let segment = store.objects().into_keys().find(|key| key.ends_with(&format!("/wal/{closed}"))).unwrap();
    let keys = [newest(&store, ".layer"), segment];
    keys.iter().for_each(|key| store.delete(key));
    // A failed request makes a listing due.
    store.inject(Fault::Busy.rule().times(2));
    wait_until("both repairs are reported", 2 * MINUTE, || {
        let said = cluster.must(&["scrub", "--status"]);
        keys.iter().all(|key| said.lines().any(|line| line.starts_with("repaired: ") && line.contains(key)))
    });
    assert!(keys.iter().all(|key| store.get(key).is_some()));
    assert_says(&cluster.http("GET", "/metrics", "").body, "ironpage_scrub_repairs_total{area=\"bucket\"} 2");
    assert_clean(&cluster);
}

#[test]
fn up_sets_the_schedule_and_remembers_it() {
    let cluster = Cluster::prepare("scrub-flags");
    let period = |area, days: u32| format!("ironpage_scrub_period_seconds{{area=\"{area}\"}} {}\n", days * 86_400);
    assert_says(&exits(2, cluster.command(&["up", "--scrub-mib-per-second", "0"])).concat(), "--scrub-mib-per-second");
    up(&cluster, &["--scrub-days", "2", "--scrub-mib-per-second", "99"]);
    assert_says(&cluster.http("GET", "/metrics", "").body, &period("bucket", 30));
    let said = up(&cluster, &["--bucket-scrub-days", "0"]);
    assert!(said.contains("pageserver-1 gets --bucket-scrub-days=0 when") && !said.contains("safekeeper-1 gets"), "{said}");
    cluster.must(&["down"]);
    cluster.start();
    let metrics = cluster.http("GET", "/metrics", "").body;
    [period("layers", 2), period("bucket", 0)].iter().for_each(|line| assert_says(&metrics, line));
    let line = fs::read_to_string(format!("/proc/{}/cmdline", cluster.nth("safekeeper", 0).pid.unwrap())).unwrap();
    assert_says(&line, "--scrub-days=2\0--scrub-mib-per-second=99");
}
