//! Short runs of `ironpage-bench` against running daemons. Their figures mean nothing, but they must work.

use crate::amount;
use ironpage_tests::{Cluster, signal, wait_until};
use serde_json::Value;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use std::time::Duration;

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
    let report = report(&cluster, "pageserver", &arguments);
    assert_eq!(rows(&report, "Page reads").len(), 11);
    assert_eq!(rows(&report, "What a scrub adds to the p99").len(), 1);
}

#[test]
fn postgres_is_measured_beside_stock() {
    let cluster = Cluster::prepare("bench-postgres");
    let sides = amount("alone", "alone,alone-off,standby,standby-off,two-standbys");
    let parts = amount("tpcb,start,wake,branch,checkpoints", "tpcb,select-only,bulk,start,wake,branch,checkpoints");
    let arguments = ["--time", "1s", "--scale", "1", "--clients", "2", "--tables", "5", "--beside", sides, "--only", parts];
    let report = report(&cluster, "postgres", &arguments);
    assert!(rows(&report, "pgbench TPC-B").len() >= 2);
    assert_eq!(rows(&report, "Start to first row").len(), 2);
    assert_eq!(rows(&report, "After a start").len(), 9);
    assert_eq!(rows(&report, "Scan of a new branch"), ["first scan", "second scan"]);
    assert!(rows(&report, "TPC-B with checkpoints").len() >= 2);
}

