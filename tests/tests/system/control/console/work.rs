//! A developer's work in the console: the editor, the table browser, queries, the log, graphs and the schema diff.

use super::*;
use ironpage_tests::{Project, eventually, wait_until};
use std::time::Duration;

const EDITOR: &str = "document.querySelector('.editor').shadowRoot";

/// Returns a browser on the overview of a new project's branch.
fn begin(name: &str, hands: Hands) -> (&'static Platform, Project, Browser) {
    let platform = Platform::shared();
    let organisation = platform.organisation(name);
    let project = platform.project_from(&json!({ "name": "shop", "organisation": name }));
    let mut browser = browser(platform, name, hands);
    join(&mut browser, &platform.invite(&organisation, &format!("ada@{name}.test"), "developer"));
    browser.open(&(origin(platform) + &project.branch_path[3..]));
    (platform, project, browser)
}

fn finish(platform: &Platform, browser: &Browser, problems: &[String]) {
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    check_stayed_at(browser, &[&origin(platform)]);
}

#[test]
fn the_editor_completes_explains_exports_and_keeps_its_text_and_history() {
    let (platform, project, mut browser) = begin("editor", Hands::Keyboard);
    platform.sql(&project.uri, "create table orders as select n as id, 'x' as remark from generate_series(1, 1000) n; analyze");
    browser.go("SQL");
    let part = |browser: &mut Browser, selector: &str| {
        text(&browser.eval(&format!("{EDITOR}.querySelector('{selector}')?.innerText ?? ''"))).to_string()
    };
    for (typed, offered) in [("select * from orde", "orders"), ("select * from orders where remar", "remark")] {
        wait_until(offered, MINUTE, || {
            // CodeMirror parses for 20 ms after a keystroke. If a busy machine needs longer, it offers only keywords until the next one.
            browser.fill("Statements", typed);
            (0..20).any(|_| {
                std::thread::sleep(Duration::from_millis(100));
                part(&mut browser, ".cm-tooltip-autocomplete").contains(offered)
            })
        });
    }
    browser.key("Escape", 27, 0);

    let tokens = "new Set([1, 2].map(() => new FormData(document.getElementById('editor')).get('once'))).size";
    assert_eq!(browser.eval(tokens), 2, "each run has a token of its own");
    run(&mut browser, r#"select '=1+1' as "a""b", null as n, -5 as m, e'x\r\n' as t"#);
    browser.eval("URL.createObjectURL = blob => (window.exported = blob, '#'); HTMLAnchorElement.prototype.click = () => {}");
    browser.press("Export as CSV");
    assert_eq!(browser.eval("exported.text()"), "\"a\"\"b\",\"n\",\"m\",\"t\"\r\n\"'=1+1\",,\"-5\",\"x\r\n\"\r\n");

    let mut explain = |sql: &str, button: &str| {
        browser.fill("Statements", sql);
        browser.key("Escape", 27, 0);
        browser.press(button);
        browser.wait_for("#results")
    };
    assert!(explain("select 1; delete from orders; commit", "Explain").contains("Select one statement"));
    assert!(explain("select count(*) from orders;", "Explain").contains("Seq Scan on orders"));
    let plan = explain("delete from orders a using orders b where a.id = b.id and b.id > 10", "Measure and roll back");
    assert!(plan.contains("Hash Join") && plan.contains("Rows Removed by Filter: 10"), "{plan}");
    assert_eq!(platform.sql(&project.uri, "select count(*) from orders"), "1000");
    let problems = browser.inspect();

    browser.fill("Statements", "select 'not run'");
    browser.go("Overview");
    browser.go("SQL");
    assert_eq!(part(&mut browser, ".cm-content"), "select 'not run'");
    browser.press("History");
    browser.press("select count(*) from orders;");
    assert_eq!(part(&mut browser, ".cm-content"), "select count(*) from orders;");

    platform.must("POST", &format!("{}/databases", project.branch_path), &json!({ "name": "other" }));
    browser.go("SQL");
    browser.press("Role and database");
    browser.choose("Database", "other");
    browser.go("Overview");
    browser.go("SQL");
    assert!(run(&mut browser, "select 'in ' || current_database()").contains("in other"));
    // This is what a sign-out in another tab does.
    browser.eval("localStorage.clear()");
    browser.fill("Statements", "select 'secret'");
    assert_eq!(browser.eval("localStorage.length"), 0);
    browser.go("SQL");
    browser.go("Sign out");
    assert_eq!(browser.eval("localStorage.length"), 0);
    finish(platform, &browser, &problems);
}

#[test]
fn a_text_from_the_history_or_after_back_runs_in_its_own_database() {
    let (platform, project, mut browser) = begin("editor-back", Hands::Mouse);
    platform.must("POST", &format!("{}/databases", project.branch_path), &json!({ "name": "other" }));
    let run_again = |browser: &mut Browser| {
        browser.press("Run");
        browser.wait_for("#results")
    };
    browser.go("SQL");
    browser.press("Role and database");
    browser.choose("Database", "app");
    assert!(run(&mut browser, "select 'first in ' || current_database()").contains("first in app"));
    browser.go("Overview");
    browser.go("SQL");
    browser.choose("Database", "other");
    assert!(run(&mut browser, "select 'second in ' || current_database()").contains("second in other"));
    (0..2).for_each(|_| browser.back());
    let said = run_again(&mut browser);
    assert!(said.contains("second in other"), "{said}");

    browser.press("History");
    browser.press("select 'first in ' || current_database()");
    assert!(run_again(&mut browser).contains("first in app"));
    assert!(run(&mut browser, &format!("select '{}'", "x".repeat(70_000))).contains("at most 64 KiB of SQL"));
    finish(platform, &browser, &[]);
}

#[test]
fn completion_quotes_keywords_and_doubles_quotes() {
    let (platform, project, mut browser) = begin("editor-quotes", Hands::Keyboard);
    platform.sql(&project.uri, r#"create table "order"("user" int); create schema "odd""s.x" create table t()"#);
    browser.go("SQL");
    for (typed, completed) in [
        ("table orde", r#"table "order""#),
        (r#"table "order" order by use"#, r#"table "order" order by "user""#),
        ("table odd", r#"table "odd""s.x""#),
        (r#"table "odd"#, r#"table "odd""s.x""#),
    ] {
        // CodeMirror ignores an Enter that comes right after its offers, and a busy machine may offer only keywords at first.
        wait_until(completed, MINUTE, || {
            browser.fill("Statements", typed);
            std::thread::sleep(Duration::from_secs(1));
            browser.key("Enter", 13, 0);
            browser.eval(&format!("{EDITOR}.querySelector('.cm-content').innerText")) == completed
        });
    }
}

#[test]
fn the_table_browser_does_not_edit_values_whose_line_breaks_a_browser_would_alter() {
    let (platform, project, mut browser) = begin("line-breaks", Hands::Mouse);
    let values = r"1 as id, e'a\nb' as lf, e'a\r\nb' as crlf, e'a\nb\r\nc' as mixed, e'a\rb' as cr";
    platform.sql(&project.uri, &format!("create table breaks as select {values}; alter table breaks add primary key (id)"));
    browser.go("Tables");
    browser.go("breaks");
    let link = browser.eval("document.querySelector('tbody a').href");
    browser.open(text(&link));
    browser.shows("the browser would alter its line breaks");
    browser.eval("document.querySelectorAll('textarea').forEach(it => it.value += '0')");
    browser.go("Save the row");
    let row = platform.sql(&project.uri, "select to_json(array[lf, crlf, mixed, cr]) from breaks");
    assert_eq!(row, r#"["a\nb0","a\r\nb0","a\nb\r\nc","a\rb"]"#);
}

#[test]
fn the_table_browser_filters_sorts_and_changes_only_what_was_edited() {
    let (platform, project, mut browser) = begin("browser", Hands::Mouse);
    let table = r#""o'r"" <b>""#;
    let sql = |statement: &str| platform.sql(&project.uri, &statement.replace("TABLE", table));
    sql(r"create table TABLE(id int primary key generated always as identity, item text, note text default 'new', raw text);
        insert into TABLE(item, note, raw) select 'item ' || n, null, e'\na\r\nb' from generate_series(1, 150) n");
    browser.go("Tables");
    browser.go("o'r\" <b>");
    browser.go("Next page");
    browser.shows("101 to 150");
    browser.choose("Column of filter 1", "id");
    browser.choose("Test of filter 1", "<");
    browser.fill("Value of filter 1", "1'; drop");
    browser.go("Filter");
    browser.shows("invalid input syntax for type integer");
    browser.fill("Value of filter 1", "11");
    browser.go("Filter");
    (0..2).for_each(|_| browser.go("id"));
    assert!(browser.text("tbody").contains("item 10") && browser.text("tbody tr").contains("item 10"));
    let mut problems = browser.inspect();

    browser.go("Edit row 7");
    problems.extend(browser.inspect());
    browser.fill("note", "it's \\ set");
    browser.press("NULL in item");
    browser.go("Save the row");
    browser.shows("1 to 10");
    assert_eq!(sql(r"select item is null, note, raw = e'\na\r\nb' from TABLE where id = 7"), r"t|it's \ set|t");

    browser.go("Edit row 7");
    sql("update TABLE set note = 'theirs' where id = 7");
    browser.fill("note", "mine");
    for _ in 0..2 {
        browser.go("Save the row");
        browser.shows("changed or deleted the row meanwhile");
    }
    browser.go("Back to the table");
    browser.go("Edit row 8");
    browser.go("Delete the row");
    browser.shows("tick the box");
    browser.press("Yes, delete it");
    browser.go("Delete the row");
    browser.go("Add a row");
    browser.fill("item", "added");
    browser.go("Save the row");
    assert_eq!(
        sql("select string_agg(note, ',' order by id), count(*), count(*) filter (where id = 8) from TABLE"),
        "theirs,new|150|0"
    );
    finish(platform, &browser, &problems);
}

#[test]
fn the_table_browser_shows_each_row_once_and_edits_the_chosen_one_whatever_the_keys_and_settings() {
    let (platform, project, mut browser) = begin("odd-tables", Hands::Mouse);
    let sql = |statement: &str| platform.sql(&project.uri, statement);
    sql(
        r"create type pair as (a int, b text); create table keys(f float8, at timestamptz, p pair, note text, primary key (f, at, p));
        insert into keys select f, now(), (1, 'x')::pair, e'a\r\nb' from unnest(array[0.3, 0.1::float8 + 0.2::float8]) f;
        create table ties as select n % 2 as parity, n as t from generate_series(1, 350) n;
        create rule nothing as on insert to keys do instead nothing;
        alter database app set extra_float_digits = 0; alter database app set datestyle = 'SQL, DMY';
        alter database app set timezone = 'Asia/Kolkata'",
    );
    browser.go("Tables");
    browser.go("keys");
    let link = browser.eval("document.querySelector('tbody tr:last-child a').href");
    browser.open(text(&link));
    browser.eval(r"document.querySelector('.field:nth-of-type(4) textarea').value = 'c\nd'");
    browser.go("Save the row");
    assert_eq!(sql("select json_agg(note order by f) from keys"), r#"["a\r\nb", "c\r\nd"]"#);

    browser.go("Tables");
    browser.go("ties");
    browser.go("parity");
    let mut rows = std::collections::BTreeSet::new();
    for page in 1..=4 {
        let shown = browser.eval("[...document.querySelectorAll('tbody tr')].map(it => it.innerText)");
        rows.extend(shown.as_array().unwrap().iter().map(Value::to_string));
        browser.go(if page < 4 { "Next page" } else { "Tables" });
    }
    assert_eq!(rows.len(), 350);
    browser.go("keys");
    browser.go("Add a row");
    browser.go("Save the row");
    browser.shows("counts no new row");
}

#[test]
fn a_form_from_before_a_restore_leaves_another_row_with_its_key_and_its_transaction_id_alone() {
    let (platform, project, mut browser) = begin("old-form", Hands::Mouse);
    let sql = |statement: &str| platform.sql(&project.uri, statement);
    sql("create table orders(id int primary key, t text)");
    let restore = json!({ "at_lsn": sql("select pg_current_wal_lsn()") });
    // Background work may take transaction ids, so both rows get one that is far enough ahead.
    let id = sql("select txid_current() + 100");
    let insert = |who: &str| {
        let skip = format!(
            "do $$ begin while txid_current() < {id} loop commit; end loop; insert into orders values (1, '{who}'); end $$"
        );
        sql(&skip);
        sql("select xmin from orders")
    };
    let first = insert("test");
    for link in ["Tables", "orders", "Edit row 1"] {
        browser.go(link);
    }
    platform.must("POST", &format!("{}/restore", project.branch_path), &restore);
    assert_eq!(insert("real"), first);
    browser.press("Yes, delete it");
    browser.go("Delete the row");
    browser.shows("changed or deleted the row meanwhile");
    assert_eq!(sql("select t from orders"), "real");
}

#[test]
fn it_shows_queries_the_log_graphs_and_the_difference_of_schemas() {
    let (platform, project, mut browser) = begin("activity", Hands::Mouse);
    platform.sql(&project.uri, "create table orders as select generate_series(1, 100000) id");
    let mut problems = Vec::new();
    std::thread::scope(|scope| {
        let sleeper = scope.spawn(|| platform.try_sql(&project.uri, "select pg_sleep(200) as \"<x-evil>\""));
        let pid =
            || platform.sql(&project.uri, "select pid from pg_stat_activity where wait_event = 'PgSleep'").parse::<u32>().ok();
        let pid = eventually("the query runs", MINUTE, pid);
        // The second sample has the blocks that were read since the first.
        wait_until("there are samples", 3 * MINUTE, || {
            platform.sql(&project.uri, "select count(*), pg_sleep(1) from orders");
            let samples = platform.get(&format!("{}/samples", project.endpoint_path()))["samples"].clone();
            samples.as_array().unwrap().iter().any(|it| {
                let has_load =
                    it["cpu"].as_f64() > Some(0.0) && it["cpu"].as_f64() < Some(2.0) && it["connections"].as_u64() > Some(0);
                has_load
                    && (8 << 20..512 << 20).contains(&it["memory_bytes"].as_u64().unwrap())
                    && it["blocks_hit"].as_u64() > Some(400)
            })
        });
        browser.go("Queries");
        browser.shows("select pg_sleep(200) as \"<x-evil>\"");
        browser.shows("select count(*), pg_sleep($1) from orders");
        problems.extend(browser.inspect());
        browser.go(&format!("Cancel the query of {pid}"));
        assert!(sleeper.join().unwrap().unwrap_err().contains("canceling statement"));
    });
    assert_eq!(
        platform.sql(
            &super::super::proxy::in_database(&project.uri, "postgres"),
            "select count(*) from pg_extension where extname ~ 'stat'"
        ),
        "0"
    );

    platform.suspend(&project);
    browser.go("Metrics");
    assert_eq!(browser.eval("[...document.querySelectorAll('figure')].slice(0, 4).every(it => it.querySelector('rect'))"), true);
    problems.extend(browser.inspect());
    browser.go("Queries");
    browser.go("Log");
    assert!(!browser.text(".lines").contains("ready after"));
    problems.extend(browser.inspect());
    browser.fill("Message contains", "CANCELING");
    browser.go("Show the log");
    assert!(browser.text(".lines .removed").contains("STATEMENT:  select pg_sleep(200)"), "{}", browser.text(".lines"));
    assert_eq!(super::super::state(platform, &project), "suspended");

    let branch = platform.branch(&project, &json!({ "name": "dev" }));
    platform.sql(&branch.uri, "alter table orders add note text");
    browser.open(&format!("{}{}/schema", origin(platform), &branch.branch_path[3..]));
    browser.go("Compare the schemas");
    browser.shows("+    note text");
    problems.extend(browser.inspect());
    finish(platform, &browser, &problems);
}

#[test]
fn its_pages_stay_usable_with_200_branches_and_2000_tables() {
    let (platform, project, mut browser) = begin("many", Hands::Mouse);
    let tables = "do $$ begin for n in 1..2000 loop \
        execute format('create table t%s(id int, amount_%1$s int)', n); if n % 100 = 0 then commit; end if; end loop; end $$";
    platform.sql(&project.uri, tables);
    for number in 1..200 {
        let parent = if number % 10 > 1 { format!("pr-{}", number / 10 * 10 + 1) } else { "main".into() };
        let request = json!({ "name": format!("pr-{number}"), "parent": parent, "keep_passwords": true, "no_endpoint": true });
        platform.must("POST", &format!("{}/branches", project.path), &request);
    }
    let mut problems = Vec::new();
    let mut visit = |browser: &mut Browser, label: &str| {
        let began = std::time::Instant::now();
        browser.go(label);
        println!("{label}: {:.1?}", began.elapsed());
        assert!(
            began.elapsed() < Duration::from_secs(20) && browser.text(".problem").is_empty(),
            "{label}: {}",
            browser.text("body")
        );
        problems.extend(browser.inspect());
    };
    visit(&mut browser, "Tables");
    browser.fill("Name contains", "T199");
    browser.go("Find tables");
    browser.shows("1 to 11");
    visit(&mut browser, "Schema diff");
    browser.go("Compare the schemas");
    browser.shows("The schemas are equal");
    browser.go("SQL");
    browser.fill("Statements", "table t1999 order by amount_19");
    wait_until("a column is offered", MINUTE, || browser.eval(&format!("{EDITOR}.textContent.includes('amount_1999')")) == true);

    visit(&mut browser, "shop");
    browser.fill("Name contains", "PR-19");
    browser.choose("Sort by", "newest");
    browser.go("Find branches");
    assert!(browser.text(".tree li").starts_with("pr-199") && browser.text("main").contains("11 of 200"));
    visit(&mut browser, "Usage");
    browser.choose("Sort by", "wal");
    browser.go("Find branches");
    assert!(browser.text("tbody tr").contains("main"));
    finish(platform, &browser, &problems);
    platform.must("DELETE", &format!("{}?purge=true", project.path), &Value::Null);
}
