//! Postgres's core regression suite must give the same results on an endpoint as on a stock server. `./dev fidelity regression`
//! provides its sources.

use crate::replicas;
use ironpage_tests::stock::{dump, must, tool};
use ironpage_tests::{Cluster, Stock, postgres};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The one line that an endpoint answers differently on purpose, and a stock server's. Two branches must not share a directory, so
/// an endpoint ignores the location of a tablespace.
const INTENDED: (&str, &str) = (
    "NOTICE:  tablespace \"regress_badspace\" is kept inside the endpoint, not in \"/no/such/location\"",
    "ERROR:  directory \"/no/such/location\" does not exist",
);

#[test]
#[ignore = "needs the sources of Postgres: ./dev fidelity regression"]
fn an_endpoint_gives_the_results_of_a_stock_server() {
    compare("regression", &[], &[]);
}

#[test]
#[ignore = "needs the sources of Postgres: ./dev fidelity regression"]
fn so_does_an_endpoint_that_evicts_everything() {
    let ours = [("ironpage.paranoid", "on"), ("ironpage.cache_size", "1MB")];
    // With so few buffers, scans would start wherever the last one was, and return their rows in any order.
    let cluster = compare("regression-evicting", &[("shared_buffers", "2MB"), ("synchronize_seqscans", "off")], &ours);
    let [compared, differing] = ["compared", "differing"].map(|name| cluster.counter(name));
    println!("Postgres {}: {compared} pages compared with the pageserver's, {differing} differ", postgres::major());
    assert!(compared > 0 && differing == 0);
}

#[test]
#[ignore = "needs the sources of Postgres: ./dev fidelity regression"]
fn it_leaves_the_same_dump_on_a_replica_that_evicts_everything() {
    let sources = PathBuf::from(std::env::var_os("PG_REGRESS_DIR").expect("PG_REGRESS_DIR names src/test/regress"));
    let (dir, cluster) = (Stock::scratch("regression-replica"), Cluster::up("regression-replica"));
    build_library(&sources, &dir);
    replicas::start_with(&cluster, &replicas::EVICTING);
    assert!(run_suite(&sources, &dir, "endpoint", &cluster.client("psql", "main")).len() > 200);
    // WAL has each sequence some values ahead of the primary's page. src/test/recovery/t/027_stream_regress.pl does this too.
    cluster.try_sql_in("regression", "select setval(seqrelid, nextval(seqrelid)) from pg_sequence").unwrap();
    cluster.counter("hits");
    replicas::catch_up(&cluster);
    let [primary, replica] = ["main", "r"].map(|endpoint| {
        let mut command = cluster.client("pg_dumpall", endpoint);
        command.arg("--no-unlogged-table-data");
        dump(command)
    });
    let first = primary.lines().zip(replica.lines()).find(|(primary, replica)| primary != replica);
    assert!(primary == replica, "the dumps differ, first in {first:?}");
    let [skipped, compared, differing] =
        ["skipped_records", "compared", "differing"].map(|name| replicas::counter(&cluster, name));
    println!("Postgres {}: a replica has skipped {skipped} records, and compared {compared} pages", postgres::major());
    let log = replicas::log(&cluster);
    assert!(compared > 0 && differing == 0 && !log.contains("starting it again"), "{log}");
    fs::remove_dir_all(dir).unwrap();
}

