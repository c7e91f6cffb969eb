//! Space, writes and reads under a steady load with a short history window. The long form of TPC-B takes 30 minutes, and
//! `IRONPAGE_STEADY_SECONDS` sets another length. `--nocapture` shows the figures.

use super::{Load, NOISE, end_load, files_in, set_history, stored_bytes, wait_collected};
use crate::amount;
use crate::load::check_on;
use ironpage_tests::{Cluster, Process, Session};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

const MB: f64 = 1e6;
/// The directory may take this multiple of the live data, plus the WAL of the window.
const SPACE_FACTOR: f64 = 1.3;
/// The directory is flat if its peak grows by no more than this share, apart from the growth of what it has to hold.
const DRIFT_MAX: f64 = 0.1;
const WRITES_PER_WAL_BYTE_MAX: f64 = 8.0;

/// Sizes in bytes at one moment.
struct Sample {
    at: Instant,
    stored: f64,
    /// Everything in the cluster's directory: daemons, bucket, endpoint and logs.
    cluster: f64,
    /// The part of that which is the endpoint's cache and `pg_wal`.
    endpoint: f64,
    /// All databases, as Postgres counts them.
    live: f64,
    wal_end: f64,
    window_wal: f64,
}

impl Sample {
    fn take(session: &mut Session, pageserver: &Process, earlier: &[Sample], window: Duration) -> Sample {
        let mut ask = |query| session.must(query).parse::<f64>().unwrap();
        let live = ask("select sum(pg_database_size(oid)) from pg_database");
        let (wal_end, at) = (ask("select pg_current_wal_insert_lsn() - '0/0'"), Instant::now());
        let window_wal = earlier.iter().find(|sample| at - sample.at <= window).map_or(0.0, |first| wal_end - first.wal_end);
        let dir = pageserver.data_dir.parent().unwrap();
        let [cluster, endpoint] = [dir, &dir.join("endpoints")].map(|dir| allocated_bytes(dir) as f64);
        Sample { at, stored: stored_bytes(&pageserver.data_dir) as f64, cluster, endpoint, live, wal_end, window_wal }
    }

    fn bound(&self) -> f64 {
        SPACE_FACTOR * self.live + self.window_wal
    }
}

/// Counts hard links of one file once.
fn allocated_bytes(dir: &Path) -> u64 {
    let files = files_in(dir).into_iter().filter_map(|file| file.metadata().ok());
    files.map(|file| (file.ino(), file.blocks() * 512)).collect::<BTreeMap<_, _>>().values().sum()
}

/// Compares the last two quarters of a run.
fn is_flat(what: &str, samples: &[Sample], size: impl Fn(&Sample) -> f64) -> bool {
    let (third, fourth) = samples[samples.len() / 2..].split_at(samples.len() / 4);
    let peaks = [third, fourth].map(|quarter| peak(quarter, &size) / MB);
    let lows = [third, fourth].map(|quarter| quarter.iter().map(&size).fold(f64::MAX, f64::min) / MB);
    let growth = (peak(fourth, Sample::bound) - peak(third, Sample::bound)).max(0.0) / MB;
    println!("{what} in the last two quarters: lows {lows:.1?} MB, peaks {peaks:.1?} MB; the bound grew by {growth:.1} MB");
    // A quarter of the short form has five samples. Its peak only says whether one of them fell into a step of compaction.
    let [earlier, later] = amount(lows, peaks);
    later <= earlier * (1.0 + DRIFT_MAX) + growth
}

fn peak(samples: &[Sample], value: impl Fn(&Sample) -> f64) -> f64 {
    samples.iter().map(value).fold(0.0, f64::max)
}

/// The number after `label` in a file of /proc/PID.
fn kernel_figure(process: &Process, file: &str, label: &str) -> f64 {
    let text = std::fs::read_to_string(format!("/proc/{}/{file}", process.pid.unwrap())).unwrap();
    let figure = text.lines().find_map(|line| line.strip_prefix(label)?.split_whitespace().next()?.parse().ok());
    figure.unwrap_or_else(|| panic!("no {label} in {text}"))
}

/// The first index up to which a histogram has `percent` of its total.
fn percentile(counts: &[u64], percent: u64) -> usize {
    let total: u64 = counts.iter().sum();
    (0..counts.len()).find(|last| counts[..=*last].iter().sum::<u64>() * 100 >= total * percent).unwrap()
}

#[test]
fn space_writes_and_reads_stay_bounded_under_tpc_b() {
    let cluster = Cluster::up("steady-state");
    // The history of the initial load is not measured.
    set_history(&cluster, "main", 0);
    cluster.pgbench(&["-i", "-q", "-s", amount("3", "20")]);
    cluster.sql("create extension amcheck; create extension pg_visibility");
    // A quarter of the short form may have no flush. At full speed, one flush in the next quarter would look like growth.
    let arguments = [&["-n", "-c", "8", "-j", "2", "-T", "86400"][..], amount(&["-R", "600"][..], &[])].concat();
    let samples =
        measure(&cluster, amount(20, 1800), Duration::from_secs(amount(2, 60)), || Load(cluster.pgbench_start(&arguments)));
    let transactions: f64 = cluster.sql("select count(*) from pgbench_history").parse().unwrap();
    println!("{:.0} tps", transactions / (samples[samples.len() - 1].at - samples[0].at).as_secs_f64());
    let are_flat =
        [is_flat("directory", &samples, |sample| sample.stored), is_flat("cluster", &samples, |sample| sample.cluster)];
    assert!(are_flat[0], "the directory keeps growing");
    // The short form writes less than a segment of WAL, so there is nothing to trim yet.
    assert!(are_flat[1] || amount(true, false), "the cluster keeps growing");
    check_on(&cluster, "main");
}

