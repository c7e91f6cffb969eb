//! Seals the secrets that earlier releases have stored in plain text, and removes their traces from the database's files.
//!
//! This is apart from the schema's migration, because the control plane must also start without a key: a deputy has none while
//! its host still has an earlier release. Until this has run, the old values are used as they are.

use crate::accounts::preferences::Preferences;
use crate::app::App;
use crate::error::Result;
use crate::sealing::{Keys, Purpose};
use crate::store::Session;
use ironpage_telemetry::log::{self, Level};
use serde::Deserialize;

const ROWS_PER_STATEMENT: usize = 1000;
/// An update leaves the old rows in their pages. These statements write new files without them, and drop the columns' statistics.
const REWRITE: &str = "ALTER TABLE passwords ALTER password TYPE text USING NULL; \
    ALTER TABLE preferences ALTER value TYPE jsonb USING value || '{}'";

#[derive(Deserialize)]
struct Row {
    project_id: String,
    branch_id: String,
    role: String,
    verifier: String,
    password: String,
}

/// The caller has claimed the database, and nothing else uses it yet. After a crash, the next start repeats this.
pub async fn remove(app: &App) -> Result<()> {
    let (db, keys) = (app.store.session().await?, Keys::read(&app.dir));
    if db.column::<bool>("SELECT has_plain_text FROM about", &[]).await? != [true] {
        return Ok(());
    }
    if !keys.can_seal() {
        log::write(Level::Warn, "the tables keep their secrets in plain text until the control plane starts with a secret key");
        return Ok(());
    }
    let db = db.begin().await?;
    seal_passwords(&db, &keys).await?;
    let mut preferences = Preferences::read(&db).await?;
    preferences.seal_client_secret(&keys)?;
    preferences.write(&db).await?;
    db.script(REWRITE).await?;
    db.commit().await?;

    // The dropped statistics had samples of the values. Postgres skips this with a warning unless we own the database.
    let db = app.store.session().await?;
    if let Err(error) = db.script("VACUUM FULL pg_statistic").await {
        log::write(Level::Warn, &format!("pg_statistic may have old secrets until the next start: {error}"));
        return Ok(());
    }
    db.change("UPDATE about SET has_plain_text = false", &[]).await?;
    log::write(Level::Info, "the secrets in the tables are encrypted now");
    Ok(())
}

async fn seal_passwords(db: &Session, keys: &Keys) -> Result<()> {
    let query = "SELECT p.*, b.project_id FROM passwords p JOIN branches b ON b.id = branch_id WHERE password IS NOT NULL";
    let statement = "UPDATE passwords p SET sealed_password = given.sealed \
        FROM unnest($1::text[], $2::text[], $3::text[], $4::text[]) given (branch_id, role, verifier, sealed) \
        WHERE (p.branch_id, p.role, p.verifier) = (given.branch_id, given.role, given.verifier)";
    for rows in db.all::<Row>(query, &[]).await?.chunks(ROWS_PER_STATEMENT) {
        let (mut branch_ids, mut roles, mut verifiers, mut sealed) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for Row { project_id, branch_id, role, verifier, password } in rows {
            sealed.push(keys.seal(password, Purpose::Password { project_id, verifier })?.0);
            branch_ids.push(branch_id);
            roles.push(role);
            verifiers.push(verifier);
        }
        db.change(statement, &[&branch_ids, &roles, &verifiers, &sealed]).await?;
    }
    Ok(())
}
