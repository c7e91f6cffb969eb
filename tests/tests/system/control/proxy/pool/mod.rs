//! The pooled address. Most tests run the same steps on the direct address too, which shows that they expect the right answers.

mod client;
mod databases;
mod differential;
mod limits;
mod logins;
mod outages;
mod pins;
mod settings;
mod statements;

use super::{both, branch, in_database, run};
use crate::control::MINUTE;
use client::{Address, Client};
use ironpage_tests::{Platform, Project, eventually};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Calls `check` with each address of a new branch, whose pool has one backend for all unpinned sessions. `schema` makes the
/// tables before each call.
fn on_both(name: &str, schema: &str, check: impl Fn(&Address)) {
    let (platform, project) = branch(name, json!({ "pool_size": 1 }));
    for (address, kind) in Address::both(platform, &project).iter().zip(["direct", "pooled"]) {
        println!("on the {kind} address");
        platform.sql(&project.uri, &format!("drop schema if exists public, other cascade; create schema public; {schema}"));
        check(address);
    }
}

fn clients<'a, const N: usize>(address: &Address<'a>) -> [Client<'a>; N] {
    std::array::from_fn(|_| address.connect())
}

/// Has the pool close its idle backends, so that the sessions move to new ones. The command itself fails.
fn replace_backends(address: &Address) {
    let mut direct = address.direct().connect();
    let began = Instant::now();
    assert!(direct.ask("drop database app").contains("currently open"));
    assert!(began.elapsed() < Duration::from_secs(5), "the command has waited in vain");
    direct.close();
}

/// Waits until the API's description of the pool is the wanted one.
#[track_caller]
fn pool_state(platform: &Platform, project: &Project, is_wanted: impl Fn(&Value) -> bool) -> Value {
    eventually("the pool is as expected", MINUTE, || {
        Some(platform.get(&project.endpoint_path())["pool"].clone()).filter(&is_wanted)
    })
}

#[test]
fn pg_dump_psql_and_pgbench_work_direct_and_pooled() {
    let (platform, project) = branch("tools", json!({ "pool_size": 2 }));
    let pgbench = |uri: &str, arguments: &str| run(platform.client("pgbench").args(arguments.split(' ')).arg(uri));
    pgbench(&project.pooled_uri, "-i -q");
    let archive = platform.cluster.dir.join("proxy-tools.dump");
    let totals = "select count(*), sum(abalance) from pgbench_accounts";
    for (index, uri) in both(&project).into_iter().enumerate() {
        for mode in ["simple", "extended", "prepared"] {
            assert!(pgbench(uri, &format!("-n -c 4 -j 4 -t 10 -M {mode}")).contains("actually processed: 40/40"));
        }
        for format in ["custom", "plain"] {
            run(platform.client("pg_dump").args(["-F", format, "-Z0", "--no-privileges", "-d", uri, "-f"]).arg(&archive));
            platform.sql(uri, &format!("create database {format}{index}"));
            let copy = in_database(uri, &format!("{format}{index}"));
            let (program, arguments) = match format {
                "plain" => ("psql", &["-X", "-v", "ON_ERROR_STOP=1", "-f"][..]),
                _ => ("pg_restore", &["--exit-on-error", "--jobs=3"][..]),
            };
            run(platform.client(program).args(["-d", &copy]).args(arguments).arg(&archive));
            // The names have no schema, so this fails if the empty search_path of these programs has stayed in the pool.
            assert_eq!(platform.sql(&copy, totals), platform.sql(uri, totals));
        }
    }
}
