//! `/v1/tenants`.

use super::error::ApiError;
use super::forward::{MISDIRECTED, wait_for_first_map};
use super::peers::{LIST_WAIT, Peers, Question};
use super::{Call, deleted, input, shown};
use crate::branches::{Children, Recovering};
use crate::metadata::TenantRecord;
use crate::recovery::Loss;
use ironpage_daemon::http::Response;
use ironpage_layout::TenantId;
use ironpage_storage_api::bucket::RecoverTenant;
use ironpage_storage_api::{ApiCode, NewTenant, PatchTenant, Tenant, Tenants};
use std::collections::BTreeMap;

/// Number of times that a tenant is asked for which no pageserver has listed.
const ATTEMPTS_MAX: usize = 5;

impl Call<'_> {
    pub(super) async fn tenants(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let mut tenants: BTreeMap<_, _> = self.own_tenants().into_iter().map(|tenant| (tenant.id, tenant)).collect();
        if let Some(peers) = self.peers() {
            // Callers take a tenant that the list lacks for deleted, so it is complete or there is none.
            if !peers.placements.has_map() {
                wait_for_first_map(&peers.placements).await;
                peers.placements.replica().refresh().await?;
            }
            peers.placements.try_refresh().await;
            let others = peers.all::<Tenants>("/v1/tenants").await?;
            tenants.extend(others.into_iter().flat_map(|it| it.tenants).map(|tenant| (tenant.id, tenant)));
            for id in peers.placements.map().tenants().map(|row| row.id) {
                if !tenants.contains_key(&id) {
                    tenants.extend(self.moving_tenant(peers, id).await?.map(|tenant| (id, tenant)));
                }
            }
        }
        Ok(Response::json(200, &Tenants { tenants: tenants.into_values().collect() }))
    }

    /// A former owner lists a tenant too, so that the list need not wait for its attach.
    fn own_tenants(&self) -> Vec<Tenant> {
        self.service.branches().state().tenants().map(|tenant| self.shown_tenant(tenant)).collect()
    }

    /// Asks for a tenant that has moved while the list was made. `None` if it is deleted or unrecovered.
    async fn moving_tenant(&self, peers: &Peers, id: TenantId) -> Result<Option<Tenant>, ApiError> {
        let branches = self.service.branches();
        for _ in 0..ATTEMPTS_MAX {
            branches.wait_for_arrival(id, LIST_WAIT).await;
            let Some(owner) = peers.placements.of(id).map(|row| row.owner) else { return Ok(None) };
            if owner == self.service.node() && !branches.is_arriving(id) {
                return Ok(branches.state().tenant(id).map(|tenant| self.shown_tenant(tenant)));
            } else if owner == self.service.node() {
                break;
            }
            match peers.ask(owner, Question::get(&format!("/v1/tenants/{id}"), LIST_WAIT * 2)).await {
                Err(ApiError::Peer { code: ApiCode::NotFound | ApiCode::Conflict, .. }) => return Ok(None),
                Err(ApiError::Peer { status: MISDIRECTED, .. }) => peers.placements.try_refresh().await,
                answer => return answer.map(Some),
            }
        }
        Err(branches.not_here(id).into())
    }

    fn shown_tenant(&self, tenant: &TenantRecord) -> Tenant {
        let branches = self.service.branches();
        let owner = branches.placements().and_then(|placements| placements.of(tenant.id)).map(|row| row.owner);
        shown::tenant(tenant, &branches.state(), owner.unwrap_or(self.service.node()))
    }

    pub(super) async fn create_tenant(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let NewTenant { name, id } = input::body(self.body)?;
        let id = id.map(|id| id.parse()).transpose();
        let id = id.map_err(|error: ironpage_layout::id::ParseIdError| ApiError::BadRequest(error.to_string()))?;
        let here = async || Ok(Response::json(201, &self.shown_tenant(&self.service.branches().create_tenant(&name, id).await?)));
        let Some(peers) = &self.api.peers else { return here().await };
        wait_for_first_map(&peers.placements).await;
        if self.request.forwarded.is_none() && peers.placements.replica().refresh().await?.find(&name).is_none() {
            let chosen = self.choose_pageserver(peers).await?;
            if chosen != self.service.node() {
                let answer = peers.forward(chosen, self.request).await?;
                // The client's next request comes here too.
                peers.placements.try_refresh().await;
                if answer.status != MISDIRECTED {
                    return Ok(answer);
                }
            }
        }
        self.at_owner(peers, &name, here).await
    }

    pub(super) fn tenant(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        Ok(Response::json(200, &self.shown_tenant(&*self.service.branches().tenant(self.name(0))?)))
    }

    pub(super) async fn patch_tenant(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let branches = self.service.branches();
        let PatchTenant { history_seconds: Some(seconds) } = input::body(self.body)? else {
            branches.acknowledge(branches.tenant(self.name(0))?.id).await?;
            return self.tenant();
        };
        let tenant = branches.set_history(self.name(0), seconds).await?;
        Ok(Response::json(200, &self.shown_tenant(&tenant)))
    }

    pub(super) async fn recover_tenant(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let RecoverTenant { accept_loss } = input::body_or_default(self.body)?;
        let branches = self.service.branches();
        let recovering = branches.recover(self.name(0), if accept_loss { Loss::Accepted } else { Loss::Refused }).await?;
        let Recovering::Done(id) = recovering else { return Ok(Response::new(202, Vec::new())) };
        let state = branches.state();
        Ok(state.tenant(id).map_or(Response::new(204, Vec::new()), |tenant| Response::json(200, &self.shown_tenant(tenant))))
    }

    pub(super) async fn delete_tenant(&self) -> Result<Response, ApiError> {
        self.query.only(&["recursive"])?;
        let children = Children::of(self.query.flag("recursive")?);
        Ok(deleted(self.service.branches().delete_tenant(self.name(0), children).await?))
    }
}
