//! Finds out who is asking, and what that caller can see. This is the only place that looks at keys and tokens.

use super::{DEFAULT_ORGANISATION, secrets, users};
use crate::app::App;
use crate::deleted;
use crate::error::{Error, Result, quoted};
use crate::store::{Session, rows};
use ironpage_agent_wire::service::KEY_HASH;
use ironpage_auth::{Denied, Scope};
use ironpage_control_api::{Code, MemberRole};
use ironpage_storage_client::transport;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::time::SystemTime;

#[derive(Clone)]
pub struct Caller {
    pub credential: Credential,
    /// The id of a user or a key, or `administrator`. Empty for a stranger.
    pub id: String,
    pub name: String,
    pub is_administrator: bool,
    /// The user who has the session, or whose key it is.
    pub user_id: Option<String>,
    /// The only project that its key opens.
    pub project_id: Option<String>,
    /// By the id of an organisation. An administrator reaches the others too, but finds their projects only by id.
    pub memberships: BTreeMap<String, MemberRole>,
    /// By the id of a project. Each replaces the role in that project's organisation.
    pub project_roles: BTreeMap<String, MemberRole>,
}

#[derive(Clone, PartialEq)]
pub enum Credential {
    None,
    /// The cluster's token for metrics.
    Monitor,
    /// The administrator's key, or the cluster's token for administration.
    Cluster,
    Session {
        hash: String,
    },
    Key {
        hash: String,
    },
}

impl Caller {
    pub fn stranger() -> Caller {
        Caller::new(Credential::None, "", "")
    }

    fn new(credential: Credential, id: &str, name: &str) -> Caller {
        let (user_id, project_id, memberships, project_roles) = Default::default();
        let (id, name) = (id.into(), name.into());
        Caller { credential, id, name, is_administrator: false, user_id, project_id, memberships, project_roles }
    }

    /// Nothing is cached, so a replaced key and a changed role count at once.
    pub async fn with(app: &App, given: &[u8]) -> Result<Caller> {
        match given {
            [] => Err(refused("send a key in a header: `Authorization: Bearer KEY`")),
            _ if given.starts_with(secrets::SESSION.as_bytes()) => of_session(&app.db().await?, secrets::sha256(given)).await,
            _ if given.starts_with(secrets::KEY.as_bytes()) => of_key(&app.db().await?, &secrets::sha256(given)).await,
            _ => of_cluster(app, given),
        }
    }

    /// The same caller with the rights that it has now.
    pub async fn refreshed(&self, db: &Session) -> Result<Caller> {
        match &self.credential {
            Credential::Session { hash } => of_session(db, hash.clone()).await,
            Credential::Key { hash } => of_key(db, hash).await,
            _ => Ok(self.clone()),
        }
    }

    pub fn is_key(&self) -> bool {
        matches!(self.credential, Credential::Key { .. })
    }

    /// `None` if the caller is an outsider there.
    pub fn role_in(&self, organisation_id: &str) -> Option<MemberRole> {
        if self.is_administrator { Some(MemberRole::Owner) } else { self.memberships.get(organisation_id).copied() }
    }

    pub fn role_at(&self, organisation_id: &str, project_id: &str) -> Option<MemberRole> {
        let general = self.role_in(organisation_id).filter(|_| self.project_id.as_ref().is_none_or(|only| only == project_id))?;
        Some(self.project_roles.get(project_id).copied().unwrap_or(general))
    }

    /// The ids of the organisations that it can see. `None` means all.
    pub fn organisation_ids(&self) -> Option<Vec<&String>> {
        (!self.is_administrator).then(|| self.memberships.keys().collect())
    }

    /// To an outsider, an organisation does not exist.
    pub async fn organisation(&self, db: &Session, id_or_name: &str) -> Result<rows::Organisation> {
        let organisation = Some(db.organisation(id_or_name).await?).filter(|found| self.role_in(&found.id).is_some());
        organisation.ok_or_else(|| Error::not_found(format!("there is no organisation {}", quoted(id_or_name))))
    }

