//! The steps of operations. A step may run again after a crash, whether it had its effect or not.
//!
//! Unfinished operations survive an upgrade, so the JSON form of a released step must stay readable.

use super::{Row, erase, rewind};
use crate::app::App;
use crate::error::{Error, Result, found, quoted};
use crate::passwords::{self, Replace};
use crate::sql::{self, Postgres};
use crate::store::rows;
use crate::values::PointInTime;
use crate::{copy, definitions, fault, imports, postgres_settings, storage};
use ironpage_control_api::{MaskingRule, PostgresSettingsChange};
use ironpage_storage_api::{BranchState, Kind, NewBranch};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// What a failed operation does before it ends.
pub static UNDO: [Step; 2] = [Step::EraseUnfinished, Step::Open];

/// A step works on the operation's project, branch or endpoint.
#[derive(Clone, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
pub enum Step {
    /// Sends the definitions of the held endpoints.
    Define,
    /// Sends the definition of the operation's endpoint.
    Redefine,
    /// Marks the new objects as created, and lets the clients of the held endpoints in.
    Open,
    /// Also marks the branch and its project as created. They are not among the new objects, so a failure keeps their data.
    OpenImport,
    Erase,
    EraseUnfinished,
    /// Marks a project or branches as deleted, and closes their endpoints. Always the last step.
    Keep {
        ids: Vec<String>,
        purge_at: String,
    },
    Wake,
    /// Suspends the held endpoints, or else the operation's endpoint.
    Suspend,
    CreateTenant {
        #[serde(default)]
        postgres: Option<u32>,
    },
    SetHistory,
    CreateBranch {
        parent_id: String,
        at: Option<PointInTime>,
    },
    /// The next four make a masked or schema-only branch: see [`copy`].
    CreateSource {
        source_id: String,
        parent_id: String,
        at: Option<PointInTime>,
    },
    CreateEmptyBranch {
        source_id: String,
    },
    /// It runs beside the project's later operations.
    Copy {
        source_id: String,
        rules: Vec<MaskingRule>,
    },
    EraseSource {
        source_id: String,
    },
    /// Fails if the branch of a new read-only endpoint was reset or restored since the request.
    CheckMoment,
    /// Notes the branch's timeline, so that a repeated reset or restore sees that it is done.
    NoteTimeline {
        at: Option<PointInTime>,
    },
    Reset,
    Restore {
        at: PointInTime,
    },
    AdoptBackup {
        backup_id: String,
    },
    InheritPasswords,
    /// Lets the endpoint make the source's superusers ordinary roles.
    Adopt,
    ApplyPasswords {
        replace: Replace,
    },
    CreateRole {
        name: String,
        verifier: String,
        superuser: bool,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        member_of: Vec<String>,
    },
    CheckNoRole {
        name: String,
    },
    CreateRoleWithoutLogin {
        name: String,
        member_of: Vec<String>,
    },
    ChangeMemberships {
        name: String,
        grant: Vec<String>,
        revoke: Vec<String>,
    },
    SetPassword {
        name: String,
        verifier: String,
    },
    DropRole {
        name: String,
    },
    CheckNoDatabase {
        name: String,
    },
    CreateDatabase {
        name: String,
        owner: String,
    },
    /// Notes the database's oid, which a rename keeps.
    NoteDatabase {
        name: String,
    },
    AlterDatabase {
        name: Option<String>,
        owner: Option<String>,
    },
    DropDatabase {
        name: String,
    },
    /// Notes the branch's settings of Postgres, to which a failed change goes back.
    NoteSettings,
    ChangeSettings {
        change: PostgresSettingsChange,
    },
}

impl Step {
    /// Comes before [`Step::ApplyPasswords`] whenever a branch gets other data or an endpoint.
    pub fn adoption(branch: &rows::Branch) -> Option<Step> {
        branch.source_id.as_ref().map(|_| Step::Adopt)
    }

