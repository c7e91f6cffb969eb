//! Orders moves of tenants between pageservers, and shows their progress.

use super::{AWAY_MAX, list};
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use ironpage_endpoint::api::ApiCode;
use ironpage_endpoint::{Error as EndpointError, progress};
use ironpage_storage_api::pageservers::{Drain, MoveStep, MoveTenant, Ordered, Pageservers, Rebalance, TenantMove};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Time between two looks. A look at thousands of moves takes a while, so the pause is also some multiple of that.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_PER_LOOK: u32 = 8;
/// The progress of several moves is printed at most this often.
const PRINT_EVERY: Duration = Duration::from_secs(1);
/// An obstacle is printed once it has lasted this long.
const OBSTACLE_AGE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    UntilDone,
    No,
}

pub fn move_tenant(cluster: &Cluster, tenant: &str, request: MoveTenant, wait: Wait) -> Result<Ordered> {
    let ordered = cluster.api().move_tenant(tenant, request).inspect_err(|error| {
        if cluster.settings.control.is_some()
            && matches!(error, EndpointError::Api { code: ApiCode::NotFound, .. })
            && error.to_string().contains("tenant")
        {
            progress::line("the tenant of a project has the project's id as its name: `ironpage project list` shows it");
        }
    })?;
    if let (Wait::UntilDone, Some(expected)) = (wait, ordered.moves.first()) {
        wait_for(cluster, &ordered)?;
        if let Some(owner) = cluster.api().tenant(&expected.id.to_string())?.pageserver.filter(|owner| *owner != expected.to) {
            return Err(Error::Refused(format!(
                "another command has changed the move: tenant '{}' is on pageserver {owner}",
                expected.name
            )));
        }
    }
    Ok(ordered)
}

pub fn drain(cluster: &Cluster, id: u64, request: Drain, wait: Wait) -> Result<Ordered> {
    let mut all = cluster.api().drain(id, request)?;
    if wait == Wait::No {
        return Ok(all);
    }
    loop {
        match wait_for(cluster, &all)?.pageservers.iter().find(|row| row.id == id && (row.tenants > 0 || !row.is_draining)) {
            None => return Ok(all),
            Some(row) if !row.is_draining => {
                return Err(Error::Refused(format!("another command has cancelled the drain of pageserver {id}")));
            }
            // A tenant was on its way there, or its move was called off.
            Some(_) => all.moves.extend(cluster.api().drain(id, request)?.moves),
        }
    }
}

pub fn rebalance(cluster: &Cluster, request: Rebalance, wait: Wait) -> Result<Ordered> {
    let ordered = cluster.api().rebalance(request)?;
    for row in list(cluster).into_iter().flat_map(|listing| listing.pageservers).filter(|row| !row.problems.is_empty()) {
        progress::line(&format!(
            "note: pageserver {} has a problem, and may be left out: see `ironpage pageserver list`",
            row.id
        ));
    }
    if wait == Wait::UntilDone && !request.dry_run {
        wait_for(cluster, &ordered)?;
    }
    Ok(ordered)
}

pub fn step_in_words(moving: &TenantMove) -> String {
    let TenantMove { name, from, to, .. } = moving;
    match moving.step {
        MoveStep::Downloading => format!("tenant '{name}': pageserver {to} downloads its layers"),
        MoveStep::Uploading => format!("tenant '{name}': pageserver {from} uploads its last changes"),
        MoveStep::Attaching => format!("tenant '{name}': pageserver {to} takes it over"),
    }
}

fn obstacle_in_words(TenantMove { name, from, step, obstacle, .. }: &TenantMove) -> Option<String> {
    let further = if *step == MoveStep::Attaching { ", and `--to ID --force` gives it to a third pageserver" } else { "" };
    Some(format!(
        "tenant '{name}' waits: {}. `ironpage tenant move {name} --to {from}` calls its move off{further}",
        obstacle.as_ref()?
    ))
}

/// Returns the first listing without any of these moves.
fn wait_for(cluster: &Cluster, ordered: &Ordered) -> Result<Pageservers> {
    let ids: BTreeSet<_> = ordered.moves.iter().map(|moving| moving.id).collect();
    let (mut said, mut said_at, mut answered_at) = (String::new(), None::<Instant>, Instant::now());
    // The present obstacle, and since when it has not been printed.
    let mut obstacle = (None::<String>, None::<Instant>);
    loop {
        let asked_at = Instant::now();
        let listing = match list(cluster) {
            Err(Error::Endpoint(EndpointError::ApiUnreachable { .. })) if answered_at.elapsed() < AWAY_MAX => {
                std::thread::sleep(PAUSE_MIN);
                continue;
            }
            listing => listing.inspect_err(|_| progress::line("the moves go on once the pageservers run"))?,
        };
        answered_at = Instant::now();
        let left: Vec<_> = listing.moves.iter().filter(|moving| ids.contains(&moving.id)).collect();
        let text = match left.as_slice() {
            [] => return Ok(listing),
            [only] if ids.len() == 1 => step_in_words(only),
            _ => format!("{} of {} tenants have moved", ids.len() - left.len(), ids.len()),
        };
        if text != said && (ids.len() == 1 || said_at.is_none_or(|at| at.elapsed() >= PRINT_EVERY)) {
            progress::line(&text);
            (said, said_at) = (text, Some(Instant::now()));
        }
        let now = left.iter().find_map(|moving| obstacle_in_words(moving));
        // Obstacles that differ only in a number of seconds are the same.
        let words = now.as_ref().map(|text| text.replace(|c: char| c.is_ascii_digit(), ""));
        if words != obstacle.0 {
            obstacle = (words, Some(Instant::now()));
        }
        if let Some(text) = now.filter(|_| obstacle.1.take_if(|since| since.elapsed() >= OBSTACLE_AGE).is_some()) {
            progress::line(&format!("{text}. Otherwise the pageservers keep trying, also after Ctrl-C"));
        }
        std::thread::sleep(PAUSE_MIN.max((answered_at - asked_at) * PAUSE_PER_LOOK).min(PRINT_EVERY));
    }
}
