//! `ironpage status` for a cluster on this machine.

use super::remains;
use crate::error::Result;
use crate::output::health::{Health, verdict};
use crate::output::{self, Format};
use crate::remote::health::HttpsClient;
use ironpage_cluster::cluster::Cluster;
use ironpage_cluster::follow::status::FollowerStatus;
use ironpage_cluster::safekeeper::losses;
use ironpage_cluster::settings::safekeepers::joined;
use ironpage_cluster::status;
use ironpage_cluster::status::bucket::{self, BucketStatus};
use ironpage_cluster::status::model::{BranchStatus, Status};
use ironpage_cluster::time;
use ironpage_endpoint::escape::printable;
use ironpage_endpoint::names::branch_label;
use ironpage_endpoint::progress::{self, bytes};
use ironpage_layout::Lsn;
use ironpage_storage_api::bucket::Branch;

/// Prints the status, and returns whether anything is wrong. A stopped cluster serves nobody, so it counts as that.
pub fn status(cluster: &Cluster, format: Format) -> Result<Health> {
    let status = status::collect(cluster, &HttpsClient)?;
    output::answer(format, &status, || tables(&status).join("\n"))?;
    Ok(if status.problems.is_empty() && !status.is_stopped() { Health::Good } else { Health::Bad })
}

fn tables(status: &Status) -> Vec<String> {
    let mut lines = vec![match status.problems.len() {
        0 if status.is_stopped() => "the cluster is stopped".into(),
        count => verdict("the cluster", count),
    }];
    lines.extend(status.problems.iter().map(|problem| format!("! {problem}")));
    lines.extend(losses::in_words(&status.losses).iter().map(|line| format!("  {line}")));
    lines.push(String::new());
    lines.push(format!("{:<11} {:<14} {:<8} {:<9} {:<22} LOG", "KIND", "NAME", "PID", "STATE", "LISTENS ON"));
    for process in &status.processes {
        let pid = process.pid.map_or("-".into(), |pid| pid.to_string());
        let listen = process.listen.join(",");
        lines.push(format!(
            "{:<11} {:<14} {pid:<8} {:<9} {listen:<22} {}",
            process.kind,
            process.name,
            process.phase,
            process.log.display()
        ));
        lines.extend(process.project.iter().map(|project| format!("{:<11} of project '{project}'", "")));
        if !process.remark.is_empty() {
            lines.push(format!("{:<11} {}", "", process.remark));
        }
    }
    if status.processes.iter().any(|process| process.cores > Some(1)) {
        let cores = status.processes.iter().filter_map(|process| Some(format!("{} has {}", process.name, process.cores?)));
        lines.push(format!("cores: {}", cores.collect::<Vec<_>>().join(", ")));
    }
    lines.extend(status.report.notices.iter().map(|notice| format!("note: {notice}")));
    lines.extend(status.report.deleted_branches.iter().map(|left| format!("note: {}", remains::in_words(left))));
    lines.push(String::new());
    if !status.remark.is_empty() {
        lines.push(format!("cannot list the branches: {}", status.remark));
        return lines;
    }
    let label = |branch: &BranchStatus| branch_label(&branch.tenant, &branch.name);
    let width = status.branches.iter().map(|branch| label(branch).len()).max().unwrap_or(0).max(12);
    let parents = status.branches.iter().filter_map(|branch| branch.parent.as_ref()).map(String::len).max().unwrap_or(0).max(12);
    let endpoints = status.branches.iter().filter_map(|branch| branch.endpoint.as_ref()).map(String::len).fold(8, usize::max);
    let members = status.branches.iter().map(|branch| member_list(branch).len()).fold(11, usize::max);
    // The last column comes only with projects, because scripts read the others by their position.
    let has_projects = status.branches.iter().any(|branch| branch.project.is_some());
    let ending = |survives: &str, project: &str| if has_projects { format!("{survives:<10} {project}") } else { survives.into() };
    lines.push(format!(
        "{:<width$} {:<32} {:<parents$} {:<14} {:<14} {:<14} {:>10} {:>10} {:<endpoints$} {:<members$} {}",
        "BRANCH",
        "ID",
        "PARENT",
        "COMMIT",
        "INGESTED",
        "FLUSHED",
        "LIVE",
        "DISK",
        "ENDPOINT",
        "SAFEKEEPERS",
        ending("SURVIVES", "PROJECT")
    ));
    // What no daemon can tell would otherwise look like lost data.
    let known = |lsn: &str| if lsn == "0/0" { "-" } else { lsn }.to_string();
    let size = |bytes: u64| if bytes == 0 { "-".to_string() } else { progress::bytes(bytes) };
    for branch in &status.branches {
        lines.push(format!(
            "{:<width$} {:<32} {:<parents$} {:<14} {:<14} {:<14} {:>10} {:>10} {:<endpoints$} {:<members$} {}",
            label(branch),
            branch.id,
            branch.parent.as_deref().unwrap_or("-"),
            known(&branch.commit_lsn),
            known(&branch.last_record_lsn),
            known(&branch.disk_consistent_lsn),
            size(branch.logical_size),
            size(branch.disk_size),
            branch.endpoint.as_deref().unwrap_or("-"),
            member_list(branch),
            ending(&survives(branch), branch.project.as_deref().unwrap_or("-"))
        ));
    }
    lines.extend(slot_table(&status.branches, width));
    lines.extend(replica_table(&status.branches, width));
    lines.extend(follower_table(&status.followers));
    lines.extend(status.bucket.iter().flat_map(bucket_lines));
    lines
}

