//! The number of cores: how it is chosen, and that it can change at any start.

use ironpage_tests::{Cluster, Process, eventually, wait_until};
use std::process::Output;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// `ironpage up --detach` with exactly these options, whatever `IRONPAGE_TEST_CORES` says. Returns its standard error.
fn up(cluster: &Cluster, options: &str) -> String {
    let mut command = cluster.command(&[]);
    command.args(["up", "--detach", "--port-base", &cluster.port_base.to_string()]).args(options.split_whitespace());
    let Output { status, stderr, .. } = command.output().unwrap();
    let said = String::from_utf8_lossy(&stderr).into_owned();
    assert!(status.success(), "up {options}: {said}");
    said
}

fn daemons(cluster: &Cluster) -> Vec<Process> {
    cluster.status().processes.into_iter().filter(|process| process.kind != "postgres").collect()
}

/// The cores that the pageserver and the three safekeepers report.
fn cores(cluster: &Cluster) -> Vec<Option<u64>> {
    daemons(cluster).iter().map(|daemon| daemon.cores).collect()
}

/// The value of an option with which the pageserver was started.
fn option(cluster: &Cluster, name: &str) -> Option<String> {
    let command = cluster.command_of(&cluster.nth("pageserver", 0));
    command.get_args().skip_while(|word| *word != name).nth(1).map(|value| value.display().to_string())
}

#[test]
fn all_rows_survive_kills_and_restarts_with_other_numbers_of_cores() {
    let cluster = Cluster::prepare("cores-rows");
    cluster.start_with_cores(3);
    cluster.sql("create extension amcheck; create extension pg_visibility; create table acked(cores int)");
    // The accounts have more than one stripe of 2,048 blocks.
    cluster.pgbench(&["-i", "-q", "-s", "2"]);
    let history = || cluster.sql("select count(*) from pgbench_history").parse::<u64>().unwrap();
    for (now, next) in [(3, 1), (1, 7), (7, 2)] {
        assert_eq!(cores(&cluster), [Some(now); 4]);
        let (before, mut load) = (history(), cluster.pgbench_start(&["-n", "-c", "4", "-T", "600"]));
        wait_until("pgbench has written", MINUTE, || history() > before + 500);
        let committed = history();
        cluster.sql(&format!("insert into acked values ({now})"));
        daemons(&cluster).iter().for_each(|daemon| cluster.kill(daemon));
        cluster.must(&["endpoint", "stop", "main", "--immediate"]);
        let _ = load.kill();
        load.wait().unwrap();
        cluster.start_with_cores(next);
        assert!(history() >= committed, "after {now} cores, with {next}");
        assert_eq!(cluster.sql("select count(*) from pgbench_accounts"), "200000");
        crate::load::check_on(&cluster, "main");
    }
    assert_eq!(cluster.sql("select string_agg(cores::text, ' ' order by cores) from acked"), "1 3 7");
}

#[test]
fn the_choice_is_remembered_and_takes_effect_at_a_restart() {
    let cluster = Cluster::prepare("cores-choice");
    assert!(!up(&cluster, "").contains("note:"));
    let settings = || {
        let mut all: serde_json::Map<_, _> =
            serde_json::from_slice(&std::fs::read(cluster.dir.join("cluster.json")).unwrap()).unwrap();
        // These change with each write.
        all.retain(|name, _| name != "revision" && name != "checksum");
        all
    };
    let automatic = cores(&cluster);
    let (without_choice, passed) = (settings(), option(&cluster, "--cores").expect("an explicit number"));

    let said = up(&cluster, "--cores 3 --safekeeper-cores 5 --mib-per-core 64");
    let note = format!("pageserver-1 still runs with --cores {passed}; it gets --cores 3 --mib-per-core 64 when it is restarted");
    assert!(said.contains(&note) && said.matches("it gets --cores 5 when").count() == 3, "{said}");
    assert_eq!(cores(&cluster), automatic);

    // The keeper was started before the choice.
    daemons(&cluster).iter().take(2).for_each(|daemon| cluster.kill(daemon));
    eventually("the keeper restarts both", MINUTE, || cores(&cluster).iter().all(Option::is_some).then_some(()));
    assert_eq!(cores(&cluster), [Some(3), Some(5), automatic[2], automatic[3]]);
    assert_eq!(up(&cluster, "").matches("still runs with").count(), 2);

    cluster.must(&["down"]);
    assert_eq!(cores(&cluster), [None; 4]);
    assert!(!up(&cluster, "--safekeeper-cores 2").contains("note:"));
    assert_eq!(option(&cluster, "--mib-per-core").as_deref(), Some("64"));
    let status = cluster.must(&["status"]);
    assert!(
        status.contains("\ncores: pageserver-1 has 3, safekeeper-1 has 2, safekeeper-2 has 2, safekeeper-3 has 2\n"),
        "{status}"
    );

    cluster.must(&["down"]);
    up(&cluster, "--cores auto --safekeeper-cores auto --mib-per-core auto");
    assert_eq!((cores(&cluster), option(&cluster, "--mib-per-core"), settings()), (automatic, None, without_choice));
}

#[test]
fn layers_shows_how_many_cores_a_tenant_has() {
    let cluster = Cluster::prepare("cores-layers");
    for (options, cores) in [("--cores 3", 1), ("--cores 3 --mib-per-core 0", 3)] {
        up(&cluster, options);
        assert_eq!(cluster.json(&["layers"])["cores"], cores, "{options}");
        let text = cluster.must(&["layers"]);
        assert!(text.contains(&format!("\ncores       {cores}, ")), "{text}");
        cluster.must(&["down"]);
    }
}

#[test]
fn bad_values_are_refused_before_anything_is_made() {
    let cluster = Cluster::prepare("cores-bad");
    let bad_counts = ["0", "257", "-1", "all", "1.5", ""];
    for (flag, values, advice) in [
        ("--cores", &bad_counts[..], "a number from 1 to 256, or 'auto'"),
        ("--safekeeper-cores", &bad_counts, "a number from 1 to 256, or 'auto'"),
        ("--mib-per-core", &["-1", "1kB", "4294967296"], "a size like 2GB, or 'auto'"),
    ] {
        for value in values {
            let said = cluster.must_fail(2, &["up", "--detach", "--port-base", &cluster.port_base.to_string(), flag, value]);
            assert!(said.contains(&format!("'{value}'")) && said.contains(flag) && said.contains(advice), "{said}");
        }
    }
    assert!(!cluster.dir.exists());
}
