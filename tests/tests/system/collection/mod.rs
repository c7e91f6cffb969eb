//! Compaction and the collection of history under real Postgres: space comes back, and no reader loses what it needs.

mod backpressure;
mod kills;
mod readers;
mod steady_state;
mod verification;

use crate::branch_starts::start_again;
use ironpage_tests::{Cluster, wait_until};
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

/// How long anything may take on a busy machine.
pub const LONG: Duration = Duration::from_secs(90);
/// A column of 1 KiB that depends on `g` and does not compress.
pub const NOISE: &str = "(select string_agg(sha512((g * 16 + n)::text::bytea), '') from generate_series(1, 16) n) noise";

pub fn set_history(cluster: &Cluster, tenant: &str, seconds: u64) {
    cluster.must(&["tenant", "set", tenant, "--history", &format!("{seconds}s")]);
}

/// All files below a directory, which may change meanwhile.
pub fn files_in(dir: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

/// Bytes in a pageserver's directory, without its copy of Postgres.
fn stored_bytes(dir: &Path) -> u64 {
    let files = files_in(dir).into_iter().filter(|file| !file.starts_with(dir.join("redo-worker")));
    files.filter_map(|file| file.metadata().ok()).map(|metadata| metadata.len()).sum()
}

fn number(lsn: &str) -> u64 {
    let (high, low) = lsn.split_once('/').unwrap_or_else(|| panic!("'{lsn}' is no LSN"));
    u64::from_str_radix(high, 16).unwrap() << 32 | u64::from_str_radix(low, 16).unwrap()
}

/// Waits until the history of the tenant's branch main begins after `lsn`.
pub fn wait_collected(cluster: &Cluster, tenant: &str, lsn: &str) {
    wait_until(&format!("{lsn} has left the history window"), LONG, || {
        let branch = cluster.json(&["--tenant", tenant, "layers", "main"]);
        number(branch["history"]["first_lsn"].as_str().unwrap_or_else(|| panic!("{branch}"))) > number(lsn)
    });
}

/// Restarts endpoint main, which empties its cache.
fn restart_endpoint(cluster: &Cluster) {
    cluster.set_and_restart(&[]);
}

fn restart_pageserver(cluster: &Cluster) {
    cluster.kill(&cluster.nth("pageserver", 0));
    cluster.start();
}

/// Starts the pageserver again with so little memory that its layers soon cover the WAL. It runs until the result is dropped.
pub fn flush_early(cluster: &Cluster) -> Load {
    let pageserver = cluster.nth("pageserver", 0);
    let mut command = cluster.command_of(&pageserver);
    cluster.kill(&pageserver);
    Load(start_again(command.args(["--memory-layer-mib", "8"]), &pageserver))
}

/// A client that runs until this is dropped.
pub struct Load(pub Child);

impl Load {
    /// pgbench on endpoint main, with one statement as its script.
    fn of(cluster: &Cluster, statement: &str, arguments: &[&str]) -> Load {
        let script = cluster.dir.join("load.sql");
        std::fs::write(&script, statement).unwrap();
        Load(cluster.pgbench_start(&[&["-n", "-T", "3600", "-f", &script.to_string_lossy()], arguments].concat()))
    }

    pub fn is_running(&mut self) -> bool {
        self.0.try_wait().expect("it is ours").is_none()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Ends the sessions of pgbench, which may be in the middle of a statement.
fn end_load(cluster: &Cluster, mut load: Load) {
    assert!(load.is_running(), "pgbench has failed");
    drop(load);
    let end = "select count(pg_terminate_backend(pid)) from pg_stat_activity where application_name = 'pgbench'";
    wait_until("the sessions of pgbench have ended", LONG, || cluster.sql(end) == "0");
}
