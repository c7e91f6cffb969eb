//! `/v1/scrub`.

use super::Call;
use super::error::ApiError;
use super::peers::{LIST_WAIT, Question};
use ironpage_daemon::http::{Method, Response};
use ironpage_storage_api::scrub::Reports;

impl Call<'_> {
    /// A POST first begins a pass of each scrub.
    pub(super) async fn scrub(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let (method, mut all) = (&self.request.method, Reports::default());
        for scrub in self.service.branches().scrubs().all() {
            if method == Method::POST {
                scrub.order().await;
            }
            all.scrubs.push(scrub.report(self.service.node()).await);
        }
        if let Some(peers) = self.peers() {
            let question = Question { method, ..Question::get("/v1/scrub", LIST_WAIT) };
            for (_, answer) in peers.each(async |node| peers.ask::<Reports>(node, question).await).await {
                match answer {
                    Ok(other) => all.scrubs.extend(other.scrubs),
                    Err(error) => all.silent.push(error.to_string()),
                }
            }
        }
        Ok(Response::json(200, &all))
    }
}
