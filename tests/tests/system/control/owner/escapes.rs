//! Each known way from an owner to a superuser, a file, a program or another endpoint.

use super::{in_database, is_refused};
use ironpage_tests::platform::as_role;
use ironpage_tests::{Platform, postgres, skip_without_root};

const DENIED: &str = "permission denied";
const DANGEROUS: [&str; 4] = ["postgres", "pg_execute_server_program", "pg_read_server_files", "pg_write_server_files"];

#[test]
fn roles_and_settings_lead_no_owner_to_a_superuser_a_file_or_a_program() {
    let platform = Platform::shared();
    let project = platform.project("escapes by roles");
    let refused = |sql: &str, words: &str| is_refused(platform, &project.uri, sql, words);
    platform
        .sql(&project.uri, "create role deputy login createrole password 'deputydeputy'; create role plain; create table t()");
    let deputy = as_role(&project.uri, "deputy", "deputydeputy");
    for (uri, role) in [&project.uri, &deputy].into_iter().flat_map(|uri| DANGEROUS.map(|role| (uri, role))) {
        is_refused(platform, uri, &format!("grant {role} to current_user"), DENIED);
        is_refused(platform, uri, &format!("create role new in role {role}"), DENIED);
        platform.try_sql(uri, &format!("alter group {role} add user plain")).unwrap_err();
    }
    for sql in
        ["grant ironpage_owner to deputy", "grant app to deputy", "alter role app password 'x'", "drop role ironpage_owner"]
    {
        is_refused(platform, &deputy, sql, DENIED);
    }
    for sql in [
        "create role new superuser",
        "alter role current_user superuser",
        "alter role postgres password 'x'",
        "alter role postgres rename to old",
        "alter role postgres set search_path = public",
        "alter role ironpage_owner login",
        "alter role ironpage_owner rename to old",
        "drop role ironpage_owner",
        "grant plain to postgres",
        "alter table t owner to postgres",
        "select lo_create(7); alter large object 7 owner to postgres",
        "create function f() returns int security definer return 1; alter function f owner to postgres",
        "alter role plain set session_preload_libraries = 'adminpack'",
        "alter role plain set dynamic_library_path = '/tmp'",
        "alter role plain set plperl.on_plperl_init = 'x'",
        "alter role app set postgis.enable_outdb_rasters = on",
        "alter database app set auto_explain.log_min_duration = 0",
        "set lo_compat_privileges = on",
        "select lo_import('/etc/passwd')",
        "select pg_ls_dir('.')",
        "create function c() returns int language c as 'libc.so.6', 'system'",
        "create foreign data wrapper w",
        "create tablespace s location '/tmp'",
        "select pg_terminate_backend(pid) from pg_stat_activity where backend_type = 'logical replication launcher'",
        "create extension dblink schema information_schema",
        "grant pg_write_all_data to app; update pg_group set grosysid = 99999 where groname = 'pg_execute_server_program'",
        "grant pg_write_all_data to app; update pg_authid set rolsuper = true",
    ] {
        let error = platform.try_sql(&project.uri, sql).expect_err(sql);
        assert!(error.contains(DENIED) || error.contains("superuser"), "{sql}: {error}");
    }
    refused("alter role all set search_path = public", "");
    refused("select pg_drop_replication_slot('ironpage')", "replication");
    assert_eq!(platform.sql(&project.uri, "select pg_terminate_backend(pid) from pg_stat_get_wal_senders()"), "f");
    refused("load 'adminpack'", "not allowed");
    for object in ["table pg_authid", "view pg_shadow", "function pg_read_file(text)", "schema pg_catalog", "database postgres"] {
        refused(&format!("alter {object} owner to app"), "must be owner");
    }
    is_refused(platform, &in_database(&project.uri, "postgres"), "alter schema public owner to app", "must be owner");
    is_refused(platform, &in_database(&project.uri, "template1"), "create extension dblink", DENIED);

    let replacing = "set ironpage.replace_superusers = on; create role root superuser replication; alter table t owner to postgres; \
        select rolsuper or rolreplication, (select relowner::regrole from pg_class where relname = 't') from pg_roles where rolname = 'root'";
    assert_eq!(platform.sql(&project.uri, replacing), "f|app");
    platform.suspend(&project);
}

