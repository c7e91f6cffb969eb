//! `/v1/safekeepers`.

use super::Call;
use super::error::ApiError;
use ironpage_daemon::http::Response;
use ironpage_layout::NodeId;
use ironpage_layout::members::{MEMBERS_MAX, Members};

impl Call<'_> {
    pub(super) fn moves(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        Ok(Response::json(200, &self.service.branches().moves()))
    }

    pub(super) async fn losses(&self) -> Result<Response, ApiError> {
        self.query.only(&["lost"])?;
        let form = format!("up to {MEMBERS_MAX} numbers of safekeepers, like 1,2");
        let text: String = self.query.required("lost", &form)?;
        let ids: Option<Vec<NodeId>> = text.split(',').map(|id| id.parse().ok().map(NodeId)).collect();
        let lost = ids.and_then(Members::try_from_iter).ok_or_else(|| ApiError::BadRequest(format!("lost is {form}")))?;
        Ok(Response::json(200, &self.service.branches().losses(lost).await?))
    }
}
