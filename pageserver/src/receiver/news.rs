//! Finds new commits of timelines whose receivers are parked, with one question to each safekeeper for all of them.
//!
//! A follower, or a primary that cannot reach the pageserver, commits without a connection to it. That WAL must still be ingested
//! and uploaded. A safekeeper keeps a timeline loaded for a while after each write, so it is enough to ask for the loaded ones.

use super::administer;
use crate::branches::Branches;
use ironpage_daemon::cli::Address;
use ironpage_io::futures::try_join_all;
use ironpage_io::time::{Instant, now, sleep};
use ironpage_layout::wire::Kind;
use ironpage_layout::wire::admin::{Status, StatusReply};
use ironpage_layout::{TenantId, Term};
use std::convert::Infallible;
use std::time::Duration;

const PERIOD: Duration = Duration::from_secs(2);
/// How long a safekeeper may take to answer. For all timelines, it has to read their control files.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// A safekeeper is asked for all timelines after a gap this long, in which it may have written and unloaded one.
const GAP_MAX: Duration = Duration::from_secs(20);
/// It is also asked for all this often, because a restart between two questions unloads timelines too.
const ALL_PERIOD: Duration = Duration::from_secs(300);

/// A safekeeper that has answered every question since it listed all its timelines.
struct Followed {
    address: Address,
    listed_at: Instant,
    asked_at: Instant,
}

/// Runs for ever.
pub async fn watch_parked(branches: Branches) {
    let mut followed: Vec<Followed> = Vec::new();
    loop {
        sleep(PERIOD).await;
        if !branches.timelines().all().iter().any(|timeline| timeline.is_parked()) {
            followed.clear();
            continue;
        }
        followed.retain(|one| one.asked_at.elapsed() < GAP_MAX && one.listed_at.elapsed() < ALL_PERIOD);
        let addresses = branches.pool().addresses();
        let questions = addresses.iter().map(async |address| {
            let listed_at = followed.iter().find(|one| one.address == *address).map(|one| one.listed_at);
            Ok::<_, Infallible>(ask(&branches, address, listed_at).await)
        });
        let Ok(answered) = try_join_all(questions).await;
        followed = answered.into_iter().flatten().collect();
    }
}

/// Wakes the receivers of the timelines of which this safekeeper has more. `None` if it does not answer.
async fn ask(branches: &Branches, address: &Address, listed_at: Option<Instant>) -> Option<Followed> {
    let (request, asked_at) = (if listed_at.is_some() { Status::OF_LOADED } else { Status::ALL }, now());
    let exchange = administer(address, TenantId::default(), ANSWER_MAX, async |reader, writer| {
        writer.send(Kind::Status, 1, Term(0), |out| request.encode(out)).await?;
        let reply = StatusReply::decode(reader.expect(&[Kind::StatusReply], "StatusReply").await?.payload);
        reply.map_err(|error| reader.malformed(error))
    });
    for theirs in exchange.await.ok()?.1.timelines {
        let ours = branches.timelines().get(theirs.tenant, theirs.timeline);
        ours.filter(|ours| theirs.commit_lsn > ours.store().last_record_lsn()).inspect(|ours| ours.unpark());
    }
    Some(Followed { address: address.clone(), listed_at: listed_at.unwrap_or(asked_at), asked_at })
}
