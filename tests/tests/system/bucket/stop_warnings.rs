//! When a stop warns that the bucket may lack commits.

use super::{Outside, assert_says, exits, starting, up};
use ironpage_tests::{Cluster, signal};
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::{Command, Stdio};

fn warns(code: i32, command: Command) -> bool {
    exits(code, command).concat().contains("may lack commits")
}

/// Runs `up` while the pageserver's port is taken, so that it fails after the start of the safekeepers.
fn failed_up_warns(cluster: &Cluster) -> bool {
    let _taken = TcpListener::bind(&cluster.nth("pageserver", 0).listen[0]).unwrap();
    warns(1, cluster.command(&["up"]))
}

#[test]
fn a_failed_up_or_restore_does_not_warn_of_missing_commits() {
    let (cluster, new) = (Cluster::prepare("failed-start"), Cluster::prepare("failed-restore"));
    let bucket = Outside::of(&cluster);
    up(&cluster, &bucket.arguments());
    cluster.must(&["down"]);
    assert!(!failed_up_warns(&cluster));

    // The daemons end at their start, because they cannot read this file.
    fs::create_dir(&new.dir).unwrap();
    let models = [&cluster, &new].map(|it| it.dir.join("device-model.toml"));
    models.iter().for_each(|model| fs::write(model, "damaged").unwrap());
    for _ in 0..2 {
        assert!(!warns(1, cluster.command(&["up"])));
    }
    let said = exits(1, starting(&new, &["restore"], &bucket.arguments())).concat();
    assert_says(&said, "the restore has not finished");
    assert!(!said.contains("may lack commits"), "{said}");
    models.iter().for_each(|model| fs::remove_file(model).unwrap());
    assert!(!warns(0, cluster.command(&["destroy"])) && !warns(0, new.command(&["destroy"])));
}

#[test]
fn a_warning_of_missing_commits_is_repeated_until_a_pageserver_has_uploaded_them() {
    let cluster = Cluster::prepare("repeated-warning");
    let bucket = Outside::of(&cluster);
    let commit_without_pageserver = |table: &str| {
        up(&cluster, &bucket.arguments());
        cluster.sql(&format!("create table {table}(i int)"));
        let mut session = cluster.session();
        session.must(&format!("insert into {table} values (1)"));
        cluster.kill(&cluster.nth("pageserver", 0));
        // A `restart` that fails after it has stopped the pageserver leaves no pid file.
        fs::remove_file(cluster.dir.join("run/pageserver-1.pid")).unwrap();
        session.must(&format!("insert into {table} values (2)"));
        cluster.must(&["endpoint", "stop", "main", "--immediate"]);
        assert!(warns(0, cluster.command(&["down"])));
    };
    commit_without_pageserver("a");
    assert!(failed_up_warns(&cluster));
    // The pageserver cannot know whether dead safekeepers have more.
    cluster.start();
    (1..=3).for_each(|id| crate::safekeepers::kill(&cluster, id));
    cluster.must(&["endpoint", "stop", "main", "--immediate"]);
    assert!(warns(0, cluster.command(&["down"])));
    cluster.start();
    assert!(!warns(0, cluster.command(&["down"])) && !warns(0, cluster.command(&["down"])));

    commit_without_pageserver("b");
    assert!(warns(0, cluster.command(&["destroy"])));
}

#[test]
fn a_stop_warns_if_the_pageserver_is_killed_in_its_course() {
    let cluster = Cluster::up("killed-in-stop");
    let pageserver = cluster.nth("pageserver", 0);
    // Without a quorum the endpoint's stop waits, so the kill comes after `down` has first looked at the pageserver.
    let frozen = [0, 1].map(|number| cluster.nth("safekeeper", number).pid.unwrap());
    frozen.iter().for_each(|pid| signal(*pid, libc::SIGSTOP));
    let mut down = cluster.command(&["down"]).stderr(Stdio::piped()).spawn().unwrap();
    let mut said = BufReader::new(down.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(said.any(|line| line.starts_with("endpoint main: stopping")));
    cluster.kill(&pageserver);
    frozen.iter().for_each(|pid| signal(*pid, libc::SIGCONT));
    assert_says(&said.collect::<String>(), "the bucket may lack commits");
    assert!(down.wait().unwrap().success());
}
