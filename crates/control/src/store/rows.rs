//! Organisations, projects, branches and endpoints as the tables have them.

use super::Session;
use crate::deleted;
use crate::error::{Error, Result, quoted};
use crate::usage::largest::LargestSize;
use crate::values::Time;
use ironpage_agent_wire::{Restriction, View};
use ironpage_control_api::{BranchState, Code, Data, EndpointSettings, Origin, ProjectState};
use serde::Deserialize;

#[derive(Clone, Deserialize)]
pub struct Organisation {
    pub id: String,
    pub sequence: i64,
    pub name: String,
    #[serde(flatten)]
    pub largest: LargestSize,
    pub created_at: Time,
}

#[derive(Clone, Deserialize)]
pub struct Project {
    pub id: String,
    pub organisation_id: String,
    pub organisation: String,
    pub sequence: i64,
    pub name: String,
    pub state: ProjectState,
    pub protected: bool,
    pub history_seconds: u32,
    pub default_branch_id: String,
    pub endpoint_defaults: EndpointSettings,
    pub created_at: Time,
    /// These two are only set in a row of `stored_projects` that is deleted.
    pub deleted_at: Option<Time>,
    pub purge_at: Option<Time>,
}

#[derive(Clone, Deserialize)]
pub struct Branch {
    pub id: String,
    pub sequence: i64,
    pub project_id: String,
    pub name: String,
    pub storage_name: String,
    pub state: BranchState,
    pub is_created: bool,
    pub parent_id: Option<String>,
    /// Unlike `parent_id`, this may be a deleted branch.
    pub stored_parent_id: Option<String>,
    pub parent: Option<String>,
    pub backup_of: Option<String>,
    pub is_default: bool,
    pub protected: bool,
    pub keeps_passwords: bool,
    pub origin: Option<Origin>,
    pub data: Data,
    /// The name of the branch that its schema comes from, unless it has all data.
    pub copied_from: Option<String>,
    /// Set in the temporary branch from which the branch with this id is loaded.
    pub source_of: Option<String>,
    pub has_masking_rules: bool,
    /// The id of the imported or followed branch that it is, or descends from.
    pub source_id: Option<String>,
    /// Its first role, if that is not its project's. Until its data has arrived, only a role that the user has named.
    pub own_role: Option<String>,
    /// Its first database, under the same conditions.
    pub own_database: Option<String>,
    /// The role and the database that a connection string has unless the user chooses others.
    pub first_role: String,
    pub first_database: String,
    /// Its read-write endpoint.
    pub endpoint_id: Option<String>,
    pub expires_at: Option<Time>,
    pub created_at: Time,
    /// When it last lost its protection.
    pub unprotected_at: Option<Time>,
    /// These two are only set in a row of `stored_branches` that is deleted, and not merely with its project.
    pub deleted_at: Option<Time>,
    pub purge_at: Option<Time>,
}

#[derive(Clone, Deserialize)]
pub struct Endpoint {
    pub id: String,
    pub sequence: i64,
    pub project_id: String,
    pub branch_id: String,
    pub branch: String,
    pub storage_name: String,
    pub is_created: bool,
    pub is_deleting: bool,
    pub is_held: bool,
    pub moment: Option<View>,
    /// The settings that the user chose. The organisation's `largest` size may limit them.
    pub settings: EndpointSettings,
    #[serde(flatten)]
    pub largest: LargestSize,
    pub restrictions: Vec<Restriction>,
    pub source_id: Option<String>,
    pub first_role: String,
    pub first_database: String,
    pub first_role_is_new: bool,
    pub first_database_is_new: bool,
    pub created_at: Time,
    /// Set while its project or its branch is deleted.
    pub purge_at: Option<Time>,
    pub is_project_deleted: bool,
}

/// Selects every [`Endpoint`], also those of deleted projects and branches. A WHERE clause may follow.
pub const ENDPOINTS: &str = "SELECT * FROM endpoint_states JOIN ( \
    SELECT b.id AS branch_id, b.source_id, b.first_role, b.first_database, b.first_role_is_new, b.first_database_is_new, \
    coalesce(p.purge_at, b.purge_at) AS purge_at, p.deleted_at IS NOT NULL AS is_project_deleted, \
    max_cpu, max_memory_mib FROM stored_branches b JOIN projects p ON p.id = b.project_id \
    JOIN organisations o ON o.id = p.organisation_id) above USING (branch_id)";

