//! Keeps a safekeeper from leaving while the scrub knows of a WAL segment that no other one has intact.

use super::survey::Survey;
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::scrub;
use crate::settings::safekeepers::{name, names};
use ironpage_endpoint::api::{Branch, Member};
use ironpage_endpoint::names::branch_in_words;
use ironpage_storage_api::scrub::Report;

const SEGMENT_NAME_BYTES: usize = 24;

pub(crate) fn check_copies(cluster: &Cluster, survey: &Survey, leaver: Member) -> Result<()> {
    let reports = scrub::reports_of_safekeepers(cluster);
    let mut own = survey.branches.iter().filter(|branch| branch.safekeepers.contains(&leaver));
    own.find_map(|branch| obstacle(&reports, survey, branch, leaver))
        .map_or(Ok(()), |why| Err(Error::Refused(format!("cannot move the branches off {}: {why}", name(leaver)))))
}

fn obstacle(reports: &[Report], survey: &Survey, branch: &Branch, leaver: Member) -> Option<String> {
    let report_of = |id: Member| reports.iter().find(|report| report.node == id);
    let is_damaged = |id, segment: &str| {
        // A report names only the first findings.
        report_of(id).is_some_and(|it| it.damaged > it.findings.len() as u64 || segments(it, branch).any(|name| name == segment))
    };
    let is_good = |id, segment: &str| survey.has_usable(id, branch) && !is_damaged(id, segment);
    let others = || branch.safekeepers.iter().copied().filter(|id| *id != leaver);
    let mut damaged = others().filter_map(report_of).flat_map(|report| segments(report, branch));
    let segment = damaged.find(|segment| !others().any(|id| is_good(id, segment)))?;
    let what = format!("WAL segment {segment} of {}", branch_in_words(&branch.tenant, &branch.name));
    let on = names(branch.safekeepers.iter().filter(|id| is_damaged(**id, segment)));
    Some(match is_good(leaver, segment) {
        true => format!(
            "it has the only good copy of {what}, which is damaged on {on}. Run `ironpage scrub`, which repairs the others from \
             it. If that fails, replace one of those first"
        ),
        false => format!(
            "no running safekeeper has a good copy of {what}, which is damaged on {on}, so a new one could not copy the branch. \
             Start all safekeepers, and run `ironpage scrub`. If the damage remains, see \"No good copy is left\" in \
             docs/operations/scrub.md"
        ),
    })
}

/// The names of the branch's damaged segments.
fn segments<'a>(report: &'a Report, branch: &Branch) -> impl Iterator<Item = &'a str> + use<'a> {
    let timeline = format!("/{}/", branch.id);
    let files = report.findings.iter().filter(|finding| finding.is_damage).map(|finding| &finding.file);
    files.filter_map(move |file| Some(file.split_once(&timeline)?.1)).filter(|name| name.len() == SEGMENT_NAME_BYTES)
}
