//! An Ironpage cluster for measurements. It is controlled through the command line, like a user would do it.

use crate::Options;
use crate::command::{clean_up, has_option, run};
use crate::stock::Server;
use anyhow::Context;
use serde_json::Value;
use std::path::PathBuf;
use std::process::Command;

pub struct Cluster {
    ironpage: PathBuf,
    dir: PathBuf,
    pub port: u16,
    /// The tenant whose branches the methods use.
    tenant: &'static str,
}

impl Cluster {
    /// Starts a cluster with `ironpage up --detach`. Each daemon gets one core, so that figures do not depend on the number of CPUs.
    pub fn up(options: &Options) -> anyhow::Result<Cluster> {
        Cluster::up_with(options, &[])
    }

    /// Like [`Cluster::up`], with more arguments for `ironpage up`.
    pub fn up_with(options: &Options, arguments: &[&str]) -> anyhow::Result<Cluster> {
        let ironpage = options.bin_dir.join("ironpage");
        let cluster = Cluster { ironpage, dir: options.dir.join("ironpage"), port: options.port_base, tenant: "main" };
        let mut up = cluster.command("main", &["up", "--detach", "--port-base", &options.port_base.to_string()]);
        up.envs(Some(options.postgres_bindir.join("pg_config")).filter(|path| path.is_file()).map(|path| ("PG_CONFIG", path)));
        if has_option(Command::new(&cluster.ironpage).arg("up"), "--cores")? {
            up.args(["--cores", "1"]);
        } else if has_option(&mut Command::new(options.bin_dir.join("pageserver")), "--cores")? {
            eprintln!("ironpage-bench: `ironpage up` has no option --cores, so the daemons may use more than one core");
        }
        run(up.args(arguments))?;
        Ok(cluster)
    }

    pub fn ironpage(&self, arguments: &[&str]) -> anyhow::Result<String> {
        self.ironpage_of(self.tenant, arguments)
    }

    /// Runs a command for another tenant.
    pub fn ironpage_of(&self, tenant: &str, arguments: &[&str]) -> anyhow::Result<String> {
        run(&mut self.command(tenant, arguments))
    }

    pub fn ironpage_without_tenant(&self, arguments: &[&str]) -> anyhow::Result<String> {
        run(Command::new(&self.ironpage).arg("--dir").arg(&self.dir).args(arguments))
    }

    fn command(&self, tenant: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.ironpage);
        command.arg("--dir").arg(&self.dir).args(["--tenant", tenant]).args(arguments);
        command
    }

    pub fn server(&self) -> Server {
        Server { port: self.port, database: "postgres" }
    }

    /// The same cluster, but from now on with the branches of this tenant.
    pub fn with_tenant(mut self, tenant: &'static str) -> Cluster {
        self.tenant = tenant;
        self
    }

    /// The Postgres that runs on a branch.
    pub fn server_of(&self, branch: &str) -> anyhow::Result<Server> {
        Server::at(&self.ironpage(&["connstr", branch])?)
    }

    /// Address of the first process of this kind, where it accepts frames.
    pub fn address(&self, kind: &str) -> anyhow::Result<String> {
        let process = self.process(kind)?;
        Ok(process["listen"][0].as_str().with_context(|| format!("{kind} listens nowhere"))?.to_string())
    }

    /// Process id of the first process of this kind.
    pub fn pid(&self, kind: &str) -> anyhow::Result<u32> {
        let pid = self.process(kind)?["pid"].as_u64().and_then(|pid| u32::try_from(pid).ok());
        pid.with_context(|| format!("{kind} does not run"))
    }

    /// Directory of the first process of this kind.
    pub fn data_dir(&self, kind: &str) -> anyhow::Result<PathBuf> {
        Ok(self.process(kind)?["data_dir"].as_str().with_context(|| format!("{kind} has no directory"))?.into())
    }

    /// Process ids of all processes of this kind.
    pub fn pids(&self, kind: &str) -> anyhow::Result<Vec<u32>> {
        let pid = |process: &Value| process["pid"].as_u64().and_then(|pid| u32::try_from(pid).ok());
        self.processes(kind)?.iter().map(|process| pid(process).with_context(|| format!("a {kind} does not run"))).collect()
    }

    fn process(&self, kind: &str) -> anyhow::Result<Value> {
        self.processes(kind)?.into_iter().next().with_context(|| format!("status shows no {kind}"))
    }

    fn processes(&self, kind: &str) -> anyhow::Result<Vec<Value>> {
        let status: Value = serde_json::from_str(&self.ironpage(&["status", "--json"])?).context("parsing the status")?;
        let processes = status["processes"].as_array().context("status has no processes")?;
        Ok(processes.iter().filter(|process| process["kind"] == kind).cloned().collect())
    }

    /// Address of the pageserver's HTTP API, which has the sixth of a cluster's ports.
    pub fn api_address(&self) -> String {
        format!("127.0.0.1:{}", self.port + 5)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Err(error) = clean_up(&mut self.command(self.tenant, &["destroy"])) {
            eprintln!("ironpage-bench: cleaning up: {error:#}");
        }
    }
}
