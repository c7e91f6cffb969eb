//! The status of a cluster, as `status --json` prints it.

use super::bucket::BucketStatus;
use super::problems::Problem;
use crate::follow::status::FollowerStatus;
use crate::safekeeper::losses::BranchLoss;
use ironpage_endpoint::api::{Member, Report};
use ironpage_layout::TimelineId;
use ironpage_layout::wire::admin::{StatusReply, TimelineStatus};
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// What `status --json` prints. Scripts rely on it.
#[derive(Serialize)]
pub struct Status {
    pub processes: Vec<ProcessStatus>,
    pub branches: Vec<BranchStatus>,
    pub followers: Vec<FollowerStatus>,
    pub problems: Vec<Problem>,
    /// Left out in a cluster that has invited no machine.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub machines: Vec<ironpage_agent_wire::machines::MachineReport>,
    /// What would remain of each branch whose majority of safekeepers is lost.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub losses: Vec<BranchLoss>,
    /// Left out while the pageserver does not answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bucket: Option<BucketStatus>,
    /// Nothing in here fails `--check`.
    #[serde(flatten)]
    pub report: Report,
    /// Why the branches are not known. Not printed as JSON.
    #[serde(skip)]
    pub remark: String,
}

#[derive(Serialize)]
pub struct ProcessStatus {
    pub kind: &'static str,
    pub name: String,
    /// Null if there is no such process.
    pub pid: Option<i32>,
    pub state: &'static str,
    /// The state in more detail: running, starting, stopping, stopped, fenced, failed, dead, lost, refused, unreachable.
    pub phase: &'static str,
    /// The number of cores of a daemon that answers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cores: Option<u64>,
    pub listen: Vec<String>,
    /// The URL for Prometheus. Null for a safekeeper on another machine that does not answer, or that serves no metrics.
    pub metrics: Option<String>,
    /// For an endpoint that never started, the place of its future data directories.
    pub data_dir: PathBuf,
    pub log: PathBuf,
    /// The LSN that a read-only endpoint shows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_only_at: Option<String>,
    /// Whether the endpoint's branch is gone.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub orphaned: bool,
    /// The name of the project that an endpoint belongs to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// The counters of a daemon that answers, by name. LSNs are plain numbers.
    pub counters: BTreeMap<String, u64>,
    /// What people should know about the process besides. Not printed as JSON.
    #[serde(skip)]
    pub remark: String,
}

#[derive(Serialize)]
pub struct BranchStatus {
    pub name: String,
    pub tenant: String,
    pub id: String,
    pub parent: Option<String>,
    pub parent_lsn: Option<String>,
    // Positions and sizes of the branch's present state: `0/0` and 0 if no daemon can tell them.
    pub last_record_lsn: String,
    pub commit_lsn: String,
    pub disk_consistent_lsn: String,
    pub logical_size: u64,
    pub disk_size: u64,
    /// The endpoint that runs on the branch and writes to it.
    pub endpoint: Option<String>,
    /// Why the pageserver cannot ingest the branch's next record, and after which LSN it stopped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ingest_stopped: Option<String>,
    /// Empty until an endpoint has started on the branch.
    pub safekeepers: Vec<Member>,
    /// Empty unless the branch is in the middle of a move, when it needs a majority of these too.
    pub next_safekeepers: Vec<Member>,
    /// How many more safekeepers may fail before its commits stop; negative if they have stopped. Null if it has no safekeepers,
    /// or if the cluster is stopped.
    pub survives_failures: Option<i64>,
    /// The name of the project that its tenant is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Its logical replication slots.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub slots: Vec<ironpage_storage_api::Slot>,
    /// Its running read replicas.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<ironpage_storage_api::Replica>,
}

impl Status {
    pub fn is_stopped(&self) -> bool {
        self.processes.iter().all(|process| process.pid.is_none())
    }
}

pub(crate) fn find(reply: &StatusReply, id: TimelineId) -> Option<&TimelineStatus> {
    reply.timelines.iter().find(|timeline| timeline.timeline == id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_has_the_fields_and_order_that_scripts_rely_on() {
        let process = ProcessStatus {
            metrics: None,
            kind: "postgres",
            name: "main".into(),
            pid: Some(1),
            state: "running",
            phase: "running",
            cores: None,
            listen: vec!["127.0.0.1:5432".into()],
            data_dir: "/d".into(),
            log: "/l".into(),
            read_only_at: None,
            orphaned: false,
            project: None,
            counters: BTreeMap::from([("getpages".into(), 3)]),
            remark: "not shown".into(),
        };
        let branch = BranchStatus {
            name: "main".into(),
            tenant: "main".into(),
            id: "00".into(),
            parent: None,
            parent_lsn: None,
            last_record_lsn: "0/1".into(),
            commit_lsn: "0/1".into(),
            disk_consistent_lsn: "0/0".into(),
            logical_size: 1,
            disk_size: 2,
            endpoint: Some("main".into()),
            ingest_stopped: None,
            safekeepers: vec![1, 2, 3],
            next_safekeepers: Vec::new(),
            survives_failures: Some(1),
            project: None,
            slots: Vec::new(),
            replicas: Vec::new(),
        };
        let text = serde_json::to_string(&Status {
            processes: vec![process],
            branches: vec![branch],
            followers: Vec::new(),
            problems: Vec::new(),
            losses: Vec::new(),
            machines: Vec::new(),
            bucket: None,
            report: Report::default(),
            remark: "not shown".into(),
        })
        .unwrap();
        let wanted = concat!(
            r#"{"processes":[{"kind":"postgres","name":"main","pid":1,"state":"running","phase":"running","listen":["127.0.0.1:5432"],"metrics":null,"data_dir":"/d","log":"/l","counters":{"getpages":3}}],"#,
            r#""branches":[{"name":"main","tenant":"main","id":"00","parent":null,"parent_lsn":null,"last_record_lsn":"0/1","commit_lsn":"0/1","#,
            r#""disk_consistent_lsn":"0/0","logical_size":1,"disk_size":2,"endpoint":"main","#,
            r#""safekeepers":[1,2,3],"next_safekeepers":[],"survives_failures":1}],"followers":[],"problems":[],"#,
            r#""notices":[],"deleted_branches":[]}"#
        );
        assert_eq!(text, wanted);
    }
}
