//! A tenant in the cluster that tests share. It suits tests that neither stop daemons nor look at the whole cluster.

use crate::remover::{keep_if_asked, remove_at_exit};
use crate::{Branch, Cluster};
use std::process::Output;
use std::sync::LazyLock;

/// One test's tenant. Its endpoints and its follower stop when this is dropped.
///
/// Names of endpoints are unique in a cluster, so each begins with the name of its tenant: see [`Tenant::endpoint`].
pub struct Tenant {
    pub cluster: &'static Cluster,
    pub name: &'static str,
}

impl Tenant {
    /// Only the name, for a tenant that `import` or `follow` is going to create. No other test may use it.
    pub fn named(name: &'static str) -> Tenant {
        Tenant { cluster: &SHARED, name }
    }

    /// A new tenant with branch main and no endpoint.
    pub fn create(name: &'static str) -> Tenant {
        let tenant = Tenant::named(name);
        tenant.cluster.must(&["tenant", "create", name]);
        tenant
    }

    /// The name in the cluster for an endpoint of this tenant.
    pub fn endpoint(&self, name: &str) -> String {
        format!("{}--{name}", self.name)
    }

    /// Starts a primary on a branch, and returns the endpoint's name.
    pub fn start(&self, branch: &str) -> String {
        let endpoint = self.endpoint(branch);
        self.must(&["endpoint", "start", &endpoint, "--branch", branch]);
        endpoint
    }

    /// Runs SQL on the endpoint that [`Tenant::start`] started on branch main.
    pub fn sql(&self, sql: &str) -> String {
        self.cluster.sql_on(&self.endpoint("main"), sql)
    }

    /// [`Cluster::ironpage`] with `--tenant`. The next three functions add that option too.
    pub fn ironpage(&self, arguments: &[&str]) -> Output {
        self.cluster.ironpage(&self.with_name(arguments))
    }

    pub fn must(&self, arguments: &[&str]) -> String {
        self.cluster.must(&self.with_name(arguments))
    }

    pub fn must_fail(&self, code: i32, arguments: &[&str]) -> String {
        self.cluster.must_fail(code, &self.with_name(arguments))
    }

    pub fn json(&self, arguments: &[&str]) -> serde_json::Value {
        self.cluster.json(&self.with_name(arguments))
    }

    pub fn branches(&self) -> Vec<Branch> {
        self.cluster.status().branches.into_iter().filter(|branch| branch.tenant == self.name).collect()
    }

    fn with_name<'a>(&self, arguments: &[&'a str]) -> Vec<&'a str> {
        [&["--tenant", self.name], arguments].concat()
    }
}

impl Drop for Tenant {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.cluster.log_ends());
            keep_if_asked();
            return;
        }
        // This fails if the tenant follows no server.
        self.cluster.ironpage(&["follow", "--stop", self.name]);
        for process in self.cluster.status().processes {
            if process.kind == "postgres" && process.pid.is_some() && process.name.starts_with(&self.endpoint("")) {
                self.must(&["endpoint", "stop", &process.name]);
            }
        }
    }
}

static SHARED: LazyLock<Cluster> = LazyLock::new(|| {
    let cluster = Cluster::prepare("shared");
    remove_at_exit(&cluster);
    cluster.start();
    // A test that forgets to name its own endpoint must fail.
    cluster.must(&["endpoint", "stop", "main"]);
    cluster
});
