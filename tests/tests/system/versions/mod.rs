//! Several major versions of Postgres on one machine, and in one cluster.

mod upgrade;

use ironpage_tests::postgres::{self, MAJORS};
use ironpage_tests::stock::must;
use ironpage_tests::{Cluster, Stock, skip, skip_before_postgres};
use serde_json::json;
use std::process::Command;

const NEWEST: u32 = MAJORS[MAJORS.len() - 1];

/// Makes `command` run as on a machine that has these versions in its PATH, and no PG_CONFIG.
fn with_versions<'a>(command: &'a mut Command, majors: &[u32]) -> &'a mut Command {
    let usual = std::env::split_paths(&std::env::var_os("PATH").unwrap()).collect::<Vec<_>>();
    let path = std::env::join_paths(usual.into_iter().chain(majors.iter().map(|major| postgres::bindir_of(*major))));
    command.env("PATH", path.unwrap()).env_remove("PG_CONFIG")
}

/// Runs `ironpage` on a machine with all versions.
pub fn ironpage(cluster: &Cluster, line: &str) -> String {
    must(with_versions(&mut cluster.command(&line.split(' ').collect::<Vec<_>>()), postgres::available()))
}

pub fn up(cluster: &Cluster, more: &str) {
    ironpage(cluster, format!("up --detach --no-restart --port-base {} {more}", cluster.port_base).trim_end());
}

pub fn version_of(cluster: &Cluster, endpoint: &str) -> u32 {
    cluster.sql_on(endpoint, "select current_setting('server_version_num')::int / 10000").parse().unwrap()
}

/// Statements whose WAL or files differ between versions: pruning and freezing, the redo worker's indexes, a relation map, new
/// pages of SLRUs, dropped statistics, a tablespace, a replication origin and a prepared transaction.
const WORKLOAD: [&str; 15] = [
    "create extension amcheck",
    "create table t (id int primary key, numbers int[], word text)",
    "create index on t using gin (numbers) with (fastupdate = off); create index on t using hash (word)",
    "insert into t select g, array[g % 7, g % 100], md5(g::text) from generate_series(1, 5000) g",
    "delete from t where id % 3 = 0; update t set word = 'changed' where id % 50 = 1",
    "vacuum freeze t",
    "vacuum full pg_class",
    "begin; select count(*) from (select from t for key share) s; savepoint s; update t set word = 'x' where id = 2; commit",
    "begin; create table gone (id int primary key); commit; drop table gone",
    "do $$ begin create temp table x (i int); for i in 1..33000 loop begin insert into x values (i); exception when others then end; end loop; end $$",
    "set allow_in_place_tablespaces = on",
    "create tablespace space location ''",
    "create table elsewhere tablespace space as select generate_series(1, 100) id; checkpoint",
    "select pg_replication_origin_create('o'), pg_replication_origin_advance('o', '0/42')",
    "begin; insert into elsewhere values (1000); prepare transaction 'waiting'",
];

const CHECK: &str = "set enable_seqscan = off; \
    select count(*), (select count(*) from t where numbers @> array[3, 33]), (select count(*) from t where word = 'changed'), \
           (select sum(id) from elsewhere), (select count(*) from pg_prepared_xacts), pg_replication_origin_progress('o', false), \
           bt_index_check('t_pkey', true) from t";

#[test]
fn one_cluster_keeps_tenants_of_all_versions_through_a_crash() {
    let cluster = Cluster::prepare("all-versions");
    up(&cluster, "");
    for &major in postgres::available() {
        ironpage(&cluster, &format!("tenant create v{major} --postgres {major}"));
        ironpage(&cluster, &format!("--tenant v{major} endpoint start e{major} --branch main"));
        let mut psql = cluster.client("psql", &format!("e{major}"));
        must(psql.args(["-Xq", "-v", "ON_ERROR_STOP=1"]).args(WORKLOAD.iter().flat_map(|statement| ["-c", statement])));
        ironpage(&cluster, &format!("endpoint stop e{major} --immediate"));
    }
    cluster.kill(&cluster.nth("pageserver", 0));
    up(&cluster, "");
    let tenants = cluster.json(&["tenant", "list"]);
    for &major in postgres::available() {
        let listed = tenants.as_array().unwrap().iter().find(|tenant| tenant["name"] == format!("v{major}"));
        assert_eq!(listed.unwrap()["postgres_versions"], json!([major]));
        let (primary, copy) = (format!("e{major}"), format!("c{major}"));
        ironpage(&cluster, &format!("--tenant v{major} branch create copy"));
        ironpage(&cluster, &format!("--tenant v{major} endpoint start {primary}"));
        ironpage(&cluster, &format!("--tenant v{major} endpoint start {copy} --branch copy"));
        for endpoint in [&primary, &copy] {
            assert_eq!(version_of(&cluster, endpoint), major);
            assert_eq!(cluster.sql_on(endpoint, CHECK), "3334|4|67|5050|1|0/42|", "{endpoint}");
        }
        cluster.sql_on(&copy, "commit prepared 'waiting'");
        assert_eq!(cluster.sql_on(&copy, "select sum(id) from elsewhere"), "6050");
        [&primary, &copy].iter().for_each(|endpoint| drop(ironpage(&cluster, &format!("endpoint stop {endpoint}"))));
    }
}

