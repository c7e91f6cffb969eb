//! The cluster map's store goes away, or loses its data.

use super::{move_to, owner, up, wait_for_problem, wait_healthy, with_etcd};
use crate::bucket::assert_says;
use crate::bucket::writer::Writer;
use ironpage_tests::etcd::Etcd;
use ironpage_tests::stock::must;
use ironpage_tests::{Cluster, Platform, signal, wait_until};
use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

#[test]
fn queries_starts_and_restarts_work_without_etcd_and_one_command_rebuilds_its_lost_map() {
    let cluster = Cluster::prepare("map-etcd");
    let mut etcd = Etcd::beside(&cluster);
    up(&cluster, 2, &with_etcd(&etcd));
    cluster.must(&["tenant", "create", "other"]);
    move_to(&cluster, "other", 1);
    move_to(&cluster, "main", 2);
    let written = Writer::start(&cluster, "main").stop();

    for step in ["frozen", "dead"] {
        if step == "frozen" {
            signal(etcd.pid(), libc::SIGSTOP)
        } else {
            etcd.kill()
        }
        written.check(&cluster);
        cluster.must(&["branch", "create", step]);
        cluster.must(&["endpoint", "start", step]);
        cluster.must(&["down"]);
        cluster.start();
        written.check(&cluster);
        assert_eq!(owner(&cluster, "main"), 2);
        wait_for_problem(&cluster, "cannot be reached");
    }
    assert_says(&cluster.must_fail(1, &["tenant", "create", "third"]), "cannot be reached");
    assert_says(&cluster.must_fail(1, &["tenant", "move", "main"]), "cannot be reached");
    assert_says(&cluster.must_fail(1, &["pageserver", "rebuild-map"]), "cannot be reached");

    let second = cluster.nth("pageserver", 1);
    cluster.kill(&second);
    fs::remove_dir_all(&second.data_dir).unwrap();
    // Tenant main cannot start now, so `up` may fail.
    cluster.ironpage(&["up", "--detach", "--no-restart"]);
    wait_for_problem(&cluster, "Tenants that its disk lacks are not served");

    let (data, backup) = (etcd.dir.join("data"), etcd.dir.join("backup"));
    must(Command::new("cp").arg("-a").arg(&data).arg(&backup));
    etcd.start();
    wait_healthy(&cluster);
    assert_says(&cluster.must(&["pageserver", "rebuild-map"]), "is intact");
    cluster.must(&["tenant", "create", "third"]);
    move_to(&cluster, "third", 2);
    move_to(&cluster, "main", 1);

    // First an old backup comes back, and then nothing.
    for (from, to) in [(1, 2), (2, 1)] {
        etcd.kill();
        fs::remove_dir_all(&data).unwrap();
        let _ = fs::rename(&backup, &data);
        etcd.start();
        wait_for_problem(&cluster, "`ironpage pageserver rebuild-map`");
        assert_says(&cluster.must(&["pageserver", "rebuild-map"]), "is rebuilt. Pageservers: 2, tenants: 3");
        wait_healthy(&cluster);
        assert_eq!(["main", "other", "third"].map(|tenant| owner(&cluster, tenant)), [from, 1, 2]);
        move_to(&cluster, "main", to);
    }
    written.check(&cluster);
}

#[test]
fn a_damaged_map_file_is_rebuilt_even_if_only_the_safekeepers_know_the_tenants() {
    let cluster = Cluster::prepare("map-file");
    up(&cluster, 2, &[]);
    cluster.must(&["tenant", "create", "other"]);
    move_to(&cluster, "main", 2);
    let (written, file) = (Writer::start(&cluster, "main").stop(), cluster.dir.join("map.json"));
    fs::write(&file, &fs::read(&file).unwrap()[..200]).unwrap();
    wait_for_problem(&cluster, "is lost");
    cluster.must(&["pageserver", "rebuild-map"]);
    wait_healthy(&cluster);
    assert_eq!(owner(&cluster, "main"), 2);

    cluster.must(&["down"]);
    fs::remove_file(&file).unwrap();
    ["pageserver-1", "pageserver-2"].into_iter().for_each(|name| fs::remove_dir_all(cluster.dir.join(name)).unwrap());
    assert_says(&cluster.must_fail(1, &["up", "--detach", "--no-restart"]), "`ironpage pageserver rebuild-map`");
    assert_says(&cluster.must(&["pageserver", "rebuild-map"]), "tenants: 2");
    cluster.start();
    written.check(&cluster);
    move_to(&cluster, "other", 2);
}

