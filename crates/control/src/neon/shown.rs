//! Our objects as Neon's. A field whose value Ironpage does not know is left out, even if Neon's specification requires it.

use super::{ids, sizes};
use ironpage_agent_wire::POOLED_SUFFIX;
use ironpage_agent_wire::service::Settings;
use ironpage_control_api::*;
use serde_json::{Value, json};

/// A server is one region.
pub const REGION: &str = "local";
const PLATFORM: &str = "ironpage";
const DEFAULT_PORT: u16 = 5432;

/// `default_branch` gives the version of Postgres.
pub fn project(settings: &Settings, project: &Project, default_branch: Option<&Branch>) -> Value {
    json!({
        "id": project.id,
        "name": project.name,
        "org_id": project.organisation_id,
        "owner_id": project.organisation_id,
        "platform_id": PLATFORM,
        "region_id": REGION,
        "provisioner": sizes::PROVISIONER,
        "proxy_host": settings.proxy_host,
        "pg_version": default_branch.and_then(|branch| branch.storage.as_ref()).map(|storage| storage.postgres_version),
        "store_passwords": true,
        "history_retention_seconds": project.history_seconds,
        "default_endpoint_settings": sizes::shown(&project.endpoint_defaults),
        "settings": { "allowed_ips": { "ips": addresses(&project.endpoint_defaults), "protected_branches_only": false } },
        "created_at": project.created_at,
    })
}

/// `neonctl ip-allow remove ADDRESS` compares texts, so a single address must not come back as a network.
fn addresses(settings: &EndpointSettings) -> Vec<String> {
    let plain = |text: &String| match text.parse::<ipnet::IpNet>() {
        Ok(network) if network.prefix_len() == network.max_prefix_len() => network.addr().to_string(),
        _ => text.clone(),
    };
    settings.allowed_ips.iter().map(plain).collect()
}

pub fn deleted_project(settings: &Settings, project: &DeletedProject) -> Value {
    json!({
        "id": project.id,
        "name": project.name,
        "org_id": project.organisation_id,
        "owner_id": project.organisation_id,
        "platform_id": PLATFORM,
        "region_id": REGION,
        "provisioner": sizes::PROVISIONER,
        "proxy_host": settings.proxy_host,
        "store_passwords": true,
        "created_at": project.created_at,
        "deleted_at": project.deleted_at,
        "recoverable_until": project.purge_at,
    })
}

pub fn branch(branch: &Branch) -> Value {
    let (state, pending) = match branch.state {
        BranchState::Creating => ("init", Some("ready")),
        BranchState::Resetting | BranchState::Restoring => ("resetting", Some("ready")),
        BranchState::Ready => ("ready", None),
        BranchState::Deleting => ("deleting", None),
    };
    let storage = branch.storage.as_ref();
    // After a restore, the branch's own history begins in its backup, and not in its parent.
    let unchanged = storage.filter(|it| branch.parent_id.is_some() && branch.backup_of.is_none() && it.replaced_at.is_none());
    json!({
        "id": ids::shown_branch(&branch.id),
        "project_id": branch.project_id,
        "name": branch.name,
        "parent_id": branch.parent_id.as_deref().map(ids::shown_branch),
        "parent_lsn": unchanged.map(|storage| &storage.start_lsn),
        "current_state": state,
        "pending_state": pending,
        "logical_size": storage.map(|storage| storage.logical_bytes).filter(|bytes| *bytes > 0),
        "init_source": (branch.data == Data::None).then_some("schema-only"),
        "default": branch.default,
        "primary": branch.default,
        "protected": branch.protected,
        "created_at": branch.created_at,
        "expires_at": branch.expires_at,
        "last_reset_at": storage.and_then(|storage| storage.replaced_at.as_ref()),
    })
}

/// Neon's `read_only` is a replica. It has nothing like our endpoint for one point in time, which a client would take for one.
pub fn has_equivalent(endpoint: &Endpoint) -> bool {
    endpoint.kind != EndpointKind::ReadOnly
}

pub fn endpoint(settings: &Settings, endpoint: &Endpoint) -> Value {
    let (state, pending) = match endpoint.state {
        EndpointState::Creating => ("init", Some("idle")),
        EndpointState::Starting => ("init", Some("active")),
        EndpointState::Running => ("active", None),
        EndpointState::Suspending | EndpointState::Deleting => ("active", Some("idle")),
        EndpointState::Suspended | EndpointState::Failed => ("idle", None),
        EndpointState::Unknown => ("init", None),
    };
    let own = json!({
        "id": endpoint.id,
        "project_id": endpoint.project_id,
        "branch_id": ids::shown_branch(&endpoint.branch_id),
        "host": host(settings, &endpoint.id),
        "proxy_host": settings.proxy_host,
        "region_id": REGION,
        "provisioner": sizes::PROVISIONER,
        "type": if endpoint.kind == EndpointKind::ReadWrite { "read_write" } else { "read_only" },
        "current_state": state,
        "pending_state": pending,
        "settings": {},
        "pooler_enabled": true,
        "pooler_mode": (endpoint.settings.pool_mode == PoolMode::Transaction).then_some("transaction"),
        "disabled": false,
        "passwordless_access": false,
        "last_active": endpoint.last_used_at,
        "created_at": endpoint.created_at,
    });
    merged(own, sizes::shown(&endpoint.settings))
}

