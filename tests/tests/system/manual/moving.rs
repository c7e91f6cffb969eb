//! Runs the commands of the guide on moving a database, into a project and out again, beside an application that writes.

use super::{read, repository};
use crate::control::masking::{OF_CITEXT, OF_FUNCTIONS, READS_SETTING, WITH_CITEXT, WITH_FUNCTIONS, WITHOUT_PATH};
use crate::logical::{LOGICAL, readable_by, subscriber};
use ironpage_tests::platform::text;
use ironpage_tests::stock::Stock;
use ironpage_tests::{Outcome, Platform, postgres, wait_until};
use serde_json::json;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

const PAGE: &str = "docs/guides/move-a-database.md";
const WRITE: &str = "insert into orders(note) values ('new'); update totals set orders = orders + 1";
const SUMMARY: &str =
    "select count(*), (table totals), md5(convert_to(string_agg(id || note, '' order by id), 'UTF8')) from orders";
const HIDING: &str = "create table hidden(id int primary key); insert into hidden select generate_series(1, 100);
    alter table hidden enable row level security, force row level security; create policy few on hidden using (id <= 10)";
const SLOTS: &str = "select count(*) from pg_replication_slots where plugin is not null";
const ACCEPT: &str = "--accept-differences";
const FOLLOWS: &str = "The target follows the source.";
const SWITCHED: &str = "The switch is done.";
const GIVEN_UP: &str = "The source takes writes";
const MINUTE: Duration = Duration::from_secs(60);

/// The guide's commands, in their order.
#[derive(Clone, Copy)]
enum Step {
    Copy,
    Switch,
    Compare,
    Finish,
    GiveUp,
    DropSubscription,
}

struct Move<'a> {
    platform: &'a Platform,
    source: &'a str,
    target: &'a str,
}