    /// Returns a note for later steps, if it has one.
    pub async fn run(&self, app: &Arc<App>, operation: &Row) -> Result<Option<String>> {
        let project_id = &operation.project_id;
        let branch = || async { app.db().await?.branch_by_id(operation.branch_id()?).await };
        let other = async |id: &str| app.db().await?.branch_by_id(id).await;
        let postgres = || async { Postgres::of(app, &branch().await?).await };
        match self {
            Step::Redefine => definitions::send(app, operation.endpoint_id()?).await?,
            // A deletion never gives up, and removes its endpoints whether their gates are held or not.
            Step::Define if matches!(operation.steps.last(), Some(Step::Erase | Step::Keep { .. })) => {
                let _ = definitions::send_below(app, project_id, &operation.holds).await;
            }
            Step::Define => definitions::send_below(app, project_id, &operation.holds).await?,
            Step::Open => open(app, operation, &operation.creates).await?,
            Step::OpenImport => {
                let waiting = [project_id.clone(), operation.branch_id()?.into()];
                open(app, operation, &[&operation.creates, &waiting[..]].concat()).await?;
            }
            Step::Erase => {
                let ids = operation.deletes.iter().filter(|id| !operation.kept().0.contains(id));
                erase::objects(app, project_id, &ids.cloned().collect::<Vec<_>>()).await?;
            }
            Step::Keep { ids, purge_at } => keep(app, operation, ids, purge_at).await?,
            Step::EraseUnfinished => erase::unfinished(app, operation).await?,
            Step::Wake => {
                let endpoint = app.db().await?.endpoint_by_id(operation.endpoint_id()?).await?;
                fault::around("a start", app.agent.wake(&definitions::agent_id(&endpoint.id)?)).await?;
            }
            Step::Suspend => suspend(app, operation).await?,
            Step::CreateTenant { postgres } => {
                match fault::around("the creation of a tenant", app.agent.create_tenant(project_id, *postgres)).await {
                    Err(error) if error.code() == ironpage_agent_wire::Code::Denied => {
                        return Err(Error::invalid(error.to_string()));
                    }
                    created => created?,
                }
            }
            Step::SetHistory => set_history(app, project_id).await?,
            Step::CreateBranch { parent_id, at } => create_branch(app, &branch().await?, parent_id, *at).await?,
            Step::CreateSource { source_id, parent_id, at } => {
                create_branch(app, &other(source_id).await?, parent_id, *at).await?
            }
            Step::CreateEmptyBranch { source_id } => {
                let major = storage::branch(app, &other(source_id).await?).await?.postgres_version / 10_000;
                let name = branch().await?.storage_name;
                fault::around("the creation of an empty branch", app.agent.create_empty_branch(project_id, &name, major)).await?;
                storage::secure(app, project_id).await?;
            }
            Step::Copy { source_id, rules } => {
                Box::pin(copy::run(app, &other(source_id).await?, &branch().await?, rules)).await?
            }
            Step::EraseSource { source_id } => erase::objects(app, project_id, std::slice::from_ref(source_id)).await?,
            Step::CheckMoment => {
                let endpoint = app.db().await?.endpoint_by_id(operation.endpoint_id()?).await?;
                let timeline = storage::branch(app, &branch().await?).await?.id;
                if endpoint.moment.and_then(ironpage_agent_wire::View::point).is_some_and(|at| at.timeline != timeline) {
                    return Err(Error::conflict("the branch was reset or restored meanwhile. Try again"));
                }
                imports::check_adopted(app, &branch().await?, &endpoint).await?;
            }
            Step::NoteTimeline { at } => return rewind::prepare(app, operation, &branch().await?, *at).await.map(Some),
            Step::Reset => rewind::reset(app, operation, &branch().await?).await?,
            Step::Restore { at } => rewind::restore(app, operation, &branch().await?, *at).await?,
            Step::AdoptBackup { backup_id } => rewind::adopt_backup(app, operation, backup_id).await?,
            Step::InheritPasswords => {
                let db = app.db().await?.begin().await?;
                passwords::inherit(app, &db, &db.branch_by_id(operation.branch_id()?).await?).await?;
                db.commit().await?;
            }
            Step::Adopt => imports::adopt(app, &branch().await?).await?,
            Step::ApplyPasswords { replace } => passwords::apply(app, &branch().await?, *replace).await?,
            Step::CreateRole { name, verifier, superuser, member_of } => {
                postgres().await?.create_role(name, verifier, *superuser, member_of).await?;
                passwords::make_current(&app.db().await?, operation.branch_id()?, name, verifier).await?;
            }
            Step::CheckNoRole { name } => postgres().await?.check_no_role(name).await?,
            Step::CreateRoleWithoutLogin { name, member_of } => {
                postgres().await?.create_role_without_login(name, member_of).await?
            }
            Step::ChangeMemberships { name, grant, revoke } => postgres().await?.change_memberships(name, grant, revoke).await?,
            Step::SetPassword { name, verifier } => {
                passwords::remember_present(app, &branch().await?, name).await?;
                postgres().await?.set_passwords(&[(name, verifier)]).await?;
                passwords::make_current(&app.db().await?, operation.branch_id()?, name, verifier).await?;
            }
            // The role's passwords stay known, because a restore can bring the role back.
            Step::DropRole { name } => postgres().await?.drop_role(name).await?,
            Step::CheckNoDatabase { name } => {
                if postgres().await?.database_oid(name).await?.is_some() {
                    return Err(sql::database_exists(name));
                }
            }
            Step::CreateDatabase { name, owner } => postgres().await?.create_database(name, owner).await?,
            Step::NoteDatabase { name } => {
                let missing = || Error::not_found(format!("the branch has no database {}", quoted(name)));
                return Ok(Some(postgres().await?.database_oid(name).await?.ok_or_else(missing)?.to_string()));
            }
            Step::AlterDatabase { name, owner } => {
                let oid = operation.note.as_deref().and_then(|note| note.parse().ok());
                let oid = oid.ok_or_else(|| Error::internal("the operation has not noted the database"))?;
                postgres().await?.alter_database(oid, name.as_deref(), owner.as_deref()).await?;
            }
            Step::DropDatabase { name } => postgres().await?.drop_database(app, &branch().await?, name).await?,
            Step::NoteSettings => return Ok(Some(serde_json::to_string(&postgres_settings::chosen(&postgres().await?).await?)?)),
            Step::ChangeSettings { change } => {
                let before = serde_json::from_str(operation.note.as_deref().unwrap_or_default())?;
                postgres_settings::change(&postgres().await?, &before, change, &branch().await?.first_database).await?;
            }
        }
        Ok(None)
    }

