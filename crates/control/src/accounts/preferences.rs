//! The server's settings that are in its tables. Only one process uses the tables, so it keeps a copy in memory.

use crate::app::App;
use crate::error::{Error, Result};
use crate::sealing::{Keys, Purpose, Sealed};
use crate::store::Session;
use ironpage_control_api::Provider;
use serde::{Deserialize, Serialize};

const REQUESTS_PER_MINUTE: u32 = 1200;
const UNDELETE_SECONDS: u32 = 7 * 86_400;
/// Postgres lets every owner of a database create the extensions that it marks as trusted, so they need no entry. These are left
/// out: those that use files (adminpack, file_fdw, xml2, pg_prewarm, pg_walinspect, postgis_raster), those that read or change
/// any page (pageinspect, pg_surgery, pg_visibility, amcheck), and those that build SQL from unquoted input (refint). auto_explain
/// is no extension, but the list also says which libraries a project may preload.
pub const ALLOWED_EXTENSIONS: [&str; 21] = [
    "auto_explain",
    "autoinc",
    "bloom",
    "dblink",
    "dict_xsyn",
    "earthdistance",
    "insert_username",
    "intagg",
    "ironpage",
    "moddatetime",
    "pg_buffercache",
    "pg_cron",
    "pg_freespacemap",
    "pg_stat_statements",
    "pgrowlocks",
    "pgstattuple",
    "postgis",
    "postgis_topology",
    "postgres_fdw",
    "sslinfo",
    "vector",
];
/// The page of the console to which the provider sends the browser back.
pub const REDIRECT_PATH: &str = "/sign-in/callback";

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Preferences {
    pub url: Option<String>,
    pub requests_per_minute: Option<u32>,
    /// Its `join` names the organisation by id. Only an earlier release has stored its `client_secret`.
    pub provider: Option<Provider>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sealed_client_secret: Option<Sealed>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowed_extensions: Option<Vec<String>>,
    pub undelete_seconds: Option<u32>,
    /// The timeline on which the tables were last used: see `deadlines.rs`. The copy in memory may lack it.
    pub timeline: Option<String>,
}

impl Preferences {
    pub async fn read(db: &Session) -> Result<Preferences> {
        let found = db.column("SELECT value FROM preferences", &[]).await?.pop();
        found.ok_or_else(|| Error::internal("its table `preferences` is empty"))
    }

    pub async fn write(&self, db: &Session) -> Result<()> {
        db.change("UPDATE preferences SET value = $1", &[&serde_json::to_value(self)?]).await.map(drop)
    }

    /// Takes the secret out of the provider, if that has one. It replaces the sealed one.
    pub fn seal_client_secret(&mut self, keys: &Keys) -> Result<()> {
        if let Some(provider) = &mut self.provider
            && let Some(secret) = provider.client_secret.take()
        {
            self.sealed_client_secret =
                (!secret.is_empty()).then(|| keys.seal(&secret, Purpose::ClientSecret(provider))).transpose()?;
        }
        Ok(())
    }

    pub fn requests_per_minute(&self) -> u32 {
        self.requests_per_minute.unwrap_or(REQUESTS_PER_MINUTE)
    }

    pub fn undelete_seconds(&self) -> u32 {
        self.undelete_seconds.unwrap_or(UNDELETE_SECONDS)
    }

    pub fn allowed_extensions(&self) -> Vec<String> {
        self.allowed_extensions.clone().unwrap_or_else(|| ALLOWED_EXTENSIONS.map(String::from).into())
    }

    /// Administrators can always use a password, or a broken provider would lock everybody out.
    pub fn allows_passwords(&self) -> bool {
        self.provider.as_ref().is_none_or(|provider| provider.required != Some(true))
    }
}

impl App {
    /// Where people reach the console. It never comes from a request's Host, which the client chooses.
    pub fn url(&self) -> String {
        self.preferences.borrow().url.clone().unwrap_or_else(|| self.settings.url.clone())
    }

    pub fn redirect_uri(&self) -> String {
        self.url() + REDIRECT_PATH
    }
}
