//! Schema-only and masked branches (docs/guides/masking.md).

use super::MINUTE;
use ironpage_tests::platform::text;
use ironpage_tests::{Cluster, Platform, Project, eventually, wait_until};
use serde_json::{Value, json};
use std::path::Path;
use std::time::Instant;

const NONE: Value = Value::Null;
/// Every original value that must not get out has this in it.
const SECRET: &str = "7ec4e7";

fn rule(table: &str, column: &str, mask: &str) -> Value {
    json!({ "target": { "table": table, "column": Some(column).filter(|name| !name.is_empty()) }, "mask": mask })
}

fn set_rules(platform: &Platform, project: &Project, rules: &[Value]) {
    let (status, answer) = platform.call("PATCH", &format!("{}/masking-rules", project.branch_path), &json!({ "set": rules }));
    assert_eq!(status, 200, "{answer}");
}

/// Returns the error.
fn fails(platform: &Platform, project: &Project) -> String {
    let (status, answer) = platform.call("POST", &format!("{}/branches?wait=true", project.path), &json!({ "name": "bad" }));
    assert_eq!((status, names(platform, project)), (409, vec!["main".into()]), "{answer}");
    text(&answer["error"]["message"]).into()
}

fn names(platform: &Platform, project: &Project) -> Vec<String> {
    let all = platform.get(&format!("{}/branches", project.path));
    all["branches"].as_array().unwrap().iter().map(|branch| text(&branch["name"]).into()).collect()
}

fn has_secret(path: &Path) -> bool {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| has_secret(&entry.path())),
        Err(_) => std::fs::read(path).is_ok_and(|bytes| bytes.windows(SECRET.len()).any(|part| part == SECRET.as_bytes())),
    }
}

#[test]
fn a_masked_branch_has_no_original_value_in_its_rows_its_pages_or_its_wal() {
    let platform = &Platform::up("masked", &[]);
    let project = platform.project("shop");
    let script = "create domain mail as varchar(30) not null; \
        create table people(id serial primary key, email mail unique, name text, phone text check (phone ~ '^\\+\\d+'), \
            token uuid, photo bytea, born date, note text, shout text generated always as (upper(name)) stored); \
        insert into people(email, name, phone, token, photo, born, note) select n || '@S', 'S ' || n, '+49 S', \
            (repeat('S', 5) || '00')::uuid, 'S', '2000-01-01', e'a\\t\\\\b\\n' from generate_series(1, 300) n; \
        update people set name = null where id = 1; delete from people where id = 300; \
        create table visits(email mail references people(email), day int) partition by range (day); \
        create table early partition of visits for values from (0) to (9); insert into visits select email, 1 from people; \
        create table sessions as select 'S' as cookie; create materialized view names as select name from people; \
        create sequence restarted; alter sequence restarted restart with 7; \
        select lo_from_bytea(0, 'S'); alter database app set app.key = 'S'; create role web login password 'S'; analyze";
    platform.sql(&project.uri, &script.replace('S', SECRET));
    let born = json!({ "target": { "table": "people", "column": "born" }, "mask": "value", "value": "1970-01-01" });
    let masks = [("email", "email"), ("name", "hash"), ("phone", "scramble"), ("token", "hash"), ("photo", "null")];
    set_rules(platform, &project, &masks.map(|(column, mask)| rule("people", column, mask)));
    set_rules(platform, &project, &[born, rule("visits", "email", "email"), rule("sessions", "", "no_rows")]);

    let masked = platform.branch(&project, &json!({ "name": "masked" }));
    let sql = |statement: &str| platform.sql(&masked.uri, statement);
    assert_eq!(
        sql("select count(*), count(name), count(distinct email), count(photo), max(born) from people"),
        "299|298|299|0|1970-01-01"
    );
    assert_eq!(sql("select bool_and(email ~ '^[a-z]{18}@example.com$' and note = e'a\\t\\\\b\\n') from people"), "t");
    assert_eq!(sql("select count(*), (select count(*) from sessions) from visits join people using (email)"), "299|0");
    assert_eq!(sql("select count(*) from names join people using (name)"), "298");
    assert_eq!(sql("insert into people(email) values ('new') returning id > 300, nextval('restarted')"), "t|7");
    assert_eq!(sql("select count(*) from pg_roles where rolname ~ 'loader'"), "0");
    assert_eq!(platform.get(&format!("{}/roles/web", masked.branch_path))["has_password"], false);
    let shown = platform.get(&masked.branch_path);
    assert_eq!([&shown["data"], &shown["copied_from"], &shown["parent_id"]], [&json!("masked"), &json!("main"), &NONE]);
    assert_eq!(
        (names(platform, &project), &platform.get("/v1/check")["differences"]),
        (vec!["main".into(), "masked".into()], &json!([]))
    );

    // An export has every page, and the safekeepers have all WAL since initdb.
    let tenant = project.path.rsplit('/').next().unwrap();
    let stored = Vec::from_iter(platform.cluster.status().branches.into_iter().filter(|branch| branch.tenant == tenant));
    assert_eq!(stored.len(), 2);
    for branch in &stored {
        let (name, export) = (branch.name.as_str(), platform.cluster.dir.join(format!("export-{}", branch.name)));
        platform.cluster.must(&["--tenant", tenant, "export", name, export.to_str().unwrap()]);
        let wal = crate::branch_starts::files_at(&platform.cluster.nth("safekeeper", 0), &branch.id).unwrap();
        assert_eq!([has_secret(&export), has_secret(&wal)], [name == "main"; 2], "{name}");
    }
}