    /// Whether the step is retried after any error, because the work before it cannot be undone.
    pub fn must_succeed(&self) -> bool {
        matches!(
            self,
            Step::Open
                | Step::OpenImport
                | Step::Erase
                | Step::EraseUnfinished
                | Step::EraseSource { .. }
                | Step::Keep { .. }
                | Step::SetHistory
                | Step::Redefine
                | Step::AdoptBackup { .. }
        )
    }

    pub fn in_words(&self) -> &'static str {
        match self {
            Step::Define | Step::Redefine => "defining endpoints",
            Step::Open | Step::OpenImport => "letting clients in",
            Step::Erase | Step::Keep { .. } => "deleting",
            Step::EraseUnfinished => "deleting what was created",
            Step::Wake => "starting the endpoint",
            Step::Suspend => "stopping endpoints",
            Step::CreateTenant { .. } => "creating the project's storage",
            Step::SetHistory => "setting the retention period",
            Step::CreateBranch { .. } | Step::CreateSource { .. } | Step::CreateEmptyBranch { .. } => {
                "creating the branch's storage"
            }
            Step::Copy { rules, .. } if rules.is_empty() => "copying the schema",
            Step::Copy { .. } => "copying the schema and the masked rows",
            Step::EraseSource { .. } => "deleting the temporary source",
            Step::CheckMoment | Step::NoteTimeline { .. } => "checking the branch",
            Step::Reset => "resetting the branch",
            Step::Restore { .. } => "restoring the branch",
            Step::AdoptBackup { .. } => "recording the backup",
            Step::InheritPasswords => "choosing passwords",
            Step::Adopt => "making the source's superusers ordinary roles",
            Step::ApplyPasswords { .. } | Step::SetPassword { .. } => "setting passwords",
            Step::CreateRole { .. } | Step::CreateRoleWithoutLogin { .. } => "creating the role",
            Step::CheckNoRole { .. } => "looking for the role",
            Step::ChangeMemberships { .. } => "changing the role's memberships",
            Step::DropRole { .. } => "deleting the role",
            Step::CheckNoDatabase { .. } | Step::NoteDatabase { .. } => "looking for the database",
            Step::CreateDatabase { .. } => "creating the database",
            Step::AlterDatabase { .. } => "changing the database",
            Step::DropDatabase { .. } => "deleting the database",
            Step::NoteSettings | Step::ChangeSettings { .. } => "changing the settings",
        }
    }
}

