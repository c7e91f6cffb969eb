//! Asks the control plane on this machine whether it can work, and for the names of its projects.

use crate::error::{Error, Result};
use ironpage_agent::machine::service_files::LocalLogin;
use ironpage_cluster::control::health::ControlClient;
use ironpage_cluster::error::Result as ClusterResult;
use ironpage_control_api::Project;
use ironpage_control_client::https::{Https, Trust, Url};
use ironpage_control_client::{Client, check_health};
use ironpage_endpoint::escape::printable;
use std::collections::BTreeMap;
use std::time::Duration;

fn check(local: &LocalLogin, patience: Duration) -> Result<()> {
    Ok(check_health(&Https::new(&Url::parse(&local.url)?, Trust::Certificate(&local.identity), patience)?)?)
}

/// By id, and fit for a terminal.
fn project_names(local: &LocalLogin, patience: Duration) -> Result<BTreeMap<String, String>> {
    let url = Url::parse(&local.url)?;
    let https = Https::new(&url, Trust::Certificate(&local.identity), patience)?;
    let projects: Vec<Project> = Client::new(url, https, &local.token)?.without_retries().list("/v1/projects", "projects")?;
    Ok(projects.into_iter().map(|project| (project.id, printable(&project.name))).collect())
}

pub struct HttpsClient;

impl ControlClient for HttpsClient {
    fn check_health(&self, login: &LocalLogin, patience: Duration) -> ClusterResult<()> {
        check(login, patience).map_err(Error::into_cluster)
    }

    fn project_names(&self, login: &LocalLogin, patience: Duration) -> ClusterResult<BTreeMap<String, String>> {
        project_names(login, patience).map_err(Error::into_cluster)
    }
}