#[test]
fn masked_values_are_equal_where_their_originals_are_with_or_without_case_and_padding() {
    let platform = Platform::shared();
    let project = platform.project("equal-masks");
    let cli = |line: &str| platform.cluster.must(&Vec::from_iter(line.split(' ').chain(["--project", "equal-masks"])));
    platform.sql(&project.uri, "create extension citext");
    let masks = ["hash", "email", "scramble"];
    for mask in masks {
        let table = format!(
            "create table {mask} as select v::citext c, v t, v::char(40) p, v::varchar(24) s \
            from unnest(array['ada.lovelace', 'Ada.Lovelace', 'ADA.LOVELACE', 'alan.turing']) v"
        );
        platform.sql(&project.uri, &table);
        for column in ["c", "t", "p", "s"] {
            cli(&format!("mask set {mask} {column} --with {mask}"));
        }
    }
    assert_eq!(cli("mask list").matches("app.public.").count(), 12);
    let masked = platform.branch(&project, &json!({ "name": "masked" }));
    for mask in masks {
        let counts =
            ["a.c = b.c", "lower(a.t) = lower(b.t)", "a.t = b.t", "a.t = b.c", "a.t = b.p", "a.t = b.s", "a.t ~* 'lovelace'"]
                .map(|condition| format!("count(*) filter (where {condition})"));
        let query = format!("select {} from {mask} a, {mask} b", counts.join(", "));
        assert_eq!(
            [&project, &masked].map(|it| platform.sql(&it.uri, &query)),
            ["10|10|4|4|4|4|12", "10|10|4|4|4|4|0"],
            "{mask}"
        );
    }
}

#[test]
fn a_schema_only_branch_has_the_schema_roles_and_privileges_of_a_production_database() {
    let platform = Platform::shared();
    let project = platform.project("schema only");
    let mut psql = platform.client("psql");
    psql.args(["-Xq", "-v", "ON_ERROR_STOP=1", "-d", &project.uri])
        .args(["-c", "alter role app set ironpage.replace_superusers = on"]);
    let more = "revoke connect on database shop from public; grant connect on database shop to readonly; \
        alter role analyst in database shop set search_path = billing, \"A, b\"; alter role app reset all";
    let shop = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system/control/owner/shop.sql");
    super::proxy::run(psql.arg("-f").arg(shop).args(["-c", more]));
    platform.must("PATCH", &format!("{}/settings", project.branch_path), &json!({ "set": [{ "name": "jit", "value": "off" }] }));

    let empty = platform.branch(&project, &json!({ "name": "empty", "data": "none" }));
    let schema = |of: &Project| platform.get(&format!("{}/schema?database=shop", of.branch_path))["sql"].clone();
    assert_eq!(text(&schema(&empty)), text(&schema(&project)));
    for query in [
        "select rolname, rolcanlogin, rolcreatedb, rolbypassrls, rolconfig from pg_roles order by 1",
        "select distinct roleid::regrole::text, member::regrole::text from pg_auth_members order by 1, 2",
        "select datname, datdba::regrole, datcollate, has_database_privilege('web', oid, 'connect'), \
            has_database_privilege('analyst', oid, 'connect') from pg_database order by 1",
        "select setconfig from pg_db_role_setting where setrole = 'analyst'::regrole",
        "show jit",
    ] {
        assert_eq!(platform.sql(&empty.uri, query), platform.sql(&project.uri, query), "{query}");
    }
    let shop = super::proxy::in_database(&empty.uri, "shop");
    assert_eq!(platform.sql(&shop, "select count(*), (select count(*) from audit.ddl) from customers"), "0|0");
    platform.must("DELETE", &format!("{}?purge=true", project.path), &NONE);
}

