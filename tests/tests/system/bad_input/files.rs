//! Damaged files: the error names the file, and everything else goes on.

use super::{MINUTE, assert_no_panic, commits_survive, log_of, timeline_dir, up_says, wait_logged};
use ironpage_tests::{Cluster, Outcome, Process};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A file, with its original bytes.
struct Kept {
    path: PathBuf,
    bytes: Vec<u8>,
}

impl Kept {
    fn read(path: PathBuf) -> Kept {
        let bytes = fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        Kept { path, bytes }
    }

    fn name(&self) -> &str {
        self.path.file_name().unwrap().to_str().unwrap()
    }

    fn flip(&self, offsets: &[usize]) {
        let mut bytes = self.bytes.clone();
        offsets.iter().for_each(|at| bytes[*at] ^= 0x20);
        fs::write(&self.path, bytes).unwrap();
    }

    fn cut(&self, length: usize) {
        fs::write(&self.path, &self.bytes[..length]).unwrap();
    }

    fn restore(&self) {
        fs::write(&self.path, &self.bytes).unwrap();
    }
}

fn layers(cluster: &Cluster) -> Vec<Kept> {
    let dir = timeline_dir(&cluster.nth("pageserver", 0).data_dir).join("layers");
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().flatten().map(|entry| entry.path()).collect();
    paths.sort();
    assert!(!paths.is_empty(), "the import left layer files");
    paths.into_iter().map(Kept::read).collect()
}

/// Where the layers contain this page: numbers of layers, and offsets in them.
fn find(layers: &[Kept], page: &[u8]) -> Vec<(usize, usize)> {
    let packed = lz4_flex::block::compress(page);
    let page = if packed.len() <= 4096 { &packed } else { page };
    let blocks = |bytes: &[u8]| (0..bytes.len().saturating_sub(page.len() - 1)).step_by(4096).collect::<Vec<_>>();
    let here = |(number, layer): (usize, &Kept)| {
        let at = blocks(&layer.bytes).into_iter().filter(|at| &layer.bytes[*at..*at + page.len()] == page);
        at.map(|at| (number, at)).collect::<Vec<_>>()
    };
    layers.iter().enumerate().flat_map(here).collect()
}

fn restart_pageserver(cluster: &Cluster, change: impl FnOnce()) {
    cluster.kill(&cluster.nth("pageserver", 0));
    change();
    cluster.start();
}

/// Restarts Postgres without its local copies, so that it reads everything from the pageserver again.
fn restart_postgres(cluster: &Cluster) {
    cluster.must(&["endpoint", "stop", "main"]);
    cluster.must(&["endpoint", "start", "main"]);
}

/// Damages block 3 of pg_description in all databases, and returns the layers and the places in them, as [`find`] does.
fn flip_a_catalog_page(cluster: &Cluster) -> (Vec<Kept>, Vec<(usize, usize)>) {
    cluster.sql("select count(*) from pg_description");
    // No start needs this page, which is in the middle of a catalog.
    let file = cluster.process("postgres", "main").data_dir.join(cluster.sql("select pg_relation_filepath('pg_description')"));
    let page = fs::read(&file).unwrap()[3 * 8192..4 * 8192].to_vec();
    let layers = layers(cluster);
    let places = find(&layers, &page);
    assert!(!places.is_empty(), "block 3 of pg_description stands in no layer as it is");
    restart_pageserver(cluster, || {
        for (number, layer) in layers.iter().enumerate() {
            let here: Vec<_> = places.iter().filter(|place| place.0 == number).map(|place| place.1 + 500).collect();
            layer.flip(&here);
        }
    });
    restart_postgres(cluster);
    (layers, places)
}

#[test]
fn a_copy_of_a_damaged_database_names_the_layer_and_leaves_no_directory() {
    let cluster = Cluster::up("bad-template");
    flip_a_catalog_page(&cluster);
    let directories = || cluster.sql("select string_agg(name, ' ' order by name) from pg_ls_dir('base') name");
    let before = directories();
    // The second attempt has the same files, and must find nothing left of the first.
    for _ in 0..2 {
        let error = cluster.try_sql("create database copy template template0 oid 50000").unwrap_err();
        assert!(error.contains(".layer"), "{error}");
        assert_eq!(directories(), before);
    }
}

