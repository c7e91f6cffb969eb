//! Follows the manual's upgrade from the oldest version to the newest, by running its commands.

use super::{NEWEST, ironpage, up, version_of, with_versions};
use ironpage_tests::postgres::{self, MAJORS};
use ironpage_tests::stock::{amcheck, must, postgres_user};
use ironpage_tests::{Cluster, Stock};
use std::path::Path;
use std::process::Command;

const MANUAL: &str = include_str!("../../../../docs/guides/postgres-versions.md");

/// Runs the manual's block of commands below `heading`, after the block that defines the function `upgrade`.
fn follow_manual(cluster: &Cluster, work: &Path, heading: &str, project: &str) {
    let block = |heading: &str| {
        let below = MANUAL.split_once(heading).expect("the manual has this section").1;
        below.split_once("```sh\n").and_then(|(_, rest)| rest.split_once("```")).expect("it has commands").0
    };
    let mut script = [block("### The steps"), block(heading)].concat().replace("/var/tmp/upgrade", work.to_str().unwrap());
    script = script.replace("/usr/lib/ironpage", Cluster::program("ironpage").parent().unwrap().to_str().unwrap());
    assert!(script.contains(&format!("from={} to={NEWEST}", MAJORS[0])));
    for (name, major) in [("from", MAJORS[0]), ("to", NEWEST)] {
        script = script.replace(&format!("/usr/lib/postgresql/${name}/bin"), postgres::bindir_of(major).to_str().unwrap());
    }
    let as_postgres = if postgres_user().is_some() { "runuser -u postgres --" } else { "" };
    let functions = format!("sudo() {{ shift 2; {as_postgres} \"$@\"; }}; ironpage() {{ \"$PROGRAM\" --dir \"$DIR\" \"$@\"; }}");
    let mut shell = Command::new("bash");
    shell.arg("-ec").arg(format!("{functions}\n{script}")).current_dir("/").env("PROJECT", project);
    must(with_versions(&mut shell, postgres::available()).env("PROGRAM", Cluster::program("ironpage")).env("DIR", &cluster.dir));
}

/// Runs CREATE EXTENSION ironpage on the oldest version, with the scripts of this checkout.
fn create_extension(cluster: &Cluster, work: &Path) {
    let shared = must(Command::new(postgres::bindir_of(MAJORS[0]).join("pg_config")).arg("--sharedir"));
    let dir = work.join(shared.trim_start_matches('/')).join("extension");
    std::fs::create_dir_all(&dir).unwrap();
    for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../compute-ext")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|end| end == "sql" || end == "control") {
            std::fs::copy(&path, dir.join(path.file_name().unwrap())).unwrap();
        }
    }
    // Debian's servers have this setting.
    cluster.sql(&format!("set extension_destdir = '{}'; create extension ironpage", work.display()));
}

/// Debian's newest version may lack a fix that its oldest has, and then refuses these marks. The manual warns of that.
fn remove_unknown_marks(cluster: &Cluster) {
    if !std::fs::read(postgres::bindir_of(NEWEST).join("postgres")).unwrap().windows(9).any(|bytes| bytes == b"pg_attver") {
        cluster.sql("update pg_attribute set attoptions = null where attoptions is not null");
    }
}

