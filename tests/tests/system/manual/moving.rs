//! Runs the commands of the guide on moving a database, into a project and out again, beside an application that writes.

use super::read;
use crate::logical::{LOGICAL, readable_by, subscriber};
use ironpage_tests::stock::must;
use ironpage_tests::{Outcome, Platform, postgres, wait_until};
use serde_json::json;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

const PAGE: &str = "docs/guides/move-a-database.md";
const WRITE: &str = "insert into orders(note) values ('new'); update totals set orders = orders + 1";
const SUMMARY: &str =
    "select count(*), (table totals), md5(convert_to(string_agg(id || note, '' order by id), 'UTF8')) from orders";
const HIDING: &str = "create table hidden(id int primary key); insert into hidden select generate_series(1, 100);
    alter table hidden enable row level security, force row level security; create policy few on hidden using (id <= 10)";
const MINUTE: Duration = Duration::from_secs(60);

/// The guide's blocks, in their order.
#[derive(Clone, Copy)]
enum Step {
    Copy,
    Switch,
    Compare,
    CleanUp,
    Undo,
}

struct Move<'a> {
    platform: &'a Platform,
    dir: &'a Path,
    source: &'a str,
    target: &'a str,
}

impl Move<'_> {
    /// The shell goes on after errors, as a reader's does.
    fn shell(&self, step: Step) -> Command {
        let page = read(PAGE);
        let block = page.split("```").filter_map(|block| block.strip_prefix("sh\n")).nth(step as usize).unwrap();
        let mut shell = Command::new("timeout");
        shell.args(["120", "bash", "-c", block]).current_dir(self.dir).envs([("SOURCE", self.source), ("TARGET", self.target)]);
        shell.env("PATH", format!("{}:/usr/bin:/bin", postgres::bindir().display()));
        shell
    }

    fn run(&self, step: Step) -> String {
        must(&mut self.shell(step))
    }

    fn refuses(&self, step: Step, reason: &str) {
        let output = self.shell(step).output().unwrap();
        let is_refused = !output.status.success() && output.stdout.is_empty();
        assert!(is_refused && String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
        assert_eq!(self.platform.sql(self.source, "show transaction_read_only"), "off");
    }

    fn refuses_unfit_tables(&self) {
        let sql = |sql: &str| self.platform.sql(self.source, sql);
        self.refuses(Step::Copy, "totals has no key to replicate by");
        let generated = "drop constraint lax, add primary key (orders), add twice int generated always as (orders * 2) stored";
        for change in ["replica identity full", "add constraint lax primary key (orders) deferrable", generated] {
            sql(&format!("alter table totals {change}"));
            self.refuses(Step::Copy, "totals has no key to replicate by");
        }
        sql("alter table totals drop twice");
        sql("create trigger again before update on totals for each row execute function suppress_redundant_updates_trigger();
             alter table totals enable always trigger again");
        self.refuses(Step::Copy, "totals has a trigger or rule that would fire again");
        sql("drop trigger again on totals; create function audit() returns event_trigger language plpgsql as 'begin end';
             create event trigger audit on ddl_command_end execute function audit()");
        self.refuses(Step::Copy, "audit is an event trigger");
        sql("drop function audit() cascade; alter table log inherit scratch");
        self.refuses(Step::Copy, "log has a parent that is not copied");
        sql("alter table log no inherit scratch");
    }

    fn refuses_an_incomplete_target(&self) {
        let sql = |sql| self.platform.sql(self.source, sql);
        sql("create table late(id int primary key)");
        self.refuses(Step::Switch, "the target has copied 5 of 6 tables");
        sql("drop table late; alter publication move drop table log");
        self.refuses(Step::Switch, "tables were replaced since step 1");
        sql("alter publication move add table log");
        sql("begin; insert into hidden values (0); prepare transaction 'open'");
        self.refuses(Step::Switch, "finish the prepared transactions first");
        sql("rollback prepared 'open'");
        let mut obstacle = self.platform.session(self.target);
        obstacle.must("begin; lock hidden");
        sql("update hidden set id = id");
        self.refuses(Step::Switch, "the target is behind");
        obstacle.must("rollback");
    }

    /// Returns the number of commits that the application has made on the source, which it reaches at `address`.
    fn beside_an_application(&self, address: &str) -> u32 {
        let Move { platform, source, target, .. } = *self;
        self.refuses_unfit_tables();
        self.refuses(Step::Switch, "the target does not follow");
        let (commits, mut idle) = (AtomicU32::new(0), platform.session(address));
        idle.must("select 1");
        // Some drivers begin each transaction like this, so a read-only default does not stop them.
        let write = format!("begin read write; {WRITE}; commit");
        std::thread::scope(|scope| {
            let steps = scope.spawn(|| {
                let copied = self.shell(Step::Copy).output().unwrap();
                let has_warned = String::from_utf8_lossy(&copied.stderr).contains("the rows of these are not copied: scratch\n");
                assert!(copied.status.success() && has_warned, "{copied:?}");
                self.refuses_an_incomplete_target();
                let before = commits.load(Relaxed);
                wait_until("the application goes on", MINUTE, || commits.load(Relaxed) > before + 3);
                let began = Instant::now();
                assert_eq!(self.run(Step::Switch), "The switch is done.");
                println!("moving a database: a pause of {:.1} s", began.elapsed().as_secs_f32());
            });
            while !steps.is_finished() {
                commits.fetch_add(platform.try_sql(address, &write).is_ok().into(), Relaxed);
            }
        });
        assert!(matches!(idle.run(WRITE, MINUTE), Outcome::Failed(_)), "a client from before the switch can write");
        let late = platform.try_sql(address, &format!("set session_replication_role = replica; {write}")).unwrap_err();
        assert!(late.contains("this database has moved"), "{late}");
        let late = platform.try_sql(address, "begin read write; insert into parts values (1); commit").unwrap_err();
        assert!(late.contains("this database has moved"), "{late}");
        assert_eq!(self.run(Step::Compare), "The tables are equal.");
        // A new table would stop the subscribers of a publication for all tables.
        assert_eq!(platform.sql(source, "select count(*) from pg_tables where schemaname = 'ironpage_move'"), "0");
        assert_eq!(platform.sql(target, SUMMARY), platform.sql(source, SUMMARY));
        assert_eq!(platform.sql(target, "select count(*) from hidden"), "100");
        // A sequence that was restarted has no last value in pg_sequences.
        assert_eq!(platform.sql(target, r#"select last_value, is_called from "it's 100%""#), "5000|f");
        platform.sql(target, WRITE);
        // A second switch would set the sequences back.
        assert!([Step::Compare, Step::Switch].iter().all(|step| !self.shell(*step).output().unwrap().status.success()));
        // A restore of a project's branch leaves its subscription like this.
        platform.sql(target, "alter subscription move set (slot_name = none)");
        self.run(Step::CleanUp);
        assert_eq!(platform.sql(source, "select count(*) from pg_replication_slots where plugin is not null"), "0");
        self.run(Step::Undo);
        platform.sql(source, WRITE);
        commits.into_inner()
    }
}

#[test]
fn the_guide_moves_a_database_into_a_project_and_out_again() {
    let (platform, mut stock) = (Platform::shared(), subscriber("moved-database"));
    let dir = stock.dir.parent().unwrap().to_path_buf();
    let settings = stock.dir.join("postgresql.auto.conf");
    std::fs::write(
        &settings,
        std::fs::read_to_string(&settings).unwrap() + "wal_level = logical\nmax_prepared_transactions = 1\n",
    )
    .unwrap();
    std::fs::write(stock.dir.join("pg_hba.conf"), "local all all trust\nhost all all 127.0.0.1/32 scram-sha-256\n").unwrap();
    let port = stock.start_on_loopback();
    let in_another_encoding = "create database new template template0 encoding latin1 locale 'C'";
    for sql in ["alter role postgres password 'secret'", "create database old", in_another_encoding] {
        stock.sql(sql);
    }
    stock
        .sql_in("old", "create table orders(id bigserial primary key, note text); create table totals as select 20000 as orders");
    stock.sql_in("old", "insert into orders(note) select md5(g::text) from generate_series(1, 20000) g");
    stock.sql_in("old", r#"create sequence "it's 100%"; alter sequence "it's 100%" restart with 5000"#);
    stock.sql_in("old", HIDING);
    // Before Postgres 18, an unlogged parent can have logged partitions.
    let persistence = if postgres::major() < 18 { "unlogged" } else { "" };
    stock.sql_in("old", &format!("create {persistence} table parts(id int primary key) partition by range (id)"));
    stock.sql_in("old", "create table part partition of parts default");
    stock.sql_in("old", r#"create sequence U&"z\00e4hler"; update orders set note = U&'\00e4' where id = 1"#);
    stock.sql_in("old", "create unlogged table scratch(); create table log(line json); alter table log replica identity nothing");
    let [old, new] = ["old", "new"].map(|database| format!("postgres://postgres:secret@127.0.0.1:{port}/{database}"));

    let project = platform.project("moved in and out");
    let uri = readable_by(&stock, platform, &project.uri);
    platform.sql(&uri, "alter role current_user bypassrls");
    let mut commits = Move { platform, dir: &dir, source: &old, target: &uri }.beside_an_application(&old);
    let change = json!({ "set": [{ "name": LOGICAL.0, "value": LOGICAL.1 }] });
    platform.must("PATCH", &format!("{}/settings", project.branch_path), &change);
    platform.suspend(&project);
    platform.sql(&uri, "alter role current_user replication nobypassrls");
    platform.sql(&uri, "alter table totals replica identity default, drop constraint totals_pkey");
    let out = Move { platform, dir: &dir, source: &uri, target: &new };
    out.refuses(Step::Copy, "hidden hides rows from your role");
    platform.sql(&uri, "alter role current_user bypassrls");
    commits += out.beside_an_application(&project.pooled_uri);
    // The end of a session may leave one commit in doubt.
    let rows: u32 = stock.sql_in("new", "select count(*) - 20002 from orders").parse().unwrap();
    assert!((commits..=commits + 2).contains(&rows), "{rows} rows after {commits} commits");
    platform.suspend(&project);
}
