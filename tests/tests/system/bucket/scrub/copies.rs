//! The safekeepers' copies of a tenant's metadata, which a pageserver needs after the loss of its disk.

use super::*;
use crate::bucket::damage::{lose_pageserver, try_up};
use std::process::Stdio;

/// One file of each safekeeper. The cluster has only one tenant.
fn copies(cluster: &Cluster) -> [PathBuf; 3] {
    let is_copy = |file: &PathBuf| file.extension().is_some_and(|it| it == "metadata");
    [0, 1, 2].map(|number| files_in(&cluster.nth("safekeeper", number).data_dir).into_iter().find(is_copy).unwrap())
}

#[test]
fn a_pass_writes_damaged_and_missing_copies_again() {
    let cluster = Cluster::up("scrub-copies");
    wait_confirmed(&cluster);
    let [first, second, third] = copies(&cluster);
    invert(&first, 20);
    fs::remove_file(&third).unwrap();
    assert_says(&scrub(&cluster, 0), ".metadata of safekeeper-1 and safekeeper-3 was damaged or missing");
    assert!([first, third].iter().all(|file| fs::read(file).unwrap() == fs::read(&second).unwrap()));
    assert_clean(&cluster);
    cluster.must(&["branch", "create", "later"]);
}

#[test]
fn a_copy_stays_damaged_while_its_safekeeper_does_not_answer() {
    let cluster = Cluster::up("scrub-silent-copy");
    wait_confirmed(&cluster);
    let [first, second, _] = copies(&cluster);
    let (obstacle, before) = (first.with_extension("metadata.tmp"), fs::read(&second).unwrap());
    fs::create_dir(&obstacle).unwrap();
    invert(&first, 20);
    let during = std::thread::scope(|scope| {
        let pass = scope.spawn(|| scrub(&cluster, 1));
        wait_until("the repair has begun", MINUTE, || fs::read(&second).unwrap() != before);
        cluster.kill(&cluster.nth("safekeeper", 0));
        pass.join().unwrap()
    });
    for said in [during, scrub(&cluster, 1)] {
        assert_says(&said, ".metadata of safekeeper-1 is damaged");
        assert!(!said.contains("is written again"), "{said}");
    }
    fs::remove_dir(&obstacle).unwrap();
    cluster.start();
    scrub(&cluster, 0);
    assert!(fs::read(&first).unwrap() == fs::read(&second).unwrap());
}

#[test]
fn without_an_intact_copy_a_recovery_takes_the_buckets_metadata_unless_that_is_older() {
    let store = Server::start();
    let cluster = up_on(&store, "lost-copies", Duration::ZERO);
    let expected = load(&cluster, 100);
    wait_confirmed(&cluster);
    let files = copies(&cluster);
    lose_pageserver(&cluster);
    files[..2].iter().for_each(|file| invert(file, 20));
    fs::remove_file(&files[2]).unwrap();
    try_up(0, &cluster);
    assert_eq!(cluster.sql(ALL_ROWS), expected);

    wait_confirmed(&cluster);
    store.inject(Fault::Down);
    cluster.must(&["branch", "create", "new"]);
    wait_until("all safekeepers know of the branch", MINUTE, || {
        files.iter().all(|file| fs::read(file).unwrap().windows(3).any(|it| it == b"new"))
    });
    lose_pageserver(&cluster);
    store.heal();
    files.iter().for_each(|file| invert(file, 20));
    let said = try_up(1, &cluster);
    ["may be lost", files[0].file_name().unwrap().to_str().unwrap()].iter().for_each(|it| assert_says(&said, it));
    invert(&files[1], 20);
    assert_says(&cluster.must(&["tenant", "recover", "main"]), "is served again");
    cluster.must(&["endpoint", "start", "new"]);
    assert_eq!(cluster.sql_on("new", ALL_ROWS), expected);
}

/// Follows docs/operations/troubleshooting.md.
#[test]
fn status_names_the_file_if_two_generation_records_are_damaged_and_a_copy_of_the_third_repairs_them() {
    let cluster = Cluster::up("lost-registers");
    let expected = load(&cluster, 100);
    wait_confirmed(&cluster);
    let copies = copies(&cluster);
    let registers = copies.clone().map(|file| file.with_extension(""));
    lose_pageserver(&cluster);
    registers[..2].iter().for_each(|file| fs::write(file, "damaged").unwrap());
    let mut waiting = starting(&cluster, &["up", "--detach"], &[""; 0]).stderr(Stdio::null()).spawn().unwrap();
    wait_until("status names the file", MINUTE, || {
        String::from_utf8_lossy(&cluster.ironpage(&["status"]).stdout).contains("the file registers/TENANT")
    });
    signal(waiting.id() as _, libc::SIGINT);
    waiting.wait().unwrap();
    cluster.must(&["down"]);
    for [first, second, intact] in [registers, copies] {
        [first, second].iter().for_each(|file| fs::write(file, fs::read(&intact).unwrap()).unwrap());
    }
    cluster.start();
    assert_eq!(cluster.sql(ALL_ROWS), expected);
    cluster.must(&["branch", "create", "later"]);
}