#[test]
#[ignore = "a measurement of five minutes"]
fn space_writes_and_reads_stay_bounded_with_incompressible_rows() {
    let cluster = Cluster::up("steady-noise");
    set_history(&cluster, "main", 0);
    cluster.sql(&format!(
        "create table t as select g id, {NOISE} from generate_series(1, 400000) g; alter table t add primary key (id)"
    ));
    let ids = "array(select (random() * 400000)::int from generate_series(1, 100))";
    let update = format!("update t set noise = substr(noise, 2) || substr(noise, 1, 1) where id = any({ids})");
    measure(&cluster, 300, Duration::from_secs(10), || Load::of(&cluster, &update, &[]));
    assert_eq!(cluster.sql("select count(*), sum(length(noise)) from t"), "400000|409600000");
}

/// Runs a load, and checks space, writes and reads of the pageserver. Returns one sample for each second.
fn measure(cluster: &Cluster, seconds: u64, window: Duration, start: impl FnOnce() -> Load) -> Vec<Sample> {
    let seconds = std::env::var("IRONPAGE_STEADY_SECONDS").map_or(seconds, |text| text.parse().expect("seconds"));
    let loaded = cluster.sql("select pg_current_wal_insert_lsn()");
    cluster.set_and_restart(&[("shared_buffers", amount("4MB", "16MB")), ("ironpage.cache_size", amount("16MB", "64MB"))]);
    wait_collected(cluster, "main", &loaded);
    set_history(cluster, "main", window.as_secs());

    let (mut session, before) = (cluster.session(), cluster.nth("pageserver", 0));
    let written_before = kernel_figure(&before, "io", "write_bytes:");
    let load = start();
    let (begun, mut samples) = (Instant::now(), Vec::new());
    println!("{seconds} s with a window of {window:?}");
    println!("second  directory MB  live MB  window's WAL MB  bound MB  cluster MB  its endpoint MB");
    for second in 0..=seconds {
        std::thread::sleep(Duration::from_secs(second).saturating_sub(begun.elapsed()));
        let sample = Sample::take(&mut session, &before, &samples, window);
        if second.is_multiple_of(seconds.div_ceil(30)) {
            let [stored, live, wal, bound, all, endpoint] =
                [sample.stored, sample.live, sample.window_wal, sample.bound(), sample.cluster, sample.endpoint]
                    .map(|bytes| bytes / MB);
            println!("{second:6} {stored:13.1} {live:8.1} {wal:16.1} {bound:9.1} {all:11.1} {endpoint:16.1}");
        }
        samples.push(sample);
    }
    let after = cluster.nth("pageserver", 0);
    let written = kernel_figure(&after, "io", "write_bytes:") - written_before;
    end_load(cluster, load);
    let counted = |name: &str| after.counters[name] - before.counters[name];

    let wal = samples[samples.len() - 1].wal_end - samples[0].wal_end;
    let (flushes, steps) = (counted("store_flushes"), counted("store_compactions"));
    println!("{:.1} MB of WAL, {flushes} flushes, {steps} steps of compaction", wal / MB);
    println!("peak memory of the pageserver: {:.0} MiB", kernel_figure(&after, "status", "VmHWM:") / 1024.0);

    let fullest = peak(&samples, |sample| sample.stored / sample.bound());
    println!("directory: at most {fullest:.2} of {SPACE_FACTOR} x live data + the window's WAL");

    let (device, layers) = (written / wal, counted("store_layer_bytes_written") as f64 / wal);
    println!("bytes written per byte of WAL: {device:.2} by the kernel's count, {layers:.2} in layer files");
    let pages = ["0", "1", "2", "3", "4", "5", "more"].map(|reads| counted(&format!("store_pages_with_{reads}_device_reads")));
    let (median, p99) = (percentile(&pages, 50), percentile(&pages, 99));
    println!("device reads per page: median {median}, p99 {p99}; pages with 0 to 5 reads and with more: {pages:?}");

    assert!(flushes >= 2 && steps > 0 && pages[1..].iter().sum::<u64>() >= 1000, "the run was too light to show anything");
    assert_eq!(after.counters["store_compaction_failures"], 0);
    assert!(fullest < 1.0, "the directory is too large");
    assert!(device.max(layers) <= WRITES_PER_WAL_BYTE_MAX, "the pageserver writes too much");
    assert!(median <= 2 && p99 <= 4, "pages need too many device reads");
    samples
}
