//! What the bucket has of a working cluster, and what it drops.

use super::writer::{Writer, check_rows};
use super::{MINUTE, is_done, lsn, restore, switch_wal, up_on, wait_uploaded};
use crate::amount;
use crate::collection::{files_in, set_history};
use ironpage_tests::s3::{Server, Verb};
use ironpage_tests::{Cluster, eventually, keeps_within, wait_until};
use std::fs;
use std::ops::Range;
use std::time::{Duration, Instant};

const SEGMENT_BYTES: u64 = 16 << 20;

fn keys(store: &Server, part: &str) -> Vec<String> {
    store.objects().into_keys().filter(|key| key.contains(part)).collect()
}

/// The bytes of its segment that an object `SEGMENT.BEGIN-END.partial` has.
fn range_of(key: &str) -> Range<usize> {
    let (begin, end) = key.split('.').nth(1).and_then(|range| range.split_once('-')).unwrap();
    usize::from_str_radix(begin, 16).unwrap()..usize::from_str_radix(end, 16).unwrap()
}

/// Checks that the bucket gets the writer's WAL within 10 s, in pieces that have only new WAL.
fn check_pieces(cluster: &Cluster, store: &Server, segment: &str) {
    let pieces = || keys(store, &format!("{segment}."));
    for _ in 0..amount(1, 10) {
        keeps_within("a commit reaches the bucket", Duration::from_secs(10), || {
            let (end, begun) = (lsn(&cluster.sql("select pg_current_wal_flush_lsn()").into()) % SEGMENT_BYTES, Instant::now());
            wait_until("the bucket has the WAL", MINUTE, || pieces().iter().any(|key| range_of(key).end as u64 >= end));
            begun.elapsed()
        });
    }
    wait_until("the bucket has several pieces", MINUTE, || pieces().len() > 1);
    let ranges: Vec<_> = pieces().iter().map(|key| range_of(key)).collect();
    assert!(ranges.array_windows().all(|[one, next]| one.end == next.start), "{ranges:?}");
}

/// Finishes the segment, and checks that it replaces its pieces. All of them must have the bytes of the endpoint's `pg_wal`.
fn check_finished_segment(cluster: &Cluster, store: &Server, segment: &str) {
    let pieces: Vec<_> = keys(store, segment).iter().map(|key| (range_of(key), store.get(key).unwrap())).collect();
    let name = switch_wal(cluster);
    let original = fs::read(cluster.process("postgres", "main").data_dir.join("pg_wal").join(name)).unwrap();
    let whole = eventually("only the finished segment is left", MINUTE, || match &keys(store, segment)[..] {
        [key] if key.ends_with(segment) => store.get(key),
        _ => None,
    });
    assert!(whole == original, "{segment} differs from the endpoint's segment");
    for (range, bytes) in pieces {
        assert!(bytes == original[range.clone()], "{range:?} differs from the endpoint's segment");
    }
}

/// Whether the bucket has one manifest of the timeline, and as many layers of each length as the pageserver's disk.
fn has_only_present_files(cluster: &Cluster, store: &Server, id: &str) -> bool {
    let layers = format!("{id}/layers/");
    let files =
        files_in(&cluster.nth("pageserver", 0).data_dir).into_iter().filter(|file| file.to_string_lossy().contains(&layers));
    let mut local: Vec<_> = files.filter_map(|file| Some(file.metadata().ok()?.len())).collect();
    let mut stored: Vec<_> =
        store.objects().into_iter().filter(|(key, _)| key.contains(&layers)).map(|(_, length)| length).collect();
    local.sort_unstable();
    stored.sort_unstable();
    local == stored && keys(store, &format!("{id}/manifests/")).len() == 1
}

#[test]
fn the_bucket_gets_wal_within_ten_seconds_and_drops_what_no_window_or_branch_needs() {
    let store = Server::start();
    let cluster = up_on(&store, "bucket-archive", Duration::ZERO);
    let writer = Writer::start(&cluster, "main");
    let segment = cluster.sql("select pg_walfile_name(pg_current_wal_flush_lsn())");
    let main = cluster.branch("main").id;
    let segment = format!("{main}/wal/{segment}");
    let main_tenant = cluster.json(&["status"])["bucket"]["tenants"][0]["id"].as_str().unwrap().to_string();
    let of_other_tenants = || Vec::from_iter(keys(&store, "tenants/").into_iter().filter(|key| !key.contains(&main_tenant)));
    cluster.must(&["tenant", "create", "other"]);
    cluster.sql("create table dropped as select generate_series(1, 50000) i");
    cluster.must(&["branch", "create", "kept"]);
    cluster.must(&["branch", "create", "dev"]);
    cluster.must(&["endpoint", "start", "dev"]);
    cluster.must(&["endpoint", "stop", "dev"]);
    cluster.sql("drop table dropped");
    check_pieces(&cluster, &store, &segment);
    let (written, dev) = (writer.stop(), cluster.branch("dev").id);
    check_finished_segment(&cluster, &store, &segment);
    wait_uploaded(&cluster);
    assert!(!keys(&store, &format!("{dev}/wal/")).is_empty());
    assert!(of_other_tenants().iter().any(|key| key.contains("/layers/")));

    cluster.must(&["branch", "delete", "dev"]);
    cluster.must(&["tenant", "delete", "other", "--recursive"]);
    set_history(&cluster, "main", 0);
    wait_until("the deleted branch's objects are gone", MINUTE, || keys(&store, &dev).is_empty());
    wait_until(
        "only an inventory tells of the deleted tenant",
        MINUTE,
        || matches!(&of_other_tenants()[..], [last] if last.contains("/inventories/")),
    );
    wait_until("the WAL from before the window is gone", MINUTE, || keys(&store, &segment).is_empty());
    wait_until("replaced layers, manifests and inventories are gone", MINUTE, || {
        store.count(|request| is_done(request, Verb::Delete, &format!("{main}/layers/"))) > 0
            && has_only_present_files(&cluster, &store, &main)
            && keys(&store, &format!("{main_tenant}/inventories/")).len() == 1
    });

    cluster.must(&["down"]);
    cluster.must(&["destroy"]);
    restore(&cluster, &store.arguments(), &[]);
    let restored: Vec<_> = cluster.status().branches.iter().map(|branch| format!("{}/{}", branch.tenant, branch.name)).collect();
    assert_eq!(restored, ["main/main", "main/kept"]);
    written.check(&cluster);
    cluster.must(&["endpoint", "start", "kept"]);
    check_rows(&cluster, "kept");
    assert_eq!(cluster.sql_on("kept", "select count(*), sum(i) from dropped"), "50000|1250025000");
}
