//! An endpoint's token covers its branch and the data that the branch inherits, and nothing else.

use super::listeners::{self, Listener, Protocol, call, denial, hello, identity};
use super::{client, token, token_of_endpoint};
use crate::bad_input::frames::*;
use ironpage_tests::{Cluster, tls};

const STANDING: u16 = 0x23;
const DESCRIBE: u16 = 0x25;
const GREETING: u16 = 0x10;
const TIMELINE_CREATE: u16 = 0x50;
const TIMELINE_DELETE: u16 = 0x56;
const TIMELINE_TRIM: u16 = 0x59;
const CLEAN_STOP_REMOVE: u16 = 0x62;
const REGISTER_REQUEST: u16 = 0x70;
const MEMBER_REQUEST: u16 = 0x80;
const SCRUB_REQUEST: u16 = 0xa0;

/// Somebody who has taken over an endpoint, and so has its token.
struct Holder {
    client: tls::Client,
    token: String,
}

impl Holder {
    fn open(&self, listener: &Listener, branch: Identity, role: u16) -> tls::Stream {
        let mut stream = listener.secured(&self.client);
        let reply = call(&mut stream, &hello(branch, role, &self.token)).expect("an answer");
        assert_eq!(reply.kind, HELLO_REPLY, "{listener}, role {role}: {}", String::from_utf8_lossy(&reply.payload));
        if role == PROPOSER {
            assert_eq!(call(&mut stream, b"").expect("a greeting").kind, GREETING);
        }
        stream
    }

    #[track_caller]
    fn gets(&self, listener: &Listener, branch: Identity, role: u16, request: &[u8], kind: u16) {
        let reply = call(&mut self.open(listener, branch, role), request).expect("an answer");
        assert_eq!(reply.kind, kind, "{listener}: {}", String::from_utf8_lossy(&reply.payload));
    }

    #[track_caller]
    fn may_not_send(&self, listener: &Listener, branch: Identity, role: u16, request: &[u8]) {
        let mut stream = self.open(listener, branch, role);
        let reply = call(&mut stream, request).expect("an answer");
        assert!(denial(stream, &reply).contains("does not allow"));
    }

    #[track_caller]
    fn may_not_open(&self, listener: &Listener, branch: Identity, roles: &[u16]) {
        for role in roles {
            let mut stream = listener.secured(&self.client);
            let reply = call(&mut stream, &hello(branch, *role, &self.token)).expect("an answer");
            assert!(denial(stream, &reply).contains("does not allow"));
        }
    }
}

fn number(lsn: &str) -> u64 {
    let (high, low) = lsn.split_once('/').unwrap();
    u64::from_str_radix(high, 16).unwrap() << 32 | u64::from_str_radix(low, 16).unwrap()
}

fn wal(from: u64, until: u64) -> Vec<u8> {
    frame(WAL_START, 0, &[from, until, 0].map(u64::to_le_bytes).concat())
}

/// Asks for the first page of pg_database.
fn page(lsn: u64) -> Vec<u8> {
    let block = [1664u32, 0, 1262, 0, 0, 1].map(u32::to_le_bytes).concat();
    frame(GET_PAGES, 0, &[block, [lsn, lsn, 10_000].map(u64::to_le_bytes).concat()].concat())
}

