//! What a start costs, and the first queries after it. These tests count files and requests, so a busy machine changes nothing.

mod files;
mod prewarming;
mod reading_ahead;

use ironpage_tests::{Tenant, wait_until};
use std::path::PathBuf;
use std::time::Duration;

/// Without prewarming in the background, only queries create files and fetch pages of tables.
const COLD: [(&str, &str); 1] = [("ironpage.prewarm_size", "0")];

/// The primary of a tenant in the shared cluster.
struct Endpoint {
    tenant: Tenant,
    name: String,
}

impl Endpoint {
    /// A new tenant. `settings` take effect at the next start.
    fn new(tenant: &'static str, settings: &[(&str, &str)]) -> Endpoint {
        Endpoint::of(Tenant::create(tenant), settings)
    }

    fn of(tenant: Tenant, settings: &[(&str, &str)]) -> Endpoint {
        let endpoint = Endpoint { name: tenant.start("main"), tenant };
        endpoint.sql(
            "create function ironpage_stats(out name text, out value bigint) returns setof record \
             language c strict as 'ironpage', 'ironpage_stats'",
        );
        // Autovacuum would use tables that a test wants to find unused.
        for (name, value) in [("autovacuum", "off")].iter().chain(settings) {
            endpoint.sql(&format!("alter system set {name} = '{value}'"));
        }
        endpoint
    }

    fn sql(&self, sql: &str) -> String {
        self.tenant.sql(sql)
    }

    fn try_sql_in(&self, database: &str, sql: &str) -> Result<String, String> {
        self.tenant.cluster.try_sql_on(&self.name, database, sql)
    }

    fn sql_in(&self, database: &str, sql: &str) -> String {
        self.try_sql_in(database, sql).unwrap_or_else(|error| panic!("{sql}: {error}\n{}", self.log()))
    }

    /// Runs a statement for each number from 1 to `count`. `%1$s` stands for the number.
    fn for_each(&self, count: u32, statement: &str) {
        self.sql(&format!(
            "do $$ begin for i in 1..{count} loop execute format($f${statement}$f$, i); \
             if i % 100 = 0 then commit; end if; end loop; end $$"
        ));
    }

    fn stop(&self) {
        self.tenant.must(&["endpoint", "stop", &self.name]);
    }

    fn start(&self) {
        self.tenant.start("main");
    }

    fn restart(&self) {
        self.stop();
        self.start();
    }

    /// Ends the server without a clean stop, and starts the next.
    fn crash(&self) {
        self.tenant.must(&["endpoint", "stop", &self.name, "--immediate"]);
        self.start();
    }

    /// Runs SQL in a new session. Returns its output, and by how much these counters grew meanwhile.
    fn counting<const N: usize>(&self, sql: &str, names: [&str; N]) -> (String, [i64; N]) {
        let before = names.map(|name| self.counter(name));
        let output = self.sql(sql);
        (output, std::array::from_fn(|at| self.counter(names[at]) - before[at]))
    }

    fn wait_prewarmed(&self) {
        wait_until("prewarming ends", Duration::from_secs(120), || self.counter("prewarming") == 0);
    }

    fn data_dir(&self) -> PathBuf {
        self.tenant.cluster.process("postgres", &self.name).data_dir
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.tenant.cluster.process("postgres", &self.name).log).unwrap()
    }

    fn counter(&self, name: &str) -> i64 {
        self.sql(&counter(name)).parse().unwrap()
    }
}

fn counter(name: &str) -> String {
    format!("select value from ironpage_stats() where name = '{name}'")
}
