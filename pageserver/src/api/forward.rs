//! Takes a request to the pageserver that has its tenant, also while the tenant moves.

use super::Call;
use super::error::ApiError;
use super::peers::Peers;
use super::route::Endpoint;
use crate::branches::BranchError;
use crate::placement::Placements;
use crate::scope;
use ironpage_daemon::http::{Method, Response};
use ironpage_io::futures::{First, race};
use ironpage_io::time::{now, timeout};
use ironpage_layout::{NodeId, TenantId};
use ironpage_map::Version;
use std::future::pending;
use std::time::Duration;

/// "Misdirected Request" (RFC 9110, 15.5.20). Only pageservers get it: nothing was done, and another one should be asked.
pub(super) const MISDIRECTED: u16 = 421;
/// How long a request waits for its tenant to arrive, and for the pageservers to agree on the map.
const MOVE_WAIT: Duration = Duration::from_secs(10);
/// How long a change waits for a move that only lacks the next change of the map, and a request for a new cluster's first map.
const SWITCH_WAIT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

impl Call<'_> {
    /// Answers a request in a cluster with a map.
    pub(super) async fn route(&self, peers: &Peers, endpoint: Endpoint) -> Result<Response, ApiError> {
        let placements = &peers.placements;
        let theirs = self.request.forwarded.as_ref().and_then(|note| note.parse::<Version>().ok());
        if theirs.is_some_and(|theirs| placements.map().version.is_behind(theirs)) {
            placements.try_refresh().await;
        }
        if !endpoint.is_for_owner() {
            return self.run(endpoint).await;
        }
        if self.service.branches().tenant(self.name(0)).is_err() {
            wait_for_first_map(placements).await;
        }
        self.at_owner(peers, self.name(0), async || self.run(endpoint).await).await
    }

    /// Runs `here` if this pageserver has the tenant, or if no row names it. Otherwise passes the request on.
    pub(super) async fn at_owner(
        &self,
        peers: &Peers,
        name: &str,
        here: impl AsyncFn() -> Result<Response, ApiError>,
    ) -> Result<Response, ApiError> {
        let (placements, branches) = (&peers.placements, self.service.branches());
        if placements.find(name).is_none() && branches.tenant(name).is_err() {
            placements.try_refresh().await;
        }
        // The time that a frozen owner has taken does not count against its successor.
        let mut first_miss = None;
        loop {
            let changed = placements.changed();
            let Some((tenant, owner)) = placements.find(name).map(|row| (row.id, row.placement().owner)) else {
                return here().await;
            };
            let is_allowed = |scope: &_| scope::home(scope).is_some_and(|(own, _)| own == tenant);
            if let Err(why) = self.request.rights.check("this request", is_allowed) {
                return Ok(Response::denied(&self.request.peer, &why));
            }
            let answer = match owner == placements.node() {
                true => self.unless_moved(placements, tenant, &here).await,
                false if self.request.forwarded.is_some() => {
                    return Ok(Response { status: MISDIRECTED, ..ApiError::from(branches.not_here(tenant)).response() });
                }
                false => self.pass_on(peers, tenant, owner).await,
            };
            match answer {
                Some(answer) => return answer,
                None if first_miss.get_or_insert_with(now).elapsed() > MOVE_WAIT => return Err(branches.not_here(tenant).into()),
                None => _ = timeout(RETRY_PAUSE, changed).await,
            }
        }
    }

    /// `None` if nothing was done, because the tenant has moved.
    async fn unless_moved(
        &self,
        placements: &Placements,
        tenant: TenantId,
        here: impl AsyncFn() -> Result<Response, ApiError>,
    ) -> Option<Result<Response, ApiError>> {
        let (branches, is_read) = (self.service.branches(), self.request.method == Method::GET);
        branches.wait_for_arrival(tenant, MOVE_WAIT).await;
        let switch = async {
            while !is_read && branches.is_handed_over(tenant) {
                let _ = timeout(RETRY_PAUSE, placements.changed()).await;
            }
        };
        let _ = timeout(SWITCH_WAIT, switch).await;
        if branches.is_elsewhere(tenant) {
            return None;
        }
        let _change = (!is_read).then(|| branches.begin_change(tenant));
        let answer = here().await;
        let may_repeat =
            |error: &ApiError| is_read && error.is_ours() || matches!(error, ApiError::Branch(BranchError::Unconfirmed { .. }));
        if answer.as_ref().is_err_and(may_repeat) {
            // The safekeepers may have heard of the new owner before our map has.
            placements.try_refresh().await;
            return (!branches.is_elsewhere(tenant)).then_some(answer);
        }
        Some(answer)
    }

    /// `None` if nothing was done, because the tenant has moved.
    async fn pass_on(&self, peers: &Peers, tenant: TenantId, owner: NodeId) -> Option<Result<Response, ApiError>> {
        // The owner may be frozen. A change cannot be sent to its successor, because it may have been made.
        let is_taken_over = async {
            while peers.placements.of(tenant).is_none_or(|row| row.owner == owner) {
                peers.placements.changed().await;
            }
            if self.request.method != Method::GET {
                pending::<()>().await;
            }
        };
        match race(peers.forward(owner, self.request), is_taken_over).await {
            First::Left(Ok(Response { status: MISDIRECTED, .. })) | First::Right(()) => None,
            First::Left(Err(ApiError::Silent { peer, why })) => Some(Err(ApiError::OwnerSilent { owner, peer, why })),
            First::Left(answer) => Some(answer),
        }
    }
}

/// A new cluster gets its map a moment after its pageserver has started.
pub(super) async fn wait_for_first_map(placements: &Placements) {
    if !placements.has_map() {
        let _ = timeout(SWITCH_WAIT, placements.changed()).await;
    }
}