#[test]
fn a_rebuild_takes_the_copy_of_another_pageserver_if_the_first_has_lost_its_own() {
    let cluster = Cluster::prepare("map-other-copy");
    up(&cluster, 2, &[]);
    move_to(&cluster, "main", 2);
    let file = cluster.dir.join("map.json");
    // The file is still valid JSON.
    fs::write(&file, fs::read_to_string(&file).unwrap().replace(r#""owner":2"#, r#""owner":1"#)).unwrap();
    wait_for_problem(&cluster, "its checksum is wrong");
    cluster.must(&["pageserver", "rebuild-map"]);

    let first = cluster.nth("pageserver", 0);
    cluster.kill(&first);
    fs::remove_dir_all(&first.data_dir).unwrap();
    fs::remove_file(&file).unwrap();
    assert_says(&cluster.must_fail(1, &["up", "--detach", "--no-restart"]), "`ironpage pageserver rebuild-map`");
    assert_says(&cluster.must(&["pageserver", "rebuild-map"]), "Pageservers: 2, tenants: 1");
    wait_healthy(&cluster);
    assert_eq!(owner(&cluster, "main"), 2);
}

#[test]
fn status_reports_a_pageserver_that_runs_although_the_map_lacks_it() {
    let cluster = Cluster::prepare("map-removed");
    up(&cluster, 2, &[]);
    assert_eq!(cluster.http("DELETE", "/v1/pageservers/2", "").status, 204);
    wait_for_problem(&cluster, "runs, but is not in the cluster map");
    cluster.must(&["pageserver", "remove", "2"]);
    wait_healthy(&cluster);
}

#[test]
fn a_removed_pageserver_stays_out_if_the_map_is_rebuilt_before_or_after_that() {
    let cluster = Cluster::prepare("map-removed-rebuilt");
    up(&cluster, 2, &[]);
    let url = format!("http://{}/v1/pageservers", super::column(&cluster, "/http")[1].as_str().unwrap());
    let says = |text: &str| must(Command::new("curl").args(["-s", "--noproxy", "*", &url])).contains(text);
    let rebuild = || {
        fs::remove_file(cluster.dir.join("map.json")).unwrap();
        ironpage_tests::wait_until("it misses the map", super::MINUTE, || says("is lost"));
        assert_eq!(cluster.http("POST", "/v1/pageservers/rebuild-map", "").status, 200);
        ironpage_tests::wait_until("it has the new map", super::MINUTE, || !says("is lost"));
    };
    let stays_out = || {
        ironpage_tests::wait_until("it stays out", super::MINUTE, || says("was removed from the cluster map"));
        assert_eq!(super::column(&cluster, "/id"), [1]);
    };
    rebuild();
    wait_healthy(&cluster);
    assert_eq!(cluster.http("DELETE", "/v1/pageservers/2", "").status, 204);
    stays_out();
    rebuild();
    stays_out();
}

#[test]
fn project_create_says_that_it_waits_for_etcd_and_ends_when_that_is_back() {
    let cluster = Cluster::prepare("map-etcd-project");
    let mut etcd = Etcd::beside(&cluster);
    let platform = Platform::on(cluster, &["--etcd", &etcd.url()]);
    let (cluster, said) = (&platform.cluster, platform.cluster.dir.join("run/said"));
    etcd.kill();
    let mut create = cluster.command(&["project", "create", "shop", "--json"]);
    let create = create.stdout(Stdio::piped()).stderr(fs::File::create(&said).unwrap()).spawn().unwrap();
    let has_reason = || fs::read_to_string(&said).unwrap().contains("cannot be reached");
    wait_until("the command names the map", Duration::from_secs(30), has_reason);
    etcd.start();
    let output = create.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", fs::read_to_string(&said).unwrap());
    assert!(!String::from_utf8_lossy(&output.stdout).contains("creating"), "{output:?}");
    assert_says(&cluster.must(&["psql", "--project", "shop", "--", "-Atc", "select 'works'"]), "works");
}

#[test]
fn an_empty_pageserver_is_removed_from_etcd_without_a_drain() {
    let cluster = Cluster::prepare("map-etcd-remove");
    let etcd = Etcd::beside(&cluster);
    up(&cluster, 2, &with_etcd(&etcd));
    assert_says(&cluster.must(&["tenant", "list"]), "PAGESERVER");
    cluster.must(&["pageserver", "remove", "2"]);
    assert_eq!(super::column(&cluster, "/id"), [1]);
    wait_healthy(&cluster);
}

#[test]
fn the_map_moves_from_its_file_to_etcd_and_back() {
    let cluster = Cluster::prepare("map-moving");
    let etcd = Etcd::beside(&cluster);
    up(&cluster, 2, &[]);
    assert_says(&cluster.must_fail(1, &["up", "--detach", "--etcd", &etcd.url()]), "run `ironpage down` first");
    cluster.must(&["down"]);
    let unused = format!("http://127.0.0.1:{}", cluster.port_base);
    assert_says(&cluster.must_fail(1, &["up", "--detach", "--etcd", &unused]), "no etcd listens");
    for (store, from, to) in [(etcd.url(), 1, 2), ("none".into(), 2, 1)] {
        cluster.must(&["down"]);
        up(&cluster, 1, &["--etcd".into(), store.clone()]);
        assert_eq!(owner(&cluster, "main"), from);
        move_to(&cluster, "main", to);
        assert_says(&cluster.must(&["pageserver", "list"]), if store == "none" { "map.json" } else { &store });
    }
}
