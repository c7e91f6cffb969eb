//! Endpoints and proxies on several machines (docs/operations/machines.md). Here a machine is a directory with ports of its own.

mod commands;
mod drains;
mod failover;
mod failures;
mod joining;
mod placement;
pub mod proxies;
mod servers;
mod storage;

use super::MINUTE;
use crate::bucket::items;
use ironpage_tests::platform::text;
use ironpage_tests::{Cluster, Platform, Project, alive, signal, wait_until};
use serde_json::Value;
use std::process::Output;

pub struct Joined {
    pub name: String,
    pub cluster: Cluster,
}

impl Joined {
    fn prepare(platform: &Platform, name: &str) -> Joined {
        Joined::beside(&platform.cluster, name)
    }

    fn beside(host: &Cluster, name: &str) -> Joined {
        let test = host.dir.file_name().unwrap().to_str().unwrap();
        Joined { name: name.into(), cluster: Cluster::prepare(&format!("{name}-{}", test.rsplit_once('-').unwrap().0)) }
    }

    fn try_join(&self, platform: &Platform, token: &str, roles: &str) -> Output {
        let file = platform.cluster.dir.join("run/token");
        std::fs::write(&file, token).unwrap();
        let [host, relay, proxy] =
            [platform.cluster.port_base + 7, self.cluster.port_base, self.proxy_port()].map(|it| format!("127.0.0.1:{it}"));
        let mut words = vec![
            "join",
            &host,
            "--token-file",
            file.to_str().unwrap(),
            "--roles",
            roles,
            "--name",
            &self.name,
            "--listen",
            &relay,
        ];
        words.extend(["--proxy-listen", &proxy].iter().filter(|_| roles.contains("proxy")));
        self.cluster.ironpage(&words)
    }

    fn new(platform: &Platform, name: &str, roles: &str) -> Joined {
        let machine = Joined::prepare(platform, name);
        let output = machine.try_join(platform, &platform.cluster.must(&["machine", "invite"]), roles);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        machine
    }

    fn proxy_port(&self) -> u16 {
        self.cluster.port_base + 9
    }

    /// The same connection string for this machine's proxy.
    fn through(&self, platform: &Platform, uri: &str) -> String {
        let changed = uri.replace(&format!(":{}/", platform.proxy_port()), &format!(":{}/", self.proxy_port()));
        assert_ne!(changed, uri);
        changed
    }

    /// Of a service, or of an endpoint's postmaster.
    pub fn pid(&self, name: &str) -> Option<i32> {
        let status = self.cluster.json(&["status", "--local"]);
        items(&status["processes"]).iter().find(|it| it["name"] == name)?["pid"].as_i64().map(|pid| pid as i32)
    }

    fn kill(&self, name: &str) {
        let pid = self.pid(name).unwrap();
        signal(pid, libc::SIGKILL);
        wait_until("the process is gone", MINUTE, || !alive(pid));
    }
}

/// `destroy` refuses a machine that works for its cluster.
impl Drop for Joined {
    fn drop(&mut self) {
        let agent =
            std::fs::read(self.cluster.dir.join("run/agent.pid")).ok().and_then(|it| serde_json::from_slice::<Value>(&it).ok());
        if self.cluster.dir.join("storage").exists() {
            if std::thread::panicking() {
                eprintln!("{}", self.cluster.log_ends());
            }
            servers::power_off(&self.cluster);
            if std::thread::panicking() && std::env::var_os("IRONPAGE_KEEP").is_some() {
                return;
            }
            self.cluster.ironpage(&["down"]);
            let _ = std::fs::remove_dir_all(&self.cluster.dir);
        } else if self.cluster.dir.join("machine.json").exists() {
            agent.and_then(|it| it["pid"].as_i64()).into_iter().for_each(|pid| signal(pid as i32, libc::SIGKILL));
        } else {
            let _ = std::fs::remove_dir_all(&self.cluster.dir);
        }
    }
}

fn list(platform: &Platform) -> Vec<Value> {
    items(&platform.cluster.json(&["machine", "list"])).to_vec()
}

pub fn host(platform: &Platform) -> String {
    text(&list(platform)[0]["name"]).into()
}

/// Empty while the endpoint sleeps.
pub fn machine_of(platform: &Platform, project: &Project) -> String {
    let has_it = |row: &&Value| items(&row["endpoints"]).iter().any(|id| *id == project.endpoint);
    list(platform).iter().filter(has_it).map(|row| text(&row["name"])).collect()
}

pub fn machine(platform: &Platform, words: &str) {
    platform.cluster.must(&Vec::from_iter(["machine"].into_iter().chain(words.split(' '))));
}

/// A cluster whose endpoints all run on the machine `a`.
fn with_compute(name: &str) -> (Platform, Joined) {
    let platform = Platform::up(name, &[]);
    let a = Joined::new(&platform, "a", "compute");
    machine(&platform, &format!("drain {}", host(&platform)));
    (platform, a)
}
