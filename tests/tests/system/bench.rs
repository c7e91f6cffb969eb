//! Short runs of `ironpage-bench` against running daemons. Their figures mean nothing, but they must work.

use crate::amount;
use ironpage_tests::Cluster;
use serde_json::Value;
use std::process::{Command, Stdio};

/// A subcommand that works below the cluster's directory and on its ports. The cluster itself is not started. Without
/// `--bin-dir` and outside the checkout, the benchmark has to find `ironpage` and the daemons next to itself.
fn bench(cluster: &Cluster, subcommand: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(Cluster::program("ironpage-bench"));
    command.current_dir("/").arg(subcommand).arg("--dir").arg(cluster.dir.join("bench"));
    command.args(["--json", "--port-base", &cluster.port_base.to_string()]).args(arguments).stdin(Stdio::null());
    command
}

/// Runs a subcommand to its end, and returns its report.
fn report(cluster: &Cluster, subcommand: &str, arguments: &[&str]) -> Value {
    let run = bench(cluster, subcommand, arguments).output().unwrap();
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    assert!(!cluster.dir.join("bench").exists(), "its directory is still there");
    serde_json::from_slice(&run.stdout).unwrap()
}

/// Names of the rows in a section. Each row must have a figure above 0 in its first column.
fn rows(report: &Value, title: &str) -> Vec<String> {
    let section = report["sections"].as_array().unwrap().iter().find(|section| section["title"] == title);
    let rows = section.unwrap_or_else(|| panic!("no section '{title}'"))["rows"].as_array().unwrap();
    let has_figure = |row: &Value| row["cells"][0][0].as_f64().is_some_and(|figure| figure > 0.0);
    assert!(!rows.is_empty() && rows.iter().all(has_figure), "{title}: {rows:?}");
    rows.iter().map(|row| row["name"].as_str().unwrap().to_string()).collect()
}

#[test]
fn a_safekeeper_is_measured() {
    let cluster = Cluster::prepare("bench-safekeeper");
    let report = report(&cluster, "safekeeper", &["--time", amount("1s", "20s"), "--clients", amount("4", "64")]);
    assert_eq!(rows(&report, "Commits beside the raw disk").len(), 6);
    assert_eq!(rows(&report, "Commits in a steady stream").len(), 4);
    assert!(rows(&report, "Targets")[0].starts_with(amount("4 committers", "64 committers")));
}

#[test]
fn ingest_is_measured() {
    let cluster = Cluster::prepare("bench-ingest");
    let arguments = ["--time", amount("1s", "60s"), "--size", amount("2M", "64M"), "--tenants", "2"];
    let report = report(&cluster, "ingest", &arguments);
    assert_eq!(rows(&report, "WAL ingest").len(), 3);
    rows(&report, "Lag at a fixed rate");
}

#[test]
fn page_reads_are_measured() {
    let cluster = Cluster::prepare("bench-pages");
    let arguments =
        ["--time", amount("1s", "30s"), "--size", amount("1M", "16M"), "--clients", "2", "--tenants", amount("1", "2")];
    assert_eq!(rows(&report(&cluster, "pageserver", &arguments), "Page reads").len(), 10);
}

#[test]
fn postgres_is_measured_beside_stock() {
    let cluster = Cluster::prepare("bench-postgres");
    let sides = amount("alone", "alone,alone-off,standby,standby-off");
    let parts = amount("tpcb,start", "tpcb,select-only,bulk,start");
    let arguments = ["--time", "1s", "--scale", "1", "--clients", "2", "--beside", sides, "--only", parts];
    let report = report(&cluster, "postgres", &arguments);
    assert!(rows(&report, "pgbench TPC-B").len() >= 2);
    assert_eq!(rows(&report, "Start to first row").len(), 2);
}

#[test]
fn redo_is_measured() {
    let cluster = Cluster::prepare("bench-redo");
    let report = report(&cluster, "redo", &["--time", "1s", "--scale", "1", "--clients", "2"]);
    assert!(rows(&report, "Means, in ns").len() >= 6);
}

#[test]
fn branches_are_measured() {
    let cluster = Cluster::prepare("bench-branches");
    let arguments = ["--time", amount("30s", "2m"), "--size", "1M", "--branches", "2", "--seconds", "1"];
    let report = report(&cluster, "branches", &arguments);
    rows(&report, "1 MiB: what else copies a database");
    assert!(rows(&report, "Targets")[0].ends_with("idle, p50 ms"));
}
