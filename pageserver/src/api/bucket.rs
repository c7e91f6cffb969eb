//! `/v1/bucket`.

use super::Call;
use super::error::ApiError;
use crate::branches::BranchError;
use ironpage_daemon::http::Response;

impl Call<'_> {
    pub(super) async fn bucket(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let branches = self.service.branches();
        Ok(Response::json(200, &branches.mirrors().status(branches).await.ok_or(BranchError::NoBucket)?))
    }
}
