//! A PgBouncer in transaction mode. Behind the TLS forwarder, it stands for the way in which most people pool.

use anyhow::{Context, ensure};
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const START_TIME: Duration = Duration::from_secs(10);

/// Runs until it is dropped.
pub struct PgBouncer {
    child: Child,
    pub socket: PathBuf,
}

pub struct Settings<'a> {
    /// The directory and the port of Postgres's socket.
    pub postgres: (&'a Path, u16),
    pub role: &'a str,
    pub password: &'a str,
    pub pool_size: u32,
}

/// `None` if it is not installed.
pub fn program() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).chain(["/usr/sbin".into()]).map(|dir| dir.join("pgbouncer")).find(|program| program.is_file())
}

impl PgBouncer {
    /// Makes `dir` for its files. It runs as the owner of Postgres's socket, because it refuses to run as root.
    pub fn start(program: &Path, dir: &Path, settings: &Settings<'_>) -> anyhow::Result<PgBouncer> {
        let Settings { postgres: (sockets, port), role, password, pool_size } = settings;
        let owner = std::fs::metadata(sockets).with_context(|| format!("looking at {}", sockets.display()))?;
        let (host, home) = (sockets.display(), dir.display());
        let configuration = format!(
            "[databases]\n* = host='{host}' port={port}\n[pgbouncer]\nlisten_port = 1\nunix_socket_dir = {home}\n\
             auth_type = scram-sha-256\nauth_file = {home}/users\npool_mode = transaction\ndefault_pool_size = {pool_size}\n\
             max_client_conn = 1000\nlog_connections = 0\nlog_disconnections = 0\n"
        );
        let write = || {
            std::fs::create_dir(dir)?;
            chown(dir, Some(owner.uid()), Some(owner.gid()))?;
            std::fs::write(dir.join("users"), format!("\"{role}\" \"{password}\"\n"))?;
            std::fs::write(dir.join("pgbouncer.ini"), configuration)
        };
        write().with_context(|| format!("writing {home}"))?;
        let mut command = Command::new(program);
        command.arg(dir.join("pgbouncer.ini")).uid(owner.uid()).gid(owner.gid()).stderr(Stdio::null()).process_group(0);
        let bouncer = PgBouncer { child: command.spawn().context("starting PgBouncer")?, socket: dir.join(".s.PGSQL.1") };
        let began = Instant::now();
        while !bouncer.socket.exists() {
            ensure!(began.elapsed() < START_TIME, "PgBouncer does not start with {home}/pgbouncer.ini");
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(bouncer)
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        let _ = (self.child.kill(), self.child.wait());
    }
}
