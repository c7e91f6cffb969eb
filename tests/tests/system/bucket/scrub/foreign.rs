//! WAL segments of another branch, whose checksums are all right.

use super::*;

/// Branches `x` and `y` write the same statements with other values. Returns the name of the segment that both have filled.
fn write_siblings(cluster: &Cluster) -> String {
    cluster.sql("create table t (v text) with (autovacuum_enabled = off)");
    switch_wal(cluster);
    for name in ["x", "y"] {
        cluster.must(&["branch", "create", name]);
    }
    let [x, y] = ["x", "y"].map(|name| {
        cluster.must(&["endpoint", "start", name]);
        cluster.sql_on(name, &format!("insert into t select '{name}' from generate_series(1, 1000)"));
        let segment = cluster.sql_on(name, "select pg_walfile_name(pg_switch_wal())");
        cluster.sql_on(name, "insert into t values ('later')");
        segment
    });
    assert_eq!(x, y);
    cluster.wait_safekeepers_level(MINUTE);
    wait_confirmed(cluster);
    x
}

#[test]
fn a_siblings_segment_on_one_safekeeper_is_reported_and_never_replaces_the_object() {
    let store = Server::start();
    let cluster = up_on(&store, "scrub-foreign", Duration::ZERO);
    let segment = write_siblings(&cluster);
    let [x, y] = ["x", "y"].map(|name| cluster.branch(name).id);
    let file = |number, branch: &str| {
        let files = files_in(&cluster.nth("safekeeper", number).data_dir);
        files.into_iter().find(|file| file.ends_with(format!("{branch}/{segment}"))).unwrap()
    };
    let key = |branch: &str| store.objects().into_keys().find(|key| key.contains(branch) && key.ends_with(&segment)).unwrap();
    let (key, siblings) = (key(&x), store.get(&key(&y)).unwrap());
    let good = store.get(&key).unwrap();

    // The pageserver reads from one of them first, so each takes a turn.
    for number in 0..3 {
        let victim = file(number, &x);
        fs::copy(file(number, &y), &victim).unwrap();
        assert_says(&scrub(&cluster, 1), &format!("the copies of WAL segment {segment} have different records"));
        cluster.must_fail(1, &["status", "--check"]);
        assert!(store.get(&key).unwrap() == good);

        fs::remove_file(&victim).unwrap();
        assert_says(&scrub(&cluster, 0), "repaired");
        assert!(fs::read(&victim).unwrap() == fs::read(file((number + 1) % 3, &x)).unwrap());
    }

    // A lost file is not fetched from peers that disagree.
    for (foreign, lost) in [(0, 1), (2, 1)] {
        let [victim, missing] = [foreign, lost].map(|number| file(number, &x));
        fs::copy(file(foreign, &y), &victim).unwrap();
        fs::remove_file(&missing).unwrap();
        assert_says(&scrub(&cluster, 1), "Copies that disagree");
        assert!(!missing.exists());
        fs::remove_file(&victim).unwrap();
        scrub(&cluster, 0);
        assert!(store.get(&key).unwrap() == good);
    }

    // One safekeeper alone does not outweigh an object, but two do.
    store.put(&key, siblings.clone());
    (0..2).for_each(|number| cluster.kill(&cluster.nth("safekeeper", number)));
    assert_says(&scrub(&cluster, 1), "against the bucket");
    assert!(store.get(&key).unwrap() == siblings);
    cluster.start();
    scrub(&cluster, 0);
    assert!(store.get(&key).unwrap() == good);
    assert_eq!(cluster.sql_on("x", "select string_agg(distinct v, ' ') from t"), "later x");
}
