//! A cluster map moves single tenants between two running pageservers.

use super::writer::Writer;
use super::{MINUTE, assert_says, items, restore, up_on};
use crate::branch_starts::start_again;
use crate::collection::Load;
use ironpage_tests::s3::Server;
use ironpage_tests::{Cluster, signal, wait_until};
use serde_json::{Value, json};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// The cluster's own pageserver, and a second one with an empty directory.
struct Pair<'a> {
    cluster: &'a Cluster,
    main: Value,
    other: Value,
    processes: Vec<Load>,
}

impl Pair<'_> {
    fn start(cluster: &Cluster) -> Pair<'_> {
        let id_of = |name: &str| {
            serde_json::from_str::<Value>(&cluster.http("GET", &format!("/v1/tenants/{name}"), "").body).unwrap()["id"].take()
        };
        let mut pair = Pair { cluster, main: id_of("main"), other: id_of("other"), processes: Vec::new() };
        pair.place(json!({"number": 0, "owner": 1}));
        let first = cluster.nth("pageserver", 0);
        let mut own = cluster.command_of(&first);
        own.arg("--map").arg(pair.file("map.json"));
        let mut arguments: Vec<_> = own.get_args().map(ToOwned::to_owned).collect();
        for (name, value) in [
            ("--id", "2".into()),
            ("--listen", pair.address(6).into()),
            ("--http-listen", pair.address(7).into()),
            ("--dir", pair.file("pageserver-2").into()),
            ("--log", pair.file("logs/pageserver-2.log").into()),
        ] {
            let at = arguments.iter().position(|argument| argument == name).unwrap();
            arguments[at + 1] = value;
        }
        cluster.kill(&first);
        pair.processes.push(Load(start_again(&mut own, &first)));
        pair.processes.push(Load(Command::new(own.get_program()).args(arguments).spawn().unwrap()));
        pair
    }

    fn file(&self, name: &str) -> PathBuf {
        self.cluster.dir.join(name)
    }

    fn address(&self, offset: u16) -> String {
        format!("127.0.0.1:{}", self.cluster.port_base + offset)
    }

    /// Writes a map with this placement for tenant main. The other tenant stays on pageserver 1.
    fn place(&self, placement: Value) {
        let map = json!({
            "format": 1,
            "pageservers": [{"id": 1, "address": self.address(4)}, {"id": 2, "address": self.address(6)}],
            "tenants": [
                {"id": self.main, "name": "main", "ranges": [placement]},
                {"id": self.other, "name": "other", "ranges": [{"number": 0, "owner": 1}]},
            ],
        });
        fs::write(self.file("map.new"), map.to_string()).unwrap();
        fs::rename(self.file("map.new"), self.file("map.json")).unwrap();
    }

    /// Takes tenant main through the steps of a planned move.
    fn hand_over(&self, number: u16, from: u8, to: u8) {
        for (placement, pageserver, done) in [
            (json!({"number": number, "owner": from, "next": to}), from, "is ready to move"),
            (json!({"number": number + 1, "owner": to, "former": from}), to, "is attached"),
            (json!({"number": number + 1, "owner": to}), from, "is detached"),
        ] {
            self.place(placement);
            let (log, line) =
                (self.file(&format!("logs/pageserver-{pageserver}.log")), format!("{} {done}", self.main.as_str().unwrap()));
            wait_until(&line, MINUTE, || fs::read_to_string(&log).is_ok_and(|log| log.contains(&line)));
        }
    }

    fn has_files(&self, pageserver: u8, tenant: &Value) -> bool {
        self.file(&format!("pageserver-{pageserver}")).join(tenant.as_str().unwrap()).exists()
    }
}

#[test]
fn a_tenant_moves_away_and_back_with_its_commits_and_its_unlogged_rows() {
    let store = Server::start();
    let cluster = up_on(&store, "bucket-placement", Duration::ZERO);
    cluster.must(&["tenant", "create", "other"]);
    let pair = Pair::start(&cluster);
    // The bundle has two parts.
    cluster.sql("create unlogged table scratch as select g, repeat('x', 1000) filler from generate_series(1, 18000) g");
    let written = Writer::start(&cluster, "main").stop();
    cluster.must(&["endpoint", "stop", "main"]);
    assert!(!pair.has_files(2, &pair.main), "an empty pageserver claims nothing");

    pair.hand_over(0, 1, 2);
    assert_eq!(
        [pair.has_files(1, &pair.main), pair.has_files(2, &pair.main), pair.has_files(2, &pair.other)],
        [false, true, false]
    );
    let answer = cluster.http("GET", "/v1/tenants/main/branches/main", "");
    assert_eq!(answer.status, 503, "a tenant that has moved is not deleted: {}", answer.body);
    assert_says(&answer.body, &format!("it is on pageserver 2 at {}", pair.address(6)));
    assert_eq!(cluster.http("POST", "/v1/tenants", r#"{"name": "main"}"#).status, 503, "its name stays taken");
    assert_eq!(cluster.http("POST", "/v1/tenants/other/branches", r#"{"name": "dev", "from": "main"}"#).status, 201);

    pair.hand_over(1, 2, 1);
    fs::remove_dir_all(pair.file("endpoints/main")).unwrap();
    cluster.must(&["endpoint", "start", "main"]);
    assert_eq!(cluster.sql("select count(*) from scratch"), "18000");
    wait_until("the used bundle is deleted", MINUTE, || !store.objects().keys().any(|key| key.contains("/clean-stops/")));
    written.check(&cluster);
}

#[test]
fn a_restore_brings_back_the_tenants_of_all_pageservers() {
    let store = Server::start();
    let cluster = up_on(&store, "bucket-placement-restore", Duration::ZERO);
    cluster.must(&["tenant", "create", "other"]);
    let mut pair = Pair::start(&cluster);
    let written = Writer::start(&cluster, "main").stop();
    cluster.must(&["endpoint", "stop", "main"]);
    pair.hand_over(0, 1, 2);
    let heartbeats = || store.objects().into_keys().filter(|key| key.starts_with("heartbeats/")).count();
    wait_until("each pageserver has its heartbeat", MINUTE, || heartbeats() == 2);
    for Load(process) in &mut pair.processes {
        signal(process.id() as i32, libc::SIGTERM);
        assert!(process.wait().unwrap().success());
    }
    cluster.must(&["down"]);

    let new = Cluster::prepare("bucket-placement-restored");
    let report = restore(&new, &store.arguments(), &[]);
    assert!(
        report["had_stopped"] == true && items(&report["damage"]).is_empty() && items(&report["losses"]).is_empty(),
        "{report}"
    );
    assert_eq!(items(&report["restored"]).len(), 2, "{report}");
    written.check(&new);
}
