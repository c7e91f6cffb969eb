//! The routes about the caller, which neonctl needs before it finds a project.

use super::request::Request;
use super::{Answer, ok, shown};
use ironpage_control_api::{Me, Organisation};
use serde_json::json;

pub async fn me(request: Request) -> Answer {
    let me: Me = request.finish()?.api.get("/me").await?;
    let (email, name) = me.user.map_or((None, me.name.clone()), |user| (Some(user.email), user.name));
    ok(json!({ "id": me.id, "login": me.name, "name": name, "email": email, "auth_accounts": [] }))
}

/// An administrator may use all organisations, but means only those of which it is a member.
pub async fn list_organisations(request: Request) -> Answer {
    let api = request.finish()?.api;
    let (me, mut all): (Me, Vec<Organisation>) = (api.get("/me").await?, api.list_all("/organisations", "organisations").await?);
    all.retain(|it| me.memberships.iter().any(|membership| membership.organisation_id == it.id));
    ok(json!({ "organizations": Vec::from_iter(all.iter().map(shown::organisation)) }))
}

pub async fn get_organisation(request: Request) -> Answer {
    let backend = request.finish()?;
    ok(shown::organisation(&backend.api.get(&format!("/organisations/{}", backend.named("organisation"))).await?))
}

pub async fn list_regions(mut request: Request) -> Answer {
    // All organisations have the same region.
    request.parameter::<String>("org_id")?;
    let backend = request.finish()?;
    backend.api.get::<Me>("/me").await?;
    ok(json!({ "regions": [{ "region_id": shown::REGION, "name": backend.settings.proxy_host, "default": true }] }))
}
