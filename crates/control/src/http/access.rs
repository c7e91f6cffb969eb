//! Says what each route needs, and decides whether a caller has it. Handlers add only the rules that depend on a request's fields.

use super::call::Input;
use crate::accounts::{Caller, Credential};
use crate::error::{Error, Result, found, quoted};
use crate::operation;
use crate::store::{Session, rows};
use ironpage_control_api::Code;
use ironpage_control_api::MemberRole::{self, Admin, Developer, Owner, Viewer};

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Need {
    /// No key, and no limit on requests.
    Nothing,
    /// No key: the body has the proof, if the route needs one.
    Proof,
    /// The cluster's token for metrics, or an administrator.
    Monitor,
    /// Any key or session. The handler shows only what that caller can see.
    Caller,
    /// A person's session.
    Person,
    /// This role in the project or organisation that the request is about.
    Role(MemberRole),
    /// A developer, or an admin if the branch is protected.
    Branch,
    /// An admin of the project, but no key for only that project, because the members are those of the organisation.
    Members,
    Administrator,
}

/// By `operationId`. `None` for a route that is missing here, which nobody can call.
pub fn need(action: &str) -> Option<Need> {
    Some(match action {
        "get_health" | "get_openapi" => Need::Nothing,
        "get_sign_in_ways" | "sign_in" | "inspect_link" | "sign_up" | "begin_attempt" | "sign_in_with_provider" => Need::Proof,
        "get_metrics" => Need::Monitor,
        "get_server" | "get_me" | "list_organisations" | "list_projects" | "list_operations" | "find_outages" => Need::Caller,
        "list_deleted_projects" => Need::Caller,
        "update_me" | "sign_out" | "accept_invitation" | "connect_provider" => Need::Person,

        "get_organisation" | "list_members" | "get_operation" => Need::Role(Viewer),
        // Members manage their own keys, and can leave. The handlers ask for more where others are concerned.
        "list_keys" | "create_key" | "delete_key" | "remove_member" => Need::Role(Viewer),
        "get_project" | "list_branches" | "get_branch" | "get_moment" | "list_deleted_branches" => Need::Role(Viewer),
        "list_endpoints" | "list_branch_endpoints" | "get_endpoint" | "get_endpoint_metrics" => Need::Role(Viewer),
        "list_roles" | "get_role" | "list_databases" | "get_database" | "get_endpoint_samples" => Need::Role(Viewer),

        "create_project" | "create_branch" | "get_masking_rules" => Need::Role(Developer),
        "update_branch" | "delete_branch" | "reset_branch" | "restore_branch" | "get_connection" | "run_sql" => Need::Branch,
        "create_endpoint" | "update_endpoint" | "delete_endpoint" | "start_endpoint" | "stop_endpoint" => Need::Branch,
        "create_role" | "update_role" | "delete_role" | "create_database" | "update_database" | "delete_database" => Need::Branch,
        "get_postgres_settings" | "update_postgres_settings" | "get_schema" | "get_queries" | "get_endpoint_log" => Need::Branch,

        "update_project" | "delete_project" | "update_member" | "list_audit" | "update_masking_rules" => Need::Role(Admin),
        "undelete_project" | "purge_project" | "undelete_branch" | "purge_branch" => Need::Role(Admin),
        "list_invitations" | "create_invitation" | "delete_invitation" => Need::Role(Admin),
        "list_project_members" | "set_project_role" | "remove_project_role" => Need::Members,
        "rename_organisation" | "delete_organisation" => Need::Role(Owner),

        "check"
        | "list_machines"
        | "list_events"
        | "create_organisation"
        | "list_server_audit"
        | "get_settings"
        | "update_settings" => Need::Administrator,
        "list_users" | "update_user" | "delete_user" | "create_password_link" | "create_import" => Need::Administrator,

        "get_prices" => Need::Caller,
        "get_project_usage" | "get_organisation_usage" | "get_project_quotas" | "get_organisation_quotas" => Need::Role(Viewer),
        "get_statement" => Need::Role(Admin),
        "update_project_quotas" | "update_organisation_quotas" | "set_prices" => Need::Administrator,
        _ => return None,
    })
}

impl Need {
    /// For the OpenAPI document. `None` if the route needs no key.
    pub fn in_words(self) -> Option<String> {
        Some(match self {
            Need::Nothing | Need::Proof => return None,
            Need::Monitor => "the token for metrics, or an administrator".into(),
            Need::Caller => "any key or session".into(),
            Need::Person => "a person's session".into(),
            Need::Role(role) => format!("the role {role}"),
            Need::Branch => "the role developer, or admin if the branch is protected".into(),
            Need::Members => "the role admin, and no key for only one project".into(),
            Need::Administrator => "an administrator of the server".into(),
        })
    }
}

/// What a request is about, as far as the caller may know.
#[derive(Default)]
pub struct Scope {
    pub organisation: Option<rows::Organisation>,
    /// The name is missing if the project was deleted.
    pub project: Option<(String, Option<String>)>,
    pub branch: Option<rows::Branch>,
    pub role: Option<MemberRole>,
}

