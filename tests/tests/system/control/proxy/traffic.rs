//! Connections while endpoints go to sleep, and large transfers.

use super::raw::Raw;
use super::{PASSWORD, both, branch};
use crate::amount;
use ironpage_tests::Platform;
use serde_json::json;
use std::io::Write;
use std::process::Stdio;

#[test]
fn no_login_is_refused_while_the_endpoint_is_suspended_or_reset_again_and_again() {
    let (platform, project) = branch("restless", json!({}));
    let endpoints = [project.endpoint.clone(), format!("{}-pooler", project.endpoint)];
    std::thread::scope(|scope| {
        let stopper = scope.spawn(|| {
            for round in 0..amount(6, 200) {
                platform.sql(&project.uri, "select");
                match round % 3 {
                    2 => drop(platform.must("POST", &format!("{}/reset", project.branch_path), &json!({}))),
                    _ => platform.suspend(&project),
                }
            }
        });
        while !stopper.is_finished() {
            std::thread::scope(|scope| {
                for endpoint in endpoints.iter().cycle().take(4) {
                    scope.spawn(move || Raw::connect(platform, 1).log_in(endpoint, PASSWORD).expect(endpoint));
                }
                // A stop may interrupt the query of a request, but not its login.
                for error in both(&project).map(|uri| super::http::query(platform, uri, "select").err()).iter().flatten() {
                    assert!(["57P01", "08006", "08007"].iter().any(|code| error["code"] == *code), "{error}");
                }
            });
        }
    });
}

#[test]
fn a_crowd_that_wakes_an_endpoint_is_served_by_its_small_pool() {
    let (platform, project) = branch("crowd", json!({ "max_connections": 5, "pool_size": 2 }));
    platform.suspend(&project);
    let endpoint = format!("{}-pooler", project.endpoint);
    let mut crowd: Vec<_> = (0..amount(50, 200)).map(|_| Raw::connect(platform, 1)).collect();
    let challenges: Vec<_> = crowd.iter_mut().map(|client| client.challenge(&endpoint, "app").unwrap()).collect();
    if amount(false, true) {
        // A busy client needs this long to hash the passwords of so many connections.
        std::thread::sleep(std::time::Duration::from_secs(20));
    }
    for (client, challenge) in crowd.iter_mut().zip(&challenges) {
        client.prove(challenge, PASSWORD);
        // This query is sent before the login has ended.
        client.query("select pg_backend_pid()");
    }
    let backends: std::collections::BTreeSet<_> = crowd.iter_mut().map(|client| client.expect(b'D').unwrap()).collect();
    assert!(backends.len() <= 2, "{backends:?}");
}

pub fn peak_memory_kib(pid: i32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse().ok()).unwrap()
}

/// Sends and receives this many MiB. Postgres drops the rows that it gets, so the test needs no disk.
fn copy(platform: &Platform, uri: &str, mebibytes: u64) {
    let psql = |sql: &str| {
        let mut psql = platform.client("psql");
        psql.args(["-Xqw", "-d", uri, "-c", sql]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
    };
    let (mut input, mebibyte) = (psql("copy sink from stdin where line = ''"), ("x".repeat(1023) + "\n").repeat(1024));
    (0..mebibytes).for_each(|_| input.stdin.as_ref().unwrap().write_all(mebibyte.as_bytes()).unwrap());
    assert!(input.wait().unwrap().success());

    // Half of the output is a few huge rows, which a proxy that collects whole messages would have to hold.
    let rows = |bytes: u64| format!("select repeat('x', {}) from generate_series(1, {})", bytes - 1, (mebibytes << 19) / bytes);
    let mut output = psql(&format!("copy ({} union all {}) to stdout", rows(1024), rows((mebibytes << 19).min(16 << 20))));
    assert_eq!(std::io::copy(output.stdout.as_mut().unwrap(), &mut std::io::sink()).unwrap(), mebibytes << 20);
    assert!(output.wait().unwrap().success());
}

#[test]
fn copy_does_not_raise_the_proxys_memory() {
    let platform = &Platform::up("proxy-copy", &[]);
    let (project, proxy) = (platform.project("copy"), platform.cluster.nth("proxy", 0).pid.unwrap());
    platform.sql(&project.uri, "create table sink(line text)");
    both(&project).iter().for_each(|uri| copy(platform, uri, 1));
    let (before, mebibytes) = (peak_memory_kib(proxy), amount(64, 1024));
    both(&project).iter().for_each(|uri| copy(platform, uri, mebibytes));
    let after = peak_memory_kib(proxy);
    println!("peak memory of the proxy: {before} KiB after 1 MiB each way, {after} KiB after {mebibytes} MiB");
    assert!(after < before + 1024, "from {before} KiB to {after} KiB");
}
