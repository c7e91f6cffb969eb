//! Asks the control plane on this machine whether it can work, for its warnings, and for the names of its projects.

use crate::error::{Error, Result};
use ironpage_agent::machine::service_files::LocalLogin;
use ironpage_cluster::control::health::ControlClient;
use ironpage_cluster::error::Result as ClusterResult;
use ironpage_control_api::{Project, ServerSettings};
use ironpage_control_client::https::{Https, Trust, Url};
use ironpage_control_client::{Client, check_health};
use ironpage_endpoint::escape::printable;
use std::collections::BTreeMap;
use std::time::Duration;

fn check(local: &LocalLogin, patience: Duration) -> Result<()> {
    Ok(check_health(&Https::new(&Url::parse(&local.url)?, Trust::Certificate(&local.identity), patience)?)?)
}

fn client(local: &LocalLogin, patience: Duration) -> Result<Client> {
    let url = Url::parse(&local.url)?;
    let https = Https::new(&url, Trust::Certificate(&local.identity), patience)?;
    Ok(Client::new(url, https, &local.token)?.without_retries())
}

fn warnings(local: &LocalLogin, patience: Duration) -> Result<Vec<String>> {
    Ok(client(local, patience)?.get::<ServerSettings>("/v1/settings")?.warnings)
}

/// By id, and fit for a terminal.
fn project_names(local: &LocalLogin, patience: Duration) -> Result<BTreeMap<String, String>> {
    let projects: Vec<Project> = client(local, patience)?.list("/v1/projects", "projects")?;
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

    fn warnings(&self, login: &LocalLogin, patience: Duration) -> ClusterResult<Vec<String>> {
        warnings(login, patience).map_err(Error::into_cluster)
    }
}
