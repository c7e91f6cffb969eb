//! Logical replication out of an endpoint (docs/guides/logical-replication.md).

mod connections;
mod kills;
mod slots;
mod suites;

use ironpage_tests::{Cluster, Platform, Stock, signal, wait_until};
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
pub const LOGICAL: (&str, &str) = ("wal_level", "logical");

/// A cluster with table t, and slot s for test_decoding.
fn up(name: &str) -> Cluster {
    let cluster = Cluster::up(name);
    prepare(&cluster, &[]);
    cluster
}

fn prepare(cluster: &Cluster, settings: &[(&str, &str)]) {
    cluster.set_and_restart(&[&[LOGICAL], settings].concat());
    cluster.sql("create table t(id int primary key)");
    cluster.sql("select pg_create_logical_replication_slot('s', 'test_decoding')");
}

/// Takes the changes of slot s, and returns the ids that were inserted into t.
pub fn inserted(cluster: &Cluster) -> String {
    cluster.sql(
        "select string_agg(substring(data from 'id.integer.:(\\d+)'), ' ') from pg_logical_slot_get_changes('s', null, null) \
         where data like 'table public.t: INSERT%'",
    )
}

/// The names of the logical slots of an endpoint.
fn slots_on(cluster: &Cluster, endpoint: &str) -> String {
    cluster.sql_on(
        endpoint,
        "select string_agg(slot_name, ' ' order by slot_name) from pg_replication_slots where plugin is not null",
    )
}

/// Kills endpoint main with its supervisor, and deletes its data directory.
pub fn destroy_endpoint(cluster: &Cluster) {
    let postgres = cluster.process("postgres", "main");
    let pid = postgres.pid.unwrap();
    let supervisor = crate::control::parent_of(pid);
    [supervisor, pid].into_iter().for_each(|pid| signal(pid, libc::SIGSTOP));
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap();
    let all = Vec::from_iter(children.split_whitespace().map(|child| child.parse().unwrap()).chain([pid, supervisor]));
    all.iter().for_each(|pid| signal(*pid, libc::SIGKILL));
    wait_until("the endpoint is gone", MINUTE, || !all.iter().any(|pid| ironpage_tests::alive(*pid)));
    fs::remove_dir_all(postgres.data_dir).unwrap();
}

fn crash(cluster: &Cluster) {
    destroy_endpoint(cluster);
    cluster.must(&["endpoint", "start", "main"]);
}

/// The connection string of endpoint main.
fn source(cluster: &Cluster) -> String {
    let address = cluster.process("postgres", "main").listen[0].replace(':', " port=");
    format!("host={address} user=postgres dbname=postgres")
}

/// A stock server that connects again soon after an error. It is not started yet.
pub fn subscriber(name: &str) -> Stock {
    let stock = Stock::init(&Stock::scratch(name).join("data"), &[]);
    fs::write(stock.dir.join("postgresql.auto.conf"), "fsync = off\nwal_retrieve_retry_interval = 200\n").unwrap();
    stock
}

/// Returns the project's connection string in a form that the stock server can use.
pub fn readable_by(stock: &Stock, platform: &Platform, uri: &str) -> String {
    let authority = stock.dir.with_file_name("authority.pem");
    std::fs::write(&authority, std::fs::read(platform.authority()).unwrap()).unwrap();
    format!("{uri}&hostaddr=127.0.0.1&sslrootcert={}", authority.display())
}

/// A pg_recvlogical, which connects again after errors. It is killed when dropped.
pub struct Receiver {
    child: Child,
    file: PathBuf,
}

impl Receiver {
    /// `command` already names the server and the database.
    pub fn start(mut command: Command, slot: &str, file: PathBuf) -> Receiver {
        command.args(["--start", "--slot", slot, "--status-interval=1", "--fsync-interval=1", "--file"]).arg(&file);
        Receiver { child: command.stderr(Stdio::null()).spawn().unwrap(), file }
    }

    fn of(cluster: &Cluster, slot: &str) -> Receiver {
        let mut command = cluster.client("pg_recvlogical", "main");
        command.args(["-d", "postgres"]);
        Receiver::start(command, slot, cluster.dir.join(format!("{slot}.received")))
    }

    pub fn text(&self) -> String {
        fs::read_to_string(&self.file).unwrap_or_default()
    }

    pub fn wait_for(&self, part: &str) {
        wait_until(&format!("pg_recvlogical gets '{part}'"), 2 * MINUTE, || self.text().contains(part));
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