/// Empty if no branch has a logical replication slot. `width` is that of the longest label of a branch.
fn slot_table(branches: &[BranchStatus], width: usize) -> Vec<String> {
    let slots = Vec::from_iter(branches.iter().flat_map(|branch| branch.slots.iter().map(move |slot| (branch, slot))));
    let Some(names) = slots.iter().map(|(_, slot)| slot.name.len().max(12)).max() else { return Vec::new() };
    let line = |[name, branch, confirmed, kept, limit, state]: [&str; 6]| {
        format!("{name:<names$} {branch:<width$} {confirmed:<14} {kept:>10} {limit:>10} {state}")
    };
    let rows = slots.iter().map(|(branch, slot)| {
        let state = match slot.wal_bytes {
            _ if slot.is_lost => "lost: drop it, and copy the data to its subscriber again",
            _ if slot.needs_damaged_wal => "needs WAL that is damaged or missing: put the object back, or drop the slot",
            kept if kept > slot.limit_bytes => "beyond its limit, and about to be lost: raise ironpage.max_slot_wal_size",
            kept if kept > slot.limit_bytes / 4 * 3 => {
                "near its limit: see to its subscriber, or raise ironpage.max_slot_wal_size"
            }
            _ => "ok",
        };
        let (label, confirmed) = (branch_label(&branch.tenant, &branch.name), slot.confirmed_lsn.to_string());
        let project = branch.project.as_ref().map(|name| format!(" (project '{name}')")).unwrap_or_default();
        line([&slot.name, &label, &confirmed, &bytes(slot.wal_bytes), &bytes(slot.limit_bytes), state]) + &project
    });
    [String::new(), line(["SLOT", "BRANCH", "CONFIRMED", "WAL KEPT", "LIMIT", "STATE"])].into_iter().chain(rows).collect()
}

/// Empty if no read replica runs.
fn replica_table(branches: &[BranchStatus], width: usize) -> Vec<String> {
    let replicas = Vec::from_iter(branches.iter().flat_map(|branch| branch.replicas.iter().map(move |it| (branch, it))));
    let Some(names) = replicas.iter().map(|(_, replica)| replica.name.len().max(12)).max() else { return Vec::new() };
    let line = |[name, branch, applied, behind, lag, feedback]: [&str; 6]| {
        format!("{name:<names$} {branch:<width$} {applied:<14} {behind:>10} {lag:>10} {feedback}")
    };
    let rows = replicas.iter().map(|(branch, replica)| {
        let (label, applied) = (branch_label(&branch.tenant, &branch.name), replica.applied_lsn.to_string());
        let (lag, feedback) =
            (format!("{} ms", replica.lag_ms), replica.xmin.map_or("off".into(), |xmin| format!("xmin {xmin}")));
        let note = if replica.silent { " (the replica does not report, so its lag may be less)" } else { "" };
        line([&replica.name, &label, &applied, &bytes(replica.lag_bytes), &lag, &feedback]) + note
    });
    [String::new(), line(["REPLICA", "BRANCH", "APPLIED", "BEHIND", "LAG", "FEEDBACK"])].into_iter().chain(rows).collect()
}

