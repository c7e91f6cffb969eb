//! The passwords of the roles that the API manages.
//!
//! The branch's catalog decides which password is valid, because SQL and restores change it. The table `passwords` only
//! remembers the verifiers that a branch has had. An *own* verifier was set for this branch, and the newest that the API has
//! set is the role's *current* one. The others were inherited: they also open another branch, so they are replaced wherever they
//! turn up.

use crate::app::App;
use crate::error::{Result, quoted};
use crate::sealing::{Keys, Purpose, Sealed};
use crate::sql::Postgres;
use crate::store::{Session, rows};
use crate::{names, storage};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ironpage_storage_api::catalog::Role;
use ring::{digest, hmac, pbkdf2};
use serde::{Deserialize, Serialize};
use std::num::NonZeroU32;

/// These need no escapes in a URI, a shell or a .env file. 28 of them have 166 bits.
const ALPHABET: &[u8] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789";
const LENGTH: usize = 28;
/// A user can store a verifier with any number of iterations. Postgres uses 4096 by default.
const ITERATIONS_MAX: u32 = 20_000;
/// How many of a role's past passwords are tried with a verifier that SQL has made.
const TRIED_MAX: usize = 4;

#[derive(Deserialize)]
struct Row {
    project_id: String,
    role: String,
    verifier: String,
    is_own: bool,
    /// Only if the server has generated the password for this branch.
    sealed_password: Option<Sealed>,
    /// The same from an earlier release, until [`crate::plain_text`] has sealed it.
    password: Option<String>,
    is_set: bool,
}

impl Row {
    fn open(&self, keys: &Keys) -> Found {
        let purpose = Purpose::Password { project_id: &self.project_id, verifier: &self.verifier };
        match self.sealed_password.as_ref().map(|sealed| keys.open(sealed, purpose)).or(self.password.clone().map(Ok)) {
            Some(Ok(password)) => Found::Known(Known { password, verifier: self.verifier.clone() }),
            Some(Err(why)) => Found::Unreadable(why.message(
                &format!("the stored password of role {}", quoted(&self.role)),
                "give the role a new password with `ironpage role reset-password`",
            )),
            None => Found::Unknown,
        }
    }
}

pub enum Found {
    Known(Known),
    /// The server has not generated the password.
    Unknown,
    /// It has, but cannot decrypt it. The message says what to do.
    Unreadable(String),
}

pub struct Known {
    pub password: String,
    /// The one that was generated with it. All rows with this password have it.
    verifier: String,
}

/// Which verifiers [`apply`] replaces by the current one.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Replace {
    /// After a creation or a reset, when all come from the parent.
    All,
    /// After a restore, and when a branch gets its endpoint late.
    Inherited,
    /// After the restore of a protected branch. Its earlier passwords may be known to people whom the protection keeps out.
    Known,
}

/// Remembers a password that is not set yet, and returns its verifier. Generates the password unless the user has chosen one.
pub async fn add(app: &App, db: &Session, branch_id: &str, role: &str, chosen: Option<&str>) -> Result<String> {
    let password = chosen.map_or_else(|| names::random_text(ALPHABET, LENGTH), |chosen| Ok(chosen.into()))?;
    let verifier = postgres_protocol::password::scram_sha_256(password.as_bytes());
    let purpose = Purpose::Password { project_id: &db.branch_by_id(branch_id).await?.project_id, verifier: &verifier };
    let sealed = chosen.is_none().then(|| Keys::read(&app.dir).seal(&password, purpose)).transpose()?;
    let statement = "INSERT INTO passwords (branch_id, role, verifier, is_own, sealed_password) VALUES ($1, $2, $3, true, $4)";
    db.change(statement, &[&branch_id, &role, &verifier, &sealed.map(|sealed| sealed.0)]).await?;
    Ok(verifier)
}

pub async fn make_current(db: &Session, branch_id: &str, role: &str, verifier: &str) -> Result<()> {
    let statement = "UPDATE passwords SET set_at = clock_timestamp() WHERE branch_id = $1 AND role = $2 AND verifier = $3";
    db.change(statement, &[&branch_id, &role, &verifier]).await.map(drop)
}

/// Remembers the password that the API is about to replace, which may be from SQL or from an import. So the restore of a protected
/// branch does not bring it back.
pub async fn remember_present(app: &App, branch: &rows::Branch, role: &str) -> Result<()> {
    let roles = storage::catalog(app, branch, None).await?.roles;
    let Some(present) = roles.into_iter().find(|it| it.name == role).and_then(|it| it.verifier) else { return Ok(()) };
    let statement = "INSERT INTO passwords VALUES ($1, $2, $3, true) ON CONFLICT DO NOTHING";
    app.db().await?.change(statement, &[&branch.id, &role, &present.0]).await.map(drop)
}

