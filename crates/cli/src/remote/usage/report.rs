//! `ironpage usage`.

use super::owner;
use super::text::{bytes, hours, warn};
use crate::arguments::usage::UsageRequest;
use crate::error::Result;
use crate::output::text::table;
use crate::output::{self, Format};
use crate::remote::target::Target;
use ironpage_control_api::{Usage, UsagePage};
use ironpage_control_client::with_query;

pub fn run(target: &Target, UsageRequest { branch, from, to, step, by, json, owner }: &UsageRequest) -> Result<()> {
    let choice = [("from", from.as_deref()), ("to", to.as_deref()), ("branch", branch.as_deref())];
    let path = with_query(&with_query(&owner::path(owner, target, "usage")?, choice), [("step", Some(step)), ("by", Some(by))]);
    let first: UsagePage = target.client.get(&with_query(&path, [("limit", Some("1000"))]))?;
    warn(&first.warnings);
    let all = if first.next_cursor.is_none() { first.usage } else { target.client.list(&path, "usage")? };
    let row = |usage: &Usage| {
        let name = |name: &Option<String>| name.clone().unwrap_or("all".into());
        let deleted = |is_last: bool| if usage.deleted && is_last { " (deleted)" } else { "" };
        [
            usage.from.chars().take(if step == "month" { 7 } else { 16 }).collect::<String>().replace('T', " "),
            name(&usage.project) + deleted(usage.branch.is_none()),
            name(&usage.branch) + deleted(usage.branch.is_some()),
            hours(usage.compute_seconds),
            bytes(usage.wal_bytes),
            bytes(usage.data_bytes),
            bytes(usage.history_bytes),
        ]
    };
    let head = ["FROM (UTC)", "PROJECT", "BRANCH", "COMPUTE", "WAL", "DATA AT END", "HISTORY AT END"];
    output::answer(Format::of(*json), &all, || table(head, all.iter().map(row)))
}
