//! `/v1/bucket`.

use super::Call;
use super::error::ApiError;
use super::peers::{Question, REPORT_WAIT};
use crate::branches::BranchError;
use ironpage_daemon::http::Response;
use ironpage_storage_api::bucket::{Recovery, Status};

impl Call<'_> {
    pub(super) async fn bucket(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let branches = self.service.branches();
        let mut status = branches.mirrors().status(branches).await.ok_or(BranchError::NoBucket)?;
        let Some(peers) = self.peers() else { return Ok(Response::json(200, &status)) };
        for (node, answer) in
            peers.each(async |node| peers.ask::<Status>(node, Question::get("/v1/bucket", REPORT_WAIT)).await).await
        {
            let Ok(other) = answer else {
                status.silent_pageservers.push(node.0);
                continue;
            };
            let new: Vec<_> = other.problems.into_iter().filter(|problem| !status.problems.contains(problem)).collect();
            status.problems.extend(new);
            status.tenants.extend(other.tenants);
            status.purging.extend(other.purging);
            status.unrecovered.extend(other.unrecovered);
            status.taken_by = status.taken_by.or(other.taken_by);
            // A tenant is recovered by its owner.
            status.recovery = status.recovery.into_iter().chain(other.recovery).reduce(merged);
        }
        Ok(Response::json(200, &status))
    }
}

fn merged(mut one: Recovery, other: Recovery) -> Recovery {
    one.restored.extend(other.restored);
    one.losses.extend(other.losses);
    one.damage.extend(other.damage);
    one.unrecovered.extend(other.unrecovered);
    one
}