/// Stored expressions that cannot name the schema of citext's `=`.
pub const WITH_CITEXT: &str = r#"create schema "it's \ here"; create extension citext schema "it's \ here";
    set search_path = public, "it's \ here";
    create table a(id int primary key, e citext, other citext, is_same bool generated always as (e is not distinct from other) stored);
    insert into a values (1, 'Ann', 'ann'); create table b(e citext primary key); insert into b values ('ann');
    create view v as select e, nullif(a.e, other) is null as is_null, case a.e when other then true else false end from a join b using (e)"#;
pub const OF_CITEXT: [&str; 2] = ["select v.*, is_same from v, a", "Ann|t|t|t"];
/// The path that the others need would make this join ignore case.
pub const WITHOUT_PATH: &str = "set search_path = public; create view exact as select e from a join b using (e)";

#[test]
fn stored_expressions_keep_the_operators_of_extensions_or_the_creation_fails() {
    let platform = Platform::shared();
    let project = platform.project("masked-citext");
    platform.sql(&project.uri, &format!("{WITH_CITEXT}; create materialized view m as table v; create table other(t text)"));
    set_rules(platform, &project, &[rule("other", "t", "hash")]);
    platform.sql(&project.uri, WITHOUT_PATH);
    let error = fails(platform, &project);
    assert!(error.contains("on public.exact' would differ in its use of"), "{error}");

    platform.sql(&project.uri, "drop view exact");
    let masked = platform.branch(&project, &json!({ "name": "masked" }));
    assert_eq!([&project.uri, &masked.uri].map(|uri| platform.sql(uri, OF_CITEXT[0])), [OF_CITEXT[1]; 2]);
    assert_eq!(platform.sql(&masked.uri, "select count(*) from m"), "1");
}

/// Functions whose bodies need the session's path, which only a role has. `inner_one` needs the path of its caller instead.
pub const WITH_FUNCTIONS: &str = "create schema x; create extension citext schema x; create schema y; set search_path = public, x;
    create role clerk; alter role clerk set search_path = x;
    create function clean(a citext) returns text language plpgsql immutable as $$ begin return replace(a, 'mr. ', ''); end $$;
    create function y.one() returns int immutable return 1;
    create function inner_one() returns int language plpgsql immutable as 'begin return one(); end';
    create function outer_one() returns int language plpgsql immutable set search_path = y as 'begin return public.inner_one(); end';
    create table t(id int primary key check (id = outer_one()), a citext, b text generated always as (clean(a)) stored);
    create unique index on t (clean(a)); insert into t values (1, 'Mr. Bob')";
pub const READS_SETTING: &str = "create function prefix() returns text immutable return current_setting('app.prefix', true)";
pub const OF_FUNCTIONS: [&str; 2] = [
    "set search_path = public, x; set enable_seqscan = off;
    select b, (select string_agg(proname || proconfig::text, '') from pg_proc where pronamespace = 'public'::regnamespace)
        from t where clean(a) = 'Bob'",
    "Bob|outer_one{search_path=y}",
];

