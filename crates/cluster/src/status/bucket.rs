//! Shows how much of each branch the bucket has, and what the loss of each disk would cost.

use crate::cluster::Cluster;
use crate::daemons::directory::file_system;
use crate::settings::pageservers;
use crate::{daemon_kind, daemons};
use ironpage_endpoint::api::{self, Kind};
use ironpage_endpoint::names::branch_label;
use ironpage_endpoint::progress::bytes;
use ironpage_storage_api::bucket::{Branch, Status};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

const BUCKET: &str = "bucket";
/// Number of losses that a sentence names at most.
const LISTED_MAX: usize = 5;

#[derive(Serialize)]
pub struct BucketStatus {
    #[serde(flatten)]
    pub status: Status,
    pub risks: Vec<Risk>,
    /// The size of the layers from before a restore. Their timelines are no branches, so `status` has no rows for them.
    pub restored_layer_bytes: u64,
    /// The part of these that is not on the pageserver's disk.
    pub restored_evicted_bytes: u64,
}

#[derive(Serialize)]
pub struct Risk {
    /// The daemons, and perhaps the bucket, whose data is lost together.
    pub of: Vec<String>,
    pub cost: String,
}

impl BucketStatus {
    pub fn new(cluster: &Cluster, mut status: Status, known: &[api::Branch]) -> BucketStatus {
        let archives: BTreeSet<_> = known.iter().filter(|branch| branch.kind == Kind::Archive).map(|branch| branch.id).collect();
        let evicted_bytes = branches(&status).map(|(_, branch)| branch.evicted_bytes).sum();
        let restored = || branches(&status).map(|(_, branch)| branch).filter(|branch| archives.contains(&branch.id));
        let restored_layer_bytes = restored().map(|branch| branch.layer_bytes).sum();
        let restored_evicted_bytes = restored().map(|branch| branch.evicted_bytes).sum();
        status.tenants.iter_mut().for_each(|tenant| tenant.branches.retain(|branch| !archives.contains(&branch.id)));
        let copies = cluster.settings.safekeepers.copies;
        let map = cluster.map().unwrap_or_default();
        let risk = |of: Vec<String>| {
            let is_there = |tenant| map.tenant(tenant).is_none_or(|row| of.contains(&pageservers::name(row.placement().owner.0)));
            let mut exposed = status.clone();
            // The loss of a pageserver only concerns its own tenants.
            exposed.tenants.retain(|tenant| is_quorum(&of, copies) || is_there(tenant.id));
            Risk { cost: cost(&exposed, evicted_bytes, copies, &of), of }
        };
        let risks = disks(cluster).into_iter().map(risk).collect();
        BucketStatus { status, risks, restored_layer_bytes, restored_evicted_bytes }
    }
}

pub fn branches(status: &Status) -> impl Iterator<Item = (String, &Branch)> {
    status
        .tenants
        .iter()
        .flat_map(|tenant| tenant.branches.iter().map(|branch| (branch_label(&tenant.name, &branch.name), branch)))
}

/// The pageservers whose tenants the status lacks.
pub fn silent_pageservers(status: &Status) -> impl Iterator<Item = String> {
    status.silent_pageservers.iter().map(|id| pageservers::name(*id))
}

/// What lies on each file system and in the store, and then what lies on this machine.
fn disks(cluster: &Cluster) -> Vec<Vec<String>> {
    let mut disks = BTreeMap::<_, Vec<String>>::new();
    let (elsewhere, here): (Vec<_>, Vec<_>) = daemons::all(cluster).into_iter().partition(daemons::Daemon::is_elsewhere);
    for daemon in here {
        disks.entry(file_system(&daemon.dir)).or_default().push(daemon.name().into());
    }
    let of_daemons: Vec<_> = disks.keys().copied().collect();
    let dir = cluster.settings.bucket.as_ref().and_then(|bucket| bucket.location(&cluster.dir).directory());
    let dir = dir.or_else(|| cluster.installed()?.bucket_dir.clone());
    disks.entry(dir.and_then(|dir| file_system(&dir))).or_default().push(BUCKET.into());
    let machine = of_daemons.iter().filter_map(|disk| disks.get(disk)).flatten().cloned().collect();
    let elsewhere = elsewhere.iter().map(|daemon| vec![daemon.name().to_string()]);
    disks.into_values().rev().chain(elsewhere).chain((of_daemons.len() > 1).then_some(machine)).collect()
}

fn is_quorum(lost: &[String], copies: usize) -> bool {
    lost.iter().filter(|name| name.starts_with(daemon_kind::Kind::Safekeeper.name())).count() > copies / 2
}

