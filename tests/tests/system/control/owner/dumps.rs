//! The commands of docs/guides/owner.md that move a database in and out.

use super::{in_database, is_refused};
use ironpage_tests::Platform;
use ironpage_tests::platform::as_role;
use ironpage_tests::stock::{Stock, must};
use std::collections::BTreeSet;
use std::path::Path;

/// Fails at the first error, and returns the warnings.
fn load(platform: &Platform, uri: &str, file: &Path) -> String {
    platform.sql(uri, "alter role current_user set ironpage.replace_superusers = on");
    let output = platform.client("psql").args(["-Xq", "-v", "ON_ERROR_STOP=1", "-d", uri, "-f"]).arg(file).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{said}");
    platform.sql(uri, "alter role current_user reset ironpage.replace_superusers");
    said
}

/// Without comments, and without the random key that recent versions write.
fn lines(dump: &str) -> BTreeSet<String> {
    dump.lines().filter(|line| !line.starts_with("--") && !line.contains("restrict ")).map(String::from).collect()
}

#[test]
fn an_owner_loads_the_roles_and_the_dump_of_a_production_database_and_dumps_them_again() {
    let dir = Stock::scratch("shop");
    let source = Stock::init(&dir.join("data"), &["--encoding=UTF8", "--locale=C.UTF-8"]);
    let file = |name: &str, text: &str| {
        std::fs::write(dir.join(name), text).unwrap();
        dir.join(name)
    };
    source.start();
    must(source.client("psql").args(["-Xq", "-v", "ON_ERROR_STOP=1", "-f"]).arg(file("shop.sql", include_str!("shop.sql"))));
    let roles = must(source.client("pg_dumpall").arg("--roles-only"));
    let data = must(source.client("pg_dump").args(["--create", "shop"]));
    source.stop();

    let platform = Platform::shared();
    let [first, second] = ["shop", "shop again"].map(|name| platform.project(name));
    load(platform, &first.uri, &file("roles.sql", &roles));
    load(platform, &first.uri, &file("data.sql", &data));
    let shop = in_database(&first.uri, "shop");
    let web = as_role(&shop, "web", "webwebwebweb");
    assert_eq!(platform.sql(&web, "select count(*), current_setting('statement_timeout') from billing.orders"), "1000|30s");
    assert_eq!(platform.sql(&as_role(&shop, "migrator", "migmigmigmig"), "select count(*) from billing.orders"), "5000");
    assert_eq!(platform.sql(&web, "select id from docs order by e <-> '[7,7,7]' limit 1"), "7");

    platform.sql(&first.uri, "create role backup bypassrls in role pg_read_all_data");
    let own_roles = must(platform.client("pg_dumpall").args(["--roles-only", "--role=backup", "-l", "app", "-d", &first.uri]));
    let own_data = must(platform.client("pg_dump").args(["--create", "--role=backup", &shop]));
    let (before, after) = (lines(&data.replace("OWNER TO postgres", "OWNER TO app")), lines(&own_data));
    // Loading has fired the event trigger, so its table has more rows.
    let differing: Vec<_> = before.symmetric_difference(&after).filter(|line| !line.contains("+00\t")).collect();
    assert_eq!(differing, Vec::<&String>::new());
    assert!(roles.lines().filter(|line| line.contains("PASSWORD")).all(|line| own_roles.contains(line)), "{own_roles}");

    load(platform, &second.uri, &file("roles.sql", &own_roles));
    load(platform, &second.uri, &file("data.sql", &own_data));
    assert_eq!(platform.sql(&in_database(&second.uri, "shop"), "select count(*) from customers"), "5000");
    // The shop's event trigger is SECURITY DEFINER, and must not keep owners from getting an extension's privileges.
    platform.sql(&shop, "create extension dblink");
    [first, second].iter().for_each(|project| platform.suspend(project));
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn a_dump_loads_with_grants_that_were_passed_on_and_without_what_only_superusers_may_give() {
    let dir = Stock::scratch("passed-on");
    let source = Stock::init(&dir.join("data"), &["--encoding=UTF8", "--locale=C.UTF-8"]);
    source.start();
    source.sql("create database blog");
    let script = "create role app login; create role dba superuser; create role lead role app; alter role app set role = lead; \
        create role junior; create table t (); grant select on t to lead with grant option; \
        alter role junior set log_min_messages = 'info'; alter role junior set work_mem = '9MB'; \
        alter database blog set pgaudit.log = 'all'; grant postgres, pg_read_server_files to lead; \
        grant execute on function pg_read_file(text) to lead; grant select on pg_authid to lead; \
        grant alter system on parameter archive_command to lead; create policy admins on t to postgres using (true); \
        alter table t force row level security; create extension dblink; revoke execute on function pg_sleep, dblink_connect(text) from public; \
        grant execute on function pg_sleep to lead; set role lead; grant select on t to junior";
    source.sql_in("blog", script);
    let dump = [must(source.client("pg_dumpall").arg("--roles-only")), must(source.client("pg_dump").args(["--create", "blog"]))];
    source.stop();
    std::fs::write(dir.join("all.sql"), dump.join("\n")).unwrap();

    let platform = Platform::shared();
    let project = platform.project("passed on");
    let said = load(platform, &project.uri, &dir.join("all.sql"));
    for left_out in ["member of role \"postgres\"", "pg_read_server_files", "pg_read_file", "pg_authid", "archive_command"] {
        assert!(said.lines().any(|line| line.contains("WARNING") && line.contains(left_out)), "{left_out}: {said}");
    }
    assert!(said.contains("WARNING:  the row security of table \"t\""), "{said}");
    assert!(said.contains("WARNING:  the source's role \"app\" is merged with you"), "{said}");
    assert_eq!(platform.sql(&project.uri, "select current_user, rolbypassrls from pg_roles where rolname = 'dba'"), "app|t");
    let rights = "select pg_has_role('lead', 'postgres', 'member'), pg_has_role('lead', 'pg_read_server_files', 'member'), \
        has_function_privilege('lead', 'pg_read_file(text)', 'execute'), roles from pg_policies";
    assert_eq!(platform.sql(&in_database(&project.uri, "blog"), rights), "f|f|f|{app}");
    let hardened = "select has_function_privilege('junior', 'dblink_connect(text)', 'execute'), string_agg(rolname, ',' order by rolname) \
        from pg_roles where oid >= 16384 and has_function_privilege(oid, 'pg_sleep(float8)', 'execute')";
    assert_eq!(platform.sql(&in_database(&project.uri, "blog"), hardened), "f|app,lead");
    // A grant on an ordinary role's table is still an error.
    platform.sql(&project.uri, "create table theirs (); alter table theirs owner to junior; revoke junior from app");
    let grant = "set ironpage.replace_superusers = on; grant select on theirs to lead";
    is_refused(platform, &project.uri, grant, "permission denied");
    let query =
        "select relacl[3], (select string_agg(setconfig::text, '') from pg_db_role_setting) from pg_class where relname = 't'";
    assert_eq!(platform.sql(&in_database(&project.uri, "blog"), query), "junior=r/lead|{work_mem=9MB}");
    platform.suspend(&project);
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn a_dump_with_a_superusers_function_setting_and_user_mapping_loads_twice() {
    let dir = Stock::scratch("twice");
    let source = Stock::init(&dir.join("data"), &["--encoding=UTF8", "--locale=C.UTF-8"]);
    source.start();
    source.sql(
        "create function quiet() returns text language sql set log_min_messages = 'fatal' set work_mem = '9MB' set app.level = 3 \
         as $$ select current_setting('work_mem') || current_setting('app.level') $$; \
         create extension postgres_fdw; create server far foreign data wrapper postgres_fdw; \
         create user mapping for postgres server far options (user 'u', password 'p')",
    );
    std::fs::write(dir.join("all.sql"), must(source.client("pg_dump").args(["--clean", "--if-exists", "postgres"]))).unwrap();
    source.stop();

    let platform = Platform::shared();
    let project = platform.project("loaded twice");
    for _ in 0..2 {
        let said = load(platform, &project.uri, &dir.join("all.sql"));
        assert!(said.contains("WARNING:  parameter \"log_min_messages\" is not stored"), "{said}");
        assert_eq!(platform.sql(&project.uri, "select quiet(), usename from pg_user_mappings"), "9MB3|app");
    }
    is_refused(
        platform,
        &project.uri,
        "create function f() returns int set log_min_messages = 'fatal' return 1",
        "permission denied",
    );
    platform.suspend(&project);
    std::fs::remove_dir_all(dir).unwrap();
}