impl Session {
    pub async fn organisation(&self, id_or_name: &str) -> Result<Organisation> {
        let found = self.first("SELECT * FROM organisations WHERE id = $1 OR name = $1", &[&id_or_name]).await?;
        found.ok_or_else(|| Error::not_found(format!("there is no organisation {}", quoted(id_or_name))))
    }

    /// Names of projects depend on the caller: see `Caller::project`.
    pub async fn project(&self, id: &str) -> Result<Project> {
        let found = self.first("SELECT * FROM project_states WHERE id = $1", &[&id]).await?;
        found.ok_or_else(|| Error::not_found(format!("there is no project {}", quoted(id))))
    }

    /// Every transaction that changes a project's objects begins with this, so its checks still hold at its commit.
    pub async fn lock_project(&self, id: &str) -> Result<Project> {
        self.lock_stored_project(id).await?;
        self.project(id).await
    }

    /// The same for a project that may be deleted or gone.
    pub async fn lock_stored_project(&self, id: &str) -> Result<()> {
        self.column::<String>("SELECT id FROM projects WHERE id = $1 FOR UPDATE", &[&id]).await.map(drop)
    }

    pub async fn branch(&self, project: &Project, id_or_name: &str) -> Result<Branch> {
        let query = "SELECT * FROM branch_states WHERE project_id = $1 AND (id = $2 OR name = $2)";
        if let Some(branch) = self.first(query, &[&project.id, &id_or_name]).await? {
            return Ok(branch);
        }
        let hint = deleted::hint(self.deleted_branches(&project.id, id_or_name).await?.pop().and_then(|it| it.purge_at));
        Err(Error::not_found(format!("project {} has no branch {}{hint}", quoted(&project.name), quoted(id_or_name))))
    }

    pub async fn branch_by_id(&self, id: &str) -> Result<Branch> {
        let found = self.first("SELECT * FROM branch_states WHERE id = $1", &[&id]).await?;
        found.ok_or_else(|| Error::not_found(format!("branch {id} does not exist any more")))
    }

    /// Oldest first.
    pub async fn branches(&self, project_id: &str) -> Result<Vec<Branch>> {
        self.all("SELECT * FROM branch_states WHERE project_id = $1 ORDER BY sequence", &[&project_id]).await
    }

    /// Like [`Session::branches`], with the deleted ones.
    pub async fn stored_branches(&self, project_id: &str) -> Result<Vec<Branch>> {
        self.all("SELECT * FROM stored_branches WHERE project_id = $1 ORDER BY sequence", &[&project_id]).await
    }

    pub async fn endpoint(&self, project: &Project, id: &str) -> Result<Endpoint> {
        let query = format!("{ENDPOINTS} WHERE project_id = $1 AND id = $2 AND purge_at IS NULL");
        let found = self.first(&query, &[&project.id, &id]).await?;
        found.ok_or_else(|| Error::not_found(format!("project {} has no endpoint {}", quoted(&project.name), quoted(id))))
    }

    pub async fn endpoint_by_id(&self, id: &str) -> Result<Endpoint> {
        let found = self.first(&format!("{ENDPOINTS} WHERE id = $1"), &[&id]).await?;
        found.ok_or_else(|| Error::not_found(format!("endpoint {id} does not exist any more")))
    }

    /// The endpoints with these ids, and those of the branches and projects with these ids.
    pub async fn endpoints_below(&self, project_id: &str, ids: &[String]) -> Result<Vec<Endpoint>> {
        let query = &format!("{ENDPOINTS} WHERE project_id = $1 AND ARRAY[project_id, branch_id, id] && $2");
        self.all(query, &[&project_id, &ids]).await
    }

    /// Gives a new branch what `from_id` knows of the server that its data comes from.
    pub async fn inherit_source(&self, id: &str, from_id: &str) -> Result<()> {
        let columns = "source_id, own_role, own_database, first_role_is_new, first_database_is_new, loaded_lsn";
        let statement = format!("UPDATE branches SET ({columns}) = (SELECT {columns} FROM branches WHERE id = $2) WHERE id = $1");
        self.change(&statement, &[&id, &from_id]).await.map(drop)
    }

