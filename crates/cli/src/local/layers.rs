//! `ironpage layers`: shows what the pageserver stores for a branch.

use crate::error::{Error, Result};
use crate::output::{self, Format};
use ironpage_cluster::cluster::Cluster;
use ironpage_cluster::{layer_check, time};
use ironpage_endpoint::api::storage::{BranchName, Compaction, LayerFile, Layers};
use ironpage_endpoint::names::branch_in_words;
use ironpage_endpoint::progress::bytes;

/// Number of files, and of pins, that are listed without `--all`.
pub const LISTED_BY_DEFAULT: usize = 20;

/// Prints a summary, and then all files or so many of the largest.
pub fn layers(cluster: &Cluster, tenant: &str, branch: &str, largest: Option<usize>, format: Format) -> Result<()> {
    let layers = cluster.api().layers(tenant, branch, largest)?;
    output::answer(format, &layers, || {
        let mut lines = vec![branch_in_words(tenant, branch)];
        lines.extend(summary(&layers, largest.unwrap_or(usize::MAX)).iter().map(|(label, text)| format!("{label:<12}{text}")));
        if !layers.files.is_empty() {
            lines.push(String::new());
            let head = ["FILE", "ROLE", "SLOT", "TIER", "SIZE", "LSNS", "KEYS", "KEY RANGE"];
            lines.extend(output::table(head, layers.files.iter().map(row)));
        }
        if (layers.files.len() as u64) < layers.file_count {
            lines.push(format!("these are the largest {} of {} files; `--all` lists all", layers.files.len(), layers.file_count));
        }
        lines.join("\n")
    })
}

fn summary(layers: &Layers, pins_max: usize) -> Vec<(&'static str, String)> {
    let history = &layers.history;
    let roles: Vec<_> = layers.roles.iter().map(|of| format!("{} {} ({})", of.files, of.role, bytes(of.bytes))).collect();
    let since = history.first_timestamp_us.map(|time| format!(" ({})", time::local(time))).unwrap_or_default();
    let mut lines = vec![
        ("live data", if layers.live_bytes == 0 { "unknown".into() } else { bytes(layers.live_bytes) }),
        ("files", format!("{}: {}", bytes(layers.disk_bytes), roles.join(", "))),
        ("in memory", bytes(layers.memory_bytes)),
        (
            "history",
            format!(
                "retention period {}, readable from {}{since} to {}",
                time::duration(history.window_seconds),
                history.first_lsn,
                history.last_lsn
            ),
        ),
    ];
    for pin in history.pins.iter().take(pins_max) {
        let holders = pin.branches.iter().map(name).collect::<Vec<_>>().join(", ");
        lines.push(("pinned", format!("{} by {}", pin.lsn, if holders.is_empty() { "a recent reader" } else { &holders })));
    }
    if history.pins.len() > pins_max {
        lines.push(("pinned", format!("{} later LSNs; `--all` lists all", history.pins.len() - pins_max)));
    }
    for base in &layers.reads_from {
        lines
            .push(("reads from", format!("{} at {}, whose files have {}", name(&base.branch), base.lsn, bytes(base.disk_bytes))));
    }
    lines.push(("compaction", pending(&layers.compaction)));
    lines.extend(layers.cores.map(|cores| ("cores", format!("{cores}, for all branches of the tenant"))));
    lines
}

fn pending(compaction: &Compaction) -> String {
    let mut text = match (compaction.merge_bytes, compaction.sweep_bytes) {
        (0, 0) => "nothing pending".into(),
        (merge, sweep) => format!("{} to merge, {} to search for garbage", bytes(merge), bytes(sweep)),
    };
    if compaction.slowdown_percent > 0 {
        text += &format!("; writes are slowed down ({}% of the longest pause)", compaction.slowdown_percent);
    }
    if let Some(failure) = &compaction.failure {
        text += &format!("; the last attempt failed: {failure}");
    }
    text
}

fn row(file: &LayerFile) -> [String; 8] {
    [
        file.name.clone(),
        file.role.clone(),
        file.slot.to_string(),
        file.tier.map_or("-".into(), |tier| tier.to_string()),
        bytes(file.bytes),
        format!("{}..{}", file.first_lsn, file.last_lsn),
        file.keys.to_string(),
        format!("{} .. {}", file.first_key, file.last_key),
    ]
}

/// Marks a deleted branch, because another one may have its name by now.
pub fn name(branch: &BranchName) -> String {
    if branch.deleted { format!("{} (deleted)", branch.name) } else { branch.name.clone() }
}

pub fn check(cluster: &Cluster, tenant: &str, branch: &str, format: Format) -> Result<()> {
    let report = layer_check::verify(cluster, tenant, branch)?;
    output::answer(format, &report, || {
        let summary = format!("checked {} files with {}: {} damaged", report.files, bytes(report.bytes), report.damaged.len());
        [&report.damaged[..], &[summary]].concat().join("\n")
    })?;
    if report.damaged.is_empty() {
        return Ok(());
    }
    let branch = branch_in_words(tenant, branch);
    Err(Error::Refused(format!("{branch} has damaged files. Check the disk. {}", report.advice())))
}