async fn open(app: &Arc<App>, operation: &Row, created: &[String]) -> Result<()> {
    let db = app.db().await?.begin().await?;
    found(db.lock_project(&operation.project_id).await)?;
    for table in ["projects", "branches", "endpoints"] {
        db.change(&format!("UPDATE {table} SET is_created = true WHERE id = ANY ($1)"), &[&created]).await?;
    }
    db.change("UPDATE operations SET is_holding = false WHERE id = $1", &[&operation.id]).await?;
    db.commit().await?;
    definitions::send_below(app, &operation.project_id, &operation.holds).await
}

/// The endpoints stop behind held gates, so they get no new clients, and their scheduled jobs go on after an undelete.
async fn keep(app: &Arc<App>, operation: &Row, ids: &[String], purge_at: &str) -> Result<()> {
    definitions::send_or_withdraw(app, &operation.project_id, ids).await?;
    suspend(app, operation).await?;
    let db = app.db().await?.begin().await?;
    db.lock_stored_project(&operation.project_id).await?;
    for table in ["projects", "branches"] {
        let change = "SET deleted_at = now(), purge_at = $2::text::timestamptz WHERE id = ANY ($1) AND deleted_at IS NULL";
        db.change(&format!("UPDATE {table} {change}"), &[&ids, &purge_at]).await?;
    }
    db.commit().await?;
    definitions::send_or_withdraw(app, &operation.project_id, ids).await
}

async fn suspend(app: &App, operation: &Row) -> Result<()> {
    let endpoints = match operation.holds.is_empty() {
        true => vec![app.db().await?.endpoint_by_id(operation.endpoint_id()?).await?],
        false => app.db().await?.endpoints_below(&operation.project_id, &operation.holds).await?,
    };
    // A deleted endpoint is stopped already. Another stop would make the agent forget its scheduled jobs.
    for endpoint in endpoints.iter().filter(|endpoint| endpoint.purge_at.is_none()) {
        match fault::around("a stop", app.agent.suspend(&definitions::agent_id(&endpoint.id)?)).await {
            // A later operation is creating it.
            Err(error) if error.code() == ironpage_agent_wire::Code::NoEndpoint => {}
            result => result?,
        }
    }
    Ok(())
}

async fn set_history(app: &App, project_id: &str) -> Result<()> {
    let Some(project) = found(app.db().await?.project(project_id).await)? else { return Ok(()) };
    // A tenant that is gone must not block the operation that deletes its project.
    found(storage::change(app, project_id, move |api, tenant| api.set_history(tenant, project.history_seconds)).await).map(drop)
}

async fn create_branch(app: &App, branch: &rows::Branch, parent_id: &str, at: Option<PointInTime>) -> Result<()> {
    match found(storage::branch(app, branch).await)? {
        Some(there) if there.state == BranchState::Active => return storage::secure(app, &branch.project_id).await,
        Some(_) => return Err(Error::unavailable("the storage is still creating the branch")),
        None => {}
    }
    let parent = app.db().await?.branch_by_id(parent_id).await?;
    storage::refuse_too_early(app, &parent, at).await?;
    let new = NewBranch::new(&branch.storage_name, Kind::Branch, &parent.storage_name, at.map(Into::into));
    storage::change(app, &branch.project_id, move |api, tenant| api.create_branch(tenant, &new)).await.map(drop)
}
