//! `/v1/safekeepers`.

use super::Call;
use super::error::ApiError;
use super::pageservers::Sizes;
use super::peers::{LIST_WAIT, Question};
use crate::branches::BranchError;
use ironpage_daemon::http::Response;
use ironpage_layout::NodeId;
use ironpage_layout::members::{MEMBERS_MAX, Members};
use ironpage_storage_api::moves::{Losses, Moves, MovingGenerationRecord};
use std::time::Duration;

/// A pageserver host that is silent for so long may be replaced.
const HOST_WAIT: Duration = Duration::from_secs(5);

impl Call<'_> {
    pub(super) async fn moves(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        self.refuse_old_map()?;
        let mut moves = self.service.branches().moves();
        let Some(peers) = self.peers() else { return Ok(Response::json(200, &moves)) };
        let before = peers.placements.map();
        peers.all::<Moves>("/v1/safekeepers").await?.into_iter().for_each(|other| add(&mut moves, other));
        peers.placements.try_refresh().await;
        // Each pageserver may have answered while the other one had such a tenant.
        for tenant in peers.placements.map().tenants() {
            if before.tenant(tenant.id).is_none_or(|it| it.placement().number != tenant.placement().number) {
                moves.registers.push(MovingGenerationRecord { tenant: tenant.name.clone(), obstacle: None });
            }
        }
        Ok(Response::json(200, &moves))
    }

    pub(super) async fn become_source(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let peers = self.peers().ok_or(ApiError::NoMap)?;
        if peers.placements.replica().refresh().await?.safekeepers().is_none() {
            let reports = self.reports(peers, Sizes::OfAwake).await;
            if let Some((node, _)) = reports.iter().find(|(_, report)| report.as_ref().is_ok_and(|report| !report.reads_list)) {
                let why = format!(
                    "each pageserver still reads its own safekeeper list, because pageserver {node} is of an earlier release. Upgrade and \
                     restart it"
                );
                return Err(BranchError::Conflict { why }.into());
            }
        }
        // Two hosts would take the branches from each other.
        if let Some(host) = peers.placements.other_host()
            && peers.ask_bytes(host, Question::get("/v1/status", HOST_WAIT)).await.is_ok()
        {
            let why = format!(
                "{} runs on the cluster's pageserver host, so run commands there. To make this machine the host, run `ironpage down` there first",
                peers.placements.in_words(host)
            );
            return Err(BranchError::Conflict { why }.into());
        }
        peers.placements.become_source().await?;
        Ok(Response::new(204, Vec::new()))
    }

    /// Safekeepers are deleted on the word of these answers, so they must leave out no tenant.
    fn refuse_old_map(&self) -> Result<(), ApiError> {
        let Some(placements) = self.service.branches().placements() else { return Ok(()) };
        let theirs = self.request.forwarded.as_ref().and_then(|note| note.parse().ok());
        if placements.has_map() && !theirs.is_some_and(|theirs| placements.map().version.is_behind(theirs)) {
            return Ok(());
        }
        let why = placements.problem().unwrap_or("this pageserver does not have the newest cluster map yet".into());
        Err(BranchError::Unknowable { why }.into())
    }

    pub(super) async fn losses(&self) -> Result<Response, ApiError> {
        self.query.only(&["lost"])?;
        let form = format!("up to {MEMBERS_MAX} numbers of safekeepers, like 1,2");
        let text: String = self.query.required("lost", &form)?;
        let ids: Option<Vec<NodeId>> = text.split(',').map(|id| id.parse().ok().map(NodeId)).collect();
        let lost = ids.and_then(Members::try_from_iter).ok_or_else(|| ApiError::BadRequest(format!("lost is {form}")))?;
        self.refuse_old_map()?;
        let mut losses = self.service.branches().losses(lost).await?;
        if let Some(peers) = self.peers() {
            let target = format!("{}?{}", self.request.path, self.request.query);
            // An abandonment is safe only if no pageserver with an old map can claim a tenant, so all must answer.
            for (_, answer) in peers.each(async |node| peers.ask::<Losses>(node, Question::get(&target, LIST_WAIT)).await).await {
                let new: Vec<_> =
                    answer?.branches.into_iter().filter(|it| losses.branches.iter().all(|own| own.id != it.id)).collect();
                losses.branches.extend(new);
            }
        }
        Ok(Response::json(200, &losses))
    }
}

/// The serial is the lowest, because each pageserver gets a new safekeeper list at its own time.
fn add(moves: &mut Moves, other: Moves) {
    (moves.serial, moves.written_branches) = (moves.serial.min(other.serial), moves.written_branches + other.written_branches);
    moves.branches.extend(other.branches);
    moves.registers.extend(other.registers);
    for load in other.safekeepers {
        match moves.safekeepers.iter_mut().find(|own| own.id == load.id) {
            Some(own) => (own.branches, own.registers) = (own.branches + load.branches, own.registers + load.registers),
            None => moves.safekeepers.push(load),
        }
    }
}
