//! Branches whose data comes from another server (docs/decisions/0048).
//!
//! The command line asks for such a branch, and then copies the data into the storage, or starts a follower. That can take hours, and a
//! project's operations run one at a time. So the branch waits without an operation, and gets one when the storage has its data.

use crate::app::App;
use crate::copy::rules;
use crate::error::{Error, Result, found, quoted};
use crate::operation::{Plan, Step};
use crate::passwords::{self, Replace};
use crate::sql::Postgres;
use crate::store::{Session, rows};
use crate::{names, storage};
use ironpage_agent_wire::{Following, OWNER_ROLE};
use ironpage_control_api::{BranchState, OperationKind, Origin};
use ironpage_storage_api::catalog::{Catalog, Role};
use ironpage_telemetry::log::{self, Level};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// BOOTSTRAP_SUPERUSERID: the role that initdb makes.
const FIRST_SUPERUSER: u32 = 10;
/// The extension gives this to a first role without a password (compute-ext/shim/owner_adoption_sql.c). No password fits it.
const PENDING_VERIFIER: &str = "SCRAM-SHA-256$4096:AAAAAAAAAAAAAAAAAAAAAA==$\
    AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=:AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
/// A failed operation keeps the data, because the copy was expensive. Another one tries again after a minute.
const DUE: &str = "SELECT * FROM branch_states b WHERE origin IS NOT NULL AND NOT is_created AND state = 'creating' \
    AND NOT EXISTS (SELECT FROM operations o WHERE o.project_id = b.project_id AND o.branch_id = b.id AND o.kind = 'create_branch' \
        AND (o.finished_at IS NULL OR o.finished_at > now() - interval '1 min'))";