#[test]
fn a_replica_is_measured_beside_a_stock_standby() {
    let cluster = Cluster::prepare("bench-replica");
    let arguments = ["--time", "1s", "--scale", "1", "--clients", "2", "--beside", "standby", "--only", "replica"];
    let report = report(&cluster, "postgres", &arguments);
    assert_eq!((rows(&report, "Lag of a replica").len(), rows(&report, "New replica to first row").len()), (4, 2));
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

#[test]
fn the_cost_of_tls_is_measured() {
    let cluster = Cluster::prepare("bench-tls");
    let report = report(&cluster, "tls", &["--time", amount("1s", "20s"), "--size", amount("1M", "16M"), "--clients", "2"]);
    let sections = report["sections"].as_array().unwrap();
    let titles: Vec<_> = sections.iter().map(|section| section["title"].as_str().unwrap()).collect();
    assert!(
        titles.len() == 5 && titles[0] == "TLS per page, 1 reader" && titles[2] == "TLS per commit, 1 committer",
        "{titles:?}"
    );
    for section in sections {
        for (row, name) in section["rows"].as_array().unwrap().iter().zip(["unencrypted", "TLS", "ratio"]) {
            let has_figure = |cell: &Value| cell.as_array().unwrap().iter().any(|figure| figure.as_f64().unwrap() > 0.0);
            assert!(row["name"] == name && row["cells"].as_array().unwrap().iter().all(has_figure), "{row}");
        }
    }
    // A handshake costs so much that any run shows whether the second cluster uses TLS.
    let ratios = sections[4]["rows"][2]["cells"][4].as_array().unwrap();
    assert!(ratios.iter().filter(|ratio| ratio.as_f64().unwrap() > 1.5).count() >= 3, "{ratios:?}");
}

#[test]
fn a_running_cluster_is_measured_over_tls_and_left_as_it_was() {
    let cluster = Cluster::prepare("bench-connect");
    cluster.must(&["up", "--detach", "--no-restart", "--tls", "--port-base", &cluster.port_base.to_string()]);
    let directory = |name: &str, arguments: &[&str]| {
        let dir = cluster.dir.join(name).display().to_string();
        cluster.must(&[&["tokens", "issue", "--out", &dir], arguments].concat());
        dir
    };
    let (expired, admin) = (directory("expired", &["--admin", "--ttl", "1s"]), directory("admin", &["--admin"]));
    let connect = |port: u16, arguments: &[&str]| {
        let mut command = Command::new(Cluster::program("ironpage-bench"));
        command.args(["--connect", &format!("127.0.0.1:{port}"), "--json", "--clients", "4"]).args(arguments);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let timelines = || {
        let find =
            Command::new("find").arg(&cluster.dir).args(["-mindepth", "3", "-type", "d", "-path", "*/safekeeper-*"]).output();
        String::from_utf8(find.unwrap().stdout).unwrap().lines().count()
    };
    let postgres = || cluster.process("postgres", "main").pid;
    let state = || (cluster.json(&["tenant", "list"]), timelines(), postgres());
    let (api, before) = (cluster.port_base + 5, state());

    let run = connect(api, &["--credentials", &admin, "--time", amount("1s", "20s"), "--size", "1M"]).wait_with_output().unwrap();
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    let report = serde_json::from_slice(&run.stdout).unwrap();
    assert_eq!(rows(&report, "Round trips").len(), 5);
    assert_eq!(rows(&report, "Page reads"), ["1 reader", "4 readers"]);
    assert_eq!(rows(&report, "Commits"), ["1 committer", "4 committers"]);
    assert_eq!(state(), before);

    let daemon = cluster.dir.join("credentials").display().to_string();
    let endless = connect(api, &["--credentials", &daemon, "--time", "1h", "--size", "1M"]);
    wait_until("the safekeepers have the scratch branch", Duration::from_secs(60), || timelines() > before.1);
    signal(endless.id() as i32, libc::SIGINT);
    let said = String::from_utf8(endless.wait_with_output().unwrap().stderr).unwrap();
    assert!(said.contains("interrupted"), "{said}");
    assert_eq!(state(), before);

    let pages = cluster.nth("pageserver", 0).listen[0].rsplit_once(':').unwrap().1.parse().unwrap();
    for (port, arguments, advice) in [
        (api, &[][..], "pass --credentials DIR"),
        (api, &["--credentials", &expired], "the token expired"),
        (pages, &["--credentials", &admin], "the address of the pageserver's HTTP API"),
    ] {
        let run = connect(port, arguments).wait_with_output().unwrap();
        let said = String::from_utf8_lossy(&run.stderr);
        assert!(run.status.code() == Some(1) && said.contains(advice), "{said}");
    }
    cluster.must(&["psql", "--", "-c", "create table still_writable ()"]);
    cluster.must(&["status", "--check"]);
}

/// A directory with daemons like those of an early build, which know no options for cores.
fn early_build(cluster: &Cluster) -> String {
    let dir = cluster.dir.join("early");
    std::fs::create_dir_all(&dir).unwrap();
    for name in ["pageserver", "safekeeper"] {
        let script = format!(
            "#!/bin/sh\ncase \" $* \" in *' --help '*) exit 0;; *' --cores '*|*' --mib-per-core '*) exit 1;; esac\n\
             exec '{}' \"$@\" --cores 1\n",
            Cluster::program(name).display()
        );
        std::fs::write(dir.join(name), script).unwrap();
        std::fs::set_permissions(dir.join(name), std::fs::Permissions::from_mode(0o755)).unwrap();
    }
    dir.display().to_string()
}

/// Measures a short curve with one core, four cores and an early build.
fn curve(name: &str, subcommand: &str, arguments: &[&str]) -> Value {
    let cluster = Cluster::prepare(name);
    let peer = early_build(&cluster);
    let common = ["--cores", "4", "--peer-bin-dir", &peer, "--time", amount("1s", "30s"), "--rounds", amount("1", "3")];
    report(&cluster, subcommand, &[&common, arguments].concat())
}

/// Checks the table of a curve, and returns the names of the rows after those of the daemons.
fn rows_after_daemons(report: &Value, title: &str) -> Vec<String> {
    let names = rows(report, title);
    assert_eq!(names[..3], ["1 core", "4 cores", "peer"]);
    let section = report["sections"].as_array().unwrap().iter().find(|section| section["title"] == title).unwrap();
    let cell = |row: usize, name: &str| {
        let column = section["columns"].as_array().unwrap().iter().position(|column| column["name"] == name).unwrap();
        &section["rows"][row]["cells"][column]
    };
    let figure = |row, name| cell(row, name)[0].as_f64().unwrap();
    assert_eq!((figure(0, "busiest/1 core"), figure(0, "total/1 core")), (1.0, 1.0));
    assert!((0.2499..=1.0).contains(&(figure(1, "busiest CPU") / figure(1, "total CPU"))), "{section}");
    assert_eq!(cell(1, "CPU by core").as_str().unwrap().split(' ').count(), 4);
    names[3..].to_vec()
}

#[test]
fn page_reads_are_measured_by_cores() {
    let report = curve("bench-pages-cores", "pageserver", &["--size", amount("8M", "256M"), "--clients", amount("4", "64")]);
    assert_eq!(rows_after_daemons(&report, "Pages on disk"), ["raw disk"]);
    assert!(rows_after_daemons(&report, "Pages in memory").is_empty());
    assert_eq!(rows(&report, "A light reader beside a busy tenant").len(), 6);
    assert_eq!(rows(&report, "Targets").len(), 9);
}

#[test]
fn ingest_is_measured_by_cores() {
    let report = curve("bench-ingest-cores", "ingest", &["--size", amount("16M", "128M")]);
    assert_eq!(rows_after_daemons(&report, "Ingest with flushes").len(), 1);
    assert!(rows_after_daemons(&report, "Ingest into memory").is_empty());
    assert_eq!(rows(&report, "Flushes and compaction").len(), 3);
    assert_eq!(rows(&report, "Targets").len(), 8);
}

#[test]
fn commits_are_measured_by_cores() {
    let report = curve("bench-commits-cores", "safekeeper", &["--clients", amount("4", "64")]);
    assert_eq!(rows_after_daemons(&report, "Commits"), ["raw disk"]);
    assert_eq!(rows(&report, "Targets").len(), 2);
}

#[test]
fn a_build_without_cores_is_not_passed_off_as_one_with_several() {
    let cluster = Cluster::prepare("bench-no-cores");
    let arguments = ["--cores", "2", "--clients", "1", "--time", "1s", "--bin-dir", &early_build(&cluster)];
    let run = bench(&cluster, "safekeeper", &arguments).output().unwrap();
    let errors = String::from_utf8_lossy(&run.stderr);
    assert!(!run.status.success() && errors.contains("has no option --cores"), "{errors}");
    assert!(!cluster.dir.join("bench").exists(), "its directory is still there");
}

#[test]
fn the_proxy_and_its_pool_are_measured() {
    let cluster = Cluster::prepare("bench-proxy");
    let report = report(&cluster, "proxy", &["--time", amount("1s", "2m")]);
    assert_eq!(rows(&report, "Wake-up").len(), 3);
    for mode in ["simple", "extended", "prepared"] {
        assert_eq!(rows(&report, &format!("Pooled queries, {mode}"))[0], "proxy, pooled");
    }
}
