//! A small client for the pageserver's HTTP API. Like the command line, it opens a connection for each request.

use anyhow::{Context, bail};
use ironpage_layout::TenantId;
use ironpage_storage_api::storage::Layers;
use ironpage_storage_api::{Branch, Created, Kind, NewBranch, NewTenant, Tenant};
use ironpage_storage_client::http::Http;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::time::Duration;

const ANSWER: Duration = Duration::from_secs(120);

pub struct Api {
    branches: String,
    http: Http,
}

impl Api {
    /// A client for the branches of one tenant.
    pub fn new(address: &str, tenant: &str) -> Api {
        let address = address.parse().expect("the benchmark has chosen this address");
        Api { branches: format!("/v1/tenants/{tenant}/branches"), http: Http::new(address, ANSWER) }
    }

    pub fn create_tenant(address: &str, name: &str, id: TenantId) -> anyhow::Result<()> {
        let body = json!(NewTenant { name: name.into(), id: Some(id.to_string()) });
        Api::new(address, name).send("POST", "/v1/tenants", Some(body)).map(drop)
    }

    /// Begins a pass over the layers and one over the bucket, unless they run.
    pub fn begin_scrub(&self) -> anyhow::Result<()> {
        self.send("POST", "/v1/scrub", None).map(drop)
    }

    pub fn tenant(&self) -> anyhow::Result<Tenant> {
        self.ask("GET", self.branches.trim_end_matches("/branches"), None)
    }

    pub fn branch(&self, name: &str) -> anyhow::Result<Branch> {
        self.ask("GET", &format!("{}/{name}", self.branches), None)
    }

    /// Size of the branch's files that wait for compaction.
    pub fn bytes_to_compact(&self, name: &str) -> anyhow::Result<u64> {
        let Layers { compaction, .. } = self.ask("GET", &format!("{}/{name}/layers?largest=0", self.branches), None)?;
        Ok(compaction.merge_bytes + compaction.sweep_bytes)
    }

    /// Creates a branch at the current head of `from`. It is durable when this returns.
    pub fn create(&self, name: &str, from: &str) -> anyhow::Result<Branch> {
        let body = json!(NewBranch::new(name, Kind::Branch, from, None));
        self.ask("POST", &self.branches, Some(body)).map(|Created { branch, .. }| branch)
    }

    pub fn delete(&self, name: &str) -> anyhow::Result<()> {
        self.send("DELETE", &format!("{}/{name}", self.branches), None).map(drop)
    }

    fn ask<T: DeserializeOwned>(&self, method: &str, url: &str, body: Option<Value>) -> anyhow::Result<T> {
        let text = self.send(method, url, body)?;
        serde_json::from_str(&text).with_context(|| format!("the answer to {method} {url}: {text}"))
    }

    fn send(&self, method: &str, url: &str, body: Option<Value>) -> anyhow::Result<String> {
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        let (status, text) = self.http.send(method, url, body).with_context(|| format!("{method} {url}"))?;
        if !(200..300).contains(&status) {
            bail!("{method} {url} was answered {status}: {text}");
        }
        Ok(text)
    }
}
