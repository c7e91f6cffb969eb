//! The routes of the server's settings.

use super::call::Call;
use crate::accounts::preferences::Preferences;
use crate::accounts::provider;
use crate::app::App;
use crate::definitions;
use crate::error::{Error, Result, quoted};
use crate::sealing::{Keys, Sealed};
use crate::store::Session;
use axum::Json;
use ironpage_control_api::*;
use tokio::sync::Mutex;
use url::Url;

/// Keeps the copy in memory in the order of the commits.
static CHANGING: Mutex<()> = Mutex::const_new(());
const EXTENSIONS_MAX: usize = 500;

/// Get the server's settings
#[utoipa::path(get, path = "/v1/settings", tag = "server",
    responses((status = 200, description = "The settings.", body = ServerSettings)))]
pub async fn get_settings(call: Call) -> Result<Json<ServerSettings>> {
    call.app.check_ready()?;
    Ok(Json(shown(&call.app).await))
}

/// Change the server's settings
#[utoipa::path(patch, path = "/v1/settings", tag = "server", request_body = ServerSettingsChange,
    responses((status = 200, description = "The settings apply.", body = ServerSettings)))]
pub async fn update_settings(call: Call) -> Result<Json<ServerSettings>> {
    let ServerSettingsChange {
        url,
        requests_per_minute,
        provider,
        allowed_extensions,
        allow_extensions,
        deny_extensions,
        undelete_seconds,
    } = call.body()?;
    let allowed_extensions = allowed_extensions.map(|names| names.map(extension_names).transpose()).transpose()?;
    let url = url.map(|url| url.as_deref().map(origin).transpose()).transpose()?;
    if let Some(Some(provider)) = &provider {
        provider::discover(provider).await.map_err(|error| Error::invalid(error.message))?;
    }
    // A task of its own still updates the copy if the client hangs up during the commit.
    let task = tokio::spawn(async move {
        let (_changing, db) = (CHANGING.lock().await, call.lock_accounts().await?);
        let old = Preferences::read(&db).await?;
        let (provider, sealed_client_secret) = match provider {
            Some(Some(new)) => (Some(complete(&db, new, &old).await?), old.sealed_client_secret),
            Some(None) => (None, None),
            None => (old.provider, old.sealed_client_secret),
        };
        let requests_per_minute = requests_per_minute.or(old.requests_per_minute);
        let undelete_seconds = undelete_seconds.or(old.undelete_seconds);
        let is_list_edited = !allow_extensions.is_empty() || !deny_extensions.is_empty();
        let concerns_endpoints = allowed_extensions.is_some() || is_list_edited;
        let allowed_extensions = allowed_extensions.unwrap_or(old.allowed_extensions);
        let mut new = Preferences {
            url: url.unwrap_or(old.url),
            requests_per_minute,
            provider,
            sealed_client_secret,
            allowed_extensions,
            undelete_seconds,
            timeline: old.timeline,
        };
        new.seal_client_secret(&Keys::read(&call.app.dir))?;
        if is_list_edited {
            let mut names = [new.allowed_extensions(), allow_extensions].concat();
            names.retain(|name| !deny_extensions.contains(name));
            new.allowed_extensions = Some(extension_names(names)?);
        }
        new.write(&db).await?;
        db.commit().await?;
        call.app.preferences.send_replace(new);
        if concerns_endpoints {
            let late =
                |error| Error::unavailable(format!("the settings are saved, but reach some endpoints only later: {error}"));
            definitions::reconcile(&call.app).await.map_err(late)?;
        }
        Ok(Json(shown(&call.app).await))
    });
    task.await?
}

fn extension_names(mut names: Vec<String>) -> Result<Vec<String>> {
    let is_plain = |name: &String| {
        (1..=63).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte))
    };
    if let Some(name) = names.iter().find(|name| !is_plain(name)) {
        let name = quoted(name);
        return Err(Error::invalid(format!(
            "allowed_extensions has {name}. Give each name as for CREATE EXTENSION, without quotes"
        )));
    }
    names.sort();
    names.dedup();
    if names.len() > EXTENSIONS_MAX {
        return Err(Error::invalid(format!("the list of extensions can have at most {EXTENSIONS_MAX} names")));
    }
    Ok(names)
}

fn origin(text: &str) -> Result<String> {
    let origin = Url::parse(text).ok().filter(|url| url.scheme() == "https").map(|url| (url.origin().ascii_serialization(), url));
    let origin = origin.filter(|(origin, url)| url.as_str() == format!("{origin}/")).map(|(origin, _)| origin);
    origin.ok_or_else(|| Error::invalid(format!("url is {}. Write it like https://db.example.com, without a path", quoted(text))))
}

async fn complete(db: &Session, mut new: Provider, before: &Preferences) -> Result<Provider> {
    if let Some(old) = before.provider.as_ref().filter(|_| new.client_secret.is_none()) {
        // The old secret must not go to another issuer.
        if (before.sealed_client_secret.is_some() || old.client_secret.is_some())
            && (old.issuer.trim_end_matches('/'), &old.client_id) != (new.issuer.trim_end_matches('/'), &new.client_id)
        {
            return Err(Error::invalid("give the client's secret again, because the issuer or the client has changed"));
        }
        new.client_secret.clone_from(&old.client_secret);
    }
    if let Some(join) = &mut new.join {
        join.organisation = db.organisation(&join.organisation).await?.id;
        for domain in &mut join.domains {
            *domain = domain.trim().trim_start_matches('@').to_ascii_lowercase();
            if domain.is_empty() || domain.contains(['@', '*', ' ']) {
                return Err(Error::invalid(format!("join.domains has {}. Write a domain like example.com", quoted(domain))));
            }
        }
    }
    Ok(new)
}

async fn shown(app: &App) -> ServerSettings {
    let preferences = app.preferences.borrow().clone();
    // A sealed value begins with its key's id. Earlier passwords of a role only matter after a restore.
    let query = "SELECT min(sealed) FROM (SELECT DISTINCT ON (branch_id, role) sealed_password AS sealed FROM passwords \
        ORDER BY branch_id, role, set_at DESC) newest WHERE sealed IS NOT NULL GROUP BY split_part(sealed, ':', 2)";
    let samples: Vec<String> = async { app.db().await?.column(query, &[]).await }.await.unwrap_or_default();
    let samples = samples.into_iter().map(Sealed).chain(preferences.sealed_client_secret.clone());
    ServerSettings {
        warnings: Keys::read(&app.dir).lacking(samples),
        url: app.url(),
        redirect_uri: app.redirect_uri(),
        requests_per_minute: preferences.requests_per_minute(),
        allowed_extensions: preferences.allowed_extensions(),
        undelete_seconds: preferences.undelete_seconds(),
        provider: preferences.provider.map(|provider| Provider { client_secret: None, ..provider }),
    }
}