/// Leaves table `t` on main, and the running endpoint `kid`.
pub fn check(cluster: &Cluster) {
    cluster.sql("create table t as select 1 i");
    for name in ["kid", "sibling"] {
        cluster.must(&["branch", "create", name]);
    }
    cluster.sql("insert into t values (2)");
    let [main, kid, sibling] = ["main", "kid", "sibling"].map(|name| identity(cluster, name));
    let [safekeeper, pageserver] = ["safekeeper", "pageserver"].map(|kind| listeners::first(cluster, kind, Protocol::Frames));
    let point = number(&cluster.branch("kid").parent_lsn.unwrap());
    let all_roles = [PROPOSER, WAL_READER, PAGE_READER, ADMIN];

    // The first start copies the WAL before the branch point.
    let unborn = Holder { client: client(cluster), token: token(cluster, &["--branch", "kid"]) };
    unborn.gets(&safekeeper, main, WAL_READER, &wal(point - 8, point), WAL_DATA);
    let beyond = [wal(point - 8, point + 1), wal(point, u64::MAX), wal(point - 8, 0)];
    for request in beyond.into_iter().chain([frame(STANDING, 0, &[0; 40]), frame(DESCRIBE, 0, &[0; 8])]) {
        unborn.may_not_send(&safekeeper, main, WAL_READER, &request);
    }
    for request in [frame(VOTE_REQUEST, 1000, &[0; 8]), frame(APPEND, 1, &[0; 32])] {
        unborn.may_not_send(&safekeeper, main, PROPOSER, &request);
    }
    unborn.may_not_open(&safekeeper, main, &[ADMIN]);

    cluster.must(&["endpoint", "start", "kid", "--branch", "kid"]);
    assert_eq!(cluster.sql_on("kid", "insert into t values (3); select sum(i) from t"), "4");
    cluster.must(&["tokens", "renew"]);
    let started = Holder { client: client(cluster), token: token_of_endpoint(cluster, "kid") };
    started.gets(&safekeeper, kid, WAL_READER, &wal(point, 0), WAL_DATA);
    started.may_not_open(&safekeeper, main, &all_roles);

    for holder in [&unborn, &started] {
        holder.gets(&pageserver, kid, PAGE_READER, &page(point), PAGES);
        holder.may_not_open(&pageserver, main, &all_roles);
        for listener in [&safekeeper, &pageserver] {
            holder.may_not_open(listener, sibling, &all_roles);
            holder.may_not_open(listener, Identity { tenant: [1; 16], ..kid }, &[ADMIN]);
            holder.may_not_open(listener, Identity { timeline: [0; 16], ..kid }, &[ADMIN]);
            holder.may_not_send(listener, kid, ADMIN, &frame(STATUS, 0, &[0; 8]));
            holder.may_not_send(listener, kid, ADMIN, &creation_of(sibling, point));
        }
        for Identity { tenant, timeline, .. } in [kid, main] {
            holder.may_not_send(&safekeeper, kid, ADMIN, &frame(TIMELINE_DELETE, 0, &[tenant, timeline].concat()));
            let trim = [&tenant[..], &timeline, &point.to_le_bytes()].concat();
            holder.may_not_send(&safekeeper, kid, ADMIN, &frame(TIMELINE_TRIM, 0, &trim));
        }
        for kind in [REGISTER_REQUEST, MEMBER_REQUEST] {
            holder.may_not_send(&safekeeper, kid, ADMIN, &frame(kind, 0, &[0; 64]));
        }
    }
    let api = listeners::first(cluster, "pageserver", Protocol::Http);
    only_looks_up(cluster, &api, &started, "kid");

    let lsn = cluster.branch("kid").parent_lsn.unwrap();
    cluster.must(&["endpoint", "start", "past", "--branch", "main", "--at", &lsn]);
    let reader = Holder { client: client(cluster), token: token_of_endpoint(cluster, "past") };
    let snapshot = identity(cluster, "at-past");
    reader.gets(&pageserver, snapshot, PAGE_READER, &page(point), PAGES);
    reader.may_not_send(&pageserver, snapshot, ADMIN, &frame(CLEAN_STOP_REMOVE, 0, &[0; 16]));
    reader.may_not_open(&pageserver, main, &all_roles);
    for branch in [main, snapshot] {
        reader.may_not_open(&safekeeper, branch, &all_roles);
    }
    // It may make its snapshot again, but not of a later moment, and may not make it last for ever.
    let later = format!(r#"{{"name":"at-past","kind":"snapshot","from":"{}","ttl_seconds":60}}"#, cluster.branch("main").id);
    for (request, body) in [
        ("POST /v1/tenants/main/branches", &*later),
        ("PATCH /v1/tenants/main/branches/at-past", r#"{"ttl_seconds":null}"#),
        ("PATCH /v1/tenants/main/branches/sibling", r#"{"ttl_seconds":1}"#),
        ("DELETE /v1/tenants/main/branches/sibling", ""),
        ("GET /v1/tenants/main/branches/sibling", ""),
    ] {
        assert_eq!(api.http(&reader.client, request, &reader.token, body).0, 403, "{request}");
    }
    cluster.must(&["endpoint", "stop", "past"]);
}

/// A replica of branch main reads its pages and its WAL, and can neither write nor fence the primary.
pub fn check_replica(cluster: &Cluster, name: &str) {
    cluster.must(&["branch", "create", "sibling"]);
    let [main, sibling] = ["main", "sibling"].map(|name| identity(cluster, name));
    let [safekeeper, pageserver] = ["safekeeper", "pageserver"].map(|kind| listeners::first(cluster, kind, Protocol::Frames));
    let point = number(&cluster.branch("sibling").parent_lsn.unwrap());
    let replica = Holder { client: client(cluster), token: token_of_endpoint(cluster, name) };
    replica.gets(&safekeeper, main, WAL_READER, &wal(point - 8, 0), WAL_DATA);
    replica.may_not_send(&safekeeper, main, PROPOSER, &frame(VOTE_REQUEST, 1000, &[0; 8]));
    replica.may_not_open(&safekeeper, main, &[ADMIN]);
    let with_term = frame(GET_PAGES, 1000, &page(point)[page(point).len() - 48..]);
    replica.gets(&pageserver, main, PAGE_READER, &with_term, PAGES);
    for request in [frame(BASE_BACKUP, 1000, &[point, 0].map(u64::to_le_bytes).concat()), frame(CLEAN_STOP_REMOVE, 0, &[0; 16])] {
        replica.may_not_send(&pageserver, main, ADMIN, &request);
    }
    for listener in [&safekeeper, &pageserver] {
        replica.may_not_open(listener, sibling, &[PROPOSER, WAL_READER, PAGE_READER, ADMIN]);
    }
    let api = listeners::first(cluster, "pageserver", Protocol::Http);
    for path in ["main/replicas/other".to_string(), format!("sibling/replicas/{name}"), "main/safekeepers".into()] {
        assert_eq!(
            api.http(&replica.client, &format!("PUT /v1/tenants/main/branches/{path}"), &replica.token, "").0,
            403,
            "{path}"
        );
    }
    cluster.sql("create table still_the_primary as table pg_description");
}

fn creation_of(branch: Identity, lsn: u64) -> Vec<u8> {
    let places = [lsn, 0, 1].map(u64::to_le_bytes).concat();
    let rest = [150_000u32, 1, 0, 0, 0, 0].map(u32::to_le_bytes).concat();
    frame(TIMELINE_CREATE, 0, &[&branch.tenant[..], &branch.timeline, &places, &rest, b"x"].concat())
}

/// Tries every operation of the API's description on the holder's own branch, on its parent and on its sibling.
fn only_looks_up(cluster: &Cluster, api: &Listener, holder: &Holder, own: &str) {
    let description = api.http(&holder.client, "GET /openapi.json", &token(cluster, &["--admin"]), "").1;
    let description: serde_json::Value = serde_json::from_str(&description).unwrap();
    let branches = [own, "main", "sibling", &cluster.branch("sibling").id].map(String::from);
    let mut allowed = std::collections::BTreeSet::new();
    for (path, operations) in description["paths"].as_object().unwrap() {
        for method in ["get", "post", "put", "patch", "delete"].into_iter().filter(|method| operations.get(method).is_some()) {
            for branch in if path.contains("{branch}") { &branches[..] } else { &branches[..1] } {
                let request =
                    format!("{} {}", method.to_uppercase(), path.replace("{tenant}", "main").replace("{branch}", branch));
                if api.http(&holder.client, &request, &holder.token, "").0 != 403 {
                    allowed.insert(request);
                }
            }
        }
    }
    // A first start asks where the ancestors' WAL is, and says which safekeepers have got the new branch.
    let expected = [
        "GET /v1/tenants/main".to_string(),
        "GET /v1/tenants/main/branches/main".into(),
        format!("GET /v1/tenants/main/branches/{own}"),
        format!("PUT /v1/tenants/main/branches/{own}/safekeepers"),
    ];
    assert_eq!(allowed, expected.into());
}

#[test]
fn only_an_administrator_begins_a_scrub_or_reads_its_findings() {
    let cluster = super::up("scrub-tokens");
    let (api, main) = (listeners::first(&cluster, "pageserver", Protocol::Http), identity(&cluster, "main"));
    let holder = Holder { client: client(&cluster), token: token_of_endpoint(&cluster, "main") };
    let [metrics, admin] = ["--metrics", "--admin"].map(|scope| token(&cluster, &[scope]));
    for (request, body) in
        [("GET /v1/scrub", ""), ("POST /v1/scrub", ""), ("POST /v1/tenants/main/findings", r#"{"findings":[]}"#)]
    {
        let statuses = ["", &holder.token, &metrics].map(|token| api.http(&holder.client, request, token, body).0);
        assert_eq!(statuses, [401, 403, 403], "{request}");
    }
    let safekeeper = listeners::first(&cluster, "safekeeper", Protocol::Frames);
    for request in [1, 2] {
        holder.may_not_send(&safekeeper, main, ADMIN, &frame(SCRUB_REQUEST, 0, &[request]));
    }
    assert_eq!(cluster.must(&["scrub", "--status"]).matches("none yet").count(), 5);
    assert!(api.http(&holder.client, "POST /v1/scrub", &admin, "").1.contains("began_ms"));
}
