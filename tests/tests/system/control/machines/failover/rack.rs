//! Three machines with all roles, each in a network namespace. The store and the calling thread are on their switch.

use super::super::servers::run;
use super::super::{Joined, MINUTE};
use crate::bucket::items;
use ironpage_tests::network::Network;
use ironpage_tests::platform::text;
use ironpage_tests::s3::Server;
use ironpage_tests::{Cluster, Session, postgres, signal, wait_until};
use serde_json::Value;
use std::process::Command;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    PowerOff,
    Cut,
    Freeze,
}

pub struct Rack {
    pub machines: [Joined; 3],
    pub networks: [Network; 3],
    switch: Network,
    key: String,
    _store: Server,
}

pub struct Database {
    pub name: String,
    tenant: String,
    pub uri: String,
}

impl Database {
    /// The same database through another endpoint.
    pub fn at(&self, uri: &str) -> Database {
        Database { name: self.name.clone(), tenant: self.tenant.clone(), uri: uri.into() }
    }
}

impl Database {
    pub fn pooled(&self, rack: &Rack) -> Database {
        let uri = rack.run(0, &format!("connstr --pooled --project {}", self.name)).trim().into();
        Database { name: self.name.clone(), tenant: self.tenant.clone(), uri }
    }
}

pub fn address(machine: usize) -> String {
    format!("192.0.2.{}", machine + 1)
}

impl Rack {
    pub fn up(name: &str) -> Rack {
        let (networks, switch) = ([(); 3].map(|()| Network::enter_new()), Network::enter_new());
        switch.add_bridge("192.0.2.9");
        networks.iter().enumerate().for_each(|(port, network)| switch.add_port(port, network, &address(port)));
        let (host, store) = (Cluster::prepare(name), Server::start_at("192.0.2.9"));
        let [b, c] = ["b", "c"].map(|name| Joined::beside(&host, name));
        let (init, token) = (format!("init {}", store.arguments().join(" ")), host.dir.join("run/token"));
        let mut rack = Rack {
            machines: [Joined { name: String::new(), cluster: host }, b, c],
            networks,
            switch,
            key: String::new(),
            _store: store,
        };
        rack.run(0, &init);
        for machine in [1, 2] {
            std::fs::write(&token, rack.run(0, "machine invite")).unwrap();
            rack.run(
                machine,
                &format!("join 192.0.2.1 --token-file {} --roles all --name {}", token.display(), rack.machines[machine].name),
            );
        }
        rack.run(0, "up");
        rack.key = rack.run(0, "control new-key").trim().into();
        rack.machines[0].name = text(&rack.json(0, "machine list")[0]["name"]).into();
        rack.wait_until_safe();
        rack
    }

    pub fn run(&self, machine: usize, line: &str) -> String {
        self.networks[machine].run(|| run(&self.machines[machine].cluster, line))
    }

    pub fn json(&self, machine: usize, line: &str) -> Value {
        serde_json::from_str(&self.run(machine, &format!("{line} --json"))).unwrap()
    }

    pub fn pid(&self, machine: usize, kind: &str) -> i32 {
        let status = self.json(machine, "status --local");
        items(&status["processes"])
            .iter()
            .filter(|it| it["kind"] == kind)
            .find_map(|it| it["pid"].as_i64()?.try_into().ok())
            .unwrap()
    }

    /// Until the cluster is healthy, and would survive any loss.
    pub fn wait_until_safe(&self) {
        wait_until("the cluster would survive any loss", 2 * MINUTE, || {
            let status = self.json(0, "status");
            eprintln!("{} {}", status["problems"], status["notices"]);
            items(&status["problems"]).is_empty()
                && items(&status["machines"]).iter().all(|it| it["failover"]["survives_loss"] == true)
        });
    }

    pub fn database(&self, name: &str) -> Database {
        self.run(0, &format!("project create {name}"));
        let projects = self.api(0, "/v1/projects");
        let tenant = text(&items(&projects["projects"]).iter().find(|it| it["name"] == name).unwrap()["id"]).into();
        Database { name: name.into(), tenant, uri: self.run(0, &format!("connstr --project {name}")).trim().into() }
    }

    /// Null if there is no answer.
    pub fn api(&self, machine: usize, path: &str) -> Value {
        let mut curl = Command::new("curl");
        curl.args(["-sf", "-m", "20", "--noproxy", "*", "--oauth2-bearer", &self.key, "--cacert"]);
        curl.arg(self.machines[0].cluster.dir.join("storage/credentials/ca.crt"))
            .arg(format!("https://{}:25440{path}", address(machine)));
        serde_json::from_slice(&curl.output().unwrap().stdout).unwrap_or_default()
    }

    /// The client runs on the machine of its proxy, so it still reaches a primary that is cut off from all others.
    pub fn session(&self, machine: usize, database: &Database) -> Session {
        let mut psql = Command::new(postgres::program("psql"));
        psql.args(["-w", "-d", &database.uri.replace("@192.0.2.1:", &format!("@{}:", address(machine)))]);
        self.networks[machine].run(|| Session::start(psql))
    }

    /// Starts the endpoint anew, with an empty cache.
    pub fn place(&self, database: &Database, endpoint: usize, pageserver: usize) {
        let others = || (0..3).filter(|machine| *machine != endpoint).map(|machine| &self.machines[machine].name);
        self.run(0, &format!("tenant move {} --to {}", database.tenant, pageserver + 1));
        self.run(0, &format!("endpoint stop main --project {}", database.name));
        others().for_each(|name| drop(self.run(0, &format!("machine set {name} --cpus 0"))));
        self.session(0, database).must("select");
        others().for_each(|name| drop(self.run(0, &format!("machine set {name} --cpus auto"))));
    }

    pub fn strike(&self, machine: usize, fault: Fault) {
        if fault != Fault::Freeze {
            self.switch.disconnect_port(machine);
        }
        match fault {
            Fault::PowerOff => wait_until("the machine is off", MINUTE, || self.signal(machine, libc::SIGKILL) == 0),
            // The second round gets the processes that were born during the first.
            Fault::Freeze => (0..2).for_each(|_| _ = self.signal(machine, libc::SIGSTOP)),
            Fault::Cut => {}
        }
    }

    pub fn heal(&self, machine: usize, fault: Fault) {
        self.switch.connect_port(machine);
        self.signal(machine, libc::SIGCONT);
        if fault == Fault::PowerOff {
            self.run(machine, "up");
        }
    }

    fn signal(&self, machine: usize, number: i32) -> usize {
        self.networks[machine].processes().into_iter().inspect(|pid| signal(*pid, number)).count()
    }

    pub fn kinds_of_events(&self, machine: usize) -> Vec<String> {
        items(&self.json(machine, "events")).iter().map(|event| text(&event["kind"]).into()).collect()
    }
}

impl Drop for Rack {
    fn drop(&mut self) {
        (0..3).for_each(|machine| self.strike(machine, Fault::PowerOff));
    }
}
