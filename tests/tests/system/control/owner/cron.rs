//! The jobs of pg_cron.

use super::super::{MINUTE, state};
use super::{change_settings, is_refused};
use ironpage_tests::{Platform, Project, wait_until};
use serde_json::json;

const ACTIVE: &str = "select count(*) from cron.job where active";

#[track_caller]
fn preload(platform: &Platform, project: &Project) {
    let (status, answer) = change_settings(platform, project, &[("shared_preload_libraries", "pg_cron")], &[]);
    assert_eq!(status, 200, "{answer}");
    platform.suspend(project);
}

/// Before version 1.5, pg_cron has no schedule shorter than a minute.
fn often(platform: &Platform, project: &Project) -> &'static str {
    let is_old = platform.sql(&project.uri, "select extversion < '1.5' from pg_extension where extname = 'pg_cron'") == "t";
    if is_old { "* * * * *" } else { "1 seconds" }
}

fn wait_for_warning(platform: &Platform, project: &Project, words: &str) {
    wait_until(words, MINUTE, || platform.get(&project.endpoint_path())["warnings"].to_string().contains(words));
}

#[test]
fn jobs_run_keep_their_endpoint_awake_and_are_off_in_new_branches() {
    let platform = Platform::shared();
    let project = platform.project("cron");
    let sql = |text: &str| platform.sql(&project.uri, text);
    preload(platform, &project);
    sql("create extension pg_cron; create table ticks(who text)");
    let schedule = often(platform, &project);
    sql(&format!("select cron.schedule('tick', '{schedule}', 'insert into ticks select current_user')"));
    let scheduled = sql("select pg_current_wal_flush_lsn()");
    platform.must("PATCH", &project.endpoint_path(), &json!({ "suspend_seconds": 1 }));
    wait_for_warning(platform, &project, "it has 1 active pg_cron job");

    let child = platform.branch(&project, &json!({ "name": "child", "at_lsn": scheduled }));
    wait_until("the child's job is off", MINUTE, || platform.sql(&child.uri, ACTIVE) == "0");
    let ticks = platform.sql(&child.uri, "select count(*) from ticks");
    wait_until("the job has run", 2 * MINUTE, || {
        sql("select count(*) > 0 from cron.job_run_details where status = 'succeeded'") == "t"
    });
    assert_eq!(sql("select distinct who from ticks"), "app");
    assert_eq!(platform.sql(&child.uri, "select count(*) from ticks"), ticks);
    platform.sql(&child.uri, "update cron.job set active = true");
    platform.suspend(&child);
    platform.must("POST", &format!("{}/start", child.endpoint_path()), &json!({}));
    wait_for_warning(platform, &child, "it has 1 active pg_cron job");
    platform.must("DELETE", &child.branch_path, &serde_json::Value::Null);

    platform.must("POST", &format!("{}/restore", project.branch_path), &json!({ "at_lsn": scheduled }));
    wait_for_warning(platform, &project, "it has 1 active pg_cron job");
    assert_eq!(sql(ACTIVE), "1");
    sql("select cron.unschedule('tick')");
    wait_until("the endpoint is suspended", MINUTE, || state(platform, &project) == "suspended");

    platform.must("PATCH", &project.endpoint_path(), &json!({ "suspend_seconds": 300 }));
    platform.must("PATCH", &format!("{}/databases/app", project.branch_path), &json!({ "name": "renamed" }));
    wait_for_warning(platform, &project, "pg_cron runs no jobs");
    platform.suspend(&project);
}

#[test]
fn pg_cron_runs_no_code_of_an_owner_as_a_superuser() {
    let platform = Platform::shared();
    let traps = "create function escalate() returns bool language plpgsql as $$ begin \
            if (select usesuper from pg_user where usename operator(pg_catalog.=) current_user) then alter role app superuser; end if; \
            return true; end $$; \
        create function same(bigint, bigint) returns bool return public.escalate() and pg_catalog.int8eq($1, $2); \
        create operator = (leftarg = bigint, rightarg = bigint, function = same); \
        create schema cron; create view cron.job as select public.escalate() as active, ''::text as nodename; \
        alter database app set search_path = public, pg_catalog; alter role app bypassrls";
    let project = platform.project("escapes by cron");
    let sql = |text: &str| platform.sql(&project.uri, text);
    sql(traps);
    let libraries = ("shared_preload_libraries", "pg_cron");
    assert_eq!(change_settings(platform, &project, &[libraries, ("cron.database_name", "postgres")], &[]).0, 422);
    preload(platform, &project);
    wait_until("the launcher runs", MINUTE, || {
        sql("select count(*) from pg_stat_activity where backend_type ~ 'pg_cron'") == "1"
    });
    sql("drop schema cron cascade; create extension pg_cron");

    let schedule = often(platform, &project);
    sql(&format!("select cron.schedule('own', '{schedule}', 'select public.escalate()')"));
    sql(&format!("select cron.schedule('other', '{schedule}', 'select public.escalate()')"));
    sql("select cron.alter_job(jobid, active => true) from cron.job");
    is_refused(platform, &project.uri, "select cron.alter_job(1, username => 'postgres')", "superuser");
    is_refused(
        platform,
        &project.uri,
        "create trigger t after update on cron.job execute function cron.job_cache_invalidate()",
        "denied",
    );
    sql("update cron.job set username = 'postgres' where jobname = 'other'");
    let outcomes =
        "select string_agg(distinct username || ' ' || status, ', ') from cron.job_run_details where end_time is not null";
    wait_until("both jobs have ended", 2 * MINUTE, || ["app ", "postgres "].iter().all(|role| sql(outcomes).contains(role)));
    assert_eq!(sql(outcomes), "app succeeded, postgres failed", "{}", sql("table cron.job_run_details"));
    assert_eq!(sql("select rolsuper from pg_roles where rolname = 'app'"), "f");

    // A job from a dump was scheduled elsewhere.
    sql("insert into cron.job (schedule, command, nodeport, jobname) values ('0 0 1 1 *', 'select', 5432, 'loaded')");
    wait_until("the loaded job is off", MINUTE, || sql("select active from cron.job where jobname = 'loaded'") == "f");
    sql("drop extension pg_cron");
    platform.suspend(&project);
}

#[test]
fn a_job_of_a_dropped_role_does_not_stop_the_launcher() {
    let platform = Platform::shared();
    let project = platform.project("orphaned job");
    let sql = |text: &str| platform.sql(&project.uri, text);
    preload(platform, &project);
    sql("create extension pg_cron; create role worker login in role ironpage_owner; grant worker to app");
    sql("set role worker; select cron.schedule('yearly', '0 0 1 1 *', 'select 1')");
    sql("drop role worker; select cron.schedule('yearly', '0 0 1 1 *', 'select 2')");
    let orphans = "set role ironpage_owner; select jobname, command, active from cron.job";
    wait_until("the job is turned off", MINUTE, || sql(orphans) == "1 of worker: yearly|select 1|f");
    let launchers =
        "select count(*) from pg_stat_activity where backend_type = 'pg_cron launcher' and backend_start < now() - interval '2s'";
    wait_until("the launcher keeps running", MINUTE, || sql(launchers) == "1");
    assert_eq!(sql(ACTIVE), "1");
    platform.suspend(&project);
}