/// Gives a branch all that another one remembers, because it has the same passwords.
pub async fn copy(db: &Session, from_id: &str, to_id: &str) -> Result<()> {
    let statement = "INSERT INTO passwords SELECT $2, role, verifier, is_own, password, set_at, sealed_password \
        FROM passwords WHERE branch_id = $1 ON CONFLICT (branch_id, role, verifier) DO UPDATE SET set_at = excluded.set_at";
    db.change(statement, &[&from_id, &to_id]).await.map(drop)
}

/// Keeps managing the roles of an import that have a password of another branch of the project, as after an upgrade of Postgres.
/// Otherwise that password would open all children of the import.
pub async fn recognise(db: &Session, branch: &rows::Branch, roles: &[Role]) -> Result<()> {
    let with_password = roles.iter().filter_map(|role| Some((&role.name, &role.verifier.as_ref()?.0)));
    let (names, verifiers): (Vec<_>, Vec<_>) = with_password.unzip();
    let statement = "INSERT INTO passwords SELECT $1, imported.role, verifier, true, max(password), clock_timestamp(), \
        max(sealed_password) \
        FROM passwords JOIN branches b ON b.id = branch_id JOIN unnest($3::text[], $4::text[]) imported (role, verifier) USING (verifier) \
        WHERE project_id = $2 AND is_own AND set_at IS NOT NULL GROUP BY imported.role, verifier ON CONFLICT DO NOTHING";
    db.change(statement, &[&branch.id, &branch.project_id, &names, &verifiers]).await.map(drop)
}

/// The name that the first role of `earlier` has in an import, after [`recognise`]. A renamed role keeps its verifier.
pub async fn name_of_first_role(db: &Session, import: &rows::Branch, earlier: &rows::Branch) -> Result<String> {
    let (ours, theirs) = (rows(db, &import.id).await?, rows(db, &earlier.id).await?);
    let is_first = |row: &&Row| theirs.iter().any(|it| it.role == earlier.first_role && it.verifier == row.verifier);
    let candidates = ours.iter().filter(is_first).map(|row| &row.role).filter(|role| names::check_role(role).is_ok());
    Ok(candidates.min_by_key(|role| (**role != earlier.first_role, *role)).unwrap_or(&earlier.first_role).clone())
}

/// Gives the branch a current password for each managed role of its parent, unless it has one. `db` is in a transaction.
pub async fn inherit(app: &App, db: &Session, branch: &rows::Branch) -> Result<()> {
    let Some(parent_id) = &branch.parent_id else { return Ok(()) };
    if branch.keeps_passwords && !branch.is_created {
        return copy(db, parent_id, &branch.id).await;
    }
    let (mine, parents) = (rows(db, &branch.id).await?, rows(db, parent_id).await?);
    for row in parents.iter().filter(|row| is_current(&parents, row) && current(&mine, &row.role).is_none()) {
        let verifier = if branch.keeps_passwords {
            let statement = "INSERT INTO passwords VALUES ($1, $2, $3, true, $4, NULL, $5) \
                ON CONFLICT (branch_id, role, verifier) DO UPDATE SET is_own = true, password = $4, sealed_password = $5";
            let sealed = row.sealed_password.as_ref().map(|sealed| &sealed.0);
            db.change(statement, &[&branch.id, &row.role, &row.verifier, &row.password, &sealed]).await?;
            row.verifier.clone()
        } else {
            add(app, db, &branch.id, &row.role, None).await?
        };
        make_current(db, &branch.id, &row.role, &verifier).await?;
    }
    let statement =
        "INSERT INTO passwords SELECT $2, role, verifier, false FROM passwords WHERE branch_id = $1 ON CONFLICT DO NOTHING";
    db.change(statement, &[parent_id, &branch.id]).await.map(drop)
}

/// Sets current passwords in the branch. Starts its endpoint only if there is one to set. Without an endpoint they are set
/// when the branch gets one.
pub async fn apply(app: &App, branch: &rows::Branch, replace: Replace) -> Result<()> {
    let known = rows(&app.db().await?, &branch.id).await?;
    let mut wanted = Vec::new();
    for role in storage::catalog(app, branch, None).await?.roles {
        let Some(current) = current(&known, &role.name) else { continue };
        // SQL has removed the password, so the role opens no branch.
        let Some(present) = role.verifier.map(|verifier| verifier.0).filter(|present| *present != current.verifier) else {
            continue;
        };
        let row = known.iter().find(|row| row.role == role.name && row.verifier == present);
        match (replace, row) {
            (Replace::Inherited | Replace::Known, None) => continue,
            (Replace::Inherited, Some(row)) if row.is_own && !row.is_set => continue,
            (Replace::Inherited, Some(row)) if row.is_own => {
                make_current(&app.db().await?, &branch.id, &role.name, &present).await?;
                continue;
            }
            (Replace::All, None) => {
                let statement = "INSERT INTO passwords VALUES ($1, $2, $3, false) ON CONFLICT DO NOTHING";
                app.db().await?.change(statement, &[&branch.id, &role.name, &present]).await?;
            }
            (_, Some(_)) => {}
        }
        wanted.push((current.role.as_str(), current.verifier.as_str()));
    }
    if wanted.is_empty() || branch.endpoint_id.is_none() {
        return Ok(());
    }
    Postgres::of(app, branch).await?.set_passwords(&wanted).await
}