impl Move<'_> {
    fn try_with(&self, step: Step, options: &str) -> Output {
        let page = read(PAGE);
        let command = page.split(['\n', '`']).filter(|it| it.starts_with("bash move-database.sh ")).nth(step as usize).unwrap();
        let mut shell = Command::new("timeout");
        shell.args(["120", "bash", "-c", &format!("{command} {options}")]).current_dir(repository().join("docs/guides"));
        shell.envs([("SOURCE", self.source), ("TARGET", self.target)]);
        shell.env("PATH", format!("{}:/usr/bin:/bin", postgres::bindir().display())).output().unwrap()
    }

    /// Returns the warnings.
    fn run(&self, step: Step, options: &str, last_words: &str) -> String {
        let output = self.try_with(step, options);
        assert!(output.status.success() && output.stdout.starts_with(last_words.as_bytes()), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    }

    fn fails(&self, step: Step, options: &str, reason: &str) {
        let output = self.try_with(step, options);
        let has_failed = output.status.code() == Some(1) && output.stdout.is_empty();
        assert!(has_failed && String::from_utf8_lossy(&output.stderr).contains(reason), "{reason}: {output:?}");
    }

    fn refuses(&self, step: Step, reason: &str) {
        self.fails(step, "", reason);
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
        sql("alter table log no inherit scratch; alter table totals add constraint few check (orders < 0) not valid");
        self.refuses(Step::Copy, "constraint few on table public.totals is not validated");
        sql(
            "alter table totals drop constraint few; create type mood as enum (); create table moods(m mood) partition by hash (m)",
        );
        self.refuses(Step::Copy, "moods is partitioned by the hash of an enum");
        sql("drop table moods; drop type mood");
    }

    fn refuses_an_incomplete_target(&self) {
        let sql = |sql| self.platform.sql(self.source, sql);
        self.refuses(Step::Finish, "the switch is not done");
        sql("create table late(id int primary key)");
        for step in [Step::Copy, Step::Switch] {
            self.refuses(step, "the target has copied 5 of 6 tables");
        }
        sql("drop table late; alter publication ironpage_move drop table log");
        self.refuses(Step::Switch, "tables were replaced since the copy began");
        sql("alter publication ironpage_move add table log; create index late on hidden (id)");
        self.refuses(Step::Switch, "definitions on the source have changed");
        sql("drop index late");
        sql("begin; insert into hidden values (0); prepare transaction 'open'");
        self.refuses(Step::Switch, "finish the prepared transactions");
        sql("rollback prepared 'open'");
        let mut obstacle = self.platform.session(self.target);
        obstacle.must("begin; lock hidden");
        sql("update hidden set id = id");
        self.refuses(Step::Switch, "the target is behind");
        obstacle.must("rollback");
    }

    /// Returns the number of commits that the application has made on the source, which it reaches at `address`.
    fn beside_an_application(&self, address: &str, options: &str, after_the_switch: impl FnOnce() + Send) -> u32 {
        let Move { platform, source, target } = *self;
        self.refuses(Step::Switch, "the target is part of no move");
        let (commits, mut idle) = (AtomicU32::new(0), platform.session(address));
        idle.must("select 1");
        // Some drivers begin each transaction like this, so a read-only default does not stop them.
        let write = format!("begin read write; {WRITE}; commit");
        std::thread::scope(|scope| {
            let steps = scope.spawn(|| {
                let warnings = self.run(Step::Copy, options, FOLLOWS);
                assert!(warnings.contains("the rows of these are not copied: public.scratch, public.sums\n"), "{warnings}");
                self.refuses_an_incomplete_target();
                let before = commits.load(Relaxed);
                wait_until("the application goes on", MINUTE, || commits.load(Relaxed) > before + 3);
                let began = Instant::now();
                let warnings = self.run(Step::Switch, "", SWITCHED);
                println!("moving a database: a pause of {:.1} s", began.elapsed().as_secs_f32());
                after_the_switch();
                assert!(warnings.contains("REFRESH MATERIALIZED VIEW public.sums;"), "{warnings}");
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
        self.run(Step::Compare, "", "The tables are equal.");
        // A new table would stop the subscribers of a publication for all tables.
        assert_eq!(platform.sql(source, "select count(*) from pg_tables where schemaname = 'ironpage_move'"), "0");
        assert_eq!(platform.sql(target, SUMMARY), platform.sql(source, SUMMARY));
        assert_eq!(platform.sql(target, "select count(*) from hidden"), "100");
        // A sequence that was restarted has no last value in pg_sequences.
        assert_eq!(platform.sql(target, r#"select last_value, is_called from "it's 100%""#), "5000|f");
        platform.sql(target, WRITE);
        self.fails(Step::Compare, "", "target: public.totals has 1 rows");
        // A second switch would set the sequences back.
        self.fails(Step::Switch, "", "the switch is done already");
        // A restore of a project's branch leaves its subscription like this.
        platform.sql(target, "alter subscription ironpage_move set (slot_name = none)");
        self.run(Step::Finish, "", "The move is finished.");
        assert_eq!(platform.sql(source, SLOTS), "0");
        self.run(Step::GiveUp, "", GIVEN_UP);
        platform.sql(source, WRITE);
        commits.into_inner()
    }
}

/// Starts a stock server with the empty databases `old` and `new`, and returns their connection strings.
fn stock_server(name: &str, options_of_new: &str) -> (Stock, [String; 2]) {
    let mut stock = subscriber(name);
    let settings = stock.dir.join("postgresql.auto.conf");
    let more = "wal_level = logical\nmax_prepared_transactions = 1\nwal_retrieve_retry_interval = 100ms\n";
    std::fs::write(&settings, std::fs::read_to_string(&settings).unwrap() + more).unwrap();
    std::fs::write(stock.dir.join("pg_hba.conf"), "local all all trust\nhost all all 127.0.0.1/32 scram-sha-256\n").unwrap();
    let port = stock.start_on_loopback();
    for sql in ["alter role postgres password 'secret'", "create database old", &format!("create database new {options_of_new}")]
    {
        stock.sql(sql);
    }
    (stock, ["old", "new"].map(|database| format!("postgres://postgres:secret@127.0.0.1:{port}/{database}")))
}

#[test]
fn the_guide_moves_a_database_into_a_project_and_out_again() {
    let platform = Platform::shared();
    let (stock, [old, new]) = stock_server("moved-database", "template template0 encoding latin1 locale 'C'");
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
    stock.sql_in("old", "create materialized view sums as table totals");

    let project = platform.project("moved in and out");
    let uri = readable_by(&stock, platform, &project.uri);
    let inward = Move { platform, source: &old, target: &uri };
    inward.refuses_unfit_tables();
    inward.refuses(Step::Copy, " BYPASSRLS;");
    platform.sql(&uri, "alter role current_user bypassrls");
    stock.sql("alter database old set timezone = 'Asia/Tokyo'");
    inward.refuses(Step::Copy, "on the target:\n  source: TimeZone = Asia/Tokyo\n  target: TimeZone = UTC\nerror: ");
    let mut commits = inward.beside_an_application(&old, ACCEPT, || ());

    let change = json!({ "set": [{ "name": LOGICAL.0, "value": LOGICAL.1 }] });
    let out = Move { platform, source: &uri, target: &new };
    out.refuses(Step::Copy, "the source needs wal_level = logical");
    platform.must("PATCH", &format!("{}/settings", project.branch_path), &change);
    platform.suspend(&project);
    platform.sql(&uri, "alter role current_user replication nobypassrls");
    platform.sql(&uri, "alter table totals replica identity default, drop constraint totals_pkey");
    out.refuses(Step::Copy, "hidden hides rows from your role");
    platform.sql(&uri, "alter role current_user bypassrls");
    out.refuses_unfit_tables();
    out.refuses(Step::Copy, "target: encoding = LATIN1");
    // The copied sequences must survive a crash of a target that commits asynchronously.
    stock.sql("alter database new set synchronous_commit = off");
    commits += out.beside_an_application(&project.pooled_uri, ACCEPT, || {
        stock.stop_in("immediate");
        stock.start();
    });
    // The end of a session may leave one commit in doubt.
    let rows: u32 = stock.sql_in("new", "select count(*) - 20002 from orders").parse().unwrap();
    assert!((commits..=commits + 2).contains(&rows), "{rows} rows after {commits} commits");
    platform.suspend(&project);
}

#[test]
fn a_failed_copy_changes_nothing_or_can_be_continued() {
    let (stock, [old, new]) = stock_server("move-failures", "");
    let moving = Move { platform: Platform::shared(), source: &old, target: &new };
    let sql = |sql| stock.sql_in("old", sql);
    sql("create function fits(int) returns bool language sql return current_setting('app.small', true) is null");
    sql("create table t(id int primary key check (fits(id))); insert into t values (1)");
    stock.sql_in("new", "create function fits(int) returns bool language sql return true");
    moving.refuses(Step::Copy, "nothing has changed");
    stock.sql_in("new", "drop function fits");
    Move { target: &format!("{old}?"), ..moving }.refuses(Step::Copy, "is not empty");
    Move { source: "", ..moving }.fails(Step::Copy, "", "export SOURCE and TARGET");
    stock.sql("alter database new set app.small = on");
    sql("begin; select pg_current_xact_id(); prepare transaction 'open'");
    std::thread::scope(|scope| {
        scope.spawn(|| moving.fails(Step::Copy, ACCEPT, "Run copy again to go on."));
        wait_until("the slot waits for the open transaction", MINUTE, || stock.sql(SLOTS) == "1");
        let second = moving.try_with(Step::GiveUp, "");
        stock.sql("select pg_cancel_backend(active_pid) from pg_replication_slots");
        assert!(String::from_utf8_lossy(&second.stderr).contains("another command of this script is running"), "{second:?}");
    });
    sql("rollback prepared 'open'");
    moving.refuses(Step::Copy, "the tables that it lacks:\npublic.t\n");
    moving.refuses(Step::Switch, "the target has copied 0 of 1 tables");
    stock.sql("alter database new reset app.small");
    moving.run(Step::Copy, "", FOLLOWS);
    moving.run(Step::GiveUp, "", GIVEN_UP);
    assert_eq!(sql(&format!("select ({SLOTS}), count(*) from pg_publication")), "0|0");
}

#[test]
fn the_switch_refuses_a_source_whose_columns_have_changed() {
    let (stock, [old, new]) = stock_server("move-changes", "");
    let moving = Move { platform: Platform::shared(), source: &old, target: &new };
    stock.sql_in("old", "create role app; create table t(id int primary key, n int, j json); alter table t owner to app");
    stock.sql_in("old", r#"insert into t values (1, 1, '"\u0000"')"#);
    moving.run(Step::Copy, "--keep-owners", FOLLOWS);
    assert_eq!(stock.sql_in("new", "select tableowner from pg_tables where tablename = 't'"), "app");
    // The first change leaves the dump as it was, and replication sees neither.
    let changes = ["alter table t alter n type int using n * 2", "alter table t add m int default 3"];
    for change in changes {
        stock.sql_in("old", change);
        moving.refuses(Step::Switch, "definitions on the source have changed");
        stock.sql_in("new", change);
    }
    for database in ["old", "new"] {
        stock.sql_in(database, "alter table t add token uuid default gen_random_uuid()");
    }
    moving.fails(Step::Switch, ACCEPT, "these tables differ");
    stock.sql_in("new", &format!("update t set token = '{}'", stock.sql_in("old", "select token from t")));
    moving.run(Step::Switch, ACCEPT, SWITCHED);
}

#[test]
fn a_command_with_the_wrong_database_leaves_all_moves_alone() {
    let (stock, [old, new]) = stock_server("move-mixed-up", "");
    let first = Move { platform: Platform::shared(), source: &old, target: &new };
    let [newer, missing, unrelated] = ["/newer", "/missing", "/postgres"].map(|database| new.replace("/new", database));
    stock.sql("create database newer");
    stock.sql_in("old", "create table t(id int primary key)");
    first.run(Step::Copy, "", FOLLOWS);
    Move { source: &unrelated, ..first }.fails(Step::GiveUp, "", "this source has no part in");
    Move { source: &new, target: &old, ..first }.fails(Step::GiveUp, "", "the source is part of no move");
    Move { target: &unrelated, ..first }.fails(Step::Finish, "", "the target is part of no move");
    Move { target: &unrelated, ..first }.fails(Step::GiveUp, "", "the source's move has another target");
    first.run(Step::Switch, "", SWITCHED);
    // The first statement of give-up.
    stock.sql("alter database old reset default_transaction_read_only");
    first.fails(Step::Finish, "", "the source takes writes again");
    Move { target: &missing, ..first }.run(Step::GiveUp, "", GIVEN_UP);
    stock.sql_in("old", "insert into t values (1)");

    let second = Move { target: &newer, ..first };
    second.run(Step::Copy, "", FOLLOWS);
    second.run(Step::Switch, "", SWITCHED);
    let clone = new.replace("/new", "/clone");
    wait_until("nobody uses the source", MINUTE, || {
        stock.sql("select count(*) from pg_stat_activity where datname = 'old'") == "0"
    });
    stock.sql("create database clone template old");
    stock.sql("alter database clone set default_transaction_read_only = on");
    Move { source: &clone, ..second }.fails(Step::Finish, "", "no copy or branch of the real one");
    Move { source: &clone, ..second }.run(Step::GiveUp, "", GIVEN_UP);
    Move { target: &format!("{old}?"), ..second }.fails(Step::Compare, "", "check SOURCE and TARGET");
    for step in [Step::Switch, Step::Finish, Step::GiveUp] {
        first.fails(step, "", "this source has no part in");
    }
    first.run(Step::DropSubscription, "", "The subscription is dropped.");
    assert_eq!(stock.sql_in("old", &format!("select ({SLOTS}), current_setting('transaction_read_only')")), "1|on");
    assert_eq!(stock.sql("select count(*) from pg_subscription"), "1");
}

#[test]
fn the_copy_refuses_what_would_break_the_source_or_change_values() {
    let (stock, [old, new]) = stock_server("move-unfit", "");
    let moving = Move { platform: Platform::shared(), source: &old, target: &new };
    let sql = |sql| stock.sql_in("old", sql);
    sql(
        "create table t(id int primary key); create table child(primary key (id)) inherits (t); create table log(id int references t on delete cascade, old child[])",
    );
    sql("alter table log replica identity nothing; alter database old set statement_timeout = '1h'");
    moving.refuses(Step::Copy, "a timeout on the source");
    sql("alter database old reset statement_timeout");
    for kind in ["schema", "publication"] {
        stock.sql_in("old", &format!("create {kind} ironpage_move"));
        moving.refuses(Step::Copy, "its own schema or publication named ironpage_move");
        stock.sql_in("old", &format!("drop {kind} ironpage_move"));
    }
    Move { target: &new.replace("new", "absent"), ..moving }.refuses(Step::Copy, "Run copy again when it is back");
    moving.refuses(
        Step::Copy,
        "child inherits, and is the type of a column\npublic.log has no key to replicate by, but a foreign key",
    );
    sql("drop table log; create role app; alter role app in database old set search_path = app");
    moving.refuses(Step::Copy, "source: search_path of role app = app");
}

#[test]
fn a_repeated_copy_fails_if_the_target_no_longer_follows() {
    let (stock, [old, new]) = stock_server("move-broken", "");
    let moving = Move { platform: Platform::shared(), source: &old, target: &new };
    stock.sql_in("old", r#"create table U&"t\000a"(id int primary key)"#);
    moving.refuses(Step::Copy, "has a line break in its name");
    stock.sql_in("old", r#"alter table U&"t\000a" rename to t"#);
    moving.run(Step::Copy, "", FOLLOWS);
    for database in ["new", "old"] {
        stock.sql_in(database, "insert into t values (1)");
    }
    moving.refuses(Step::Copy, "failed three times to apply a change");
    stock.sql_in("new", "delete from t");
    moving.run(Step::Copy, "", FOLLOWS);
    stock.sql_in("old", "drop publication ironpage_move");
    moving.refuses(Step::Copy, "has lost the publication");
}

#[test]
fn a_replica_or_a_branch_of_the_target_is_refused_before_any_change() {
    let platform = Platform::shared();
    let (stock, [old, _]) = stock_server("move-wrong-target", "");
    stock.sql_in("old", "create table t(id int primary key)");
    let project = platform.project("move with a wrong target");
    let moving = Move { platform, source: &old, target: &project.uri };
    moving.run(Step::Copy, ACCEPT, FOLLOWS);
    let replica = platform.must("POST", &format!("{}/endpoints", project.branch_path), &json!({ "kind": "replica" }));
    for step in [Step::Copy, Step::Switch, Step::GiveUp] {
        Move { target: text(&replica["connection"]["uri"]), ..moving }.refuses(step, "the target is a replica");
    }
    let child = platform.branch(&project, &json!({ "name": "child" }));
    wait_until("the child's subscription is disabled", MINUTE, || {
        platform.sql(&child.uri, "select subenabled from pg_subscription") == "f"
    });
    Move { target: &child.uri, ..moving }.refuses(Step::GiveUp, "another target follows the source");
    stock.sql_in("old", "insert into t values (1)");
    moving.run(Step::Switch, "", SWITCHED);
    assert_eq!(platform.sql(&project.uri, "table t"), "1");
    moving.run(Step::GiveUp, "", GIVEN_UP);
}

#[test]
fn a_private_function_stays_private_on_the_target() {
    let (stock, [old, new]) = stock_server("move-private", "");
    stock.sql_in(
        "old",
        "create function secret() returns int security definer return 1; revoke all on function secret from public",
    );
    let warnings = Move { platform: Platform::shared(), source: &old, target: &new }.run(Step::Copy, "", FOLLOWS);
    assert!(warnings.contains("run with the rights of your role on the target: public.secret()"), "{warnings}");
    assert_eq!(stock.sql_in("new", "select has_function_privilege('public', 'secret()', 'execute')"), "f");
}

#[test]
fn stored_expressions_keep_the_operators_of_extensions_or_the_copy_fails() {
    let (stock, [old, new]) = stock_server("move-citext", "");
    let moving = Move { platform: Platform::shared(), source: &old, target: &new };
    stock.sql_in("old", &format!("{WITH_CITEXT}; {WITHOUT_PATH}"));
    moving.refuses(Step::Copy, r#"target: rule "_RETURN" on public.exact uses"#);
    stock.sql_in("old", "drop view exact");
    stock.sql("drop database new");
    stock.sql("create database new");
    moving.run(Step::Copy, "", FOLLOWS);
    assert_eq!(stock.sql_in("new", OF_CITEXT[0]), OF_CITEXT[1]);
}

#[test]
fn functions_in_indexes_and_generated_columns_have_a_search_path_until_the_switch() {
    let (stock, [old, new]) = stock_server("move-functions", "");
    let moving = Move { platform: Platform::shared(), source: &old, target: &new };
    stock.sql_in("old", WITH_FUNCTIONS);
    moving.run(Step::Copy, "", FOLLOWS);
    moving.run(Step::Switch, "", SWITCHED);
    assert_eq!(stock.sql_in("new", OF_FUNCTIONS[0]), OF_FUNCTIONS[1]);
}

#[test]
fn settings_that_would_change_stored_values_stop_the_copy() {
    let (stock, [old, new]) = stock_server("move-own-settings", "");
    let moving = Move { platform: Platform::shared(), source: &old, target: &new };
    stock.sql_in("old", &format!("{READS_SETTING}; create role web; alter role web set app.prefix = 'acme'"));
    moving.refuses(Step::Copy, "target: app.prefix = (not set)");
    stock.sql("alter database new set app.prefix = 'acme'; alter database new set array_nulls = off");
    moving.fails(Step::Copy, ACCEPT, "would store NULL in arrays as a text");
    stock.sql("alter database new reset array_nulls");
    moving.run(Step::Copy, "", FOLLOWS);
}

#[test]
fn settings_of_the_application_that_the_target_lacks_stop_the_copy_and_the_switch() {
    let (stock, [old, new]) = stock_server("move-tenant-settings", "");
    let moving = Move { platform: Platform::shared(), source: &old, target: &new };
    stock.sql_in("old", "create table t(id int primary key, tenant text default current_setting('App.Tenant', true))");
    stock.sql("create role web; alter role web in database old set app.zone = 'eu'; alter database old set app.vat = 19");
    stock.sql("alter database old set auto_explain.log_min_duration = 5; alter database new set app.tenant = 1");
    let said = String::from_utf8(moving.try_with(Step::Copy, "").stderr).unwrap();
    for line in ["source: app.zone of role web = eu", "source: app.vat = 19", "source: app.tenant = (not set)"] {
        assert!(said.contains(line), "{said}");
    }
    stock.sql("alter role web in database new set app.zone = 'eu'; alter database new set app.vat = 19");
    stock.sql("alter database new reset app.tenant");
    moving.run(Step::Copy, "", FOLLOWS);
    stock.sql("alter database old set app.vat = 7");
    moving.refuses(Step::Switch, "settings or definitions on the source have changed");
    stock.sql("alter database old set app.vat = 19");
    moving.run(Step::Switch, "", SWITCHED);
}
