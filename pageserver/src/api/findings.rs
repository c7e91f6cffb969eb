//! Lets the scrub's findings follow a tenant to its new owner. The old owner shows them until the new one has them.

use super::error::ApiError;
use super::peers::{LIST_WAIT, Peers, Question};
use super::{Call, input};
use crate::branches::{BranchError, Branches};
use crate::scrub::tenant_of;
use ironpage_daemon::debug;
use ironpage_daemon::http::{Method, Response};
use ironpage_daemon::scrub::Scrub;
use ironpage_io::time::sleep;
use ironpage_layout::TenantId;
use ironpage_layout::bucket::Name;
use ironpage_storage_api::scrub::{Finding, Findings};
use std::collections::BTreeMap;
use std::time::Duration;

const PERIOD: Duration = Duration::from_secs(2);
const FINDINGS_PER_REQUEST: usize = 16;

impl Call<'_> {
    pub(super) async fn adopt_findings(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let branches = self.service.branches();
        let (prefix, Findings { findings }) = (Name::prefix_of(branches.tenant(self.name(0))?.id), input::body(self.body)?);
        let Some(scrub) = branches.scrubs().of_bucket().filter(|_| findings.iter().all(|it| it.file.starts_with(&prefix))) else {
            return Err(BranchError::BadRequest { why: format!("each finding must name an object below {prefix}") }.into());
        };
        if !scrub.adopt(findings).await {
            return Err(BranchError::Conflict { why: "this pageserver's scrub has too many findings already".into() }.into());
        }
        Ok(Response::new(204, Vec::new()))
    }
}

/// Runs for ever, if the cluster has a map.
pub async fn hand_over_findings(branches: Branches) {
    let Some(peers) = branches.placements().cloned().map(Peers::new) else { return };
    loop {
        sleep(PERIOD).await;
        for scrub in branches.scrubs().all() {
            let mut moved = BTreeMap::<TenantId, Vec<Finding>>::new();
            for finding in scrub.findings() {
                let tenant = tenant_of(&finding.file).filter(|tenant| branches.is_elsewhere(*tenant));
                tenant.into_iter().for_each(|tenant| moved.entry(tenant).or_default().push(finding.clone()));
            }
            for (tenant, findings) in moved {
                if let Err(error) = hand_over(&peers, scrub, tenant, &findings).await {
                    debug!("the owner of tenant {tenant} has not taken the scrub's findings: {error}");
                }
            }
        }
    }
}

async fn hand_over(peers: &Peers, scrub: &Scrub, tenant: TenantId, findings: &[Finding]) -> Result<(), ApiError> {
    let (prefix, target) = (Name::prefix_of(tenant), format!("/v1/tenants/{tenant}/findings"));
    for some in findings.chunks(FINDINGS_PER_REQUEST) {
        let Some(row) = peers.placements.of(tenant).filter(|row| row.owner != peers.placements.node()) else { break };
        // Local files do not move. The list of tables may be long, and the new owner's first check makes it again.
        let objects = some.iter().filter(|finding| finding.is_damage && finding.file.starts_with(&prefix));
        let findings = Vec::from_iter(objects.map(|finding| Finding { tables: Vec::new(), ..finding.clone() }));
        if !findings.is_empty() {
            let body = serde_json::json!(Findings { findings }).to_string();
            let question = Question { method: &Method::POST, target: &target, body: body.as_bytes(), wait_max: LIST_WAIT };
            peers.ask_bytes(row.owner, question).await?;
        }
        scrub.forget(some).await;
    }
    Ok(())
}