    /// The organisation of a request that names none.
    pub async fn only_organisation(&self, db: &Session) -> Result<rows::Organisation> {
        match self.memberships.keys().collect::<Vec<_>>()[..] {
            [only] => db.organisation(only).await,
            [] => Err(Error::new(Code::Forbidden, "you are in no organisation. Ask for an invitation")),
            _ => Err(Error::invalid("you are in several organisations: say which one with `organisation`")),
        }
    }

    /// A name counts only in the caller's own organisations. Otherwise an administrator's script could delete the project of
    /// another organisation that happens to have the same name.
    pub async fn project(&self, db: &Session, id_or_name: &str) -> Result<rows::Project> {
        let query = "SELECT * FROM project_states WHERE id = $1 OR name = $1 ORDER BY sequence";
        let mut seen: Vec<rows::Project> = db.all(query, &[&id_or_name]).await?;
        seen.retain(|project| self.role_at(&project.organisation_id, &project.id).is_some());
        let (mut meant, others): (Vec<_>, Vec<_>) = seen.into_iter().partition(|project| self.means(project, id_or_name));
        let listed = |projects: &[rows::Project]| {
            let each = projects.iter().take(10).map(|project| format!("{} in {}", project.id, quoted(&project.organisation)));
            each.collect::<Vec<_>>().join(", ")
        };
        let name = quoted(id_or_name);
        match meant.len() {
            1 => Ok(meant.remove(0)),
            0 if others.is_empty() => {
                let hint = deleted::hint(self.deleted_projects(db, id_or_name).await?.pop().and_then(|it| it.purge_at));
                Err(Error::not_found(format!("there is no project {name}{hint}")))
            }
            0 => Err(Error::not_found(format!(
                "your organisation has no project {name}. For that of another, use its id: {}",
                listed(&others)
            ))),
            _ => Err(Error::conflict(format!(
                "several of your organisations have a project {name}. Use an id: {}",
                listed(&meant)
            ))),
        }
    }

    pub async fn deleted_project(&self, db: &Session, id_or_name: &str) -> Result<rows::Project> {
        let leaving = self.own(db.leaving_projects(id_or_name).await?, id_or_name);
        deleted::only(self.deleted_projects(db, id_or_name).await?, &leaving, "project", id_or_name, |it| {
            (&it.id, &it.deleted_at)
        })
    }

    async fn deleted_projects(&self, db: &Session, id_or_name: &str) -> Result<Vec<rows::Project>> {
        Ok(self.own(db.deleted_projects(id_or_name).await?, id_or_name))
    }

    fn own(&self, mut all: Vec<rows::Project>, id_or_name: &str) -> Vec<rows::Project> {
        all.retain(|project| self.role_at(&project.organisation_id, &project.id).is_some() && self.means(project, id_or_name));
        all
    }

    fn means(&self, project: &rows::Project, id_or_name: &str) -> bool {
        project.id == id_or_name || self.memberships.contains_key(&project.organisation_id)
    }
}

/// The column `project_roles` of the user `u`. An administrator is an owner everywhere.
const PROJECT_ROLES: &str = "coalesce((SELECT jsonb_object_agg(r.project_id, r.role) FROM project_roles r \
    WHERE r.user_id = u.id AND NOT u.administrator), '{}') AS project_roles";

/// Needs no database, so the metrics can say that the database is down.
fn of_cluster(app: &App, given: &[u8]) -> Result<Caller> {
    let administrator = Caller {
        is_administrator: true,
        memberships: [(DEFAULT_ORGANISATION.into(), MemberRole::Owner)].into(),
        ..Caller::new(Credential::Cluster, "administrator", "administrator")
    };
    let read = |name| std::fs::read_to_string(app.dir.join(name)).unwrap_or_default();
    if secrets::are_equal(&secrets::sha256(given), read(KEY_HASH).trim()) {
        return Ok(administrator);
    }
    let rights = transport::credentials().map_or(Err(Denied::Forged), |it| it.rights_of(given, SystemTime::now()));
    match rights.as_ref().map(|rights| rights.confined_to()) {
        Ok(None) => Ok(administrator),
        Ok(Some(Scope::Metrics)) => Ok(Caller::new(Credential::Monitor, "monitor", "monitor")),
        Ok(_) => Err(Error::new(Code::Forbidden, "the token of an endpoint does not open this API")),
        Err(Denied::Expired { at }) => Err(refused(&format!("the token has expired at {at}"))),
        Err(_) => Err(refused("the key is not valid on this server")),
    }
}

