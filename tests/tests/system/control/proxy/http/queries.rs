//! Parameters, results, errors and the limits on sizes.

use super::super::branch;
use super::super::raw::socket_from;
use super::{assert_error, batch, connect, outcome, post, query, send, value};
use ironpage_tests::Platform;
use ironpage_tests::http::read_answer;
use serde_json::json;
use std::io::Write;

#[test]
fn values_keep_their_types_and_a_batch_is_one_transaction() {
    let (platform, project) = branch("http-values", json!({}));
    let uri = &project.pooled_uri;
    let columns = "id int primary key, big int8, ok bool, name varchar(20), tags text[], grid float8[], doc jsonb, bytes bytea";
    let made = query(platform, uri, &format!("create table t ({columns}, none date)")).unwrap();
    assert_eq!(made, json!({ "command": "CREATE", "rowCount": null, "fields": [], "rows": [], "rowAsArray": true }));
    let row = json!([1, "9007199254740993", true, "it's \"é\"\n", ["a,b", null, "NULL", "\\\"\n"], [[0.5], ["NaN"]], { "a": [1] }, "\\x00ff", null]);
    let insert = json!({ "query": "insert into t values ($1, $2, $3, $4, $5, $6, $7, $8, $9) returning *", "params": row });
    let added = post(platform, uri, &[("Neon-Array-Mode", "true")], &insert).unwrap();
    assert_eq!((&added["rows"], &added["command"], &added["rowCount"]), (&json!([row]), &json!("INSERT"), &json!(1)));
    let table: u32 = platform.sql(uri, "select 't'::regclass::oid").parse().unwrap();
    let name = json!({
        "name": "name", "tableID": table, "columnID": 4, "dataTypeID": 1043, "dataTypeSize": -1, "dataTypeModifier": 24, "format": "text"
    });
    assert_eq!(added["fields"][3], name);
    let raw = post(platform, uri, &[("Neon-Raw-Text-Output", "true")], &json!({ "query": "select id, ok, grid, none from t" }));
    assert_eq!(raw.unwrap()["rows"], json!([{ "id": "1", "ok": "t", "grid": "{{0.5},{NaN}}", "none": null }]));
    for sql in ["", "vacuum t", "do $$ begin raise notice 'n'; commit; end $$"] {
        assert_eq!(query(platform, uri, sql).unwrap()["rows"], json!([]), "{sql}");
    }

    let error = post(platform, uri, &[], &batch(&["insert into t values (2)", "insert into t values (1)"])).unwrap_err();
    let fields =
        ["severity", "code", "detail", "schema", "table", "constraint", "routine"].map(|name| error[name].as_str().unwrap());
    assert_eq!(fields, ["ERROR", "23505", "Key (id)=(1) already exists.", "public", "t", "t_pkey", "_bt_check_unique"]);
    assert_eq!(query(platform, uri, "select nothing").unwrap_err()["position"], "8");
    assert_error(query(platform, uri, "select 1; select 2"), "42601", "multiple commands");
    let modes =
        [("Neon-Batch-Isolation-Level", "RepeatableRead"), ("Neon-Batch-Read-Only", "true"), ("Neon-Batch-Deferrable", "true")];
    let asked = batch(&["show transaction_isolation", "show transaction_deferrable", "select count(*) from t"]);
    let results = post(platform, uri, &modes, &asked).unwrap();
    assert_eq!([0, 1, 2].map(|index| &results["results"][index]["rows"][0][0]), ["repeatable read", "on", "1"]);
    assert_error(post(platform, uri, &modes, &batch(&["delete from t"])), "25006", "read-only");
    assert_eq!(post(platform, uri, &[], &batch(&[])), Ok(json!({ "results": [] })));

    // These errors come only with the commit.
    query(platform, uri, "create table late (n int unique deferrable initially deferred)").unwrap();
    assert_error(query(platform, uri, "insert into late values (1), (1)"), "23505", "duplicate");
    assert_error(post(platform, uri, &[], &batch(&["insert into late values (1), (1)"])), "23505", "duplicate");
    post(platform, uri, &[], &batch(&["insert into late values (1)", "insert into late values (2)"])).unwrap();
    assert_eq!(platform.sql(&project.uri, "select sum(n) from late"), "3");
}

