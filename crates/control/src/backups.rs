//! Names the backups of restored branches, and gives rows to those that `ironpage restore --at` has made in the storage alone.

use crate::app::App;
use crate::error::{Error, Result, found};
use crate::store::{Session, rows};
use crate::{names, passwords, storage};
use ironpage_storage_api::{BranchState, Kind};
use ironpage_telemetry::log::{self, Level};
use std::convert::Infallible;
use std::time::Duration;

const RETRY_AFTER: Duration = Duration::from_secs(30);

/// `NAME-before-20261122T110000`, with a number if that is taken.
pub fn free_name(all: &[rows::Branch], name: &str) -> String {
    let time = ironpage_telemetry::log::utc_compact(std::time::SystemTime::now());
    let numbers = std::iter::once(String::new()).chain((2..).map(|number| format!("-{number}")));
    let mut candidates = numbers.map(|number| {
        let tail = format!("-before-{time}{number}");
        name.chars().take(names::NAME_CHARACTERS_MAX - tail.len()).collect::<String>() + &tail
    });
    candidates.find(|candidate| all.iter().all(|branch| branch.name != *candidate)).unwrap_or_default()
}

/// A restore of the cluster comes before the control plane's start, so each project is looked at only once.
pub async fn adopt_all(app: &App) -> Infallible {
    let mut left = loop {
        match async { app.db().await?.column::<String>("SELECT id FROM projects WHERE is_created", &[]).await }.await {
            Ok(all) => break all,
            Err(_) => tokio::time::sleep(RETRY_AFTER).await,
        }
    };
    loop {
        for project_id in std::mem::take(&mut left) {
            // The checker reports a failure that lasts.
            if found(adopt(app, &project_id).await).is_err() {
                left.push(project_id);
            }
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

async fn adopt(app: &App, project_id: &str) -> Result<()> {
    let stored = storage::branches(app, project_id).await?;
    if unknown(&app.db().await?.stored_branches(project_id).await?, &stored).is_empty() {
        return Ok(());
    }
    let db = app.db().await?.begin().await?;
    db.lock_stored_project(project_id).await?;
    if !db.column::<String>("SELECT id FROM unfinished WHERE project_id = $1 LIMIT 1", &[&project_id]).await?.is_empty() {
        return Err(Error::unavailable("an operation may be making a backup of its own"));
    }
    // Nothing changes the project's branches now.
    let stored = storage::branches(app, project_id).await?;
    for (branch, storage_name) in unknown(&db.stored_branches(project_id).await?, &stored) {
        let id = insert(&db, branch, storage_name).await?;
        log::write(Level::Info, &format!("branch {id} is the backup that a restore of the cluster has made of {}", branch.id));
    }
    db.commit().await
}

/// The storage's names of the backups without a row, each with its branch.
fn unknown<'a>(rows: &'a [rows::Branch], stored: &'a [ironpage_storage_api::Branch]) -> Vec<(&'a rows::Branch, &'a str)> {
    let row = |name: &str| rows.iter().find(|row| row.storage_name == name);
    let backups =
        stored.iter().filter(|it| it.kind == Kind::Backup && it.state == BranchState::Active && row(&it.name).is_none());
    backups.filter_map(|backup| Some((row(backup.name.rsplit_once("-before-")?.0)?, backup.name.as_str()))).collect()
}

/// The backup of a deleted branch is deleted too, and purged with it.
async fn insert(db: &Session, branch: &rows::Branch, storage_name: &str) -> Result<String> {
    let (id, name) = (names::new_id("br")?, free_name(&db.stored_branches(&branch.project_id).await?, &branch.name));
    db.change(
        "INSERT INTO branches (id, storage_name, name, is_created, project_id, parent_id, backup_of, keeps_passwords, expires_at, \
            deleted_at, purge_at) \
        SELECT $1, $2, $3, true, project_id, parent_id, id, keeps_passwords, expires_at, deleted_at, purge_at FROM branches WHERE id = $4",
        &[&id, &storage_name, &name, &branch.id],
    )
    .await?;
    db.inherit_source(&id, &branch.id).await?;
    passwords::copy(db, &branch.id, &id).await.map(|()| id)
}
