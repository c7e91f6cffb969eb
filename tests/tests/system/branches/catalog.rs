//! The pageserver reads a branch's roles and databases from its pages. SQL on an endpoint is the reference.

use ironpage_tests::Tenant;
use serde_json::{Value, json};

/// The answer that the pageserver must give. It cannot read verifiers that Postgres has compressed or moved out of their row.
const EXPECTED: &str = "select json_build_object(
    'roles', (select json_agg(json_build_object('oid', oid::int8, 'name', rolname, 'superuser', rolsuper,
        'can_login', rolcanlogin, 'create_databases', rolcreatedb,
        'verifier', case when length(rolpassword) < 1000 or pg_column_compression(rolpassword) is null
            and (select reltoastrelid = 0 from pg_class where relname = 'pg_authid') then rolpassword end,
        'valid_until_us', case rolvaliduntil when 'infinity' then null when '-infinity' then -9223372036854775808
            else (extract(epoch from rolvaliduntil) * 1000000)::int8 end) order by rolname) from pg_authid where oid <> 99999),
    'databases', (select json_agg(json_build_object('oid', oid::int8, 'name', datname, 'owner', datdba::int8,
        'is_template', datistemplate) order by datname) from pg_database where datconnlimit <> -2))";

fn catalog(tenant: &Tenant, branch: &str, query: &str) -> Value {
    let answer = tenant.cluster.http("GET", &format!("/v1/tenants/{}/branches/{branch}/catalog{query}", tenant.name), "");
    assert_eq!(answer.status, 200, "{}", answer.body);
    serde_json::from_str(&answer.body).unwrap()
}

fn by_sql(tenant: &Tenant, branch: &str) -> Value {
    serde_json::from_str(&tenant.cluster.sql_on(&tenant.endpoint(branch), EXPECTED)).unwrap()
}

fn role<'a>(catalog: &'a Value, name: &str) -> &'a Value {
    catalog["roles"].as_array().unwrap().iter().find(|role| role["name"] == name).unwrap_or(&Value::Null)
}

#[test]
fn the_catalog_of_a_branch_is_what_sql_shows_at_every_lsn() {
    let tenant = Tenant::create("catalog");
    let (cluster, main) = (tenant.cluster, tenant.endpoint("main"));
    let never_started = catalog(&tenant, "main", "");
    tenant.start("main");
    assert_eq!(never_started, by_sql(&tenant, "main"));
    tenant.sql("alter system set max_prepared_transactions = 2");
    tenant.must(&["endpoint", "stop", &main]);
    tenant.start("main");

    let mut past = Vec::new();
    let mut compare = |step: &str| {
        // This commit flushes the WAL of open transactions too.
        tenant.sql("select pg_logical_emit_message(true, 'test', '')");
        let (found, lsn) = (catalog(&tenant, "main", ""), tenant.sql("select pg_current_wal_flush_lsn()"));
        assert_eq!(found, by_sql(&tenant, "main"), "after {step}");
        past.push((lsn, found.clone()));
        found
    };
    let (mut session, mut locker) = (cluster.session_on(&main), cluster.session_on(&main));
    for step in [
        "create role ann login createdb password 'one' valid until '2031-02-03 04:05:06.789+00'",
        "create role \"Bö b\" superuser valid until '-infinity'; create role eve password 'e' valid until 'infinity'",
        "set password_encryption = md5; create role old login password 'short'; reset password_encryption",
        "create database shop owner ann is_template true",
        "begin; alter role ann password 'open'; create role open",
        "rollback",
        "begin; savepoint a; create role kept; release a; savepoint b; alter role ann password 'undone'; rollback to b",
        "commit",
        "begin; savepoint a; alter role ann password 'prepared'; drop role kept; prepare transaction 'p'",
        "commit prepared 'p'",
        "begin; alter role ann nologin; prepare transaction 'q'",
        "rollback prepared 'q'",
        "begin; select 1 from pg_authid for update; commit",
        "do $$ begin for n in 1..300 loop execute format('create role r%s', n); end loop; end $$",
        "vacuum freeze pg_authid",
        "vacuum full pg_authid; vacuum full pg_database; alter role ann password 'moved'",
        "update pg_database set datistemplate = false, datconnlimit = -2 where datname = 'shop'",
        // The first is compressed, and the second is moved to the TOAST table. The expiry lies behind them.
        "update pg_authid set rolpassword = repeat('x', 9000), rolvaliduntil = '2030-01-01' where rolname = 'r1'",
        // From Postgres 18 on, pg_authid has no TOAST table, so the value must fit in a page.
        "update pg_authid set rolpassword = (select string_agg(md5(n::text), '') from generate_series(1, 200) n), \
         rolvaliduntil = '2030-01-02' where rolname = 'r2'",
    ] {
        session.must(step);
        compare(step);
    }
    assert_ne!(tenant.sql("select pg_relation_filenode('pg_authid')"), "1260");

    // A lock and an update of the same row make a multixact.
    locker.must("begin; select 1 from pg_authid where rolname in ('eve', 'old') for key share");
    for step in ["begin; alter role eve password 'not yet'", "rollback", "alter role old password 'multi'"] {
        session.must(step);
        compare(step);
    }
    locker.must("commit");
    tenant.sql("checkpoint");
    assert_ne!(tenant.sql("select next_multixact_id from pg_control_checkpoint()"), "1");

    tenant.sql("create database bytes template template0 encoding 'SQL_ASCII' locale 'C'");
    let not_utf8 = "set client_encoding = sql_ascii; update pg_authid set oid = 99999, rolname = E'\\xFF' where rolname = 'r3'";
    cluster.try_sql_on(&main, "bytes", not_utf8).unwrap();
    session.must("begin; alter role ann password 'crashed'; create role crashed");
    let last = compare("a name that is not UTF-8");
    assert!(role(&last, "ann")["verifier"].as_str().unwrap().starts_with("SCRAM-SHA-256$"));
    assert_eq!(role(&last, "r2")["verifier"].is_null(), ironpage_tests::postgres::major() < 18);
    assert_eq!(role(&last, "r3"), &Value::Null);

    cluster.kill(&cluster.process("postgres", &main));
    tenant.must(&["endpoint", "stop", &main]);
    assert_eq!(catalog(&tenant, "main", ""), last);
    tenant.must(&["branch", "create", "dev"]);
    assert_eq!(catalog(&tenant, "dev", ""), last);
    let dev = tenant.start("dev");
    assert_eq!(by_sql(&tenant, "dev"), last);
    cluster.sql_on(&dev, "alter role ann nologin password 'dev'");
    let changed = by_sql(&tenant, "dev");
    tenant.must(&["endpoint", "stop", &dev]);
    assert_eq!((catalog(&tenant, "dev", ""), &role(&changed, "ann")["can_login"]), (changed.clone(), &json!(false)));
    assert_eq!(catalog(&tenant, "main", ""), last);
    for (lsn, then) in past {
        for branch in ["main", "dev"] {
            assert_eq!(catalog(&tenant, branch, &format!("?lsn={lsn}")), then, "{branch} at {lsn}");
        }
    }
    for (path, status) in [("main/catalog?lsn=FF/0", 422), ("main/catalog?lsn=x", 400), ("none/catalog", 404)] {
        assert_eq!(cluster.http("GET", &format!("/v1/tenants/catalog/branches/{path}"), "").status, status, "{path}");
    }
}
