//! The test suites of rum and contrib/bloom, whose indexes write generic WAL. `./dev fidelity extensions` provides their sources.

use ironpage_tests::stock::{must, tool};
use ironpage_tests::{Cluster, Stock};
use std::path::{Path, PathBuf};
use std::process::Command;

#[test]
#[ignore = "needs the sources of Postgres: ./dev fidelity extensions"]
fn bloom_passes_its_suite_before_and_after_a_restart() {
    Suite::new("bloom", "BLOOM_DIR").check();
}

#[test]
#[ignore = "needs rum and its sources: ./dev fidelity extensions"]
fn rum_passes_its_suite_before_and_after_a_restart() {
    Suite::new("rum", "RUM_DIR").check();
}

struct Suite {
    /// The name of the extension and of its index method.
    name: &'static str,
    sources: PathBuf,
    cluster: Cluster,
}

impl Suite {
    fn new(name: &'static str, variable: &str) -> Suite {
        let sources = std::env::var_os(variable).unwrap_or_else(|| panic!("set {variable} to the sources of {name}"));
        Suite { name, sources: sources.into(), cluster: Cluster::up(&format!("suite-{name}")) }
    }

    /// Runs the suite in evict-everything mode, checks that a restart keeps every page of its indexes, and runs it again.
    fn check(&self) {
        let cluster = &self.cluster;
        cluster.set_and_restart(&[
            ("ironpage.paranoid", "on"),
            ("ironpage.cache_size", "1MB"),
            ("shared_buffers", "1MB"),
            // A vacuum would change the pages that are compared.
            ("autovacuum", "off"),
        ]);
        self.run_regression_tests("first");
        cluster.try_sql_in("first", "create extension pageinspect").unwrap();
        let pages = self.index_pages("first");
        assert!(!pages.is_empty(), "the suite left no index to compare");
        self.assert_reads_matched();

        cluster.must(&["endpoint", "stop", "main"]);
        cluster.must(&["endpoint", "start", "main"]);
        assert_eq!(self.index_pages("first"), pages);
        self.run_regression_tests("second");
        self.run_isolation_tests();
        self.assert_reads_matched();
    }

    fn run_regression_tests(&self, database: &str) {
        let mut command = self.driver("regress/pg_regress", &self.cluster.client("psql", "main"), database);
        println!("{}", must(command.args(self.expand("$(REGRESS)").split_whitespace())));
    }

    /// Compares the output with a stock server's, because stock Postgres 15 does not match the expected files of rum 1.3.13.
    fn run_isolation_tests(&self) {
        let tests = self.expand("$(ISOLATION) $(ISOLATIONCHECKS)");
        if tests.is_empty() {
            return;
        }
        let dir = Stock::scratch(&format!("suite-{}", self.name));
        let stock = Stock::init(&dir.join("data"), &[]);
        stock.start();
        for test in tests.split_whitespace() {
            let run = |client: Command, database: &str| {
                let path = self.output_dir(database).join(format!("results/{test}.out"));
                let _ = std::fs::remove_file(&path);
                let output = self.driver("isolation/pg_isolation_regress", &client, database).arg(test).output().unwrap();
                assert!(!String::from_utf8_lossy(&output.stdout).contains("test process"), "{test} ended early: {output:?}");
                std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}: {output:?}", path.display()))
            };
            let same = run(stock.client("psql"), "stock") == run(self.cluster.client("psql", "main"), "isolation");
            assert!(same, "{test} differs between {:?} and {:?}", self.output_dir("stock"), self.output_dir("isolation"));
        }
        drop(stock);
        std::fs::remove_dir_all(dir).unwrap();
    }

    /// One of Postgres's test drivers. It creates `database` on the server that `client` connects to.
    fn driver(&self, program: &str, client: &Command, database: &str) -> Command {
        let pgxs = must(tool("pg_config").arg("--pgxs"));
        let mut command = Command::new(Path::new(&pgxs).with_file_name("../test").join(program));
        for (short, long) in [("-h", "--host"), ("-p", "--port"), ("-U", "--user")] {
            command.arg(long).arg(client.get_args().skip_while(|argument| *argument != short).nth(1).unwrap());
        }
        command.args(["--dbname", database, "--outputdir"]).arg(self.output_dir(database)).current_dir(&self.sources);
        command
    }

    fn output_dir(&self, database: &str) -> PathBuf {
        Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{}-{database}", self.name))
    }

    /// Expands variables of the extension's Makefile, which lists the tests in the order that they need.
    fn expand(&self, variables: &str) -> String {
        let mut make = Command::new("make");
        make.arg(format!("PG_CONFIG={}", Path::new(tool("pg_config").get_program()).display())).current_dir(&self.sources);
        must(make.args(["-s", "USE_PGXS=1", "--eval", &format!("expand: ; @echo {variables}"), "expand"]))
    }

    /// One line for each index of the extension, with the number of its pages and their hash.
    fn index_pages(&self, database: &str) -> String {
        let query = format!(
            "select c.oid::regclass, count(*), md5(string_agg(md5(get_raw_page(c.oid::regclass::text, block)), '' order by block)) \
             from pg_class c join pg_am a on a.oid = relam, generate_series(0, pg_relation_size(c.oid) / 8192 - 1) block \
             where amname = '{}' group by c.oid order by c.oid",
            self.name
        );
        self.cluster.try_sql_in(database, &query).unwrap()
    }

    fn assert_reads_matched(&self) {
        let [compared, differing] = ["compared", "differing"].map(|name| self.cluster.counter(name));
        println!("{}: {compared} pages compared with the pageserver's, {differing} differ", self.name);
        assert!(compared > 0 && differing == 0);
    }
}
