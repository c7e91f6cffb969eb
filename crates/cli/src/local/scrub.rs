//! `ironpage scrub`.

use crate::arguments::scrub::Request;
use crate::error::Result;
use crate::output::{self, Format};
use ironpage_cluster::cluster::Cluster;
use ironpage_cluster::{scrub, time};
use ironpage_endpoint::progress::bytes;
use ironpage_storage_api::scrub::Report;

pub fn run(cluster: &Cluster, request: &Request) -> Result<()> {
    let all = if request.status { scrub::reports(cluster)? } else { scrub::run(cluster, || Ok(()))? };
    output::answer(Format::of(request.json), &all, || {
        let head = ["DAEMON", "DATA", "PASS", "FILES", "CHECKED", "REPAIRED", "DAMAGED"];
        [output::table(head, all.scrubs.iter().map(row)), scrub::in_words(&all)].concat().join("\n")
    })?;
    Ok(scrub::verdict(&all)?)
}

fn row(report: &Report) -> [String; 7] {
    let pass = report.running.clone().or(report.last.clone()).unwrap_or_default();
    let at = |ms: u64| time::local((ms as i64 / 1000).saturating_mul(1_000_000));
    let (state, checked) = match pass.ended_ms {
        Some(ended) => (format!("ended {}", at(ended)), bytes(pass.bytes)),
        None if report.running.is_some() => (format!("runs since {}", at(pass.began_ms)), scrub::so_far(&pass)),
        None => ("none yet".into(), "-".into()),
    };
    let [files, repaired, damaged] = [pass.files, pass.repaired, report.damaged].map(|count| count.to_string());
    [scrub::daemon_of(report), report.area.name().into(), state, files, checked, repaired, damaged]
}
