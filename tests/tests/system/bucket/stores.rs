//! A round trip through a store: doctor, load, loss of the whole cluster, restore. It prints the speeds that it sees.

use super::{assert_says, exits, items, restore, starting, up, wait_uploaded};
use crate::amount;
use ironpage_tests::s3::{self, Certificate, Server};
use ironpage_tests::stock::{amcheck, must};
use ironpage_tests::{Cluster, Stock, signal, wait_until};
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(600);
const MIB: f64 = (1 << 20) as f64;
const ROW: &str = "select md5(noise) from data where id = 1234";
const ALL_ROWS: &str = "select count(*), sum(hashtext(noise) # id) from data";

#[test]
fn a_cluster_comes_back_from_each_store() {
    let server = Server::start();
    round_trip("test-server", &server.endpoint(), &server.credentials(), &[]);
    drop(server);
    for name in amount(&[][..], &["radosgw", "rclone"]) {
        let store = RealStore::start(name);
        round_trip(name, &format!("http://127.0.0.1:{}", store.place.port_base), &store.credentials(), &[]);
    }
}

#[test]
#[ignore = "needs MinIO; ./dev test --all runs it"]
fn a_cluster_comes_back_from_minio_with_a_self_signed_certificate() {
    let store = RealStore::start("minio");
    let ca = store.place.dir.join("certs/public.crt");
    let options = ["--s3-ca", ca.to_str().unwrap(), "--s3-addressing", "virtual-host"];
    round_trip("minio", &format!("https://s3.localhost:{}", store.place.port_base), &store.credentials(), &options);
}