pub async fn keep_completing(app: &App) -> Infallible {
    let mut complaints = BTreeMap::new();
    loop {
        let due = async { app.db().await?.all::<rows::Branch>(DUE, &[]).await };
        let earlier = std::mem::take(&mut complaints);
        for branch in due.await.unwrap_or_default() {
            if let Err(error) = found(complete(app, &branch).await) {
                if earlier.get(&branch.id) != Some(&error.message) {
                    log::write(Level::Warn, &format!("branch {} waits for its data: {error}", branch.id));
                }
                complaints.insert(branch.id, error.message);
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

async fn complete(app: &App, branch: &rows::Branch) -> Result<()> {
    if !has_arrived(app, branch).await? {
        return Ok(());
    }
    let catalog = storage::catalog(app, branch, None).await?;
    let db = app.db().await?.begin().await?;
    let project = db.lock_project(&branch.project_id).await?;
    let branch = db.branch_by_id(&branch.id).await?;
    if branch.state != BranchState::Creating {
        return Ok(());
    }
    passwords::recognise(&db, &branch, &catalog.roles).await?;
    let predecessor = predecessor(&db, &branch).await?;
    let usual = predecessor.as_ref().unwrap_or(&branch);
    let usual_role = passwords::name_of_first_role(&db, &branch, usual).await?;
    let role = branch.own_role.clone().unwrap_or_else(|| first_role(&catalog, &usual_role));
    let database = first_database(&catalog, branch.own_database.as_ref().unwrap_or(&usual.first_database));
    let is_database_new = catalog.databases.iter().all(|other| other.name != database);
    let is_role_new = catalog.roles.iter().all(|other| other.name != role || other.superuser);
    let statement = "UPDATE branches SET own_role = $2, own_database = $3, first_role_is_new = $4, first_database_is_new = $5 \
        WHERE id = $1";
    db.change(statement, &[&branch.id, &role, &database, &is_role_new, &is_database_new]).await?;
    if predecessor.as_ref().is_some_and(|it| it.protected) {
        db.change("UPDATE branches SET protected = true, expires_at = NULL WHERE id = $1", &[&branch.id]).await?;
    }
    if let Some(predecessor) = &predecessor {
        let statement = "UPDATE branches SET masking_rules = $2 WHERE id = $1";
        db.change(statement, &[&branch.id, &serde_json::to_value(rules::in_effect(&db, &predecessor.id).await?)?]).await?;
    }
    // The children of a followed branch get passwords for the roles that have one here.
    let verifier = passwords::add(app, &db, &branch.id, &role, None).await?;
    passwords::make_current(&db, &branch.id, &role, &verifier).await?;
    let mut plan = Plan::on_branch(OperationKind::CreateBranch, &branch, vec![Step::SetHistory]);
    if branch.origin == Some(Origin::Import) {
        let id = names::new_id("ep")?;
        let settings = match predecessor.and_then(|it| it.endpoint_id) {
            Some(earlier) => db.endpoint_by_id(&earlier).await?.settings,
            None => project.endpoint_defaults,
        };
        db.insert_endpoint(&id, &branch.id, None, &settings).await?;
        plan.steps.extend([Step::Define, Step::Adopt, Step::ApplyPasswords { replace: Replace::All }]);
        (plan.creates, plan.holds, plan.endpoint_id) = (vec![id.clone()], vec![id.clone()], Some(id));
    }
    plan.steps.push(Step::OpenImport);
    plan.submit(db, None).await?;
    app.has_work.notify_one();
    Ok(())
}

/// The branch whose passwords the import has, as after an upgrade of Postgres. The import is about to take its place.
async fn predecessor(db: &Session, branch: &rows::Branch) -> Result<Option<rows::Branch>> {
    let query = "SELECT b.* FROM passwords ours JOIN passwords theirs USING (verifier) JOIN branch_states b ON b.id = theirs.branch_id \
        WHERE ours.branch_id = $1 AND b.id <> $1 AND b.project_id = $2 AND theirs.is_own AND theirs.set_at IS NOT NULL \
        ORDER BY b.protected DESC, b.is_default DESC, b.sequence LIMIT 1";
    db.first(query, &[&branch.id, &branch.project_id]).await
}

/// Whether an endpoint could start on the data. That also waits for the bucket, which could keep an operation busy for hours.
async fn has_arrived(app: &App, branch: &rows::Branch) -> Result<bool> {
    let stored = storage::branch(app, branch).await?;
    if stored.state != ironpage_storage_api::BranchState::Active {
        return Ok(false);
    }
    let bucket = storage::ask_cluster(app, |api| api.bucket()).await?;
    let mut uploaded = bucket.iter().flat_map(|bucket| &bucket.tenants).flat_map(|tenant| &tenant.branches);
    Ok(uploaded.all(|other| other.id != stored.id || other.has_base))
}

/// The role that gets the objects of the source's first superuser. An ordinary role of the source must not get them by chance.
fn first_role(catalog: &Catalog, usual: &str) -> String {
    let has = |name: &str| catalog.roles.iter().any(|role| role.name == name);
    let superuser = catalog.roles.iter().find(|role| role.oid == FIRST_SUPERUSER && names::check_role(&role.name).is_ok());
    match superuser {
        Some(superuser) => superuser.name.clone(),
        // An export of a project has that role as its owner.
        None if has(OWNER_ROLE) || !has(usual) => usual.into(),
        None => {
            let numbered = (2..).map(|number| format!("owner{number}"));
            std::iter::once("owner".into()).chain(numbered).find(|name| !has(name)).unwrap_or_default()
        }
    }
}

/// If the source has no database of its own, the endpoint gives its database `postgres` the `wanted` name.
fn first_database(catalog: &Catalog, wanted: &str) -> String {
    let usable = catalog.databases.iter().filter(|database| names::check_database(&database.name).is_ok());
    let best = usable.min_by_key(|database| (database.name != wanted, database.is_template, database.oid));
    best.map_or(wanted, |database| &database.name).into()
}

/// Gives the first role its password, if the endpoint has yet to create that role. A login waits until it has done so.
pub async fn adopt(app: &App, branch: &rows::Branch) -> Result<()> {
    let roles = storage::catalog(app, branch, None).await?.roles;
    // Except in a new import, a role without a password has lost it through SQL, and stays like that.
    let is_pending = |role: &Role| role.verifier.as_ref().map_or(branch.awaits_data(), |verifier| verifier.0 == PENDING_VERIFIER);
    let is_ready = roles.iter().any(|role| role.name == branch.first_role && role.oid != FIRST_SUPERUSER && !is_pending(role));
    // Before the adoption, a role of this name may be one of the source that will be renamed.
    let is_adopted = roles.iter().any(|role| role.name == OWNER_ROLE);
    if is_ready && is_adopted || branch.endpoint_id.is_none() {
        return Ok(());
    }
    let postgres = Postgres::of(app, branch).await?;
    let verifier = passwords::current_verifier(&app.db().await?, &branch.id, &branch.first_role).await?;
    match (verifier, postgres.role_oid(&branch.first_role).await?) {
        (Some(verifier), Some(_)) => postgres.set_passwords(&[(&branch.first_role, &verifier)]).await,
        // A user has dropped the role.
        _ => Ok(()),
    }
}

/// A read-only endpoint cannot make superusers ordinary roles, so it would refuse every login.
pub async fn check_adopted(app: &App, branch: &rows::Branch, endpoint: &rows::Endpoint) -> Result<()> {
    if branch.source_id.is_none()
        || storage::catalog(app, branch, Some(endpoint)).await?.roles.iter().any(|it| it.name == OWNER_ROLE)
    {
        return Ok(());
    }
    let name = quoted(&branch.name);
    Err(Error::conflict(format!(
        "at that point, branch {name} still has the superusers of its source. Create a branch there instead"
    )))
}

async fn follower(app: &App, branch: &rows::Branch) -> Result<Option<Following>> {
    Ok(app.agent.following(&branch.project_id).await?.filter(|follower| follower.branch == branch.storage_name))
}

/// Without its branch, nobody would move the follower's slot forward, and the source's disk would fill.
pub async fn check_not_following(app: &App, branch: &rows::Branch) -> Result<()> {
    if branch.origin != Some(Origin::Follow) || follower(app, branch).await?.is_none() {
        return Ok(());
    }
    Err(Error::conflict(format!(
        "branch {} has a follower, whose slot keeps WAL at its source. First run `ironpage follow --stop {} --drop-slot` on the server",
        quoted(&branch.name),
        branch.project_id
    )))
}

/// For a branch that has just got its parent's present data.
pub async fn warnings(app: &App, branch: &rows::Branch) -> Vec<String> {
    let why_behind = async {
        let Some(parent_id) = branch.parent_id.as_ref().filter(|id| branch.source_id.as_ref() == Some(id)) else {
            return Ok(None);
        };
        let parent = app.db().await?.branch_by_id(parent_id).await?;
        if parent.origin != Some(Origin::Follow) {
            return Ok(None);
        }
        Ok(follower(app, &parent).await?.map_or(Some("it is not followed any more".into()), |follower| follower.why_behind))
    };
    let why: Option<String> =
        why_behind.await.unwrap_or_else(|error: Error| Some(format!("its lag is unknown, because {error}")));
    why.map(|why| format!("the followed server may have later commits: {why}")).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_storage_api::catalog::Database;

    /// The first of `roles` is the one that initdb made.
    fn catalog(roles: &[&str], databases: &[&str]) -> Catalog {
        let role = |(oid, name): (u32, &&str)| Role {
            oid,
            name: name.to_string(),
            superuser: oid == FIRST_SUPERUSER,
            can_login: true,
            create_databases: false,
            verifier: None,
            valid_until_us: None,
        };
        let database = |(oid, name): (u32, &&str)| Database { oid, name: name.to_string(), owner: 10, is_template: false };
        Catalog { roles: (10..).zip(roles).map(role).collect(), databases: (1..).zip(databases).map(database).collect() }
    }

    #[test]
    fn an_ordinary_role_of_the_source_does_not_become_the_owner_by_its_name() {
        let chosen = |roles: &[&str]| first_role(&catalog(roles, &[]), "app");
        assert_eq!([chosen(&["postgres", "web"]), chosen(&["shop", "app", "postgres"])], ["app", "shop"]);
        assert_eq!([chosen(&["postgres", "app"]), chosen(&["postgres", "app", "owner"])], ["owner", "owner2"]);
        assert_eq!(chosen(&["postgres", "app", OWNER_ROLE]), "app");
    }

    #[test]
    fn the_first_database_is_the_wanted_one_or_else_the_oldest() {
        let chosen = |databases: &[&str]| first_database(&catalog(&[], databases), "app");
        assert_eq!([chosen(&["postgres", "shop", "app"]), chosen(&["postgres", "shop", "blog"])], ["app", "shop"]);
        assert_eq!(chosen(&["template1", "postgres"]), "app");
    }
}