#[test]
fn a_flipped_page_of_a_layer_is_named_and_the_others_are_served() {
    let cluster = Cluster::up("bad-layer");
    cluster.sql("create table acked(i bigint primary key)");
    let right = cluster.sql("select count(*), sum(length(description)) from pg_description");
    let (layers, places) = flip_a_catalog_page(&cluster);
    let error = cluster.try_sql("select count(*), sum(length(description)) from pg_description").unwrap_err();
    let named = places.iter().any(|place| error.contains(layers[place.0].name()));
    assert!(named && error.contains("block 3 "), "{error}");
    let pageserver = cluster.nth("pageserver", 0);
    wait_logged(&pageserver, &["WARN", ".layer"]);
    assert!(cluster.must(&["status"]).contains("a layer file is damaged"));
    cluster.must_fail(1, &["status", "--check"]);
    let checked = String::from_utf8(cluster.ironpage(&["layers", "--check"]).stdout).unwrap();
    assert!(checked.contains("the bucket has no intact copy"), "the default bucket has hard links: {checked}");
    // Its neighbours, and all other tables, can be read.
    assert_ne!(cluster.sql("select count(*) from pg_description where ctid < '(3,0)'"), "0");
    assert_ne!(cluster.sql("select count(*) from pg_class, pg_attribute where attrelid = pg_class.oid"), "0");
    commits_survive(&cluster, 1, || {
        let again = cluster.try_sql("select count(*) from pg_description").unwrap_err();
        assert!(again.contains(".layer"), "{again}");
    });
    assert_eq!(cluster.nth("pageserver", 0).pid, pageserver.pid);

    // A restart does not hide the damage, although no read hits it afterwards.
    let list = pageserver.data_dir.join("damaged-layers");
    ironpage_tests::wait_until("the damage is listed", MINUTE, || list.exists());
    restart_pageserver(&cluster, || {});
    assert!(cluster.must(&["status"]).contains("a layer file is damaged"));
    cluster.must_fail(1, &["status", "--check"]);

    restart_pageserver(&cluster, || layers.iter().for_each(Kept::restore));
    assert!(!cluster.must(&["status"]).contains("a layer file is damaged"));
    assert_eq!(cluster.sql("select count(*), sum(length(description)) from pg_description"), right);
    assert_no_panic(&cluster);
}

/// Checks that the damage is noticed, and that the file is named: the pageserver does not start, or the endpoint does not, or
/// reads fail.
fn assert_damage_is_named(cluster: &Cluster, kept: &Kept, what: &str) {
    if up_says(cluster, kept.name()) {
        return;
    }
    let every_catalog = "do $$ declare r record; begin for r in select oid::regclass t from pg_class where relkind = 'r' \
                         loop execute format('select count(*) from %s', r.t); end loop; end $$";
    match cluster.session().run(every_catalog, MINUTE) {
        Outcome::Failed(error) => assert!(error.contains(kept.name()), "{what}: {error}"),
        other => panic!("{what}: nobody noticed: {other:?}"),
    }
}

