//! The pageserver and the directories that imports and exports use.

use ironpage_endpoint::api::Api;
use ironpage_endpoint::names::MAIN;
use ironpage_endpoint::place::Place;
use ironpage_layout::TenantId;
use ironpage_storage_client::Peer;
use std::path::PathBuf;

pub struct Context {
    pub pageserver: Peer,
    pub pageserver_http: Peer,
    pub main_tenant: TenantId,
    /// For temporary copies and templates. The user that Postgres runs as can enter it.
    pub compute_dir: PathBuf,
    pub logs: PathBuf,
}

impl Context {
    pub fn api(&self) -> Api {
        Api::new(self.pageserver_http.clone())
    }

    /// The directory of the cluster's own templates.
    pub(crate) fn templates(&self) -> PathBuf {
        self.compute_dir.join("template")
    }

    /// Finds a branch by its name or id.
    pub fn find_branch(&self, tenant: &str, branch: &str) -> ironpage_endpoint::Result<Place> {
        Place::find(&self.api(), tenant, (tenant == MAIN).then_some(self.main_tenant), branch)
    }
}
