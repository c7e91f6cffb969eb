//! Finds safekeepers that answer the command line, but get no WAL from a running endpoint, for example because they refuse its token.

use crate::api::{Branch, Member};
use crate::cluster::{Cluster, Endpoint};
use crate::daemons::{self, ANSWER_TIMEOUT};
use crate::endpoint;
use ironpage_layout::wire::admin::StatusReply;
use ironpage_layout::{Lsn, TimelineId};
use std::time::{Duration, Instant};

/// A safekeeper that lags must show progress within this time. It covers an endpoint's pause between two attempts to connect.
const PATIENCE: Duration = Duration::from_secs(3);

pub struct IdleCopy<'a> {
    pub member: Member,
    pub timeline: TimelineId,
    pub endpoint: &'a Endpoint,
    flushed: Lsn,
}

pub fn find<'a>(cluster: &'a Cluster, branches: &[Branch], replies: &[&StatusReply]) -> Vec<IdleCopy<'a>> {
    // Without tokens, the endpoints reach a safekeeper in the same way as we do.
    if cluster.credentials().is_none() {
        return Vec::new();
    }
    let mut lagging = Vec::new();
    for branch in branches.iter().filter(|branch| !branch.safekeepers.is_empty()) {
        let Some(endpoint) = cluster.settings.endpoints.iter().find(|it| endpoint::writes_to(cluster, it, branch)) else {
            continue;
        };
        let members = replies.iter().filter(|reply| branch.safekeepers.contains(&reply.node.0));
        let copies: Vec<_> = members.filter_map(|reply| Some((reply.node.0, super::find(reply, branch.id)?))).collect();
        let committed = copies.iter().map(|(_, copy)| copy.commit_lsn).max().unwrap_or_default();
        for (member, copy) in copies.into_iter().filter(|(_, copy)| copy.stopped.is_empty() && copy.flush_lsn < committed) {
            lagging.push(IdleCopy { member, timeline: branch.id, endpoint, flushed: copy.flush_lsn });
        }
    }
    let began = Instant::now();
    while !lagging.is_empty() && began.elapsed() < PATIENCE {
        std::thread::sleep(began.elapsed().min(Duration::from_millis(200)));
        for daemon in daemons::safekeepers(cluster) {
            if lagging.iter().any(|copy| copy.member == daemon.id) {
                let state = daemon.state(ANSWER_TIMEOUT).ok();
                let flushed = |timeline| Some(super::find(state.as_ref()?.reply()?, timeline)?.flush_lsn);
                lagging.retain(|copy| copy.member != daemon.id || flushed(copy.timeline) == Some(copy.flushed));
            }
        }
    }
    lagging
}
