//! `.../catalog`: the roles and databases of a branch, read from its pages while no Postgres needs to run.

use super::Call;
use super::error::ApiError;
use crate::branches::to_unix_us;
use crate::metadata::BranchKind;
use crate::reconstruct::{ReconstructError, newest_blob};
use crate::timeline::Timeline;
use ironpage_daemon::http::Response;
use ironpage_layout::rel::GLOBAL_TABLESPACE;
use ironpage_layout::{BlockNumber, Fork, Key, Lsn, Major, Oid, RelTag};
use ironpage_pg_catalog::shared::{self, PG_AUTHID, PG_DATABASE};
use ironpage_pg_catalog::{Row, Snapshot, Undecided, mapped_file, tuples};
use ironpage_storage_api::catalog::{Catalog, Database, Role, Verifier};

/// A catalog may have 128 MiB of pages, with its dead rows and free space.
const BLOCKS_MAX: u32 = 16_384;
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
        let key = Key::rel_map(GLOBAL_TABLESPACE, 0);
        let map = newest_blob(timeline.store(), key, lsn).await?;
        let map = map.ok_or(ReconstructError::Corrupt { key, lsn, why: "it is missing" })?;
        let mut reader = Reader { timeline: &timeline, lsn, map, snapshot: Snapshot::default() };
        let mut roles = reader.rows(PG_AUTHID, "pg_authid", role).await?;
        let mut databases = reader.rows(PG_DATABASE, "pg_database", |row| database(timeline.major(), row)).await?;
        roles.sort_by(|a, b| a.name.cmp(&b.name));
        databases.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Response::json(200, &Catalog { roles, databases }))
    }
}

/// Reads shared catalogs, and the outcomes of their transactions, at one LSN.
struct Reader<'a> {
    timeline: &'a Timeline,
    lsn: Lsn,
    /// The shared pg_filenode.map. VACUUM FULL moves a catalog to another file.
    map: Vec<u8>,
    snapshot: Snapshot,
}

impl Reader<'_> {
    async fn rows<T>(&mut self, catalog: Oid, name: &'static str, read: impl Fn(&Row) -> Option<T>) -> Result<Vec<T>, ApiError> {
        let rel = RelTag { tablespace: GLOBAL_TABLESPACE, database: 0, relation: mapped_file(&self.map, catalog) };
        let fork = self.timeline.fork(rel, Fork::Main, self.lsn).await?;
        if fork.blocks > BLOCKS_MAX {
            return Err(ApiError::CatalogTooLarge(name));
        }
        let (mut rows, mut bytes) = (Vec::new(), 0);
        for block in 0..fork.blocks {
            let page = self.timeline.page(&fork, BlockNumber(block)).await?;
            for tuple in tuples(&page[..]) {
                if !self.sees(tuple, name).await? {
                    continue;
                }
                bytes += tuple.len();
                if bytes > ROW_BYTES_MAX {
                    return Err(ApiError::CatalogTooLarge(name));
                }
                rows.extend(Row::of_tuple(tuple).as_ref().and_then(&read));
            }
            // Cached pages are read without a pause, and this core also ingests WAL.
            ironpage_io::yield_now().await;
        }
        Ok(rows)
    }

    async fn sees(&mut self, tuple: &[u8], name: &'static str) -> Result<bool, ApiError> {
        loop {
            match self.snapshot.sees(tuple) {
                Ok(seen) => return Ok(seen),
                Err(Undecided::TooMuchWork) => return Err(ApiError::CatalogTooLarge(name)),
                Err(Undecided::NeedsPage(slru, number)) => {
                    let page = self.timeline.slru_page(Key::slru(slru, number), self.lsn).await?;
                    self.snapshot.add_page(slru, number, page.as_ref().map_or(&[], |page| &page[..]));
                }
            }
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
    let shared::Database { oid, name, owner, is_template } = shared::Database::of(major, row)?;
    Some(Database { oid, name, owner, is_template })
}
