//! Tenants with one branch that has no pages, sent in hand-made frames. Thousands of real ones would take an hour and 60 GB.
//!
//! Each has what a sleeping tenant has: a journal, a layer, objects in the bucket, and a timeline and a register on the
//! safekeepers.

use crate::bad_input::frames::{ADMIN, HELLO_REPLY, Identity, Stranger, frame, id};
use ironpage_tests::Cluster;
use serde_json::{Value, json};

const TIMELINE_CREATE: u16 = 0x50;
const TIMELINE_CREATED: u16 = 0x51;
const IMPORT_ITEM: u16 = 0x52;
const IMPORT_END: u16 = 0x53;
/// The beginning of the third WAL segment, as after an import.
const START: u64 = 0x0200_0000;

pub struct Maker<'a> {
    cluster: &'a Cluster,
    control: Vec<u8>,
    version: u32,
    safekeepers: Vec<Value>,
    pageservers: Vec<Value>,
}

impl Maker<'_> {
    /// Stops endpoint `main`, whose `pg_control` all tenants get.
    pub fn new(cluster: &Cluster) -> Maker<'_> {
        let version = cluster.sql("show server_version_num").parse().unwrap();
        let control = cluster.process("postgres", "main").data_dir.join("global/pg_control");
        cluster.must(&["endpoint", "stop", "main"]);
        let safekeepers = (0..3).map(|number| cluster.nth("safekeeper", number).listen[0].as_str().into()).collect();
        let pageservers = super::column(cluster, "/address");
        Maker { cluster, control: std::fs::read(control).unwrap()[..296].to_vec(), version, safekeepers, pageservers }
    }

    pub fn make(&self, name: &str) {
        let answer = self.cluster.http("POST", "/v1/tenants", &json!({ "name": name }).to_string());
        assert_eq!(answer.status, 201, "{}", answer.body);
        let tenant: Value = serde_json::from_str(&answer.body).unwrap();
        let owner = &self.pageservers[tenant["pageserver"].as_u64().unwrap() as usize - 1];
        let tenant = id(tenant["id"].as_str().unwrap());
        let system_id = u64::from_le_bytes(self.control[..8].try_into().unwrap());
        let identity = Identity { tenant, timeline: tenant, system_id, postgres_version: self.version };
        let create = |address: &Value, more: &[Vec<u8>]| {
            let lsns = [START, START - 0x100, system_id].map(u64::to_le_bytes).concat();
            let sizes = [self.version, 4].map(u32::to_le_bytes).concat();
            let mut daemon = Stranger::connect(address.as_str().unwrap());
            daemon.send(&identity.hello(ADMIN));
            daemon.expect(HELLO_REPLY, name);
            daemon.send(&frame(TIMELINE_CREATE, 0, &[&tenant[..], &tenant, &lsns, &sizes, &[0; 16], b"main"].concat()));
            daemon.send(&more.concat());
            daemon.expect(TIMELINE_CREATED, name);
        };
        let control = [&[1, 0, 0, 0][..], &[0; 20], &self.control].concat();
        create(owner, &[frame(IMPORT_ITEM, 0, &control), frame(IMPORT_END, 0, &[1u64, 0].map(u64::to_le_bytes).concat())]);
        self.safekeepers.iter().for_each(|address| create(address, &[]));
        let members = json!({ "members": [1, 2, 3] }).to_string();
        let answer = self.cluster.http("PUT", &format!("/v1/tenants/{name}/branches/main/safekeepers"), &members);
        assert_eq!(answer.status, 200, "{}", answer.body);
    }
}