#[test]
fn the_manuals_upgrade_is_tried_on_a_branch_and_then_keeps_every_row() {
    const SUMS: &str =
        "select sum(abalance), (select count(*) from pgbench_history), current_setting('datestyle') from pgbench_accounts";
    let (cluster, work) = (Cluster::prepare("upgrade"), Stock::scratch("upgrade"));
    up(&cluster, &format!("--postgres {}", MAJORS[0]));
    cluster.pgbench(&["-i", "-q"]);
    cluster.sql("create extension amcheck; create role app login password 'secret'");
    create_extension(&cluster, &work);
    cluster.sql("alter system set datestyle = 'German, DMY'");
    cluster.sql("select pg_reload_conf()");
    remove_unknown_marks(&cluster);

    let mut writer = cluster.pgbench_start(&["-n", "-R", "20", "-T", "3600"]);
    follow_manual(&cluster, &work, "### Try it on a branch", "");
    assert!(writer.try_wait().unwrap().is_none(), "the old version stopped serving");
    assert_eq!([version_of(&cluster, "main"), version_of(&cluster, "trial")], [MAJORS[0], NEWEST]);
    assert_eq!(cluster.sql_on("trial", "select count(*) from pgbench_accounts"), "100000");
    writer.kill().and_then(|()| writer.wait()).unwrap();
    cluster.sql("select pg_terminate_backend(pid, 60000) from pg_stat_activity where application_name = 'pgbench'");

    let (before, address) = (cluster.sql(SUMS), cluster.process("postgres", "main").listen);
    follow_manual(&cluster, &work, "### Switch", "");
    assert_eq!((version_of(&cluster, "main"), cluster.sql(SUMS)), (NEWEST, before.clone()));
    assert_eq!(cluster.process("postgres", "main").listen, address);
    assert_eq!(cluster.sql("select rolpassword is not null from pg_authid where rolname = 'app'"), "t");
    assert_eq!(cluster.sql("select term > 0 from pg_stat_ironpage"), "t");
    cluster.pgbench(&["-n", "-t", "100"]);
    let mut check = Command::new(postgres::bindir_of(NEWEST).join("pg_amcheck"));
    check.args(cluster.client("psql", "main").get_args());
    amcheck(check);

    assert!(ironpage(&cluster, "tenant create later").contains(&format!("Postgres {NEWEST}")));

    // The way back.
    assert!(cluster.must_fail(1, &["endpoint", "move", "main", "before-upgrade"]).contains("endpoint stop main"));
    ironpage(&cluster, "endpoint stop main");
    assert!(cluster.must_fail(1, &["endpoint", "move", "main", "nowhere"]).contains("nowhere"));
    ironpage(&cluster, "endpoint move main before-upgrade");
    ironpage(&cluster, "endpoint start main");
    assert_eq!((version_of(&cluster, "main"), cluster.sql(SUMS)), (MAJORS[0], before));
    std::fs::remove_dir_all(work).unwrap();
}

#[test]
fn an_upgraded_project_keeps_its_event_triggers_its_renamed_database_and_its_protection() {
    let (cluster, work) = (Cluster::prepare("upgrade-project"), Stock::scratch("upgrade-project"));
    up(&cluster, &format!("--control --postgres {}", MAJORS[0]));
    // The import renames this database, which keeps the oid that initdb gives to the database postgres.
    cluster.sql("create table log as select 'old' tag");
    remove_unknown_marks(&cluster);
    let export = work.join("export");
    ironpage(&cluster, &format!("export main {}", export.display()));
    ironpage(&cluster, &format!("import {} --project shop", export.display()));
    let sql = |sql: &str| cluster.must(&["--project", "shop", "psql", "--", "-XAtq", "-v", "ON_ERROR_STOP=1", "-c", sql]);
    // A grant inside another command has the role of owners as its grantor, like those of earlier releases.
    sql("create schema private; create extension pg_stat_statements schema private; \
        create schema other grant execute on function private.pg_stat_statements_reset to pg_monitor");
    sql("create function note() returns event_trigger language plpgsql as 'begin insert into public.log values (tg_tag); end'; \
        create event trigger noted on ddl_command_end execute function note(); create publication everything for all tables");
    sql("revoke execute on function pg_sleep(float8) from public, app");
    ironpage(&cluster, "--project shop branch set main --protect");
    ironpage(&cluster, "--project shop mask set log tag --with hash");
    ironpage(&cluster, "--project shop endpoint set main --allow 127.0.0.0/8");
    sql("create role admin login password 'adminadminadmin' in role ironpage_owner");
    let mut rename = Command::new(Cluster::program("ironpage"));
    rename.arg("--dir").arg(&cluster.dir).args(["--project", "shop", "psql", "--role", "admin", "--", "-Xw", "-c"]);
    must(rename.arg("alter role app rename to boss").env("PGPASSWORD", "adminadminadmin"));

    let branches = cluster.json(&["--project", "shop", "branch", "list"]);
    follow_manual(&cluster, &work, "### In a project", branches[0]["project_id"].as_str().unwrap());
    let present = "create view v as select; select current_setting('server_version_num')::int / 10000, evtowner::regrole, \
        (select string_agg(tag, ',') from log) from pg_event_trigger";
    assert_eq!(sql(present).trim(), format!("{NEWEST}|boss|old,CREATE PUBLICATION,REVOKE,CREATE VIEW"));
    assert_eq!(
        sql("select has_function_privilege('pg_sleep(float8)', 'execute'), current_user, to_regrole('app')").trim(),
        "f|boss|"
    );
    assert_eq!(cluster.json(&["--project", "shop", "branch", "list"])[1]["protected"], true);
    assert!(cluster.must(&["--project", "shop", "mask", "list", "--branch", "upgraded"]).contains("public.log.tag"));
    assert_eq!(
        cluster.json(&["--project", "shop", "endpoint", "list"])[1]["settings"]["allowed_ips"],
        serde_json::json!(["127.0.0.0/8"])
    );
    std::fs::remove_dir_all(work).unwrap();
}
