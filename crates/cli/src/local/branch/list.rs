//! `branch list`.

use crate::error::Result;
use crate::local::remains;
use crate::output::tree::Shape;
use crate::output::{self, Format};
use ironpage_cluster::cluster::Cluster;
use ironpage_cluster::{connstr, time};
use ironpage_endpoint::api::{Branch, Kind};
use ironpage_endpoint::progress;
use ironpage_layout::{Lsn, TimelineId};
use serde::Serialize;
use std::collections::BTreeSet;

/// A branch of the API, with what only this machine knows.
#[derive(Serialize)]
struct Listed<'a> {
    #[serde(flatten)]
    branch: &'a Branch,
    /// The endpoint that runs on the branch and writes to it.
    endpoint: Option<&'a str>,
}

pub fn list(cluster: &Cluster, tenant: &str, shape: Shape, format: Format) -> Result<()> {
    let all = cluster.api().branches(tenant)?;
    let (archives, mut branches): (Vec<_>, Vec<_>) = all.iter().cloned().partition(|branch| branch.kind == Kind::Archive);
    for branch in branches.iter_mut().filter(|branch| archives.iter().any(|archive| branch.reads_from_id == Some(archive.id))) {
        (branch.reads_from, branch.reads_from_id) = (None, None);
    }
    branches.sort_by(|a, b| (a.created_at_us, &a.name).cmp(&(b.created_at_us, &b.name)));
    let order = shape.order(&branches, |branch| (branch.id, branch.parent_id));
    let endpoint = |branch: &Branch| connstr::serving(cluster, tenant, &branch.name).map(|endpoint| endpoint.name.as_str());
    let listed: Vec<_> = order.iter().map(|(_, branch)| Listed { branch, endpoint: endpoint(branch) }).collect();
    output::answer(format, &listed, || table(&order, &all, shape, endpoint))?;
    if format == Format::People {
        // These lines go to standard error, because scripts search the table to see whether a branch exists.
        let deleted = cluster.api().report().unwrap_or_default().deleted_branches;
        deleted.iter().filter(|left| left.tenant == tenant).for_each(|left| progress::line(&remains::in_words(left)));
    }
    Ok(())
}

/// The branch that another one reads, if that is not the one it was made from.
fn reads(branch: &Branch, existing: &BTreeSet<TimelineId>) -> String {
    match branch.reads_from.as_ref().zip(branch.reads_from_id) {
        Some((name, id)) if !existing.contains(&id) => format!("{name} (deleted)"),
        Some((name, id)) if Some(id) != branch.parent_id => name.clone(),
        _ => "-".into(),
    }
}

/// A restore of the cluster continues each branch on a new timeline. The branch point stays with the old one, which is an archive
/// with the same time of creation. `None` for a root, and if the timeline that knew the point is gone.
fn branched_at(branch: &Branch, all: &[Branch]) -> Option<Lsn> {
    match all.iter().find(|other| Some(other.id) == branch.ancestor_id) {
        Some(old) if old.kind == Kind::Archive && old.created_at_us == branch.created_at_us => branched_at(old, all),
        None if branch.kind == Kind::Archive || branch.replaced_at_us.is_some() => None,
        _ => branch.branched_at(),
    }
}

fn table<'a>(order: &[(String, &Branch)], all: &[Branch], shape: Shape, endpoint: impl Fn(&Branch) -> Option<&'a str>) -> String {
    let width = order.iter().map(|(lines, branch)| lines.chars().count() + branch.name.len()).max().unwrap_or(0).max(16);
    let parents = order.iter().filter_map(|(_, branch)| branch.parent.as_ref()).map(String::len).max().unwrap_or(0).max(12);
    // Only a tree shows which branch reads from which.
    let existing = order.iter().map(|(_, branch)| branch.id).collect();
    let read = order.iter().map(|(_, branch)| reads(branch, &existing).len()).max().unwrap_or(0).max(12);
    let reads = |text: &str| if shape == Shape::Tree { format!("{text:<read$} ") } else { String::new() };
    let mut text = format!(
        "{:<width$} {:<8} {:<parents$} {}{:<14} {:<14} {:>14} {:<32} {:<32} ENDPOINT",
        "NAME",
        "KIND",
        "PARENT",
        reads("READS FROM"),
        "BRANCHED AT",
        "HEAD",
        "BYTES",
        "CREATED",
        "GOES AWAY"
    );
    for (lines, branch) in order {
        text += &format!(
            "\n{:<width$} {:<8} {:<parents$} {}{:<14} {:<14} {:>14} {:<32} {:<32} {}",
            format!("{lines}{}", branch.name),
            branch.kind,
            branch.parent.as_deref().unwrap_or("-"),
            reads(&self::reads(branch, &existing)),
            branched_at(branch, all).map_or("-".into(), |lsn| lsn.to_string()),
            branch.last_record_lsn.to_string(),
            Some(branch.logical_size).filter(|bytes| *bytes > 0).map_or("-".into(), |bytes| bytes.to_string()),
            time::local(branch.created_at_us),
            branch.expires_at_us.map_or("-".into(), time::local),
            endpoint(branch).unwrap_or("-"),
        );
        if let Some(stopped) = branch.stopped.as_deref().filter(|stopped| !stopped.is_empty()) {
            text += &format!("\n{:<width$} {stopped}", "");
        }
    }
    text
}