#[test]
fn indexes_generated_columns_and_views_are_computed_with_the_settings_of_the_database() {
    let platform = Platform::shared();
    let project = platform.project("masked-functions");
    platform.sql(&project.uri, WITH_FUNCTIONS);
    platform
        .sql(&project.uri, "alter database app set timezone = 'Asia/Tokyo'; alter role current_user set datestyle = 'ISO, DMY'");
    platform.sql(
        &project.uri,
        "create function day(t timestamptz) returns date language sql immutable as 'select t::date';
        create table events(at timestamptz, is_public bool, born date); create index on events (day(at));
        insert into events values ('2020-01-01 20:00+00', true, '2000-01-01'), ('2020-01-05 20:00+00', false, '2000-01-01');
        alter table events enable row level security, force row level security; create policy few on events using (is_public);
        create materialized view days as select at::date from events",
    );
    let born = json!({ "target": { "table": "events", "column": "born" }, "mask": "value", "value": "01/02/1970" });
    set_rules(platform, &project, &[born]);
    platform.sql(&project.uri, &format!("{READS_SETTING}; alter database app set app.prefix = '{SECRET}'"));
    let error = fails(platform, &project);
    assert!(error.contains("public.prefix() reads the setting app.prefix") && !error.contains(SECRET), "{error}");
    platform.sql(&project.uri, "alter function prefix stable");
    let masked = platform.branch(&project, &json!({ "name": "masked" }));
    let sql = |query| platform.sql(&masked.uri, query);
    assert_eq!(sql(OF_FUNCTIONS[0]), OF_FUNCTIONS[1]);
    assert_eq!(sql("table days"), "2020-01-02");
    let query = "alter table events disable row level security; set enable_seqscan = off; select born from events where day(at) = '2020-01-02'";
    assert_eq!(sql(query), "1970-02-01");
}

#[test]
fn a_rule_that_does_not_fit_fails_the_creation_and_shows_no_row() {
    let platform = Platform::shared();
    let project = platform.project("bad rules");
    platform.sql(
        &project.uri,
        &format!(
            "create table t(a text not null check (a <> 'x') unique, n int, b text); \
        insert into t values ('1', 1, '{SECRET}'), ('2', 2, '{SECRET}')"
        ),
    );
    // Later versions refuse a generated column whose parent's is not.
    let has_heir =
        platform.try_sql(&project.uri, "create table heir(b text generated always as (a) stored) inherits (t)").is_ok();
    assert_eq!(has_heir, platform.sql(&project.uri, "show server_version").starts_with("15."));
    let value = |value: &str| json!({ "target": { "table": "t", "column": "a" }, "mask": "value", "value": value });
    let rules = [
        (rule("t", "renamed", "hash"), "'app.public.t.renamed' does not fit: there is no such column"),
        (rule("gone", "", "no_rows"), "no such table"),
        (json!({ "target": { "database": "gone", "table": "t" }, "mask": "no_rows" }), "no such database"),
        (rule("t", "n", "hash"), "for text, uuid and bytea"),
        (rule("t", "a", "null"), "NOT NULL"),
        (value("x"), "violates check constraint"),
        (value("same"), "could not create unique index"),
    ];
    let of_heir = has_heir.then(|| (rule("t", "b", "hash"), "in public.heir, the column is generated"));
    for (rule, words) in rules.into_iter().chain(of_heir) {
        set_rules(platform, &project, std::slice::from_ref(&rule));
        let error = fails(platform, &project);
        assert!(error.contains(words) && !error.contains(SECRET), "{error}");
        let path = format!("{}/masking-rules", project.branch_path);
        assert_eq!(platform.call("PATCH", &path, &json!({ "remove": [rule["target"]] })), (200, json!({ "rules": [] })));
    }
}

#[test]
fn if_not_exists_does_not_repeat_a_failed_load() {
    let platform = Platform::shared();
    let project = platform.project("one-load");
    set_rules(platform, &project, &[rule("gone", "", "no_rows")]);
    platform.cluster.must_fail(1, &["branch", "create", "bad", "--if-not-exists", "--project", "one-load"]);
    let operations = platform.get("/v1/operations?project=one-load");
    assert_eq!(operations["operations"].as_array().unwrap().iter().filter(|it| it["state"] == "failed").count(), 1);
}

