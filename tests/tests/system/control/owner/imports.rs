//! `import` and `follow` into projects, whose owners take the place of the source's superusers.

use super::is_refused;
use ironpage_tests::platform::{as_role, text};
use ironpage_tests::stock::{Stock, must};
use ironpage_tests::{Platform, signal, wait_until};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
const SUPERUSERS: &str = "select string_agg(rolname, ',') from pg_roles where rolsuper or rolreplication";

/// A running server with the results of `scripts`. Its directory is removed when this is dropped.
struct Source {
    stock: Stock,
    dir: PathBuf,
}

impl Source {
    fn with(name: &str, scripts: &[&str]) -> Source {
        let dir = Stock::scratch(name);
        let stock = Stock::init(&dir.join("data"), &["--encoding=UTF8", "--locale=C.UTF-8"]);
        std::fs::write(stock.dir.join("postgresql.auto.conf"), "max_prepared_transactions = 5\n").unwrap();
        stock.start();
        std::fs::write(dir.join("script.sql"), scripts.concat()).unwrap();
        must(stock.client("psql").args(["-Xq", "-v", "ON_ERROR_STOP=1", "-f"]).arg(dir.join("script.sql")));
        Source { stock, dir }
    }

    fn path(&self) -> &str {
        self.stock.dir.to_str().unwrap()
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        drop(std::mem::replace(&mut self.stock, Stock::on(&self.dir.join("none"))));
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

fn uri(platform: &Platform, project: &str, branch: &str) -> String {
    text(&platform.get(&format!("/v1/projects/{project}/branches/{branch}/connection"))["uri"]).into()
}

/// The standard error of a command that succeeds.
fn warnings(platform: &Platform, arguments: &[&str]) -> String {
    let output = platform.cluster.ironpage(arguments);
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{arguments:?}: {said}");
    said
}

#[track_caller]
fn is_conflict(platform: &Platform, method: &str, path: &str, body: Value, words: &str) {
    let (status, answer) = platform.call(method, &format!("{path}?wait=true"), &body);
    assert!(status == 409 && answer.to_string().contains(words), "{method} {path}: {status} {answer}");
}

#[test]
fn a_schema_only_branch_has_the_time_zone_and_the_search_path_of_the_imported_server() {
    let script =
        "create database shop; alter system set timezone = 'Asia/Tokyo'; alter system set search_path = 'My shop', public;";
    let (source, platform) = (Source::with("imported-settings", &[script, "select pg_reload_conf()"]), Platform::shared());
    platform.cluster.must(&["import", &source.stock.url(), "--project", "imported-settings"]);
    platform.must("POST", "/v1/projects/imported-settings/branches", &json!({ "name": "empty", "data": "none" }));
    for branch in ["main", "empty"] {
        let query = "select current_setting('timezone'), current_setting('search_path')";
        assert_eq!(
            platform.sql(&uri(platform, "imported-settings", branch), query),
            r#"Asia/Tokyo|"My shop", public"#,
            "{branch}"
        );
    }
}

#[test]
fn an_import_makes_a_project_in_which_the_superusers_of_the_source_are_ordinary_roles() {
    let source = Source::with("into-project", &[include_str!("shop.sql"), include_str!("superusers.sql")]);
    let (platform, logged) = (Platform::shared(), source.stock.sql_in("shop", "select count(*) from audit.ddl"));
    let said = platform.cluster.must(&["import", &source.stock.url(), "--project", "imported"]);
    assert!(said.contains("role owner has the objects") && said.contains("database shop"), "{said}");
    let owner = uri(platform, "imported", "main");
    let sql = |sql: &str| platform.sql(&owner, sql);
    assert_eq!(sql(SUPERUSERS), "postgres");
    assert_eq!(sql("select current_user, whoami(), current_setting('datestyle')"), "owner|owner false|German, DMY");
    assert_eq!(sql("select count(*) from audit.ddl"), logged, "no event trigger has fired");
    assert_eq!(
        sql("select count(*), lo_get(7), (select umoptions from pg_user_mappings where usename = 'owner') from all_orders"),
        "5000|\\x6c61726765|{user=u,password=p}"
    );

    // Only what a superuser must own is left to one, besides the parts of extensions and of other objects.
    let catalogs = sql(
        "select string_agg(format('select tableoid, oid, %I from %s', attname, attrelid::regclass), ' union all ') \
        from pg_attribute join pg_class c on c.oid = attrelid where relkind = 'r' and attrelid < 10000 and attname ~ 'owner$' and atttypid = 26",
    );
    let left = format!(
        "select string_agg(pg_describe_object(class, object, 0), ', ' order by object) from ({catalogs}) o (class, object, owner) \
        where owner = 10 and object >= 16384 and class not in ('pg_extension'::regclass, 'pg_namespace'::regclass) \
        and not exists (select from pg_depend where (classid, objid) = (class, object) and deptype in ('e', 'i', 'a'))"
    );
    assert_eq!(sql(&left), "function plus(integer,integer), function minus(integer,integer)");
    assert_eq!(sql("select count(*) from pg_extension where extowner <> 10"), "0");
    sql("commit prepared 'waiting'");
    sql("alter table \"Legacy data\".notes add more int; alter table customers add more int; alter table of_dba add more int");
    sql("drop publication everything; drop event trigger log_ddl; drop extension dblink; create table later (id int)");
    assert_eq!(sql("select count(*), has_table_privilege('readonly', 'later', 'select') from \"Legacy data\".notes"), "2|t");

    let web = as_role(&owner, "web", "webwebwebweb");
    assert_eq!(platform.sql(&web, "select count(*) from billing.orders"), "1000");
    is_refused(platform, &as_role(&owner, "app", "appappappapp"), "table \"Legacy data\".notes", "permission denied");
    assert_eq!(platform.sql(&web, "select count(*), count(umoptions) from pg_user_mappings where usename = 'web'"), "1|0");
    is_refused(platform, &owner, "table greeting", "has no handler");
    let dba = as_role(&owner, "dba", "dbadbadbadba");
    assert_eq!(platform.sql(&dba, "create role made_by_dba; select count(*) from billing.orders"), "5000");
    let hardened = "do 'begin end'; select vector_dims('[1,2]'::vector), has_schema_privilege('web', 'pg_catalog', 'create')";
    assert_eq!([platform.sql(&dba, hardened), sql(hardened)], ["2|f", "2|f"]);
    is_refused(platform, &web, "select vector_dims('[1,2]'::vector)", "permission denied");
    let kept =
        "select has_function_privilege('exporter', 'pg_stat_reset()', 'execute'), pg_has_role('bystander', 'owner', 'member')";
    assert_eq!(sql(kept), "t|f");
    let others =
        [("exporter", "exportexport"), ("deputy", "deputydeputy")].map(|(role, password)| as_role(&owner, role, password));
    assert_eq!(platform.sql(&others[1], "select count(*) from \"Legacy data\".notes"), "2", "a member of postgres saw all rows");
    for (uri, sql) in [&owner, &dba, &others[0], &others[1]].into_iter().flat_map(|uri| ESCAPES.map(|sql| (uri, sql))) {
        let error = platform.try_sql(uri, sql).expect_err(sql);
        assert!(["permission denied", "must be", "only superuser"].iter().any(|it| error.contains(it)), "{sql}: {error}");
    }

    // A superuser that the administrator makes later stays one. The import's own point in time gets its owner again.
    let branch = "/v1/projects/imported/branches/main";
    platform.must("POST", &format!("{branch}/roles"), &json!({ "name": "later", "superuser": ironpage_tests::is_root() }));
    platform.cluster.must(&["--project", "imported", "endpoint", "stop", "main"]);
    assert_eq!(sql("select rolsuper from pg_roles where rolname = 'later'") == "t", ironpage_tests::is_root());
    let start = json!({ "at_lsn": platform.get(branch)["storage"]["start_lsn"] });
    is_conflict(platform, "POST", &format!("{branch}/endpoints"), start.clone(), "still has the superusers");
    platform.must("POST", &format!("{branch}/restore"), &start);
    assert_eq!([sql(SUPERUSERS), sql("select whoami()")], ["postgres", "owner false"]);

    let again = platform.cluster.must_fail(1, &["import", &source.stock.url(), "--project", "imported"]);
    assert!(again.contains("--branch"), "{again}");
    platform.must("DELETE", "/v1/projects/imported", &Value::Null);
}

const ESCAPES: [&str; 14] = [
    "set role postgres",
    "copy (select) to program 'true'",
    "select pg_read_file('PG_VERSION')",
    "select lo_import('/etc/passwd')",
    "grant execute on function plus to current_user; select plus(1, 2)",
    "grant execute on function file_fdw_validator to current_user; select file_fdw_validator('{}', 0)",
    "create function reads(text) returns text language internal as 'pg_read_file_all'",
    "select lo_export(7, 'file')",
    "alter system set archive_command = 'true'",
    "set session_preload_libraries = 'adminpack'",
    "select pg_create_physical_replication_slot('s')",
    "alter function minus called on null input",
    "create server more_files foreign data wrapper file_fdw",
    "alter function file_fdw_handler rename to other",
];

#[test]
fn an_import_becomes_a_branch_whatever_its_superuser_and_its_database_are_called() {
    let source = Source::with("into-branch", &["create table t as select 7 id; create role helper login superuser"]);
    let mut rename = source.stock.client("psql");
    must(rename.args([
        "-U",
        "helper",
        "-d",
        "postgres",
        "-c",
        "alter role postgres rename to \"The Shop\"; create role postgres login",
    ]));
    // Postgres refuses to rename a database that has one.
    must(source.stock.client("psql").args(["-U", "helper", "-d", "postgres", "-c", "begin; table t; prepare transaction 'p'"]));
    source.stock.stop();
    let platform = Platform::shared();
    let project = platform.project("with-import");
    platform.cluster.must(&["import", source.path(), "--project", "with-import", "--branch", "old server"]);
    let imported = uri(platform, "with-import", "old%20server");
    assert_eq!(
        platform.sql(&imported, "insert into t values (8); select current_user, current_database(), sum(id) from t"),
        "The Shop|app|15"
    );
    assert_eq!(platform.sql(&imported, SUPERUSERS), "postgres");
    assert_eq!(platform.sql(&imported, "select rolcanlogin from pg_roles where rolname = 'postgres_source'"), "t");

    let child = platform.branch(&project, &json!({ "name": "child", "parent": "old server" }));
    assert_eq!(platform.sql(&child.pooled_uri, "select current_user, sum(id) from t"), "The Shop|15");
    assert_eq!(platform.sql(&project.uri, "select current_user"), "app");

    // A restore does not bring back a password that SQL has removed.
    let lsn = platform.sql(&child.uri, "begin; alter role current_user password null; commit; select pg_current_wal_lsn()");
    platform.must("POST", &format!("{}/restore", child.branch_path), &json!({ "at_lsn": lsn }));
    is_refused(platform, &child.uri, "select", "password");

    // A failed import leaves neither a branch nor a project.
    for project in ["with-import", "never-imported"] {
        platform.cluster.must_fail(1, &["import", "/no/such/dir", "--project", project, "--branch", "failed"]);
        assert_eq!(platform.call("GET", &format!("/v1/projects/{project}/branches/failed"), &Value::Null).0, 404);
    }
    assert_eq!(platform.call("GET", "/v1/projects/never-imported", &Value::Null).0, 404);
    platform.must("DELETE", &project.path, &Value::Null);
}

#[test]
fn a_team_gets_branches_of_a_followed_server_through_the_proxy() {
    let script = "create table t as select 1 id; create role dba login superuser password 'dbadbadbadba'";
    let (source, platform) = (Source::with("follow-project", &[script]), Platform::shared());
    let (cluster, main) = (&platform.cluster, "/v1/projects/followed/branches/main");
    cluster.must(&["follow", &source.stock.url(), "--project", "followed"]);
    wait_until("the first copy is complete", MINUTE, || platform.get(main)["state"] == "ready");
    let create = |name: &str| warnings(platform, &["--project", "followed", "branch", "create", name]);
    assert!(!create("dev").contains("warning"));
    let dev = uri(platform, "followed", "dev");
    assert_eq!(platform.sql(&dev, "alter table t add more int; select current_user, sum(id) from t"), "app|1");
    assert_eq!(platform.sql(&as_role(&dev, "dba", "dbadbadbadba"), SUPERUSERS), "postgres");

    // A reset brings the source's new rows and its new roles, and keeps the connection string. The source's new role and
    // database `app` do not take the place of ours.
    source.stock.sql("create database app");
    source.stock.sql("insert into t values (2); create role newer superuser; create role app password 'its own'");
    wait_until("a reset has the new row", MINUTE, || {
        cluster.must(&["--project", "followed", "branch", "reset", "dev"]);
        platform.sql(&dev, "select sum(id) from t") == "3"
    });
    assert_eq!(platform.sql(&dev, SUPERUSERS), "postgres");
    assert_eq!(platform.sql(&dev, "select pg_has_role('app_source', 'ironpage_owner', 'member')"), "f");
    assert_eq!(source.stock.sql("select count(*) from pg_roles where rolsuper"), "3", "the source is unchanged");
    assert_eq!(cluster.must(&["--project", "followed", "branch", "diff", "main", "dev"]).matches("CREATE TABLE").count(), 0);

    // A reset fails while the source has one of these, because they could give a role more rights.
    for (mistake, named, correction) in [
        ("begin; create role late superuser; prepare transaction 'migration'", "migration", "rollback prepared 'migration'"),
        ("create role ironpage_owner role app", "Ironpage has not made", "alter role ironpage_owner rename to admins"),
    ] {
        let reset = || cluster.ironpage(&["--project", "followed", "branch", "reset", "dev"]);
        source.stock.sql(mistake);
        wait_until("a reset fails", MINUTE, || String::from_utf8_lossy(&reset().stderr).contains(named));
        is_refused(platform, &as_role(&dev, "dba", "dbadbadbadba"), "select", "repeat the import, the reset");
        source.stock.sql(correction);
        wait_until("a reset works", MINUTE, || reset().status.success());
        assert_eq!(platform.sql(&dev, SUPERUSERS), "postgres");
    }

    for body in [json!({}), json!({ "kind": "read_only" })] {
        is_conflict(platform, "POST", &format!("{main}/endpoints"), body, "copy of a followed server");
    }
    assert!(cluster.must_fail(1, &["--project", "followed", "connstr"]).contains("Create a branch of it"));
    let followers = cluster.json(&["status"])["followers"].clone();
    let follower = followers.as_array().unwrap().iter().find(|follower| follower["project"] == "followed").unwrap();
    signal(follower["pid"].as_i64().unwrap() as i32, libc::SIGSTOP);
    let frozen = create("frozen");
    signal(follower["pid"].as_i64().unwrap() as i32, libc::SIGCONT);
    assert!(frozen.contains("may have later commits"), "{frozen}");

    cluster.must(&["follow", "--stop", "followed"]);
    is_conflict(platform, "DELETE", "/v1/projects/followed", Value::Null, "--drop-slot");
    cluster.must(&["follow", "--project", "followed"]);
    cluster.must(&["follow", "--stop", "followed", "--drop-slot"]);
    assert_eq!(source.stock.sql("select count(*) from pg_replication_slots"), "0");
    assert!(create("last").contains("not followed any more"));
    platform.must("DELETE", "/v1/projects/followed", &Value::Null);
}

#[test]
fn deletes_a_project_whose_followed_server_is_gone() {
    let (source, platform) = (Source::with("follow-gone", &[]), Platform::shared());
    platform.cluster.must(&["follow", &source.stock.url(), "--project", "gone"]);
    wait_until("the first copy is complete", MINUTE, || platform.get("/v1/projects/gone")["state"] == "ready");
    source.stock.stop();
    assert!(platform.cluster.must_fail(1, &["follow", "--stop", "gone", "--drop-slot"]).contains("--forget-slot"));
    assert!(warnings(platform, &["follow", "--stop", "gone", "--forget-slot"]).contains("pg_drop_replication_slot"));
    platform.must("DELETE", "/v1/projects/gone", &Value::Null);
}

#[test]
fn an_import_outlasts_a_killed_command_a_killed_control_plane_and_a_killed_adoption() {
    let tables = "select format('create table t%s (id serial primary key)', n) from generate_series(1, 1500) n \\gexec\n";
    let (source, platform) = (Source::with("import-kills", &[tables]), Platform::up("import-kills", &[]));
    source.stock.stop();
    let cluster = &platform.cluster;
    // A command that is killed before its copy leaves just this.
    let (status, _) = platform.call("POST", "/v1/imports", &json!({ "project": "shop", "branch": "main", "origin": "import" }));
    assert_eq!(status, 201);
    is_conflict(&platform, "POST", "/v1/projects/shop/branches", json!({ "name": "early" }), "still waits");
    assert_eq!(platform.get("/v1/check")["differences"], json!([]));

    let mut import = cluster.command(&["import", source.path(), "--project", "shop"]).spawn().unwrap();
    let worker = ironpage_tests::eventually("a worker has changed some owners", MINUTE, || {
        let is_worker = |title: Vec<u8>| String::from_utf8_lossy(&title).contains("objects have new owners");
        let is_ours = |path: &PathBuf| std::fs::read_link(path.join("cwd")).is_ok_and(|dir| dir.starts_with(&cluster.dir));
        let all = std::fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path());
        let found = all.filter(is_ours).find(|path| std::fs::read(path.join("cmdline")).is_ok_and(is_worker))?;
        found.file_name()?.to_str()?.parse().ok()
    });
    signal(worker, libc::SIGKILL);
    import.kill().and_then(|()| import.wait()).unwrap();
    cluster.kill(&cluster.nth("control", 0));
    platform.start();
    wait_until("the project is ready", 2 * MINUTE, || platform.get("/v1/projects/shop")["state"] == "ready");
    let owned = "select count(*) from pg_class where relowner = current_user::regrole and relkind in ('r', 'S', 'i')";
    assert_eq!(platform.sql(&uri(&platform, "shop", "main"), owned), "4500");
    assert_eq!(platform.get("/v1/check")["differences"], json!([]));
}

#[test]
fn an_import_names_a_missing_library_and_keeps_its_data() {
    // The source has libraries that this machine lacks. An event trigger needs none until a user's DDL fires it.
    let script = "create table t as select 7 id; create function audit() returns event_trigger language c as 'bloom', 'blhandler'; \
        create extension bloom; create index on t using bloom (id); create event trigger audit on ddl_command_start execute function audit(); \
        update pg_proc set probin = '$libdir/' || proname where proname in ('audit', 'blhandler')";
    let (source, platform) = (Source::with("missing-library", &[script]), Platform::shared());
    source.stock.stop();
    let said = platform.cluster.must_fail(1, &["import", source.path(), "--project", "missing-library"]);
    assert!(said.contains("the data is imported") && said.contains("blhandler"), "{said}");
    let again = platform.cluster.must_fail(1, &["import", source.path(), "--project", "missing-library"]);
    assert!(again.contains("has a branch main already"), "{again}");
    assert_eq!(platform.get("/v1/projects/missing-library")["state"], "creating");
    platform.must("DELETE", "/v1/projects/missing-library", &Value::Null);
}

#[test]
fn refuses_a_prepared_transaction_that_would_create_a_superuser_after_the_import() {
    let source = Source::with("prepared-superuser", &["begin; create role late superuser; prepare transaction 'migration'"]);
    source.stock.stop();
    let platform = Platform::shared();
    let said = platform.cluster.must_fail(1, &["import", source.path(), "--project", "prepared-superuser"]);
    assert!(said.contains("prepared transaction \"migration\""), "{said}");
    platform.must("DELETE", "/v1/projects/prepared-superuser", &Value::Null);
}

#[test]
fn the_passwords_of_an_exported_branch_do_not_open_the_children_of_its_import() {
    let (platform, dir) = (Platform::shared(), Stock::scratch("reimport"));
    let (project, out) = (platform.project("reimport"), dir.join("export"));
    let web = platform.must("POST", &format!("{}/roles", project.branch_path), &json!({ "name": "web" }));
    let (id, out) = (project.path.rsplit('/').next().unwrap(), out.to_str().unwrap());
    platform.cluster.must(&["--tenant", id, "export", "main", out]);
    platform.cluster.must(&["import", out, "--project", "reimport", "--branch", "upgraded"]);
    let child = platform.branch(&project, &json!({ "name": "child", "parent": "upgraded" }));
    let as_web = |uri: &str| platform.try_sql(&as_role(uri, "web", text(&web["password"])), "select 1");
    assert!(as_web(&uri(platform, "reimport", "upgraded")).is_ok() && as_web(&child.uri).is_err());
    assert_eq!(platform.sql(&child.uri, "select current_user, rolbypassrls from pg_roles where rolname = 'app'"), "app|f");

    // In another project, not even a restore to the point of the import brings the first role's old password back.
    platform.cluster.must(&["import", out, "--project", "reimport-elsewhere"]);
    let main = "/v1/projects/reimport-elsewhere/branches/main";
    let own = uri(platform, "reimport-elsewhere", "main");
    platform.must("POST", &format!("{main}/restore"), &json!({ "at_lsn": platform.get(main)["storage"]["start_lsn"] }));
    assert_eq!(platform.sql(&own, "select current_user"), "app");
    platform.must("DELETE", "/v1/projects/reimport-elsewhere", &Value::Null);
    platform.must("DELETE", &project.path, &Value::Null);
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn the_import_of_an_exported_branch_keeps_its_first_role_its_database_and_its_owners() {
    let source = Source::with("successor", &["create role app login; create database shop; create database erp"]);
    source.stock.stop();
    let (platform, out) = (Platform::shared(), source.dir.join("export"));
    let (cluster, out) = (&platform.cluster, out.to_str().unwrap());
    cluster.must(&["import", source.path(), "--project", "successor", "--database", "erp"]);
    cluster.must(&["--project", "successor", "role", "revoke", "ironpage_owner", "--from", "owner"]);
    cluster.must(&["--tenant", text(&platform.get("/v1/projects/successor")["id"]), "export", "main", out]);
    cluster.must(&["import", out, "--project", "successor", "--branch", "upgraded"]);
    let present =
        "select current_user, current_database(), count(*) from pg_auth_members where roleid = 'ironpage_owner'::regrole";
    assert_eq!(platform.sql(&uri(platform, "successor", "upgraded"), present), "owner|erp|0");
    platform.must("DELETE", "/v1/projects/successor", &Value::Null);
}
