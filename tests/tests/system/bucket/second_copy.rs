//! Runs the scripts of "A second copy" in docs/operations/bucket.md, with rclone and two stores that have different keys.

use super::stores::RealStore;
use super::{MINUTE, Outside, items, restore, up, wait_uploaded};
use ironpage_tests::stock::must;
use ironpage_tests::{Cluster, wait_until};
use serde_json::json;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

const MANUAL: &str = include_str!("../../../../docs/operations/bucket.md");
const RCLONE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/stores/rclone");

/// The machine that takes the copies. Each of its remotes is a name and a store.
struct Copier<'a>([(&'static str, &'a RealStore); 2]);

impl Copier<'_> {
    fn shell(&self, script: &str) -> Command {
        let mut shell = Command::new("bash");
        shell.env_clear().env("PATH", format!("{RCLONE}:/usr/bin:/bin")).env("RCLONE_CONFIG", "/dev/null");
        for (name, store) in self.0 {
            let (keys, endpoint) = (std::fs::read_to_string(store.credentials()).unwrap(), endpoint(store));
            let keys = keys.lines().map(|line| line.strip_prefix("AWS_").unwrap().split_once('=').unwrap());
            for (option, value) in keys.chain([("TYPE", "s3"), ("PROVIDER", "Rclone"), ("ENDPOINT", &endpoint)]) {
                shell.env(format!("RCLONE_CONFIG_{name}_{option}"), value);
            }
        }
        shell.args(["-ec", script, "script"]);
        shell
    }

    fn documented(&self, name: &str, arguments: &[&str]) -> String {
        let script = MANUAL.split("```").find(|block| block.contains(&format!("\n# {name} "))).unwrap();
        must(self.shell(script.strip_prefix("sh\n").unwrap()).args(arguments))
    }

    /// Returns the run's name.
    fn copy(&self) -> String {
        self.documented("copy-bucket", &["original:ironpage/live", "copy:ironpage/month"]);
        must(&mut self.shell("rclone lsf copy:ironpage/month/runs | sort | tail -1")).trim().into()
    }

    fn restore(&self, run: &str, name: &str) -> (Cluster, Outside) {
        let cluster = Cluster::prepare(name);
        let bucket = Outside::of(&cluster);
        self.documented("fetch-bucket", &["copy:ironpage/month", run, &bucket.0]);
        let report = restore(&cluster, &bucket.arguments(), &["--allow-lag"]);
        assert_eq!([&report["losses"], &report["damage"], &report["unrecovered"]], [&json!([]); 3], "{report}");
        cluster.must(&["scrub"]);
        (cluster, bucket)
    }
}

fn endpoint(store: &RealStore) -> String {
    format!("http://127.0.0.1:{}", store.place.port_base)
}

#[test]
fn copies_of_a_running_cluster_outlive_its_keys_and_its_bucket() {
    let [original, copy] = ["rclone"; 2].map(RealStore::start);
    let copier = Copier([("ORIGINAL", &original), ("COPY", &copy)]);
    let (cluster, keys) = (Cluster::prepare("second-copy"), original.credentials().display().to_string());
    let store = ["--bucket", "s3://ironpage/live", "--s3-endpoint", &endpoint(&original), "--s3-credentials", &keys];
    up(&cluster, &[&store[..], &["--bucket-grace", "30s"]].concat());
    cluster.sql("create table t(n serial, noise text)");
    cluster.must(&["tenant", "create", "doomed"]);
    cluster.must(&["branch", "create", "gone"]);

    let is_done = AtomicBool::new(false);
    let runs = std::thread::scope(|scope| {
        scope.spawn(|| {
            // The limit ends this thread if the other one panics.
            for _ in (0..300).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                cluster.sql("insert into t(noise) select md5(random()::text) from generate_series(1, 100)");
                std::thread::sleep(std::time::Duration::from_millis(200));
            }
        });
        let run = || {
            let rows: u64 = cluster.sql("select count(*) from t").parse().unwrap();
            wait_uploaded(&cluster);
            (copier.copy(), rows)
        };
        let first = run();
        cluster.must(&["tenant", "delete", "doomed", "--recursive"]);
        cluster.must(&["branch", "delete", "gone"]);
        cluster.sql("select pg_switch_wal()");
        // A deleted tenant leaves an empty tenant manifest, so only those with layers count.
        let count = |remote: &str| {
            let layers = format!("rclone lsf -R --files-only --include '*.layer' {remote}/tenants");
            must(&mut copier.shell(&format!("{layers} | cut -d/ -f1 | sort -u"))).lines().count()
        };
        wait_until("the bucket has dropped the tenant", 3 * MINUTE, || count("original:ironpage/live") == 1);
        let second = run();
        assert_eq!(count("copy:ironpage/month"), 2);
        is_done.store(true, Ordering::Relaxed);
        [first, second]
    });

    let listing = || must(&mut copier.shell("rclone lsf -R --format ps copy:ironpage/month/tenants | sort"));
    let before = listing();
    let delete = format!(
        "curl -s -o /dev/null -w '%{{http_code}}' --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
        --user $RCLONE_CONFIG_ORIGINAL_ACCESS_KEY_ID:$RCLONE_CONFIG_ORIGINAL_SECRET_ACCESS_KEY -X DELETE {}/ironpage/month/runs/{}",
        endpoint(&copy),
        runs[1].0
    );
    assert_eq!(must(&mut copier.shell(&delete)), "403");
    // The original is first damaged and then wiped, and the copying goes on.
    drop(cluster);
    let layer = before.lines().rfind(|line| line.contains(".layer")).unwrap().split(';').next().unwrap();
    must(
        &mut copier
            .shell(&format!("rclone delete original:ironpage/live; echo | rclone rcat original:ironpage/live/tenants/{layer}")),
    );
    copier.copy();
    must(&mut copier.shell("rclone delete original:ironpage/live"));
    assert_eq!(listing(), before);

    for ((run, rows), (name, count)) in runs.iter().zip([("second-copy-early", 2), ("second-copy-late", 1)]) {
        let (cluster, bucket) = copier.restore(run, name);
        assert_eq!(cluster.sql(&format!("select count(*) >= {rows} and count(*) = coalesce(max(n), 0) from t")), "t");
        assert_eq!([["tenant", "list"], ["branch", "list"]].map(|list| items(&cluster.json(&list)).len()), [count; 2]);
        drop((cluster, bucket));
    }
}
