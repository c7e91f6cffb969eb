//! Postpones purges and expiries after a restore, which may have taken the tables back to an earlier time.
//!
//! The tables then have deadlines that somebody may have called off since, by an undelete for example. Such a deadline would destroy
//! a project that is in use, and with it the backup of its latest state.

use crate::accounts::preferences::Preferences;
use crate::app::App;
use crate::error::{Error, Result};
use crate::storage;
use ironpage_agent_wire::METADATA;
use ironpage_telemetry::log::{self, Level};
use std::time::Duration;

const RETRY_AFTER: Duration = Duration::from_secs(1);
const RESPITE: &str = "7 days";
/// A table, the view with the states of its rows, and a column.
const DEADLINES: [[&str; 3]; 3] = [
    ["projects", "stored_projects", "purge_at"],
    ["branches", "stored_branches", "purge_at"],
    ["branches", "stored_branches", "expires_at"],
];

/// Nothing may be purged or expire before this returns.
pub async fn wait_until_valid(app: &App) {
    let mut told = String::new();
    while let Err(error) = postpone_if_restored(app).await {
        if told != error.message {
            log::write(Level::Warn, &format!("purges and expiries wait: {error}"));
            told = error.message;
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

/// A restore gives a branch a new timeline. It does not change an external database.
async fn postpone_if_restored(app: &App) -> Result<()> {
    let branch = storage::ask_cluster(app, |api| api.find_branch(METADATA, storage::MAIN)).await?;
    let Some(timeline) = branch.map(|branch| branch.id.to_string()) else { return Ok(()) };
    let db = app.db().await?.begin().await?;
    db.lock_accounts().await?;
    let mut preferences = Preferences::read(&db).await?;
    let mut count = 0;
    match preferences.timeline.replace(timeline.clone()) {
        Some(before) if before == timeline => return Ok(()),
        Some(_) => {
            let deletions = r#"SELECT id FROM unfinished WHERE steps @> '[{"do": "keep"}]'"#;
            if let Some(id) = db.column::<String>(deletions, &[]).await?.pop() {
                return Err(Error::unavailable(format!("operation {id} from before the restore has not ended")));
            }
            for [table, view, column] in DEADLINES {
                let later = format!("date_trunc('second', now()) + interval '{RESPITE}'");
                let due = format!("SELECT id FROM {view} WHERE {column} < {later} AND state <> 'deleting'");
                count += db.change(&format!("UPDATE {table} SET {column} = {later} WHERE id IN ({due})"), &[]).await?;
            }
        }
        None => {}
    }
    preferences.write(&db).await?;
    db.commit().await?;
    if count > 0 {
        log::write(Level::Info, &format!("the tables were restored, so {count} purges and expiries are now due in {RESPITE}"));
    }
    Ok(())
}
