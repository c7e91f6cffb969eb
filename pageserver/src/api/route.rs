//! Finds the endpoint for a method and path.

use super::error::ApiError;
use ironpage_daemon::http::Method;

/// What a request is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Endpoint {
    Status,
    Metrics,
    Bucket,
    Scrub,
    AdoptFindings,
    Moves,
    Losses,
    BecomeSource,
    TakeReadings,
    OpenApi,
    Pageservers,
    Map,
    Rebalance,
    RebuildMap,
    Drain,
    Undrain,
    FailOver,
    EndFailure,
    RemovePageserver,
    MoveTenant,
    Tenants,
    CreateTenant,
    Tenant,
    PatchTenant,
    DeleteTenant,
    RecoverTenant,
    Branches,
    CreateBranch,
    Branch,
    PatchBranch,
    DeleteBranch,
    ResetBranch,
    RestoreBranch,
    AddSafekeepers,
    RenewReplica,
    EndReplica,
    LsnOfTime,
    TimeOfLsn,
    Point,
    Layers,
    ExplainPage,
    Catalog,
}

impl Endpoint {
    /// Whether the owner of the tenant that the path names has to answer.
    pub fn is_for_owner(self) -> bool {
        self != Endpoint::MoveTenant && ROUTES.iter().any(|route| route.endpoint == self && route.path.contains("{tenant}"))
    }
}

/// A path with its method; parts in braces are parameters.
#[derive(Clone, Debug)]
pub struct Route {
    pub method: Method,
    pub path: &'static str,
    endpoint: Endpoint,
}

const fn route(method: Method, path: &'static str, endpoint: Endpoint) -> Route {
    Route { method, path, endpoint }
}

/// All of the API.
pub const ROUTES: &[Route] = &[
    route(Method::GET, "/openapi.json", Endpoint::OpenApi),
    route(Method::GET, "/metrics", Endpoint::Metrics),
    route(Method::GET, "/v1/status", Endpoint::Status),
    route(Method::GET, "/v1/bucket", Endpoint::Bucket),
    route(Method::GET, "/v1/scrub", Endpoint::Scrub),
    route(Method::POST, "/v1/scrub", Endpoint::Scrub),
    route(Method::GET, "/v1/safekeepers", Endpoint::Moves),
    route(Method::GET, "/v1/safekeepers/losses", Endpoint::Losses),
    route(Method::POST, "/v1/safekeepers/source", Endpoint::BecomeSource),
    route(Method::POST, "/v1/usage", Endpoint::TakeReadings),
    route(Method::GET, "/v1/pageservers", Endpoint::Pageservers),
    route(Method::GET, "/v1/pageservers/map", Endpoint::Map),
    route(Method::POST, "/v1/pageservers/rebalance", Endpoint::Rebalance),
    route(Method::POST, "/v1/pageservers/rebuild-map", Endpoint::RebuildMap),
    route(Method::POST, "/v1/pageservers/{pageserver}/drain", Endpoint::Drain),
    route(Method::DELETE, "/v1/pageservers/{pageserver}/drain", Endpoint::Undrain),
    route(Method::PUT, "/v1/pageservers/{pageserver}/failure", Endpoint::FailOver),
    route(Method::DELETE, "/v1/pageservers/{pageserver}/failure", Endpoint::EndFailure),
    route(Method::DELETE, "/v1/pageservers/{pageserver}", Endpoint::RemovePageserver),
    route(Method::GET, "/v1/tenants", Endpoint::Tenants),
    route(Method::POST, "/v1/tenants", Endpoint::CreateTenant),
    route(Method::GET, "/v1/tenants/{tenant}", Endpoint::Tenant),
    route(Method::PATCH, "/v1/tenants/{tenant}", Endpoint::PatchTenant),
    route(Method::DELETE, "/v1/tenants/{tenant}", Endpoint::DeleteTenant),
    route(Method::POST, "/v1/tenants/{tenant}/recover", Endpoint::RecoverTenant),
    route(Method::POST, "/v1/tenants/{tenant}/findings", Endpoint::AdoptFindings),
    route(Method::POST, "/v1/tenants/{tenant}/move", Endpoint::MoveTenant),
    route(Method::GET, "/v1/tenants/{tenant}/branches", Endpoint::Branches),
    route(Method::POST, "/v1/tenants/{tenant}/branches", Endpoint::CreateBranch),
    route(Method::GET, "/v1/tenants/{tenant}/branches/{branch}", Endpoint::Branch),
    route(Method::PATCH, "/v1/tenants/{tenant}/branches/{branch}", Endpoint::PatchBranch),
    route(Method::DELETE, "/v1/tenants/{tenant}/branches/{branch}", Endpoint::DeleteBranch),
    route(Method::POST, "/v1/tenants/{tenant}/branches/{branch}/reset", Endpoint::ResetBranch),
    route(Method::POST, "/v1/tenants/{tenant}/branches/{branch}/restore", Endpoint::RestoreBranch),
    route(Method::PUT, "/v1/tenants/{tenant}/branches/{branch}/safekeepers", Endpoint::AddSafekeepers),
    route(Method::PUT, "/v1/tenants/{tenant}/branches/{branch}/replicas/{replica}", Endpoint::RenewReplica),
    route(Method::DELETE, "/v1/tenants/{tenant}/branches/{branch}/replicas/{replica}", Endpoint::EndReplica),
    route(Method::GET, "/v1/tenants/{tenant}/branches/{branch}/lsn", Endpoint::LsnOfTime),
    route(Method::GET, "/v1/tenants/{tenant}/branches/{branch}/timestamp", Endpoint::TimeOfLsn),
    route(Method::GET, "/v1/tenants/{tenant}/branches/{branch}/point", Endpoint::Point),
    route(Method::GET, "/v1/tenants/{tenant}/branches/{branch}/layers", Endpoint::Layers),
    route(Method::GET, "/v1/tenants/{tenant}/branches/{branch}/explain", Endpoint::ExplainPage),
    route(Method::GET, "/v1/tenants/{tenant}/branches/{branch}/catalog", Endpoint::Catalog),
];

#[derive(Debug)]
pub struct Found {
    pub endpoint: Endpoint,
    /// Values of the path's parameters, in order.
    pub names: Vec<String>,
}

/// Finds the route of a request whose path has these parts.
pub fn find(method: &Method, path: &[String]) -> Result<Found, ApiError> {
    let mut allowed = Vec::new();
    for route in ROUTES {
        let Some(names) = parameters(route.path, path) else { continue };
        if route.method == *method {
            return Ok(Found { endpoint: route.endpoint, names });
        }
        allowed.push(route.method.as_str());
    }
    if allowed.is_empty() {
        let shown: String = path.join("/").chars().take(200).collect();
        return Err(ApiError::NoRoute(format!("/{}", shown.escape_debug())));
    }
    Err(ApiError::Method { method: method.to_string(), allow: allowed.join(", ") })
}

/// The values that `path` has for the parameters of `pattern`, or `None` if it does not match.
fn parameters(pattern: &str, path: &[String]) -> Option<Vec<String>> {
    let mut names = Vec::new();
    let mut parts = path.iter();
    for wanted in pattern.split('/').skip(1) {
        let part = parts.next()?;
        if wanted.starts_with('{') {
            names.push(part.clone());
        } else if wanted != part {
            return None;
        }
    }
    parts.next().is_none().then_some(names)
}
