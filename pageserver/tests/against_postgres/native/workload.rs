//! The workloads of these tests' scratch clusters.

use crate::scratch::{Scratch, bindir, pg_config, run};
use crate::workload;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The workload of all lockstep tests, and rare records.
pub fn everything(scratch: &Scratch) {
    workload::everything_but_the_end(scratch);
    let script = include_str!("native.sql").replace("@MAPS@", include_str!("maps.sql"));
    scratch.sql("postgres", &script.replace("@DIR@", &scratch.dir.display().to_string()));
    for (compression, transactions) in [("pglz", "60"), ("zstd", "60"), ("off", "300")] {
        // With full_page_writes, each page is logged as an image at its first change after a checkpoint.
        scratch.sql("postgres", &format!("ALTER SYSTEM SET wal_compression = {compression}"));
        scratch.sql("postgres", "SELECT pg_reload_conf(); CHECKPOINT; SELECT pg_sleep(0.2)");
        let upsert = scratch.dir.join("upsert.sql");
        std::fs::write(&upsert, include_str!("upsert.sql")).unwrap();
        run(scratch.client("pgbench").args(["-n", "-c", "8", "-j", "2", "-t", transactions, "-f"]).arg(&upsert).arg("postgres"));
        run(scratch.client("pgbench").args(["-n", "-c", "4", "-j", "2", "-t", transactions, "postgres"]));
        // These scans change only hint bits, which logs images of pages if the cluster has checksums.
        scratch.sql("postgres", "SELECT count(*) FROM pgbench_history; SELECT count(*) FROM locked");
    }
    workload::end(scratch);
}

/// Uses few rows, because each record contains its pages.
pub fn little_of_everything(scratch: &Scratch) {
    scratch.sql("postgres", include_str!("consistency.sql"));
    scratch.sql("postgres", include_str!("maps.sql"));
    let upsert = scratch.dir.join("upsert.sql");
    std::fs::write(&upsert, include_str!("upsert.sql")).unwrap();
    run(scratch.client("pgbench").args(["-n", "-c", "4", "-j", "2", "-t", "60", "-f"]).arg(&upsert).arg("postgres"));
    scratch.sql("postgres", "VACUUM (FREEZE)");
}

/// Moves rows between heap pages whose bits are on different pages of the visibility map. That takes a table of 256 MiB.
pub fn across_map_pages(scratch: &Scratch) {
    scratch.sql(
        "postgres",
        "CREATE TABLE wide (id int, pad text) WITH (fillfactor = 10, autovacuum_enabled = off);
         ALTER TABLE wide ALTER COLUMN pad SET STORAGE PLAIN;
         INSERT INTO wide SELECT g, repeat('w', 500) FROM generate_series(0, 32799) g;
         DELETE FROM wide WHERE id BETWEEN 32700 AND 32790;
         VACUUM (FREEZE) wide;
         UPDATE wide SET pad = repeat('x', 7800) WHERE id < 10;
         DELETE FROM wide WHERE id BETWEEN 100 AND 110;
         CHECKPOINT;
         VACUUM (FREEZE) wide;
         UPDATE wide SET pad = repeat('y', 7800) WHERE id BETWEEN 20 AND 60 OR id BETWEEN 32672 AND 32699;",
    );
}

/// Runs Postgres's own regression tests (src/test/regress), with the pg_regress of the server's package. All of them must run,
/// but up to one in ten may print something else than expected.
pub fn regression_suite(scratch: &Scratch) {
    let source = std::env::var_os("PG_REGRESS_DIR").map(PathBuf::from);
    let source = source.expect("PG_REGRESS_DIR is src/test/regress of Postgres's sources; ./dev fidelity sets it");
    let pgxs = PathBuf::from(pg_config("--pgxs"));
    let pg_regress = pgxs.ancestors().nth(2).unwrap().join("test/regress/pg_regress");
    run(Command::new("cc")
        .args(["-O1", "-shared", "-fPIC", "-I", &pg_config("--includedir-server"), "-o"])
        .arg(scratch.dir.join("regress.so"))
        .arg(source.join("regress.c")));
    let schedule = source.join("parallel_schedule");
    let output = scratch
        .program(&pg_regress)
        .args(["--user", "postgres", "--dbname", "regression", "--max-connections", "10", "--host"])
        .arg(&scratch.dir)
        .arg("--bindir")
        .arg(bindir())
        .arg("--dlpath")
        .arg(&scratch.dir)
        .arg("--inputdir")
        .arg(&source)
        .arg("--outputdir")
        .arg(&scratch.dir)
        .arg("--schedule")
        .arg(&schedule)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    // Newer versions print the Test Anything Protocol.
    let ended = |old: &str, new: &str| text.lines().filter(|line| line.contains(old) || line.starts_with(new)).count();
    let (passed, failed) = (ended("... ok ", "ok "), ended("... FAILED ", "not ok "));
    eprintln!("regression tests: {passed} passed, {failed} printed something else");
    let scheduled = tests_in(&schedule);
    assert!(passed + failed >= scheduled && passed * 10 >= scheduled * 9, "{passed} and {failed} of {scheduled}: {text}");
}

/// Number of tests that a schedule names.
fn tests_in(schedule: &Path) -> usize {
    let text = std::fs::read_to_string(schedule).unwrap();
    text.lines().filter_map(|line| line.strip_prefix("test:")).map(|tests| tests.split_whitespace().count()).sum()
}
