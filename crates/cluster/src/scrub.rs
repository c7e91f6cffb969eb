//! `ironpage scrub`: has all daemons check their data now, and waits for the results.

use crate::cluster::Cluster;
use crate::daemons::{self, Daemon};
use crate::error::{Error, Result};
use ironpage_agent::machine::probe;
use ironpage_endpoint::progress::{self, bytes};
use ironpage_map::{Map, Placement};
use ironpage_storage_api::scrub::{Area, Pass, Report, Reports};
use ironpage_storage_client::{self as client, ScrubRequest};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(10);
/// A daemon that restarts goes on with its pass.
const RESTART_TIME: Duration = Duration::from_secs(30);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
const PROGRESS_EVERY: Duration = Duration::from_secs(5);

/// What the scrubs have found so far.
pub fn reports(cluster: &Cluster) -> Result<Reports> {
    refuse_if_stopped(cluster).map(|()| ask(cluster, ScrubRequest::Report))
}

/// The same for the safekeepers that answer soon.
pub(crate) fn reports_of_safekeepers(cluster: &Cluster) -> Vec<Report> {
    let ask = |daemon: &Daemon| [client::scrub(&daemon.peer, ScrubRequest::Report, PATIENCE / 2)];
    let present = Vec::from_iter(daemons::safekeepers(cluster).into_iter().filter(|daemon| daemon.fault().is_none()));
    probe::each(&present, ask).into_iter().flatten().collect()
}

/// Runs a pass of each scrub, or waits for one that another command has begun. `check_signals` may end the wait.
pub fn run(cluster: &Cluster, check_signals: impl Fn() -> Result<()>) -> Result<Reports> {
    refuse_if_stopped(cluster)?;
    let map = cluster.map();
    let (began, first) = (Instant::now(), ask(cluster, ScrubRequest::Begin));
    let (mut open, mut done) =
        (Vec::from_iter(first.scrubs.into_iter().map(|it| (it, began))), Reports { scrubs: Vec::new(), ..first });
    let mut told = began;
    while !open.is_empty() {
        std::thread::sleep((began.elapsed() / 10).clamp(PAUSE_MIN, PAUSE_MAX));
        check_signals()?;
        let now = ask(cluster, ScrubRequest::Report);
        open.retain_mut(|(old, heard)| {
            let began_ms = old.running.as_ref().or(old.last.as_ref()).map(|pass| pass.began_ms);
            let is_ours = |pass: &Option<Pass>| pass.as_ref().is_some_and(|it| it.is_ordered && Some(it.began_ms) >= began_ms);
            match now.scrubs.iter().find(|new| (new.area, new.node) == (old.area, old.node)) {
                Some(new) if is_ours(&new.last) => done.scrubs.push(Report { running: None, ..new.clone() }),
                Some(new) if is_ours(&new.running) => {
                    (*old, *heard) = (new.clone(), Instant::now());
                    return true;
                }
                Some(_) => done.silent.push(format!("{} has restarted, and has not finished its pass", daemon_of(old))),
                None if heard.elapsed() < RESTART_TIME => return true,
                None => done.silent.push(format!("{} no longer answers", daemon_of(old))),
            }
            false
        });
        if told.elapsed() >= PROGRESS_EVERY && !open.is_empty() {
            let part = |(it, _): &(Report, Instant)| {
                Some(format!("{} {} {}", daemon_of(it), it.area.name(), so_far(it.running.as_ref()?)))
            };
            progress::line(&format!("checking: {}", Vec::from_iter(open.iter().filter_map(part)).join(", ")));
            told = Instant::now();
        }
    }
    done.scrubs.sort_by_key(|it| (it.area, it.node));
    done.silent.dedup();
    done.silent.extend(map.zip(cluster.map()).iter().flat_map(|(before, after)| moved(before, after)));
    Ok(done)
}

/// The old owner of a tenant stops checking it, and the pass of the new one may have ended by then.
fn moved(before: &Map, after: &Map) -> Vec<String> {
    let old = BTreeMap::from_iter(before.tenants().map(|it| (it.id, it.placement())));
    let has_stayed = |old: &Placement, new: Placement| old.is_settled() && new.is_settled() && old.number == new.number;
    let moved = after.tenants().filter(|it| old.get(&it.id).is_some_and(|old| !has_stayed(old, it.placement())));
    moved.map(|it| format!("tenant '{}' was moving to another pageserver during the pass", it.name)).collect()
}

pub fn daemon_of(report: &Report) -> String {
    format!("{}-{}", if report.area == Area::Wal { "safekeeper" } else { "pageserver" }, report.node)
}

pub fn so_far(pass: &Pass) -> String {
    format!("{} of {}", bytes(pass.bytes), bytes(pass.expected_bytes.max(pass.bytes)))
}

/// A line for each repair and each finding.
pub fn in_words(all: &Reports) -> Vec<String> {
    let mut lines = Vec::new();
    for report in &all.scrubs {
        let daemon = daemon_of(report);
        let repairs = report.running.as_ref().or(report.last.as_ref()).into_iter().flat_map(|pass| &pass.repairs);
        lines.extend(repairs.chain(&report.later_repairs).map(|repair| format!("repaired: {daemon}: {repair}")));
        for finding in &report.findings {
            lines.push(format!("! {daemon}: {}", finding.message));
            lines.extend((!finding.tables.is_empty()).then(|| format!("  This concerns: {}", finding.tables.join(", "))));
        }
        let more = (report.damaged + report.unchecked).saturating_sub(report.findings.len() as u64);
        lines.extend((more > 0).then(|| format!("! {daemon}: {more} more; its log names each damaged file")));
    }
    lines.extend(all.silent.iter().map(|why| format!("! not checked: {why}")));
    lines.iter().map(|line| ironpage_endpoint::escape::printable(line).to_string()).collect()
}

/// Fails if damage remains, or if it may.
pub fn verdict(all: &Reports) -> Result<()> {
    match all.scrubs.iter().map(|it| it.damaged).sum::<u64>() {
        0 if all.silent.is_empty() && all.scrubs.iter().all(|it| it.unchecked == 0) => Ok(()),
        0 => Err(Error::Refused("some data could not be checked: see `ironpage status`, and then run `ironpage scrub`".into())),
        1 => Err(Error::Refused("1 file remains damaged; nothing was deleted".into())),
        count => Err(Error::Refused(format!("{count} files remain damaged; nothing was deleted"))),
    }
}

fn refuse_if_stopped(cluster: &Cluster) -> Result<()> {
    match daemons::any_runs(cluster) {
        true => Ok(()),
        false => Err(Error::Refused(
            "the cluster is not running: `ironpage up` starts it, and `ironpage layers --check` works without".into(),
        )),
    }
}

fn ask(cluster: &Cluster, request: ScrubRequest) -> Reports {
    let silent = |error: ironpage_endpoint::Error| Reports { scrubs: Vec::new(), silent: vec![error.to_string()] };
    let mut all = cluster.api().scrub(request).unwrap_or_else(silent);
    for answer in probe::each(&daemons::safekeepers(cluster), |daemon| [client::scrub(&daemon.peer, request, PATIENCE)]) {
        match answer {
            Ok(report) => all.scrubs.push(report),
            Err(error) => all.silent.push(error.to_string()),
        }
    }
    all.scrubs.sort_by_key(|it| (it.area, it.node));
    all
}
