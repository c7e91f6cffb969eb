//! Safekeepers give up the WAL that the bucket has, and nothing that used this WAL stops working.

use crate::branch_starts::{files_at, records, wait_for_members};
use crate::collection::{LONG, NOISE, files_in, flush_early};
use crate::crash::lsn;
use ironpage_tests::{Cluster, wait_until};

/// Waits until a safekeeper has segments of the branch, and only later ones than `segment`.
pub fn wait_trimmed(cluster: &Cluster, safekeeper: usize, branch: &str, segment: &str) {
    let dir = files_at(&cluster.nth("safekeeper", safekeeper), &cluster.branch(branch).id).unwrap();
    wait_until(&format!("{} begins after {segment}", dir.display()), LONG, || {
        let names = files_in(&dir).into_iter().filter_map(|file| Some(file.file_name()?.to_str()?.to_string()));
        names.filter(|name| name.len() == segment.len()).min().is_some_and(|first| first.as_str() > segment)
    });
}

/// Writes to the branch until the first two safekeepers have trimmed its present segment. Returns the name of that segment.
pub fn write_until_trimmed(cluster: &Cluster, branch: &str) -> String {
    let segment = cluster.sql_on(branch, "select pg_walfile_name(pg_switch_wal())");
    cluster.sql_on(branch, &format!("create table filler as select {NOISE} from generate_series(1, 14000) g"));
    (0..2).for_each(|safekeeper| wait_trimmed(cluster, safekeeper, branch, &segment));
    segment
}

fn restart(cluster: &Cluster, branch: &str) {
    cluster.must(&["endpoint", "stop", branch]);
    cluster.must(&["endpoint", "start", branch]);
}

fn rows(cluster: &Cluster, branch: &str) -> String {
    cluster.sql_on(branch, "select string_agg(i::text, ' ' order by i) from t")
}

#[test]
fn branches_in_the_past_and_returning_safekeepers_need_no_trimmed_wal() {
    let cluster = Cluster::up("trimming");
    let pageserver = flush_early(&cluster);
    let mut session = cluster.session();
    session.must("create table several_wal_pages as select generate_series(1, 1000)");
    session.must("create table t as select 1 i");
    session.must("insert into t values (2)");
    let time = session.must("select to_json(clock_timestamp()) #>> '{}'");
    session.must("insert into t values (3)");
    drop(session);
    cluster.kill(&cluster.nth("safekeeper", 2));
    restart(&cluster, "main");
    let of_main = write_until_trimmed(&cluster, "main");

    // Only the archive has the WAL around that time.
    cluster.must(&["branch", "create", "past", "--at", &time]);
    cluster.must(&["endpoint", "start", "past", "--branch", "past"]);
    assert_eq!(rows(&cluster, "past"), "1 2");
    cluster.sql_on("past", "insert into t values (4)");
    let start = lsn(&cluster.branch("past").parent_lsn.unwrap());
    let dumped = records(&cluster, "past", start);
    assert!(dumped.first().is_some_and(|first| (start..=start + 40).contains(first)), "{start:X}: {dumped:X?}");
    let of_past = write_until_trimmed(&cluster, "past");

    // The third safekeeper has missed trimmed WAL of one branch, and has never heard of the other.
    restart(&cluster, "main");
    drop(pageserver);
    cluster.start();
    restart(&cluster, "past");
    wait_for_members(&cluster, "past", &[1, 2, 3]);
    cluster.kill(&cluster.nth("safekeeper", 0));
    for (branch, segment, expected) in [("main", of_main, "1 2 3 5"), ("past", of_past, "1 2 4 5")] {
        cluster.session_on(branch).must("insert into t values (5)");
        wait_trimmed(&cluster, 2, branch, &segment);
        restart(&cluster, branch);
        assert_eq!(rows(&cluster, branch), expected);
        let equal = format!("select count(*) from filler join (select {NOISE} from generate_series(1, 14000) g) s using (noise)");
        assert_eq!(cluster.sql_on(branch, &equal), "14000");
        cluster.must(&["endpoint", "stop", branch]);
    }
}