#[test]
fn damaged_layers_are_named_wherever_the_damage_is() {
    let cluster = Cluster::up("bad-layers");
    cluster.sql("create table acked(i bigint primary key)");
    cluster.sql("insert into acked select generate_series(1, 1000)");
    cluster.must(&["down"]);
    let layers = layers(&cluster);
    assert_eq!(cluster.json(&["layers", "--check"])["files"], layers.len());
    for (number, layer) in layers.iter().enumerate() {
        let length = layer.bytes.len();
        // Damages every part of a layer: header and fences, runs, images, index, and the end. Also cuts it short, and empties it.
        type Damage<'a> = Box<dyn Fn() + 'a>;
        let mut damages: Vec<(String, Damage<'_>)> = Vec::new();
        if number == 0 {
            damages.push(("nothing left".into(), Box::new(|| layer.cut(0))));
            damages.push(("cut by a block".into(), Box::new(|| layer.cut(length - 4096))));
        }
        damages.push(("cut in the middle".into(), Box::new(|| layer.cut(length / 2))));
        damages.push(("header flipped".into(), Box::new(|| layer.flip(&[9]))));
        damages.push((
            "many bytes flipped".into(),
            Box::new(|| layer.flip(&(0..64).map(|n| length / 64 * n + 77).collect::<Vec<_>>())),
        ));
        for (what, damage) in damages {
            damage();
            assert!(cluster.must_fail(1, &["layers", "--check"]).contains("has damaged files"), "{what}");
            assert_damage_is_named(&cluster, layer, &format!("{}: {what}", layer.name()));
            cluster.must(&["down"]);
            layer.restore();
        }
    }
    cluster.start();
    assert_eq!(cluster.sql("select count(*), sum(i) from acked"), "1000|500500");
    assert_no_panic(&cluster);
}

#[test]
fn a_damaged_manifest_is_named_and_replaced_with_the_copy_in_the_bucket() {
    let cluster = Cluster::up("bad-manifest");
    cluster.sql("create table acked(i bigint primary key)");
    cluster.sql("insert into acked values (1)");
    let pageserver = cluster.nth("pageserver", 0);
    let path = timeline_dir(&pageserver.data_dir).join("manifest");
    for (replaced, at) in (1..).zip([Some(0), Some(100), None]) {
        crate::bucket::wait_uploaded(&cluster);
        cluster.kill(&cluster.nth("pageserver", 0));
        at.map_or_else(|| fs::remove_file(&path).unwrap(), |at| Kept::read(path.clone()).flip(&[at]));
        cluster.start();
        let log = fs::read_to_string(cluster.dir.join("logs/pageserver-1.log")).unwrap();
        let is_told = |line: &&str| line.contains(path.to_str().unwrap()) && line.contains("the bucket's copy has replaced it");
        assert_eq!(log.lines().filter(is_told).count(), replaced, "{log}");
    }
    // Layers that the manifest names and the directory lacks are read from the bucket.
    let layers = layers(&cluster);
    cluster.kill(&cluster.nth("pageserver", 0));
    layers.iter().for_each(|layer| fs::remove_file(&layer.path).unwrap());
    cluster.start();
    cluster.set_and_restart(&[]);
    assert!(cluster.pageserver_counter("store_fetches") > 0);
    assert_eq!(cluster.sql("select count(*) from acked"), "1");
    assert_no_panic(&cluster);
}

#[test]
fn a_journal_without_its_end_deletes_no_branch_and_the_advice_brings_it_back() {
    let cluster = Cluster::up("short-journal");
    cluster.must(&["branch", "create", "work"]);
    let dir = cluster.nth("pageserver", 0).data_dir;
    let created = fs::metadata(dir.join("metadata.journal")).unwrap().len();
    cluster.must(&["endpoint", "start", "work"]);
    cluster.sql_on("work", "create table acked as select 1");
    cluster.must(&["down"]);
    Kept::read(dir.join("metadata.journal")).cut(created as usize - 5);
    let said = cluster.must_fail(1, &["up", "--detach"]);
    assert!(said.contains("acknowledged changes of tenants or branches are missing") && said.contains("move it away"), "{said}");
    assert!(!said.contains("from a copy"), "an older journal would lose branches: {said}");
    fs::rename(&dir, cluster.dir.join("damaged")).unwrap();
    cluster.start();
    cluster.must(&["endpoint", "start", "work"]);
    assert_eq!(cluster.sql_on("work", "table acked"), "1");
}

#[test]
fn a_tenant_that_the_journal_has_lost_is_not_deleted_from_the_bucket() {
    let cluster = Cluster::up("lost-journal");
    cluster.sql("create table acked as select 1");
    let pageserver = cluster.nth("pageserver", 0);
    let dir = &pageserver.data_dir;
    cluster.must(&["down"]);
    ["metadata.journal", "metadata.witness"].iter().for_each(|name| fs::remove_file(dir.join(name)).unwrap());
    let up = ["up", "--detach", "--no-restart"];
    let said = cluster.must_fail(1, &up);
    assert!(said.contains("does not know this timeline") && said.contains("can replace this directory"), "{said}");

    // Now nothing on the disk contradicts the empty journal.
    fs::remove_dir_all(timeline_dir(dir)).unwrap();
    let said = cluster.must_fail(1, &up);
    assert!(said.contains("move its directory away"), "{said}");
    wait_logged(&pageserver, &["which the journal does not have", "nothing is uploaded or deleted"]);
    cluster.must(&["down"]);
    fs::rename(dir, cluster.dir.join("damaged")).unwrap();
    cluster.start();
    assert_eq!(cluster.sql("table acked"), "1");
}

fn control_of(safekeeper: &Process) -> Kept {
    Kept::read(timeline_dir(&safekeeper.data_dir).join("control"))
}

#[test]
fn a_damaged_control_file_takes_out_one_safekeeper_and_is_named() {
    let cluster = Cluster::up("bad-control");
    cluster.sql("create table acked(i bigint primary key)");
    let (one, other) = (cluster.nth("safekeeper", 0), cluster.nth("safekeeper", 1));
    let mut kept = None;
    commits_survive(&cluster, 1, || {
        cluster.kill(&one);
        let control = control_of(&one);
        control.flip(&[70]);
        cluster.start();
        wait_logged(&one, &["ERROR", control.path.to_str().unwrap(), "CRC"]);
        kept = Some(control);
    });
    // With two damaged safekeepers there is no quorum, and `up` says why.
    cluster.must(&["endpoint", "stop", "main"]);
    cluster.kill(&other);
    let second = control_of(&other);
    second.cut(50);
    assert!(up_says(&cluster, second.path.to_str().unwrap()));
    cluster.must(&["down"]);
    second.restore();
    cluster.start();
    // The first safekeeper's control file is as old as its WAL, so the safekeeper can come back and catch up.
    commits_survive(&cluster, 2, || {
        cluster.kill(&cluster.nth("safekeeper", 0));
        kept.iter().for_each(Kept::restore);
        cluster.start();
        cluster.wait_safekeepers_level(Duration::from_secs(30));
        cluster.kill(&cluster.nth("safekeeper", 2));
    });
    cluster.start();
    assert_no_panic(&cluster);
}

#[test]
fn damaged_wal_of_one_safekeeper_is_never_served() {
    let cluster = Cluster::up("bad-wal");
    cluster.sql("create table acked(i bigint primary key)");
    let told = commits_survive(&cluster, 1, || {});
    cluster.must(&["down"]);
    let one = cluster.nth("safekeeper", 0);
    let segment = timeline_dir(&one.data_dir).join("000000010000000000000002");
    let segment = Kept::read(segment);
    // Damage the middle of the WAL in the branch's first segment. An import begins at the start of a segment, so the WAL does
    // too.
    let end = segment.bytes.iter().rposition(|byte| *byte != 0).unwrap();
    let begin = 0;
    assert!(end > begin + 20_000, "the first segment ends at {end}");
    segment.flip(&[(begin + end) / 2]);
    cluster.start();
    crate::crash::assert_all_there(&cluster, &told);
    commits_survive(&cluster, 2, || {
        // The pageserver reads the WAL again. What it cannot decode, it takes from another safekeeper.
        restart_pageserver(&cluster, || {});
    });
    restart_postgres(&cluster);
    crate::crash::assert_all_there(&cluster, &told);
    let log = log_of(Path::new(&cluster.nth("pageserver", 0).log));
    assert!(!log.contains("ingest stopped"), "{log}");
    assert_no_panic(&cluster);
}