/// Runs the suite on both servers with the settings `both`. The endpoint also gets `ours`.
fn compare(name: &str, both: &[(&str, &str)], ours: &[(&str, &str)]) -> Cluster {
    let sources = PathBuf::from(std::env::var_os("PG_REGRESS_DIR").expect("PG_REGRESS_DIR names src/test/regress"));
    let dir = Stock::scratch(name);
    build_library(&sources, &dir);

    let stock = Stock::init(&dir.join("data"), &[]);
    // An endpoint has these two settings as well.
    let settings = [both, &[("fsync", "off"), ("max_prepared_transactions", "64")]].concat();
    let lines: String = settings.iter().map(|(name, value)| format!("{name} = '{value}'\n")).collect();
    fs::write(stock.dir.join("postgresql.auto.conf"), lines).unwrap();
    stock.start();
    let expected = run_suite(&sources, &dir, "stock", &stock.client("psql"));
    drop(stock);

    let cluster = Cluster::up(name);
    cluster.set_and_restart(&[both, ours].concat());
    let found = run_suite(&sources, &dir, "endpoint", &cluster.client("psql", "main"));

    assert!(expected.len() > 200 && found.len() == expected.len(), "{} and {} tests ran", expected.len(), found.len());
    let failing = expected.values().flatten().count();
    // The sources may be of an earlier minor release than the server. The outputs of such tests are still compared with each other.
    assert!(failing < 10, "{failing} tests fail on the stock server: see {}/stock", dir.display());
    let different: Vec<_> = expected.keys().filter(|test| expected[*test] != found[*test]).collect();
    println!(
        "Postgres {}: {} tests, {failing} fail on a stock server too, {} differ",
        postgres::major(),
        found.len(),
        different.len()
    );
    assert!(different.is_empty(), "{different:?} differ: see {}/endpoint/regression.diffs", dir.display());
    fs::remove_dir_all(dir).unwrap();
    cluster
}

/// The suite's own functions in C. Older suites also expect two modules of contrib beside them.
fn build_library(sources: &Path, dir: &Path) {
    let include = must(tool("pg_config").arg("--includedir-server"));
    let flags = ["-shared", "-fPIC", "-O1", "-fwrapv", "-fno-strict-aliasing", "-D_GNU_SOURCE", "-I", &include, "-o"];
    must(Command::new("cc").args(flags).arg(dir.join("regress.so")).arg(sources.join("regress.c")));
    for module in ["refint.so", "autoinc.so"] {
        fs::copy(Path::new(&must(tool("pg_config").arg("--pkglibdir"))).join(module), dir.join(module)).unwrap();
    }
}

/// One of Postgres's programs that run test suites, for the server that `client` connects to.
pub fn driver(program: &str, client: &Command) -> Command {
    let path = Path::new(&must(tool("pg_config").arg("--pgxs"))).with_file_name("../test").join(program);
    let mut command = tool(path.to_str().unwrap());
    for (short, long) in [("-h", "--host"), ("-p", "--port"), ("-U", "--user")] {
        command.arg(long).arg(client.get_args().skip_while(|argument| *argument != short).nth(1).unwrap());
    }
    command.arg("--bindir").arg(postgres::bindir());
    command
}

/// Runs the suite on the server that `client` connects to. Returns all tests, with the output of those that failed.
fn run_suite(sources: &Path, dir: &Path, name: &str, client: &Command) -> BTreeMap<String, Option<String>> {
    let output = dir.join(name);
    let mut command = driver("regress/pg_regress", client);
    command.arg("--dlpath").arg(dir).arg("--inputdir").arg(sources);
    command.arg("--outputdir").arg(&output).arg("--schedule").arg(sources.join("parallel_schedule"));
    let ended = command.arg("--max-connections=4").current_dir(dir).output().unwrap();
    // 1 means that some tests failed.
    assert!(matches!(ended.status.code(), Some(0 | 1)), "{ended:?}");
    let differences = String::from_utf8_lossy(&fs::read(output.join("regression.diffs")).unwrap_or_default()).into_owned();
    let results = fs::read_dir(output.join("results")).unwrap().map(|entry| entry.unwrap().path());
    let outcome = |path: PathBuf| {
        let text = String::from_utf8_lossy(&fs::read(&path).unwrap()).replace(INTENDED.0, INTENDED.1);
        let expected = fs::read(sources.join("expected").join(path.file_name().unwrap())).unwrap();
        let has_failed = differences.contains(&format!("+++ {}", path.display())) && text != String::from_utf8_lossy(&expected);
        (path.file_stem().unwrap().display().to_string(), has_failed.then_some(text))
    };
    results.filter(|path| path.extension().is_some_and(|extension| extension == "out")).map(outcome).collect()
}