/// Empty if the cluster follows no server.
fn follower_table(followers: &[FollowerStatus]) -> Vec<String> {
    let mut lines = Vec::new();
    if followers.is_empty() {
        return lines;
    }
    lines.push(String::new());
    lines.push(format!(
        "{:<12} {:<8} {:<10} {:<14} {:<14} {:<14} {:>12} {:>9} SOURCE",
        "FOLLOWED", "PID", "STATE", "RECEIVED", "COMMITTED", "SOURCE AT", "LAG BYTES", "LAG"
    ));
    for follower in followers {
        let pid = follower.pid.map_or("-".into(), |pid| pid.to_string());
        lines.push(format!(
            "{:<12} {pid:<8} {:<10} {:<14} {:<14} {:<14} {:>12} {:>7} s {}",
            printable(follower.project.as_ref().unwrap_or(&follower.tenant)),
            follower.state,
            follower.received_lsn,
            follower.committed_lsn,
            follower.source_lsn,
            follower.lag_bytes,
            follower.lag_seconds,
            follower.source
        ));
        if follower.state == "backup" {
            lines.push(format!("{:<12} {} bytes copied", "", follower.backup_bytes));
        }
        if !follower.message.is_empty() {
            lines.push(format!("{:<12} {}", "", follower.message));
        }
    }
    lines
}

/// `1,2,3`, or `1,2,3>1,2,4` in the middle of a move.
fn member_list(branch: &BranchStatus) -> String {
    match (joined(&branch.safekeepers, ","), joined(&branch.next_safekeepers, ",")) {
        (members, _) if members.is_empty() => "-".into(),
        (members, next) if next.is_empty() => members,
        (members, next) => format!("{members}>{next}"),
    }
}

fn survives(branch: &BranchStatus) -> String {
    match branch.survives_failures {
        None => "-".into(),
        Some(..0) => "no quorum".into(),
        Some(0) => "no failure".into(),
        Some(1) => "1 failure".into(),
        Some(count) => format!("{count} failures"),
    }
}

fn bucket_row((label, branch): (String, &Branch)) -> [String; 8] {
    let lsn = |lsn: Lsn| if lsn.is_valid() { lsn.to_string() } else { "-".into() };
    let [layers, pending, evicted, wal] =
        [branch.layer_bytes, branch.pending_layer_bytes, branch.evicted_bytes, branch.wal_bytes].map(bytes);
    [
        label,
        lsn(branch.uploaded_lsn),
        lsn(branch.confirmed_lsn),
        format!("{} s", branch.lag_seconds),
        layers,
        pending,
        evicted,
        wal,
    ]
}

fn bucket_lines(bucket: &BucketStatus) -> Vec<String> {
    let total = bytes(bucket.status.tenants.iter().map(|tenant| tenant.bytes).sum());
    let silent = Vec::from_iter(bucket::silent_pageservers(&bucket.status)).join(" and ");
    let gap = if silent.is_empty() { silent } else { format!(", without the tenants of {silent}") };
    let mut lines = vec![String::new(), format!("bucket {} has {total}{gap}", bucket.status.url)];
    if bucket.status.tenants.iter().any(|tenant| tenant.encryption.is_some()) {
        let left = bucket
            .status
            .tenants
            .iter()
            .map(|it| it.encryption.as_ref().map_or(it.bytes, |it| it.unencrypted_bytes.unwrap_or(0)));
        let except =
            Some(left.sum()).filter(|left| *left > 0).map(|left| format!(", except for {} of older objects", bytes(left)));
        lines.push(format!("it is encrypted{}", except.unwrap_or_default()));
    }
    let head = ["BRANCH", "UPLOADED", "CONFIRMED", "BEHIND", "LAYERS", "TO UPLOAD", "ONLY THERE", "WAL"];
    // Indented, because scripts take a line that begins with a branch's name for its row in the table above.
    lines.extend(output::table(head, bucket::branches(&bucket.status).map(bucket_row)).iter().map(|line| format!("  {line}")));
    if bucket.restored_layer_bytes > 0 {
        let [all, evicted] = [bucket.restored_layer_bytes, bucket.restored_evicted_bytes].map(bytes);
        lines.push(format!("the rows leave out {all} of layers from before a restore, of which only the bucket has {evicted}"));
    }
    lines
        .extend(bucket.risks.iter().map(|risk| format!("losing the storage of {} would cost {}", risk.of.join(", "), risk.cost)));
    if !bucket.status.problems.is_empty() && bucket.status.tenants.iter().any(|tenant| tenant.bytes == 0) {
        lines.push("note: the pageserver has not seen all of the bucket since its start, so this is the worst case".into());
    }
    if let Some(recovery) = &bucket.status.recovery {
        let time = time::clock(&time::utc(recovery.time_us));
        lines.extend(
            recovery.damage.iter().chain(&recovery.losses).map(|loss| format!("note: in the recovery at {time}: {loss}")),
        );
    }
    lines
}
