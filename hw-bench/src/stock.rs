//! Stock Postgres for comparison: alone, or with standbys, of which one must confirm each commit.

use crate::Options;
use crate::command::{clean_up, run};
use crate::{interrupt, pgbench};
use anyhow::Context;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// A Postgres that listens on 127.0.0.1, either Ironpage's or a stock one.
#[derive(Clone, Copy)]
pub struct Server {
    pub port: u16,
    pub database: &'static str,
}

impl Server {
    /// The server of an endpoint's connection string.
    pub fn at(uri: &str) -> anyhow::Result<Server> {
        let port = uri.trim().rsplit_once(':').and_then(|(_, end)| end.split('/').next()?.parse().ok());
        Ok(Server { port: port.with_context(|| format!("no port in '{}'", uri.trim()))?, database: "postgres" })
    }

    /// Another database on the same server.
    pub fn of(self, database: &'static str) -> Server {
        Server { database, ..self }
    }

    /// A command for one of Postgres's own client programs, with the options that connect it to this server.
    pub fn client(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.args(["-h", "127.0.0.1", "-U", "postgres", "-p", &self.port.to_string()]);
        command
    }

    pub fn sql(&self, options: &Options, sql: &str) -> anyhow::Result<String> {
        let mut psql = self.client(&options.postgres_bindir.join("psql"));
        Ok(run(psql.args(["-d", self.database, "-XAtq", "-v", "ON_ERROR_STOP=1", "-c", sql]))?.trim().to_string())
    }

    pub fn pgbench_init(&self, options: &Options, scale: u32) -> anyhow::Result<()> {
        let mut pgbench = self.client(&options.postgres_bindir.join("pgbench"));
        run(pgbench.args(["-i", "-q", "-s", &scale.to_string(), self.database])).map(drop)
    }

    /// Runs pgbench's TPC-B with `clients` clients for `options.seconds`, and returns the transactions per second. `arguments`
    /// may select another script.
    pub fn pgbench(&self, options: &Options, clients: u32, arguments: &[&str]) -> anyhow::Result<f64> {
        let mut command = self.client(&options.postgres_bindir.join("pgbench"));
        let (clients, seconds) = (clients.to_string(), options.seconds.to_string());
        command.args(["-n", "-c", &clients, "-j", "2", "-T", &seconds]).args(arguments).arg(self.database);
        pgbench::rate(&run(&mut command)?)
    }

    /// Waits for the first row. Returns the time since `begun`.
    pub fn first_row(&self, options: &Options, begun: Instant) -> anyhow::Result<Duration> {
        loop {
            match self.sql(options, "select 1") {
                Ok(_) => return Ok(begun.elapsed()),
                Err(error) if begun.elapsed() > Duration::from_secs(60) || interrupt::asked() => return Err(error),
                Err(_) => {}
            }
        }
    }
}

/// A stock primary, optionally with standbys. All are stopped and removed when this is dropped.
pub struct Stock {
    bindir: PathBuf,
    directories: Vec<PathBuf>,
    pub server: Server,
}

impl Stock {
    /// Runs initdb and starts the server. If this process is root, they run as the user `postgres`. Standbys get the
    /// ports after `port`.
    pub fn start(options: &Options, name: &str, port: u16, settings: &str, standbys: u16) -> anyhow::Result<Stock> {
        let base = options.dir.join(name);
        let primary = base.join("primary");
        std::fs::create_dir_all(&base).with_context(|| format!("creating {}", base.display()))?;
        if is_root() {
            run(Command::new("chown").arg("postgres").arg(&base))?;
        }
        let mut stock =
            Stock { bindir: options.postgres_bindir.clone(), directories: vec![], server: Server { port, database: "postgres" } };
        run(stock
            .tool("initdb")
            .args(["-U", "postgres", "-N", "-E", "UTF8", "--locale=C.UTF-8", "-A", "trust", "-D"])
            .arg(&primary))?;
        let socket = base.display().to_string();
        let common = format!("port={port}\nunix_socket_directories='{socket}'\nlisten_addresses='127.0.0.1'\n{settings}\n");
        append(&primary.join("postgresql.conf"), &common)?;
        stock.directories.push(primary.clone());
        stock.pg_ctl_start(&primary)?;
        let names: Vec<_> = (1..=standbys).map(|number| format!("standby{number}")).collect();
        for (name, own_port) in names.iter().zip(port + 1..) {
            stock.directories.push(base.join(name));
            stock.start_standby(&base.join(name), name, own_port)?;
        }
        if !names.is_empty() {
            stock.server.sql(options, &format!("alter system set synchronous_standby_names = 'ANY 1 ({})'", names.join(", ")))?;
            stock.server.sql(options, "select pg_reload_conf()")?;
        }
        Ok(stock)
    }

