//! Runs the commands of the guide on moving a database, into a project and out again, beside an application that writes.

use super::read;
use crate::logical::{LOGICAL, readable_by, subscriber};
use ironpage_tests::stock::must;
use ironpage_tests::{Platform, postgres, wait_until};
use serde_json::json;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

const PAGE: &str = "docs/guides/move-a-database.md";
const WRITE: &str = "insert into orders(note) values ('new'); update totals set orders = orders + 1";
const SUMMARY: &str = "select count(*), (table totals), md5(string_agg(id || note, '' order by id)) from orders";

/// Returns the number of commits that the application has made on the source.
fn run_guide(platform: &Platform, dir: &Path, source: &str, target: &str) -> u32 {
    let page = read(PAGE);
    let blocks = Vec::from_iter(page.split("```").filter_map(|block| block.strip_prefix("sh\n")));
    let [check, copy, switch, clean_up] = blocks.try_into().unwrap();
    let run = |block: &str| {
        let mut shell = Command::new("timeout");
        shell
            .args(["120", "bash", "-eo", "pipefail", "-c", block])
            .current_dir(dir)
            .envs([("SOURCE", source), ("TARGET", target)]);
        must(shell.env("PATH", format!("{}:/usr/bin:/bin", postgres::bindir().display())))
    };
    assert_eq!(run(check), "totals");
    platform.sql(source, "alter table totals replica identity full");
    let commits = AtomicU32::new(0);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while platform.try_sql(source, WRITE).is_ok() {
                commits.fetch_add(1, Relaxed);
            }
        });
        let copied = std::panic::catch_unwind(|| run(copy));
        let before = commits.load(Relaxed);
        wait_until("the application goes on", Duration::from_secs(60), || commits.load(Relaxed) > before + 3);
        let began = Instant::now();
        run(switch);
        println!("moving a database: a pause of {:.1} s", began.elapsed().as_secs_f32());
        copied.unwrap();
    });
    assert_eq!(platform.sql(target, SUMMARY), platform.sql(source, SUMMARY));
    // A sequence that was restarted has no last value in pg_sequences.
    assert_eq!(platform.sql(target, r#"select last_value, is_called from "it's 100%""#), "5000|f");
    platform.sql(target, WRITE);
    run(clean_up);
    assert_eq!(platform.sql(source, "select count(*) from pg_replication_slots where plugin is not null"), "0");
    commits.into_inner()
}

#[test]
fn the_guide_moves_a_database_into_a_project_and_out_again() {
    let (platform, mut stock) = (Platform::shared(), subscriber("moved-database"));
    let dir = stock.dir.parent().unwrap().to_path_buf();
    let settings = stock.dir.join("postgresql.auto.conf");
    std::fs::write(&settings, std::fs::read_to_string(&settings).unwrap() + "wal_level = logical\n").unwrap();
    std::fs::write(stock.dir.join("pg_hba.conf"), "local all all trust\nhost all all 127.0.0.1/32 scram-sha-256\n").unwrap();
    let port = stock.start_on_loopback();
    for sql in ["alter role postgres password 'secret'", "create database old", "create database new"] {
        stock.sql(sql);
    }
    stock
        .sql_in("old", "create table orders(id bigserial primary key, note text); create table totals as select 20000 as orders");
    stock.sql_in("old", "insert into orders(note) select md5(g::text) from generate_series(1, 20000) g");
    stock.sql_in("old", r#"create sequence "it's 100%"; alter sequence "it's 100%" restart with 5000"#);
    let [old, new] = ["old", "new"].map(|database| format!("postgres://postgres:secret@127.0.0.1:{port}/{database}"));

    let project = platform.project("moved in and out");
    let uri = readable_by(&stock, platform, &project.uri);
    let mut commits = run_guide(platform, &dir, &old, &uri);
    let change = json!({ "set": [{ "name": LOGICAL.0, "value": LOGICAL.1 }] });
    platform.must("PATCH", &format!("{}/settings", project.branch_path), &change);
    platform.suspend(&project);
    platform.sql(&uri, "alter role current_user replication; alter table totals replica identity default");
    commits += run_guide(platform, &dir, &uri, &new);
    // The end of a session may leave one commit in doubt.
    let rows: u32 = stock.sql_in("new", "select count(*) - 20002 from orders").parse().unwrap();
    assert!((commits..=commits + 2).contains(&rows), "{rows} rows after {commits} commits");
    platform.suspend(&project);
}
