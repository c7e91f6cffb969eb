//! `/v1/tenants`.

use super::error::ApiError;
use super::{Call, deleted, input, shown};
use crate::branches::{Children, Recovering};
use crate::recovery::Loss;
use ironpage_daemon::http::Response;
use ironpage_storage_api::bucket::RecoverTenant;
use ironpage_storage_api::{NewTenant, PatchTenant, Tenants};

impl Call<'_> {
    pub(super) fn tenants(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let state = self.service.branches().state();
        let tenants = state.tenants().map(|tenant| shown::tenant(tenant, &state)).collect();
        Ok(Response::json(200, &Tenants { tenants }))
    }

    pub(super) async fn create_tenant(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let NewTenant { name, id } = input::body(self.body)?;
        let id = id.map(|id| id.parse()).transpose();
        let id = id.map_err(|error: ironpage_layout::id::ParseIdError| ApiError::BadRequest(error.to_string()))?;
        let branches = self.service.branches();
        let tenant = branches.create_tenant(&name, id).await?;
        Ok(Response::json(201, &shown::tenant(&tenant, &branches.state())))
    }

    pub(super) fn tenant(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let branches = self.service.branches();
        let tenant = branches.tenant(self.name(0))?;
        Ok(Response::json(200, &shown::tenant(&tenant, &branches.state())))
    }

    pub(super) async fn patch_tenant(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let branches = self.service.branches();
        let PatchTenant { history_seconds: Some(seconds) } = input::body(self.body)? else {
            branches.acknowledge(branches.tenant(self.name(0))?.id).await?;
            return self.tenant();
        };
        let tenant = branches.set_history(self.name(0), seconds).await?;
        Ok(Response::json(200, &shown::tenant(&tenant, &branches.state())))
    }

    pub(super) async fn recover_tenant(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let RecoverTenant { accept_loss } = input::body_or_default(self.body)?;
        let branches = self.service.branches();
        let recovering = branches.recover(self.name(0), if accept_loss { Loss::Accepted } else { Loss::Refused }).await?;
        let Recovering::Done(id) = recovering else { return Ok(Response::new(202, Vec::new())) };
        let state = branches.state();
        Ok(state.tenant(id).map_or(Response::new(204, Vec::new()), |tenant| Response::json(200, &shown::tenant(tenant, &state))))
    }

    pub(super) async fn delete_tenant(&self) -> Result<Response, ApiError> {
        self.query.only(&["recursive"])?;
        let children = Children::of(self.query.flag("recursive")?);
        Ok(deleted(self.service.branches().delete_tenant(self.name(0), children).await?))
    }
}
