//! `ironpage failover` and `ironpage events`.

use crate::arguments::failover::{Command, EventsRequest, Request};
use crate::error::Result;
use crate::output::{self, Format, text};
use ironpage_agent::machine::registry::FailoverPolicy;
use ironpage_cluster::cluster::Cluster;
use ironpage_cluster::machines::failover;
use ironpage_cluster::status::outlook;
use ironpage_cluster::time;
use ironpage_endpoint::escape::printable;
use std::path::Path;

pub fn run(dir: &Path, request: &Request) -> Result<()> {
    let change = request.subcommand.as_ref().map(|command| {
        move |policy: &mut FailoverPolicy| match command {
            Command::Pause => policy.is_paused = true,
            Command::Resume => policy.is_paused = false,
            Command::Set { replace_after } => policy.replace_after_seconds = replace_after.0,
        }
    });
    let (policy, machines) = failover::change(&Cluster::open(dir)?, change)?;
    output::answer(Format::of(request.json), &text::with_fields(&policy, serde_json::json!({ "machines": machines })), || {
        let state = if policy.is_paused { "paused until `ironpage failover resume`" } else { "not paused" };
        let repair = policy
            .replace_after_seconds
            .map_or("only by hand".into(), |it| format!("after {}, if there is a spare", time::duration(it)));
        let lines = [format!("failover is {state}"), format!("the safekeeper of a dead machine is replaced {repair}")];
        [&lines[..], &outlook::notes(&machines)].concat().join("\n")
    })
}

pub fn events(dir: &Path, request: &EventsRequest) -> Result<()> {
    let mut events = failover::events(dir)?;
    events.retain(|event| request.since.is_none_or(|since| event.time_us >= since));
    output::answer(Format::of(request.json), &events, || match events.is_empty() {
        true => "there are no events".into(),
        false => text::table(
            ["TIME", "KIND", "EVENT"],
            events.iter().map(|it| [time::local(it.time_us), printable(&it.kind), printable(&it.message)]),
        ),
    })
}