fn cost(status: &Status, evicted_bytes: u64, copies: usize, lost: &[String]) -> String {
    let count = |kind: &str| lost.iter().filter(|name| name.starts_with(kind)).count();
    let pageserver = count(daemon_kind::Kind::Pageserver.name()) > 0;
    let concerns_all_tenants = count(BUCKET) > 0 || is_quorum(lost, copies);
    let silent = silent_pageservers(status).find(|name| concerns_all_tenants || lost.contains(name));
    match (count(BUCKET) > 0, pageserver, is_quorum(lost, copies)) {
        (true, true, _) => "all data. `ironpage up --bucket URL` moves the bucket of a stopped cluster elsewhere".into(),
        (true, false, true) => "all WAL, so no endpoint could write again; only the pageserver's layers would be left".into(),
        _ if let Some(name) = silent => format!("an unknown amount, because {name} does not answer"),
        (true, ..) if evicted_bytes > 0 => {
            format!("{} of layers that only the bucket has, and branching in the past", bytes(evicted_bytes))
        }
        (true, ..) => "no current data, only branching at points in time whose WAL the safekeepers have deleted".into(),
        (false, false, false) => "nothing, as long as the other safekeepers keep their disks".into(),
        _ if status.taken_by.is_some() => "every commit since another cluster took the bucket over".into(),
        (false, _, true) => format!("{}; `ironpage restore` rebuilds the cluster", listed(not_in_bucket(status))),
        (false, true, false) => format!("{}; the pageserver recovers by itself", listed(only_at_pageserver(status))),
    }
}

fn not_in_bucket(status: &Status) -> Vec<String> {
    let commits = branches(status).filter_map(|(label, branch)| match branch.uploaded_lsn {
        lsn if !lsn.is_valid() => Some(format!("all of {label}")),
        lsn => (lsn < branch.committed_lsn).then(|| format!("the commits of {label} after {lsn} ({} s)", branch.lag_seconds)),
    });
    let changed = status.tenants.iter().filter(|tenant| !tenant.metadata_in_bucket);
    commits.chain(changed.map(|tenant| latest_changes(&tenant.name))).collect()
}

fn only_at_pageserver(status: &Status) -> Vec<String> {
    let imports = branches(status).filter(|(_, branch)| !branch.has_base).map(|(label, _)| format!("all of {label}"));
    let changed = status.tenants.iter().filter(|tenant| !tenant.metadata_in_bucket && !tenant.metadata_at_safekeepers);
    imports.chain(changed.map(|tenant| latest_changes(&tenant.name))).collect()
}

fn latest_changes(tenant: &str) -> String {
    format!("the latest changes to the list of branches of tenant {tenant}")
}

fn listed(losses: Vec<String>) -> String {
    match losses.len() {
        0 => "nothing".into(),
        1..=LISTED_MAX => losses.join(", "),
        count => format!("{} and {} more", losses[..LISTED_MAX].join(", "), count - LISTED_MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cost_of_losing_a_disk_depends_on_which_components_share_it() {
        let json = r#"{"url":"b","place":"elsewhere","grace_seconds":0,"problems":[],"tenants":[{"id":"ID","name":"main","bytes":1,
            "metadata_at_safekeepers":true,"metadata_in_bucket":true,"branches":[{"id":"ID","name":"dev","has_base":true,
            "committed_lsn":"0/30","uploaded_lsn":"0/20","confirmed_lsn":"0/10","lag_seconds":4,"layer_bytes":1,
            "pending_layer_bytes":0,"evicted_bytes":0,"wal_bytes":0}]}]}"#;
        let mut status: Status = serde_json::from_str(&json.replace("ID", &"1".repeat(32))).unwrap();
        for (lost, evicted_bytes, expected) in [
            ("safekeeper-1", 0, "nothing"),
            ("safekeeper-1 pageserver-1", 9, "nothing; the pageserver recovers"),
            ("safekeeper-1 safekeeper-2", 0, "the commits of dev after 0/20 (4 s)"),
            ("bucket", 0, "no current data"),
            ("bucket", 9, "layers that only the bucket has"),
            ("pageserver-1 bucket", 0, "all data"),
        ] {
            let said = cost(&status, evicted_bytes, 3, &lost.split(' ').map(String::from).collect::<Vec<_>>());
            assert!(said.contains(expected), "{lost}: {said}");
        }
        assert!(cost(&status, 0, 5, &["safekeeper-1".into(), "safekeeper-2".into()]).starts_with("nothing"));
        status.tenants[0].branches[0].has_base = false;
        assert!(cost(&status, 0, 3, &["pageserver-1".into()]).starts_with("all of dev"));
    }

    #[test]
    fn does_not_call_a_loss_harmless_while_the_pageserver_of_its_tenants_is_silent() {
        let json = r#"{"url":"b","place":"elsewhere","grace_seconds":0,"problems":[],"tenants":[],"silent_pageservers":[2]}"#;
        let status: Status = serde_json::from_str(json).unwrap();
        let unknown = "an unknown amount, because pageserver-2 does not answer";
        for (lost, expected) in [
            ("pageserver-2", unknown),
            ("bucket", unknown),
            ("safekeeper-1 safekeeper-2", unknown),
            ("pageserver-1", "nothing"),
            ("safekeeper-1", "nothing"),
            ("pageserver-2 bucket", "all data"),
        ] {
            let said = cost(&status, 0, 3, &lost.split(' ').map(String::from).collect::<Vec<_>>());
            assert!(said.starts_with(expected), "{lost}: {said}");
        }
    }
}
