//! Connection strings.

use super::call::Call;
use super::{branches, databases, machines, roles};
use crate::error::{Error, Result, quoted};
use crate::passwords::{self, Found, Known};
use crate::store::rows;
use crate::{names, storage};
use axum::Json;
use ironpage_agent_wire::POOLED_SUFFIX;
use ironpage_agent_wire::machines::Freshness;
use ironpage_agent_wire::service::Settings;
use ironpage_control_api::{BranchState, Code, Connection, ConnectionChoice, MemberRole};

/// Get a branch's connection string
///
/// It has the role's password if the server has generated that. This does not start the endpoint.
#[utoipa::path(get, path = "/v1/projects/{project}/branches/{branch}/connection", tag = "branches", params(ConnectionChoice),
    responses((status = 200, description = "How to connect.", body = Connection)))]
pub async fn get_connection(call: Call) -> Result<Json<Connection>> {
    let (choice, (project, branch)) = (call.query::<ConnectionChoice>()?, call.branch().await?);
    branch.check_stays()?;
    let id = choice.endpoint.as_deref().map_or_else(|| branch.writer(), Ok)?;
    let endpoint = call.app.db().await?.endpoint(&project, id).await?;
    if endpoint.branch_id != branch.id {
        return Err(Error::not_found(format!("endpoint {id} belongs to branch {}", quoted(&endpoint.branch))));
    }
    let mut connection = of(&call, &project, &branch, &endpoint, &choice).await?;
    if choice.all_proxies == Some(true) {
        add_proxies(&call, &mut connection).await?;
    }
    Ok(Json(connection))
}

/// Puts the proxies of the other machines before that of the scheduler's.
async fn add_proxies(call: &Call, connection: &mut Connection) -> Result<()> {
    if call.app.settings.has_domain {
        return Err(Error::conflict("this server has a domain, so DNS lists its proxies: give the domain the address of each"));
    }
    let reports = machines::reports(&call.app, Freshness::LastKnown).await?;
    let own = reports.iter().position(|report| report.failover.is_scheduler).unwrap_or(0);
    let others: String = reports
        .iter()
        .enumerate()
        .filter(|(index, _)| *index != own)
        .filter_map(|(_, report)| report.proxy)
        .map(|address| format!("{address},"))
        .collect();
    for uri in [&mut connection.uri, &mut connection.pooled_uri] {
        // Role and password are escaped. Without a timeout, a dead machine would hold the client for minutes.
        *uri = uri.replacen('@', &format!("@{others}"), 1) + "&connect_timeout=5";
    }
    Ok(())
}

/// The connection string in the answer to a creation. `None` if no role or no database suggests itself.
pub async fn if_any(
    call: &Call,
    project: &rows::Project,
    branch: &rows::Branch,
    endpoint: &rows::Endpoint,
) -> Result<Option<Connection>> {
    match of(call, project, branch, endpoint, &ConnectionChoice::default()).await {
        Err(Error { code: Code::NotFound | Code::Conflict, .. }) => Ok(None),
        result => result.map(Some),
    }
}

pub async fn of(
    call: &Call,
    project: &rows::Project,
    branch: &rows::Branch,
    endpoint: &rows::Endpoint,
    choice: &ConnectionChoice,
) -> Result<Connection> {
    let app = &call.app;
    let (mut role, mut database) = (branch.first_role.clone(), branch.first_database.clone());
    // Until its operation ends, the branch may lack its data, or have its parent's passwords. Clients wait until then.
    let will_get_passwords = matches!(branch.state, BranchState::Creating | BranchState::Resetting)
        || (!endpoint.is_created && endpoint.moment.is_none());
    let found = if will_get_passwords {
        (role, database) = (choice.role.clone().unwrap_or(role), choice.database.clone().unwrap_or(database));
        passwords::find(app, &branch.id, &role, None).await?
    } else {
        let catalog = storage::catalog(app, branch, Some(endpoint)).await?;
        let logins = catalog.roles.iter().filter(|role| role.can_login && !names::is_reserved_role(&role.name));
        role = choice.role.clone().map_or_else(|| choose("role", role, logins.map(|role| &role.name).collect()), Ok)?;
        let all = catalog.databases.iter().map(|database| &database.name).filter(|name| !names::is_reserved_database(name));
        database = choice.database.clone().map_or_else(|| choose("database", database, all.collect()), Ok)?;
        databases::find(&catalog, branch, &database)?;
        match &roles::find(&catalog, branch, &role)?.verifier {
            Some(verifier) => passwords::find(app, &branch.id, &role, Some(&verifier.0)).await?,
            None => Found::Unknown,
        }
    };
    let name = quoted(&role);
    let password = match found {
        Found::Known(known) if is_withheld(call, &project.id, &known).await? => {
            Err(format!("role {name} has the password of a protected branch, which only admins get. Reset it on this branch"))
        }
        Found::Known(known) => Ok(known.password),
        Found::Unknown => Err(format!(
            "the server does not know the password of role {name}, because it did not generate the present one for this branch. \
            Add it to the URI, or change the role with reset_password"
        )),
        Found::Unreadable(message) => Err(message),
    };
    Ok(Connection { note: password.clone().err(), ..connection(&app.settings, &endpoint.id, database, role, password.ok()) })
}

/// Every answer with a password asks this first.
pub async fn is_withheld(call: &Call, project_id: &str, known: &Known) -> Result<bool> {
    Ok(call.scope.role < Some(MemberRole::Admin) && passwords::opens_protected(&call.app.db().await?, project_id, known).await?)
}

fn choose(what: &str, first: String, all: Vec<&String>) -> Result<String> {
    match all[..] {
        _ if all.contains(&&first) => Ok(first),
        [only] => Ok(only.clone()),
        [] => Err(Error::conflict(format!("the branch has no {what} for a connection. Create one first"))),
        _ => Err(Error::conflict(format!(
            "choose a {what} with `--{what}`, or in the API with `{what}`: {}",
            branches::listed(all.into_iter())
        ))),
    }
}

fn connection(settings: &Settings, endpoint_id: &str, database: String, role: String, password: Option<String>) -> Connection {
    let port = settings.proxy_port;
    let user = escaped(&role) + &password.as_ref().map(|password| format!(":{}", escaped(password))).unwrap_or_default();
    let address = |name: &str| {
        let host = settings.proxy_host.trim_matches(['[', ']']);
        let (host, options) =
            if settings.has_domain { (format!("{name}.{host}"), None) } else { (host.into(), Some(format!("endpoint={name}"))) };
        let in_uri = if host.contains(':') { format!("[{host}]") } else { host.clone() };
        let query = options.as_ref().map(|options| format!("&options={}", escaped(options))).unwrap_or_default();
        (format!("postgresql://{user}@{in_uri}:{port}/{}?sslmode=require{query}", escaped(&database)), host, options)
    };
    let (uri, host, options) = address(endpoint_id);
    let (pooled_uri, pooled_host, pooled_options) = address(&format!("{endpoint_id}{POOLED_SUFFIX}"));
    let endpoint_id = endpoint_id.into();
    Connection {
        uri,
        pooled_uri,
        endpoint_id,
        host,
        pooled_host,
        port,
        options,
        pooled_options,
        database,
        role,
        password,
        note: None,
    }
}

/// Escapes all but the unreserved characters of RFC 3986.
fn escaped(text: &str) -> String {
    let is_unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    text.bytes().map(|byte| if is_unreserved(byte) { char::from(byte).into() } else { format!("%{byte:02X}") }).collect()
}
