//! `.../catalog`: the roles and databases of a branch, read from its pages while no Postgres needs to run.

use super::Call;
use super::error::ApiError;
use crate::branches::to_unix_us;
use crate::metadata::BranchKind;
use crate::timeline::catalog::{CatalogError, CatalogReader};
use ironpage_daemon::http::Response;
use ironpage_layout::rel::GLOBAL_TABLESPACE;
use ironpage_layout::{Major, RelTag};
use ironpage_pg_catalog::shared::{self, PG_AUTHID, PG_DATABASE};
use ironpage_pg_catalog::{Row, mapped_file};
use ironpage_storage_api::catalog::{Catalog, Database, Role, Verifier};

/// The visible rows of a catalog may have this many bytes, which is enough for 30,000 roles with passwords.
const ROW_BYTES_MAX: usize = 8 << 20;

impl Call<'_> {
    pub(super) async fn catalog(&self) -> Result<Response, ApiError> {
        self.query.only(&["lsn"])?;
        let at = self.query.optional("lsn", "an LSN like 0/16B3748")?;
        let (timeline, lsn, _pin) = self.service.branches().pin(self.name(0), self.name(1), at).await?;
        if at.is_none() && self.service.branches().branch(self.name(0), self.name(1))?.kind != BranchKind::Snapshot {
            // A login depends on this answer, and a former owner of the tenant may know the name for a timeline that was replaced.
            self.service.branches().confirm_owner(timeline.tenant()).await?;
        }
        let mut reader = CatalogReader::new(&timeline, lsn, ROW_BYTES_MAX);
        let map = reader.map(GLOBAL_TABLESPACE, 0).await?;
        let file = |catalog| RelTag { tablespace: GLOBAL_TABLESPACE, database: 0, relation: mapped_file(&map, catalog) };
        let mut roles = reader.rows(file(PG_AUTHID), "pg_authid", role).await?;
        let mut databases = reader.rows(file(PG_DATABASE), "pg_database", |row| database(timeline.major(), row)).await?;
        roles.sort_by(|a, b| a.name.cmp(&b.name));
        databases.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Response::json(200, &Catalog { roles, databases }))
    }
}

impl From<CatalogError> for ApiError {
    fn from(error: CatalogError) -> ApiError {
        match error {
            CatalogError::Page(error) => ApiError::Page(error),
            CatalogError::TooLarge(name) => ApiError::CatalogTooLarge(name),
        }
    }
}

fn role(row: &Row) -> Option<Role> {
    let shared::Role { oid, name, superuser, create_databases, can_login, verifier, valid_until } = shared::Role::of(row)?;
    let valid_until_us = match valid_until {
        None | Some(i64::MAX) => None,
        Some(i64::MIN) => Some(i64::MIN),
        Some(time) => Some(to_unix_us(time)),
    };
    Some(Role { oid, name, superuser, can_login, create_databases, verifier: verifier.map(Verifier), valid_until_us })
}

fn database(major: Major, row: &Row) -> Option<Database> {
    let shared::Database { oid, name, owner, is_template, .. } = shared::Database::of(major, row)?;
    Some(Database { oid, name, owner, is_template })
}
