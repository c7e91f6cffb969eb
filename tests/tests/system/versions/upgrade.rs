//! Follows the manual's upgrade from the oldest version to the newest, by running its commands.

use super::{NEWEST, ironpage, up, version_of, with_versions};
use ironpage_tests::postgres::{self, MAJORS};
use ironpage_tests::stock::{amcheck, must, postgres_user};
use ironpage_tests::{Cluster, Stock};
use std::path::Path;
use std::process::Command;

const MANUAL: &str = include_str!("../../../../docs/guides/postgres-versions.md");

/// Runs the manual's block of commands below `heading`, after the block that defines the function `upgrade`.
fn follow_manual(cluster: &Cluster, work: &Path, heading: &str) {
    let block = |heading: &str| {
        let below = MANUAL.split_once(heading).expect("the manual has this section").1;
        below.split_once("```sh\n").and_then(|(_, rest)| rest.split_once("```")).expect("it has commands").0
    };
    let mut script = [block("### The steps"), block(heading)].concat().replace("/var/tmp/upgrade", work.to_str().unwrap());
    script = script.replace("/usr/lib/ironpage", Cluster::program("ironpage").parent().unwrap().to_str().unwrap());
    for &major in postgres::available() {
        script = script.replace(&format!("/usr/lib/postgresql/{major}/bin"), postgres::bindir_of(major).to_str().unwrap());
    }
    let as_postgres = if postgres_user().is_some() { "runuser -u postgres --" } else { "" };
    let functions = format!("sudo() {{ shift 2; {as_postgres} \"$@\"; }}; ironpage() {{ \"$PROGRAM\" --dir \"$DIR\" \"$@\"; }}");
    let mut shell = Command::new("bash");
    shell.arg("-ec").arg(format!("{functions}\n{script}")).current_dir("/");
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
    // Debian's newest version may lack a fix that its oldest has, and then refuses these marks. The manual warns of that.
    if !std::fs::read(postgres::bindir_of(NEWEST).join("postgres")).unwrap().windows(9).any(|bytes| bytes == b"pg_attver") {
        cluster.sql("update pg_attribute set attoptions = null where attoptions is not null");
    }

    let mut writer = cluster.pgbench_start(&["-n", "-R", "20", "-T", "3600"]);
    follow_manual(&cluster, &work, "### Try it on a branch");
    assert!(writer.try_wait().unwrap().is_none(), "the old version stopped serving");
    assert_eq!([version_of(&cluster, "main"), version_of(&cluster, "trial")], [MAJORS[0], NEWEST]);
    assert_eq!(cluster.sql_on("trial", "select count(*) from pgbench_accounts"), "100000");
    writer.kill().and_then(|()| writer.wait()).unwrap();
    cluster.sql("select pg_terminate_backend(pid, 60000) from pg_stat_activity where application_name = 'pgbench'");

    let (before, address) = (cluster.sql(SUMS), cluster.process("postgres", "main").listen);
    follow_manual(&cluster, &work, "### Switch");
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
