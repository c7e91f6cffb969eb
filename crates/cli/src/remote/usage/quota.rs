//! `ironpage quota`.

use super::owner;
use super::text::{bytes, hours, warn};
use crate::arguments::usage::{Limit, QuotaCommand, QuotaRequest};
use crate::error::Result;
use crate::output::text::{table, word};
use crate::output::{self, Format};
use crate::remote::target::Target;
use ironpage_cluster::time;
use ironpage_control_api::{Quota, QuotaChange, QuotaKind, Quotas};
use ironpage_control_client::Method;
use ironpage_endpoint::escape::printable;

pub fn run(target: &Target, request: &QuotaRequest) -> Result<()> {
    let path = owner::path(&request.owner, target, "quotas")?;
    let answer: Quotas = match &request.subcommand {
        None => target.client.get(&path)?,
        Some(QuotaCommand::Set(set)) => {
            let [compute_seconds, wal_bytes, stored_bytes, projects, branches] =
                [set.compute, set.wal, set.stored, set.projects, set.branches].map(|limit| limit.map(|Limit(amount)| amount));
            let change = QuotaChange {
                compute_seconds,
                wal_bytes,
                stored_bytes,
                projects,
                branches,
                max_cpu: set.max_cpu.map(|Limit(millicpus)| millicpus.map(|millicpus| millicpus as f64 / 1000.0)),
                // The server refuses a size that is too large, and names the limit.
                max_memory_mib: set
                    .max_memory
                    .map(|Limit(bytes)| bytes.map(|bytes| (bytes >> 20).try_into().unwrap_or(u32::MAX))),
                grace_seconds: set.grace,
            };
            target.client.send(Method::PATCH, &path, &change)?
        }
    };
    warn(&answer.warnings);
    output::answer(Format::of(request.json), &answer, || {
        let mut lines = vec![table(["QUOTA", "USED", "LIMIT", "STATE"], answer.quotas.iter().map(row))];
        lines.push(format!(
            "A quota that is used up warns for {} before it takes effect.",
            time::duration(answer.grace_seconds.into())
        ));
        lines.extend(answer.max_cpu.map(|cpu| format!("An endpoint may have {cpu} CPU at most.")));
        lines.extend(answer.max_memory_mib.map(|mib| format!("An endpoint may have {mib} MiB of memory at most.")));
        lines.extend(answer.quotas.iter().filter_map(|quota| quota.message.as_deref()).map(printable));
        lines.join("\n")
    })
}

fn row(quota: &Quota) -> [String; 4] {
    let (name, shown): (_, fn(u64) -> String) = match quota.kind {
        QuotaKind::ComputeSeconds => ("compute this month", hours),
        QuotaKind::WalBytes => ("WAL this month", bytes),
        QuotaKind::StoredBytes => ("stored", bytes),
        QuotaKind::Projects => ("projects", |count| count.to_string()),
        QuotaKind::Branches => ("branches", |count| count.to_string()),
    };
    [name.into(), shown(quota.used), quota.limit.map_or("none".into(), shown), word(quota.state)]
}
