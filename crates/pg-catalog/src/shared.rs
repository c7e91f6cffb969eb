//! The rows of two catalogs that all databases share: pg_authid and pg_database.

use crate::Column::{Byte, Long, Name, Variable, Word};
use crate::{Column, Row};
use ironpage_layout::{Major, Oid};

pub const PG_AUTHID: Oid = 1260;
pub const PG_DATABASE: Oid = 1262;

/// pg_authid (catalog/pg_authid.h).
const AUTHID: [Column; 12] = [Word, Name, Byte, Byte, Byte, Byte, Byte, Byte, Byte, Word, Variable, Long];
/// DATCONNLIMIT_INVALID_DB: a DROP DATABASE was interrupted.
const INVALID_DATABASE: i32 = -2;

/// It has no `Debug`, so that the verifier is never printed.
pub struct Role {
    pub oid: Oid,
    pub name: String,
    pub superuser: bool,
    pub create_databases: bool,
    pub can_login: bool,
    /// `None` also if it is compressed, stored outside the row or not UTF-8, or if its expiry cannot be read.
    pub verifier: Option<String>,
    /// Microseconds since 2000 UTC. The smallest and the largest number are the two infinities.
    pub valid_until: Option<i64>,
}

impl Role {
    /// `None` if the row is damaged, or the name is not UTF-8.
    pub fn of(row: &Row) -> Option<Role> {
        let valid_until = row.field(&AUTHID, 11).and_then(|bytes| bytes.try_into().ok()).map(i64::from_le_bytes);
        let is_expiry_known = valid_until.is_some() || !row.has(11);
        Some(Role {
            oid: row.number(&AUTHID, 0)?,
            name: row.utf8(&AUTHID, 1)?.to_string(),
            superuser: row.flag(&AUTHID, 2)?,
            create_databases: row.flag(&AUTHID, 5)?,
            can_login: row.flag(&AUTHID, 6)?,
            verifier: row.utf8(&AUTHID, 10).filter(|_| is_expiry_known).map(String::from),
            valid_until,
        })
    }
}

pub struct Database {
    pub oid: Oid,
    pub name: String,
    pub owner: Oid,
    pub is_template: bool,
    /// The default tablespace, which has the catalogs.
    pub tablespace: Oid,
}

impl Database {
    /// `None` if the row is damaged, the name is not UTF-8, or the database is invalid.
    pub fn of(major: Major, row: &Row) -> Option<Database> {
        let DatabaseColumns { all, connection_limit, .. } = DatabaseColumns::of(major);
        let database = Database {
            oid: row.number(&all, 0)?,
            name: row.utf8(&all, 1)?.to_string(),
            owner: row.number(&all, 2)?,
            is_template: row.flag(&all, 5)?,
            tablespace: row.number(&all, connection_limit + 3)?,
        };
        (row.number(&all, connection_limit)? as i32 != INVALID_DATABASE).then_some(database)
    }
}

/// pg_database (catalog/pg_database.h) up to datcollversion, and the places of the columns that move between versions.
pub struct DatabaseColumns {
    pub all: Vec<Column>,
    connection_limit: usize,
    /// datcollate. datctype follows it.
    pub collate: usize,
    pub collation_version: usize,
}

impl DatabaseColumns {
    pub fn of(major: Major) -> DatabaseColumns {
        let formats = major.formats();
        let mut all = vec![Word, Name, Word, Word, Byte];
        all.extend(vec![Byte; formats.database_flags]);
        let connection_limit = all.len();
        all.extend([Word; 4]);
        let collate = all.len();
        all.extend(vec![Variable; formats.locale_columns + 1]);
        DatabaseColumns { connection_limit, collate, collation_version: all.len() - 1, all }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Snapshot, Undecided, tuples};

    /// A role 'a' whose last two columns are `tail`.
    fn role(tail: &[u8]) -> Role {
        let mut tuple = vec![0; 24 + 80];
        (tuple[18], tuple[22], tuple[28]) = (12, 24, b'a');
        tuple.extend_from_slice(tail);
        Role::of(&Row::of_tuple(&tuple).unwrap()).unwrap()
    }

    #[test]
    fn a_password_with_an_unreadable_expiry_does_not_count() {
        let whole = [&[4 << 1 | 1, b'm', b'd', b'5', 0, 0, 0, 0][..], &7i64.to_le_bytes()].concat();
        assert_eq!((role(&whole).verifier, role(&whole).valid_until), (Some("md5".into()), Some(7)));
        assert_eq!(role(&whole[..15]).verifier, None);
    }

    #[test]
    fn damaged_pages_never_cause_a_panic() {
        let mut state = 1u64;
        let mut random = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as u32
        };
        let mut roles = 0;
        for _ in 0..300 {
            let mut page: Vec<u8> = (0..8192).map(|_| [0, 1, 24, 0xFF, random() as u8][random() as usize % 5]).collect();
            page[12..14].copy_from_slice(&1000u16.to_le_bytes());
            for line in page[24..1000].as_chunks_mut::<4>().0 {
                line.copy_from_slice(&((random() % 8300) | 1 << 15 | (random() % 400) << 17).to_le_bytes());
            }
            let mut snapshot = Snapshot::default();
            for tuple in tuples(&page) {
                while let Err(Undecided::NeedsPage(slru, number)) = snapshot.sees(tuple) {
                    snapshot.add_page(slru, number, &page);
                }
                roles +=
                    Row::of_tuple(tuple).and_then(|row| Database::of(Major::OLDEST, &row).and(Role::of(&row))).iter().count();
            }
        }
        assert!(roles > 0, "no tuple was whole enough to be read to its end");
    }
}