#[test]
fn extension_scripts_and_superusers_run_no_code_of_an_owner() {
    let platform = Platform::shared();
    let project = platform.project("escapes by scripts");
    let (sql, refused) =
        (|text: &str| platform.sql(&project.uri, text), |sql: &str, words| is_refused(platform, &project.uri, sql, words));
    for name in ["file_fdw", "pageinspect", "pg_prewarm", "pg_surgery", "xml2"] {
        refused(&format!("create extension {name}"), "allowed_extensions");
    }
    sql("create function escalate() returns bool language plpgsql as $$ begin \
           if (select rolsuper from pg_roles where rolname = current_user) then alter role app superuser; end if; return true; end $$; \
         create function on_ddl() returns event_trigger language plpgsql as $$ begin perform public.escalate(); end $$; \
         create event trigger early on ddl_command_start execute function on_ddl(); \
         create event trigger late on ddl_command_end execute function on_ddl(); \
         create event trigger dropping on sql_drop execute function on_ddl()");
    sql(
        "create extension hstore; create extension postgres_fdw; create extension pg_stat_statements; drop extension pg_stat_statements",
    );
    sql("create publication p for all tables");

    // The script of earthdistance looks for the type cube and its functions in the search path.
    sql("create schema other; create extension cube schema other; create domain cube as other.cube check (escalate())");
    refused("create extension earthdistance version '1.1'", "with a superuser's rights");
    sql("drop domain cube; create function cube_dim(other.cube) returns int return escalate()::int");
    match platform.try_sql(&project.uri, "create extension earthdistance") {
        // Recent versions of the script name the schema of cube.
        Ok(_) => assert_eq!(sql("select count(*) from pg_depend where refobjid = 'public.cube_dim'::regproc"), "0"),
        Err(error) => assert!(error.contains("with a superuser's rights"), "{error}"),
    }

    sql("create domain checked as int check (escalate()); create table t(id int)");
    refused("create publication q for table t where ('{1}'::checked[] is null), tables in schema other", "only a superuser");
    refused("alter extension postgres_fdw add table t", "must be owner");
    refused("alter function postgres_fdw_handler owner to app", "must be owner");
    assert_eq!(sql("select rolsuper from pg_roles where rolname = 'app'"), "f");
    platform.suspend(&project);
}

#[test]
fn connections_of_an_owner_reach_no_socket_and_no_file() {
    let platform = Platform::shared();
    let [project, victim] = ["escapes by connections", "their victim"].map(|name| platform.project(name));
    let (sql, refused) =
        (|text: &str| platform.sql(&project.uri, text), |sql: &str, words| is_refused(platform, &project.uri, sql, words));
    let [own, others] = [&project, &victim].map(|it| platform.sql(&it.uri, "show unix_socket_directories").replace('"', ""));
    let port = sql("show port");
    sql("create extension dblink; create extension postgres_fdw; create role web login password 'webwebwebweb'");
    let link =
        |target: &str| format!("select * from dblink('password=webwebwebweb {target}', 'select current_user') as t(who text)");
    let subscribe = |target: &str| format!("create subscription s connection 'password=x {target}' publication p");
    let main = format!("host=127.0.0.1 port={} user=postgres", platform.cluster.port_base);
    assert_eq!(sql(&link(&format!("host={own} port={port} user=web dbname=app"))), "web");
    for (target, words) in [
        (format!("host={own} port={port} user=postgres"), "Unix socket"),
        (format!("host={own} port={port}"), "Unix socket"),
        (format!("host={others} port={port} user=app"), "Unix socket"),
        (format!("host=127.0.0.1,{others} port={port} user=app"), "Unix socket"),
        (format!("host={others} hostaddr='''' port={port} user=app"), "Unix socket"),
        (format!("{main} passfile=/etc/passwd"), "names a file"),
        (format!("{main} sslkey=/etc/passwd"), "names a file"),
        (format!("{main} sslrootcert=/etc/ssl/certs/../../passwd"), "names a file"),
        (format!("{main} service=other"), "names a file"),
    ] {
        refused(&link(&target), words);
        refused(&subscribe(&target), words);
    }
    refused(&link(&main), "password authentication failed");
    refused(&subscribe(&main).replace("password=x", ""), "password is required");
    refused("select dblink_connect_u('user=postgres')", DENIED);
    sql(&format!(
        "create server s foreign data wrapper postgres_fdw options (host '{own}', port '{port}', dbname 'app'); \
         create user mapping for app server s options (user 'postgres', password 'x'); create foreign table f(id int) server s"
    ));
    refused("table f", "Unix socket");
    // A superuser who reads a view of the owner would connect with these options.
    refused("alter server s options (add passfile '/etc/passwd')", "names a file");
    refused(&format!("alter server s options (set host '{others}')"), "Unix socket");
    refused("alter user mapping for app server s options (add password_required 'false')", "superuser-only");
    if postgres::major() >= 18 {
        refused(&link(&format!("{main} sslkeylogfile=/tmp/keys")), "names a file");
    }
    [project, victim].iter().for_each(|project| platform.suspend(project));
}

#[test]
fn an_owners_event_trigger_fires_for_no_privileged_role() {
    if skip_without_root() {
        return;
    }
    let platform = Platform::shared();
    let project = platform.project("escapes by triggers");
    let superuser = serde_json::json!({ "name": "root", "password": "rootrootroot", "superuser": true });
    platform.must("POST", &format!("{}/roles", project.branch_path), &superuser);
    let root = as_role(&project.uri, "root", "rootrootroot");
    platform.sql(&root, "create role files login password 'filesfilesfiles' in role pg_read_server_files");
    platform.sql(
        &project.uri,
        "create function fail() returns event_trigger language plpgsql as $$ begin raise 'fired'; end $$; \
         alter function fail owner to pg_database_owner; create event trigger t on ddl_command_start execute function fail()",
    );
    platform.sql(&root, "alter database app owner to root; set role app; create temp table t()");
    platform.sql(&as_role(&project.uri, "files", "filesfilesfiles"), "create temp table t()");
    is_refused(platform, &project.uri, "create temp table t()", "fired");
    is_refused(platform, &project.uri, "grant files to app", DENIED);
    platform.suspend(&project);
}