#[test]
fn a_point_in_time_during_the_load_is_refused_also_through_a_child() {
    let platform = Platform::shared();
    let project = platform.project("half loaded");
    platform.sql(&project.uri, "create table t as select 'secret' v");
    set_rules(platform, &project, &[rule("t", "v", "null")]);
    let masked = platform.branch(&project, &json!({ "name": "masked" }));
    let after = platform.sql(&masked.uri, "select to_json(now()) #>> '{}'");
    let child = platform.branch(&project, &json!({ "name": "child", "parent": "masked" }));
    let start = platform.get(&masked.branch_path)["storage"]["start_lsn"].clone();
    let during = platform.sql(&masked.uri, &format!("select '{}'::pg_lsn + 1000", text(&start)));

    let (admin, branches, refusal) =
        (platform.caller(&platform.key), format!("{}/branches", project.path), (422, "still being loaded at that point"));
    for (name, branch) in [("masked", &masked), ("child", &child)] {
        admin.is_refused("POST", &branches, json!({ "name": "b", "parent": name, "at_lsn": during }), refusal);
        for route in ["restore", "endpoints"] {
            admin.is_refused("POST", &format!("{}/{route}", branch.branch_path), json!({ "at_lsn": during }), refusal);
        }
    }
    platform.must("POST", &format!("{}/restore", child.branch_path), &json!({ "at_time": after }));
    let uri = platform.get(&format!("{}/connection", child.branch_path))["uri"].clone();
    assert_eq!(platform.sql(text(&uri), "select count(*), count(v) from t"), "1|0");
}

#[test]
fn only_an_admin_gets_past_the_rules() {
    let platform = Platform::shared();
    let organisation = platform.organisation("masks");
    let [admin, developer] =
        ["admin", "developer"].map(|role| platform.person(&organisation, &format!("{role}@masks.test"), role));
    let made = admin.must("POST", "/v1/projects?wait=true", json!({ "name": "shop" }));
    let (branches, main) = ("/v1/projects/shop/branches?wait=true", "/v1/projects/shop/branches/main");
    let first_lsn = platform.sql(text(&made["connection"]["uri"]), "select pg_current_wal_flush_lsn()");
    let lsn = platform
        .sql(text(&made["connection"]["uri"]), "create table t as select 'secret' v; commit; select pg_current_wal_flush_lsn()");
    developer.must("POST", branches, json!({ "name": "older" }));
    admin.must("POST", &format!("{main}/restore?wait=true"), json!({ "at_lsn": lsn, "backup_name": "backup" }));
    developer.is_refused("POST", branches, json!({ "name": "b", "data": "masked" }), (409, "no masking rules"));
    admin.must("PATCH", &format!("{main}/masking-rules"), json!({ "set": [rule("t", "v", "null")] }));
    admin.must("PATCH", main, json!({ "protected": true }));

    for parent in ["main", "backup"] {
        developer.is_refused("POST", branches, json!({ "name": "b", "parent": parent, "data": "all" }), (403, "unmasked rows"));
    }
    for earlier in [json!({ "name": "b", "at_lsn": lsn }), json!({ "name": "b", "parent": "backup" })] {
        developer.is_refused("POST", branches, earlier, (403, "earlier state"));
    }
    developer.is_refused("POST", "/v1/projects/shop/branches/older/reset", NONE, (403, "unmasked rows"));
    let rows = |made: Value| platform.sql(text(&made["connection"]["uri"]), "select count(*), count(v) from t");
    assert_eq!(rows(admin.must("POST", branches, json!({ "name": "old", "parent": "backup" }))), "1|0");
    assert_eq!(rows(developer.must("POST", branches, json!({ "name": "masked" }))), "1|0");
    assert_eq!(rows(developer.must("POST", branches, json!({ "name": "child", "parent": "masked" }))), "1|0");
    assert_eq!(rows(admin.must("POST", branches, json!({ "name": "all", "data": "all" }))), "1|1");
    let earlier = json!({ "name": "b", "parent": "all", "at_lsn": first_lsn });
    developer.is_refused("POST", branches, earlier, (403, "through its child"));
    developer.is_refused(
        "POST",
        "/v1/projects/shop/branches/all/restore",
        json!({ "at_lsn": first_lsn }),
        (403, "through its child"),
    );
    // Neon's default value asks for no unmasked rows.
    let usual = json!({ "branch": { "name": "usual", "init_source": "parent-data" }, "endpoints": [{ "type": "read_write" }] });
    admin.must("POST", "/api/v2/projects/shop/branches", usual);
    assert_eq!(admin.get("/v1/projects/shop/branches/usual")["data"], "masked");
    let only_replica = json!({ "branch": { "name": "b" }, "endpoints": [{ "type": "read_only" }] });
    assert_eq!(admin.call("POST", "/api/v2/projects/shop/branches", only_replica).0, 400);
    let reset = json!({ "source_branch_id": made["branch"]["id"], "preserve_under_name": "kept" });
    assert_eq!(developer.call("POST", "/api/v2/projects/shop/branches/older/restore", reset).0, 403);
    developer.is_refused("GET", "/v1/projects/shop/branches/kept", NONE, (404, ""));
    let before = json!({ "name": "b", "parent": "masked", "at_time": made["project"]["created_at"] });
    developer.is_refused("POST", branches, before, (422, ""));
    for branch in ["main", "backup"] {
        let schema = developer.get(&format!("/api/v2/projects/shop/branches/{branch}/schema?db_name=app"));
        assert!(text(&schema["sql"]).contains("CREATE TABLE public.t"), "{schema}");
    }
}