async fn of_session(db: &Session, hash: String) -> Result<Caller> {
    #[derive(Deserialize)]
    struct Found {
        #[serde(flatten)]
        user: users::Row,
        memberships: Option<BTreeMap<String, MemberRole>>,
        project_roles: BTreeMap<String, MemberRole>,
    }
    let query = &format!(
        "SELECT u.*, (SELECT jsonb_object_agg(organisation_id, role) FROM members WHERE user_id = u.id) AS memberships, \
        {PROJECT_ROLES} FROM sessions s JOIN users u ON u.id = s.user_id WHERE s.hash = $1 AND s.expires_at > now()"
    );
    let Found { user, memberships, project_roles } =
        db.first(query, &[&hash]).await?.ok_or_else(|| refused("the session has ended. Sign in again"))?;
    Ok(Caller {
        is_administrator: user.administrator,
        user_id: Some(user.id.clone()),
        memberships: memberships.unwrap_or_default(),
        project_roles,
        ..Caller::new(Credential::Session { hash }, &user.id, &user.email)
    })
}

async fn of_key(db: &Session, hash: &str) -> Result<Caller> {
    #[derive(Deserialize)]
    struct Found {
        id: String,
        name: String,
        role: MemberRole,
        organisation_id: String,
        project_id: Option<String>,
        user_id: Option<String>,
        email: Option<String>,
        /// The present role of the member whose key it is.
        ceiling: Option<MemberRole>,
        project_roles: BTreeMap<String, MemberRole>,
        has_expired: Option<bool>,
        was_just_used: Option<bool>,
    }
    let query = &format!(
        "SELECT k.*, u.email, CASE WHEN k.user_id IS NULL OR u.administrator THEN 'owner' ELSE m.role END AS ceiling, \
            k.expires_at <= now() AS has_expired, k.last_used_at > now() - interval '1 minute' AS was_just_used, {PROJECT_ROLES} \
        FROM keys k LEFT JOIN users u ON u.id = k.user_id \
        LEFT JOIN members m ON m.user_id = k.user_id AND m.organisation_id = k.organisation_id WHERE k.hash = $1"
    );
    let key: Found =
        db.first(query, &[&hash]).await?.ok_or_else(|| refused("the key is not valid on this server, or was deleted"))?;
    if key.has_expired == Some(true) {
        return Err(refused("the key has expired. Create a new one"));
    }
    let role = key.role.min(key.ceiling.ok_or_else(|| refused("the key's owner is not a member any more"))?);
    if key.was_just_used != Some(true) {
        // This commit waits for no safekeeper, so that the key can still ask for the status while they are down.
        let used = "UPDATE keys SET last_used_at = now() WHERE id = $1 AND set_config('synchronous_commit', 'off', true) = 'off'";
        db.note(used, &[&key.id]).await?;
    }
    let name = format!("key {}{}", key.name, key.email.map(|email| format!(" of {email}")).unwrap_or_default());
    Ok(Caller {
        user_id: key.user_id,
        project_id: key.project_id,
        memberships: [(key.organisation_id, role)].into(),
        project_roles: key.project_roles.into_iter().map(|(project, role)| (project, role.min(key.role))).collect(),
        ..Caller::new(Credential::Key { hash: hash.into() }, &key.id, &name)
    })
}

fn refused(why: &str) -> Error {
    Error::new(Code::Unauthorized, why)
}
