//! The suites of contrib/test_decoding must give the same results on an endpoint as on a stock server. `./dev fidelity regression`
//! provides their sources.

use super::LOGICAL;
use crate::regression::driver;
use ironpage_tests::{Cluster, Stock, postgres};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// contrib/test_decoding/logical.conf, without the number of slots, which is fixed on an endpoint.
const SETTINGS: [(&str, &str); 3] = [LOGICAL, ("logical_decoding_work_mem", "64kB"), ("autovacuum_naptime", "1d")];

#[test]
#[ignore = "needs the sources of Postgres: ./dev fidelity regression"]
fn test_decoding_gives_the_results_of_a_stock_server() {
    compare("decoding", &[], &[]);
}

#[test]
#[ignore = "needs the sources of Postgres: ./dev fidelity regression"]
fn so_it_does_on_an_endpoint_that_evicts_everything() {
    let ours = [("ironpage.paranoid", "on"), ("ironpage.cache_size", "1MB")];
    let cluster = compare("decoding-evicting", &[("shared_buffers", "2MB")], &ours);
    let [compared, differing] = ["compared", "differing"].map(|name| cluster.counter(name));
    assert!(compared > 0 && differing == 0, "{differing} of {compared} pages differ");
}

fn compare(name: &str, both: &[(&str, &str)], ours: &[(&str, &str)]) -> Cluster {
    let regress = PathBuf::from(std::env::var_os("PG_REGRESS_DIR").expect("PG_REGRESS_DIR names src/test/regress"));
    let (sources, dir) = (regress.join("../../../contrib/test_decoding"), Stock::scratch(name));
    let stock = Stock::init(&dir.join("data"), &[]);
    let of_endpoint = [("fsync", "off"), ("max_prepared_transactions", "64"), ("max_replication_slots", "64")];
    let lines = [&SETTINGS, both, &of_endpoint].concat().into_iter().map(|(name, value)| format!("{name} = '{value}'\n"));
    fs::write(stock.dir.join("postgresql.auto.conf"), String::from_iter(lines)).unwrap();
    stock.start();
    // The tests list all slots, and an endpoint has this one.
    stock.sql("select pg_create_physical_replication_slot('ironpage', true)");
    let expected = run(&sources, &dir.join("stock"), &stock.client("psql"));
    drop(stock);

    let cluster = Cluster::up(name);
    cluster.set_and_restart(&[&SETTINGS, both, ours].concat());
    let found = run(&sources, &dir.join("endpoint"), &cluster.client("psql", "main"));
    let different = Vec::from_iter(expected.keys().filter(|test| expected.get(*test) != found.get(*test)));
    println!("Postgres {}: {} tests of test_decoding, {} differ", postgres::major(), found.len(), different.len());
    assert!(expected.len() > 25 && different.is_empty(), "{different:?} differ: see {}", dir.display());
    fs::remove_dir_all(dir).unwrap();
    cluster
}

/// Runs both suites of the Makefile. Returns the output of each test.
fn run(sources: &Path, output: &Path, client: &Command) -> BTreeMap<String, String> {
    let makefile = fs::read_to_string(sources.join("Makefile")).unwrap().replace("\\\n", " ");
    // The Makefile of Postgres 17 names this test through a variable.
    let makefile = makefile.replace("$(SLOT_CREATION_TST)", "slot_creation_error");
    for (variable, program) in [("REGRESS = ", "regress/pg_regress"), ("ISOLATION = ", "isolation/pg_isolation_regress")] {
        let tests = makefile.lines().find_map(|line| line.strip_prefix(variable)).unwrap();
        let mut command = driver(program, client);
        command.arg("--inputdir").arg(sources).arg("--outputdir").arg(output).args(tests.split_whitespace());
        let ended = command.output().unwrap();
        // 1 means that some tests failed.
        assert!(matches!(ended.status.code(), Some(0 | 1)), "{ended:?}");
    }
    let results = fs::read_dir(output.join("results")).unwrap().map(|entry| entry.unwrap().path());
    results
        .map(|path| (path.file_name().unwrap().display().to_string(), without_own_slot(&fs::read_to_string(path).unwrap())))
        .collect()
}

/// Leaves out the row of slot `ironpage`, and its record in expanded form. Only an endpoint uses that slot.
fn without_own_slot(output: &str) -> String {
    let mut is_in_record = false;
    let is_kept = |line: &&str| {
        is_in_record = line.ends_with("| ironpage") || is_in_record && !line.is_empty();
        !is_in_record && !line.starts_with(" ironpage ") && !line.starts_with("-[ RECORD")
    };
    Vec::from_iter(output.lines().filter(is_kept)).join("\n")
}
