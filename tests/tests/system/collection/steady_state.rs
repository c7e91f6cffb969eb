//! Space, writes and reads of the pageserver under TPC-B with a short history window. The long form takes 30 minutes, and
//! `IRONPAGE_STEADY_SECONDS` sets another length. `--nocapture` shows the figures.

use super::{Load, end_load, set_history, stored_bytes, wait_collected};
use crate::amount;
use crate::load::check_on;
use ironpage_tests::{Cluster, Process, Session};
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
        Sample { at, stored: stored_bytes(&pageserver.data_dir) as f64, live, wal_end, window_wal }
    }

    fn bound(&self) -> f64 {
        SPACE_FACTOR * self.live + self.window_wal
    }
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
    let seconds = std::env::var("IRONPAGE_STEADY_SECONDS").map_or(amount(20, 1800), |text| text.parse().expect("seconds"));
    let (scale, window) = (amount("3", "20"), Duration::from_secs(amount(2, 60)));
    let cluster = Cluster::up("steady-state");
    // The history of the initial load is not measured.
    set_history(&cluster, "main", 0);
    cluster.pgbench(&["-i", "-q", "-s", scale]);
    let loaded = cluster.sql("select pg_current_wal_insert_lsn()");
    cluster.sql("create extension amcheck; create extension pg_visibility");
    cluster.set_and_restart(&[("shared_buffers", amount("4MB", "16MB")), ("ironpage.cache_size", amount("16MB", "64MB"))]);
    wait_collected(&cluster, "main", &loaded);
    set_history(&cluster, "main", window.as_secs());

    let (mut session, before) = (cluster.session(), cluster.nth("pageserver", 0));
    let written_before = kernel_figure(&before, "io", "write_bytes:");
    // A quarter of the short form may have no flush. At full speed, one flush in the next quarter would look like growth.
    let rate: &[&str] = amount(&["-R", "600"], &[]);
    let load = Load(cluster.pgbench_start(&[&["-n", "-c", "8", "-j", "2", "-T", &(seconds + 600).to_string()], rate].concat()));
    let (begun, mut samples) = (Instant::now(), Vec::new());
    println!("TPC-B at scale {scale} with 8 clients for {seconds} s, with a window of {window:?}");
    println!("second  directory MB  live MB  window's WAL MB  bound MB");
    for second in 0..=seconds {
        std::thread::sleep(Duration::from_secs(second).saturating_sub(begun.elapsed()));
        let sample = Sample::take(&mut session, &before, &samples, window);
        if second.is_multiple_of(seconds.div_ceil(30)) {
            let [stored, live, wal, bound] =
                [sample.stored, sample.live, sample.window_wal, sample.bound()].map(|bytes| bytes / MB);
            println!("{second:6} {stored:13.1} {live:8.1} {wal:16.1} {bound:9.1}");
        }
        samples.push(sample);
    }
    let (after, elapsed) = (cluster.nth("pageserver", 0), begun.elapsed());
    let written = kernel_figure(&after, "io", "write_bytes:") - written_before;
    end_load(&cluster, load);
    let counted = |name: &str| after.counters[name] - before.counters[name];

    let tps = cluster.sql("select count(*) from pgbench_history").parse::<f64>().unwrap() / elapsed.as_secs_f64();
    let wal = samples[samples.len() - 1].wal_end - samples[0].wal_end;
    let (flushes, steps) = (counted("store_flushes"), counted("store_compactions"));
    println!("{tps:.0} tps, {:.1} MB of WAL, {flushes} flushes, {steps} steps of compaction", wal / MB);
    println!("peak memory of the pageserver: {:.0} MiB", kernel_figure(&after, "status", "VmHWM:") / 1024.0);

    let fullest = peak(&samples, |sample| sample.stored / sample.bound());
    println!("directory: at most {fullest:.2} of {SPACE_FACTOR} x live data + the window's WAL");
    let (third, fourth) = samples[samples.len() / 2..].split_at(samples.len() / 4);
    let peaks @ [earlier, later] = [third, fourth].map(|quarter| peak(quarter, |sample| sample.stored));
    let lows = [third, fourth].map(|quarter| quarter.iter().map(|sample| sample.stored).fold(f64::MAX, f64::min));
    println!("lows of the last two quarters: {:.1} and {:.1} MB", lows[0] / MB, lows[1] / MB);
    let growth = (peak(fourth, Sample::bound) - peak(third, Sample::bound)).max(0.0);
    println!(
        "peaks of the last two quarters: {:.1} and {:.1} MB; the bound grew by {:.1} MB",
        earlier / MB,
        later / MB,
        growth / MB
    );

    let (device, layers) = (written / wal, counted("store_layer_bytes_written") as f64 / wal);
    println!("bytes written per byte of WAL: {device:.2} by the kernel's count, {layers:.2} in layer files");
    let pages = ["0", "1", "2", "3", "4", "5", "more"].map(|reads| counted(&format!("store_pages_with_{reads}_device_reads")));
    let (median, p99) = (percentile(&pages, 50), percentile(&pages, 99));
    println!("device reads per page: median {median}, p99 {p99}; pages with 0 to 5 reads and with more: {pages:?}");

    assert!(flushes >= 2 && steps > 0 && pages[1..].iter().sum::<u64>() >= 1000, "the run was too light to show anything");
    assert_eq!(after.counters["store_compaction_failures"], 0);
    assert!(fullest < 1.0, "the directory is too large");
    // A quarter of the short form has five samples. Its peak only says whether one of them fell into a step of compaction.
    let [earlier, later] = amount(lows, peaks);
    assert!(later <= earlier * (1.0 + DRIFT_MAX) + growth, "the directory keeps growing");
    assert!(device.max(layers) <= WRITES_PER_WAL_BYTE_MAX, "the pageserver writes too much");
    assert!(median <= 2 && p99 <= 4, "pages need too many device reads");
    check_on(&cluster, "main");
}