/// Gives the project a table whose load waits until somebody ends that statement, or the time has passed.
fn slow_to_load(platform: &Platform, project: &Project, seconds: u32) {
    let is_loaded = "session_user ~ 'loader'";
    platform.sql(
        &project.uri,
        &format!(
            "create function public.slow() returns bool language plpgsql as $$ begin \
            assert not (select rolsuper from pg_roles where rolname = session_user); \
            if {is_loaded} then raise warning 'now loading'; perform pg_sleep({seconds}); end if; return true; end $$; \
        create table t(v text check (public.slow())); insert into t values ('{SECRET}')"
        ),
    );
    set_rules(platform, project, &[rule("t", "v", "hash")]);
}

/// Returns the answer to the creation once its load waits.
fn begin_slow(platform: &Platform, project: &Project) -> Value {
    let (status, made) =
        platform.call("POST", &format!("{}/branches", project.path), &json!({ "name": "slow", "protected": true }));
    assert_eq!(status, 202, "{made}");
    let log = platform.cluster.dir.join(format!("logs/postgres-{}.log", text(&made["endpoint"]["id"])));
    wait_until("the rows are being loaded", MINUTE, || {
        std::fs::read_to_string(&log).is_ok_and(|log| log.contains("now loading"))
    });
    made
}

fn end_of(platform: &Platform, made: &Value) -> Value {
    let path = format!("/v1/operations/{}?wait=true", text(&made["operation"]["id"]));
    eventually("the operation ends", 3 * MINUTE, || Some(platform.get(&path)).filter(|it| !it["finished_at"].is_null()))
}

#[test]
fn a_long_load_holds_up_no_other_operation_hides_its_source_and_ends_with_a_deletion() {
    let platform = &Platform::up("masked-slow", &[]);
    let project = platform.project("shop");
    slow_to_load(platform, &project, 3600);
    let made = begin_slow(platform, &project);
    platform.must("POST", &format!("{}/roles", project.branch_path), &json!({ "name": "meanwhile" }));
    let (admin, branches) = (platform.caller(&platform.key), format!("{}/branches", project.path));
    let source = format!("source-of-{}", text(&made["branch"]["id"]));
    admin.is_refused("GET", &format!("{branches}/{source}/connection"), NONE, (409, "only serves to load"));
    admin.is_refused("POST", &branches, json!({ "name": "b", "parent": source }), (409, "only serves to load"));
    admin.is_refused("POST", &format!("{branches}/slow/roles"), json!({ "name": "r" }), (409, "still being loaded"));
    platform.must("DELETE", &format!("{branches}/slow"), &NONE);
    let error = end_of(platform, &made)["error"].clone();
    // Either the load or the deletion ends first.
    assert!(["'slow' was deleted", "does not exist any more"].iter().any(|it| text(&error["message"]).contains(it)), "{error}");
    assert_eq!(names(platform, &project), ["main"]);

    let made = begin_slow(platform, &project);
    platform.must("DELETE", &project.path, &NONE);
    assert_eq!(end_of(platform, &made)["state"], "failed");
    platform.must("POST", "/v1/deleted-projects/shop/undelete", &json!({}));
    assert_eq!((names(platform, &project), &platform.get("/v1/check")["differences"]), (vec!["main".into()], &json!([])));
}

