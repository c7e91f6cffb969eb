//! The pageservers of an installed cluster get their safekeeper list from the pageserver host, through the cluster map.

use super::site::{Site, edited, start};
use super::{MINUTE, column, move_to, wait_for_problem, wait_healthy};
use crate::bucket::assert_says;
use crate::bucket::writer::Writer;
use crate::collection::Load;
use ironpage_tests::{Cluster, signal, wait_until};
use std::fs;

/// Starts pageserver 2 with this line for its safekeepers.
fn second(site: &Site, line: &str) -> Load {
    start("pageserver", &edited(site.configure("second", 2, 26, &site.with_map), "roster = 'roster'", line))
}

fn wait_for_both(cluster: &Cluster) {
    wait_until("both pageservers answer", MINUTE, || column(cluster, "/load/cores") == [1, 1]);
}

/// Replaces the oldest safekeeper, which has the id and the port offset `old`, by an edit of the file `roster`.
fn replace_safekeeper(site: &mut Site, host: Option<&Cluster>, old: u16) {
    let (new, offset) = (old + 3, 17 + old);
    site.safekeepers.remove(0);
    site.safekeepers.push(site.safekeeper(new, offset));
    let file = edited(site.at("roster"), &format!("{old} {}", site.address(old)), &format!("{new} {}", site.address(offset)));
    edited(file, &format!("serial {old}"), &format!("serial {}", old + 1));
    host.unwrap_or(&site.cluster).must(&["safekeeper", "list", "--wait"]);
}

#[test]
fn a_pageserver_with_a_wrong_safekeeper_list_uses_that_of_the_cluster() {
    let (site, other) = (Site::new("list-wrong"), Cluster::up("list-other"));
    let cluster = &site.cluster;
    site.up(&site.with_map);
    let written = Writer::start(cluster, "main").stop();
    fs::write(site.at("foreign"), fs::read_to_string(other.dir.join("run/roster")).unwrap() + "serial 9\n").unwrap();
    let records = || fs::read_dir(other.dir.join("safekeeper-1/registers")).unwrap().count();
    let before = records();
    for (name, line) in [("foreign", "roster = 'foreign'".into()), ("short", format!("safekeepers = [{:?}]", site.address(1)))] {
        let _second = second(&site, &line);
        wait_for_both(cluster);
        move_to(cluster, "main", 2);
        cluster.must(&["branch", "create", name]);
        cluster.must(&["endpoint", "start", name]);
        if name == "foreign" {
            wait_for_problem(cluster, "differs from that of pageserver 1, and is ignored");
        }
        move_to(cluster, "main", 1);
        wait_until("the branch has three safekeepers", MINUTE, || {
            let branch = cluster.http("GET", &format!("/v1/tenants/main/branches/{name}"), "");
            branch.body.contains(r#""safekeepers":[1,2,3]"#)
        });
    }
    assert_eq!(records(), before, "the other cluster's safekeepers got a generation record");
    written.check(cluster);
    cluster.must(&["down"]);
}

#[test]
fn the_wait_for_a_safekeeper_list_outlasts_a_late_answer() {
    let site = Site::new("list-late");
    site.up(&site.with_map);
    let slow = second(&site, "");
    wait_for_both(&site.cluster);
    move_to(&site.cluster, "main", 2);
    signal(slow.0.id().cast_signed(), libc::SIGSTOP);
    let mut command = site.cluster.command(&["safekeeper", "list", "--wait"]).spawn().unwrap();
    // The command waits 2 s for one answer.
    std::thread::sleep(MINUTE / 15);
    signal(slow.0.id().cast_signed(), libc::SIGCONT);
    assert!(command.wait().unwrap().success());
    site.cluster.must(&["down"]);
}

#[test]
fn an_edit_on_the_pageserver_host_reaches_all_pageservers_also_after_the_host_has_moved() {
    let mut site = Site::new("list-edits");
    // This makes a map of format 1, as earlier releases did.
    site.up(&format!("{}shared_roster = true", site.with_map));
    let has_format = |number| fs::read_to_string(site.at("first/map.json")).unwrap().contains(&format!(r#""format":{number}"#));
    let waiting = second(&site, "");
    site.wait_for_log("second", "the cluster map has none yet");
    assert!(has_format(1));
    site.configure("first", 1, 4, &site.with_map);
    site.cluster.must(&["restart"]);
    wait_for_both(&site.cluster);
    assert!(has_format(2));

    move_to(&site.cluster, "main", 2);
    let (writer, backup) = (Writer::start(&site.cluster, "main"), fs::read(site.at("roster")).unwrap());
    replace_safekeeper(&mut site, None, 1);
    let written = writer.stop();

    // The list survives a restart without etcd, and the loss of etcd's data.
    site.etcd.kill();
    drop(waiting);
    let _second = second(&site, "");
    site.wait_for_log("second", "safekeeper list 2: 3 copies on safekeepers 2, 3, 4");
    fs::remove_dir_all(site.at("data")).unwrap();
    site.etcd.start();
    site.cluster.must(&["pageserver", "rebuild-map"]);
    let present = fs::read(site.at("roster")).unwrap();
    fs::write(site.at("roster"), &backup).unwrap();
    wait_for_problem(&site.cluster, "has gone back to serial 1");
    wait_for_problem(&site.cluster, "a pageserver does not use safekeeper list 1 yet");
    fs::write(site.at("roster"), &present).unwrap();
    wait_healthy(&site.cluster);

    // The new host first has the list of an old backup.
    site.cluster.must(&["down"]);
    let host = Cluster::prepare("list-new-host");
    let (file, ports) = (site.configure("third", 3, 28, &site.with_map), host.port_base.to_string());
    let up = ["up", "--no-restart", "--config", file.to_str().unwrap(), "--port-base", &ports];
    fs::write(site.at("roster"), backup).unwrap();
    let said = String::from_utf8(host.ironpage(&up).stderr).unwrap();
    ["pageserver-3", "Write these lines into its file: serial 2; copies 3"].iter().for_each(|text| assert_says(&said, text));
    wait_for_problem(&host, "the pageservers use the safekeeper list of pageserver 1");
    fs::write(site.at("roster"), present).unwrap();
    host.must(&["pageserver", "remove", "1"]);
    replace_safekeeper(&mut site, Some(&host), 2);
    host.must(&up);
    wait_healthy(&host);

    // The old host comes back, and takes neither the branch nor the list.
    let mut session = host.session();
    session.must("select");
    let said = site.cluster.must_fail(1, &["up", "--detach", "--no-restart"]);
    ["runs on the cluster's pageserver host", "no longer the pageserver host"].iter().for_each(|text| assert_says(&said, text));
    session.must("create table later ()");
    written.check(&host);
    site.cluster.must(&["down"]);
    host.must(&["down"]);

    // A host that has lost everything rebuilds the map with an older list.
    site.etcd.kill();
    ["data", "third"].iter().for_each(|name| fs::remove_dir_all(site.at(name)).unwrap());
    site.etcd.start();
    edited(site.at("roster"), "serial 3", "serial 2");
    let _third = start("pageserver", &file);
    wait_until("the map is rebuilt", MINUTE, || host.ironpage(&["pageserver", "rebuild-map"]).status.success());
    let said = || {
        let mut curl = std::process::Command::new("curl");
        ironpage_tests::stock::must(curl.args(["-s", "--noproxy", "*", &format!("http://{}/v1/pageservers", site.address(27))]))
    };
    wait_until("the other one keeps its list", MINUTE, || said().contains("is older than this pageserver's (serial 3;"));
    edited(site.at("roster"), "serial 2", "serial 3");
    wait_for_both(&host);
}
