//! `/v1/tenants/{tenant}/branches/{branch}/replicas/{replica}`.

use super::error::ApiError;
use super::{Call, input};
use crate::branches::BranchError;
use ironpage_daemon::http::Response;

/// As for the names of endpoints.
const NAME_LENGTH_MAX: usize = 63;

impl Call<'_> {
    pub(super) async fn renew_replica(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let (name, report) = (self.name(2), input::body(self.body)?);
        if !(1..=NAME_LENGTH_MAX).contains(&name.len()) || !name.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(ApiError::BadRequest(format!("a replica's name has 1 to {NAME_LENGTH_MAX} visible ASCII characters")));
        }
        let branch = self.service.branches().branch(self.name(0), self.name(1))?;
        self.service.branches().refuse_if_outdated(branch.tenant).map_err(ApiError::ReplicaRefused)?;
        self.service.branches().timeline(&branch)?.renew_replica(name, report).await.map_err(BranchError::from)?;
        Ok(Response::json(200, &self.shown(&branch)))
    }

    pub(super) fn end_replica(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let branch = self.service.branches().branch(self.name(0), self.name(1))?;
        self.service.branches().timeline(&branch)?.end_replica(self.name(2));
        Ok(Response::new(204, Vec::new()))
    }
}