#[test]
fn a_long_load_through_neons_api_answers_before_neonctl_gives_up_and_keeps_its_replica() {
    let platform = Platform::shared();
    let project = platform.project("masked-replica");
    slow_to_load(platform, &project, 50);
    let (path, began) = (project.path.replace("/v1", "/api/v2"), Instant::now());
    let new = json!({ "branch": { "name": "slow" }, "endpoints": [{ "type": "read_only" }, { "type": "read_write" }] });
    let (status, made) = platform.caller(&platform.key).call("POST", &format!("{path}/branches"), new);
    assert!(status == 201 && began.elapsed() < MINUTE && made["operations"][0]["status"] == "running", "{made}");
    let branch = format!("{}/branches/slow", project.path);
    let connection = platform.get(&format!("{branch}/connection?endpoint={}", text(&made["endpoints"][1]["id"])));
    wait_until("the load ends", 3 * MINUTE, || platform.get(&branch)["state"] == "ready");
    assert_eq!(platform.sql(text(&connection["uri"]), "select count(*), pg_is_in_recovery() from t"), "1|t");
}

#[test]
fn a_load_fails_after_a_restore_of_the_cluster_to_a_time_during_it() {
    let platform = Platform::up("masked-old", &[]);
    let project = platform.project("shop");
    slow_to_load(&platform, &project, 8);
    let made = begin_slow(&platform, &project);
    let during = platform.sql(&project.uri, "select to_json(now()) #>> '{}'");
    assert_eq!(end_of(&platform, &made)["state"], "succeeded");
    platform.cluster.must(&["down"]);

    let (new, old) = (Cluster::prepare("masked-restored"), platform.cluster.dir.join("bucket"));
    new.must(&[
        "restore",
        "--tls",
        "--bucket",
        old.to_str().unwrap(),
        "--at",
        &during,
        "--port-base",
        &new.port_base.to_string(),
    ]);
    let restored = Platform::on(new, &[]);
    assert!(text(&end_of(&restored, &made)["error"]["message"]).contains("Create it again"));
    assert!(!names(&restored, &project).iter().any(|name| name == "slow" || name.starts_with("source-of-")));
}

#[test]
fn a_load_begins_again_after_a_kill_of_the_control_plane() {
    let platform = &Platform::up("masked-kill", &[]);
    let project = platform.project("shop");
    slow_to_load(platform, &project, 4);
    let made = begin_slow(platform, &project);
    platform.cluster.kill(&platform.cluster.process("control", "control"));
    platform.start();
    platform.cluster.must(&["branch", "create", "slow", "--if-not-exists", "--project", "shop"]);
    platform.cluster.must_fail(1, &["branch", "create", "slow", "--if-not-exists", "--schema-only", "--project", "shop"]);
    assert_eq!(platform.get(&format!("{}/branches/slow", project.path))["state"], "ready");
    assert_eq!(end_of(platform, &made)["error"], NONE);
    let state = "select count(*), min(length(v)), (select count(*) from pg_roles where rolname ~ 'loader') from t";
    assert_eq!(platform.sql(text(&made["connection"]["uri"]), state), "1|32|0");
    assert_eq!(platform.get("/v1/check")["differences"], json!([]));
}

/// Postgres begins a scan of a large table where the last one stopped (syncscan.c).
#[test]
fn a_load_that_begins_again_keeps_the_order_of_rows() {
    let platform = &Platform::up("masked-order", &[]);
    let project = platform.project("shop");
    slow_to_load(platform, &project, 4);
    platform.sql(
        &project.uri,
        "truncate t; create table large(id int check (id <> 2000 or public.slow()), padding text); insert into large \
        select n, repeat('x', 1000) from generate_series(1, 20000 + (pg_size_bytes(current_setting('shared_buffers')) / 4000)::int) n",
    );
    let made = begin_slow(platform, &project);
    platform.cluster.kill(&platform.cluster.process("control", "control"));
    platform.start();
    assert_eq!(end_of(platform, &made)["error"], NONE);
    assert_eq!(platform.sql(text(&made["connection"]["uri"]), "select id from large where ctid = '(0,1)'"), "1");
}