    pub async fn insert_endpoint(&self, id: &str, branch_id: &str, at: Option<View>, settings: &EndpointSettings) -> Result<()> {
        let (at, settings) = (at.map(serde_json::to_value).transpose()?, serde_json::to_value(settings)?);
        let statement = "INSERT INTO endpoints (id, branch_id, storage_name, moment, settings) \
            SELECT $1, id, storage_name, $3, $4 FROM branches WHERE id = $2";
        self.change(statement, &[&id, &branch_id, &at, &settings]).await.map(drop)
    }
}

impl Project {
    pub fn check_stays(&self) -> Result<()> {
        check_stays("project", &self.name, self.state == ProjectState::Deleting)
    }
}

impl Branch {
    pub fn check_stays(&self) -> Result<()> {
        check_stays("branch", &self.name, self.state == BranchState::Deleting)
    }

    /// `what` is like "deleted" or "reset".
    pub fn check_unprotected(&self, what: &str) -> Result<()> {
        let message = format!("branch {} is protected, so it cannot be {what}. Set protected to false first", quoted(&self.name));
        // A branch that is being loaded cannot be unprotected, and has no data of its own yet.
        let is_loading = !self.is_created && self.data != Data::All;
        if self.protected && !is_loading { Err(Error::new(Code::Protected, message)) } else { Ok(()) }
    }

    /// A protected branch is unprotected before its deletion, so that it has once been protected must be enough.
    pub fn is_kept_when_deleted(&self) -> bool {
        self.unprotected_at.is_some() && self.is_created
    }

    /// Refuses a branch that the storage does not have yet.
    pub fn check_created(&self) -> Result<()> {
        self.check_has_data()?;
        let message = format!("branch {} is still being created. Wait for its operation", quoted(&self.name));
        if self.is_created { Ok(()) } else { Err(Error::conflict(message)) }
    }

    /// Whether it waits for `ironpage import`, or for a follower's first copy.
    pub fn awaits_data(&self) -> bool {
        self.origin.is_some() && !self.is_created
    }

    /// Unlike the creation of another branch, this is no operation that a request could wait for.
    pub fn check_has_data(&self) -> Result<()> {
        self.check_loaded()?;
        let message = format!("branch {} still waits for the copy of its source. Try again when it is ready", quoted(&self.name));
        if self.awaits_data() { Err(Error::conflict(message)) } else { Ok(()) }
    }

    /// The project's later operations do not wait for a copy, so none but a deletion may concern its two branches.
    pub fn check_loaded(&self) -> Result<()> {
        let name = quoted(&self.name);
        match self {
            Branch { source_of: Some(id), .. } => {
                Err(Error::conflict(format!("branch {name} only serves to load branch {id}, and goes away afterwards")))
            }
            Branch { is_created: false, data: Data::None | Data::Masked, .. } => {
                Err(Error::conflict(format!("branch {name} is still being loaded. Wait for its operation, or delete it")))
            }
            _ => Ok(()),
        }
    }

    /// `code` is for a branch that follows a server. Its data has that server's superusers, and only its follower may change it.
    pub fn check_usable(&self, code: Code) -> Result<()> {
        let (name, help) = (quoted(&self.name), "Create a branch of it, and use that");
        match self.origin {
            Some(Origin::Follow) => Err(Error::new(code, format!("branch {name} is the copy of a followed server. {help}"))),
            _ => self.check_has_data(),
        }
    }

    /// The id of its read-write endpoint.
    pub fn writer(&self) -> Result<&str> {
        if self.endpoint_id.is_none() {
            self.check_usable(Code::NoEndpoint)?;
        }
        let missing = || format!("branch {} has no read-write endpoint. Create one first", quoted(&self.name));
        self.endpoint_id.as_deref().ok_or_else(|| Error::new(Code::NoEndpoint, missing()))
    }
}

impl Endpoint {
    pub fn check_stays(&self) -> Result<()> {
        check_stays("endpoint", &self.id, self.is_deleting)
    }
}

fn check_stays(what: &str, name: &str, is_deleting: bool) -> Result<()> {
    if is_deleting { Err(Error::conflict(format!("{what} {} is being deleted", quoted(name)))) } else { Ok(()) }
}