pub fn endpoints(settings: &Settings, all: &[Endpoint]) -> Value {
    all.iter().filter(|it| has_equivalent(it)).map(|it| endpoint(settings, it)).collect()
}

/// neonctl makes a connection string of nothing but this text, which it parses as the part after `postgresql://`. So it has all
/// that is needed to reach the endpoint. With a domain and the usual port, it is a plain host name.
fn host(settings: &Settings, name: &str) -> String {
    let host = settings.proxy_host.trim_matches(['[', ']']);
    let port = if settings.proxy_port == DEFAULT_PORT { String::new() } else { format!(":{}", settings.proxy_port) };
    match settings.has_domain {
        true => format!("{name}.{host}{port}"),
        false if host.contains(':') => format!("[{host}]{port}?options=endpoint%3D{name}"),
        false => format!("{host}{port}?options=endpoint%3D{name}"),
    }
}

/// Empty if the password is not known.
pub fn connection_uris(settings: &Settings, connection: Option<&Connection>) -> Vec<Value> {
    let details = |it: &Connection| {
        let (host, pooler_host) =
            (host(settings, &it.endpoint_id), host(settings, &format!("{}{POOLED_SUFFIX}", it.endpoint_id)));
        let parameters = json!({ "database": it.database, "role": it.role, "password": it.password, "host": host, "pooler_host": pooler_host });
        json!({ "connection_uri": it.uri, "connection_parameters": parameters })
    };
    connection.filter(|it| it.password.is_some()).map(details).into_iter().collect()
}

pub fn role(branch: &Branch, name: &str, password: Option<&String>) -> Value {
    json!({ "branch_id": ids::shown_branch(&branch.id), "name": name, "password": password, "protected": false })
}

pub fn database(branch: &Branch, database: &Database) -> Value {
    json!({ "branch_id": ids::shown_branch(&branch.id), "name": database.name, "owner_name": database.owner })
}

pub fn operation(operation: &Operation) -> Value {
    use OperationKind::*;
    let action = match operation.kind {
        CreateProject => "create_timeline",
        CreateBranch | ResetBranch | RestoreBranch => "create_branch",
        DeleteProject | DeleteBranch => "delete_timeline",
        CreateEndpoint => "create_compute",
        StartEndpoint => "start_compute",
        StopEndpoint | DeleteEndpoint => "suspend_compute",
        UpdateProject | UpdateBranch | UpdateEndpoint => "apply_config",
        CreateRole | UpdateRole | DeleteRole | CreateDatabase | UpdateDatabase | DeleteDatabase => "apply_config",
    };
    let status = match operation.state {
        OperationState::Pending => "scheduling",
        OperationState::Running => "running",
        OperationState::Undoing => "cancelling",
        OperationState::Succeeded => "finished",
        OperationState::Failed => "failed",
    };
    let [began, ended] = [Some(&operation.created_at), operation.finished_at.as_ref()]
        .map(|time| time.and_then(|time| time.parse().ok()).unwrap_or_else(jiff::Timestamp::now));
    json!({
        "id": ids::shown_operation(&operation.id),
        "project_id": operation.project_id,
        "branch_id": operation.branch_id.as_deref().map(ids::shown_branch),
        "endpoint_id": operation.endpoint_id,
        "action": action,
        "status": status,
        "error": operation.error.as_ref().map(|error| &error.message),
        "failures_count": operation.retries,
        "created_at": operation.created_at,
        "updated_at": operation.finished_at.as_ref().unwrap_or(&operation.created_at),
        "total_duration_ms": ended.duration_since(began).as_millis().clamp(0, i32::MAX.into()) as i32,
    })
}

pub fn operations(all: &[Operation]) -> Value {
    all.iter().map(operation).collect()
}

pub fn organisation(organisation: &Organisation) -> Value {
    json!({ "id": organisation.id, "name": organisation.name, "handle": organisation.id, "created_at": organisation.created_at })
}

/// Both are objects.
fn merged(mut one: Value, other: Value) -> Value {
    if let (Value::Object(one), Value::Object(other)) = (&mut one, other) {
        one.extend(other);
    }
    one
}