#[test]
#[ignore = "needs MinIO; ./dev test --all runs it"]
fn the_heartbeat_leaves_no_versions_in_minio() {
    let store = RealStore::start("minio");
    let (ca, credentials) = (store.place.dir.join("certs/public.crt"), store.credentials());
    let endpoint = format!("https://s3.localhost:{}", store.place.port_base);
    let keys = fs::read_to_string(&credentials).unwrap();
    let user = Vec::from_iter(keys.lines().map(|line| line.split_once('=').unwrap().1)).join(":");
    let request = |query: &str, more: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["-fsS", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", &user, "--cacert"]).arg(&ca);
        must(curl.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", &format!("{endpoint}/ironpage?{query}")]).args(more))
    };
    request("versioning=", &["-X", "PUT", "-d", "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"]);

    let (cluster, [ca, credentials]) =
        (Cluster::prepare("minio-versions"), [&ca, &credentials].map(|path| path.to_str().unwrap()));
    let options = ["--bucket", "s3://ironpage", "--s3-endpoint", &endpoint, "--s3-ca", ca, "--s3-credentials", credentials];
    assert_says(&up(&cluster, &options), "the bucket has versioning");
    let log = cluster.nth("pageserver", 0).log;
    wait_until("the pageserver warns", PATIENCE, || fs::read_to_string(&log).unwrap().contains("the bucket has versioning"));
    cluster.must(&["down"]);
    let versions = request("prefix=heartbeats&versions=", &[]);
    assert!(versions.matches("<Version>").count() == 1 && !versions.contains("<DeleteMarker>"), "{versions}");
}

#[test]
fn the_certificate_and_the_addressing_of_a_store_are_remembered() {
    let (server, dir) = (Server::start(), Stock::scratch("s3-ca"));
    let certificate = Certificate::new(&dir, "store", &["-addext", "subjectAltName=DNS:ironpage.localhost"]);
    server.use_tls(&certificate);
    let mut options = Vec::from(server.arguments().map(|argument| argument.replace("127.0.0.1", "localhost")));
    options.extend(["--s3-addressing", "virtual-host"].map(String::from));
    let cluster = Cluster::prepare("store-ca");
    assert_says(&exits(1, starting(&cluster, &["up", "--detach"], &options)).concat(), "--s3-ca FILE");
    options.extend(["--s3-ca".into(), certificate.file.display().to_string()]);
    up(&cluster, &options);
    cluster.must(&["down"]);
    cluster.start();
    cluster.sql("create table t as select 1");
    wait_uploaded(&cluster);
    assert_eq!(server.count(|request| !request.had_virtual_host), 0);
    drop(cluster);
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn trusts_the_systems_certificates_and_needs_none_without_tls() {
    let (dir, cluster) = (Stock::scratch("s3-system-ca"), Cluster::prepare("system-ca"));
    let [ca, other] = ["ca", "other"].map(|name| Certificate::new(&dir, name, &[]));
    let (with_tls, plain) = (Server::start(), Server::start());
    with_tls.use_tls(&ca.issue_for_loopback(&dir));
    let restore = |server: &Server, trusted: &Path| {
        let mut command = starting(&cluster, &["restore"], &server.arguments());
        command.env("SSL_CERT_FILE", trusted).env_remove("SSL_CERT_DIR");
        exits(1, command).concat()
    };
    assert_says(&restore(&with_tls, &other.file), "is not trusted");
    assert_eq!(with_tls.count(|_| true), 0);
    for (server, trusted) in [(&with_tls, ca.file.as_path()), (&plain, Path::new("/dev/null"))] {
        assert_says(&restore(server, trusted), "no cluster");
        assert!(server.count(|_| true) > 0);
    }
    fs::remove_dir_all(dir).unwrap();
}

fn round_trip(name: &str, endpoint: &str, credentials: &Path, options: &[&str]) {
    let url = format!("s3://{}/round/trip", s3::BUCKET);
    let store = ["--bucket", &url, "--s3-endpoint", endpoint, "--s3-credentials", credentials.to_str().unwrap()];
    let store = [&store[..], options].concat();
    let cluster = Cluster::prepare(&format!("round-trip-{name}"));

    let report = cluster.json(&[&["s3", "doctor"][..], &store[1..]].concat());
    up(&cluster, &store);
    let upload = load_and_upload(&cluster, credentials);
    let expected = [ROW, ALL_ROWS].map(|query| cluster.sql(query));
    cluster.must(&["down"]);
    fs::remove_dir_all(&cluster.dir).unwrap();

    let restore = timed(|| drop(restore(&cluster, &store, &[])));
    lose_local_layers(&cluster);
    let start = timed(|| cluster.start());
    let mut session = cluster.session();
    let first_query = timed(|| assert_eq!(session.must(ROW), expected[0]));
    let scan = timed(|| assert_eq!(cluster.sql(ALL_ROWS), expected[1]));
    let downloaded = cluster.pageserver_counter("bucket_downloaded_bytes");
    assert!(downloaded > cluster.sql("select pg_relation_size('data') / 2").parse().unwrap(), "{downloaded}");
    let download = speed(downloaded, start + first_query + scan);
    amcheck(cluster.client("pg_amcheck", "main"));

    let [small, .., large] = items(&report["throughput"]) else { panic!("{report}") };
    let [up_limit, down_limit] = ["upload_bytes_per_s", "download_bytes_per_s"].map(|name| large[name].as_f64().unwrap() / MIB);
    let lines = [
        format!("upload of a backlog: {upload}; the store's limit is {up_limit:.0} MiB/s"),
        format!("download for a start and a scan: {download}; the store's limit is {down_limit:.0} MiB/s"),
        format!(
            "first query with no local data: {first_query:.0?}, after a start of {start:.1?}; a GET takes {} ms",
            small["download_ms"]
        ),
        format!("restore: {restore:.1?}; features: {}", report["features"]),
    ];
    // The test harness would hide the output of `eprintln!`.
    std::io::stderr().write_all(format!("\n{name}\n  {}\n", lines.join("\n  ")).as_bytes()).unwrap();
}

/// Wrong keys hold the uploads back during the load, which would otherwise set their pace. The time includes up to 3 s in which the
/// pageserver has not tried the right keys yet.
fn load_and_upload(cluster: &Cluster, credentials: &Path) -> String {
    let keys = fs::read(credentials).unwrap();
    fs::write(credentials, s3::credentials_file("wrong")).unwrap();
    cluster.sql(&format!(
        "create extension amcheck;
         create table data (id int primary key, noise text);
         insert into data select id, (select string_agg(encode(sha512(int4send(id * 10 + part)), 'base64'), '')
                                      from generate_series(0, 9) part) from generate_series(1, {}) id",
        amount(20_000, 400_000)
    ));
    cluster.sql("vacuum freeze data");
    let before = cluster.pageserver_counter("bucket_uploaded_bytes");
    fs::write(credentials, keys).unwrap();
    let time = timed(|| wait_for_layers(cluster));
    speed(cluster.pageserver_counter("bucket_uploaded_bytes") - before, time)
}

/// A restore leaves the layers on the disk that it made from the last WAL.
fn lose_local_layers(cluster: &Cluster) {
    wait_for_layers(cluster);
    let pageserver = cluster.nth("pageserver", 0);
    cluster.must(&["down"]);
    fs::remove_dir_all(pageserver.data_dir).unwrap();
}

fn wait_for_layers(cluster: &Cluster) {
    wait_uploaded(cluster);
    wait_until("the bucket has all layers", PATIENCE, || {
        items(&cluster.json(&["status"])["bucket"]["tenants"][0]["branches"])
            .iter()
            .all(|branch| branch["pending_layer_bytes"] == 0)
    });
}

fn speed(bytes: u64, time: Duration) -> String {
    let mib = bytes as f64 / MIB;
    format!("{mib:.0} MiB at {:.0} MiB/s", mib / time.as_secs_f64())
}

fn timed(work: impl FnOnce()) -> Duration {
    let begun = Instant::now();
    work();
    begun.elapsed()
}

/// A store that tests/stores.sh runs.
pub struct RealStore {
    script: Child,
    /// Only reserves a directory and ports.
    pub place: Cluster,
}

impl RealStore {
    pub fn start(name: &str) -> RealStore {
        // Two tests may run the same kind of store.
        static STARTED: AtomicU32 = AtomicU32::new(0);
        let place = Cluster::prepare(&format!("{name}-{}", STARTED.fetch_add(1, Ordering::Relaxed)));
        let log = place.dir.with_extension("log");
        let output = fs::File::create(&log).unwrap();
        let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/stores.sh"));
        command.arg(name).arg(&place.dir).arg(place.port_base.to_string()).stdout(output.try_clone().unwrap()).stderr(output);
        let mut store = RealStore { script: command.spawn().unwrap(), place };
        wait_until("the store is ready", PATIENCE, || {
            assert!(store.script.try_wait().unwrap().is_none(), "{name} ended: {}", fs::read_to_string(&log).unwrap());
            store.credentials().exists()
        });
        fs::remove_file(log).unwrap();
        store
    }

    pub fn credentials(&self) -> PathBuf {
        self.place.dir.join("credentials")
    }
}

impl Drop for RealStore {
    fn drop(&mut self) {
        // If the store ended by itself, its logs stay.
        if let Ok(None) = self.script.try_wait() {
            signal(self.script.id() as i32, libc::SIGTERM);
            let _ = self.script.wait();
            let _ = fs::remove_dir_all(&self.place.dir);
        }
    }
}
