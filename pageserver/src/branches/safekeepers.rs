//! Asks the safekeepers to delete the WAL of branches.

use crate::metadata::{BranchKind, BranchRecord};
use crate::pool::Pool;
use crate::receiver::administer;
use ironpage_daemon::cli::Address;
use ironpage_daemon::frames::FrameError;
use ironpage_daemon::warn;
use ironpage_io::backoff::Backoff;
use ironpage_io::futures::try_join_all;
use ironpage_io::sync::Permits;
use ironpage_layout::wire::Kind;
use ironpage_layout::wire::admin::{TimelineDelete, TimelineDeleted};
use ironpage_layout::{NodeId, Term};
use std::convert::Infallible;
use std::time::Duration;

/// How long a safekeeper may take to remove a branch's WAL.
const ANSWER_MAX: Duration = Duration::from_secs(30);
/// Pause after a safekeeper could not be reached, doubled up to the maximum.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// Deletes a branch's WAL at all safekeepers. Returns once every safekeeper that is registered for the branch has deleted it, and
/// the others were asked. A safekeeper may have the branch without being registered, if the branch's creation was interrupted.
/// Each round of requests takes one of `permits`.
pub async fn forget(branch: &BranchRecord, pool: &Pool, permits: &Permits) {
    let mut members = branch.safekeepers.clone();
    members
        .extend(branch.assignment.iter().flat_map(|assignment| assignment.membership.next.ids().chain(assignment.untold.ids())));
    // An import creates a root at the safekeepers before they are registered here, so all of them have to answer.
    let needs_all = branch.ancestor.is_none() && branch.kind != BranchKind::Follow;
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    let mut asked = Vec::new();
    loop {
        let mut failure = None;
        let permit = permits.take().await;
        let (safekeepers, roster) = (pool.addresses(), pool.roster());
        let ask = async |address| Ok::<_, Infallible>((address, forget_at(branch, address).await));
        let Ok(answers) = try_join_all(safekeepers.iter().filter(|address| !asked.contains(*address)).map(ask)).await;
        for (address, answer) in answers {
            match answer {
                Ok(node) => {
                    members.retain(|member| *member != node);
                    asked.push(address.clone());
                }
                Err(error) => failure = Some(error),
            }
        }
        members.retain(|member| roster.as_ref().is_none_or(|roster| roster.get(*member).is_some()));
        drop(permit);
        let all_asked = safekeepers.iter().all(|address| asked.contains(address));
        if members.is_empty() && (all_asked || !needs_all) {
            return;
        }
        if all_asked {
            let missing: Vec<String> = members.iter().map(NodeId::to_string).collect();
            let (name, missing) = (&branch.name, missing.join(", "));
            warn!("branch '{name}' ({}): safekeepers {missing} are not configured here; its WAL there stays", branch.timeline);
            return;
        }
        if !backoff.has_grown() {
            let why = failure.map_or_else(String::new, |error| error.to_string());
            warn!("branch '{}' ({}): its WAL is not removed everywhere: {why}; trying on", branch.name, branch.timeline);
        }
        backoff.wait().await;
    }
}

/// Asks one safekeeper, and returns its number.
async fn forget_at(branch: &BranchRecord, address: &Address) -> Result<NodeId, FrameError> {
    let delete = TimelineDelete { tenant: branch.tenant.0, timeline: branch.timeline.0 };
    let exchange = administer(address, branch.tenant, ANSWER_MAX, async |reader, writer| {
        writer.send(Kind::TimelineDelete, 1, Term(0), |out| delete.encode(out)).await?;
        let reply = TimelineDeleted::decode(reader.expect(&[Kind::TimelineDeleted], "TimelineDeleted").await?.payload);
        reply.map_err(|error| reader.malformed(error))
    });
    Ok(exchange.await?.0)
}
