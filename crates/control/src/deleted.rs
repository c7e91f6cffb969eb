//! Projects and branches that are deleted, but kept for an undelete (docs/decisions/0060).
//!
//! They keep their rows, their storage and their endpoints. The usual views hide the rows, and the endpoints refuse all clients.
//! `purge_at` alone decides their end: from then on nothing brings them back, and [`keep_purging`] erases them.

use crate::app::App;
use crate::error::{Error, Result, quoted};
use crate::operation::Plan;
use crate::store::{Session, rows};
use crate::values::Time;
use ironpage_agent_wire::{Access, Restriction};
use ironpage_control_api::OperationKind;
use ironpage_telemetry::log::{self, Level};
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use std::convert::Infallible;
use std::time::Duration;

/// The condition for a row that can be undeleted. Unlike `now()`, this time does not lie before the wait for the project's lock.
pub const IS_KEPT: &str = "purge_at > clock_timestamp()";
const LOOK_EVERY: Duration = Duration::from_secs(1);
const DUE: &str = "SELECT id AS project_id, NULL AS branch_id FROM stored_projects WHERE purge_at <= now() AND state <> 'deleting' \
    UNION ALL SELECT project_id, id FROM stored_branches WHERE purge_at <= now() AND state <> 'deleting'";

#[derive(Deserialize, PartialEq)]
struct Due {
    project_id: String,
    branch_id: Option<String>,
}

/// The `purge_at` of something that is deleted now. `None` if the server keeps nothing.
pub fn purge_time(app: &App) -> Option<String> {
    let seconds = Some(app.preferences.borrow().undelete_seconds()).filter(|seconds| *seconds > 0)?;
    Some(format!("{:.0}", Timestamp::now() + SignedDuration::from_secs(i64::from(seconds) + 1)))
}

/// Completes the message that an object does not exist.
pub fn hint(purge_at: Option<Time>) -> String {
    purge_at.map(|Time(time)| format!(". It was deleted, and an admin can undelete it until {time}")).unwrap_or_default()
}

/// Closes an endpoint whose project or branch is deleted. Only a client that has proved its password gets the message.
pub fn restriction(endpoint: &rows::Endpoint) -> Option<Restriction> {
    let (Time(time), what) = (endpoint.purge_at.as_ref()?, if endpoint.is_project_deleted { "project" } else { "branch" });
    let message = format!("the {what} of endpoint {} was deleted. An admin can undelete it until {time}", endpoint.id);
    Some(Restriction { access: Access::Closed, message, until: None })
}

/// Several deleted objects may have had one name. `id` gives the id and the time of the deletion.
///
/// `leaving` has the objects of that name whose deletion still runs. They make the name ambiguous too, because a purge right after a
/// deletion must not destroy an earlier namesake. The caller reads `leaving` before `found`, so an object is always in one of them.
pub fn only<T>(
    mut found: Vec<T>,
    leaving: &[T],
    what: &str,
    named: &str,
    id: impl Fn(&T) -> (&String, &Option<Time>),
) -> Result<T> {
    let name = quoted(named);
    let leaving = Vec::from_iter(leaving.iter().filter(|it| found.iter().all(|kept| id(kept).0 != id(it).0)));
    if !found.is_empty() && found.len() + leaving.len() > 1 {
        let each = leaving.into_iter().chain(found.iter().rev()).take(10).map(&id).map(|(id, time)| match time {
            Some(Time(time)) => format!("{id} (deleted at {time})"),
            None => format!("{id} (its deletion has not ended yet)"),
        });
        let each = each.collect::<Vec<_>>().join(", ");
        return Err(Error::conflict(format!("more than one deleted {what} is named {name}. Use an id: {each}")));
    }
    let or_unprotected = if what == "branch" { ", or was never protected, and so was not kept" } else { "" };
    let why = format!("it is not deleted, its deletion has not ended, or it was purged{or_unprotected}");
    found.pop().ok_or_else(|| Error::not_found(format!("there is no deleted {what} {name}: {why}")))
}

impl Session {
    /// The projects that can be undeleted, in all organisations, in the order of their deletion.
    pub async fn deleted_projects(&self, id_or_name: &str) -> Result<Vec<rows::Project>> {
        let query = format!("SELECT * FROM stored_projects WHERE $1 IN (id, name) AND {IS_KEPT} ORDER BY deleted_at");
        self.all(&query, &[&id_or_name]).await
    }

    /// The projects of this name whose deletion has begun, and which are not yet among the deleted ones.
    pub async fn leaving_projects(&self, name: &str) -> Result<Vec<rows::Project>> {
        self.all("SELECT * FROM project_states WHERE name = $1 AND state = 'deleting'", &[&name]).await
    }

    /// The branches that can be undeleted, in the order of their deletion.
    pub async fn deleted_branches(&self, project_id: &str, id_or_name: &str) -> Result<Vec<rows::Branch>> {
        let query =
            format!("SELECT * FROM stored_branches WHERE project_id = $1 AND $2 IN (id, name) AND {IS_KEPT} ORDER BY deleted_at");
        self.all(&query, &[&project_id, &id_or_name]).await
    }

    pub async fn deleted_branch(&self, project_id: &str, id_or_name: &str) -> Result<rows::Branch> {
        let query = "SELECT * FROM branch_states WHERE project_id = $1 AND name = $2 AND state = 'deleting'";
        let leaving: Vec<rows::Branch> = self.all(query, &[&project_id, &id_or_name]).await?;
        only(self.deleted_branches(project_id, id_or_name).await?, &leaving, "branch", id_or_name, |it| (&it.id, &it.deleted_at))
    }
}

/// Erases a deleted project, or one of its deleted branches. The transaction has locked the project.
pub async fn purge(db: &Session, project_id: &str, branch_id: Option<&str>) -> Result<Plan> {
    let (kind, table, id) = match branch_id {
        Some(id) => (OperationKind::DeleteBranch, "branches", id),
        None => (OperationKind::DeleteProject, "projects", project_id),
    };
    db.change(&format!("UPDATE {table} SET purge_at = least(purge_at, now()) WHERE id = $1"), &[&id]).await?;
    Ok(Plan { branch_id: branch_id.map(String::from), ..Plan::deletion(kind, project_id, vec![id.into()]) })
}

pub async fn keep_purging(app: &App) -> Infallible {
    loop {
        let due = async { app.db().await?.all::<Due>(&format!("{DUE} LIMIT 100"), &[]).await };
        for due in due.await.unwrap_or_default() {
            if let Err(error) = purge_if_due(app, &due).await {
                log::write(Level::Warn, &format!("cannot purge {}: {error}", due.id()));
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

async fn purge_if_due(app: &App, due: &Due) -> Result<()> {
    let db = app.db().await?.begin().await?;
    db.lock_stored_project(&due.project_id).await?;
    let query = format!("SELECT * FROM ({DUE}) due WHERE project_id = $1");
    if !db.all::<Due>(&query, &[&due.project_id]).await?.contains(due) {
        return Ok(());
    }
    let operation = purge(&db, &due.project_id, due.branch_id.as_deref()).await?.submit(db, None).await?;
    log::write(Level::Info, &format!("{} can no longer be undeleted, and operation {} purges it", due.id(), operation.id));
    app.has_work.notify_one();
    Ok(())
}

impl Due {
    fn id(&self) -> &str {
        self.branch_id.as_ref().unwrap_or(&self.project_id)
    }
}