#[test]
fn a_request_that_exceeds_a_limit_or_copies_gets_an_error_and_changes_nothing() {
    let (platform, project) = branch("http-sizes", json!({}));
    let uri = &project.pooled_uri;
    query(platform, uri, "create table t (n int)").unwrap();
    for rows in ["values (1) returning repeat('x', 17000000)", "select generate_series(1, 200) returning repeat('x', 100000)"] {
        assert_error(query(platform, uri, &format!("insert into t {rows}")), "54000", "answer has more than 16 MiB");
    }
    for copy in ["copy t from stdin", "copy (insert into t values (1) returning n) to stdout"] {
        assert_error(query(platform, uri, copy), "0A000", "COPY");
        assert_error(post(platform, &project.uri, &[], &batch(&["insert into t values (1)", copy])), "0A000", "COPY");
    }
    assert_error(query(platform, uri, "select pg_terminate_backend(pg_backend_pid())"), "57P01", "terminating");
    assert_eq!(value(platform, uri, "select count(*) from t"), "0");

    let echo = |bytes: usize| {
        let body = format!(r#"{{"query": "select length($1)", "params": ["{}"]}}"#, "x".repeat(bytes));
        outcome(send(connect(platform, 1), "POST /sql", &[("Neon-Connection-String", uri)], &body))
    };
    assert_eq!(echo(1 << 20).unwrap()["rows"][0]["length"], 1 << 20);
    assert_error(echo(24 << 20), "54000", "request has more than 16 MiB");
    assert_error(post(platform, uri, &[], &json!({ "sql": "select" })), "08P01", "either `query` or `queries`");
    assert_error(post(platform, uri, &[("Neon-Batch-Isolation-Level", "x")], &batch(&[])), "08P01", "Serializable");
}

#[test]
fn a_long_error_arrives_while_a_long_parameter_is_still_being_sent() {
    let (platform, project) = branch("http-long-error", json!({}));
    let (uri, long) = (&project.pooled_uri, "x".repeat(1 << 20));
    let process = value(platform, uri, "select pg_backend_pid()");
    let body = json!({ "query": format!("select $1, '{long}"), "params": [long] });
    assert_error(post(platform, uri, &[], &body), "42601", "unterminated quoted string");
    assert_eq!(value(platform, uri, "select pg_backend_pid()"), process);
}

#[test]
fn browsers_get_their_preflight_and_other_requests_are_told_the_way() {
    let platform = Platform::shared();
    let ask = |line, headers: &[(&str, &str)]| read_answer(&mut send(connect(platform, 1), line, headers, ""));
    let preflight = ask("OPTIONS /sql", &[("Origin", "https://app.test"), ("Access-Control-Request-Method", "POST")]);
    assert_eq!(preflight.status, 204);
    for words in ["allow-origin: *", "allow-methods: post", "neon-connection-string", "neon-batch-isolation-level"] {
        assert!(preflight.head.contains(words), "{}", preflight.head);
    }
    for (line, status, words) in [
        ("GET /sql", 405, "with POST"),
        ("GET /", 404, "POST /sql"),
        ("GET /v2", 400, "WebSockets"),
        ("POST /sql", 400, "Neon-Connection-String"),
    ] {
        let answer = ask(line, &[]);
        assert!(answer.status == status && answer.body.contains(words), "{answer:?}");
    }
    let mut plain = socket_from(platform, 1);
    plain.write_all(b"POST /sql HTTP/1.1\r\n\r\n").unwrap();
    let refusal = read_answer(&mut plain);
    assert!(refusal.status == 400 && refusal.body.contains("use https://"), "{refusal:?}");
}
