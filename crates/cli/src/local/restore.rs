//! `ironpage restore` for a cluster on this machine.

use crate::arguments::restore::RestoreArgs;
use crate::error::{Error, Result};
use crate::output::{self, Format};
use ironpage_cluster::restore::report::Report;
use ironpage_cluster::restore::rewind::{Outcome, Rewound};
use ironpage_cluster::{restore, time};
use ironpage_endpoint::names::{branch_in_words, branch_label};
use ironpage_storage_api::bucket::Restored;
use std::path::Path;

pub fn run(dir: &Path, args: &RestoreArgs) -> Result<()> {
    let show = |report: &Report| output::answer(Format::of(args.json), report, || in_words(report));
    Ok(restore::restore(dir, &args.into(), |report| show(report).map_err(Error::into_cluster))?)
}

fn row(Restored { tenant, branch, lsn, last_commit_us, known_lsn, .. }: &Restored, last_seen_us: Option<i64>) -> [String; 4] {
    let missing = match last_seen_us {
        _ if known_lsn > lsn => format!("{lsn} to {known_lsn} ({} bytes of WAL)", known_lsn.since(*lsn)),
        Some(_) => "nothing".into(),
        // Only the heartbeat says how far the old cluster had come.
        None => "unknown".into(),
    };
    [branch_label(tenant, branch), lsn.to_string(), last_commit_us.map_or("-".into(), time::local), missing]
}

fn sentence(one: &Rewound) -> String {
    let branch = branch_in_words(&one.tenant, &one.branch);
    match &one.outcome {
        Outcome::Rewound { lsn } => format!("  {branch} is back at {lsn}; its latest state is kept as a backup branch"),
        Outcome::DidNotExist => format!("  {branch} did not exist then, and has its latest state"),
        Outcome::Failed { why } => format!("! {branch} cannot go back, and has its latest state: {why}"),
    }
}

fn in_words(report: &Report) -> String {
    let head = ["BRANCH", "RESTORED UP TO", "LAST COMMIT", "KNOWN TO BE MISSING"];
    let mut lines = output::table(head, report.recovery.restored.iter().map(|branch| row(branch, report.recovery.last_seen_us)));
    lines.push(match report.recovery.last_seen_us.map(time::local) {
        Some(time) if report.recovery.had_stopped => {
            format!("the old cluster was last seen at {time}, when its pageserver was stopped cleanly; any commits after that are missing")
        }
        Some(time) => format!("the old cluster was last seen running at {time}; commits after that may be missing too"),
        None => "it is not known when the old cluster last ran; later commits may be missing".into(),
    });
    lines.extend(report.recovery.damage.iter().map(|damage| format!("note: {damage}")));
    lines.extend(report.recovery.unrecovered.iter().map(|tenant| format!("! tenant '{}' is not restored", tenant.name)));
    lines.extend(report.recovery.losses.iter().map(|loss| format!("! {loss}")));
    lines.extend(report.at_us.map(|at_us| format!("going back to {}:", time::local(at_us))));
    lines.extend(report.rewound.iter().map(sentence));
    lines.push(report.connstr.clone().unwrap_or("no endpoint runs: `ironpage endpoint start NAME --branch B` starts one".into()));
    lines.join("\n")
}