/// Fills `scope` even if it then refuses, because the audit log needs it. `earlier` is the operation of a request that this one
/// repeats, whose objects may have been renamed or deleted since.
pub async fn check(
    db: &Session,
    need: Need,
    caller: &Caller,
    input: &Input,
    earlier: Option<&operation::Row>,
    scope: &mut Scope,
) -> Result<()> {
    let role = match need {
        Need::Role(role) => role,
        Need::Branch => Developer,
        Need::Members => Admin,
        // The handler and the audit log need the object that the path names.
        Need::Administrator
            if caller.is_administrator && ["organisation", "project"].iter().any(|it| input.path.contains_key(*it)) =>
        {
            Viewer
        }
        _ => return check_kind(need, caller),
    };
    check_kind(Need::Caller, caller)?;
    match (earlier, input.path.get("operation"), input.path.get("project")) {
        (Some(earlier), ..) => of_operation(db, caller, earlier, scope).await?,
        (_, Some(id), _) => of_operation(db, caller, &db.operation(id).await?, scope).await?,
        (.., Some(project)) => of_project(db, caller, &caller.project(db, project).await?, input, scope).await?,
        _ if let Some(project) = input.path.get("deleted_project") => {
            of_project(db, caller, &caller.deleted_project(db, project).await?, input, scope).await?;
        }
        _ => of_organisation(db, caller, input, scope).await?,
    }
    scope.require(role, "do this")?;
    if need == Need::Members && caller.project_id.is_some() {
        return Err(Error::new(Code::Forbidden, "this key only opens one project, and not the members of its organisation"));
    }
    // The answer to a repeated creation has the branch's present password.
    let guarded = scope.branch.as_ref().filter(|_| need == Need::Branch || earlier.is_some());
    match guarded {
        Some(branch) => scope.check_protection(db, branch).await,
        None => Ok(()),
    }
}

/// The needs that concern no organisation.
pub fn check_kind(need: Need, caller: &Caller) -> Result<()> {
    let why = match (need, &caller.credential) {
        (Need::Nothing | Need::Proof, _) | (Need::Monitor, Credential::Monitor) => return Ok(()),
        (_, Credential::Monitor) => "a token for metrics only opens /metrics",
        (Need::Caller, _) | (Need::Person, Credential::Session { .. }) => return Ok(()),
        (Need::Person, _) => "only a person who has signed in can do this, and no key",
        _ if caller.is_administrator => return Ok(()),
        _ => "only an administrator of the server can do this",
    };
    Err(Error::new(Code::Forbidden, why))
}

async fn of_operation(db: &Session, caller: &Caller, operation: &operation::Row, scope: &mut Scope) -> Result<()> {
    let role = caller.role_at(&operation.organisation_id, &operation.project_id);
    scope.role = Some(role.ok_or_else(|| Error::not_found(format!("there is no operation {}", quoted(&operation.id))))?);
    scope.organisation = found(db.organisation(&operation.organisation_id).await)?;
    scope.project = Some((operation.project_id.clone(), found(db.project(&operation.project_id).await)?.map(|it| it.name)));
    if let Some(id) = &operation.branch_id {
        scope.branch = found(db.branch_by_id(id).await)?;
    }
    Ok(())
}

async fn of_project(db: &Session, caller: &Caller, project: &rows::Project, input: &Input, scope: &mut Scope) -> Result<()> {
    scope.role = caller.role_at(&project.organisation_id, &project.id);
    scope.organisation = Some(db.organisation(&project.organisation_id).await?);
    scope.project = Some((project.id.clone(), Some(project.name.clone())));
    scope.branch = match (input.path.get("branch"), input.path.get("endpoint")) {
        (Some(branch), _) => Some(db.branch(project, branch).await?),
        (_, Some(endpoint)) => Some(db.branch_by_id(&db.endpoint(project, endpoint).await?.branch_id).await?),
        _ if let Some(branch) = input.path.get("deleted_branch") => Some(db.deleted_branch(&project.id, branch).await?),
        _ => None,
    };
    Ok(())
}

async fn of_organisation(db: &Session, caller: &Caller, input: &Input, scope: &mut Scope) -> Result<()> {
    let organisation = match input.path.get("organisation").map(String::as_str).or(input.body["organisation"].as_str()) {
        Some(named) => caller.organisation(db, named).await?,
        None => caller.only_organisation(db).await?,
    };
    (scope.role, scope.organisation) = (caller.role_in(&organisation.id), Some(organisation));
    match caller.project_id {
        Some(_) => Err(Error::new(Code::Forbidden, "this key only opens one project, and not its organisation")),
        None => Ok(()),
    }
}

impl Scope {
    /// The backup of a restore has the only copy of what a branch has lost, so it counts like that branch. A deleted branch
    /// comes back protected, so it counts as protected meanwhile. The source of a masked branch has the original rows, so nobody may use it.
    pub async fn check_protection(&self, db: &Session, branch: &rows::Branch) -> Result<()> {
        if branch.source_of.is_some() {
            return branch.check_loaded();
        }
        let query = "WITH RECURSIVE origins AS (SELECT * FROM branches WHERE id = $1 \
            UNION SELECT b.* FROM branches b JOIN origins o ON b.id = o.backup_of) SELECT name FROM origins \
            WHERE protected OR deleted_at IS NOT NULL";
        match db.column::<String>(query, &[&branch.id]).await?.pop() {
            Some(name) => {
                self.require(Admin, &format!("change or connect to the protected branch {} and its backups", quoted(&name)))
            }
            None => Ok(()),
        }
    }

    /// `what` completes "you need the role ... to".
    pub fn require(&self, needed: MemberRole, what: &str) -> Result<()> {
        match self.role {
            Some(role) if role >= needed => Ok(()),
            Some(role) => {
                Err(Error::new(Code::Forbidden, format!("you need the role {needed} to {what}, and you have the role {role}")))
            }
            None => Err(Error::internal("the route has no organisation")),
        }
    }
}
