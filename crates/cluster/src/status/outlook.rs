//! The lines of the status that follow from the scheduler's reports on the machines.

use super::problems::Problem;
use ironpage_agent_wire::machines::MachineReport;
use std::collections::BTreeMap;

/// Says for each machine whether its loss would be survived. Machines with the same answer share a line.
pub fn notes(reports: &[MachineReport]) -> Vec<String> {
    let mut alike = BTreeMap::<_, Vec<&str>>::new();
    for report in reports.iter().filter(|report| report.failover.verdict.is_none() && reports.len() > 1) {
        alike.entry((report.failover.survives_loss, &report.failover.obstacles)).or_default().push(&report.name);
    }
    let lines = alike.into_iter().map(|((survives, obstacles), names)| match survives {
        true => format!("the cluster would survive the loss of machine {}", names.join(" or ")),
        false => format!("the cluster would not survive the loss of machine {}: {}", names.join(" or "), obstacles.join("; ")),
    });
    deputy(reports).into_iter().chain(lines).collect()
}

pub fn deputy(reports: &[MachineReport]) -> Option<String> {
    let deputy = reports.iter().skip(1).find(|report| report.failover.is_scheduler)?;
    Some(format!("machine {} is the scheduler while the pageserver host is away", deputy.name))
}

pub fn problems(report: &MachineReport) -> impl Iterator<Item = Problem> {
    let texts = report.problems.iter().map(|text| text.split_once(". ").unwrap_or((text, "`ironpage machine list` shows more")));
    texts.map(|(what, way_out)| Problem::new(format!("machine {}", report.name), what, way_out))
}
