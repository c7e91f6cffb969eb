//! Brings the tables to this release's version, and makes sure that only one process of the right cluster uses them.

use super::{Session, Store};
use crate::error::{Error, Result};
use serde::Deserialize;

/// A released migration never changes. The schema's version is the number of those that have run.
const MIGRATIONS: [&str; 8] = [
    include_str!("1.sql"),
    concat!(include_str!("2/accounts.sql"), include_str!("2/usage.sql")),
    include_str!("3.sql"),
    include_str!("4.sql"),
    include_str!("5.sql"),
    include_str!("6.sql"),
    include_str!("7.sql"),
    include_str!("8.sql"),
];
/// "ironpage" in ASCII.
const LOCK: i64 = 0x6972_6f6e_7061_6765;

#[derive(Deserialize)]
struct About {
    version: usize,
    cluster: String,
}

/// This process may work as long as the returned session lives.
pub async fn claim(store: &Store, cluster: &str) -> Result<Session> {
    let lock = store.session().await?;
    lock.never_reuse();
    if lock.column::<bool>("SELECT pg_try_advisory_lock($1)", &[&LOCK]).await? != [true] {
        return Err(Error::unavailable("another control plane uses its database; stop that one"));
    }
    migrate(store.session().await?.begin().await?, cluster).await?;
    Ok(lock)
}

async fn migrate(db: Session, cluster: &str) -> Result<()> {
    if db.column::<bool>("SELECT to_regclass('ironpage_control.about') IS NULL", &[]).await? == [true] {
        db.script("CREATE SCHEMA IF NOT EXISTS ironpage_control").await?;
        db.script("CREATE TABLE about (version integer NOT NULL, cluster text NOT NULL)").await?;
        db.change("INSERT INTO about VALUES (0, $1)", &[&cluster]).await?;
    }
    let about: About =
        db.first("SELECT * FROM about", &[]).await?.ok_or_else(|| Error::internal("its table `about` is empty"))?;
    if about.cluster != cluster {
        let other = about.cluster;
        return Err(Error::internal(format!(
            "its tables belong to another cluster, whose tenant main has the id {other}. Give this cluster a database of its own"
        )));
    }
    let (found, known) = (about.version, MIGRATIONS.len());
    let Some(missing) = MIGRATIONS.get(found..) else {
        return Err(Error::internal(format!(
            "its tables have version {found}, and this release only knows {known}. Install the newer release again"
        )));
    };
    if missing.is_empty() {
        return Ok(());
    }
    for migration in missing {
        db.script(migration).await?;
    }
    db.script(&format!("UPDATE about SET version = {known}")).await?;
    db.commit().await
}
