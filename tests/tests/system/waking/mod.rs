//! What a start costs, and the first queries after it. These tests count files and requests, so a busy machine changes nothing.

mod files;

use ironpage_tests::Tenant;
use std::path::PathBuf;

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