    fn start_standby(&self, directory: &Path, name: &str, port: u16) -> anyhow::Result<()> {
        let connection = format!("host=127.0.0.1 port={} user=postgres application_name={name}", self.server.port);
        run(self.tool("pg_basebackup").args(["-R", "-X", "stream", "-c", "fast", "-d", &connection, "-D"]).arg(directory))?;
        append(&directory.join("postgresql.conf"), &format!("port={port}\n"))?;
        self.pg_ctl_start(directory)
    }

    /// Does `work` with one more standby, on the next port. No commit waits for it.
    pub fn with_new_standby<T>(&self, work: impl FnOnce(Server) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let server = Server { port: self.server.port + self.directories.len() as u16, ..self.server };
        let standby = Stock { bindir: self.bindir.clone(), directories: vec![self.primary()?.with_file_name("new")], server };
        self.start_standby(standby.primary()?, "new", server.port)?;
        work(server)
    }

    fn tool(&self, program: &str) -> Command {
        let program = self.bindir.join(program);
        if is_root() {
            let mut command = Command::new("setpriv");
            command.args(["--reuid=postgres", "--regid=postgres", "--init-groups"]).arg(program);
            command
        } else {
            Command::new(program)
        }
    }

    fn pg_ctl_start(&self, directory: &Path) -> anyhow::Result<()> {
        let log = directory.join("server.log");
        run(self.tool("pg_ctl").arg("-D").arg(directory).arg("-l").arg(log).args(["-w", "start"])).map(drop)
    }

    /// The primary's data directory.
    pub fn primary(&self) -> anyhow::Result<&Path> {
        Ok(self.directories.first().context("never started")?)
    }

    /// Stops the primary. A standby keeps running.
    pub fn stop_primary(&self) -> anyhow::Result<()> {
        let primary = self.primary()?;
        run(self.tool("pg_ctl").arg("-D").arg(primary).args(["-m", "fast", "-w", "stop"])).map(drop)
    }

    /// Starts the stopped primary. Returns the time until the first row.
    pub fn timed_start(&self, options: &Options) -> anyhow::Result<Duration> {
        let primary = self.primary()?;
        let begun = Instant::now();
        let mut command = self.tool("pg_ctl");
        run(command.arg("-D").arg(primary).arg("-l").arg(primary.join("server.log")).args(["-W", "start"]))?;
        self.server.first_row(options, begun)
    }
}

impl Drop for Stock {
    fn drop(&mut self) {
        for directory in self.directories.iter().rev() {
            let _ = clean_up(self.tool("pg_ctl").arg("-D").arg(directory).args(["-m", "immediate", "-w", "stop"]));
            if directory.exists()
                && let Err(error) = std::fs::remove_dir_all(directory)
            {
                eprintln!("ironpage-bench: removing {}: {error}", directory.display());
            }
        }
    }
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn append(path: &Path, text: &str) -> anyhow::Result<()> {
    use std::io::Write;
    let mut file = std::fs::OpenOptions::new().append(true).open(path).with_context(|| format!("opening {}", path.display()))?;
    file.write_all(text.as_bytes()).with_context(|| format!("writing {}", path.display()))
}
