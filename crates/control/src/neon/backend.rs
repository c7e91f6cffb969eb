//! Calls our own API about the objects that a request's path names.

use crate::client::{Api, escaped};
use crate::error::{Result, found};
use axum::http::Method;
use ironpage_agent_wire::service::Settings;
use ironpage_control_api::{Branch, Database, Project, Role};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;

pub struct Backend {
    pub api: Api,
    pub settings: Arc<Settings>,
    /// The parameters of the path, escaped, and with our own ids.
    path: BTreeMap<String, String>,
}

impl Backend {
    pub fn new(api: Api, settings: Arc<Settings>, path: BTreeMap<String, String>) -> Backend {
        Backend { api, settings, path }
    }

    pub fn named(&self, parameter: &str) -> &str {
        self.path.get(parameter).map_or("", String::as_str)
    }

    /// A path of our API, below the request's project.
    pub fn in_project(&self, rest: &str) -> String {
        format!("/projects/{}{rest}", self.named("project"))
    }

    pub fn in_branch(&self, rest: &str) -> String {
        self.in_project(&format!("/branches/{}{rest}", self.named("branch")))
    }

    pub async fn project(&self) -> Result<Project> {
        self.api.get(&self.in_project("")).await
    }

    pub async fn branch(&self) -> Result<Branch> {
        self.api.get(&self.in_branch("")).await
    }

    /// `id` is one of ours. Without it, this is the default branch.
    pub async fn branch_by_id(&self, id: Option<&str>) -> Result<Branch> {
        let id = match id {
            Some(id) => escaped(id),
            None => self.project().await?.default_branch_id,
        };
        self.api.get(&self.in_project(&format!("/branches/{id}"))).await
    }

    /// `None` if `path` has nothing, although the path above it has.
    pub async fn find<T: DeserializeOwned>(&self, path: &str, above: &str) -> Result<Option<T>> {
        let object = found(self.api.get(path).await)?;
        if object.is_none() {
            self.api.get::<serde::de::IgnoredAny>(above).await?;
        }
        Ok(object)
    }

    pub async fn roles(&self, branch: &Branch) -> Result<Vec<Role>> {
        self.api.list_all(&format!("{}/roles", path_of(branch)), "roles").await
    }

    pub async fn databases(&self, branch: &Branch) -> Result<Vec<Database>> {
        self.api.list_all(&format!("{}/databases", path_of(branch)), "databases").await
    }

    /// Waits for the operation, so that a client which does not poll it still hears of a failure. After the deadline it may still run.
    pub async fn change<T: DeserializeOwned>(&self, method: Method, path: &str, body: impl Serialize) -> Result<T> {
        self.api.change(method, path, serde_json::to_value(body)?).await
    }
}

pub fn path_of(branch: &Branch) -> String {
    format!("/projects/{}/branches/{}", branch.project_id, branch.id)
}
