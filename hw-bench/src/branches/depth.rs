//! Measures page reads on branches of branches. Each level has changed some rows itself, and reads all others from the levels
//! below.

use super::data::{self, DATABASE, Data};
use crate::api::Api;
use crate::cluster::Cluster;
use crate::getpage::{self, Target};
use crate::load::Measured;
use crate::plan::Budget;
use crate::random::Random;
use crate::{Options, device, progress};
use anyhow::Context;
use std::path::Path;
use std::time::Duration;

/// The parent itself, its branch, and the last one in a chain of ten branches.
const DEPTHS: [usize; 3] = [0, 1, 10];
const CLIENTS: [usize; 2] = [1, 64];
/// Number of rows that each level changes.
const UPDATES: u64 = 500;

pub struct GetpageRow {
    pub depth: usize,
    pub clients: usize,
    pub getpage: Measured,
    pub raw_device: Measured,
}

/// Creates the chain, then reads from several of its levels and from the raw device in turn.
pub fn rows(
    options: &Options,
    cluster: &Cluster,
    api: &Api,
    data: Data,
    seconds: u64,
    budget: Budget,
) -> anyhow::Result<Vec<GetpageRow>> {
    let names = chain(options, cluster, data, budget)?;
    let (rel, blocks) = getpage::relation(options, cluster.server_of("main")?.of(DATABASE), "numbers")?;
    let address = cluster.address("pageserver")?;
    let tenant = api.tenant()?.id;
    let (raw, time) = (raw_file(options), Duration::from_secs(seconds));
    let mut rows = Vec::new();
    for clients in CLIENTS {
        progress::step(format!("the raw device with {clients} clients"));
        let raw_device = device::random_reads(&raw, clients, time)?;
        for depth in DEPTHS {
            let Some(name) = names.get(depth) else { continue };
            if budget.is_over() {
                break;
            }
            progress::step(format!("getpage at depth {depth} with {clients} clients"));
            let branch = api.branch(name)?;
            let lsn = branch.last_record_lsn;
            let target = Target { tenant, timeline: branch.id, lsn, rel, blocks };
            let getpage = getpage::random_reads(&address, target, clients, time)?;
            rows.push(GetpageRow { depth, clients, getpage, raw_device: raw_device.clone() });
        }
    }
    Ok(rows)
}

pub fn raw_file(options: &Options) -> std::path::PathBuf {
    Path::new(&options.dir).join("raw.dat")
}

/// Creates the levels. Returns their names, starting with the parent; there are fewer if the time is over. Each level gets
/// commits of its own.
fn chain(options: &Options, cluster: &Cluster, data: Data, budget: Budget) -> anyhow::Result<Vec<String>> {
    let deepest = DEPTHS.into_iter().max().unwrap_or(0);
    progress::step(format!("{deepest} branches of branches, {UPDATES} updates on each"));
    let mut names = vec!["main".to_string()];
    let mut random = Random::new(17);
    for depth in 1..=deepest {
        if budget.is_over() {
            progress::step(format!("only {}: the time is over", depth - 1));
            break;
        }
        let (name, from) = (format!("depth-{depth}"), names.last().context("no parent")?.clone());
        cluster.ironpage(&["branch", "create", &name, "--from", &from])?;
        cluster.ironpage(&["endpoint", "start", &name, "--branch", &name])?;
        cluster.server_of(&name)?.of(DATABASE).sql(options, &data::updates(data, UPDATES, &mut random))?;
        cluster.ironpage(&["endpoint", "stop", &name])?;
        names.push(name);
    }
    Ok(names)
}
