//! The cost of sleeping tenants grows no faster than their number. `IRONPAGE_SOAK=1` takes 2,000.

use super::{MINUTE, column, on_store, up, with_etcd};
use crate::amount;
use ironpage_tests::etcd::Etcd;
use ironpage_tests::s3::Server;
use ironpage_tests::{Cluster, wait_until};
use std::time::{Duration, Instant};

/// The idle cost is measured for long enough to see a check of each generation record.
const IDLE_MIN: Duration = Duration::from_secs(20);
const IDLE_PER_TENANT: Duration = Duration::from_millis(35);
const MAKERS: usize = 16;

#[derive(Debug)]
struct Cost {
    memory_kib: f64,
    bucket_requests_per_s: f64,
    /// Each request to a safekeeper, to etcd or to the store has a connection of its own.
    connections_per_s: f64,
    idle_cpu_ms_per_s: f64,
    drain_cpu_ms_per_tenant: f64,
}

fn sum_of(cluster: &Cluster, file: &str, number: impl Fn(&str) -> u64) -> f64 {
    let pids = cluster.status().processes.into_iter().filter(|it| it.kind == "pageserver").filter_map(|it| it.pid);
    pids.map(|pid| number(&std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap())).sum::<u64>() as f64
}

/// utime and stime, in ticks of 10 ms (proc_pid_stat(5)).
fn cpu_ms(cluster: &Cluster) -> f64 {
    sum_of(cluster, "stat", |stat| {
        stat.rsplit(") ").next().unwrap().split(' ').skip(11).take(2).map(|it| it.parse::<u64>().unwrap() * 10).sum()
    })
}

/// Of the whole machine, so this test runs alone.
fn connections() -> f64 {
    let snmp = std::fs::read_to_string("/proc/net/snmp").unwrap();
    let rows: Vec<Vec<&str>> =
        snmp.lines().filter(|line| line.starts_with("Tcp:")).map(|line| line.split(' ').collect()).collect();
    rows[1][rows[0].iter().position(|name| *name == "ActiveOpens").unwrap()].parse().unwrap()
}

fn measure(cluster: &Cluster, store: &Server, tenants: u64) -> Cost {
    let total = |pointer| column(cluster, pointer).iter().map(|count| count.as_u64().unwrap_or(0)).sum::<u64>();
    wait_until("all secondaries are warm", 10 * MINUTE, || total("/load/warm_secondaries") == tenants);
    // The last uploads are read back.
    std::thread::sleep(Duration::from_secs(10));
    let cpu = cpu_ms(cluster);
    let (opened, began, _) = (connections(), Instant::now(), store.take_log());
    std::thread::sleep(IDLE_MIN.max(IDLE_PER_TENANT * tenants as u32));
    let (opened, requests, seconds) = (connections() - opened, store.take_log().len() as f64, began.elapsed().as_secs_f64());
    let idle_cpu = cpu_ms(cluster) - cpu;
    let memory_kib = sum_of(cluster, "status", |status| {
        status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next()?.parse().ok()).unwrap()
    });
    let (cpu, began) = (cpu_ms(cluster), Instant::now());
    let moved = cluster.json(&["pageserver", "drain", "3"])["moves"].as_array().unwrap().len();
    let drain = began.elapsed();
    let cost = Cost {
        memory_kib,
        bucket_requests_per_s: requests / seconds,
        connections_per_s: opened / seconds,
        idle_cpu_ms_per_s: idle_cpu / seconds,
        drain_cpu_ms_per_tenant: (cpu_ms(cluster) - cpu) / moved as f64,
    };
    println!("{tenants} tenants: {cost:.1?}; the drain of {moved} took {drain:.1?}");
    assert_eq!((total("/tenants"), column(cluster, "/tenants")[2].as_u64()), (tenants, Some(0)));
    cluster.must(&["pageserver", "drain", "3", "--cancel"]);
    cost
}

#[test]
fn sleeping_tenants_cost_no_more_each_when_there_are_more() {
    let (store, cluster) = (Server::start(), Cluster::prepare("pageservers-many"));
    let etcd = Etcd::beside(&cluster);
    up(&cluster, 3, &[on_store(&store), with_etcd(&etcd)].concat());
    let maker = super::tiny::Maker::new(&cluster);
    let (mut tenants, mut costs, most) = (1, Vec::new(), amount(240, 2000));
    for goal in [most / 4, most] {
        let make = |first: u64| (first..goal).step_by(MAKERS).for_each(|number| maker.make(&format!("t{number}")));
        std::thread::scope(|scope| (tenants..).take(MAKERS).for_each(|first| drop(scope.spawn(move || make(first)))));
        tenants = goal;
        cluster.must(&["pageserver", "rebalance"]);
        costs.push(measure(&cluster, &store, tenants));
    }
    // Four times the tenants. A cost that grew with their square would be sixteen times as high.
    let [few, many] = &costs[..] else { unreachable!() };
    assert!(many.memory_kib < 4.4 * few.memory_kib && many.connections_per_s < 4.4 * few.connections_per_s, "{costs:?}");
    assert!(many.bucket_requests_per_s < 4.4 * few.bucket_requests_per_s, "{costs:?}");
    assert!(many.idle_cpu_ms_per_s < 6.0 * few.idle_cpu_ms_per_s, "{costs:?}");
    assert!(many.drain_cpu_ms_per_tenant < 2.0 * few.drain_cpu_ms_per_tenant, "{costs:?}");
}