/// Gives the managed roles of a copy their passwords. The copy has no parent, but manages the same roles as `original_id`.
pub async fn set_first(app: &App, copy: &rows::Branch, original_id: Option<&str>) -> Result<()> {
    let db = app.db().await?.begin().await?;
    inherit(app, &db, &rows::Branch { parent_id: original_id.map(Into::into), ..copy.clone() }).await?;
    let known = rows(&db, &copy.id).await?;
    db.commit().await?;
    let postgres = Postgres::of(app, copy).await?;
    let logins = postgres.texts("SELECT rolname::text FROM pg_authid WHERE rolcanlogin", &[]).await?;
    let wanted = logins.iter().filter_map(|role| current(&known, role)).map(|row| (row.role.as_str(), row.verifier.as_str()));
    postgres.set_passwords(&Vec::from_iter(wanted)).await
}

/// The generated password that fits a verifier. Without a verifier, the role's current password.
pub async fn find(app: &App, branch_id: &str, role: &str, verifier: Option<&str>) -> Result<Found> {
    let (mut known, keys) = (rows(&app.db().await?, branch_id).await?, Keys::read(&app.dir));
    known.retain(|row| row.role == role && row.is_own);
    let Some(verifier) = verifier else { return Ok(known.first().map_or(Found::Unknown, |row| row.open(&keys))) };
    if let Some(row) = known.iter().find(|row| row.verifier == verifier) {
        return Ok(row.open(&keys));
    }
    // SQL may have set the same password with another salt.
    let mut outcome = Found::Unknown;
    for found in known.iter().map(|row| row.open(&keys)).filter(|found| !matches!(found, Found::Unknown)).take(TRIED_MAX) {
        match &found {
            Found::Known(known) if fits(&known.password, verifier) == Some(true) => return Ok(found),
            Found::Unreadable(_) => outcome = found,
            _ => {}
        }
    }
    Ok(outcome)
}

pub async fn current_verifier(db: &Session, branch_id: &str, role: &str) -> Result<Option<String>> {
    Ok(current(&rows(db, branch_id).await?, role).map(|row| row.verifier.clone()))
}

/// Whether the password was generated for a protected branch. Its backups have it too, and children that keep passwords.
pub async fn opens_protected(db: &Session, project_id: &str, known: &Known) -> Result<bool> {
    let query = "SELECT b.id FROM branches b JOIN passwords p ON p.branch_id = b.id \
        WHERE b.project_id = $1 AND b.protected AND p.verifier = $2 AND coalesce(p.sealed_password, p.password) IS NOT NULL LIMIT 1";
    Ok(!db.column::<String>(query, &[&project_id, &known.verifier]).await?.is_empty())
}

/// Newest first.
async fn rows(db: &Session, branch_id: &str) -> Result<Vec<Row>> {
    let query = "SELECT p.*, b.project_id, set_at IS NOT NULL AS is_set FROM passwords p JOIN branches b ON b.id = branch_id \
        WHERE branch_id = $1 ORDER BY set_at DESC NULLS LAST";
    db.all(query, &[&branch_id]).await
}

fn current<'a>(rows: &'a [Row], role: &str) -> Option<&'a Row> {
    rows.iter().find(|row| row.role == role && row.is_own && row.is_set)
}

fn is_current(rows: &[Row], row: &Row) -> bool {
    current(rows, &row.role).is_some_and(|current| current.verifier == row.verifier)
}

/// Computes the stored key as in RFC 5802, section 3. Generated passwords are ASCII, which SASLprep leaves alone.
fn fits(password: &str, verifier: &str) -> Option<bool> {
    let (parameters, keys) = verifier.strip_prefix("SCRAM-SHA-256$")?.split_once('$')?;
    let ((iterations, salt), (stored_key, _)) = (parameters.split_once(':')?, keys.split_once(':')?);
    let iterations = iterations.parse().ok().filter(|count: &NonZeroU32| count.get() <= ITERATIONS_MAX)?;
    let mut salted = [0; 32];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, &STANDARD.decode(salt).ok()?, password.as_bytes(), &mut salted);
    let client_key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &salted), b"Client Key");
    Some(STANDARD.encode(digest::digest(&digest::SHA256, client_key.as_ref())) == stored_key)
}

#[cfg(test)]
mod tests {
    use super::fits;

    #[test]
    fn a_password_fits_its_verifier_with_any_salt() {
        let verifier = postgres_protocol::password::scram_sha_256(b"secret");
        assert_eq!((fits("secret", &verifier), fits("other", &verifier)), (Some(true), Some(false)));
        assert_eq!(fits("secret", &verifier.replace("$4096:", "$4000000000:")), None);
        assert_eq!(fits("secret", "md5abc"), None);
    }
}
