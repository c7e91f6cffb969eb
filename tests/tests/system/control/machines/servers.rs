//! A cluster from `ironpage init` and `ironpage join`, with real daemons and a real etcd on each machine.

use super::{Joined, MINUTE, list};
use crate::bucket::items;
use crate::pageservers::wait_healthy;
use ironpage_tests::platform::text;
use ironpage_tests::s3::Server;
use ironpage_tests::{Cluster, Platform, alive, signal, wait_until};
use std::fs;

pub struct Servers {
    pub platform: Platform,
    pub b: Joined,
    pub c: Joined,
    pub store: Server,
}

pub fn relay(cluster: &Cluster) -> String {
    format!("127.0.0.1:{}", cluster.port_base + 7)
}

pub fn run(cluster: &Cluster, line: &str) -> String {
    cluster.must(&Vec::from_iter(line.split_whitespace()))
}

pub fn refusal(cluster: &Cluster, line: &str) -> String {
    cluster.must_fail(1, &Vec::from_iter(line.split_whitespace()))
}

/// The command with a new token.
pub fn join_line(host: &Cluster, machine: &Joined, roles: &str) -> String {
    let (file, name) = (host.dir.join("run/token"), &machine.name);
    fs::write(&file, run(host, "machine invite")).unwrap();
    format!(
        "join {} --token-file {} --roles {roles} --name {name} --listen {} --zone {name}",
        relay(host),
        file.display(),
        relay(&machine.cluster)
    )
}

pub fn join(host: &Cluster, name: &str, roles: &str) -> Joined {
    let machine = Joined::beside(host, name);
    run(&machine.cluster, &join_line(host, &machine, roles));
    machine
}

pub fn init_line(host: &Cluster, store: &Server) -> String {
    format!("init --zone a --listen {} {}", relay(host), store.arguments().join(" "))
}

impl Servers {
    pub fn up(name: &str) -> Servers {
        Servers::up_with(Cluster::prepare(name), "")
    }

    /// `options` go at the end of `init`.
    pub fn up_with(host: Cluster, options: &str) -> Servers {
        let store = Server::start();
        run(&host, &(init_line(&host, &store) + options));
        let b = join(&host, "b", "all");
        assert!(refusal(&host, "up").contains("needs 3 machines with a safekeeper"));
        let c = join(&host, "c", "all");
        let platform = Platform::on(host, &[]);
        wait_healthy(&platform.cluster);
        Servers { platform, b, c, store }
    }
}

/// The daemons of each machine.
pub fn daemons(platform: &Platform) -> Vec<String> {
    list(platform).iter().map(|row| Vec::from_iter(items(&row["daemons"]).iter().map(text)).join(" ")).collect()
}

/// Kills the processes that have this machine's directory in an argument or in their pid file's path.
pub fn power_off(cluster: &Cluster) {
    wait_until("the machine is off", MINUTE, || signal_all(cluster, libc::SIGKILL) == 0);
}

/// Returns the number of the machine's processes.
pub fn signal_all(cluster: &Cluster, number: i32) -> usize {
    let marks = ["/", "\0"].map(|end| format!("{}{end}", cluster.dir.display()));
    let is_own = |pid: &i32| {
        let mut texts = ["cmdline", "environ"].into_iter().flat_map(|name| fs::read_to_string(format!("/proc/{pid}/{name}")));
        let is_ours = fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name != "psql\n");
        is_ours && alive(*pid) && texts.any(|text| marks.iter().any(|mark| text.contains(mark)))
    };
    let pids = fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let own = Vec::from_iter(pids.filter(is_own));
    own.iter().for_each(|pid| signal(*pid, number));
    own.len()
}
