//! An answer tells the truth about what is committed.

use super::super::{both, branch};
use super::{assert_error, batch, begin, outcome, post, value};
use crate::control::MINUTE;
use ironpage_tests::wait_until;
use serde_json::json;

#[test]
fn a_backend_that_is_terminated_while_it_commits_has_an_unknown_outcome() {
    let (platform, project) = branch("http-commit", json!({}));
    let mut observer = platform.session(&project.uri);
    observer.must("create table t (n int)");
    observer.must("create function nap() returns trigger language plpgsql as 'begin perform pg_sleep(100); return null; end'");
    observer.must("create constraint trigger nap after insert on t initially deferred for each row execute function nap()");
    let terminate = "select count(pg_terminate_backend(pid)) from pg_stat_activity where wait_event = 'PgSleep'";
    let insert = "insert into t values (1)";
    for (uri, body) in both(&project).into_iter().zip([json!({ "query": insert }), batch(&[insert])]) {
        let client = begin(platform, 1, uri, &body);
        wait_until("the commit is interrupted", MINUTE, || observer.must(terminate) == "1");
        assert_error(outcome(client), "08007", "outcome unknown; check whether it committed");
    }
}

#[test]
fn a_batch_that_would_end_its_transaction_is_refused_and_savepoints_work() {
    let (platform, project) = branch("http-batch", json!({}));
    let run = |queries: &[&str]| post(platform, &project.pooled_uri, &[], &batch(queries));
    run(&["create table t (n int)"]).unwrap();
    let [one, two] = ["insert into t values (1)", "insert into t values (2)"];
    for end in ["COMMIT", "rollback", "/* a */ end and chain", "rollback and chain", "prepare transaction 'a'"] {
        assert_error(run(&[one, end, two, "select 1/0"]), "2D000", "query 2 of the batch would end its transaction");
    }
    assert_error(run(&[one, "do 'begin commit; end'"]), "2D000", "invalid transaction termination");
    run(&["savepoint a", one, "rollback to a", two]).unwrap();
    assert_eq!(value(platform, &project.pooled_uri, "select array_agg(n) from t"), json!([2]));
}
