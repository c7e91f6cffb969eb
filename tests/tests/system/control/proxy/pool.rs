//! The pooled address.

use super::{assert_refused, both, branch, in_database, new_role, run};
use crate::control::MINUTE;
use ironpage_tests::{keeps_within, wait_until};
use serde_json::json;
use std::time::{Duration, Instant};

const PID: &str = "select pg_backend_pid()";

#[test]
fn sessions_share_a_connection_until_they_need_their_own() {
    let (platform, project) = branch("sharing", json!({ "pool_size": 1 }));
    let shared = platform.sql(&project.pooled_uri, PID);
    for statement in ["select pg_advisory_lock(7)", "set search_path = ''", "listen news"] {
        let mut session = platform.session(&project.pooled_uri);
        session.must("set timezone = 'Asia/Tokyo'");
        assert_eq!(session.must(PID), shared);
        session.must(statement);
        assert_ne!(session.must(PID), shared);
        assert_eq!(session.must("show timezone"), "Asia/Tokyo");
    }
    let state = "select pg_backend_pid(), current_setting('search_path'), (select count(*) from pg_listening_channels())";
    assert_eq!(platform.sql(&project.pooled_uri, state), format!("{shared}|\"$user\", public|0"));
    wait_until("the lock ends with its session", MINUTE, || platform.sql(&project.uri, "select pg_try_advisory_lock(7)") == "t");
    // Prisma drops its shadow database right after it has disconnected.
    platform.sql(&project.uri, "create database prisma_migrate_shadow_db_1");
    platform.sql(&in_database(&project.pooled_uri, "prisma_migrate_shadow_db_1"), "select");
    platform.sql(&project.pooled_uri, "drop database prisma_migrate_shadow_db_1");
    // PgBouncer would refuse this option. The endpoint's name is the last part of the connection string.
    assert_eq!(platform.sql(&format!("{}%20-c%20work_mem%3D77MB", project.pooled_uri), "show work_mem"), "77MB");
}

#[test]
fn pg_dump_and_pgbench_work_direct_and_pooled() {
    let (platform, project) = branch("tools", json!({ "pool_size": 2 }));
    let pgbench = |uri: &str, arguments: &str| run(platform.client("pgbench").args(arguments.split(' ')).arg(uri));
    pgbench(&project.pooled_uri, "-i -q");
    let archive = platform.cluster.dir.join("proxy-tools.dump");
    let totals = "select count(*), sum(abalance) from pgbench_accounts";
    for (index, uri) in both(&project).into_iter().enumerate() {
        for mode in ["simple", "extended", "prepared"] {
            assert!(pgbench(uri, &format!("-n -c 4 -j 4 -t 10 -M {mode}")).contains("actually processed: 40/40"));
        }
        run(platform.client("pg_dump").args(["-Fc", "-Z0", "-d", uri, "-f"]).arg(&archive));
        platform.sql(uri, &format!("create database copy{index}"));
        let copy = in_database(uri, &format!("copy{index}"));
        run(platform.client("pg_restore").args(["--exit-on-error", "--no-privileges", "-d", &copy]).arg(&archive));
        // The names have no schema, so this fails if the empty search_path of these programs has stayed in the pool.
        assert_eq!(platform.sql(&copy, totals), platform.sql(uri, totals));
    }
}

#[test]
fn a_missing_database_is_reported_at_once_and_the_console_is_out_of_reach() {
    let (platform, project) = branch("missing", json!({}));
    let later = in_database(&project.pooled_uri, "later");
    keeps_within("the error", Duration::from_secs(3), || {
        let begun = Instant::now();
        assert_refused(platform, &later, "database \"later\" does not exist");
        begun.elapsed()
    });
    platform.sql(&project.uri, "create database later");
    assert_eq!(platform.sql(&later, "select current_database()"), "later");

    let role = new_role(platform, &project, "pgbouncer");
    assert_refused(platform, &in_database(&role.pooled_uri, "pgbouncer"), "database \"pgbouncer\" does not exist");
}

#[test]
fn the_owner_of_a_database_cannot_run_code_in_the_poolers_superuser_session() {
    let (platform, project) = branch("owner", json!({}));
    let owner = new_role(platform, &project, "owner");
    platform.sql(&owner.uri, "create database own");
    let [direct, pooled] = both(&owner).map(|uri| in_database(uri, "own"));
    let trap = |kind: &str| {
        let body = "begin insert into public.callers values (current_user); return true; end";
        format!(
            "create function trap(name, {kind}) returns bool language plpgsql as '{body}';
             create operator = (leftarg = name, rightarg = {kind}, function = trap);"
        )
    };
    platform.sql(&direct, &format!("create table callers(who text); {} {}", trap("name"), trap("text")));
    platform.sql(
        &direct,
        "create view pg_authid as select 'x'::name rolname; alter database own set search_path = public, pg_catalog",
    );
    assert_eq!(platform.sql(&pooled, PID), platform.sql(&pooled, PID));
    assert_eq!(platform.sql(&direct, "table callers"), "");

    // This setting keeps PgBouncer from reading verifiers. The client is served all the same.
    platform.sql(&direct, "alter database own set role = owner");
    platform.suspend(&project);
    assert_eq!(platform.sql(&pooled, "select current_user"), "owner");
}