#[test]
fn a_new_cluster_takes_the_newest_version_and_keeps_it() {
    let newest = Cluster::prepare("newest-version");
    up(&newest, "");
    assert_eq!(version_of(&newest, "main"), NEWEST);
    drop(newest);

    let cluster = Cluster::prepare("kept-version");
    up(&cluster, &format!("--postgres {}", MAJORS[0]));
    ironpage(&cluster, "down");
    up(&cluster, "");
    assert_eq!(version_of(&cluster, "main"), MAJORS[0]);
    ironpage(&cluster, "tenant create usual");
    let mut chosen = cluster.command(&["tenant", "create", "chosen"]);
    must(with_versions(&mut chosen, postgres::available()).env("PG_CONFIG", postgres::bindir_of(17).join("pg_config")));
    for (tenant, major) in [("usual", MAJORS[0]), ("chosen", 17)] {
        ironpage(&cluster, &format!("--tenant {tenant} endpoint start {tenant} --branch main"));
        assert_eq!(version_of(&cluster, tenant), major);
    }
}

#[test]
fn imports_and_followers_take_the_version_of_their_source() {
    let cluster = Cluster::prepare("source-version");
    up(&cluster, &format!("--postgres {}", if postgres::major() == NEWEST { MAJORS[0] } else { NEWEST }));
    let dir = Stock::scratch("source-version");
    let source = Stock::init(&dir.join("data"), &[]);
    source.start();
    // Versions differ in how a base backup sends such a tablespace.
    for setting in ["allow_in_place_tablespaces = on", "idle_replication_slot_timeout = '1d'"] {
        if source.sql(&format!("select current_setting('{}', true) is not null", setting.split(' ').next().unwrap())) == "t" {
            source.sql(&format!("alter system set {setting}"));
        }
    }
    source.sql("alter system set timezone = 'Asia/Tokyo'");
    source.stop();
    source.start();
    source.sql("create tablespace inside location ''");
    source.sql("create table t tablespace inside as select 7 id");
    ironpage(&cluster, &format!("import {} --tenant imported", source.url()));
    let followed = with_versions(&mut cluster.command(&["follow", &source.url(), "--tenant", "followed"]), postgres::available())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&followed.stderr);
    assert!(followed.status.success(), "{said}");
    assert_eq!(said.contains("idle_replication_slot_timeout = 1d"), postgres::major() >= 18, "{said}");
    ironpage_tests::eventually("the follower has a copy", std::time::Duration::from_secs(120), || {
        cluster.ironpage(&["--tenant", "followed", "branch", "create", "copy"]).status.success().then_some(())
    });
    for (tenant, branch) in [("imported", "main"), ("followed", "copy")] {
        ironpage(&cluster, &format!("--tenant {tenant} endpoint start {tenant} --branch {branch}"));
        assert_eq!((version_of(&cluster, tenant), cluster.sql_on(tenant, "table t")), (postgres::major(), "7".into()));
        assert_eq!(cluster.sql_on(tenant, "show timezone"), "Asia/Tokyo");
    }
    drop((cluster, source));
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn a_restart_stops_nothing_if_it_cannot_find_the_version_of_a_running_endpoint() {
    let Some(major) = postgres::available().iter().copied().find(|major| !postgres::bindir_of(*major).starts_with("/usr/lib"))
    else {
        return skip("needs a version of Postgres that is not installed");
    };
    let cluster = Cluster::prepare("restart-version");
    up(&cluster, &format!("--postgres {major}"));
    let started = cluster.sql("select pg_postmaster_start_time()");
    let output = with_versions(&mut cluster.command(&["restart"]), &[]).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains(&format!("PostgreSQL {major}")), "{said}");
    assert_eq!(cluster.sql("select pg_postmaster_start_time()"), started);
}

#[test]
fn refuses_an_incremental_backup_and_names_the_program_that_completes_it() {
    if skip_before_postgres(17) {
        return;
    }
    let (cluster, dir) = (Cluster::up("incremental"), Stock::scratch("incremental"));
    let source = Stock::init(&dir.join("data"), &[]);
    std::fs::write(source.dir.join("postgresql.auto.conf"), "summarize_wal = on\n").unwrap();
    source.start();
    must(source.client("pg_basebackup").args(["-c", "fast", "-N", "-D"]).arg(dir.join("full")));
    let (manifest, later) = (dir.join("full/backup_manifest"), dir.join("later"));
    must(source.client("pg_basebackup").args(["-c", "fast", "-N", "-i"]).arg(manifest).arg("-D").arg(&later));
    let said = cluster.must_fail(1, &["import", later.to_str().unwrap()]);
    assert!(said.contains("pg_combinebackup") && !said.contains("recovering"), "{said}");
    drop((cluster, source));
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn refuses_versions_that_are_unsupported_or_missing_and_leaves_no_tenant() {
    let cluster = Cluster::up("missing-version");
    let refusal = cluster.must_fail(2, &["tenant", "create", "t", "--postgres", "14"]);
    assert!(refusal.contains("15, 16, 17 and 18"), "{refusal}");
    let is_unpacked = |major: &u32| *major != postgres::major() && !postgres::bindir_of(*major).starts_with("/usr/lib");
    for major in postgres::available().iter().copied().filter(is_unpacked) {
        let create = ["tenant", "create", "t", "--postgres", &major.to_string()];
        let refusal = cluster.must_fail(1, &create);
        assert!(refusal.contains(&format!("apt-get install postgresql-{major}")), "{refusal}");
        // The command line finds this version, and the pageserver, which started without it in its PATH, does not.
        let output = with_versions(&mut cluster.command(&create), &[major]).output().unwrap();
        let refusal = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && refusal.contains("ironpage restart"), "{refusal}");
    }
    assert_eq!(cluster.json(&["tenant", "list"]).as_array().unwrap().len(), 1);
}
